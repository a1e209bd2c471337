from raftkv.pb import rpc as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class Phase(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    NO_JOB: _ClassVar[Phase]
    GATHERING: _ClassVar[Phase]
    FORMED: _ClassVar[Phase]
    CLOSED: _ClassVar[Phase]

class Role(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    NO_ROLE: _ClassVar[Role]
    READY: _ClassVar[Role]
    SURVIVOR: _ClassVar[Role]
    MEMBER: _ClassVar[Role]
    WAITING: _ClassVar[Role]
    SPARE: _ClassVar[Role]
    DONE: _ClassVar[Role]
    EXCLUDED: _ClassVar[Role]

class Outcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    UNDECIDED: _ClassVar[Outcome]
    SUCCEEDED: _ClassVar[Outcome]
    FAILED: _ClassVar[Outcome]
    CANCELED: _ClassVar[Outcome]

class RankOrder(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    STABLE: _ClassVar[RankOrder]
    NATURAL: _ClassVar[RankOrder]
    TOPOLOGY: _ClassVar[RankOrder]

class Evidence(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    ERROR: _ClassVar[Evidence]
    HANDLED_ERROR: _ClassVar[Evidence]
    ABORT: _ClassVar[Evidence]
    OTHER_HANDLER: _ClassVar[Evidence]
    EARLY_END: _ClassVar[Evidence]
    LOST_PEER: _ClassVar[Evidence]

class Section(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    STEP: _ClassVar[Section]
    STARTUP: _ClassVar[Section]
    RESTORING: _ClassVar[Section]
    SAVING: _ClassVar[Section]
    UNWATCHED: _ClassVar[Section]
NO_JOB: Phase
GATHERING: Phase
FORMED: Phase
CLOSED: Phase
NO_ROLE: Role
READY: Role
SURVIVOR: Role
MEMBER: Role
WAITING: Role
SPARE: Role
DONE: Role
EXCLUDED: Role
UNDECIDED: Outcome
SUCCEEDED: Outcome
FAILED: Outcome
CANCELED: Outcome
STABLE: RankOrder
NATURAL: RankOrder
TOPOLOGY: RankOrder
ERROR: Evidence
HANDLED_ERROR: Evidence
ABORT: Evidence
OTHER_HANDLER: Evidence
EARLY_END: Evidence
LOST_PEER: Evidence
STEP: Section
STARTUP: Section
RESTORING: Section
SAVING: Section
UNWATCHED: Section

class JobSettings(_message.Message):
    __slots__ = ("min_nodes", "max_nodes", "last_call_ms", "gather_timeout_ms", "max_restarts", "max_rounds_without_progress", "max_node_failures", "cool_down_ms", "rank_order", "keep_checkpoints", "hang_timeout_ms", "hang_factor", "restart_hung", "startup_timeout_ms", "restore_timeout_ms", "save_timeout_ms", "stop_timeout_ms", "grow_interval_ms", "same_program", "node_multiple", "hang_factor_thousandths", "common_shards")
    MIN_NODES_FIELD_NUMBER: _ClassVar[int]
    MAX_NODES_FIELD_NUMBER: _ClassVar[int]
    LAST_CALL_MS_FIELD_NUMBER: _ClassVar[int]
    GATHER_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    MAX_RESTARTS_FIELD_NUMBER: _ClassVar[int]
    MAX_ROUNDS_WITHOUT_PROGRESS_FIELD_NUMBER: _ClassVar[int]
    MAX_NODE_FAILURES_FIELD_NUMBER: _ClassVar[int]
    COOL_DOWN_MS_FIELD_NUMBER: _ClassVar[int]
    RANK_ORDER_FIELD_NUMBER: _ClassVar[int]
    KEEP_CHECKPOINTS_FIELD_NUMBER: _ClassVar[int]
    HANG_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    HANG_FACTOR_FIELD_NUMBER: _ClassVar[int]
    RESTART_HUNG_FIELD_NUMBER: _ClassVar[int]
    STARTUP_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    RESTORE_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    SAVE_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    STOP_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    GROW_INTERVAL_MS_FIELD_NUMBER: _ClassVar[int]
    SAME_PROGRAM_FIELD_NUMBER: _ClassVar[int]
    NODE_MULTIPLE_FIELD_NUMBER: _ClassVar[int]
    HANG_FACTOR_THOUSANDTHS_FIELD_NUMBER: _ClassVar[int]
    COMMON_SHARDS_FIELD_NUMBER: _ClassVar[int]
    min_nodes: int
    max_nodes: int
    last_call_ms: int
    gather_timeout_ms: int
    max_restarts: int
    max_rounds_without_progress: int
    max_node_failures: int
    cool_down_ms: int
    rank_order: RankOrder
    keep_checkpoints: int
    hang_timeout_ms: int
    hang_factor: int
    restart_hung: bool
    startup_timeout_ms: int
    restore_timeout_ms: int
    save_timeout_ms: int
    stop_timeout_ms: int
    grow_interval_ms: int
    same_program: bool
    node_multiple: int
    hang_factor_thousandths: int
    common_shards: bool
    def __init__(self, min_nodes: _Optional[int] = ..., max_nodes: _Optional[int] = ..., last_call_ms: _Optional[int] = ..., gather_timeout_ms: _Optional[int] = ..., max_restarts: _Optional[int] = ..., max_rounds_without_progress: _Optional[int] = ..., max_node_failures: _Optional[int] = ..., cool_down_ms: _Optional[int] = ..., rank_order: _Optional[_Union[RankOrder, str]] = ..., keep_checkpoints: _Optional[int] = ..., hang_timeout_ms: _Optional[int] = ..., hang_factor: _Optional[int] = ..., restart_hung: _Optional[bool] = ..., startup_timeout_ms: _Optional[int] = ..., restore_timeout_ms: _Optional[int] = ..., save_timeout_ms: _Optional[int] = ..., stop_timeout_ms: _Optional[int] = ..., grow_interval_ms: _Optional[int] = ..., same_program: _Optional[bool] = ..., node_multiple: _Optional[int] = ..., hang_factor_thousandths: _Optional[int] = ..., common_shards: _Optional[bool] = ...) -> None: ...

class JoinRequest(_message.Message):
    __slots__ = ("job", "node", "incarnation", "lease", "after_token", "settings", "address", "data", "segments", "slot", "failure", "failed_at_ms", "more_settings", "machine", "temporary_name", "program", "has_unverified", "keep_paused", "local_world_size", "role", "command", "reopen", "attempt", "error", "error_on_all_workers", "link", "loopback", "submission", "script", "facts", "rerun")
    JOB_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    LEASE_FIELD_NUMBER: _ClassVar[int]
    AFTER_TOKEN_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    SEGMENTS_FIELD_NUMBER: _ClassVar[int]
    SLOT_FIELD_NUMBER: _ClassVar[int]
    FAILURE_FIELD_NUMBER: _ClassVar[int]
    FAILED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    MORE_SETTINGS_FIELD_NUMBER: _ClassVar[int]
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    TEMPORARY_NAME_FIELD_NUMBER: _ClassVar[int]
    PROGRAM_FIELD_NUMBER: _ClassVar[int]
    HAS_UNVERIFIED_FIELD_NUMBER: _ClassVar[int]
    KEEP_PAUSED_FIELD_NUMBER: _ClassVar[int]
    LOCAL_WORLD_SIZE_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    COMMAND_FIELD_NUMBER: _ClassVar[int]
    REOPEN_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    ERROR_ON_ALL_WORKERS_FIELD_NUMBER: _ClassVar[int]
    LINK_FIELD_NUMBER: _ClassVar[int]
    LOOPBACK_FIELD_NUMBER: _ClassVar[int]
    SUBMISSION_FIELD_NUMBER: _ClassVar[int]
    SCRIPT_FIELD_NUMBER: _ClassVar[int]
    FACTS_FIELD_NUMBER: _ClassVar[int]
    RERUN_FIELD_NUMBER: _ClassVar[int]
    job: str
    node: str
    incarnation: str
    lease: int
    after_token: int
    settings: JobSettings
    address: str
    data: str
    segments: _containers.RepeatedScalarFieldContainer[str]
    slot: int
    failure: str
    failed_at_ms: int
    more_settings: JobSettings
    machine: str
    temporary_name: bool
    program: str
    has_unverified: bool
    keep_paused: bool
    local_world_size: int
    role: str
    command: str
    reopen: bool
    attempt: Attempt
    error: str
    error_on_all_workers: bool
    link: str
    loopback: str
    submission: str
    script: str
    facts: Failure
    rerun: bool
    def __init__(self, job: _Optional[str] = ..., node: _Optional[str] = ..., incarnation: _Optional[str] = ..., lease: _Optional[int] = ..., after_token: _Optional[int] = ..., settings: _Optional[_Union[JobSettings, _Mapping]] = ..., address: _Optional[str] = ..., data: _Optional[str] = ..., segments: _Optional[_Iterable[str]] = ..., slot: _Optional[int] = ..., failure: _Optional[str] = ..., failed_at_ms: _Optional[int] = ..., more_settings: _Optional[_Union[JobSettings, _Mapping]] = ..., machine: _Optional[str] = ..., temporary_name: _Optional[bool] = ..., program: _Optional[str] = ..., has_unverified: _Optional[bool] = ..., keep_paused: _Optional[bool] = ..., local_world_size: _Optional[int] = ..., role: _Optional[str] = ..., command: _Optional[str] = ..., reopen: _Optional[bool] = ..., attempt: _Optional[_Union[Attempt, _Mapping]] = ..., error: _Optional[str] = ..., error_on_all_workers: _Optional[bool] = ..., link: _Optional[str] = ..., loopback: _Optional[str] = ..., submission: _Optional[str] = ..., script: _Optional[str] = ..., facts: _Optional[_Union[Failure, _Mapping]] = ..., rerun: _Optional[bool] = ...) -> None: ...

class Failure(_message.Message):
    __slots__ = ("rank", "evidence", "exit_code", "gave_up")
    RANK_FIELD_NUMBER: _ClassVar[int]
    EVIDENCE_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    GAVE_UP_FIELD_NUMBER: _ClassVar[int]
    rank: int
    evidence: Evidence
    exit_code: int
    gave_up: bool
    def __init__(self, rank: _Optional[int] = ..., evidence: _Optional[_Union[Evidence, str]] = ..., exit_code: _Optional[int] = ..., gave_up: _Optional[bool] = ...) -> None: ...

class End(_message.Message):
    __slots__ = ("kind", "time_ms", "node", "machine", "rank", "evidence", "exit_code", "counted_node", "counted_machine", "limit", "text", "on_all_workers", "others", "more_others", "consequence", "wait", "missing", "more_missing", "reopened", "gave_up", "wait_facts", "after_notice", "newcomer")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNKNOWN: _ClassVar[End.Kind]
        DIED: _ClassVar[End.Kind]
        STARTED_ANEW: _ClassVar[End.Kind]
        FAILED_AFTER_NOTICE: _ClassVar[End.Kind]
        LEFT: _ClassVar[End.Kind]
        EXCLUDED: _ClassVar[End.Kind]
        JOINED_AGAIN: _ClassVar[End.Kind]
        GROWTH: _ClassVar[End.Kind]
        WORKER_FAILED: _ClassVar[End.Kind]
        NODE_FAILED: _ClassVar[End.Kind]
        SAME_ERROR: _ClassVar[End.Kind]
        HANG: _ClassVar[End.Kind]
        PLANNED_STOP: _ClassVar[End.Kind]
        WRONG_SIZE: _ClassVar[End.Kind]
        TOO_FEW_NODES: _ClassVar[End.Kind]
        SUCCEEDED: _ClassVar[End.Kind]
        CLOSED: _ClassVar[End.Kind]
    UNKNOWN: End.Kind
    DIED: End.Kind
    STARTED_ANEW: End.Kind
    FAILED_AFTER_NOTICE: End.Kind
    LEFT: End.Kind
    EXCLUDED: End.Kind
    JOINED_AGAIN: End.Kind
    GROWTH: End.Kind
    WORKER_FAILED: End.Kind
    NODE_FAILED: End.Kind
    SAME_ERROR: End.Kind
    HANG: End.Kind
    PLANNED_STOP: End.Kind
    WRONG_SIZE: End.Kind
    TOO_FEW_NODES: End.Kind
    SUCCEEDED: End.Kind
    CLOSED: End.Kind
    class Limit(_message.Message):
        __slots__ = ("kind", "count")
        class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
            __slots__ = ()
            NONE: _ClassVar[End.Limit.Kind]
            RESTARTS: _ClassVar[End.Limit.Kind]
            ROUNDS_WITHOUT_PROGRESS: _ClassVar[End.Limit.Kind]
            HANGS: _ClassVar[End.Limit.Kind]
        NONE: End.Limit.Kind
        RESTARTS: End.Limit.Kind
        ROUNDS_WITHOUT_PROGRESS: End.Limit.Kind
        HANGS: End.Limit.Kind
        KIND_FIELD_NUMBER: _ClassVar[int]
        COUNT_FIELD_NUMBER: _ClassVar[int]
        kind: End.Limit.Kind
        count: int
        def __init__(self, kind: _Optional[_Union[End.Limit.Kind, str]] = ..., count: _Optional[int] = ...) -> None: ...
    KIND_FIELD_NUMBER: _ClassVar[int]
    TIME_MS_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    EVIDENCE_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    COUNTED_NODE_FIELD_NUMBER: _ClassVar[int]
    COUNTED_MACHINE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    ON_ALL_WORKERS_FIELD_NUMBER: _ClassVar[int]
    OTHERS_FIELD_NUMBER: _ClassVar[int]
    MORE_OTHERS_FIELD_NUMBER: _ClassVar[int]
    CONSEQUENCE_FIELD_NUMBER: _ClassVar[int]
    WAIT_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    MORE_MISSING_FIELD_NUMBER: _ClassVar[int]
    REOPENED_FIELD_NUMBER: _ClassVar[int]
    GAVE_UP_FIELD_NUMBER: _ClassVar[int]
    WAIT_FACTS_FIELD_NUMBER: _ClassVar[int]
    AFTER_NOTICE_FIELD_NUMBER: _ClassVar[int]
    NEWCOMER_FIELD_NUMBER: _ClassVar[int]
    kind: End.Kind
    time_ms: int
    node: str
    machine: str
    rank: int
    evidence: Evidence
    exit_code: int
    counted_node: str
    counted_machine: str
    limit: End.Limit
    text: str
    on_all_workers: bool
    others: _containers.RepeatedCompositeFieldContainer[End]
    more_others: bool
    consequence: End
    wait: str
    missing: _containers.RepeatedScalarFieldContainer[str]
    more_missing: bool
    reopened: bool
    gave_up: bool
    wait_facts: Wait
    after_notice: bool
    newcomer: str
    def __init__(self, kind: _Optional[_Union[End.Kind, str]] = ..., time_ms: _Optional[int] = ..., node: _Optional[str] = ..., machine: _Optional[str] = ..., rank: _Optional[int] = ..., evidence: _Optional[_Union[Evidence, str]] = ..., exit_code: _Optional[int] = ..., counted_node: _Optional[str] = ..., counted_machine: _Optional[str] = ..., limit: _Optional[_Union[End.Limit, _Mapping]] = ..., text: _Optional[str] = ..., on_all_workers: _Optional[bool] = ..., others: _Optional[_Iterable[_Union[End, _Mapping]]] = ..., more_others: _Optional[bool] = ..., consequence: _Optional[_Union[End, _Mapping]] = ..., wait: _Optional[str] = ..., missing: _Optional[_Iterable[str]] = ..., more_missing: _Optional[bool] = ..., reopened: _Optional[bool] = ..., gave_up: _Optional[bool] = ..., wait_facts: _Optional[_Union[Wait, _Mapping]] = ..., after_notice: _Optional[bool] = ..., newcomer: _Optional[str] = ...) -> None: ...

class Wait(_message.Message):
    __slots__ = ("ranks", "nodes", "machine", "suspects", "place", "still_ms", "timed_out", "stood_still", "busy_nodes", "overdue_node", "overdue_rank", "activity", "pending_node")
    RANKS_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    SUSPECTS_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    STILL_MS_FIELD_NUMBER: _ClassVar[int]
    TIMED_OUT_FIELD_NUMBER: _ClassVar[int]
    STOOD_STILL_FIELD_NUMBER: _ClassVar[int]
    BUSY_NODES_FIELD_NUMBER: _ClassVar[int]
    OVERDUE_NODE_FIELD_NUMBER: _ClassVar[int]
    OVERDUE_RANK_FIELD_NUMBER: _ClassVar[int]
    ACTIVITY_FIELD_NUMBER: _ClassVar[int]
    PENDING_NODE_FIELD_NUMBER: _ClassVar[int]
    ranks: _containers.RepeatedScalarFieldContainer[int]
    nodes: _containers.RepeatedScalarFieldContainer[str]
    machine: str
    suspects: bool
    place: str
    still_ms: int
    timed_out: bool
    stood_still: bool
    busy_nodes: _containers.RepeatedScalarFieldContainer[str]
    overdue_node: str
    overdue_rank: int
    activity: WorkerReading.Activity
    pending_node: str
    def __init__(self, ranks: _Optional[_Iterable[int]] = ..., nodes: _Optional[_Iterable[str]] = ..., machine: _Optional[str] = ..., suspects: _Optional[bool] = ..., place: _Optional[str] = ..., still_ms: _Optional[int] = ..., timed_out: _Optional[bool] = ..., stood_still: _Optional[bool] = ..., busy_nodes: _Optional[_Iterable[str]] = ..., overdue_node: _Optional[str] = ..., overdue_rank: _Optional[int] = ..., activity: _Optional[_Union[WorkerReading.Activity, str]] = ..., pending_node: _Optional[str] = ...) -> None: ...

class LinkTest(_message.Message):
    __slots__ = ("node", "link", "error")
    NODE_FIELD_NUMBER: _ClassVar[int]
    LINK_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    node: str
    link: str
    error: str
    def __init__(self, node: _Optional[str] = ..., link: _Optional[str] = ..., error: _Optional[str] = ...) -> None: ...

class Attempt(_message.Message):
    __slots__ = ("requeues", "step", "nodes", "began_after_end")
    REQUEUES_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    BEGAN_AFTER_END_FIELD_NUMBER: _ClassVar[int]
    requeues: int
    step: int
    nodes: int
    began_after_end: bool
    def __init__(self, requeues: _Optional[int] = ..., step: _Optional[int] = ..., nodes: _Optional[int] = ..., began_after_end: _Optional[bool] = ...) -> None: ...

class LeaveRequest(_message.Message):
    __slots__ = ("job", "node", "incarnation", "reason", "preempted")
    JOB_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    PREEMPTED_FIELD_NUMBER: _ClassVar[int]
    job: str
    node: str
    incarnation: str
    reason: str
    preempted: bool
    def __init__(self, job: _Optional[str] = ..., node: _Optional[str] = ..., incarnation: _Optional[str] = ..., reason: _Optional[str] = ..., preempted: _Optional[bool] = ...) -> None: ...

class ReportRequest(_message.Message):
    __slots__ = ("job", "node", "token", "kind", "step", "reason", "failed_at_ms", "incarnation", "sizes", "limiting_entries", "error", "error_on_all_workers", "link_tests", "stacks_lease", "trained_sizes", "going_back", "script", "exit_code", "readings", "facts")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        PROGRESS: _ClassVar[ReportRequest.Kind]
        SUCCESS: _ClassVar[ReportRequest.Kind]
        FAILURE: _ClassVar[ReportRequest.Kind]
        FATAL: _ClassVar[ReportRequest.Kind]
        STOPPABLE: _ClassVar[ReportRequest.Kind]
        SIZES: _ClassVar[ReportRequest.Kind]
        LINKS: _ClassVar[ReportRequest.Kind]
        STACKS: _ClassVar[ReportRequest.Kind]
        TRAINING: _ClassVar[ReportRequest.Kind]
        SCRIPT: _ClassVar[ReportRequest.Kind]
        READINGS: _ClassVar[ReportRequest.Kind]
    PROGRESS: ReportRequest.Kind
    SUCCESS: ReportRequest.Kind
    FAILURE: ReportRequest.Kind
    FATAL: ReportRequest.Kind
    STOPPABLE: ReportRequest.Kind
    SIZES: ReportRequest.Kind
    LINKS: ReportRequest.Kind
    STACKS: ReportRequest.Kind
    TRAINING: ReportRequest.Kind
    SCRIPT: ReportRequest.Kind
    READINGS: ReportRequest.Kind
    JOB_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    FAILED_AT_MS_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    SIZES_FIELD_NUMBER: _ClassVar[int]
    LIMITING_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    ERROR_ON_ALL_WORKERS_FIELD_NUMBER: _ClassVar[int]
    LINK_TESTS_FIELD_NUMBER: _ClassVar[int]
    STACKS_LEASE_FIELD_NUMBER: _ClassVar[int]
    TRAINED_SIZES_FIELD_NUMBER: _ClassVar[int]
    GOING_BACK_FIELD_NUMBER: _ClassVar[int]
    SCRIPT_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    READINGS_FIELD_NUMBER: _ClassVar[int]
    FACTS_FIELD_NUMBER: _ClassVar[int]
    job: str
    node: str
    token: int
    kind: ReportRequest.Kind
    step: int
    reason: str
    failed_at_ms: int
    incarnation: str
    sizes: _containers.RepeatedScalarFieldContainer[int]
    limiting_entries: str
    error: str
    error_on_all_workers: bool
    link_tests: _containers.RepeatedCompositeFieldContainer[LinkTest]
    stacks_lease: int
    trained_sizes: _containers.RepeatedScalarFieldContainer[int]
    going_back: bool
    script: str
    exit_code: int
    readings: Readings
    facts: Failure
    def __init__(self, job: _Optional[str] = ..., node: _Optional[str] = ..., token: _Optional[int] = ..., kind: _Optional[_Union[ReportRequest.Kind, str]] = ..., step: _Optional[int] = ..., reason: _Optional[str] = ..., failed_at_ms: _Optional[int] = ..., incarnation: _Optional[str] = ..., sizes: _Optional[_Iterable[int]] = ..., limiting_entries: _Optional[str] = ..., error: _Optional[str] = ..., error_on_all_workers: _Optional[bool] = ..., link_tests: _Optional[_Iterable[_Union[LinkTest, _Mapping]]] = ..., stacks_lease: _Optional[int] = ..., trained_sizes: _Optional[_Iterable[int]] = ..., going_back: _Optional[bool] = ..., script: _Optional[str] = ..., exit_code: _Optional[int] = ..., readings: _Optional[_Union[Readings, _Mapping]] = ..., facts: _Optional[_Union[Failure, _Mapping]] = ...) -> None: ...

class Readings(_message.Message):
    __slots__ = ("host", "workers", "final", "overdue")
    HOST_FIELD_NUMBER: _ClassVar[int]
    WORKERS_FIELD_NUMBER: _ClassVar[int]
    FINAL_FIELD_NUMBER: _ClassVar[int]
    OVERDUE_FIELD_NUMBER: _ClassVar[int]
    host: str
    workers: _containers.RepeatedCompositeFieldContainer[WorkerReading]
    final: bool
    overdue: bool
    def __init__(self, host: _Optional[str] = ..., workers: _Optional[_Iterable[_Union[WorkerReading, _Mapping]]] = ..., final: _Optional[bool] = ..., overdue: _Optional[bool] = ...) -> None: ...

class WorkerReading(_message.Message):
    __slots__ = ("rank", "state", "place", "groups", "current", "blocked", "gave_up", "may_send", "on_device", "still_ms", "pause", "activity", "on_host", "pid", "stood_still", "steady", "initializing", "may_wait", "moving")
    class State(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNKNOWN: _ClassVar[WorkerReading.State]
        RUNNING: _ClassVar[WorkerReading.State]
        SILENT: _ClassVar[WorkerReading.State]
        STOPPED: _ClassVar[WorkerReading.State]
        FINISHED: _ClassVar[WorkerReading.State]
        LOST_PEER: _ClassVar[WorkerReading.State]
        CRASHED: _ClassVar[WorkerReading.State]
        DESTROYED: _ClassVar[WorkerReading.State]
    UNKNOWN: WorkerReading.State
    RUNNING: WorkerReading.State
    SILENT: WorkerReading.State
    STOPPED: WorkerReading.State
    FINISHED: WorkerReading.State
    LOST_PEER: WorkerReading.State
    CRASHED: WorkerReading.State
    DESTROYED: WorkerReading.State
    class Activity(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        OTHER: _ClassVar[WorkerReading.Activity]
        DATA_LOADER: _ClassVar[WorkerReading.Activity]
        SAVING: _ClassVar[WorkerReading.Activity]
        LOADING: _ClassVar[WorkerReading.Activity]
        COMPILING: _ClassVar[WorkerReading.Activity]
        LOCK: _ClassVar[WorkerReading.Activity]
        CHILD_PROCESS: _ClassVar[WorkerReading.Activity]
        FILE: _ClassVar[WorkerReading.Activity]
        NETWORK: _ClassVar[WorkerReading.Activity]
        MESSAGE: _ClassVar[WorkerReading.Activity]
        DEBUGGER: _ClassVar[WorkerReading.Activity]
    OTHER: WorkerReading.Activity
    DATA_LOADER: WorkerReading.Activity
    SAVING: WorkerReading.Activity
    LOADING: WorkerReading.Activity
    COMPILING: WorkerReading.Activity
    LOCK: WorkerReading.Activity
    CHILD_PROCESS: WorkerReading.Activity
    FILE: WorkerReading.Activity
    NETWORK: WorkerReading.Activity
    MESSAGE: WorkerReading.Activity
    DEBUGGER: WorkerReading.Activity
    class Pause(_message.Message):
        __slots__ = ("place", "length_ms", "ended_ms")
        PLACE_FIELD_NUMBER: _ClassVar[int]
        LENGTH_MS_FIELD_NUMBER: _ClassVar[int]
        ENDED_MS_FIELD_NUMBER: _ClassVar[int]
        place: str
        length_ms: int
        ended_ms: int
        def __init__(self, place: _Optional[str] = ..., length_ms: _Optional[int] = ..., ended_ms: _Optional[int] = ...) -> None: ...
    RANK_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    PLACE_FIELD_NUMBER: _ClassVar[int]
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    BLOCKED_FIELD_NUMBER: _ClassVar[int]
    GAVE_UP_FIELD_NUMBER: _ClassVar[int]
    MAY_SEND_FIELD_NUMBER: _ClassVar[int]
    ON_DEVICE_FIELD_NUMBER: _ClassVar[int]
    STILL_MS_FIELD_NUMBER: _ClassVar[int]
    PAUSE_FIELD_NUMBER: _ClassVar[int]
    ACTIVITY_FIELD_NUMBER: _ClassVar[int]
    ON_HOST_FIELD_NUMBER: _ClassVar[int]
    PID_FIELD_NUMBER: _ClassVar[int]
    STOOD_STILL_FIELD_NUMBER: _ClassVar[int]
    STEADY_FIELD_NUMBER: _ClassVar[int]
    INITIALIZING_FIELD_NUMBER: _ClassVar[int]
    MAY_WAIT_FIELD_NUMBER: _ClassVar[int]
    MOVING_FIELD_NUMBER: _ClassVar[int]
    rank: int
    state: WorkerReading.State
    place: str
    groups: _containers.RepeatedCompositeFieldContainer[GroupReading]
    current: bool
    blocked: bool
    gave_up: bool
    may_send: bool
    on_device: bool
    still_ms: int
    pause: WorkerReading.Pause
    activity: WorkerReading.Activity
    on_host: bool
    pid: int
    stood_still: bool
    steady: bool
    initializing: bool
    may_wait: bool
    moving: bool
    def __init__(self, rank: _Optional[int] = ..., state: _Optional[_Union[WorkerReading.State, str]] = ..., place: _Optional[str] = ..., groups: _Optional[_Iterable[_Union[GroupReading, _Mapping]]] = ..., current: _Optional[bool] = ..., blocked: _Optional[bool] = ..., gave_up: _Optional[bool] = ..., may_send: _Optional[bool] = ..., on_device: _Optional[bool] = ..., still_ms: _Optional[int] = ..., pause: _Optional[_Union[WorkerReading.Pause, _Mapping]] = ..., activity: _Optional[_Union[WorkerReading.Activity, str]] = ..., on_host: _Optional[bool] = ..., pid: _Optional[int] = ..., stood_still: _Optional[bool] = ..., steady: _Optional[bool] = ..., initializing: _Optional[bool] = ..., may_wait: _Optional[bool] = ..., moving: _Optional[bool] = ...) -> None: ...

class GroupReading(_message.Message):
    __slots__ = ("name", "size", "sequence", "collectives", "operation", "counts_sends", "lowest_rank", "repeats", "gloo")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    COLLECTIVES_FIELD_NUMBER: _ClassVar[int]
    OPERATION_FIELD_NUMBER: _ClassVar[int]
    COUNTS_SENDS_FIELD_NUMBER: _ClassVar[int]
    LOWEST_RANK_FIELD_NUMBER: _ClassVar[int]
    REPEATS_FIELD_NUMBER: _ClassVar[int]
    GLOO_FIELD_NUMBER: _ClassVar[int]
    name: str
    size: int
    sequence: int
    collectives: int
    operation: str
    counts_sends: bool
    lowest_rank: int
    repeats: int
    gloo: bool
    def __init__(self, name: _Optional[str] = ..., size: _Optional[int] = ..., sequence: _Optional[int] = ..., collectives: _Optional[int] = ..., operation: _Optional[str] = ..., counts_sends: _Optional[bool] = ..., lowest_rank: _Optional[int] = ..., repeats: _Optional[int] = ..., gloo: _Optional[bool] = ...) -> None: ...

class CloseRequest(_message.Message):
    __slots__ = ("job", "outcome", "reason", "max_hangs")
    JOB_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    MAX_HANGS_FIELD_NUMBER: _ClassVar[int]
    job: str
    outcome: Outcome
    reason: str
    max_hangs: int
    def __init__(self, job: _Optional[str] = ..., outcome: _Optional[_Union[Outcome, str]] = ..., reason: _Optional[str] = ..., max_hangs: _Optional[int] = ...) -> None: ...

class ReopenRequest(_message.Message):
    __slots__ = ("job", "only_failed", "succeeded", "same_run")
    JOB_FIELD_NUMBER: _ClassVar[int]
    ONLY_FAILED_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    SAME_RUN_FIELD_NUMBER: _ClassVar[int]
    job: str
    only_failed: bool
    succeeded: bool
    same_run: bool
    def __init__(self, job: _Optional[str] = ..., only_failed: _Optional[bool] = ..., succeeded: _Optional[bool] = ..., same_run: _Optional[bool] = ...) -> None: ...

class RemoveRequest(_message.Message):
    __slots__ = ("job",)
    JOB_FIELD_NUMBER: _ClassVar[int]
    job: str
    def __init__(self, job: _Optional[str] = ...) -> None: ...

class ExcludeRequest(_message.Message):
    __slots__ = ("job", "node", "reason", "cool_down_ms")
    JOB_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    COOL_DOWN_MS_FIELD_NUMBER: _ClassVar[int]
    job: str
    node: str
    reason: str
    cool_down_ms: int
    def __init__(self, job: _Optional[str] = ..., node: _Optional[str] = ..., reason: _Optional[str] = ..., cool_down_ms: _Optional[int] = ...) -> None: ...

class ReadmitRequest(_message.Message):
    __slots__ = ("job", "node")
    JOB_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    job: str
    node: str
    def __init__(self, job: _Optional[str] = ..., node: _Optional[str] = ...) -> None: ...

class PreemptRequest(_message.Message):
    __slots__ = ("job", "node", "reason", "token", "grow")
    JOB_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    GROW_FIELD_NUMBER: _ClassVar[int]
    job: str
    node: str
    reason: str
    token: int
    grow: bool
    def __init__(self, job: _Optional[str] = ..., node: _Optional[str] = ..., reason: _Optional[str] = ..., token: _Optional[int] = ..., grow: _Optional[bool] = ...) -> None: ...

class AcknowledgePreemptionRequest(_message.Message):
    __slots__ = ("job", "node", "token", "step", "worker", "workers", "leaving", "returning", "others")
    JOB_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    WORKER_FIELD_NUMBER: _ClassVar[int]
    WORKERS_FIELD_NUMBER: _ClassVar[int]
    LEAVING_FIELD_NUMBER: _ClassVar[int]
    RETURNING_FIELD_NUMBER: _ClassVar[int]
    OTHERS_FIELD_NUMBER: _ClassVar[int]
    job: str
    node: str
    token: int
    step: int
    worker: int
    workers: int
    leaving: bool
    returning: bool
    others: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, job: _Optional[str] = ..., node: _Optional[str] = ..., token: _Optional[int] = ..., step: _Optional[int] = ..., worker: _Optional[int] = ..., workers: _Optional[int] = ..., leaving: _Optional[bool] = ..., returning: _Optional[bool] = ..., others: _Optional[_Iterable[int]] = ...) -> None: ...

class BarrierRequest(_message.Message):
    __slots__ = ("job", "node", "token", "name", "nodes", "timeout_ms")
    JOB_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    job: str
    node: str
    token: int
    name: str
    nodes: _containers.RepeatedScalarFieldContainer[str]
    timeout_ms: int
    def __init__(self, job: _Optional[str] = ..., node: _Optional[str] = ..., token: _Optional[int] = ..., name: _Optional[str] = ..., nodes: _Optional[_Iterable[str]] = ..., timeout_ms: _Optional[int] = ...) -> None: ...

class BarrierResponse(_message.Message):
    __slots__ = ("header", "outcome", "missing", "reason", "missing_ranks")
    class Outcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        PASSED: _ClassVar[BarrierResponse.Outcome]
        TIMED_OUT: _ClassVar[BarrierResponse.Outcome]
        CANCELED: _ClassVar[BarrierResponse.Outcome]
    PASSED: BarrierResponse.Outcome
    TIMED_OUT: BarrierResponse.Outcome
    CANCELED: BarrierResponse.Outcome
    HEADER_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    MISSING_RANKS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    outcome: BarrierResponse.Outcome
    missing: _containers.RepeatedScalarFieldContainer[str]
    reason: str
    missing_ranks: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., outcome: _Optional[_Union[BarrierResponse.Outcome, str]] = ..., missing: _Optional[_Iterable[str]] = ..., reason: _Optional[str] = ..., missing_ranks: _Optional[_Iterable[int]] = ...) -> None: ...

class BarriersRequest(_message.Message):
    __slots__ = ("job",)
    JOB_FIELD_NUMBER: _ClassVar[int]
    job: str
    def __init__(self, job: _Optional[str] = ...) -> None: ...

class BarrierState(_message.Message):
    __slots__ = ("name", "decided", "outcome", "expected", "arrived", "missing", "missing_ranks", "reason")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DECIDED_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    EXPECTED_FIELD_NUMBER: _ClassVar[int]
    ARRIVED_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    MISSING_RANKS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    name: str
    decided: bool
    outcome: BarrierResponse.Outcome
    expected: int
    arrived: int
    missing: _containers.RepeatedScalarFieldContainer[str]
    missing_ranks: _containers.RepeatedScalarFieldContainer[int]
    reason: str
    def __init__(self, name: _Optional[str] = ..., decided: _Optional[bool] = ..., outcome: _Optional[_Union[BarrierResponse.Outcome, str]] = ..., expected: _Optional[int] = ..., arrived: _Optional[int] = ..., missing: _Optional[_Iterable[str]] = ..., missing_ranks: _Optional[_Iterable[int]] = ..., reason: _Optional[str] = ...) -> None: ...

class BarriersResponse(_message.Message):
    __slots__ = ("header", "token", "barriers")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    BARRIERS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    token: int
    barriers: _containers.RepeatedCompositeFieldContainer[BarrierState]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., token: _Optional[int] = ..., barriers: _Optional[_Iterable[_Union[BarrierState, _Mapping]]] = ...) -> None: ...

class CancelBarrierRequest(_message.Message):
    __slots__ = ("job", "token", "name", "reason")
    JOB_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    job: str
    token: int
    name: str
    reason: str
    def __init__(self, job: _Optional[str] = ..., token: _Optional[int] = ..., name: _Optional[str] = ..., reason: _Optional[str] = ...) -> None: ...

class AnnounceRequest(_message.Message):
    __slots__ = ("job", "node", "token", "step", "location", "data", "worker", "workers", "earlier", "others")
    JOB_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    WORKER_FIELD_NUMBER: _ClassVar[int]
    WORKERS_FIELD_NUMBER: _ClassVar[int]
    EARLIER_FIELD_NUMBER: _ClassVar[int]
    OTHERS_FIELD_NUMBER: _ClassVar[int]
    job: str
    node: str
    token: int
    step: int
    location: str
    data: str
    worker: int
    workers: int
    earlier: Checkpoint
    others: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, job: _Optional[str] = ..., node: _Optional[str] = ..., token: _Optional[int] = ..., step: _Optional[int] = ..., location: _Optional[str] = ..., data: _Optional[str] = ..., worker: _Optional[int] = ..., workers: _Optional[int] = ..., earlier: _Optional[_Union[Checkpoint, _Mapping]] = ..., others: _Optional[_Iterable[int]] = ...) -> None: ...

class HandOverRequest(_message.Message):
    __slots__ = ("job", "node", "token", "kind", "worker", "workers", "timeout_ms", "stay", "step", "origin", "location", "data", "others")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        OPT_IN: _ClassVar[HandOverRequest.Kind]
        OFFER: _ClassVar[HandOverRequest.Kind]
        DECLINE: _ClassVar[HandOverRequest.Kind]
        SAVED: _ClassVar[HandOverRequest.Kind]
        COLLECTIVE_FAILED: _ClassVar[HandOverRequest.Kind]
    OPT_IN: HandOverRequest.Kind
    OFFER: HandOverRequest.Kind
    DECLINE: HandOverRequest.Kind
    SAVED: HandOverRequest.Kind
    COLLECTIVE_FAILED: HandOverRequest.Kind
    JOB_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    WORKER_FIELD_NUMBER: _ClassVar[int]
    WORKERS_FIELD_NUMBER: _ClassVar[int]
    TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    STAY_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    OTHERS_FIELD_NUMBER: _ClassVar[int]
    job: str
    node: str
    token: int
    kind: HandOverRequest.Kind
    worker: int
    workers: int
    timeout_ms: int
    stay: bool
    step: int
    origin: int
    location: str
    data: str
    others: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, job: _Optional[str] = ..., node: _Optional[str] = ..., token: _Optional[int] = ..., kind: _Optional[_Union[HandOverRequest.Kind, str]] = ..., worker: _Optional[int] = ..., workers: _Optional[int] = ..., timeout_ms: _Optional[int] = ..., stay: _Optional[bool] = ..., step: _Optional[int] = ..., origin: _Optional[int] = ..., location: _Optional[str] = ..., data: _Optional[str] = ..., others: _Optional[_Iterable[int]] = ...) -> None: ...

class Survivor(_message.Message):
    __slots__ = ("node", "worker", "rank", "origin", "step")
    NODE_FIELD_NUMBER: _ClassVar[int]
    WORKER_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    ORIGIN_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    node: str
    worker: int
    rank: int
    origin: int
    step: int
    def __init__(self, node: _Optional[str] = ..., worker: _Optional[int] = ..., rank: _Optional[int] = ..., origin: _Optional[int] = ..., step: _Optional[int] = ...) -> None: ...

class HandoverStatus(_message.Message):
    __slots__ = ("token", "stay", "save_timeout_ms", "phase", "writer", "furthest")
    class Phase(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        IDLE: _ClassVar[HandoverStatus.Phase]
        COLLECTING: _ClassVar[HandoverStatus.Phase]
        WRITING: _ClassVar[HandoverStatus.Phase]
    IDLE: HandoverStatus.Phase
    COLLECTING: HandoverStatus.Phase
    WRITING: HandoverStatus.Phase
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    STAY_FIELD_NUMBER: _ClassVar[int]
    SAVE_TIMEOUT_MS_FIELD_NUMBER: _ClassVar[int]
    PHASE_FIELD_NUMBER: _ClassVar[int]
    WRITER_FIELD_NUMBER: _ClassVar[int]
    FURTHEST_FIELD_NUMBER: _ClassVar[int]
    token: int
    stay: bool
    save_timeout_ms: int
    phase: HandoverStatus.Phase
    writer: Survivor
    furthest: Survivor
    def __init__(self, token: _Optional[int] = ..., stay: _Optional[bool] = ..., save_timeout_ms: _Optional[int] = ..., phase: _Optional[_Union[HandoverStatus.Phase, str]] = ..., writer: _Optional[_Union[Survivor, _Mapping]] = ..., furthest: _Optional[_Union[Survivor, _Mapping]] = ...) -> None: ...

class HandoverAnswers(_message.Message):
    __slots__ = ("offered", "declined", "blamed")
    OFFERED_FIELD_NUMBER: _ClassVar[int]
    DECLINED_FIELD_NUMBER: _ClassVar[int]
    BLAMED_FIELD_NUMBER: _ClassVar[int]
    offered: _containers.RepeatedScalarFieldContainer[int]
    declined: _containers.RepeatedScalarFieldContainer[int]
    blamed: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, offered: _Optional[_Iterable[int]] = ..., declined: _Optional[_Iterable[int]] = ..., blamed: _Optional[_Iterable[int]] = ...) -> None: ...

class DiscardRequest(_message.Message):
    __slots__ = ("job", "step")
    JOB_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    job: str
    step: int
    def __init__(self, job: _Optional[str] = ..., step: _Optional[int] = ...) -> None: ...

class CheckpointsRequest(_message.Message):
    __slots__ = ("job", "latest", "shards", "rank")
    JOB_FIELD_NUMBER: _ClassVar[int]
    LATEST_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    job: str
    latest: bool
    shards: bool
    rank: int
    def __init__(self, job: _Optional[str] = ..., latest: _Optional[bool] = ..., shards: _Optional[bool] = ..., rank: _Optional[int] = ...) -> None: ...

class CheckpointShard(_message.Message):
    __slots__ = ("rank", "node", "location", "data", "worker")
    RANK_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    LOCATION_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    WORKER_FIELD_NUMBER: _ClassVar[int]
    rank: int
    node: str
    location: str
    data: str
    worker: int
    def __init__(self, rank: _Optional[int] = ..., node: _Optional[str] = ..., location: _Optional[str] = ..., data: _Optional[str] = ..., worker: _Optional[int] = ...) -> None: ...

class Checkpoint(_message.Message):
    __slots__ = ("step", "round", "token", "world_size", "shards")
    STEP_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    WORLD_SIZE_FIELD_NUMBER: _ClassVar[int]
    SHARDS_FIELD_NUMBER: _ClassVar[int]
    step: int
    round: int
    token: int
    world_size: int
    shards: _containers.RepeatedCompositeFieldContainer[CheckpointShard]
    def __init__(self, step: _Optional[int] = ..., round: _Optional[int] = ..., token: _Optional[int] = ..., world_size: _Optional[int] = ..., shards: _Optional[_Iterable[_Union[CheckpointShard, _Mapping]]] = ...) -> None: ...

class CheckpointsResponse(_message.Message):
    __slots__ = ("header", "checkpoints")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    CHECKPOINTS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    checkpoints: _containers.RepeatedCompositeFieldContainer[Checkpoint]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., checkpoints: _Optional[_Iterable[_Union[Checkpoint, _Mapping]]] = ...) -> None: ...

class LookRequest(_message.Message):
    __slots__ = ("job", "node")
    JOB_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    job: str
    node: str
    def __init__(self, job: _Optional[str] = ..., node: _Optional[str] = ...) -> None: ...

class Preemption(_message.Message):
    __slots__ = ("node", "reason", "agreed", "stop_step", "answers", "stopped", "stopping")
    NODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    AGREED_FIELD_NUMBER: _ClassVar[int]
    STOP_STEP_FIELD_NUMBER: _ClassVar[int]
    ANSWERS_FIELD_NUMBER: _ClassVar[int]
    STOPPED_FIELD_NUMBER: _ClassVar[int]
    STOPPING_FIELD_NUMBER: _ClassVar[int]
    node: str
    reason: str
    agreed: bool
    stop_step: int
    answers: int
    stopped: int
    stopping: bool
    def __init__(self, node: _Optional[str] = ..., reason: _Optional[str] = ..., agreed: _Optional[bool] = ..., stop_step: _Optional[int] = ..., answers: _Optional[int] = ..., stopped: _Optional[int] = ..., stopping: _Optional[bool] = ...) -> None: ...

class Stack(_message.Message):
    __slots__ = ("text", "workers", "ranks", "nodes", "processes")
    TEXT_FIELD_NUMBER: _ClassVar[int]
    WORKERS_FIELD_NUMBER: _ClassVar[int]
    RANKS_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    PROCESSES_FIELD_NUMBER: _ClassVar[int]
    text: str
    workers: int
    ranks: _containers.RepeatedScalarFieldContainer[int]
    nodes: _containers.RepeatedScalarFieldContainer[str]
    processes: _containers.RepeatedCompositeFieldContainer[WorkerProcess]
    def __init__(self, text: _Optional[str] = ..., workers: _Optional[int] = ..., ranks: _Optional[_Iterable[int]] = ..., nodes: _Optional[_Iterable[str]] = ..., processes: _Optional[_Iterable[_Union[WorkerProcess, _Mapping]]] = ...) -> None: ...

class WorkerProcess(_message.Message):
    __slots__ = ("rank", "pid", "still_ms", "activity", "children", "threads", "samples", "shares", "waiting")
    class Share(_message.Message):
        __slots__ = ("place", "waits", "share")
        PLACE_FIELD_NUMBER: _ClassVar[int]
        WAITS_FIELD_NUMBER: _ClassVar[int]
        SHARE_FIELD_NUMBER: _ClassVar[int]
        place: str
        waits: bool
        share: float
        def __init__(self, place: _Optional[str] = ..., waits: _Optional[bool] = ..., share: _Optional[float] = ...) -> None: ...
    RANK_FIELD_NUMBER: _ClassVar[int]
    PID_FIELD_NUMBER: _ClassVar[int]
    STILL_MS_FIELD_NUMBER: _ClassVar[int]
    ACTIVITY_FIELD_NUMBER: _ClassVar[int]
    CHILDREN_FIELD_NUMBER: _ClassVar[int]
    THREADS_FIELD_NUMBER: _ClassVar[int]
    SAMPLES_FIELD_NUMBER: _ClassVar[int]
    SHARES_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    rank: int
    pid: int
    still_ms: int
    activity: str
    children: _containers.RepeatedScalarFieldContainer[str]
    threads: str
    samples: int
    shares: _containers.RepeatedCompositeFieldContainer[WorkerProcess.Share]
    waiting: float
    def __init__(self, rank: _Optional[int] = ..., pid: _Optional[int] = ..., still_ms: _Optional[int] = ..., activity: _Optional[str] = ..., children: _Optional[_Iterable[str]] = ..., threads: _Optional[str] = ..., samples: _Optional[int] = ..., shares: _Optional[_Iterable[_Union[WorkerProcess.Share, _Mapping]]] = ..., waiting: _Optional[float] = ...) -> None: ...

class StacksRequest(_message.Message):
    __slots__ = ("threads", "sample_ms")
    THREADS_FIELD_NUMBER: _ClassVar[int]
    SAMPLE_MS_FIELD_NUMBER: _ClassVar[int]
    threads: bool
    sample_ms: int
    def __init__(self, threads: _Optional[bool] = ..., sample_ms: _Optional[int] = ...) -> None: ...

class Hang(_message.Message):
    __slots__ = ("nodes", "workers", "whole_job", "step", "still_ms", "section", "suspects")
    NODES_FIELD_NUMBER: _ClassVar[int]
    WORKERS_FIELD_NUMBER: _ClassVar[int]
    WHOLE_JOB_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    STILL_MS_FIELD_NUMBER: _ClassVar[int]
    SECTION_FIELD_NUMBER: _ClassVar[int]
    SUSPECTS_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedScalarFieldContainer[str]
    workers: int
    whole_job: bool
    step: int
    still_ms: int
    section: Section
    suspects: int
    def __init__(self, nodes: _Optional[_Iterable[str]] = ..., workers: _Optional[int] = ..., whole_job: _Optional[bool] = ..., step: _Optional[int] = ..., still_ms: _Optional[int] = ..., section: _Optional[_Union[Section, str]] = ..., suspects: _Optional[int] = ...) -> None: ...

class JobStatus(_message.Message):
    __slots__ = ("job", "phase", "round", "token", "role", "rank", "world_size", "master_node", "master_address", "master_data", "ready", "waiting", "spares", "reason", "outcome", "restarts", "step", "preemption", "settings", "awaited", "hang", "incarnation", "rules", "paused", "planned_stop", "preempted", "stoppable", "growth_delayed", "hangs", "warning", "answered", "handover", "handover_answers", "sizes", "limiting_entries", "identical_workers", "other_run", "cooling_down", "link_tests", "on_link_panel", "link_problem", "unreachable_node", "loopback", "stacks_lease", "trial", "exit_code", "standstill", "needs_readings", "places", "end", "standstill_facts", "state")
    JOB_FIELD_NUMBER: _ClassVar[int]
    PHASE_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    WORLD_SIZE_FIELD_NUMBER: _ClassVar[int]
    MASTER_NODE_FIELD_NUMBER: _ClassVar[int]
    MASTER_ADDRESS_FIELD_NUMBER: _ClassVar[int]
    MASTER_DATA_FIELD_NUMBER: _ClassVar[int]
    READY_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    SPARES_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    RESTARTS_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    PREEMPTION_FIELD_NUMBER: _ClassVar[int]
    SETTINGS_FIELD_NUMBER: _ClassVar[int]
    AWAITED_FIELD_NUMBER: _ClassVar[int]
    HANG_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    RULES_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    PLANNED_STOP_FIELD_NUMBER: _ClassVar[int]
    PREEMPTED_FIELD_NUMBER: _ClassVar[int]
    STOPPABLE_FIELD_NUMBER: _ClassVar[int]
    GROWTH_DELAYED_FIELD_NUMBER: _ClassVar[int]
    HANGS_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    ANSWERED_FIELD_NUMBER: _ClassVar[int]
    HANDOVER_FIELD_NUMBER: _ClassVar[int]
    HANDOVER_ANSWERS_FIELD_NUMBER: _ClassVar[int]
    SIZES_FIELD_NUMBER: _ClassVar[int]
    LIMITING_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    IDENTICAL_WORKERS_FIELD_NUMBER: _ClassVar[int]
    OTHER_RUN_FIELD_NUMBER: _ClassVar[int]
    COOLING_DOWN_FIELD_NUMBER: _ClassVar[int]
    LINK_TESTS_FIELD_NUMBER: _ClassVar[int]
    ON_LINK_PANEL_FIELD_NUMBER: _ClassVar[int]
    LINK_PROBLEM_FIELD_NUMBER: _ClassVar[int]
    UNREACHABLE_NODE_FIELD_NUMBER: _ClassVar[int]
    LOOPBACK_FIELD_NUMBER: _ClassVar[int]
    STACKS_LEASE_FIELD_NUMBER: _ClassVar[int]
    TRIAL_FIELD_NUMBER: _ClassVar[int]
    EXIT_CODE_FIELD_NUMBER: _ClassVar[int]
    STANDSTILL_FIELD_NUMBER: _ClassVar[int]
    NEEDS_READINGS_FIELD_NUMBER: _ClassVar[int]
    PLACES_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    STANDSTILL_FACTS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    job: str
    phase: Phase
    round: int
    token: int
    role: Role
    rank: int
    world_size: int
    master_node: str
    master_address: str
    master_data: str
    ready: int
    waiting: int
    spares: int
    reason: str
    outcome: Outcome
    restarts: int
    step: int
    preemption: Preemption
    settings: JobSettings
    awaited: int
    hang: Hang
    incarnation: str
    rules: int
    paused: bool
    planned_stop: bool
    preempted: bool
    stoppable: bool
    growth_delayed: bool
    hangs: int
    warning: str
    answered: bool
    handover: HandoverStatus
    handover_answers: HandoverAnswers
    sizes: _containers.RepeatedScalarFieldContainer[int]
    limiting_entries: str
    identical_workers: bool
    other_run: bool
    cooling_down: bool
    link_tests: _containers.RepeatedCompositeFieldContainer[LinkTest]
    on_link_panel: bool
    link_problem: str
    unreachable_node: str
    loopback: str
    stacks_lease: int
    trial: bool
    exit_code: int
    standstill: str
    needs_readings: bool
    places: str
    end: End
    standstill_facts: Wait
    state: JobState
    def __init__(self, job: _Optional[str] = ..., phase: _Optional[_Union[Phase, str]] = ..., round: _Optional[int] = ..., token: _Optional[int] = ..., role: _Optional[_Union[Role, str]] = ..., rank: _Optional[int] = ..., world_size: _Optional[int] = ..., master_node: _Optional[str] = ..., master_address: _Optional[str] = ..., master_data: _Optional[str] = ..., ready: _Optional[int] = ..., waiting: _Optional[int] = ..., spares: _Optional[int] = ..., reason: _Optional[str] = ..., outcome: _Optional[_Union[Outcome, str]] = ..., restarts: _Optional[int] = ..., step: _Optional[int] = ..., preemption: _Optional[_Union[Preemption, _Mapping]] = ..., settings: _Optional[_Union[JobSettings, _Mapping]] = ..., awaited: _Optional[int] = ..., hang: _Optional[_Union[Hang, _Mapping]] = ..., incarnation: _Optional[str] = ..., rules: _Optional[int] = ..., paused: _Optional[bool] = ..., planned_stop: _Optional[bool] = ..., preempted: _Optional[bool] = ..., stoppable: _Optional[bool] = ..., growth_delayed: _Optional[bool] = ..., hangs: _Optional[int] = ..., warning: _Optional[str] = ..., answered: _Optional[bool] = ..., handover: _Optional[_Union[HandoverStatus, _Mapping]] = ..., handover_answers: _Optional[_Union[HandoverAnswers, _Mapping]] = ..., sizes: _Optional[_Iterable[int]] = ..., limiting_entries: _Optional[str] = ..., identical_workers: _Optional[bool] = ..., other_run: _Optional[bool] = ..., cooling_down: _Optional[bool] = ..., link_tests: _Optional[_Iterable[_Union[LinkTest, _Mapping]]] = ..., on_link_panel: _Optional[bool] = ..., link_problem: _Optional[str] = ..., unreachable_node: _Optional[str] = ..., loopback: _Optional[str] = ..., stacks_lease: _Optional[int] = ..., trial: _Optional[bool] = ..., exit_code: _Optional[int] = ..., standstill: _Optional[str] = ..., needs_readings: _Optional[bool] = ..., places: _Optional[str] = ..., end: _Optional[_Union[End, _Mapping]] = ..., standstill_facts: _Optional[_Union[Wait, _Mapping]] = ..., state: _Optional[_Union[JobState, _Mapping]] = ...) -> None: ...

class JobState(_message.Message):
    __slots__ = ("kind", "since_ms", "round")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNKNOWN: _ClassVar[JobState.Kind]
        WAITING: _ClassVar[JobState.Kind]
        TRAINING: _ClassVar[JobState.Kind]
        STANDSTILL: _ClassVar[JobState.Kind]
        PAUSED: _ClassVar[JobState.Kind]
        ABANDONED: _ClassVar[JobState.Kind]
        SUCCEEDED: _ClassVar[JobState.Kind]
        FAILED: _ClassVar[JobState.Kind]
        CANCELED: _ClassVar[JobState.Kind]
    UNKNOWN: JobState.Kind
    WAITING: JobState.Kind
    TRAINING: JobState.Kind
    STANDSTILL: JobState.Kind
    PAUSED: JobState.Kind
    ABANDONED: JobState.Kind
    SUCCEEDED: JobState.Kind
    FAILED: JobState.Kind
    CANCELED: JobState.Kind
    KIND_FIELD_NUMBER: _ClassVar[int]
    SINCE_MS_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    kind: JobState.Kind
    since_ms: int
    round: int
    def __init__(self, kind: _Optional[_Union[JobState.Kind, str]] = ..., since_ms: _Optional[int] = ..., round: _Optional[int] = ...) -> None: ...

class RendezvousResponse(_message.Message):
    __slots__ = ("header", "standing")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    STANDING_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    standing: JobStatus
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., standing: _Optional[_Union[JobStatus, _Mapping]] = ...) -> None: ...

