"""Sets and reads the quotas of a state machine."""

from raftkv.pb.quota import Quota, SetQuotaRequest
from tests.server.state.commands import Machine


def limit(machine: Machine, prefix: bytes = b"/a/", role: str = "", **limits: int) -> None:
    outcome = machine.apply(set_quota=SetQuotaRequest(quota=Quota(prefix=prefix, role=role, **limits)))
    assert outcome.error is None


def used(machine: Machine, prefix: bytes = b"/a/") -> tuple[int, int]:
    usage = machine.machine.quotas.usage[prefix]
    return usage.bytes, usage.keys
