"""Ten thousand keys, a thousand leases, a thousand ranks: shown a page at a time, by a page and a node that stay quick."""

from collections.abc import Callable, Iterator

import pytest
from playwright.sync_api import Page, expect

from raftkv._runtime.clock import SystemClock
from tests.harness.raftkv import RaftkvCluster
from tests.server.ui_browser.conftest import PICTURES, OpenPage
from tests.server.ui_browser.gateway import Gateway, b64, for_url

RANKS, LEASES, KEYS = 1000, 1000, 10_000
MOST_CPU_S = 0.5
"""For one view, with its clicks."""
MOST_ELEMENTS = 2500
QUESTIONS = ("cluster", f"keys?prefix={for_url('many/')}", "leases", "locks", "jobs", "job?name=large", "events")


@pytest.fixture(scope="module")
def crowded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RaftkvCluster]:
    with RaftkvCluster(tmp_path_factory.mktemp("crowded")) as cluster:
        gateway = Gateway(cluster.endpoints[0])
        puts = [{"request_put": {"key": b64(f"many/{number:05d}"), "value": b64("v" * 20)}} for number in range(KEYS)]
        gateway.post_all("/v3/kv/txn", ({"success": puts[first : first + 125]} for first in range(0, KEYS, 125)))
        leases = [int(answer["ID"]) for answer in gateway.post_all("/v3/lease/grant", [{"TTL": 3600}] * LEASES)]
        settings = {"min_nodes": RANKS, "max_nodes": RANKS, "last_call_ms": 1}
        joins = (
            {
                "job": "large",
                "node": f"node-{number}",
                "incarnation": "1",
                "lease": lease,
                "settings": settings,
                "slot": number + 1,
            }
            for number, lease in enumerate(leases)
        )
        gateway.post_all("/v3/rendezvous/join", joins)
        gateway.post_all("/v3/kv/put", ({"key": b64(f"lock-{lease % 40}/{lease:x}"), "lease": lease} for lease in leases))
        yield cluster


def cpu_meter(page: Page) -> Callable[[], float]:
    """Returns a function with the page's CPU seconds in scripts and layout since its last call. Other processes do not change them."""
    session, before = page.context.new_cdp_session(page), 0.0
    session.send("Performance.enable", {"timeDomain": "threadTicks"})

    def used_s() -> float:
        nonlocal before
        metrics = {each["name"]: each["value"] for each in session.send("Performance.getMetrics")["metrics"]}
        earlier, before = before, sum(metrics[f"{kind}Duration"] for kind in ("Script", "Layout", "RecalcStyle"))
        return float(before - earlier)

    return used_s


def elements(page: Page) -> int:
    return int(page.evaluate("document.querySelectorAll('*').length"))


def test_the_page_stays_small_and_quick(open_page: OpenPage, crowded: RaftkvCluster) -> None:
    endpoint = crowded.endpoints[0]
    page = open_page(endpoint, "keys")
    cpu_s = cpu_meter(page)
    page.get_by_role("button", name="many/").click()
    expect(page.get_by_role("button", name="many/")).to_contain_text("10,000")
    tree = page.get_by_role("region", name="Tree of keys")
    expect(tree.get_by_role("link")).to_have_count(100)
    sizes = [(elements(page), cpu_s())]
    page.goto(f"http://{endpoint}/ui/#/leases")
    expect(page.get_by_text("1\N{EN DASH}50 of 1,000 leases")).to_be_visible()
    page.get_by_role("button", name="Next").click()
    expect(page.get_by_text("51\N{EN DASH}100 of 1,000 leases")).to_be_visible()
    page.get_by_role("searchbox").fill("node-77")
    expect(page.get_by_text("11 of 1,000 leases")).to_be_visible()
    sizes.append((elements(page), cpu_s()))
    page.goto(f"http://{endpoint}/ui/#/job?name=large")
    expect(page.get_by_text("1,000 nodes running")).to_be_visible()
    expect(page.get_by_text("1\N{EN DASH}50 of 1,000 nodes")).to_be_visible()
    page.get_by_role("button", name="Next").click()
    expect(page.get_by_role("rowheader", name="99", exact=True)).to_be_visible()
    page.screenshot(path=PICTURES / "thousand-ranks.png", full_page=True)
    sizes.append((elements(page), cpu_s()))
    page.goto(f"http://{endpoint}/ui/#/locks")
    expect(page.get_by_role("table", name="Locks and elections by name").locator("tbody tr")).to_have_count(40)
    sizes.append((elements(page), cpu_s()))
    assert all(count < MOST_ELEMENTS and 0 < seconds < MOST_CPU_S for count, seconds in sizes), sizes


def test_the_node_answers_each_question_at_once(crowded: RaftkvCluster) -> None:
    clock, gateway = SystemClock(), Gateway(crowded.endpoints[0])
    took = {}
    for question in QUESTIONS:
        times = []
        for _ in range(6):
            began = clock.now()
            gateway.ask(question)
            times.append(clock.now() - began)
        took[question] = round(min(times), 3)  # on a busy machine, some of them take longer
    assert max(took.values()) < 0.3, took
