"""The components and settings of a replica."""

from dataclasses import dataclass
from random import Random

from raftkv._runtime.clock import Clock
from raftkv.server.raft.config import Config
from raftkv.server.raft.raft import Raft
from raftkv.server.state.jobs.rules import MAX_JOBS
from raftkv.server.state.machine import StateMachine
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.storage.engine import Engine
from raftkv.server.storage.log import LogStore
from raftkv.server.storage.overlay import Overlay
from raftkv.server.storage.thread import StorageExecutor


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaSettings:
    """The settings of a replica."""

    cluster_id: int
    node_id: int
    started_unix_s: float = 0.0
    """The time of day at this start, from which the first leader of a restored cluster takes its revision."""
    tick_s: float = 0.1
    """The heartbeat interval."""
    election_timeout_s: float = 1.0
    leader_priority: int = 0
    snapshot_count: int = 10_000
    """Applied entries after which the log is compacted."""
    catch_up_entries: int = 5_000
    """Applied entries that stay in the log for slow followers."""
    catch_up_bytes: int = 512 * 1024 * 1024
    """The most data that stays in the log for slow followers. At twice this size the log is compacted, however few entries it has: no
    quota covers it, and each start reads it.
    """
    timeout_s: float = 7.0
    """How long a request may wait for the cluster (etcd: 5 s and two election timeouts)."""
    max_pending: int = 20_000
    """The number of writes that may wait at once, and that of reads."""
    max_apply_gap: int = 5_000
    """The number of committed and unapplied entries above which writes are rejected."""
    max_response_bytes: int = 256 * 1024 * 1024
    """The keys and values in the response to a transaction, a delete or an update."""
    strict_reconfig: bool = True
    """Reject membership changes that would leave the cluster without a quorum."""
    max_learners: int = 1
    max_jobs: int = MAX_JOBS
    slow_request_s: float = 0.3
    """Slower requests are logged with their stages."""
    slow_apply_s: float = 0.1
    """Slower entries are counted."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaComponents:
    """The components of a replica."""

    raft: Raft
    log: LogStore
    machine: StateMachine
    overlay: Overlay
    engine: Engine
    storage: StorageExecutor
    clock: Clock
    rng: Random


def load_components(
    engine: Engine, storage: StorageExecutor, clock: Clock, config: Config, *, raft_rng: Random, rng: Random
) -> ReplicaComponents:
    """Loads state and log from the engine, and creates Raft with them. Raises StorageError."""
    overlay = Overlay(engine)
    machine = StateMachine(overlay)
    finish(machine.load())
    log = LogStore.open(engine)
    raft = Raft(config, log, raft_rng, hard_state=log.hard_state, membership=machine.membership, applied=machine.applied_index)
    return ReplicaComponents(
        raft=raft, log=log, machine=machine, overlay=overlay, engine=engine, storage=storage, clock=clock, rng=rng
    )
