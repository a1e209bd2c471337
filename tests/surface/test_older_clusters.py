"""Members before the last release, and logs with job entries of older rules, get one error whose remedy works."""

import json
import subprocess
import sys
from contextlib import closing
from itertools import count

import pytest

from raftkv.client import BlockingClient, Place
from raftkv.client.jobs.calls import change
from raftkv.errors import UnimplementedError
from raftkv.pb import rendezvous as pb
from raftkv.pb import rpc
from raftkv.server.state.machine import APPLIED_ROW, decode_applied
from raftkv.server.storage.engine import Table
from raftkv.server.storage.log import LogStore
from raftkv.server.storage.rocks import RocksEngine
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from tests.surface.releases import RELEASES, ROOT, join, process_of, python

V07, V08 = "ea45ba87", "bf498e7b"
SETTINGS = pb.JobSettings(min_nodes=1, max_nodes=1)
MIGRATION = "To migrate it, run this member and all older ones with raftkv 0.9"


@pytest.fixture
def cluster(request, tmp_path):
    """Not started."""
    made = RaftkvCluster(tmp_path, size=getattr(request, "param", 3))
    yield made
    print(made.logs())  # noqa: T201 (pytest shows it after a failure)
    made.stop()


def start(tree, cluster, nodes):
    for node in nodes:
        assert not node.process.running or node.process.terminate() == 0
        node.process = process_of(tree, cluster, node)
        node.start()


def refusal(cluster, node):
    """Starts this version, which must exit. Returns its last line."""
    start(ROOT, cluster, [node])
    assert node.process.wait_for_end(60) != 0
    return node.log.read_text().splitlines()[-1]


def indexes(node):
    """The applied and the last one on the disk."""
    with closing(RocksEngine(node.data)) as engine:
        return decode_applied(engine.get(Table.STATE, APPLIED_ROW))[0], LogStore.open(engine).last_index()


def kill_after_a_join(cluster, node):
    """Returns the job. A member writes applied entries a moment later, so a slow machine needs several attempts."""
    for job in map("job-{}".format, count()):
        with BlockingClient(node.endpoint, timeout=60) as client:
            join(client, job)
            client.put("after", job)
            node.kill()
        applied, last = indexes(node)
        if applied < last - 1:
            return job
        node.start()
    raise AssertionError


def is_whole(node):
    """Whether `doctor` finds all members up."""
    command = [sys.executable, "-m", "raftkv_cli.main", "doctor", "-w", "json", "--endpoints", node.endpoint]
    findings = json.loads(subprocess.run(command, capture_output=True, check=False, timeout=100).stdout)
    return not {"not-started", "unreachable", "no-leader"} & {each["check"] for each in findings}


def upgrade_and_train(cluster, nodes, job):
    for node in nodes:
        start(ROOT, cluster, [node])
        cluster.wait_ready(nodes)
    with BlockingClient([node.endpoint for node in nodes], timeout=60) as client:
        status = client.rendezvous(job).status("a")
        assert (status.role, client.get("after").value) == (pb.MEMBER, job.encode())
        client.call(change("Report"), pb.ReportRequest(job=job, node="a", token=status.token, kind="SUCCESS"))
        assert client.rendezvous(job).status().outcome == pb.SUCCEEDED
    cluster.wait_until(lambda: len({node.caller.ask(rpc.HashRequest()).hash for node in nodes}) == 1, "all rows are equal")


@pytest.mark.parametrize("cluster", [1], indirect=True)
@pytest.mark.parametrize("release", [V07], indirect=True)
def test_a_killed_member_of_07_is_salvaged_or_migrated_by_the_last_release(release, last_release, cluster, tmp_path):
    (node,) = cluster.nodes
    start(release, cluster, [node])
    job = kill_after_a_join(cluster, node)

    assert MIGRATION in refusal(cluster, node)
    assert MIGRATION in refusal(cluster, node)

    with closing(salvaged(node, tmp_path / "salvaged")) as engine:
        assert job.encode() in engine.get(Table.LIVE, b"after")
    start(last_release, cluster, [node])
    cluster.wait_until(lambda: is_whole(node), watched=node)
    upgrade_and_train(cluster, [node], job)


