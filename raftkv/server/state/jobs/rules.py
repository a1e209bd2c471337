"""The version of the rules by which entries change jobs.

    0   the legacy rules, of 6135a4e
    1   d2c8063: pauses, history, machines, shards by worker, the settings from 14 to 19
    2   reopening, node_multiple, reasons of stops that name a missing checkpoint, advice when a node fails a job,
        checkpoints from another cluster, handovers, `stopping` in the status
    3   the sizes that workers can train with, a pause when the last node is preempted, reopening after a success,
        fractions of hang_factor
    4   reports for several workers and nodes, common_shards, shards and jobs deleted or replaced in slices,
        `identical_workers`
    5   runs, ranks by name in a world of new agents, `cooling_down`, no exclusion when all nodes have failed
    6   later attempts, longer cool-downs after failed returns, early returns, the same error on all nodes, tests of links,
        requests for stacks, trials of sizes
    7   submissions and the texts of scripts, fatal exit codes, readings of collectives
    8   records of the ends of rounds, kinds of exclusions, no tables of Unicode, ranks that gave up a wait, standstill_timeout,
        limits of sizes that RAFTKV_UNVERIFIED lifts
    9   reruns, stalls outside of process groups, leads in gloo groups in which no rank waits, awaited ranks whose stacks move,
        hung workers that may wait for their devices, out-of-memory errors as one error, failed jobs retained separately

All members must apply an entry alike, also during an upgrade. So a cluster follows a version only when its leader has seen that all
members know it, and has written that to the log (JobRules). Until then

- the fields that the current version does not have are cleared from requests and hangs, which turns off most of what is newer,
- `Config.rules` turns off the rest, and keeps rows, keys and responses as they were, byte for byte.

tests/server/state/jobs/test_legacy_rules.py compares the results with those of the releases.
"""

from google.protobuf.message import Message

from raftkv.pb.rendezvous import AnnounceRequest, CloseRequest, JoinRequest, LeaveRequest, ReopenRequest, ReportRequest

VERSION = 9
MAX_JOBS = 10_000
"""Including closed ones. The limit of the legacy rules, and the default."""
CHANGE_SINCE = {"discard": 1, "reopen": 2, "hand_over": 2}
"""The first version with each kind of JobChange that the legacy rules do not have."""

_LAST_LEGACY_FIELD = {
    "JoinRequest": 12,
    "PreemptRequest": 3,
    "AcknowledgePreemptionRequest": 7,
    "AnnounceRequest": 6,
    "Hang": 5,
}
_FIELD_SINCE: dict[type, tuple[str, int]] = {
    AnnounceRequest: ("earlier", 2),
    LeaveRequest: ("preempted", 3),
    ReopenRequest: ("succeeded", 3),
    CloseRequest: ("max_hangs", 8),
}
LAST_LEGACY_SETTING = 13
SETTING_SINCE = {"node_multiple": 2, "hang_factor_thousandths": 3, "common_shards": 4}
"""The first version with each setting that version 1 does not have."""


def clear_newer_fields(message: Message, version: int = 0) -> None:
    """Leaves what a member reads that has only this version of the rules."""
    if isinstance(message, JoinRequest):
        _clear_join(message, version)
    if isinstance(message, ReportRequest):
        _clear_report(message, version)
    if version < 4 and "others" in message.DESCRIPTOR.fields_by_name:
        message.ClearField("others")
    name, since = _FIELD_SINCE.get(type(message), ("", 0))
    if version < since:
        message.ClearField(name)
    if version < 1 and (last := _LAST_LEGACY_FIELD.get(message.DESCRIPTOR.name)) is not None:
        for field, _ in message.ListFields():
            if field.number > last:
                message.ClearField(field.name)


def _clear_report(request: ReportRequest, version: int) -> None:
    if version < 8:
        request.ClearField("facts")
    if version < 7:
        request.script, request.exit_code = "", 0
        request.ClearField("readings")
    if version < 6:
        request.error = ""


def _clear_join(request: JoinRequest, version: int) -> None:
    if version < 9:
        request.rerun = False
    if version < 8:
        request.ClearField("facts")
    if version < 7:
        request.submission = request.script = ""
    if version < 6:
        request.ClearField("attempt")
        request.error = request.link = request.loopback = ""
    if version < 5:
        request.command, request.reopen = "", False
    if version < 4:
        request.local_world_size, request.role = 0, ""
    for settings in (request.settings, request.more_settings):
        for name, since in SETTING_SINCE.items():
            if version < since and getattr(settings, name):
                setattr(settings, name, 0)
