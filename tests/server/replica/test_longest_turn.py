"""No turn of the event loop grows with the stored state: every command of the log, and the leader's periodic tasks.

The state has N and then 10 N of everything. Requests are made from their descriptors, with values that name its largest objects, so a new
command or kind of change is covered without a change here. Slices are lowered to a few rows, and work is counted in executed lines, which
excludes the inside of built-in functions.
"""

import asyncio
import sys
from collections import Counter
from contextlib import suppress
from functools import cache
from types import SimpleNamespace

import pytest

from raftkv.errors import RequestError
from raftkv.pb.auth import Permission
from raftkv.pb.command import Command
from raftkv.pb.pool import is_repeated
from raftkv.pb.rpc import WatchCreateRequest, WatchRequest
from raftkv.server.replica import applier
from raftkv.server.replica.leader.job_timers import JobTimers
from raftkv.server.replica.leader.primary_lessor import LeaseSettings, PrimaryLessor
from raftkv.server.replica.leader.quorum_coordinator import QuorumCoordinator
from raftkv.server.rpc.method import Call
from raftkv.server.state.auth.store import AuthInfo
from raftkv.server.state.command import COMMANDS, JOB, KEYS, ROOT, USER
from raftkv.server.state.jobs import rules
from raftkv.server.state.machine import APPLIED_ROW
from raftkv.server.storage.engine import Batch, Table
from raftkv_chaos.rigs.replicas import simulate
from raftkv_chaos.sim.thresholds import find_thresholds, lowered
from tests.campaigns import campaign
from tests.server.state.auth.making import AuthMachine, grant
from tests.server.state.auth.served import Served
from tests.server.state.commands import put

pytestmark = pytest.mark.slow

N = 12
SLICES = {
    "state.mvcc.sliced_work.SLICE_ROWS": 4,
    "state.mvcc.large_commit.MAX_DIRECT_CHANGES": 4,
    "state.mvcc.compaction.STEP_CHANGES": 4,
    "state.lease.lessor.MAX_UNORDERED_KEYS": 4,
    "state.jobs.checkpoints.SWEPT_SHARDS": 4,
    "storage.overlay.MAX_REMEMBERED_ROWS": 4,
    "watch.synced_groups.MAX_LIVE_EVENTS": 4,
    "watch.recent_events.MAX_MEASURED_EVENTS": 4,
    "watch.hub.MAX_NOTIFIED": 4,
    "watch.hub.MAX_RECHECKED": 1,
}
VALUES = {
    **dict.fromkeys(["key", "prefix"], b"a"),
    **dict.fromkeys(["job", "name", "role", "user", "node", "incarnation"], "large"),
    **dict.fromkeys(["ID", "ids", "lease", "step", "remaining_s", "min_nodes", "max_nodes"], 1),
    "peerURLs": "http://n1:1",
    "range_end": b"b",
    "TTL": 60,
    "max_jobs": rules.MAX_JOBS,
    "JobRules.version": rules.VERSION,
    "prev_kv": True,
    "leaving": True,
}
"""By the name of a field, with or without its message. Other fields are left out."""


@cache
def rows_of(size):
    machine = AuthMachine()
    names = ["large", *[str(number) for number in range(size)]]
    machine.must(set_job_rules={"version": rules.VERSION, "max_jobs": rules.MAX_JOBS})
    machine.must(set_quota={"quota": {"prefix": b"", "max_keys": 10**6, "max_watches": 10**6}})
    machine.role(
        "large", *[grant(Permission.READWRITE, *ends) for ends in ((b"/", b"0"), (b"a", b"b"), (b"w", b"x"), (b"y", b"z"))]
    )
    for lease, name in enumerate(names, start=1):
        machine.must(lease_grant={"ID": lease, "TTL": 60})
        for prefix in (b"a", b"y"):
            machine.must(**put(prefix + name.encode(), lease=1))
        machine.role(f"role {name}")
        machine.user(name, "large", f"role {name}")
        node = {"job": name, "node": "large"}
        shards = [{"rank": rank} for rank in range(size if name == "large" else 1)]
        join = {**node, "incarnation": "large", "lease": lease, "settings": {"min_nodes": 1, "max_nodes": 1}}
        machine.must(rendezvous={"join": join})
        machine.must(rendezvous={"announce": {**node, "earlier": {"step": 1, "shards": shards}}})
        if name != "0":
            machine.must(rendezvous={"close": {"job": name}})
    machine.enable()
    rows = machine.rows()
    del rows[Table.STATE][APPLIED_ROW]
    return rows


