"""promtool evaluates every alert on the series of real nodes: with values that must fire it, and with values that must not."""

import asyncio
import json
import re
import subprocess
from urllib.request import urlopen

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from raftkv.client import Client
from raftkv.client.jobs import calls
from raftkv.client.jobs.options import Options
from raftkv.pb import rendezvous as pb
from raftkv.server.metrics.calls import WAITING_METHODS
from tests.harness.certificates import HOUR, Authority
from tests.harness.preloaded import run_raftkv
from tests.harness.raftkv import RaftkvCluster
from tests.interop.etcd_clients.programs import ETCDCTL_3_4
from tests.project.docs.pages import ROOT
from tests.server.ui_browser.gateway import Gateway, b64
from tests.server.ui_browser.seeds import join

PROMTOOL = ETCDCTL_3_4.with_name("promtool")
RULES_FILE = ROOT / "deploy" / "prometheus" / "rules.yml"
RULES = {rule["alert"]: rule for group in yaml.safe_load(RULES_FILE.read_text())["groups"] for rule in group["rules"]}
MINUTES = 65


def slow(selector):
    return {rf'{selector}.*le="\+Inf"': "1000+60"}


def fast(selector):
    return {selector: "0+60"}


FAR = {r'node1.*le="(0\.4096|0\.8192|1\.6384|\+Inf)"': "1000+60"}
"""Round trips of just over 205 ms."""

# For each alert, the changes that fire it and those that do not. A change gives the series that match a pattern a first value and its
# growth in a minute; all other series keep the value that the node reported. node1 to node3 are one cluster, `other` is a second one.
CASES = {
    "MembersDown": ([{"node1": "0+0"}], [{}]),
    "MemberUnreachable": ([{"active_peers.*node[12]": "0+0"}], [{}]),
    "InsufficientMembers": ([{"node[12]": "0+0"}], [{"node1": "0+0"}]),
    "NoLeader": ([{"node1": "0+0"}], [{}]),
    "LeaderChanges": ([{"node1": "0+1"}], [{"node": "50+0.1"}]),
    "FailedProposals": ([{"node1": "0+1"}], [{"node1": "100+0"}]),
    "FailedRequests": ([{'ResourceExhausted.*"Put"': "0+9"}], [{'DeadlineExceeded.*"Lock"': "0+9", '"OK"': "0+9"}]),
    "RequestsSlow": ([slow('"Put"')], [slow('"Lock"') | fast('"Put"')]),
    "SlowDisk": ([slow("node1")], [fast("node1")]),
    "SlowNetwork": (
        [slow("node1"), slow("node1") | {"election": "2+0"}, FAR, FAR | {"election.*node1": 'instance="unknown"'}],
        [fast("node1"), FAR | {"election": "2+0"}, fast("bucket.*node1") | {"election": "0.1+0"}],
    ),
    "MemberLagging": (
        [{"(committed|applied).*node": "9000+0"}, {"committed.*other": "9000+0"}],
        [{"other": "900000+100"}],
    ),
    "QuotaLow": ([{"size_in_bytes": "2000000000+0"}], [{}]),
    "TenantRefused": ([{"node1": "0+1"}], [{}]),
    "Alarm": ([{"NOSPACE": "1+0"}], [{}]),
    "ClockSkew": ([{"node1": "-3+0"}], [{"node": "0.2+0"}]),
    "CertificateEnds": ([{"node1": "500000+0"}], [{"node1": "700000+0"}]),  # promtool's time begins at 0
    "AuthorityEnds": ([{"node1": "2500000+0"}], [{"node1": "2700000+0"}]),
    "RevocationListEnds": ([{"node1": "200000+0"}], [{"node1": "300000+0"}]),
    "UnevenVersions": ([{"node1": 'version="9"'}], [{"other": 'version="9"'}]),
    "LoopLag": ([slow("node1")], [fast("node1")]),
    "TooManyJobs": ([{"kept": "8000+0"}], [{"kept": "7999+0"}]),
    "JobDoesNotForm": ([{"since": "1100+0"}], [{"since": "1300+0"}, {"since": "1100+0", "has_leader": "0+0"}]),
    "JobAbandoned": (
        [{"since": "1100+0", "state_": 'state="abandoned"'}],
        [{"since": "500+0", "state_.*node1": 'state="abandoned"', "has_leader.*node1": "0+0"}],
    ),
    "JobPausedAfterFailure": (
        [{"paused": "500+0"}],
        [{"paused": "700+0"}, {"paused": "-3100+0"}, {"paused": "500+0", "has_leader": "0+0"}],
    ),
    "JobFailed": ([{"since": "1400+0", "state_": 'state="failed"'}], [{}, {"since": "-3000+0", "state_": 'state="failed"'}]),
    "JobStandsStill": (
        [{"since": "500+0", "state_": 'state="standstill"'}],
        [
            {"since": "500+0"},
            {"since": "1200+0", "state_": 'state="standstill"'},
            {"since": "500+0", "state_.*node1": 'state="standstill"', "has_leader.*node1": "0+0"},
        ],
    ),
    "JobKeepsRestarting": ([{"restarts": "0+0.2"}], [{"restarts": "50+0"}, {"restarts": "0+1", "_state": 'state="succeeded"'}]),
}


