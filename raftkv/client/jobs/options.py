"""The options of launchers: `--rdzv-conf hang_timeout=10m` for torchrun, and `RAFTKV_HANG_TIMEOUT=10m` for JAX.

Each has one row here. Launchers parse their values with `Options`, and docs/generate.py writes the reference from the rows.
"""

import math
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from raftkv._runtime.setting_text import clean_text, duration_s
from raftkv.errors import ConfigError

MAX_EXIT_CODE = 255
_MAX_MS = 1 << 62
_MAX_NUMBER = (1 << 32) - 1
_TRUE, _FALSE = {"1", "true", "t", "yes", "y", "on"}, {"0", "false", "f", "no", "n", "off"}


class ValueType(NamedTuple):
    """How the value of an option is written."""

    name: str
    advice: str
    """Follows "write" in an error."""
    parse: Callable[[str], Any]
    """Raises ValueError or OverflowError."""


def _within(value: float | None, highest: float) -> float:
    if value is None or not 0 <= value <= highest:
        raise ValueError
    return value


def _seconds(text: str) -> float:
    try:
        return _within(float(text), math.inf)
    except ValueError:
        return _within(duration_s(text), math.inf)


def _ttl(text: str) -> int:
    if not (seconds := _seconds(text)):
        raise ValueError
    return math.ceil(seconds)


def _cool_down(text: str) -> float:
    seconds = _seconds(text)
    return 0.0 if seconds == math.inf else seconds


def _factor(text: str) -> float:
    factor = _within(float(text), _MAX_NUMBER)
    if 0 < factor < 1:  # every usual step would count as a hang
        raise ValueError
    return factor


def _among(text: str, choices: set[str]) -> str:
    if text.lower() not in choices:
        raise ValueError
    return text.lower()


def _split(text: str, separator: str) -> list[str]:
    return [each.strip() for each in text.split(separator) if each.strip()]


def _modules(text: str) -> list[str]:
    names = _split(text, ";")
    if not all(part.isidentifier() for name in names for part in name.split(".")):
        raise ValueError
    return names


def _exit_code(text: str) -> int:
    if not 0 < (code := int(text)) <= MAX_EXIT_CODE:
        raise ValueError
    return code


def _exit_codes(text: str) -> frozenset[int]:
    return frozenset(map(_exit_code, _split(text, ";")))


def _number(highest: int) -> ValueType:
    return ValueType("number", f"a whole number, from 0 to {highest}", lambda text: _within(int(text), highest))


def _choice(*choices: str) -> ValueType:
    return ValueType(" or ".join(choices), " or ".join(choices), lambda text: _among(text, set(choices)))


TEXT = ValueType("text", "a text", str)
SECRET = ValueType("text", "a text", lambda text: text)
"""Keeps its quotes."""
NUMBER = _number(_MAX_NUMBER)
FACTOR = ValueType("number", "a number from 1 on, such as 2.5", _factor)
FLAG = ValueType("true or false", "true or false", lambda text: _among(text, _TRUE | _FALSE) in _TRUE)
SECONDS = ValueType("time", "seconds, such as 10, or a time with a unit, such as 5m", _seconds)
MILLISECONDS = SECONDS._replace(parse=lambda text: round(_within(1000 * _seconds(text), _MAX_MS)))
TTL = ValueType("time", "a whole number of seconds above 0, or a time with a unit, such as 5m", _ttl)
COOL_DOWN = SECONDS._replace(parse=_cool_down)
MODULES = ValueType("list", "names of modules, such as torch;torch._dynamo", _modules)
EXIT_CODE = ValueType("number", f"a number from 1 to {MAX_EXIT_CODE}, because 0 means that the job has succeeded", _exit_code)
EXIT_CODES = ValueType("list", f"numbers from 1 to {MAX_EXIT_CODE}, such as 2;78", _exit_codes)
SEGMENTS = ValueType("list", "names with slashes between them", lambda text: _split(text, "/"))


class Option(NamedTuple):
    """One row."""

    type: ValueType
    help: str
    """Markdown."""
    default: str = ""
    """As a user would write it. Without one, the value is None unless it is given."""
    unset: str = "none"
    """For the reference: what applies to an option without a value."""


