"""Charts, the menu, and the width of tables."""

import os
import re
import socket

from playwright.sync_api import expect

from raftkv.client import BlockingClient
from tests.harness.raftkv import RaftkvCluster
from tests.server.ui_browser.conftest import PICTURES
from tests.server.ui_browser.gateway import Gateway
from tests.server.ui_browser.pages import TOO_WIDE, VIEWS

AS_IN_PRODUCTION = """for (const row of document.querySelectorAll('[aria-label="Members of the cluster"] tbody tr')) {
    const texts = ['raftkv-0.eu-west-1.example.org (this member)', null, '1,234', '1,234,567,890', '12,345', '120 ms', null, '120 ms',
        '123,456', '999.9 MiB', '999.9 MiB', 'silent 59 min 59 s'];
    texts.forEach((text, at) => text && (row.cells[at].textContent = text));
}"""


def test_no_table_scrolls_sideways_on_a_laptop(open_page, furnished):
    page = open_page(furnished.endpoints[0], width=1280 - 15)  # without the scroll bar
    too_wide = []
    for view, text in VIEWS.items():
        page.goto(f"http://{furnished.endpoints[0]}/ui/#/{view}")
        expect(page.locator(".view")).to_contain_text(text)
        expect(page.locator(".view")).not_to_have_attribute("aria-busy", "true")
        too_wide += page.evaluate(f"{AS_IN_PRODUCTION}; {TOO_WIDE}")
    assert too_wide == []
    expect(page.get_by_role("link", name="Quorums")).to_be_visible()


def test_charts_show_what_happened_before_the_page_was_opened(open_page, start_cluster):
    cluster = start_cluster(RaftkvCluster, size=3)
    leader = cluster.leader()
    viewed, busy = (node for node in cluster.nodes if node is not leader)
    Gateway(busy.endpoint).post_all("/v3/kv/put", [{"key": "aw=="}] * 500)
    leader.kill()
    page = open_page(viewed.endpoint, width=1280)
    for title, text in (("Leader changes", r"[1-9] change"), ("Requests per second", r"peak \d\d"), ("Latency p99", r"\d ms")):
        expect(page.get_by_role("region", name=title).locator(".note")).to_contain_text(re.compile(text), timeout=20_000)
    expect(page.get_by_role("link", name="Quorums")).to_be_hidden()
    page.screenshot(path=PICTURES / "charts.png", full_page=True)


def test_the_process_that_holds_a_lock_is_shown_and_fits(open_page, raftkv_node, monkeypatch):
    host, name = "billing-scheduler-7d9f8b6c5d-x2x4z.eu-west-1.compute.internal", "billing/nightly-report"
    monkeypatch.setattr(socket, "gethostname", lambda: host)
    (endpoint,) = raftkv_node.endpoints
    with BlockingClient(endpoint, timeout=30) as client, client.election(name, ttl=600).campaign(f"{host}:9000"):
        page = open_page(endpoint, "locks", width=1280 - 15)
        for view in ("locks", "lock"):
            if view == "lock":
                page.get_by_role("link", name=name).click()
                expect(page.get_by_role("columnheader", name="Place")).to_be_visible()
            expect(page.locator("tbody tr").first).to_contain_text(f"pid {os.getpid()}", timeout=20_000)
            page.screenshot(path=PICTURES / f"{view}-with-owner.png")
            assert page.evaluate(TOO_WIDE) == []