async def pause_after_failure(gateway):
    leases = {node: int(gateway.lease()) for node in "ab"}
    settings = pb.JobSettings(min_nodes=2, max_nodes=2)
    async with Client(gateway.endpoint) as client:
        for node, lease in leases.items():
            request = pb.JoinRequest(job="killed", node=node, incarnation="1", lease=lease, settings=settings)
            await client.call(calls.change("Join"), request)
        gateway.post("/v3/lease/revoke", {"ID": leases["b"]})
        await client.call(calls.change("Leave"), pb.LeaveRequest(job="killed", node="a", incarnation="1", preempted=True))


@pytest.fixture
def series(start_cluster, tmp_path):
    """The series of two clusters in one scrape job, as Prometheus stores them."""
    authority = Authority(tmp_path, valid=365 * 24 * HOUR)  # a short-lived one has no metric
    pair = authority.issue("node")
    files = {
        "cert-file": pair.cert,
        "key-file": pair.key,
        "trusted-ca-file": authority.cert,
        "client-crl-file": authority.revoke(),
    }
    cluster, other = start_cluster(RaftkvCluster, size=3, options=files), start_cluster(RaftkvCluster)
    gateway = Gateway(cluster.endpoints[0])
    run_raftkv("--endpoints", gateway.endpoint, "quota", "set", "q/", "--keys", "1").check_returncode()
    for key in ("q/1", "q/2"):
        gateway.put(key, "")
    for timeout in ("20S", "50m"):
        gateway.post("/v3/lock/lock", {"name": b64("lock"), "lease": gateway.lease()}, Grpc_Timeout=timeout)
    join(gateway, "waiting", "gpu-0")
    asyncio.run(pause_after_failure(gateway))
    found = {}

    def scrape():
        for name, instance, node in [("two", "other", other.nodes[0]), *(("one", node.name, node) for node in cluster.nodes)]:
            with urlopen(f"{node.client_url}/metrics", timeout=20) as response:
                families = text_string_to_metric_families(response.read().decode() + "up 1\n")
            for sample in (sample for family in families for sample in family.samples):
                labels = {**sample.labels, "job": "raftkv-etcd", "cluster": name, "instance": instance}
                text = ",".join(f'{key}="{value}"' for key, value in sorted(labels.items()))
                found[f"{sample.name}{{{text}}}"] = sample.value
        return all(
            re.search(late, "\n".join(found))
            for late in ("clock_ahead.*node1", "match_index", "state_since.*node1.*waiting", "after_failure")
        )

    cluster.wait_until(scrape, "the members have probed each other")
    return found