class WorldRequest(_message.Message):
    __slots__ = ("job", "round")
    JOB_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    job: str
    round: int
    def __init__(self, job: _Optional[str] = ..., round: _Optional[int] = ...) -> None: ...

class WorldNode(_message.Message):
    __slots__ = ("node", "address", "segments", "done")
    NODE_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    SEGMENTS_FIELD_NUMBER: _ClassVar[int]
    DONE_FIELD_NUMBER: _ClassVar[int]
    node: str
    address: str
    segments: _containers.RepeatedScalarFieldContainer[str]
    done: bool
    def __init__(self, node: _Optional[str] = ..., address: _Optional[str] = ..., segments: _Optional[_Iterable[str]] = ..., done: _Optional[bool] = ...) -> None: ...

class WorldResponse(_message.Message):
    __slots__ = ("header", "round", "token", "nodes")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ROUND_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    round: int
    token: int
    nodes: _containers.RepeatedCompositeFieldContainer[WorldNode]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., round: _Optional[int] = ..., token: _Optional[int] = ..., nodes: _Optional[_Iterable[_Union[WorldNode, _Mapping]]] = ...) -> None: ...

class HistoryRequest(_message.Message):
    __slots__ = ("job", "brief", "launcher")
    JOB_FIELD_NUMBER: _ClassVar[int]
    BRIEF_FIELD_NUMBER: _ClassVar[int]
    LAUNCHER_FIELD_NUMBER: _ClassVar[int]
    job: str
    brief: bool
    launcher: JoinRequest
    def __init__(self, job: _Optional[str] = ..., brief: _Optional[bool] = ..., launcher: _Optional[_Union[JoinRequest, _Mapping]] = ...) -> None: ...

