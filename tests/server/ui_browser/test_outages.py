"""Every view in every state of the cluster: nothing stale is shown as current."""

import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from raftkv.client import BlockingClient
from raftkv_chaos.rigs.server_cluster import ServerNode
from tests.harness.certificates import Authority
from tests.harness.raftkv import RaftkvCluster
from tests.harness.recipes_in_use import recipes_in_use
from tests.server.ui_browser.conftest import PICTURES, OpenPage
from tests.server.ui_browser.gateway import Gateway, for_url
from tests.server.ui_browser.pages import TOO_WIDE, sign_in
from tests.server.ui_browser.seeds import SETTINGS, enable_auth, furnish, join

PATIENCE_MS = 30_000
PAIR = {**SETTINGS, "min_nodes": 2, "max_nodes": 2}
RAW = re.compile(r"etcdserver|raftkv:|Failed to|NetworkError|undefined|NaN|\bnull\b|\[object")
GREEN = """[...document.querySelectorAll('main *')].filter((one) => one.checkVisibility()).filter((one) => {
    const style = getComputedStyle(one);
    return [style.color, style.backgroundColor, style.fill].some((colour) => {
        const [red, green, blue] = colour.match(/[\\d.]+/g)?.map(Number) ?? [];
        return green > red + 8 && green > blue + 8;
    });
}).map((one) => one.outerHTML.slice(0, 80))"""
KEY = f"keys?key={for_url('app/config/rate')}"
DENIED = "alice has no permission"


class ClusterWithTls(RaftkvCluster):
    """Each member also serves TLS, at its address in `tls_urls`."""

    def __init__(self, directory: Path, *, size: int, options: Mapping[str, str]) -> None:
        self.tls_urls: list[str] = []
        pair = Authority(directory).issue("member")
        super().__init__(directory, size=size, options={**options, "cert-file": f"{pair.cert}", "key-file": f"{pair.key}"})

    def _command(self, node: ServerNode) -> list[str]:
        self.tls_urls.append(f"https://127.0.0.1:{self._ports.take()}")
        return [*super()._command(node), f"--listen-client-urls={node.client_url},{self.tls_urls[-1]}"]


def views(lease: int) -> dict[str, tuple[str, str]]:
    """Maps each view to a text that root sees, and one that alice sees."""
    return {
        "keys": ("greeting", "app/…"),
        KEY: ("Value, 6 B", "Value, 6 B"),
        "space": ("runs/", "app/…"),
        f"space?prefix={for_url('app/')}": ("config/", "config/"),
        "leases": ("Remaining", "Remaining"),
        f"lease?id={lease:x}": ("app/leased", "app/leased"),
        "locks": ("checkpoint-writer", "app/gpus"),
        f"lock?name={for_url('checkpoint-writer/')}": ("holds", DENIED),
        f"lock?name={for_url('app/gpus/')}": ("2 of 3", "2 of 3"),
        f"lock?name={for_url('app/mail/')}": ("poison", "poison"),
        "jobs": ("llama-70b", "pair"),
        "job?name=pair": ("2 nodes running", "2 nodes running"),
        "job?name=mnist": ("weights-are-there", DENIED),
        "machines": ("CUDA error", "No failures"),
        "quorums": ("mnist", "No quorums"),
        "quorum?name=mnist": ("http://left:1", DENIED),
        "clients": ("127.0.0.1:", DENIED),
        "events": ("leads in term", "leads in term"),
        "cluster": ("fsync p99", "fsync p99"),
    }


def visit(pages: list[Page], state: str, texts: dict[str, str]) -> Iterator[Page]:
    """Yields each page with each view, once that shows its text, and then checks what holds in every state."""
    for number, (view, text) in enumerate(texts.items()):
        for page in pages:
            page.goto(f"{page.url.partition('#')[0]}#/{view}")
        for page, width in zip(pages, ("wide", "narrow"), strict=True):
            expect(page.locator("main")).to_contain_text(text, use_inner_text=True, timeout=PATIENCE_MS)
            yield page
            assert not RAW.search(page.locator("body").inner_text()), view
            assert page.evaluate(TOO_WIDE) == [], view
            if view in {KEY, "job?name=pair", "clients", "space"}:
                page.screenshot(path=PICTURES / f"{state}-{number}-{width}.png", full_page=True)


def expect_stale(page: Page, reason: str) -> None:
    expect(page.get_by_role("alert").first).to_contain_text(reason, timeout=PATIENCE_MS)
    assert page.evaluate(GREEN) == [], page.url


