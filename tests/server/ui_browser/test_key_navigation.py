"""The tree of keys, the browser's history, and links."""

from playwright.sync_api import expect

from tests.harness.raftkv import RaftkvCluster
from tests.server.ui_browser.conftest import PICTURES, OpenPage
from tests.server.ui_browser.gateway import Gateway, b64, for_url


def test_a_folder_shows_its_current_keys(open_page: OpenPage, furnished: RaftkvCluster, gateway: Gateway) -> None:
    gateway.put_all(["edited/reopened/folder/old", *(f"edited/reopened/long/{number:03d}" for number in range(520))])
    page = open_page(furnished.endpoints[0], f"keys?prefix={for_url('edited/reopened/')}")
    tree = page.get_by_role("region", name="Tree of keys")
    folder, links = tree.get_by_role("button", name="folder/"), tree.locator("a .name")
    folder.click()
    expect(links).to_have_text(["old"])
    folder.click()
    gateway.post("/v3/kv/deleterange", {"key": b64("edited/reopened/folder/old")})
    gateway.put_all(["edited/reopened/folder/a", "edited/reopened/folder/b"])
    expect(folder).to_contain_text("2")
    folder.click()
    expect(links).to_have_text(["a", "b"])
    tree.get_by_role("button", name="long/").click()
    for shown in range(102, 502, 100):
        expect(links).to_have_count(shown)
        tree.get_by_text("Show more").click()
    expect(links).to_have_count(502)
    gateway.put("edited/reopened/long/000", "12345")
    expect(tree.locator("a").nth(2)).to_contain_text("5 B")
    expect(links).to_have_count(502)


def test_back_and_reload_keep_the_key_and_its_tab(open_page: OpenPage, furnished: RaftkvCluster) -> None:
    page = open_page(furnished.endpoints[0], f"keys?prefix={for_url('app/config/')}", width=390)
    page.get_by_role("link", name="rate").click()
    expect(page.locator("#value")).to_be_in_viewport()
    page.screenshot(path=PICTURES / "tapped-key.png")
    page.get_by_role("tab", name="History").click()
    page.get_by_role("link", name="model").click()
    expect(page.get_by_role("heading", name="app/config/model")).to_be_visible()
    page.go_back()
    for _ in range(2):
        expect(page.get_by_role("table", name="Versions of the key")).to_contain_text("0.0003")
        expect(page.locator(".tree [aria-current]")).to_contain_text("rate")
        page.reload()


def test_an_edit_is_dropped_only_with_consent(open_page: OpenPage, furnished: RaftkvCluster) -> None:
    page = open_page(furnished.endpoints[0], f"keys?prefix={for_url('app/config/')}")
    page.get_by_role("link", name="rate").click()
    value, dialog = page.locator("#value"), page.get_by_role("dialog")
    expect(value).to_have_value("0.0003")
    value.fill("mine")
    address = page.url
    for leave in (page.get_by_role("link", name="model").click, page.go_back, page.get_by_role("button", name="New key").click):
        leave()
        dialog.get_by_role("button", name="Cancel").click()
        expect(page).to_have_url(address)
        expect(value).to_have_value("mine")
    with page.expect_event("dialog") as asked:
        page.evaluate("setTimeout(() => location.reload())")
    asked.value.dismiss()
    page.get_by_role("link", name="Leases").click()
    dialog.get_by_role("button", name="Discard").click()
    expect(page.get_by_role("heading", level=1)).to_have_text("Leases")


def test_a_name_opens_its_key_and_a_part_finds_it(open_page: OpenPage, furnished: RaftkvCluster) -> None:
    page = open_page(furnished.endpoints[0], "keys")
    field = page.get_by_label("Go to a prefix")
    field.fill("runs/2026/run-118")
    field.press("Enter")
    expect(page.locator("#value")).to_have_value("x" * 118)
    chosen = page.locator(".tree [aria-current]")
    expect(chosen).to_contain_text("run-118")  # beyond the first page of its folder
    expect(chosen).to_be_in_viewport()
    field.fill("fig/mod")
    field.press("Enter")
    page.get_by_role("link", name="app/config/model").click()
    expect(chosen).to_contain_text("model")
    page.screenshot(path=PICTURES / "found-key.png")


def test_a_cut_off_link_gives_a_message_and_the_menu(open_page: OpenPage, furnished: RaftkvCluster) -> None:
    page = open_page(furnished.endpoints[0], "keys?key=Z3JlZ")
    for link in ("lock?name=Y", "ke", "leases?offset=x", "keys?prefix=%"):
        expect(page.get_by_text("This link is incomplete")).to_be_visible()
        page.get_by_role("link", name="Events").click()
        expect(page.get_by_text("This link is incomplete")).to_have_count(0)
        page.goto(f"http://{furnished.endpoints[0]}/ui/#/{link}")
    expect(page.get_by_text("This link is incomplete")).to_be_visible()
