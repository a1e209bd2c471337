"""The dashboard below a path of a real nginx with its default settings."""

import pytest
from playwright.sync_api import expect

from raftkv.client import BlockingClient
from tests.harness.nginx import nginx
from tests.server.ui_browser.conftest import PICTURES
from tests.server.ui_browser.gateway import for_url


@pytest.fixture
def proxy(furnished, tmp_path):
    node = furnished.endpoints[0]
    locations = f"""
        location /kv/ {{ proxy_pass http://{node}/; }}
        location /broken/ {{ proxy_pass http://{node}/; }}
        location /broken/ui/api/live {{ return 500; }}
    """
    with nginx(tmp_path, locations) as endpoint:
        yield endpoint


def test_key_is_read_followed_and_written(furnished, open_page, proxy):
    with BlockingClient(furnished.endpoints) as client:
        client.put("proxied", "first")
        page = open_page(f"{proxy}/kv", f"keys?key={for_url('proxied')}")
        value = page.get_by_role("textbox", name="Value")
        expect(value).to_have_value("first")
        client.put("proxied", "second")
        expect(value).to_have_value("second")
        value.fill("third")
        page.get_by_role("button", name="Save").click()
        furnished.wait_until(lambda: client.get("proxied").value == b"third", timeout_s=20)
        client.delete("proxied")


def test_page_without_data_claims_nothing_and_tries_again(open_page, proxy):
    page = open_page(f"{proxy}/broken")
    expect(page.get_by_text("Reconnecting")).to_be_visible()
    expect(page.get_by_text("No alarms")).to_be_hidden()
    page.screenshot(path=PICTURES / "without-data.png")
    page = open_page(f"{proxy}/kv")
    expect(page.get_by_text("No alarms")).to_be_visible()
