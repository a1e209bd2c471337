"""The dashboard and `raftkv doctor` report the same problems."""

import inspect
import json
import re
from urllib.request import ProxyHandler, build_opener

from raftkv._cluster.health_rules import bucket_p99
from raftkv.server.ui import findings
from raftkv_cli.inspection import cluster_checks, member_checks
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster

DEPEND_ON_LOAD = {"slow-disk", "slow-commit", "slow-network", "busy-loop", "clock-skew"}


def test_both_apply_the_same_rules():
    def rules(*modules):
        return set(re.findall(r"health_rules\.([a-z]\w+)", "".join(map(inspect.getsource, modules))))

    assert rules(findings) == rules(cluster_checks, member_checks)


def test_percentile_is_the_bound_of_its_bucket_as_in_the_metrics():
    assert bucket_p99([1.0, 2.0], [99, 1, 0]) == 1.0
    assert bucket_p99([1.0, 2.0], [98, 2, 0]) == 2.0
    assert bucket_p99([1.0, 2.0], [98, 0, 2]) == float("inf")
    assert bucket_p99([1.0, 2.0], [0, 0, 19]) == 0.0


def test_both_report_a_certificate_that_expires_soon(tmp_path):
    for arguments in (("ca",), ("member", "n1", "--host=127.0.0.1", "--valid-for=240h")):
        done = run_raftkv("cert", *arguments, f"--dir={tmp_path}")
        assert done.returncode == 0, done.stderr
    options = {"peer-cert-file": f"{tmp_path}/n1.pem", "peer-key-file": f"{tmp_path}/n1.key.pem"}
    with RaftkvCluster(tmp_path / "cluster", options=options) as cluster:
        doctor = json.loads(run_raftkv("--endpoints", cluster.endpoints[0], "doctor", "-w", "json").stdout)
        with build_opener(ProxyHandler({})).open(f"http://{cluster.endpoints[0]}/ui/api/cluster") as response:
            dashboard = json.load(response)["findings"]
    of_doctor = {
        (one["check"], one["subject"]) for one in doctor if one["severity"] != "note" and one["check"] not in DEPEND_ON_LOAD
    }
    assert {(one["check"], one["subject"]) for one in dashboard if one["check"] not in DEPEND_ON_LOAD} == of_doctor
    assert "certificate" in dict(of_doctor)
