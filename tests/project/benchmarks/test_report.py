"""The benchmarks' report: tables, charts, and the numbers of the load generator and of /proc."""

import os
import time
from xml.etree import ElementTree as ET

import pytest

from benchmarks.bench import Bench
from benchmarks.chart import ChartScale, latency_chart
from benchmarks.figures import Figures, Quantity, Row
from benchmarks.load import LoadStats, parse
from benchmarks.machine import cpu_seconds
from benchmarks.report import rounded, tables
from benchmarks.rounds import samples, workloads
from benchmarks.saturation import LatencyAtRate

THROUGHPUT = Quantity("Requests", "1/s", more_is_better=True)


def figures() -> Figures:
    made = Figures()
    made.add(Row(THROUGHPUT, "put, 1 client"), "etcd", 1000.0)
    made.add(Row(THROUGHPUT, "put, 1 client"), "raftkv", 1500.0)
    made.add(Row(THROUGHPUT, "put, 1 client"), "etcd", 1000.0, round_number=2)
    made.add(Row(THROUGHPUT, "put, 1 client"), "raftkv", 1700.0, round_number=2)
    made.add(Row(THROUGHPUT, "put, 1 client"), "interpreted", 900.0)
    made.add(Row(THROUGHPUT, "scan, 1 client"), "etcd", 20.25)
    return made


def test_table_shows_medians_and_ratios() -> None:
    assert tables(figures()).splitlines() == [
        "| Requests (1/s) |  etcd | raftkv | ratio |     range | interpreted |",
        "|----------------|------:|-------:|------:|----------:|------------:|",
        "| put, 1 client  | 1,000 |  1,600 |  1.60 | 1.50-1.70 |         900 |",
        "| scan, 1 client |  20.2 |      - |     - |         - |           - |",
    ]


def test_failures_are_listed_below_the_tables() -> None:
    made = figures()
    made.failures.append("raftkv: scan: no response")
    assert tables(made).endswith("Failed measurements:\n\n- raftkv: scan: no response\n")


def test_quantity_is_compared_with_its_own_peer():
    made, row = Figures(), Row(Quantity("Put", "ms", more_is_better=False, peer="ZooKeeper"), "leader")
    for target, milliseconds in {"etcd": 9.0, "ZooKeeper": 2.0, "raftkv": 1.0}.items():
        made.add(row, target, milliseconds)
    head, _, line = tables(made).splitlines()
    assert head.split("|")[2].strip() == "ZooKeeper"
    assert line.replace(" ", "") == "|leader|2.00|1.00|2.00|-|-|"


@pytest.mark.parametrize(("value", "text"), [(12345.6, "12,346"), (99.94, "99.9"), (1.234, "1.23"), (0.5, "0.50")])
def test_numbers_are_rounded_to_three_digits(value: float, text: str) -> None:
    assert rounded(value) == text


def test_labels_name_operation_and_clients() -> None:
    assert [workload.label for workload in workloads(["put"], [1, 100])] == ["put, 1 client", "put, 100 clients"]


def test_client_statistics_become_a_sample_of_each_quantity() -> None:
    stats = LoadStats(requests=10, errors=2, per_second=5.0, p50_ms=1.0, p99_ms=2.0)
    assert [value for _, value in samples(stats)] == [5.0, 2.0]


def test_loading_counts_keys_not_transactions() -> None:
    line = '{"count": 10, "errors": 0, "per_second": 2.0, "keys_per_second": 200.0, "p50_ms": 1.0, "p99_ms": 3.0}'
    assert parse(line) == LoadStats(requests=10, errors=0, per_second=200.0, p50_ms=1.0, p99_ms=3.0)


def test_cpu_time_of_a_process_is_that_which_it_reads_itself() -> None:
    assert time.process_time() <= cpu_seconds(os.getpid()) <= time.process_time()


def test_chart_is_well_formed_and_has_two_lines_for_each_target() -> None:
    curve = [LatencyAtRate(500, 0.8, 2.0), LatencyAtRate(4000, 3.0, 90.0)]
    root = ET.fromstring(latency_chart({"etcd": curve, "raftkv": curve[:1]}))
    assert len(root.findall("{http://www.w3.org/2000/svg}polyline")) == 4


def test_chart_places_lower_latency_lower() -> None:
    scale = ChartScale([LatencyAtRate(100, 1.0, 10.0)])
    assert scale.y(1.0) > scale.y(10.0)
    assert scale.x(0) < scale.x(100)


def test_a_drift_of_the_machine_shows_as_noise_and_not_as_a_difference_of_builds(tmp_path) -> None:
    bench = Bench(["baseline", "raftkv", "control"], None, tmp_path, Figures(reference="baseline"))
    for number in (1, 2, 3):
        for target, rate in zip(bench.targets_of(number), (100, 90, 80), strict=True):
            bench.figures.add(Row(THROUGHPUT, "put"), target, rate, round_number=number)
    assert "| 1.00 (noise 0.80-1.12) |" in tables(bench.figures)
