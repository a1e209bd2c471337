"""Each limit of a request admits its own value, and rejects the next one without a change."""

import pytest

from raftkv.errors import InvalidArgumentError
from raftkv.pb import rendezvous as pb
from tests.server.state.jobs.jobs import JOB, Jobs, settings

NAME_BYTES, TEXT_BYTES, NUMBER, NODES, WORKERS = 255, 4096, 2**62, 100_000, 64
LIMITS = {
    **dict.fromkeys(("join.job", "join.node", "join.machine", "barrier.name", "exclude.node"), NAME_BYTES),
    **{f"join.{name}": TEXT_BYTES for name in ("address", "data", "incarnation", "failure", "program")},
    **dict.fromkeys(("report.reason", "announce.location"), TEXT_BYTES),
    **dict.fromkeys(("report.step", "report.failed_at_ms", "exclude.cool_down_ms", "barrier.timeout_ms"), NUMBER),
    **{f"join.settings.{name}_ms": NUMBER for name in ("last_call", "gather_timeout", "cool_down", "hang_timeout")},
    **{f"announce.earlier.shards.{name}": TEXT_BYTES for name in ("node", "location", "data")},
    "join.more_settings.stop_timeout_ms": NUMBER,
    "join.settings.max_nodes": NODES,
    "join.settings.keep_checkpoints": 1000,
    "join.settings.rank_order": 2,
    "join.segments": 8,
    "report.sizes": 1024,
    "announce.workers": WORKERS,
    "announce.worker": 0,
    "announce.earlier.step": NUMBER,
    "announce.earlier.shards.rank": NODES - 1,
    "announce.earlier.shards.worker": WORKERS - 1,
}
"""The largest value or length of a field, by its path in JobChange."""


def change_with(jobs, path, size):
    member = {"job": JOB, "node": "a", "token": jobs.look().token}
    kind, *parents, name = path.split(".")
    request = message = {
        "join": pb.JoinRequest(job="other", node="a", lease=jobs.lease("a"), settings=settings()),
        "barrier": pb.BarrierRequest(**member, name="x"),
        "exclude": pb.ExcludeRequest(job=JOB, node="b"),
        "report": pb.ReportRequest(**member, kind="SIZES"),
        "announce": pb.AnnounceRequest(**member, earlier={"shards": [{}]} if parents else None),
    }[kind]
    for parent in parents:
        message = message.shards[0] if parent == "shards" else getattr(message, parent)
    match getattr(message, name):
        case str():
            setattr(message, name, "ü" + "x" * (size - 2))
        case int():
            setattr(message, name, size)
        case items:
            items.extend(range(1, size + 1) if name == "sizes" else ["x"] * size)
    return {kind: request}


@pytest.mark.parametrize("path", LIMITS)
def test_a_limit_is_exact(path):
    jobs = Jobs(settings(1, 2000))
    jobs.join("a")
    jobs.ring("LAST_CALL")
    revision = jobs.log.machine.store.revision
    with pytest.raises(InvalidArgumentError):
        jobs.change(**change_with(jobs, path, LIMITS[path] + 1))
    assert jobs.log.machine.store.revision == revision
    jobs.change(**change_with(jobs, path, LIMITS[path]))


@pytest.mark.parametrize(("low", "high"), [(0, 1), (2, 1)])
def test_settings_admit_a_world_of_at_least_one_node(low, high):
    with pytest.raises(InvalidArgumentError):
        Jobs(settings(low, high)).join("a")