class RoundEnd(_message.Message):
    __slots__ = ("round", "reason", "stacks", "handover", "end")
    ROUND_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    STACKS_FIELD_NUMBER: _ClassVar[int]
    HANDOVER_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    round: int
    reason: str
    stacks: _containers.RepeatedCompositeFieldContainer[Stack]
    handover: str
    end: End
    def __init__(self, round: _Optional[int] = ..., reason: _Optional[str] = ..., stacks: _Optional[_Iterable[_Union[Stack, _Mapping]]] = ..., handover: _Optional[str] = ..., end: _Optional[_Union[End, _Mapping]] = ...) -> None: ...

class Goodput(_message.Message):
    __slots__ = ("spans", "earlier_ms", "reached_step", "started_token", "ends", "end_is_late", "state")
    class Activity(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        WORKING: _ClassVar[Goodput.Activity]
        GATHERING: _ClassVar[Goodput.Activity]
        STARTUP: _ClassVar[Goodput.Activity]
        RESTORING: _ClassVar[Goodput.Activity]
        REPEATING: _ClassVar[Goodput.Activity]
        HANGING: _ClassVar[Goodput.Activity]
        PAUSED: _ClassVar[Goodput.Activity]
        ENDED: _ClassVar[Goodput.Activity]
    WORKING: Goodput.Activity
    GATHERING: Goodput.Activity
    STARTUP: Goodput.Activity
    RESTORING: Goodput.Activity
    REPEATING: Goodput.Activity
    HANGING: Goodput.Activity
    PAUSED: Goodput.Activity
    ENDED: Goodput.Activity
    class Span(_message.Message):
        __slots__ = ("activity", "start_ms", "round")
        ACTIVITY_FIELD_NUMBER: _ClassVar[int]
        START_MS_FIELD_NUMBER: _ClassVar[int]
        ROUND_FIELD_NUMBER: _ClassVar[int]
        activity: Goodput.Activity
        start_ms: int
        round: int
        def __init__(self, activity: _Optional[_Union[Goodput.Activity, str]] = ..., start_ms: _Optional[int] = ..., round: _Optional[int] = ...) -> None: ...
    class RoundTime(_message.Message):
        __slots__ = ("round", "end_ms")
        ROUND_FIELD_NUMBER: _ClassVar[int]
        END_MS_FIELD_NUMBER: _ClassVar[int]
        round: int
        end_ms: int
        def __init__(self, round: _Optional[int] = ..., end_ms: _Optional[int] = ...) -> None: ...
    SPANS_FIELD_NUMBER: _ClassVar[int]
    EARLIER_MS_FIELD_NUMBER: _ClassVar[int]
    REACHED_STEP_FIELD_NUMBER: _ClassVar[int]
    STARTED_TOKEN_FIELD_NUMBER: _ClassVar[int]
    ENDS_FIELD_NUMBER: _ClassVar[int]
    END_IS_LATE_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    spans: _containers.RepeatedCompositeFieldContainer[Goodput.Span]
    earlier_ms: _containers.RepeatedScalarFieldContainer[int]
    reached_step: int
    started_token: int
    ends: _containers.RepeatedCompositeFieldContainer[Goodput.RoundTime]
    end_is_late: bool
    state: JobState
    def __init__(self, spans: _Optional[_Iterable[_Union[Goodput.Span, _Mapping]]] = ..., earlier_ms: _Optional[_Iterable[int]] = ..., reached_step: _Optional[int] = ..., started_token: _Optional[int] = ..., ends: _Optional[_Iterable[_Union[Goodput.RoundTime, _Mapping]]] = ..., end_is_late: _Optional[bool] = ..., state: _Optional[_Union[JobState, _Mapping]] = ...) -> None: ...

class LostTime(_message.Message):
    __slots__ = ("gathering", "startup", "restoring", "repeating", "hanging", "paused")
    GATHERING_FIELD_NUMBER: _ClassVar[int]
    STARTUP_FIELD_NUMBER: _ClassVar[int]
    RESTORING_FIELD_NUMBER: _ClassVar[int]
    REPEATING_FIELD_NUMBER: _ClassVar[int]
    HANGING_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    gathering: float
    startup: float
    restoring: float
    repeating: float
    hanging: float
    paused: float
    def __init__(self, gathering: _Optional[float] = ..., startup: _Optional[float] = ..., restoring: _Optional[float] = ..., repeating: _Optional[float] = ..., hanging: _Optional[float] = ..., paused: _Optional[float] = ...) -> None: ...

class HistoryResponse(_message.Message):
    __slots__ = ("header", "rounds", "missing", "excluded", "working_seconds", "lost_by_cause", "spans", "closed_seconds", "joined", "similar_jobs", "without_steps", "exclusions", "closed_earlier", "without_submissions", "has_run_launcher")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    ROUNDS_FIELD_NUMBER: _ClassVar[int]
    MISSING_FIELD_NUMBER: _ClassVar[int]
    EXCLUDED_FIELD_NUMBER: _ClassVar[int]
    WORKING_SECONDS_FIELD_NUMBER: _ClassVar[int]
    LOST_BY_CAUSE_FIELD_NUMBER: _ClassVar[int]
    SPANS_FIELD_NUMBER: _ClassVar[int]
    CLOSED_SECONDS_FIELD_NUMBER: _ClassVar[int]
    JOINED_FIELD_NUMBER: _ClassVar[int]
    SIMILAR_JOBS_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_STEPS_FIELD_NUMBER: _ClassVar[int]
    EXCLUSIONS_FIELD_NUMBER: _ClassVar[int]
    CLOSED_EARLIER_FIELD_NUMBER: _ClassVar[int]
    WITHOUT_SUBMISSIONS_FIELD_NUMBER: _ClassVar[int]
    HAS_RUN_LAUNCHER_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    rounds: _containers.RepeatedCompositeFieldContainer[RoundEnd]
    missing: _containers.RepeatedScalarFieldContainer[str]
    excluded: _containers.RepeatedScalarFieldContainer[str]
    working_seconds: float
    lost_by_cause: LostTime
    spans: _containers.RepeatedCompositeFieldContainer[Goodput.Span]
    closed_seconds: float
    joined: _containers.RepeatedScalarFieldContainer[str]
    similar_jobs: _containers.RepeatedScalarFieldContainer[str]
    without_steps: bool
    exclusions: _containers.RepeatedCompositeFieldContainer[Exclusion]
    closed_earlier: bool
    without_submissions: bool
    has_run_launcher: bool
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., rounds: _Optional[_Iterable[_Union[RoundEnd, _Mapping]]] = ..., missing: _Optional[_Iterable[str]] = ..., excluded: _Optional[_Iterable[str]] = ..., working_seconds: _Optional[float] = ..., lost_by_cause: _Optional[_Union[LostTime, _Mapping]] = ..., spans: _Optional[_Iterable[_Union[Goodput.Span, _Mapping]]] = ..., closed_seconds: _Optional[float] = ..., joined: _Optional[_Iterable[str]] = ..., similar_jobs: _Optional[_Iterable[str]] = ..., without_steps: _Optional[bool] = ..., exclusions: _Optional[_Iterable[_Union[Exclusion, _Mapping]]] = ..., closed_earlier: _Optional[bool] = ..., without_submissions: _Optional[bool] = ..., has_run_launcher: _Optional[bool] = ...) -> None: ...

