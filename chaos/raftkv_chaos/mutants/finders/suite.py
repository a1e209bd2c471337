"""Runs the test suite as a finder, for bugs that need no random search. Its only seed is 0."""

import re

import pytest
from hypothesis import Phase, settings

from raftkv_chaos.mutants.finders import FailedTestError

TIMEOUT_S = 30
"""Shorter than that of the suite, because many bugs make a test wait for ever."""
TEMPORARY_FOLDER = re.compile(r"/\S*/pytest-\d+/[^/\s]+/")
"""It differs between machines, so the record omits it."""


class _Failures:
    """Records the first failed test."""

    first: FailedTestError | None = None

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed and self.first is None:
            crash = getattr(report.longrepr, "reprcrash", None)
            self.first = FailedTestError(report.nodeid, TEMPORARY_FOLDER.sub("", crash.message) if crash else "")


def find(path: str, seed: int) -> None:  # noqa: ARG001 (a finder takes a seed)
    """Runs the tests of a folder, a file or a function up to the first failure."""
    # The tests' profile inherits from this one. Shrinking takes a minute, and a database would keep the mutant's examples.
    settings.register_profile("mutants", phases=(Phase.explicit, Phase.generate), database=None, derandomize=True)
    settings.load_profile("mutants")
    failures = _Failures()
    arguments = [
        "-q",
        "-x",
        "-p",
        "no:cacheprovider",
        "-p",
        "no:xdist",
        "--no-header",
        "--tb=no",
        f"--timeout={TIMEOUT_S}",
        path,
    ]
    arguments.append("--assert=plain")  # to rewrite assertions, pytest would import its plugin raftkv without the planted bug
    try:
        status = pytest.main(arguments, plugins=[failures])
    except pytest.PytestUnraisableExceptionWarning, ExceptionGroup:  # also for sockets that a failed test left open
        if failures.first is None:
            raise
        status = pytest.ExitCode.TESTS_FAILED
    if failures.first is not None:
        raise failures.first
    assert status == pytest.ExitCode.OK, f"pytest exited with {status}"