@pytest.mark.timeout(300)
def test_every_view_in_every_state(open_page: OpenPage, start_cluster: Callable[..., ClusterWithTls]) -> None:
    cluster = start_cluster(ClusterWithTls, size=3, options={"bcrypt-cost": "4"})
    own = cluster.nodes[0]
    gateway = Gateway(own.endpoint)
    furnish(gateway)
    for node in ("a", "b"):
        join(gateway, "pair", node, PAIR, local_world_size=2)
    lease = gateway.lease()
    gateway.put("app/leased", "", lease=lease)
    enable_auth(gateway, "app/", "/raftkv/rendezvous/pair/")
    of_root, of_alice = ({view: texts[user] for view, texts in views(lease).items()} for user in (0, 1))

    def signed_in(user: str, password: str) -> list[Page]:
        pages = [open_page(own.endpoint), open_page(cluster.tls_urls[0], width=390)]
        for page in pages:
            sign_in(page, user, password)
            expect(page.get_by_role("button", name="Sign out")).to_be_visible()
        return pages

    with (
        BlockingClient(cluster.endpoints, user="root", password="secret", timeout=30) as client,
        recipes_in_use(client, "app/"),
    ):
        pages = signed_in("alice", "wonder")
        for page in visit(pages, "restricted", of_alice):
            expect(page.locator("[role=alert] .notice.bad")).to_have_count(0, timeout=PATIENCE_MS)
            assert not re.search("greeting|llama-70b", page.locator("main").inner_text())
        for page in pages:
            page.close()

        pages = signed_in("root", "secret")
        for page in visit(pages, "healthy", of_root):
            expect(page.locator(".stale")).to_have_count(0, timeout=PATIENCE_MS)

        with without_quorum(cluster):
            check_without_quorum(pages, of_root)
            check_writes_without_quorum(pages[0], open_page(own.endpoint))
        check_recovery(pages)
    check_with_dead_member(own, pages, of_root)


@contextmanager
def without_quorum(cluster: ClusterWithTls) -> Iterator[None]:
    for node in cluster.nodes[1:]:
        node.kill()
    try:
        yield
    finally:  # the recipes need a quorum to end
        for node in cluster.nodes[1:]:
            node.start()


def check_without_quorum(pages: list[Page], texts: dict[str, str]) -> None:
    for page in pages:
        expect(page.locator(".node-status")).to_contain_text("No leader", timeout=PATIENCE_MS)
    unmeasured = {view: "cannot be measured" for view in texts if view.startswith("space")}
    for page in visit(pages, "no-quorum", texts | unmeasured | {"clients": "needs a quorum"}):
        expect_stale(page, "No quorum")
        expect(page.get_by_role("alert").first).to_contain_text(re.compile(r"at least \d.* old"))
        expect(page.get_by_role("alert").first.get_by_role("link")).to_have_count(0)


def check_writes_without_quorum(page: Page, signed_out: Page) -> None:
    page.goto(f"{page.url.partition('#')[0]}#/{KEY}")
    expect(page.locator("#value")).to_have_value("0.0003")
    page.locator("#value").fill("1")
    page.get_by_role("button", name="Save").click()
    expect(page.locator(".view")).to_contain_text("Nothing was written. There is no quorum")
    page.screenshot(path=PICTURES / "saving-without-quorum.png")
    page.get_by_role("button", name="Discard changes").click()
    sign_in(signed_out, "root", "secret")
    expect(signed_out.get_by_role("alert")).to_contain_text("There is no quorum")


def check_recovery(pages: list[Page]) -> None:
    for page in pages:
        page.get_by_role("link", name="Cluster", exact=True).click()
        expect(page.locator(".figures")).to_contain_text("3 of 3 respond", timeout=PATIENCE_MS)
        expect(page.locator(".stale")).to_have_count(0, timeout=PATIENCE_MS)


def check_with_dead_member(own: ServerNode, pages: list[Page], texts: dict[str, str]) -> None:
    own.kill()
    for number, page in enumerate(pages):
        expect_stale(page, f"{own.name} does not respond")
        expect(page.get_by_role("status", name="State of the cluster")).to_contain_text("unknown")
        assert not re.search(r"of 3 respond|Leader node", page.locator("main").inner_text())
        page.screenshot(path=PICTURES / f"just-dead-{number}.png", full_page=True)
    for page in visit(pages, "dead", dict.fromkeys(texts, "") | {KEY: "unknown"}):
        expect_stale(page, f"{own.name} does not respond")
        assert "not there" not in page.locator("main").inner_text()


def test_events_and_rounds_are_right_after_a_restart(open_page: OpenPage, raftkv_node: RaftkvCluster) -> None:
    (node,) = raftkv_node.nodes
    gateway = Gateway(node.endpoint)
    page = open_page(node.endpoint, "events")
    events = page.get_by_role("table", name="Events").locator("tbody tr")
    expect(events.first).to_contain_text("leads in term")
    token = [join(gateway, "pair", name, PAIR) for name in ("a", "b")][-1]["token"]
    gateway.post(
        "/v3/rendezvous/report", {"job": "pair", "token": token, "node": "b", "kind": "FAILURE", "reason": "no memory"}
    )
    for name in ("a", "b"):
        join(gateway, "pair", name, PAIR, after_token=token, local_world_size=2)
    expect(events.first).to_contain_text("round 2 formed")
    node.process.end()
    node.start()
    raftkv_node.wait_ready()
    join(gateway, "later", "a", PAIR)  # its event has a number that the page has seen before
    raftkv_node.wait_until(lambda: gateway.ask("events?kind=leader")["events"])
    subjects = [each["subject"] for each in gateway.ask("events")["events"]]
    expect(events.locator("td:nth-child(4)")).to_have_text(subjects, timeout=PATIENCE_MS)
    page.goto(f"http://{node.endpoint}/ui/#/job?name=pair")
    (ended,) = gateway.post("/v3/rendezvous/history", {"job": "pair"})["rounds"]
    expect(page.get_by_role("table", name="Rounds of the job")).to_contain_text(ended["reason"])
