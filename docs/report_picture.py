"""Draws docs/pictures/linearizability.svg from the report of the guide's program: `.venv/bin/python -m docs.report_picture`."""

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from playwright.sync_api import sync_playwright

from docs.dashboard_picture import OFFLINE, TO_SVG

PREPARE = """() => {
  const svg = document.querySelector("svg"), box = svg.getBoundingClientRect();
  svg.setAttribute("viewBox", `0 0 ${box.width} ${box.height}`);
  for (const title of svg.querySelectorAll("title")) title.remove();
  for (const text of svg.querySelectorAll("text")) text.style.font = getComputedStyle(text).font;
  document.documentElement.style.cssText = "background: white; height: 100%";
}"""
"""Adds what TO_SVG expects of a page."""


def main() -> None:
    """Runs the first program of the guide."""
    docs = Path(__file__).parent
    program = (docs / "applications/linearizability.md").read_text().partition("```python\n")[2].partition("```")[0]
    with tempfile.TemporaryDirectory() as folder, sync_playwright() as playwright:
        subprocess.run([sys.executable, "-"], input=program, text=True, cwd=folder, check=True)
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--disable-gpu", *OFFLINE])
        page = browser.new_page(viewport={"width": 1230, "height": 700})
        page.goto(Path(folder, "report.html").as_uri())
        page.add_style_tag(content=".steps { max-height: none; }")
        page.set_viewport_size({"width": 1230, "height": int(page.evaluate("document.body.offsetHeight")) + 30})
        page.evaluate(PREPARE)
        (docs / "pictures/linearizability.svg").write_text(page.evaluate(TO_SVG))


if __name__ == "__main__":
    main()