class Exclusion(_message.Message):
    __slots__ = ("node", "reason", "ends", "remaining_seconds", "kind")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        UNKNOWN: _ClassVar[Exclusion.Kind]
        REQUESTED: _ClassVar[Exclusion.Kind]
        FAILING: _ClassVar[Exclusion.Kind]
        NEWCOMER: _ClassVar[Exclusion.Kind]
    UNKNOWN: Exclusion.Kind
    REQUESTED: Exclusion.Kind
    FAILING: Exclusion.Kind
    NEWCOMER: Exclusion.Kind
    NODE_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    ENDS_FIELD_NUMBER: _ClassVar[int]
    REMAINING_SECONDS_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    node: str
    reason: str
    ends: bool
    remaining_seconds: float
    kind: Exclusion.Kind
    def __init__(self, node: _Optional[str] = ..., reason: _Optional[str] = ..., ends: _Optional[bool] = ..., remaining_seconds: _Optional[float] = ..., kind: _Optional[_Union[Exclusion.Kind, str]] = ...) -> None: ...

class MachinesRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class MachineFailures(_message.Message):
    __slots__ = ("machine", "rounds", "deaths", "jobs", "last_ms", "last_job", "last_cause", "signals", "crashed_jobs")
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    ROUNDS_FIELD_NUMBER: _ClassVar[int]
    DEATHS_FIELD_NUMBER: _ClassVar[int]
    JOBS_FIELD_NUMBER: _ClassVar[int]
    LAST_MS_FIELD_NUMBER: _ClassVar[int]
    LAST_JOB_FIELD_NUMBER: _ClassVar[int]
    LAST_CAUSE_FIELD_NUMBER: _ClassVar[int]
    SIGNALS_FIELD_NUMBER: _ClassVar[int]
    CRASHED_JOBS_FIELD_NUMBER: _ClassVar[int]
    machine: str
    rounds: int
    deaths: int
    jobs: int
    last_ms: int
    last_job: str
    last_cause: str
    signals: int
    crashed_jobs: int
    def __init__(self, machine: _Optional[str] = ..., rounds: _Optional[int] = ..., deaths: _Optional[int] = ..., jobs: _Optional[int] = ..., last_ms: _Optional[int] = ..., last_job: _Optional[str] = ..., last_cause: _Optional[str] = ..., signals: _Optional[int] = ..., crashed_jobs: _Optional[int] = ...) -> None: ...

