"""The search of the manual's site."""

import subprocess
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from playwright.sync_api import expect

pytestmark = [pytest.mark.exhaustive, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    folder = tmp_path_factory.mktemp("site")
    subprocess.run([sys.executable, "-m", "mkdocs", "build", "--site-dir", folder], cwd=Path(__file__).parents[3], check=True)
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=folder)) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


@pytest.mark.parametrize(
    ("query", "text"),
    [
        ("--quota-backend-bytes", "quota-backend-bytes"),
        ("--rdzv-backend=raftkv", "rdzv-backend"),
        ("hand-over --force", "--force"),
        ("who holds a lock", "Find out who holds a lock"),
        ("force release a lock", "Force the release of a lock"),
        ("read-write lock", "Semaphores and read-write locks"),
    ],
)
def test_one_of_the_first_three_pages_has_the_answer(browser, site, query, text):
    with browser.new_page() as page:
        page.goto(site)
        page.get_by_role("textbox", name="Search").fill(query)
        page.keyboard.press("End")
        expect(page.locator(".md-search-result__item:nth-child(-n+3)", has_text=text).first).to_be_visible(timeout=60_000)
