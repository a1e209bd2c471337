"""A node opens the data and the backups of each release, and has the metrics of the last one."""

import json
import shutil
import urllib.request

from prometheus_client.parser import text_string_to_metric_families

from raftkv.client import BlockingClient
from raftkv.client.transport.method import HASH_KV
from raftkv.pb.rpc import HashKVRequest
from raftkv_chaos.rigs.raftkv import RaftkvCluster
from tests.surface.releases import RELEASES, ROOT, process_of, python

ROOT_USER = {"user": "root", "password": "secret", "timeout": 60}


def state_of(node):
    with BlockingClient(node.endpoint, **ROOT_USER) as client:
        job = client.rendezvous("mnist")
        lease = client.lease_time_to_live(client.get("/leased").lease, keys=True)
        return {
            "keys": [list(client.range("", prefix=True, revision=revision).kvs) for revision in (30, 90, 0)],
            "lease": (lease.grantedTTL, list(lease.keys)),
            "job": (job.look().reason, job.latest()),
            "roles": list(client.user_get("alice").roles),
            "quotas": client.quotas(),
            "checksum": client.call(HASH_KV, HashKVRequest(revision=90)).hash,
        }


def metrics_of(node):
    login = b'{"name": "root", "password": "secret"}'
    with urllib.request.urlopen(f"{node.client_url}/v3/auth/authenticate", login, timeout=30) as response:
        request = urllib.request.Request(f"{node.client_url}/metrics", headers={"Authorization": json.load(response)["token"]})
    with urllib.request.urlopen(request, timeout=30) as response:
        families = list(text_string_to_metric_families(response.read().decode()))
    labels = {(family.name, label) for family in families for sample in family.samples for label in sample.labels}
    return labels | {(family.name, family.type) for family in families}


def test_data_backups_and_metrics_of_a_release(release, tmp_path):
    cluster = RaftkvCluster(tmp_path, options={"snapshot-count": "50", "snapshot-catchup-entries": "5", "bcrypt-cost": "4"})
    (node,) = cluster.nodes
    current, backup = node.process, tmp_path / "backup"
    old = node.process = process_of(release, cluster, node)
    raftkv = ("-m", "raftkv_cli.main", "--endpoints", node.endpoint)

    def restart(process):
        node.process.end()
        node.process = process
        node.start()
        return state_of(node)

    with cluster:
        python(release, *raftkv, "quota", "set", "/keys/", "--keys", "100")
        python(release, ROOT / "tests/surface/write_data.py", node.endpoint)
        python(release, *raftkv, "--user", "root:secret", "snapshot", "save", backup)
        restart(old)  # so that both versions show the metrics of a node that has just started
        metrics = metrics_of(node)
        with BlockingClient(node.endpoint, **ROOT_USER) as client:
            saved = state_of(node)
            client.put("/keys/last", "not in the backup")
        written = state_of(node)
        assert all(written.values())
        assert len(written["keys"][-1]) > 50

        if release.name != RELEASES[-1]:  # a kill may leave job entries of older rules: see test_older_clusters.py
            assert old.terminate() == 0
        assert restart(current) == written
        assert release.name != RELEASES[-1] or metrics - metrics_of(node) == set()

        node.kill()
        shutil.rmtree(node.data)
        member = (
            "--name",
            node.name,
            "--initial-advertise-peer-urls",
            node.peer_url,
            f"--initial-cluster={node.name}={node.peer_url}",
        )
        python(ROOT, *raftkv, "snapshot", "restore", backup, "--data-dir", node.data, *member, "--bump-revision=0")
        assert restart(current) == saved
