"""Nodes of raftkv end while kubectl works."""

import itertools
import threading

import pytest

pytestmark = pytest.mark.exhaustive


class Writer:
    """Runs `kubectl create configmap` one after the other, until it is stopped."""

    def __init__(self, plane, namespace):
        self._plane, self._namespace = plane, namespace
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._write)
        self.created = []
        self.errors = []

    def _write(self):
        for number in itertools.count():
            if self._stopped.is_set():
                return
            done = self._plane.try_kubectl("create", "configmap", f"c{number}", "-n", self._namespace)
            if done.returncode == 0:
                self.created.append(f"configmap/c{number}")
            else:
                self.errors.append(done.stderr)

    def wait_for(self, count):
        """Waits until `count` more objects were created."""
        goal = len(self.created) + count
        self._plane.wait_until(lambda: len(self.created) >= goal or len(self.errors) > 1, "objects are created")

    def __enter__(self):
        self._thread.start()
        return self

    def __exit__(self, *error):
        self._stopped.set()
        self._thread.join()


def listed(plane, namespace):
    return plane.kubectl(
        "get", "configmaps", "-n", namespace, "-oname", "--field-selector=metadata.name!=kube-root-ca.crt"
    ).split()


def test_a_killed_leader_costs_at_most_the_request_that_it_was_serving(plane, storage, namespace):
    """etcd's client does not repeat a write whose outcome is unknown."""
    with Writer(plane, namespace) as writer:
        writer.wait_for(1)
        leader = storage.leader()
        leader.kill()
        writer.wait_for(3)
        leader.start()
        storage.wait_ready()
    assert len(writer.errors) <= 1
    assert all("code = Unavailable" in error for error in writer.errors)
    stored = set(listed(plane, namespace))
    assert stored >= set(writer.created)
    assert len(stored) <= len(writer.created) + len(writer.errors)


def test_a_rolling_restart_costs_no_request(plane, storage, namespace):
    with Writer(plane, namespace) as writer:
        for node in storage.nodes:
            writer.wait_for(1)
            assert node.process.terminate() == 0
            node.start()
            storage.wait_ready([node])
    assert writer.errors == []
    assert sorted(listed(plane, namespace)) == sorted(writer.created)