class MachinesResponse(_message.Message):
    __slots__ = ("header", "machines")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    MACHINES_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    machines: _containers.RepeatedCompositeFieldContainer[MachineFailures]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., machines: _Optional[_Iterable[_Union[MachineFailures, _Mapping]]] = ...) -> None: ...

class ListRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class ListResponse(_message.Message):
    __slots__ = ("header", "jobs")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    JOBS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    jobs: _containers.RepeatedCompositeFieldContainer[JobStatus]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., jobs: _Optional[_Iterable[_Union[JobStatus, _Mapping]]] = ...) -> None: ...

class StepMemory(_message.Message):
    __slots__ = ("step_seconds", "work_seconds", "usual_seconds")
    STEP_SECONDS_FIELD_NUMBER: _ClassVar[int]
    WORK_SECONDS_FIELD_NUMBER: _ClassVar[int]
    USUAL_SECONDS_FIELD_NUMBER: _ClassVar[int]
    step_seconds: float
    work_seconds: float
    usual_seconds: float
    def __init__(self, step_seconds: _Optional[float] = ..., work_seconds: _Optional[float] = ..., usual_seconds: _Optional[float] = ...) -> None: ...

class HeartbeatRequest(_message.Message):
    __slots__ = ("job", "node", "token", "worker", "workers", "step", "step_seconds", "work_seconds", "paused", "memory", "section", "stack", "in_collective", "still_seconds", "sent_at_us", "may_wait_for_device")
    JOB_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    WORKER_FIELD_NUMBER: _ClassVar[int]
    WORKERS_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    STEP_SECONDS_FIELD_NUMBER: _ClassVar[int]
    WORK_SECONDS_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    MEMORY_FIELD_NUMBER: _ClassVar[int]
    SECTION_FIELD_NUMBER: _ClassVar[int]
    STACK_FIELD_NUMBER: _ClassVar[int]
    IN_COLLECTIVE_FIELD_NUMBER: _ClassVar[int]
    STILL_SECONDS_FIELD_NUMBER: _ClassVar[int]
    SENT_AT_US_FIELD_NUMBER: _ClassVar[int]
    MAY_WAIT_FOR_DEVICE_FIELD_NUMBER: _ClassVar[int]
    job: str
    node: str
    token: int
    worker: int
    workers: int
    step: int
    step_seconds: float
    work_seconds: float
    paused: bool
    memory: StepMemory
    section: Section
    stack: str
    in_collective: bool
    still_seconds: float
    sent_at_us: int
    may_wait_for_device: bool
    def __init__(self, job: _Optional[str] = ..., node: _Optional[str] = ..., token: _Optional[int] = ..., worker: _Optional[int] = ..., workers: _Optional[int] = ..., step: _Optional[int] = ..., step_seconds: _Optional[float] = ..., work_seconds: _Optional[float] = ..., paused: _Optional[bool] = ..., memory: _Optional[_Union[StepMemory, _Mapping]] = ..., section: _Optional[_Union[Section, str]] = ..., stack: _Optional[str] = ..., in_collective: _Optional[bool] = ..., still_seconds: _Optional[float] = ..., sent_at_us: _Optional[int] = ..., may_wait_for_device: _Optional[bool] = ...) -> None: ...

