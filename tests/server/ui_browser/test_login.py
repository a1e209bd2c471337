"""The page while authentication is on."""

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.harness.raftkv import RaftkvCluster
from tests.server.ui_browser.accessibility import findings
from tests.server.ui_browser.conftest import PICTURES, OpenPage
from tests.server.ui_browser.gateway import Gateway, b64, for_url
from tests.server.ui_browser.pages import sign_in
from tests.server.ui_browser.seeds import enable_auth


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RaftkvCluster]:
    """A node on which root may do everything, and alice what she needs."""
    with RaftkvCluster(tmp_path_factory.mktemp("guarded"), options={"bcrypt-cost": "4"}) as cluster:
        gateway = Gateway(cluster.endpoints[0])
        gateway.put("jobs/1", "hers")
        gateway.put("other", "not hers")
        enable_auth(gateway, "jobs/")
        yield cluster


def test_nobody_sees_anything_before_signing_in(open_page: OpenPage, guarded: RaftkvCluster) -> None:
    page = open_page(guarded.endpoints[0], "keys")
    expect(page.get_by_role("heading", name="Sign in")).to_be_visible()
    assert findings(page) == []
    page.screenshot(path=PICTURES / "login.png")
    sign_in(page, "root", "wrong")
    expect(page.get_by_role("alert")).to_have_text("Wrong user name or password.")
    sent: list[str] = []
    page.on("request", lambda request: sent.append(request.url))
    sign_in(page, "root", "secret")
    expect(page.get_by_role("link", name="other")).to_be_visible()  # where the address led
    token = page.evaluate("sessionStorage.getItem('raftkv.token')")
    assert token
    assert not [url for url in [page.url, *sent] if token in url]
    assert page.context.cookies() == []
    page.reload()
    expect(page.get_by_role("link", name="other")).to_be_visible()
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_role("heading", name="Sign in")).to_be_visible()
    assert page.evaluate("sessionStorage.getItem('raftkv.token')") is None


def test_a_user_sees_what_it_may_and_is_told_what_it_may_not(open_page: OpenPage, guarded: RaftkvCluster) -> None:
    page = open_page(guarded.endpoints[0], "keys")
    sign_in(page, "alice", "wonder")
    expect(page.get_by_role("link", name="jobs/…")).to_be_visible()
    expect(page.locator(".notice.bad")).to_have_count(0)
    page.get_by_role("link", name="jobs/…").click()
    page.get_by_role("link", name=re.compile("^1 ")).click()
    expect(page.locator("#value")).to_have_value("hers")
    page.locator("#value").fill("changed")
    page.get_by_role("button", name="Save").click()
    expect(page.get_by_text("You may not write this key.")).to_be_visible()
    page.get_by_role("button", name="Discard changes").click()
    page.goto(f"http://{guarded.endpoints[0]}/ui/#/keys?key={for_url('other')}")
    expect(page.get_by_text("You may not read this key.")).to_be_visible()
    expect(page.locator("#value")).to_have_count(0)  # an empty editor would look like an empty value
    page.goto(f"http://{guarded.endpoints[0]}/ui/#/cluster")
    expect(page.get_by_role("rowheader", name="node1").first).to_be_visible()


def test_a_session_that_ends_asks_again_and_goes_on_there(open_page: OpenPage, guarded: RaftkvCluster) -> None:
    page = open_page(guarded.endpoints[0], "leases")
    sign_in(page, "alice", "wonder")
    expect(page.get_by_role("heading", name="Leases", level=1)).to_be_visible()
    root = Gateway(
        guarded.endpoints[0],
        page.request.post(
            f"http://{guarded.endpoints[0]}/v3/auth/authenticate", data={"name": "root", "password": "secret"}
        ).json()["token"],
    )
    root.post("/v3/auth/user/changepw", {"name": "alice", "password": "wonder2"})
    expect(page.get_by_text("Your session has ended.")).to_be_visible()
    sign_in(page, "alice", "wonder2")
    expect(page.get_by_role("heading", name="Leases", level=1)).to_be_visible()
    root.post("/v3/auth/user/changepw", {"name": "alice", "password": "wonder"})


def test_signing_out_on_a_phone_ends_the_session(open_page: OpenPage, guarded: RaftkvCluster) -> None:
    page = open_page(guarded.endpoints[0], "leases", width=390)
    sign_in(page, "alice", "wonder")
    page.get_by_role("link", name="Locks").click()
    expect(page.get_by_text("alice")).to_be_visible()
    old = Gateway(guarded.endpoints[0], page.evaluate("sessionStorage.getItem('raftkv.token')"))
    other = old.signed_in("alice", "wonder")
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_role("heading", name="Sign in")).to_be_visible()
    assert old.post("/v3/kv/range", {"key": b64("jobs/1")}).get("message") == "etcdserver: invalid auth token"
    assert other.get("jobs/1") == b"hers"
    page.go_back()
    sign_in(page, "alice", "wonder")
    expect(page.get_by_role("heading", name="Leases", level=1)).to_be_visible()


def test_signing_out_says_that_a_signed_token_stays_valid(
    open_page: OpenPage, start_cluster: Callable[..., RaftkvCluster], tmp_path: Path
) -> None:
    (tmp_path / "key").write_text("k" * 64)
    options = {"bcrypt-cost": "4", "auth-token": f"jwt,sign-method=HS256,priv-key={tmp_path / 'key'}"}
    (endpoint,) = start_cluster(RaftkvCluster, options=options).endpoints
    enable_auth(Gateway(endpoint))
    page = open_page(endpoint)
    sign_in(page, "alice", "wonder")
    page.get_by_role("button", name="Sign out").click()
    expect(page.get_by_role("alert")).to_contain_text("signed tokens, so your token stays valid until it expires")


def test_the_prefixes_follow_the_permissions(open_page: OpenPage, guarded: RaftkvCluster) -> None:
    root = Gateway(guarded.endpoints[0]).signed_in("root", "secret")
    keys = {"key": b64("lent/"), "range_end": b64("lent0")}
    root.put("lent/thing", "v")
    root.post("/v3/auth/role/grant", {"name": "trainers", "perm": {"permType": "READ", **keys}})
    page = open_page(guarded.endpoints[0], f"keys?key={for_url('lent/thing')}")
    sign_in(page, "alice", "wonder")
    tree = page.get_by_role("region", name="Tree of keys")
    expect(page.get_by_role("link", name="lent/…")).to_be_visible()
    expect(tree.locator("[aria-current]")).to_contain_text("thing")
    root.post("/v3/auth/role/revoke", {"role": "trainers", **keys})
    expect(page.get_by_role("link", name="lent/…")).to_have_count(0)
    expect(tree.get_by_role("link")).to_have_count(0)
    expect(page.get_by_role("link", name="jobs/…")).to_be_visible()


def test_an_edit_is_kept_when_the_session_expires(open_page: OpenPage, guarded: RaftkvCluster) -> None:
    page = open_page(guarded.endpoints[0], f"keys?key={for_url('jobs/1')}")
    sign_in(page, "alice", "wonder")
    expect(page.locator("#value")).to_have_value("hers")
    page.locator("#value").fill("half typed")
    root = Gateway(guarded.endpoints[0]).signed_in("root", "secret")
    root.post("/v3/auth/user/changepw", {"name": "alice", "password": "wonder"})
    expect(page.get_by_text("Your session has ended.")).to_be_visible()
    sign_in(page, "alice", "wonder")
    expect(page.locator("#value")).to_have_value("half typed")
