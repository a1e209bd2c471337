"""The version of the rules by which entries change jobs.

All members must apply an entry alike, also during an upgrade. So a cluster follows the legacy rules (version 0) until its leader has
seen that all members know the current ones, and has written that to the log (JobRules). Until then

- the fields that the legacy rules do not have are cleared from requests and hangs, which turns off most of what is newer,
- `Job.legacy` turns off the rest, and keeps rows, keys and responses as they were, byte for byte.

tests/server/state/jobs/test_legacy_rules.py compares the result with that of the last release that has only these rules.
"""

from google.protobuf.message import Message

VERSION = 1
MAX_JOBS = 10_000
"""Including closed ones. The limit of the legacy rules, and the default."""

_LAST_LEGACY_FIELD = {
    "JoinRequest": 12,
    "PreemptRequest": 3,
    "AcknowledgePreemptionRequest": 7,
    "AnnounceRequest": 6,
    "Hang": 5,
}
LAST_LEGACY_SETTING = 13


def clear_newer_fields(message: Message) -> None:
    """Leaves what a member with only the legacy rules reads."""
    last = _LAST_LEGACY_FIELD.get(message.DESCRIPTOR.name)
    for field, _ in message.ListFields():
        if last is not None and field.number > last:
            message.ClearField(field.name)