class HeartbeatResponse(_message.Message):
    __slots__ = ("again_ms", "memory", "relative_score", "individual_score", "send_stack")
    AGAIN_MS_FIELD_NUMBER: _ClassVar[int]
    MEMORY_FIELD_NUMBER: _ClassVar[int]
    RELATIVE_SCORE_FIELD_NUMBER: _ClassVar[int]
    INDIVIDUAL_SCORE_FIELD_NUMBER: _ClassVar[int]
    SEND_STACK_FIELD_NUMBER: _ClassVar[int]
    again_ms: int
    memory: StepMemory
    relative_score: float
    individual_score: float
    send_stack: bool
    def __init__(self, again_ms: _Optional[int] = ..., memory: _Optional[_Union[StepMemory, _Mapping]] = ..., relative_score: _Optional[float] = ..., individual_score: _Optional[float] = ..., send_stack: _Optional[bool] = ...) -> None: ...

class StepsRequest(_message.Message):
    __slots__ = ("job", "limit", "interval_ms")
    JOB_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    INTERVAL_MS_FIELD_NUMBER: _ClassVar[int]
    job: str
    limit: int
    interval_ms: int
    def __init__(self, job: _Optional[str] = ..., limit: _Optional[int] = ..., interval_ms: _Optional[int] = ...) -> None: ...

