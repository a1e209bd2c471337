"""Between two entries, each row of the state belongs to something that still exists.

No comparison finds a row that all members keep, in memory and on disk, and no client misses it. It only fills the disk.

The remaining rows belong to the cluster. An alarm may name any member and a quota any role, and the key of a lighthouse's last quorum
stays until a client deletes it.
"""

import json
from collections.abc import Iterator
from itertools import chain, pairwise

from raftkv.pb.kv import KeyValue
from raftkv.recipes.requests import prefix_end
from raftkv.server.state import request_ids
from raftkv.server.state.auth.store import ROOT
from raftkv.server.state.jobs import Job, history
from raftkv.server.state.jobs.keys import PREFIX, parts_of, shards_prefix
from raftkv.server.state.jobs.writer import JobWriter
from raftkv.server.state.machine import StateMachine
from raftkv.server.state.mvcc.layout import REVISION_BYTES, decode_key, decode_revision
from raftkv.server.storage.engine import Table
from raftkv_chaos.sim.checks.violation import ViolationError

CLIENTS_KINDS = frozenset({"config", "stacks"})
"""Clients write these keys of a job, also before it exists. Each other key shows a row, except the list of discards."""


def check_owners(machine: StateMachine) -> None:
    """Raises ViolationError for the first row without an owner. The machine must be freshly loaded, so that its memory shows its rows."""
    for text in chain(_versions(machine), _attachments(machine), _responses(machine), _administration(machine), _jobs(machine)):
        raise ViolationError("owner", f"after entry {machine.applied_index}, {text}")


def _versions(machine: StateMachine) -> Iterator[str]:
    """A version belongs to the revisions that can read it, and a change to its version."""
    versions = dict(machine._state.scan(Table.HISTORY))
    collected = machine.store.finished_compact_revision
    for row, following in pairwise([*versions, b""]):
        revision, _ = decode_revision(row)
        if revision >= collected:
            continue
        is_replaced = decode_key(following) == decode_key(row) and decode_revision(following)[0] <= collected
        if is_replaced or not versions[row]:
            yield f"version {revision} of {decode_key(row)!r} outlives the compaction at {collected}"
    revisions = {row[-REVISION_BYTES:] for row in versions}
    for row, change in machine._state.scan(Table.REVISIONS):
        if row not in revisions:
            yield f"change {decode_revision(row)} of {change[1:]!r} outlives its version"


def _attachments(machine: StateMachine) -> Iterator[str]:
    leases = {key: KeyValue.FromString(row).lease for key, row in machine._state.scan(Table.LIVE)}
    for key, lease in leases.items():
        if lease and lease not in machine.lessor.leases:
            yield f"the key {key!r} outlives lease {lease}"
    for row, _ in machine._state.scan(Table.LEASE_KEYS):
        lease = int.from_bytes(row[:8], signed=True)
        if leases.get(row[8:]) != lease:
            yield f"the attachment to lease {lease} outlives the key {row[8:]!r}"


def _responses(machine: StateMachine) -> Iterator[str]:
    oldest: dict[bytes, int] = {}
    for row, _ in machine._state.scan(Table.REQUESTS):
        client = row[:-8]
        sequence = int.from_bytes(row[-8:])
        if sequence - oldest.setdefault(client, sequence) >= request_ids.WINDOW:
            yield f"response {oldest[client]} outlives the window of client {client.hex()}"


def _administration(machine: StateMachine) -> Iterator[str]:
    for name, user in machine.auth.users.items():
        for role in sorted(set(user.roles) - {ROOT, *machine.auth.roles}):
            yield f"the grant to {name} outlives the role {role}"
    limited = {prefix for prefix, _ in machine.quotas.quotas}
    for prefix in sorted(machine.quotas.usage.keys() - limited):
        yield f"the usage of {prefix!r} outlives its quotas"
    for member_id in sorted(machine.members.keys() & machine.removed):
        yield f"the row of member {member_id:x} outlives its removal"


def _jobs(machine: StateMachine) -> Iterator[str]:
    rows = dict(JobWriter(machine._state, machine.store).rows())
    for row, value in rows.items():
        job, kind, name = parts_of(row)
        if not _has_owner(machine, machine.rendezvous.jobs[job], kind, name, value):  # a row without its job fails the load
            yield f"the row {row} outlives its owner"
    for key, _ in machine._state.scan(Table.LIVE, PREFIX.encode(), prefix_end(PREFIX.encode())):
        job, kind, _ = parts_of(key.decode())
        if kind == "discarded":  # clients write it, but only while the job exists
            if job not in machine.rendezvous.jobs:
                yield f"the key {key.decode()} outlives its job"
        elif kind not in CLIENTS_KINDS and key.decode() not in rows:
            yield f"the key {key.decode()} outlives its row"


def _has_owner(machine: StateMachine, job: Job, kind: str, name: str, value: str) -> bool:  # noqa: PLR0911 (one for each kind of owner)
    folder = name.partition("/")[0]
    forgotten_round = (job.rounds.world.round if job.rounds.world else 0) - history.MAX_WORLDS
    match kind:
        case "members":
            return job.nodes.members[name].lease in machine.lessor.leases
        case "offers":
            return job.handovers.current is not None and name in job.nodes.members
        case "succeeded":
            return job.rounds.world is not None and name in job.rounds.world.ranks
        case "acknowledged" | "stopped" | "barriers" | "announced":
            return bool(job.rounds.token)
        case "arrived":
            return job.barriers.by_name[folder].outcome is None
        case "shards" | "staged":
            is_complete = kind == "shards" and int(folder) in job.checkpoints.complete
            is_being_swept = shards_prefix(job.name, int(folder), staged=kind == "staged") in job.checkpoints.dropped
            token = json.loads(value).get("token", job.rounds.token)  # a common shard has none
            return is_complete or is_being_swept or 0 < token == job.rounds.token
        case "rounds":
            has_checkpoint = any(each.round == int(name) for each in job.checkpoints.complete.values())
            return has_checkpoint or int(name) > forgotten_round
        case "history":  # the oldest one goes when the newest world ends
            return int(name) >= forgotten_round
    return True  # the job itself