def variants(descriptor, values, outer=()):
    """Yields names and fields of a message: once for each message in a oneof, at any depth."""
    common, choices = {}, []
    for field in descriptor.fields:
        value = values.get(f"{descriptor.name}.{field.name}", values.get(field.name))
        if field.message_type is None:
            if isinstance(value, {field.TYPE_STRING: str, field.TYPE_BYTES: bytes}.get(field.type, int)):
                common[field.name] = [value] if is_repeated(field) else value
        elif field.message_type not in outer and field.name not in {"compare", "failure", "earlier", "more_settings"}:
            for name, inner in variants(field.message_type, values, (*outer, descriptor)):
                fields = {field.name: [inner] if is_repeated(field) else inner}
                if name or field.containing_oneof:
                    choices.append((f".{field.name}{name}", fields))
                else:
                    common |= fields
    for name, fields in choices or [("", {})]:
        yield name, common | fields


@cache
def commands(**values):
    fields = Command.DESCRIPTOR.fields_by_name
    return {
        name + variant: {name: request}
        for name in COMMANDS
        if name != "change_member"  # only valid with a change of Raft's membership
        for variant, request in variants(fields[name].message_type, VALUES | values)
    }


class LongestTurn:
    """Counts the lines of the server in each callback of the loop, except those of the in-memory disk."""

    def __init__(self):
        self.turns = [Counter()]

    def call(self, frame, *_):
        if frame.f_back.f_code.co_name == "_run_turns":
            self.turns.append(Counter())
        file = frame.f_code.co_filename
        return self._line if "raftkv/server" in file and not file.endswith("storage/memory.py") else None

    def _line(self, frame, *_):
        self.turns[-1][frame.f_code.co_qualname] += 1
        return self._line


async def start(cluster, size):
    node, loop = cluster.nodes[1], asyncio.get_running_loop()
    node.crash()
    node.engine.write(Batch(rows=rows_of(size)), sync=True)
    node.start()
    replica = (await cluster.leader()).replica
    PrimaryLessor(replica, replica.clock, loop, LeaseSettings(election_timeout_s=1)).start()
    JobTimers(replica, replica.clock, loop).start()
    QuorumCoordinator(replica, replica.clock, loop, loop.time).start()
    watch = Served(node).methods["/etcdserverpb.Watch/Watch"].handler
    users = [("large", [b"watched %d/" % number for number in range(size)], b"x")]
    users += [(str(number), [b"watched %d" % number], b"") for number in range(size)]
    streams = [loop.create_task(watching(watch, *each)) for each in users]
    await asyncio.sleep(1.5)
    assert replica.watches.watchers == 2 * size
    return replica, streams


async def watching(watch, user, keys, range_end):
    async def requests():
        for key in keys:
            yield WatchRequest(create_request=WatchCreateRequest(key=key, range_end=range_end))

    responses = SimpleNamespace(backlog=0, send=lambda *_: None, end=None)
    async for _ in watch(requests(), Call("", identity=user, response_stream=responses)):
        pass


def longest_turn(name, user, size):
    async def scenario(cluster):
        replica, _streams = await start(cluster, size)
        if name == "idle":
            await asyncio.sleep(2)  # the jobs were closed without a leader, which first records their ends
        auth, running = replica.machine.auth, replica.machine.rendezvous.jobs["0"]
        values = {"term": replica.term, "CompactionRequest.revision": replica.store.revision, "auth_revision": auth.revision}
        bodies = [commands(**values).get(name)]
        if name.startswith(("rendezvous", "rejoin")):
            bodies.append(commands(**values, job="0", token=running.rounds.token)[name])
        bodies.append(commands(**values, job="new", name="new", ID=10**6, prefix=b"").get(name))
        turns, before = LongestTurn(), sys.gettrace()
        sys.settrace(turns.call)
        try:
            for body in filter(None, bodies):
                with suppress(RequestError):
                    await replica.propose(Command(**body).SerializeToString(), None, AuthInfo(user, auth.revision))
            await asyncio.sleep(1.1 if name == "idle" else 0.2)
        finally:
            sys.settrace(before)
        assert not replica.failed.done()
        return max(turns.turns, key=Counter.total)

    return simulate(scenario, count=1)


def cases():
    yield "idle", "root"
    for name in commands():
        permission = COMMANDS[name.partition(".")[0]].permission
        users = ["large", "root"] if permission in {KEYS, JOB, USER} else ["root"]
        yield from [
            (name, user) for user in users[: campaign(int(permission is not ROOT or name in {"role_delete", "set_quota"}), 2)]
        ]


@pytest.mark.sampled(2)
@pytest.mark.interpreted  # compiled lines cannot be counted
@pytest.mark.parametrize(("name", "user"), list(cases()))
def test_the_longest_turn_does_not_grow_with_the_state(name, user, monkeypatch):
    monkeypatch.setattr(applier, "MAX_TURN_SHARE_S", 0)
    with lowered({each: value for each, value in SLICES.items() if each in find_thresholds()}):
        small, large = longest_turn(name, user, N), longest_turn(name, user, 10 * N)
    assert large.total() - small.total() < 9 * N, (large - small).most_common(3)