# fmt: off
JOB_OPTIONS: Mapping[str, Option] = {
    "node_multiple": Option(NUMBER, "a world's node count is a multiple of this", unset="1"),
    "last_call_timeout": Option(MILLISECONDS, "how long a round with `min_nodes` waits for more", "30s"),
    "gather_timeout": Option(MILLISECONDS, "a longer rendezvous fails the job", unset="no limit"),
    "grow_interval": Option(MILLISECONDS, "how long a world runs before admitting new nodes"),
    "stop_timeout": Option(MILLISECONDS, "how long a planned stop waits for the remaining nodes once one has stopped; unrelated to the `stop_timeout` of locks", unset="10 minutes"),
    "max_restarts": Option(NUMBER, "the job fails when more rounds than this have failed", unset="no limit"),
    "max_rounds_without_progress": Option(NUMBER, "the job fails after this many consecutive failed rounds without a higher step", unset="no limit"),
    "max_node_failures": Option(NUMBER, "failures after which a node is excluded", unset="no limit"),
    "cool_down": Option(MILLISECONDS, "how long a node that reached `max_node_failures` is excluded", unset="until it is readmitted"),
    "rank_order": Option(_choice("stable", "natural", "topology"), "the order of [ranks](job-api.md#rank-assignment)", "stable"),
    "keep_checkpoints": Option(_number(1000), "complete checkpoints that the job remembers; at most 1,000", unset="100"),
    "common_shards": Option(FLAG, "equal shards of a [checkpoint](job-api.md#checkpoints) share one key; set it for thousands of workers", "false"),
    "same_program": Option(FLAG, "rejects a node with another script, instead of warning", "false"),
    "startup_timeout": Option(MILLISECONDS, "the [time limit](job-rules.md#hang-detection-timeouts) until the first step", unset="no limit"),
    "restore_timeout": Option(MILLISECONDS, "checkpoint load timeout", unset="no limit"),
    "hang_timeout": Option(MILLISECONDS, "step timeout", unset="no limit"),
    "hang_factor": Option(FACTOR, "the same, as a multiple of the usual step time; at least 1", unset="no limit"),
    "save_timeout": Option(MILLISECONDS, "checkpoint save timeout", unset="`hang_timeout`"),
    "restart_hung": Option(FLAG, "a hang fails the round", "false"),
}
"""The same on all nodes."""

NODE_OPTIONS: Mapping[str, Option] = {
    "node": Option(TEXT, "node name, unique in the job", unset="a new name"),
    "segments": Option(SEGMENTS, "network location, largest unit first: `rack1/switch3`"),
    "ttl": Option(TTL, "time without a keepalive after which the cluster counts a node as dead; JAX needs at least 2 seconds", "10s"),
    "requeue_exit_code": Option(EXIT_CODE, "[exit code](../training/schedulers.md#exit-codes) of a node that should be requeued", "75"),
    "reopen": Option(FLAG, "[reopens](runs.md) a job that failed before this node started", "false"),
}
"""For all launchers."""

