"""Invariants of quotas, jobs and lighthouses, which are computed again from a node's state after each of its steps.

    quotas        the used keys and bytes are those of the live keys below the prefix
    jobs          ranks are consecutive; a token and a round have one world, which never changes; members have a lease; an
                  agreed stop, a closed job and the outcome of a barrier never change; a checkpoint has all its parts
    lighthouses   an id belongs to one quorum; ids only grow
    one state     nodes with the same applied index have the same state, also after a snapshot or a restart

Intermediate states within a step are not checked. The clients' histories cover what was sent.
"""

from copy import deepcopy
from typing import Any

from raftkv.pb import rpc
from raftkv.pb.rendezvous import Outcome, Phase
from raftkv.recipes.requests import prefix_end
from raftkv.server.state.jobs import Job
from raftkv.server.state.machine import StateMachine
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv_chaos.sim.checks.violation import ViolationError

Counts = tuple[int, int]
"""(bytes, keys)"""


def count_usage(machine: StateMachine, prefix: bytes) -> Counts:
    """Returns the number of bytes of keys and values below a prefix, and the number of keys."""
    request = rpc.RangeRequest(key=prefix or b"\0", range_end=prefix_end(prefix))
    found = finish(machine.store.range(request)).kvs
    return sum(len(each.key) + len(each.value) for each in found), len(found)


class Recount:
    """Remembers what each node showed before, and compares."""

    def __init__(self) -> None:
        self._states: dict[int, Any] = {}
        """By applied index."""
        self._counts: dict[tuple[bytes, int], Counts] = {}
        """(prefix, revision): its usage."""
        self._worlds: dict[tuple[str, int], tuple[int, list[str]]] = {}
        """(job, token): (round, nodes by rank)."""
        self._rounds: dict[tuple[str, int], int] = {}
        """(job, round): token."""
        self._stops: dict[tuple[str, int], int] = {}
        """(job, token): the step after which all workers stop."""
        self._barriers: dict[tuple[str, int, str], str] = {}
        """(job, token, name): outcome."""
        self._closed: dict[str, tuple[int, Any]] = {}
        """Job: (index at which it was closed, how)."""
        self._quorums: dict[tuple[str, int], tuple[str, ...]] = {}
        """(job, id): replica groups."""
        self._order: dict[tuple[str, int], tuple[int, int]] = {}
        """(job, id): (first, last) index at which it was current."""

    def check(self, machine: StateMachine) -> None:
        """Called after a step in which a node has applied entries.

        Raises:
            ViolationError: the node contradicts itself or another node.
        """
        index, state = machine.applied_index, _state(machine)
        if index not in self._states:  # later nodes must have the same state
            self._check_quotas(machine)
            for job in machine.rendezvous.jobs.values():
                self._check_job(job, machine)
            self._check_lighthouses(machine)
        known = self._states.setdefault(index, state)
        if known != state:
            differing = sorted(name for name in known | state if known.get(name) != state.get(name))
            text = "; ".join(f"{name}: {known.get(name)} and {state.get(name)}" for name in differing)
            raise ViolationError("one state", f"nodes differ after entry {index}: {text}")

    # --- quotas ----------------------------------------------------------------------------------------------------

    def _check_quotas(self, machine: StateMachine) -> None:
        for prefix, usage in machine.quotas.usage.items():
            at = prefix, machine.store.revision
            found = self._counts[at] = self._counts.get(at) or count_usage(machine, prefix)
            if found != (usage.bytes, usage.keys):
                text = f"{prefix!r} has {found} (bytes, keys), but the node reports {usage.bytes, usage.keys}"
                raise ViolationError("quota recount", text)

    # --- jobs ------------------------------------------------------------------------------------------------------

    def _check_job(self, job: Job, machine: StateMachine) -> None:
        index, end = machine.applied_index, (Phase.Name(job.rounds.phase), job.rounds.outcome, job.rounds.number)
        closed_at, closed = self._closed.get(job.name, (index, end))
        if closed_at < index and closed != end:
            raise ViolationError("job closed", f"{job.name} was closed as {closed}, but is now {end}")
        if job.rounds.phase == Phase.CLOSED:
            if job.rounds.outcome == Outcome.SUCCEEDED:  # others can be reopened
                self._closed[job.name] = min(closed_at, index), end
            return
        _check_members(job, machine)
        if job.rounds.world is not None:
            self._check_world(job)
        if job.rounds.token:
            self._check_agreements(job)
        for step, checkpoint in job.checkpoints.complete.items():
            parts = len({shard.rank for shard in machine.rendezvous.shards(job, step)})
            if parts != checkpoint.world_size:
                text = f"{job.name}: checkpoint {step} of a world of {checkpoint.world_size} has {parts} parts"
                raise ViolationError("job checkpoint", text)

    def _check_world(self, job: Job) -> None:
        world = job.rounds.world
        assert world is not None, "the caller has checked it"
        nodes = list(world.nodes)
        if len(set(nodes)) != len(nodes) or [world.ranks.get(node) for node in nodes] != list(range(len(nodes))):
            raise ViolationError("job ranks", f"{job.name}: round {world.round} has {nodes} with ranks {dict(world.ranks)}")
        if job.rounds.token and not job.config.settings.min_nodes <= len(nodes) <= job.config.settings.max_nodes:
            text = f"{job.name}: a world of {len(nodes)} nodes, of {job.config.settings.min_nodes} to {job.config.settings.max_nodes}"
            raise ViolationError("job size", text)
        multiple = job.config.settings.node_multiple
        under_current_rules = all(node in job.nodes.members and job.nodes.members[node].since for node in nodes)
        if job.rounds.token and multiple and len(nodes) % multiple and under_current_rules:
            raise ViolationError("job size", f"{job.name}: a world of {len(nodes)} nodes, which is no multiple of {multiple}")
        known = self._worlds.setdefault((job.name, world.token), (world.round, nodes))
        if known != (world.round, nodes):
            raise ViolationError("job world", f"{job.name}: token {world.token} belongs to {known} and to {world.round, nodes}")
        token = self._rounds.setdefault((job.name, world.round), world.token)
        if token != world.token:
            raise ViolationError("job world", f"{job.name}: round {world.round} has the tokens {token} and {world.token}")
        if world.round != job.rounds.number if job.rounds.phase == Phase.FORMED else world.round >= job.rounds.number:
            text = f"{job.name} is {Phase.Name(job.rounds.phase)} in round {job.rounds.number}, with the world of round {world.round}"
            raise ViolationError("job world", text)

    def _check_agreements(self, job: Job) -> None:
        if job.stop.stopping:
            known = self._stops.setdefault((job.name, job.rounds.token), job.stop.step)
            if known != job.stop.step:
                text = f"{job.name}: round {job.rounds.number} stops after step {known}, later after {job.stop.step}"
                raise ViolationError("job stop", text)
        for state in job.barriers.states():
            if state.decided:
                known_outcome = self._barriers.setdefault((job.name, job.rounds.token, state.name), str(state.outcome))
                if known_outcome != str(state.outcome):
                    text = f"{job.name}: {state.name} ended with {known_outcome}, later with {state.outcome}"
                    raise ViolationError("job barrier", text)

    # --- lighthouses -----------------------------------------------------------------------------------------------

    def _check_lighthouses(self, machine: StateMachine) -> None:
        index = machine.applied_index
        for job, formed in machine.lighthouses.jobs.items():
            name = (job, formed.quorum_id)
            groups = self._quorums.setdefault(name, formed.groups)
            if groups != formed.groups:
                text = f"{job}: quorum {formed.quorum_id} has the groups {groups} and {formed.groups}"
                raise ViolationError("lighthouse id", text)
            first, last = self._order.get(name, (index, index))
            self._order[name] = min(first, index), max(last, index)
            before = self._order.get((job, formed.quorum_id - 1))
            if before is not None and before[1] > self._order[name][0]:
                text = f"{job}: quorum {formed.quorum_id} existed at entry {self._order[name][0]}, the one before still at {before[1]}"
                raise ViolationError("lighthouse id", text)


