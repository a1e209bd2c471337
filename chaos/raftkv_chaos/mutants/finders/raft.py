"""Random operations and faults on the Raft core with small limits and five servers; then recovery."""

import random
from collections.abc import Mapping

from raftkv.server.raft import Raft
from raftkv_chaos.rigs.raft_faults import NODES, Chaos, walk
from raftkv_chaos.rigs.raft_server import Server

VARIANTS: tuple[dict[str, int], ...] = (
    {},
    {"pre_vote": False},
    {"max_append_bytes": 100, "max_inflight_bytes": 100},
    {"check_quorum": False},
)
STEPS = 500


def find(seed: int) -> None:
    """Runs one cluster."""
    rng = random.Random(seed)  # noqa: S311 (to be repeated)
    voters = rng.sample(NODES, rng.choice([1, 3, 3, 5, 5]))
    learners = [node for node in NODES if node not in voters and rng.random() < 0.3]
    chaos = Chaos(voters, learners=learners, seed=seed, **VARIANTS[seed % len(VARIANTS)])
    check_commit_index(chaos)
    for _ in range(2):
        walk(chaos, rng, STEPS)
        chaos.recover()


def check_commit_index(chaos: Chaos) -> None:
    """Adds an invariant: the commit index of a running server never decreases."""
    invariants = chaos.cluster.invariants
    check = invariants.check
    known: dict[int, tuple[Raft, int]] = {}

    def checked(node_id: int, servers: Mapping[int, Server]) -> None:
        raft = servers[node_id].raft
        life, commit = known.get(node_id, (raft, 0))
        assert life is not raft or raft.commit >= commit, (
            f"the commit index of node {node_id} decreases from {commit} to {raft.commit}"
        )
        known[node_id] = raft, raft.commit
        check(node_id, servers)

    invariants.check = checked  # type: ignore[method-assign] # adds an invariant