TORCHRUN_OPTIONS: Mapping[str, Option] = {
    "machine": Option(TEXT, "name under which the whole machine is excluded; set it in containers", unset="the host's name"),
    "scheduler_job": Option(TEXT, "a name that all agents of [one run](runs.md#which-agents-are-one-run) share; a spare needs it to exit with 0"),
    "scheduler_attempt": Option(NUMBER, "how often the scheduler has restarted all nodes of its job; a higher number is a [later attempt](runs.md#scheduler-retries)", unset="from Slurm's environment, unless `scheduler_job` is set"),
    "rerun": Option(FLAG, "an agent that starts after the job has succeeded or failed [runs it again](runs.md#reruns), with its checkpoints", "false"),
    "fatal_exit_codes": Option(EXIT_CODES, "worker exit codes that [fail the job immediately](../training/schedulers.md#fail-fast-on-non-retryable-errors): `2;78`"),
    "shrink_to": Option(NUMBER, "lowers the minimum of `--nnodes`, for [operators that set a fixed size](../training/kubernetes.md#kubeflow); 0: unchanged", "0"),
    "exit_when_excluded": Option(FLAG, "an [excluded](../training/bad-nodes.md) agent exits instead of waiting for `cool_down`", "false"),
    "slot": Option(NUMBER, "position in the natural order of ranks, from 1", unset="by name"),
    "join_timeout": Option(SECONDS, "how long an agent waits for the cluster and a world, in total", "10m"),
    "outage_timeout": Option(SECONDS, "how long workers continue [without the cluster](../training/jobs.md#network-partitions-and-cluster-outages)", unset="no limit"),
    "finish_timeout": Option(SECONDS, "how long a [finished node](runs.md#when-a-job-ends) waits for a quorum; 0: no limit", unset="a minute with `embed`, or else no limit"),
    "disconnect_grace": Option(SECONDS, "time until a node is dead after its connection broke", "500ms"),
    "notice_signals": Option(TEXT, "[signals](../training/schedulers.md#signals) treated as preemption notices, besides SIGTERM", unset="`SIGUSR1`"),
    "shutdown_timeout": Option(SECONDS, "how long the workers have to save after a signal", unset="torchrun's, 30 seconds"),
    "write_timeout": Option(SECONDS, "how long workers that may be saving [continue after their round has ended](stopping.md)", unset="no limit, unless torch would stop them"),
    "success_delay": Option(SECONDS, "how long an agent [waits for a signal](../training/schedulers.md#schedulers-that-signal-every-process) after its workers have exited with 0", "1s"),
    "outcome_file": Option(TEXT, "a shared file in which agents record [the job's outcome](../training/schedulers.md#exit-codes)"),
    "stay_timeout": Option(SECONDS, "how long a [survivor](../training/survivors.md#in-process-recovery-workers-that-stay) has to offer its state after its world ends", "30s"),
    "health_check": Option(TEXT, "[node health checks](../training/bad-nodes.md#gpu-and-disk-health-checks) before joining: `gpu:8;disk:/ckpt`"),
    "health_check_cool_down": Option(COOL_DOWN, "how long a machine is excluded if a check fails; 0: until it is readmitted", "10m"),
    "diagnosis": Option(_choice("cluster", "local", "off"), "`local` keeps [exceptions, code locations and stacks](diagnosis.md#data-privacy) out of the cluster; `off` observes neither workers nor links", "cluster"),
    "standstill_after": Option(SECONDS, "how long collectives may stall before [a note](diagnosis.md#stall-detection) names the awaited ranks", "1m"),
    "standstill_timeout": Option(SECONDS, "a [wait in a collective](diagnosis.md#stall-timeout) that lasts for this long fails the round; set it on all nodes", unset="no limit"),
    "preload": Option(MODULES, "modules of [preloaded workers](../training/restart-faster.md): `torch;torch._dynamo`"),
    "master_addr": Option(_choice("local", "rank0"), "whether all workers use [the store's port of rank 0](../training/from-c10d.md)", "local"),
    "store_ttl": Option(TTL, "how long the keys of a round outlive its last store server", "2m"),
    "user": Option(SECRET, "cluster user name", unset="`RAFTKV_USER`"),
    "password": Option(SECRET, "that user's password", unset="`RAFTKV_PASSWORD` or `RAFTKV_PASSWORD_FILE`"),
    "ca_file": Option(TEXT, "the cluster's CA certificate", unset="`RAFTKV_CACERT`"),
    "cert_file": Option(TEXT, "client certificate", unset="`RAFTKV_CERT`"),
    "key_file": Option(TEXT, "its private key", unset="`RAFTKV_KEY`"),
}

EMBED_OPTIONS: Mapping[str, Option] = {
    "embed": Option(FLAG, "whether the endpoint hosts [run the members](../training/embedded.md)", "false"),
    "embed_dir": Option(TEXT, "a local directory for the members' data and logs", unset="`raftkv-embed-UID` in the temporary directory"),
    "embed_peer_port": Option(_number(65535), "the members' peer port", unset="the client port plus 1"),
    "embed_checkpoint_list": Option(TEXT, "a shared file that carries the checkpoint list to the next run"),
    "embed_checkpoint_list_interval": Option(SECONDS, "time between updates of that file", "1s"),
    "embed_start_timeout": Option(SECONDS, "how long a node waits for the embedded members to start", unset="`join_timeout`"),
}

ADOPT_OPTIONS: Mapping[str, Option] = {
    "restarts": Option(NUMBER, "how often each agent restarts failed workers", unset="`--max-restarts`"),
    "job": Option(TEXT, "the job's name, by which a later launch [finds its checkpoints](../training/adopt.md#resume-in-the-next-launch)", unset="a new name"),
    "port": Option(_number(65534), "the member's port on the master; 0: any free one", "0"),
}
"""Only for RAFTKV_ADOPT."""
# fmt: on

OPTIONS: Mapping[str, Option] = {**JOB_OPTIONS, **NODE_OPTIONS, **TORCHRUN_OPTIONS, **EMBED_OPTIONS}


class Options:
    """The values that a user has given, by name. `label` returns the name of an option as that user writes it."""

    def __init__(
        self, given: Mapping[str, Any], label: Callable[[str], str] = str, rows: Mapping[str, Option] = OPTIONS
    ) -> None:
        self._rows = rows
        self._given = given
        self._label = label

    def text(self, name: str) -> str:
        """The value as it was given; empty if it was not."""
        text = str(self._given.get(name, ""))
        return text.strip() if self._rows[name].type is SECRET else clean_text(text)

    def __getitem__(self, name: str) -> Any:
        """The parsed value or default; None if there is neither. Raises ConfigError."""
        option = self._rows[name]
        text = self.text(name) or option.default
        try:
            return option.type.parse(text) if text else None
        except ValueError, OverflowError:
            raise ConfigError(f"{self._label(name)}={text}: write {option.type.advice}") from None
