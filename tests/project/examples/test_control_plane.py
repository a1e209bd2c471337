"""The control plane of the guide, under kills."""

import signal

from tests.project.examples.conftest import EXAMPLES

TASKS = 12


def wait_until(client, prefix, condition):
    with client.tree_cache(prefix) as cache, cache.changes() as changes:
        return next(each.entries for each in changes if condition(each.entries))


def test_it_has_at_most_80_lines():
    assert len((EXAMPLES / "control_plane.py").read_text().splitlines()) <= 80


def test_each_task_completes_once_while_the_scheduler_a_worker_and_the_leader_are_killed(start, kill_leader, client):
    scheduler = start("control_plane.py", "scheduler")
    scheduler.read_until(b"leading")
    start("control_plane.py", "scheduler")
    replicas = [start("control_plane.py", "replica") for _ in range(2)]
    victim = start("control_plane.py", "worker")
    for number in range(TASKS // 2):
        client.put(f"ml/requests/run-{number}", str(1 + number % 3))
    victim.read_until(b"training")
    victim.end(signal.SIGKILL)
    for _ in range(3):
        start("control_plane.py", "worker")
    for number in range(TASKS // 2, TASKS):
        client.put(f"ml/requests/run-{number}", str(1 + number % 3))
    scheduler.end(signal.SIGKILL)
    kill_leader()

    wait_until(client, "ml/results/", lambda results: len(results) == TASKS)
    newest = client.get("ml/model/newest").value
    for replica in replicas:
        replica.read_until(b"serving " + newest + b"\n")
    assert [result.version for result in client.range("ml/results/", prefix=True).kvs] == [1] * TASKS
    assert client.get("ml/model/newest").version == TASKS
    assert (client.queue("ml/tasks").qsize(), client.range("ml/requests/", prefix=True).count) == (0, 0)
