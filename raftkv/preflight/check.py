"""The interface of checks, and `run_checks`, which runs them concurrently.

A check has a name, a timeout, and a blocking function that runs on a thread of its own.
"""

import asyncio
import threading
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Protocol

DEFAULT_TIMEOUT_S = 60.0
GRACE_S = 5.0
"""Checks enforce their own timeouts.

A check that is stuck in the kernel, such as on a dead file server, is abandoned after this extra time.
"""


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of one check."""

    check: str
    passed: bool
    text: str
    """One line: the reason of a failure, or the measured values."""
    seconds: float = 0.0
    output: str = ""
    """The end of a command's output."""


Finding = CheckResult
"""The name of earlier versions."""


class Check(Protocol):
    """A check of this machine."""

    @property
    def name(self) -> str:
        """The name, as in its specification: `gpu:8`."""
        ...

    @property
    def timeout_s(self) -> float:
        """The timeout in seconds. A check that takes longer has failed."""
        ...

    def run(self) -> CheckResult:
        """Runs the check; may block. Returns problems of the machine as a result, and raises only on bugs."""
        ...


async def run_checks(checks: Sequence[Check], *, grace_s: float = GRACE_S) -> list[CheckResult]:
    """Returns the results in the order of the checks."""
    async with asyncio.TaskGroup() as tasks:
        running = [tasks.create_task(_run(check, grace_s)) for check in checks]
    return [task.result() for task in running]


def failures(results: Sequence[CheckResult] = ()) -> list[str]:
    """Returns one line for each failed check."""
    return [f"{result.check}: {result.text}" for result in results if not result.passed]


async def _run(check: Check, grace_s: float) -> CheckResult:
    loop = asyncio.get_running_loop()
    begun = loop.time()
    finished: asyncio.Future[CheckResult] = loop.create_future()

    def set_result(result: CheckResult) -> None:
        if not finished.done():
            finished.set_result(result)

    def run_check() -> None:
        try:
            result = check.run()
        except Exception as error:  # noqa: BLE001 - otherwise the caller would wait, and report a timeout
            result = CheckResult(check.name, passed=False, text=f"{type(error).__name__}: {error}")
        if not loop.is_closed():
            loop.call_soon_threadsafe(set_result, result)

    # A daemon thread, not one of the loop's executor: the process waits for those at exit, and this one may be stuck.
    threading.Thread(target=run_check, name=check.name, daemon=True).start()
    try:
        async with asyncio.timeout(check.timeout_s + grace_s):
            result = await finished
    except TimeoutError:
        result = CheckResult(check.name, passed=False, text=f"took longer than {check.timeout_s:g} s")
    return replace(result, seconds=loop.time() - begun)
