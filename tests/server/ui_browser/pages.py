"""The views of the dashboard, and what tests do on them."""

from playwright.sync_api import Page

from tests.server.ui_browser.gateway import for_url

VIEWS = {
    "cluster": "fsync p99",
    "keys": "greeting",
    f"keys?key={for_url('greeting')}": "Changed at revision",
    f"keys?key={for_url('app/secret')}": "48 B",
    "leases": "Remaining",
    "locks": "checkpoint-writer",
    f"lock?name={for_url('checkpoint-writer/')}": "holds",
    "jobs": "llama-70b",
    "job?name=mnist": "weights-are-there",
    "machines": "gpu-3 failed: CUDA error",
    "quorums": "mnist",
    "quorum?name=mnist": "http://left:1",
    "space": "runs/",
    "clients": "127.0.0.1:",
    "events": "leads in term",
}
TOO_WIDE = """[...document.querySelectorAll('.scroll, html')].filter((one) => one.scrollWidth > one.clientWidth)
    .map((one) => `${one.ariaLabel}: ${one.scrollWidth} of ${one.clientWidth}`)"""


def sign_in(page: Page, user: str, password: str) -> None:
    page.get_by_label("User").fill(user)
    page.get_by_label("Password").fill(password)
    page.keyboard.press("Enter")
