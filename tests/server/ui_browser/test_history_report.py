"""The report of the linearizability checker in Chromium."""

from contextlib import suppress

import pytest

from raftkv_jepsen.testing import Recorder, check_history, write_report

MARKUP = '</title></script><img id="x">'
IS_UNCOVERED = """(element) => {
  const box = element.getBoundingClientRect();
  return element.contains(document.elementFromPoint(box.x + box.width / 2, box.y + box.height / 2));
}"""
LABELS_FIT = "(bars) => bars.every((bar) => bar.lastChild.getBBox().width <= bar.querySelector('rect').getBBox().width)"


@pytest.mark.parametrize("count", [10, pytest.param(10_000, marks=pytest.mark.exhaustive)])
def test_the_report_opens_at_the_violation_and_shows_markup_as_text(browser, tmp_path, count):
    recorder = Recorder()
    with suppress(OSError), recorder.call("write", MARKUP, key=MARKUP, no_effect=OSError):
        raise OSError(MARKUP)
    for number in range(count - 2):
        with recorder.call("write", f"{MARKUP}{number}", key=MARKUP):
            pass
    with recorder.call("read", key=MARKUP) as call:
        call.result = MARKUP
    write_report(check_history(recorder.history(), "register"), tmp_path / "report.html", title=f"{MARKUP}\ud800")
    with browser.new_context(viewport={"width": 1280, "height": 860}) as context:
        page = context.new_page()
        page.goto((tmp_path / "report.html").as_uri())
        assert page.locator(".focus").evaluate(IS_UNCOVERED)
        assert page.locator(".impossible").evaluate(IS_UNCOVERED)
        assert page.locator("g").evaluate_all(LABELS_FIT)
        page.locator("rect.done").first.click()
        assert "state before" in page.inner_text("#details")
        assert page.locator("tr.selected").evaluate(IS_UNCOVERED)
        assert page.locator("img").count() == 0


def test_the_names_of_a_directorys_processes_are_not_clipped(browser, tmp_path):
    recorder = Recorder(tmp_path / "run")
    with recorder.call("read") as call:
        call.result = 1
    write_report(check_history(recorder.history(), "register"), tmp_path / "report.html")
    with browser.new_context(viewport={"width": 1280, "height": 860}) as context:
        page = context.new_page()
        page.goto((tmp_path / "report.html").as_uri())
        assert page.locator(".rows .name").evaluate("(name) => name.scrollWidth <= name.clientWidth")
        assert page.locator(".focus").evaluate(IS_UNCOVERED)
