"""Permissions for jobs: changes need write permission for all keys of the job."""

import asyncio
from types import SimpleNamespace
from typing import cast

import pytest

from raftkv.errors import PermissionDeniedError
from raftkv.pb import rendezvous as pb
from raftkv.pb import rpc
from raftkv.pb.auth import Permission
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.job_steps import JobStepsService
from raftkv.server.rpc.method import Call
from raftkv.server.state.auth.tokens import TokenProvider
from tests.server.state.auth.making import AuthMachine, grant
from tests.server.state.commands import MARKER
from tests.server.state.jobs.jobs import JOB, settings

PREFIX = f"/raftkv/rendezvous/{JOB}/".encode()
KEYS_OF_JOB = (PREFIX, PREFIX[:-1] + b"0")


@pytest.fixture
def machine() -> AuthMachine:
    """trainer may write the job's keys, reader may read them, half may write its members only; lease 7 has a key that no user may write."""
    machine = AuthMachine()
    machine.must(set_job_rules_9=MARKER)
    machine.role("trainer", grant(Permission.READWRITE, *KEYS_OF_JOB))
    machine.role("reader", grant(Permission.READ, *KEYS_OF_JOB))
    machine.role("half", grant(Permission.READWRITE, PREFIX + b"members/", PREFIX + b"members0"))
    for name in ("trainer", "reader", "half"):
        machine.user(name, name)
    for lease in (7, 8):
        machine.must(lease_grant=rpc.LeaseGrantRequest(ID=lease, TTL=10))
    machine.must(put=rpc.PutRequest(key=b"foreign", lease=7))
    machine.enable()
    return machine


def join(lease: int = 8) -> pb.JobChange:
    return pb.JobChange(join=pb.JoinRequest(job=JOB, node="a", lease=lease, settings=settings()))


def test_user_with_write_permission_for_its_keys_may_join_a_job(machine: AuthMachine) -> None:
    assert machine.do(machine.as_("trainer"), rendezvous=join()).error is None


@pytest.mark.parametrize("user", ["reader", "half"])
def test_user_without_write_permission_may_not_join(machine: AuthMachine, user: str) -> None:
    assert isinstance(machine.do(machine.as_(user), rendezvous=join()).error, PermissionDeniedError)
    close = pb.JobChange(close=pb.CloseRequest(job=JOB))
    assert isinstance(machine.do(machine.as_(user), rendezvous=close).error, PermissionDeniedError)


def test_joining_again_needs_write_permission_for_the_keys_of_the_job(machine: AuthMachine) -> None:
    for user, denied in (("trainer", False), ("reader", True), ("half", True)):
        error = machine.do(machine.as_(user), rejoin=pb.Rejoin(job=JOB, token=1, ranks=[0])).error
        assert isinstance(error, PermissionDeniedError) is denied


def test_join_with_a_lease_of_foreign_keys_is_denied(machine: AuthMachine) -> None:
    assert isinstance(machine.do(machine.as_("trainer"), rendezvous=join(lease=7)).error, PermissionDeniedError)


def test_clients_cannot_report_timeouts(machine: AuthMachine) -> None:
    said = pb.JobTimeouts(term=3)
    assert isinstance(machine.do(machine.as_("trainer"), rendezvous_timeouts=said).error, PermissionDeniedError)
    assert machine.do(rendezvous_timeouts=said).error is None


def service(machine: AuthMachine) -> JobStepsService:
    """Of a node whose leader knows of two jobs."""
    known = pb.StepsResponse(jobs=[pb.JobSteps(job=JOB), pb.JobSteps(job="other")])

    def ask(kind: int, body: bytes) -> Reply[bytes]:
        named = pb.StepsRequest.FromString(body).job
        reply: Reply[bytes] = Reply()
        reply.set_result(pb.StepsResponse(jobs=[job for job in known.jobs if named in {"", job.job}]).SerializeToString())
        return reply

    parts = {
        "machine": machine.machine,
        "store": machine.machine.store,
        "watches": SimpleNamespace(loop=asyncio.get_running_loop()),
    }
    replica = SimpleNamespace(**parts, call_leader=ask, fill_header=lambda _: None)
    return JobStepsService(cast("Replica", replica), Authorizer(cast("Replica", replica), cast("TokenProvider", None)))


async def test_heartbeats_need_write_and_steps_need_read_permission(machine: AuthMachine) -> None:
    steps = service(machine)
    beat = pb.HeartbeatRequest(job=JOB, node="a", token=1)
    assert not steps.heartbeat(beat, Call("", auth_info=machine.as_("trainer"))).done()
    for user in ("reader", "half"):
        with pytest.raises(PermissionDeniedError):
            steps.heartbeat(beat, Call("", auth_info=machine.as_(user)))
    for user, seen in (("trainer", [JOB]), ("reader", [JOB]), ("half", [])):
        found = await steps.steps(pb.StepsRequest(), Call("", auth_info=machine.as_(user)))
        assert [job.job for job in found.jobs] == seen
    with pytest.raises(PermissionDeniedError):
        await anext(steps.watch(pb.StepsRequest(job="other"), Call("", auth_info=machine.as_("reader"))))
