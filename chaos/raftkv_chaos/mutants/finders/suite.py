"""Runs the test suite as a finder, for bugs that need no random search. Its only seed is 0."""

import pytest


class _Failures:
    """Records the first failed test."""

    def __init__(self) -> None:
        self.first = ""

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed and not self.first:
            self.first = report.nodeid

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed and not self.first:
            self.first = f"{report.nodeid} (cannot be imported)"


def find(path: str, seed: int) -> None:  # noqa: ARG001 (a finder takes a seed)
    """Runs the tests of a file or folder up to the first failure."""
    failures = _Failures()
    arguments = ["-q", "-x", "-p", "no:cacheprovider", "-p", "no:xdist", "--no-header", "--tb=no", path]
    arguments.append("--assert=plain")  # to rewrite assertions, pytest would import its plugin raftkv without the planted bug
    try:
        status = pytest.main(arguments, plugins=[failures])
    except (pytest.PytestUnraisableExceptionWarning, ExceptionGroup):  # also for sockets that a failed test left open
        if not failures.first:
            raise
        status = pytest.ExitCode.TESTS_FAILED
    assert status == pytest.ExitCode.OK, failures.first or f"pytest exited with {status}"
