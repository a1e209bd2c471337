"""The data of a running control plane moves from etcd to raftkv and back, as docs/operations/kube-apiserver.md says."""

import subprocess

import pytest

from raftkv_chaos.rigs.etcd import ETCD, ETCDCTL, EtcdCluster
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster
from tests.interop.kubernetes.control_plane import ControlPlane

pytestmark = pytest.mark.exhaustive


def save(cluster, file):
    subprocess.run([ETCDCTL, f"--endpoints={cluster.endpoints[0]}", "snapshot", "save", file], check=True, timeout=60)


def restore(cluster, file, restore_one):
    """Makes the data directories of a cluster that has not started yet."""
    members = ",".join(f"{node.name}={node.peer_url}" for node in cluster.nodes)
    for node in cluster.nodes:
        flags = {
            "name": node.name,
            "data-dir": node.data,
            "initial-cluster": members,
            "initial-advertise-peer-urls": node.peer_url,
        }
        restore_one("snapshot", "restore", file, *(f"--{name}={value}" for name, value in flags.items()))


def by_raftkv(*arguments):
    done = run_raftkv(*arguments, "--bump-revision=0")
    assert done.returncode == 0, done.stderr


def by_etcdutl(*arguments):
    subprocess.run([ETCD.with_name("etcdutl"), *arguments], check=True, timeout=60)


def identities(plane):
    """Object id and version of everything that no controller changes by itself."""
    kinds = "configmaps,deployments,replicasets,pods,serviceaccounts,clusterroles"
    items = plane.get(kinds, "--all-namespaces")["items"]
    return {item["metadata"]["uid"]: item["metadata"]["resourceVersion"] for item in items}


def scale(plane, replicas):
    plane.kubectl("scale", "deployment", "web", f"--replicas={replicas}")
    plane.wait_until(lambda: len(plane.get("pods")["items"]) == replicas, f"{replicas} pods")


def test_a_running_control_plane_moves_from_etcd_to_raftkv_and_back(tmp_path):
    old = EtcdCluster(tmp_path / "old", size=3)
    new = RaftkvCluster(tmp_path / "new", size=3)
    back = EtcdCluster(tmp_path / "back", size=3)
    with old, ControlPlane(tmp_path / "kubernetes", old) as plane:
        plane.kubectl("create", "deployment", "web", "--image=web")
        scale(plane, 2)
        plane.api_server.end()
        save(old, tmp_path / "etcd.db")
        restore(new, tmp_path / "etcd.db", by_raftkv)
        with new:
            plane.move_to(new)
            scale(plane, 3)
            plane.api_server.end()
            save(new, tmp_path / "raftkv.db")
            restore(back, tmp_path / "raftkv.db", by_etcdutl)
        with back:
            plane.move_to(back)
            scale(plane, 1)
