"""The expressions of the Grafana dashboard are valid, and use only metrics and labels that nodes export."""

import json
import re
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import promql_parser
import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families

from raftkv.pb import rpc
from tests.conftest import StartCluster
from tests.harness.raftkv import RaftkvCluster

DEPLOY = Path(__file__).parents[3] / "deploy"
RULES: dict[str, Any] = yaml.safe_load((DEPLOY / "prometheus" / "rules.yml").read_text())
DASHBOARD: dict[str, Any] = json.loads((DEPLOY / "grafana" / "raftkv.json").read_text())
ALERTS: list[dict[str, Any]] = [rule for group in RULES["groups"] for rule in group["rules"]]
METRICS_OF_PROMETHEUS = {"up"}
LABELS_OF_PROMETHEUS = {"job", "instance"}


def expressions() -> Iterator[str]:
    for panel in DASHBOARD["panels"]:
        for target in panel.get("targets", ()):
            yield target["expr"].replace("$__rate_interval", "5m").replace("$job", "raftkv-etcd")


def selectors(expression: str) -> Iterator[Any]:
    """Returns all selectors in an expression."""
    found: list[Any] = []

    def visit(node: Any) -> None:
        if isinstance(node, promql_parser.VectorSelector):
            found.append(node)
        if isinstance(node, promql_parser.MatrixSelector):
            found.append(node.vector_selector)
        for name in ("expr", "lhs", "rhs"):
            if (child := getattr(node, name, None)) is not None:
                visit(child)
        for argument in getattr(node, "args", ()):
            visit(argument)

    visit(promql_parser.parse(expression))
    return iter(found)


def scraped(page: bytes) -> dict[str, set[str]]:
    """Returns the labels of each metric on a page."""
    names: dict[str, set[str]] = {}
    for family in text_string_to_metric_families(page.decode()):
        for sample in family.samples:
            names.setdefault(sample.name, set()).update(sample.labels)
    return names


def test_every_used_metric_and_label_exists(start_cluster: StartCluster) -> None:
    cluster = start_cluster(RaftkvCluster, size=3)
    cluster.leader().caller.ask(rpc.PutRequest(key=b"k"))
    exported: dict[str, set[str]] = {}
    for node in cluster.nodes:
        with urllib.request.urlopen(f"{node.client_url}/metrics", timeout=10) as response:
            for name, labels in scraped(response.read()).items():
                exported.setdefault(name, set()).update(labels)
    # These exist only with certificates, quotas or training jobs; tests/server/metrics and tests/server/state/quotas cover them.
    exported["raftkv_certificate_expiry_timestamp_seconds"] = {"use"}
    exported |= {name: {"training_job"} for name in ("raftkv_job_world_size", "raftkv_job_straggling_nodes")}
    exported["raftkv_quota_refused_total"] = {"prefix", "role"}
    exported |= {name: {"training_job"} for name in ("raftkv_job_step", "raftkv_job_restarts")}
    exported |= {name: {"training_job", "state"} for name in ("raftkv_job_state", "raftkv_job_state_since_timestamp_seconds")}
    used_selectors = [selector for expression in expressions() for selector in selectors(expression)]
    assert len(used_selectors) > 25
    for selector in used_selectors:
        if selector.name not in METRICS_OF_PROMETHEUS:
            assert selector.name in exported
            used = {matcher.name for matcher in selector.matchers.matchers} - LABELS_OF_PROMETHEUS
            assert used <= exported[selector.name], selector.name


def test_expressions_parse() -> None:
    for expression in expressions():
        promql_parser.parse(expression)


@pytest.mark.parametrize("alert", ALERTS, ids=[alert["alert"] for alert in ALERTS])
def test_alerts_have_a_severity_and_advice(alert: dict[str, Any]) -> None:
    assert set(alert) <= {"alert", "expr", "for", "keep_firing_for", "labels", "annotations"}
    assert re.fullmatch(r"[A-Z][A-Za-z]+", alert["alert"])
    assert alert["labels"]["severity"] in {"critical", "warning"}
    assert {"summary", "description"} == set(alert["annotations"])


def test_names_are_unique() -> None:
    names = [alert["alert"] for alert in ALERTS]
    assert len(names) == len(set(names))
    assert set(RULES) == {"groups"}
    identifiers = [panel["id"] for panel in DASHBOARD["panels"]]
    assert len(identifiers) == len(set(identifiers))


def test_panels_do_not_overlap() -> None:
    taken: set[tuple[int, int]] = set()
    for panel in DASHBOARD["panels"]:
        place = panel["gridPos"]
        cells = {(place["x"] + x, place["y"] + y) for x in range(place["w"]) for y in range(place["h"])}
        assert max(x for x, _ in cells) < 24
        assert not cells & taken, panel["title"]
        taken |= cells