def _check_members(job: Job, machine: StateMachine) -> None:
    """Members have a lease and are not excluded; only members work or are awaited."""
    for node, member in job.nodes.members.items():
        if member.lease not in machine.lessor.leases:
            raise ViolationError("job members", f"{job.name}: the lease of member {node} has expired")
        if node in job.exclusions.excluded:
            raise ViolationError("job members", f"{job.name}: member {node} is excluded")
    for node in () if job.rounds.world is None else job.rounds.world.nodes:
        if job.works(node) and (node not in job.nodes.members or node in job.nodes.ready):
            text = f"{job.name}: {node} works in round {job.rounds.number} but is not a member"
            raise ViolationError("job members", text)
    strangers = (job.nodes.ready.keys() | job.nodes.awaited.keys()) - job.nodes.members.keys()
    if strangers or job.nodes.ready.keys() & job.nodes.awaited.keys():
        raise ViolationError("job members", f"{job.name}: {sorted(strangers)} are awaited but are not members")


def _state(machine: StateMachine) -> dict[str, Any]:
    """Returns the replicated state as comparable values."""
    state: dict[str, Any] = {f"quota {prefix!r}": (use.bytes, use.keys) for prefix, use in machine.quotas.usage.items()}
    state["quotas"] = {name: str(quota) for name, quota in machine.quotas.quotas.items()}
    for name, job in machine.rendezvous.jobs.items():
        state.update((f"job {name} {part}", value) for part, value in _job_state(job).items())
    state["job rules"] = machine.rendezvous.rules.version
    state["timers"] = sorted(machine.rendezvous.timers.running.items())
    state["lighthouses"] = list(machine.lighthouses.jobs.items())
    return state


def _job_state(job: Job) -> dict[str, Any]:
    return {
        "head": deepcopy(job.row()),  # it refers to mappings that the job goes on changing
        "world": None if job.rounds.world is None else job.rounds.world.row(),
        "members": {node: member.encode() for node, member in job.nodes.members.items()},
        "ready": list(job.nodes.ready),
        "awaited": sorted(job.nodes.awaited),
        "returned": job.nodes.returned,
        "excluded": {node: exclusion.row() for node, exclusion in job.exclusions.excluded.items()},
        "barriers": {name: barrier.row() for name, barrier in job.barriers.by_name.items()},
        "arrived": {name: sorted(barrier.arrived) for name, barrier in job.barriers.by_name.items() if barrier.outcome is None},
        "answers": (
            dict(job.stop.acknowledged),
            {node: dict(by) for node, by in job.stop.answering.items()},
            sorted(job.rounds.succeeded),
        ),
        "checkpoints": dict(job.checkpoints.complete),
        "being written": deepcopy(job.checkpoints.being_written),
        "stop": deepcopy((job.stop.interrupted, job.stop.preempted, job.stop.stopped)),
        "goodput": job.progress.goodput.SerializeToString(),
    }