class WorkerSteps(_message.Message):
    __slots__ = ("node", "worker", "rank", "step", "step_seconds", "work_seconds", "score", "relative_score", "individual_score", "straggler", "hung", "still_seconds", "silent_seconds")
    NODE_FIELD_NUMBER: _ClassVar[int]
    WORKER_FIELD_NUMBER: _ClassVar[int]
    RANK_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    STEP_SECONDS_FIELD_NUMBER: _ClassVar[int]
    WORK_SECONDS_FIELD_NUMBER: _ClassVar[int]
    SCORE_FIELD_NUMBER: _ClassVar[int]
    RELATIVE_SCORE_FIELD_NUMBER: _ClassVar[int]
    INDIVIDUAL_SCORE_FIELD_NUMBER: _ClassVar[int]
    STRAGGLER_FIELD_NUMBER: _ClassVar[int]
    HUNG_FIELD_NUMBER: _ClassVar[int]
    STILL_SECONDS_FIELD_NUMBER: _ClassVar[int]
    SILENT_SECONDS_FIELD_NUMBER: _ClassVar[int]
    node: str
    worker: int
    rank: int
    step: int
    step_seconds: float
    work_seconds: float
    score: float
    relative_score: float
    individual_score: float
    straggler: bool
    hung: bool
    still_seconds: float
    silent_seconds: float
    def __init__(self, node: _Optional[str] = ..., worker: _Optional[int] = ..., rank: _Optional[int] = ..., step: _Optional[int] = ..., step_seconds: _Optional[float] = ..., work_seconds: _Optional[float] = ..., score: _Optional[float] = ..., relative_score: _Optional[float] = ..., individual_score: _Optional[float] = ..., straggler: _Optional[bool] = ..., hung: _Optional[bool] = ..., still_seconds: _Optional[float] = ..., silent_seconds: _Optional[float] = ...) -> None: ...

class JobSteps(_message.Message):
    __slots__ = ("job", "token", "workers", "lowest_step", "highest_step", "step_seconds", "stragglers", "hung", "each", "working_seconds", "lost_seconds", "failures", "observed_seconds", "lost_by_cause")
    JOB_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    WORKERS_FIELD_NUMBER: _ClassVar[int]
    LOWEST_STEP_FIELD_NUMBER: _ClassVar[int]
    HIGHEST_STEP_FIELD_NUMBER: _ClassVar[int]
    STEP_SECONDS_FIELD_NUMBER: _ClassVar[int]
    STRAGGLERS_FIELD_NUMBER: _ClassVar[int]
    HUNG_FIELD_NUMBER: _ClassVar[int]
    EACH_FIELD_NUMBER: _ClassVar[int]
    WORKING_SECONDS_FIELD_NUMBER: _ClassVar[int]
    LOST_SECONDS_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    OBSERVED_SECONDS_FIELD_NUMBER: _ClassVar[int]
    LOST_BY_CAUSE_FIELD_NUMBER: _ClassVar[int]
    job: str
    token: int
    workers: int
    lowest_step: int
    highest_step: int
    step_seconds: float
    stragglers: int
    hung: int
    each: _containers.RepeatedCompositeFieldContainer[WorkerSteps]
    working_seconds: float
    lost_seconds: float
    failures: int
    observed_seconds: float
    lost_by_cause: LostTime
    def __init__(self, job: _Optional[str] = ..., token: _Optional[int] = ..., workers: _Optional[int] = ..., lowest_step: _Optional[int] = ..., highest_step: _Optional[int] = ..., step_seconds: _Optional[float] = ..., stragglers: _Optional[int] = ..., hung: _Optional[int] = ..., each: _Optional[_Iterable[_Union[WorkerSteps, _Mapping]]] = ..., working_seconds: _Optional[float] = ..., lost_seconds: _Optional[float] = ..., failures: _Optional[int] = ..., observed_seconds: _Optional[float] = ..., lost_by_cause: _Optional[_Union[LostTime, _Mapping]] = ...) -> None: ...

class StepsResponse(_message.Message):
    __slots__ = ("header", "jobs")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    JOBS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    jobs: _containers.RepeatedCompositeFieldContainer[JobSteps]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., jobs: _Optional[_Iterable[_Union[JobSteps, _Mapping]]] = ...) -> None: ...

class Heartbeats(_message.Message):
    __slots__ = ("each", "nodes")
    EACH_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    each: _containers.RepeatedCompositeFieldContainer[HeartbeatRequest]
    nodes: _containers.RepeatedCompositeFieldContainer[Heartbeats]
    def __init__(self, each: _Optional[_Iterable[_Union[HeartbeatRequest, _Mapping]]] = ..., nodes: _Optional[_Iterable[_Union[Heartbeats, _Mapping]]] = ...) -> None: ...

