"""No change of a job precedes the marker of the job rules. tests/surface/test_older_clusters.py has the real releases."""

import asyncio

import pytest

from raftkv.errors import RequestTimeoutError, StorageError
from raftkv.pb import rendezvous as pb
from raftkv.pb import rpc
from raftkv.pb.command import Command
from raftkv.server.replica import known_commands
from raftkv.server.state.command import LEASE_GRANT, RENDEZVOUS, body
from raftkv_chaos.rigs.replicas import simulate, until
from tests.server.state.commands import MARKER, Machine, put
from tests.server.state.jobs.jobs import JOB, Jobs, settings

JOIN = pb.JobChange(join=pb.JoinRequest(job=JOB, node="a", incarnation="1", lease=7, settings=settings(1, 1)))


def propose(node, command, request):
    return node.replica.propose(body(command, request.SerializeToString()))


def commands_of(node):
    log = node.replica._components.log
    entries = log.entries(log.first_index(), log.last_index() + 1, 1 << 20)
    return [Command.FromString(entry.data).WhichOneof("body") for entry in entries]


async def led_without_the_marker(cluster):
    """Member 1 leads as 0.9 does while member 3 has never started. Returns it and member 2."""
    old, new, absent = cluster.nodes.values()
    absent.crash()
    old.replica._marker.pending = False
    old.replica._raft.begin_terms_with()
    old.replica._raft.campaign()
    old.replica.wake()
    assert await cluster.leader() is old
    return old, new


def test_a_leader_begins_with_the_marker_although_a_member_has_never_started():
    async def scenario(cluster):
        cluster.nodes[3].crash()
        granted = propose(cluster.nodes[1], LEASE_GRANT, rpc.LeaseGrantRequest(ID=7, TTL=60))
        joined = propose(cluster.nodes[1], RENDEZVOUS, JOIN)
        await granted
        assert (await joined).standing.role == pb.MEMBER
        assert commands_of(await cluster.leader()) == ["set_job_rules_9", "lease_grant", "rendezvous"]

    simulate(scenario)


def test_later_leaders_begin_without_it():
    async def scenario(cluster):
        first = await cluster.leader()
        await cluster.agree()
        first.crash()
        second = await cluster.leader(other_than=first.node_id)
        await second.put("a", "1")
        assert commands_of(second) == ["set_job_rules_9", None, "put"]

    simulate(scenario)


def test_a_follower_proposes_it_ahead_of_its_changes_of_jobs():
    async def scenario(cluster):
        granted = propose(cluster.nodes[2], LEASE_GRANT, rpc.LeaseGrantRequest(ID=7, TTL=60))
        joined = propose(cluster.nodes[2], RENDEZVOUS, JOIN)
        old, _ = await led_without_the_marker(cluster)
        await granted
        assert (await joined).standing.role == pb.MEMBER
        assert [name for name in commands_of(old) if name not in {None, "lease_grant"}] == ["set_job_rules_9", "rendezvous"]

    simulate(scenario)


def test_a_follower_waits_until_a_quorum_knows_it_and_only_changes_of_jobs_wait_meanwhile(monkeypatch):
    async def scenario(cluster):
        with monkeypatch.context() as older:
            older.setattr(known_commands, "NEWEST", Command.SET_JOB_RULES_8_FIELD_NUMBER)
            old, new = await led_without_the_marker(cluster)
            joined = propose(new, RENDEZVOUS, JOIN)
            await new.put("a", "1")
            with pytest.raises(RequestTimeoutError):
                await joined
        for member in (1, 2):
            assert commands_of(old) == [None, "put"]
            new.replica.known_commands.forget(member)
            await asyncio.sleep(1)
        await until(lambda: new.replica.machine.rendezvous.has_marker)
        await new.put("a", "2")
        assert commands_of(old) == [None, "put", "set_job_rules_9", "put"]

    simulate(scenario)


def with_a_job_of_older_rules():
    jobs = Jobs(settings(1, 1))
    jobs.join("a")
    jobs.log.apply(lease_grant=rpc.LeaseGrantRequest(ID=99, TTL=60))
    jobs.rendezvous.rules.version = 8
    return jobs


JOB_ENTRIES = {
    "rendezvous": lambda _: {"close": {"job": JOB}},
    "rejoin": lambda _: {"job": JOB},
    "node_reports": lambda _: {"job": JOB},
    "rendezvous_timeouts": lambda _: {"term": 3},
    "lease_revoke": lambda lease: {"ID": lease},
    "expire_leases": lambda lease: {"term": 3, "ids": [99, lease]},
}


@pytest.mark.parametrize("command", JOB_ENTRIES)
def test_a_member_stops_before_it_applies_a_job_entry_of_older_rules(command):
    jobs = with_a_job_of_older_rules()
    before = jobs.log.rows()
    with pytest.raises(StorageError, match=r"with raftkv 0\.9"):
        jobs.log.apply(**{command: JOB_ENTRIES[command](jobs.leases["a"])})
    assert jobs.log.rows() == before


def test_other_entries_are_applied_before_the_marker():
    jobs = with_a_job_of_older_rules()
    for entry in (put(b"a", lease=99), {"lease_revoke": {"ID": 99}}, {"set_job_rules_8": {"version": 8, "max_jobs": 5}}):
        assert jobs.log.apply(**entry).error is None
    assert not jobs.rendezvous.has_marker


def test_a_late_entry_with_an_older_version_does_not_undo_the_marker():
    machine = Machine()
    machine.apply(set_job_rules_9=MARKER)
    machine.apply(set_job_rules={"version": 1, "max_jobs": 5})
    assert machine.restarted().machine.rendezvous.has_marker