def promtool_case(series, alert, changes, *, fires):
    used = set(re.findall(r"\w+", RULES[alert]["expr"]))
    values = {name: f"{value:f}+0" for name, value in series.items() if name.partition("{")[0] in used}
    for pattern, change in changes.items():
        matching = [name for name in values if re.search(pattern, name)]
        assert matching, f"{alert}: no node has a series {pattern}"
        for name in matching:
            if "=" in change:
                values[re.sub(rf'{change.partition("=")[0]}="[^"]*"', change, name)] = values.pop(name)
            else:
                values[name] = change
    expected = {
        "expr": f'group(ALERTS{{alertname="{alert}",alertstate="firing"}})',
        "eval_time": f"{MINUTES if RULES[alert].get('for') == '1h' else 25}m",
        "exp_samples": [{"labels": "{}", "value": 1}] if fires else [],
    }
    inputs = [{"series": name, "values": f"{value}x{MINUTES}"} for name, value in values.items()]
    return {"interval": "1m", "input_series": inputs, "promql_expr_test": [expected]}


@pytest.mark.skipif(not PROMTOOL.exists(), reason="needs promtool, which make test-slow installs")
def test_every_alert_fires_for_its_fault_only(series, tmp_path):
    cases = [
        promtool_case(series, f"Raftkv{name}", changes, fires=fires)
        for name, (firing, quiet) in CASES.items()
        for fires, all_changes in ((True, firing), (False, quiet))
        for changes in all_changes
    ]
    (tmp_path / "cases.yml").write_text(json.dumps({"rule_files": [str(RULES_FILE)], "tests": cases}))
    subprocess.run([PROMTOOL, "test", "rules", tmp_path / "cases.yml"], check=True)


JOIN_MINUTES = round(Options({})["join_timeout"] / 60)
LIVES = {
    "success": ([("waiting", 1), ("training", 30), ("succeeded", 90)], []),
    "requeue": ([("training", 5), ("paused", 90), ("waiting", 2), ("training", 30)], []),
    "replaced": ([("training", 5), ("abandoned", 4), ("waiting", 2), ("training", 30)], []),
    "upload": ([("training", 5), ("standstill", 6), ("succeeded", 30)], []),
    "lost-node": ([("training", 5), ("waiting", JOIN_MINUTES), ("abandoned", 90)], ["DoesNotForm", "Abandoned"]),
    "hang": ([("training", 5), ("standstill", 30), ("failed", 90)], ["StandsStill", "Failed"]),
}
"""The states of a job with their minutes, and the alerts that fire meanwhile."""


def promtool_life(name, states, alerts):
    inputs = {}
    minutes = 0
    for state, length in states:
        values = inputs.setdefault(state, [])
        values += ["_"] * (minutes - len(values)) + [str(60 * minutes)] * length + ["stale"]
        minutes += length
    metric = 'raftkv_job_state_since_timestamp_seconds{{job="etcd",training_job="{}",state="{}"}}'
    fired = [{"labels": f'{{alertname="RaftkvJob{each}"}}', "value": 1} for each in alerts]
    expected = {'group by (alertname) (max_over_time(ALERTS{alertstate="firing"}[1d]))': fired, "ALERTS": []}
    return {
        "interval": "1m",
        "input_series": [{"series": metric.format(name, state), "values": " ".join(each)} for state, each in inputs.items()],
        "promql_expr_test": [
            {"expr": expr, "eval_time": f"{minutes - 1}m", "exp_samples": each} for expr, each in expected.items()
        ],
    }


@pytest.mark.skipif(not PROMTOOL.exists(), reason="needs promtool, which make test-slow installs")
def test_only_a_stuck_job_fires_alerts_and_they_expire(tmp_path):
    cases = [promtool_life(name, *life) for name, life in LIVES.items()]
    (tmp_path / "cases.yml").write_text(json.dumps({"rule_files": [str(RULES_FILE)], "tests": cases}))
    subprocess.run([PROMTOOL, "test", "rules", tmp_path / "cases.yml"], check=True)


def test_every_alert_has_cases_and_a_line_in_the_manual():
    assert {f"Raftkv{name}" for name in CASES} == set(RULES)
    assert set(re.findall(r"^\| `(Raftkv\w+)`", (ROOT / "docs" / "operations/monitoring.md").read_text(), re.MULTILINE)) == set(
        RULES
    )


def test_alerts_and_dashboards_leave_out_the_same_waiting_calls():
    text = RULES_FILE.read_text() + (ROOT / "deploy" / "grafana" / "raftkv.json").read_text()
    assert set(re.findall(r'grpc_method!~\\?"([\w|]+)', text)) == {"|".join(WAITING_METHODS)}