class HeartbeatAnswer(_message.Message):
    __slots__ = ("response", "code", "error")
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    CODE_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    response: HeartbeatResponse
    code: int
    error: str
    def __init__(self, response: _Optional[_Union[HeartbeatResponse, _Mapping]] = ..., code: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...

class HeartbeatAnswers(_message.Message):
    __slots__ = ("each", "nodes")
    EACH_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    each: _containers.RepeatedCompositeFieldContainer[HeartbeatAnswer]
    nodes: _containers.RepeatedCompositeFieldContainer[HeartbeatAnswers]
    def __init__(self, each: _Optional[_Iterable[_Union[HeartbeatAnswer, _Mapping]]] = ..., nodes: _Optional[_Iterable[_Union[HeartbeatAnswers, _Mapping]]] = ...) -> None: ...

class JobChange(_message.Message):
    __slots__ = ("join", "leave", "report", "close", "remove", "exclude", "readmit", "preempt", "acknowledge_preemption", "barrier", "cancel_barrier", "announce", "discard", "reopen", "hand_over")
    JOIN_FIELD_NUMBER: _ClassVar[int]
    LEAVE_FIELD_NUMBER: _ClassVar[int]
    REPORT_FIELD_NUMBER: _ClassVar[int]
    CLOSE_FIELD_NUMBER: _ClassVar[int]
    REMOVE_FIELD_NUMBER: _ClassVar[int]
    EXCLUDE_FIELD_NUMBER: _ClassVar[int]
    READMIT_FIELD_NUMBER: _ClassVar[int]
    PREEMPT_FIELD_NUMBER: _ClassVar[int]
    ACKNOWLEDGE_PREEMPTION_FIELD_NUMBER: _ClassVar[int]
    BARRIER_FIELD_NUMBER: _ClassVar[int]
    CANCEL_BARRIER_FIELD_NUMBER: _ClassVar[int]
    ANNOUNCE_FIELD_NUMBER: _ClassVar[int]
    DISCARD_FIELD_NUMBER: _ClassVar[int]
    REOPEN_FIELD_NUMBER: _ClassVar[int]
    HAND_OVER_FIELD_NUMBER: _ClassVar[int]
    join: JoinRequest
    leave: LeaveRequest
    report: ReportRequest
    close: CloseRequest
    remove: RemoveRequest
    exclude: ExcludeRequest
    readmit: ReadmitRequest
    preempt: PreemptRequest
    acknowledge_preemption: AcknowledgePreemptionRequest
    barrier: BarrierRequest
    cancel_barrier: CancelBarrierRequest
    announce: AnnounceRequest
    discard: DiscardRequest
    reopen: ReopenRequest
    hand_over: HandOverRequest
    def __init__(self, join: _Optional[_Union[JoinRequest, _Mapping]] = ..., leave: _Optional[_Union[LeaveRequest, _Mapping]] = ..., report: _Optional[_Union[ReportRequest, _Mapping]] = ..., close: _Optional[_Union[CloseRequest, _Mapping]] = ..., remove: _Optional[_Union[RemoveRequest, _Mapping]] = ..., exclude: _Optional[_Union[ExcludeRequest, _Mapping]] = ..., readmit: _Optional[_Union[ReadmitRequest, _Mapping]] = ..., preempt: _Optional[_Union[PreemptRequest, _Mapping]] = ..., acknowledge_preemption: _Optional[_Union[AcknowledgePreemptionRequest, _Mapping]] = ..., barrier: _Optional[_Union[BarrierRequest, _Mapping]] = ..., cancel_barrier: _Optional[_Union[CancelBarrierRequest, _Mapping]] = ..., announce: _Optional[_Union[AnnounceRequest, _Mapping]] = ..., discard: _Optional[_Union[DiscardRequest, _Mapping]] = ..., reopen: _Optional[_Union[ReopenRequest, _Mapping]] = ..., hand_over: _Optional[_Union[HandOverRequest, _Mapping]] = ...) -> None: ...

class Rejoin(_message.Message):
    __slots__ = ("job", "token", "ranks")
    JOB_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    RANKS_FIELD_NUMBER: _ClassVar[int]
    job: str
    token: int
    ranks: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, job: _Optional[str] = ..., token: _Optional[int] = ..., ranks: _Optional[_Iterable[int]] = ...) -> None: ...

class NodeReportRequest(_message.Message):
    __slots__ = ("change", "incarnation", "sequence")
    CHANGE_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    change: JobChange
    incarnation: str
    sequence: int
    def __init__(self, change: _Optional[_Union[JobChange, _Mapping]] = ..., incarnation: _Optional[str] = ..., sequence: _Optional[int] = ...) -> None: ...

class NodeReports(_message.Message):
    __slots__ = ("job", "each")
    JOB_FIELD_NUMBER: _ClassVar[int]
    EACH_FIELD_NUMBER: _ClassVar[int]
    job: str
    each: _containers.RepeatedCompositeFieldContainer[NodeReportRequest]
    def __init__(self, job: _Optional[str] = ..., each: _Optional[_Iterable[_Union[NodeReportRequest, _Mapping]]] = ...) -> None: ...

class NodeReportsResult(_message.Message):
    __slots__ = ("header", "rejections")
    class Rejection(_message.Message):
        __slots__ = ("position", "code", "error")
        POSITION_FIELD_NUMBER: _ClassVar[int]
        CODE_FIELD_NUMBER: _ClassVar[int]
        ERROR_FIELD_NUMBER: _ClassVar[int]
        position: int
        code: int
        error: str
        def __init__(self, position: _Optional[int] = ..., code: _Optional[int] = ..., error: _Optional[str] = ...) -> None: ...
    HEADER_FIELD_NUMBER: _ClassVar[int]
    REJECTIONS_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    rejections: _containers.RepeatedCompositeFieldContainer[NodeReportsResult.Rejection]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., rejections: _Optional[_Iterable[_Union[NodeReportsResult.Rejection, _Mapping]]] = ...) -> None: ...

class JobTimeouts(_message.Message):
    __slots__ = ("term", "timers", "hangs", "goodputs")
    TERM_FIELD_NUMBER: _ClassVar[int]
    TIMERS_FIELD_NUMBER: _ClassVar[int]
    HANGS_FIELD_NUMBER: _ClassVar[int]
    GOODPUTS_FIELD_NUMBER: _ClassVar[int]
    term: int
    timers: _containers.RepeatedCompositeFieldContainer[JobTimer]
    hangs: _containers.RepeatedCompositeFieldContainer[JobHang]
    goodputs: _containers.RepeatedCompositeFieldContainer[JobGoodput]
    def __init__(self, term: _Optional[int] = ..., timers: _Optional[_Iterable[_Union[JobTimer, _Mapping]]] = ..., hangs: _Optional[_Iterable[_Union[JobHang, _Mapping]]] = ..., goodputs: _Optional[_Iterable[_Union[JobGoodput, _Mapping]]] = ...) -> None: ...

class JobRules(_message.Message):
    __slots__ = ("version", "max_jobs")
    VERSION_FIELD_NUMBER: _ClassVar[int]
    MAX_JOBS_FIELD_NUMBER: _ClassVar[int]
    version: int
    max_jobs: int
    def __init__(self, version: _Optional[int] = ..., max_jobs: _Optional[int] = ...) -> None: ...

class JobGoodput(_message.Message):
    __slots__ = ("job", "goodput")
    JOB_FIELD_NUMBER: _ClassVar[int]
    GOODPUT_FIELD_NUMBER: _ClassVar[int]
    job: str
    goodput: Goodput
    def __init__(self, job: _Optional[str] = ..., goodput: _Optional[_Union[Goodput, _Mapping]] = ...) -> None: ...

class JobHang(_message.Message):
    __slots__ = ("job", "token", "hang", "stacks", "suspects", "doubtful_nodes")
    class Suspect(_message.Message):
        __slots__ = ("rank", "worker")
        RANK_FIELD_NUMBER: _ClassVar[int]
        WORKER_FIELD_NUMBER: _ClassVar[int]
        rank: int
        worker: int
        def __init__(self, rank: _Optional[int] = ..., worker: _Optional[int] = ...) -> None: ...
    JOB_FIELD_NUMBER: _ClassVar[int]
    TOKEN_FIELD_NUMBER: _ClassVar[int]
    HANG_FIELD_NUMBER: _ClassVar[int]
    STACKS_FIELD_NUMBER: _ClassVar[int]
    SUSPECTS_FIELD_NUMBER: _ClassVar[int]
    DOUBTFUL_NODES_FIELD_NUMBER: _ClassVar[int]
    job: str
    token: int
    hang: Hang
    stacks: _containers.RepeatedCompositeFieldContainer[Stack]
    suspects: _containers.RepeatedCompositeFieldContainer[JobHang.Suspect]
    doubtful_nodes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, job: _Optional[str] = ..., token: _Optional[int] = ..., hang: _Optional[_Union[Hang, _Mapping]] = ..., stacks: _Optional[_Iterable[_Union[Stack, _Mapping]]] = ..., suspects: _Optional[_Iterable[_Union[JobHang.Suspect, _Mapping]]] = ..., doubtful_nodes: _Optional[_Iterable[str]] = ...) -> None: ...

class JobTimer(_message.Message):
    __slots__ = ("job", "kind", "subject", "number")
    class Kind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
        __slots__ = ()
        LAST_CALL: _ClassVar[JobTimer.Kind]
        GATHER: _ClassVar[JobTimer.Kind]
        COOL_DOWN: _ClassVar[JobTimer.Kind]
        BARRIER: _ClassVar[JobTimer.Kind]
        STOP: _ClassVar[JobTimer.Kind]
        GROW: _ClassVar[JobTimer.Kind]
        HANDOVER: _ClassVar[JobTimer.Kind]
        DISCONNECTED: _ClassVar[JobTimer.Kind]
        SWEEP: _ClassVar[JobTimer.Kind]
        DROP: _ClassVar[JobTimer.Kind]
        RETRY_SIZE: _ClassVar[JobTimer.Kind]
        READINGS: _ClassVar[JobTimer.Kind]
    LAST_CALL: JobTimer.Kind
    GATHER: JobTimer.Kind
    COOL_DOWN: JobTimer.Kind
    BARRIER: JobTimer.Kind
    STOP: JobTimer.Kind
    GROW: JobTimer.Kind
    HANDOVER: JobTimer.Kind
    DISCONNECTED: JobTimer.Kind
    SWEEP: JobTimer.Kind
    DROP: JobTimer.Kind
    RETRY_SIZE: JobTimer.Kind
    READINGS: JobTimer.Kind
    JOB_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    SUBJECT_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    job: str
    kind: JobTimer.Kind
    subject: str
    number: int
    def __init__(self, job: _Optional[str] = ..., kind: _Optional[_Union[JobTimer.Kind, str]] = ..., subject: _Optional[str] = ..., number: _Optional[int] = ...) -> None: ...

Standing = JobStatus