def salvaged(node, folder):
    python(ROOT, "-m", "raftkv_cli.main", "snapshot", "restore", node.data, "--salvage", "--data-dir", folder)
    return RocksEngine(folder)


@pytest.mark.parametrize("absent", ["started", pytest.param("removed", marks=pytest.mark.exhaustive)])
def test_a_cluster_whose_third_member_has_never_started_is_migrated_by_the_last_release(last_release, cluster, absent):
    first, second, third = cluster.nodes
    start(last_release, cluster, [first, second])
    cluster.wait_ready([first, second])
    job = kill_after_a_join(cluster, first)

    assert MIGRATION in refusal(cluster, first)

    start(last_release, cluster, [first])
    cluster.wait_ready([first, second])
    assert not is_whole(first)
    if absent == "started":
        start(last_release, cluster, [third])
    else:
        with BlockingClient(first.endpoint, timeout=60) as client:
            client.member_remove(next(each.ID for each in client.members().members if not each.clientURLs))
    cluster.wait_until(lambda: is_whole(first), watched=first)
    upgrade_and_train(cluster, [node for node in cluster.nodes if node.process.running], job)


def test_that_cluster_rejects_new_agents_and_workers_and_upgrades_directly_while_its_jobs_are_idle(last_release, cluster):
    nodes = cluster.nodes[:2]
    start(last_release, cluster, nodes)
    cluster.wait_ready(nodes)
    with BlockingClient(nodes[0].endpoint, timeout=60) as client:
        participant = client.rendezvous("new").participant("a", SETTINGS)
        with pytest.raises(UnimplementedError, match="start or remove any member"), participant:
            participant.next_round()
        worker = client.job(Place("idle", "a", join(client, "idle").token, worker=0, workers=2))
        with pytest.raises(UnimplementedError, match="start or remove any member"):
            worker.announce(1, "one of two shards", by_worker=True)
        assert worker.latest() is None
        client.put("after", "idle")
    upgrade_and_train(cluster, nodes, "idle")


@pytest.mark.parametrize(
    "release",
    [each if each == V08 else pytest.param(each, marks=pytest.mark.exhaustive) for each in RELEASES[:-1]],
    indirect=True,
)
def test_beside_an_older_member_this_version_exits_before_it_proposes_anything(release, last_release, cluster):
    first, second, third = cluster.nodes
    start(last_release, cluster, [first, second])
    start(release, cluster, [third])
    cluster.wait_ready()
    assert first.process.terminate() == 0
    before = indexes(first)

    assert "upgrade all older members to 0.9 first" in refusal(cluster, first)
    assert indexes(first) == before

    start(last_release, cluster, [first])
    cluster.wait_ready()
    for tree, node in ((last_release, third), (ROOT, first)):
        start(tree, cluster, [node])
        cluster.wait_ready()


@pytest.mark.parametrize("release", [V08], indirect=True)
def test_an_older_member_that_arrives_later_is_rejected_and_stops_no_other(release, cluster):
    *nodes, late = cluster.nodes
    start(ROOT, cluster, nodes)
    cluster.wait_ready(nodes)
    start(release, cluster, [late])

    cluster.wait_until(lambda: "upgrade all older members to 0.9 first" in late.log.read_text(), watched=late)

    assert not late.status().leader
    cluster.wait_ready(nodes)
    start(ROOT, cluster, [late])
    cluster.wait_ready()


@pytest.mark.parametrize("release", [V08], indirect=True)
def test_a_new_member_exits_before_it_forms_a_cluster_with_older_ones(release, cluster):
    *nodes, new = cluster.nodes
    start(release, cluster, nodes)
    cluster.wait_ready(nodes)
    assert "runs raftkv 0.8.0" in refusal(cluster, new)
    assert indexes(new) == (0, 0)
