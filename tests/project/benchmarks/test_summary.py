"""The page of the benchmarks follows from their full results."""

from benchmarks.__main__ import DOCUMENT, PAGE
from benchmarks.section import read_section
from benchmarks.summary import MAIN_ROWS, lost_rows, main_rows

RESULTS = """
<!-- rounds -->

| Requests (1/s)   | etcd | raftkv | ratio |     range | interpreted |
|------------------|-----:|-------:|------:|----------:|------------:|
| put, 100 clients |   10 |     20 |  2.00 | 0.90-2.10 |           5 |
| txn, 100 clients |   10 |      9 |  0.90 | 0.80-1.10 |           5 |
| job              |    - |      9 |     - |         - |           - |

<!-- end of rounds -->

<!-- old -->

| After churn: CPU time (ms) | etcd, N | raftkv, N | ratio | etcd, 10 N | raftkv, 10 N | ratio |
|---|---|---|---|---|---|---|
| get | 2 | 1 | 2.00 | 2 | 4 | 0.50 |
| list | 2 | 1 | 2.00 | 2 | 1 | 2.00 |

Rounds: 1

<!-- end of old -->
"""


def test_a_row_is_lost_if_any_of_its_ratios_is_below_one():
    assert lost_rows(RESULTS).splitlines()[2:] == [
        "| `rounds` | Requests (1/s) | txn, 100 clients (0.90) |",
        "| `old` | After churn: CPU time (ms) | get (2.00, 0.50) |",
    ]


def test_a_main_row_comes_only_from_its_own_part():
    (row,) = main_rows(RESULTS).splitlines()[2:]
    assert row.replace(" ", "") == "|put,100clients(1/s)|10|20|2.00|0.90-2.10|5|"


def test_the_page_has_all_main_and_lost_rows_of_the_results():
    results = DOCUMENT.read_text()
    assert read_section(PAGE, "main") == main_rows(results)
    assert read_section(PAGE, "lost") == lost_rows(results)
    assert len(main_rows(results).splitlines()) == 2 + len(MAIN_ROWS)
