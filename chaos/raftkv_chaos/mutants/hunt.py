"""The worker process. It reads hunts as lines of JSON, and answers each with a line that has its result.

Each hunt runs in a forked child, which plants the bug and then imports raftkv. The worker itself imports only other projects'
libraries, because they take most of the time of a short hunt.

A seed that does not finish in time is a find, too. An edit that does not fit the source, or that uses an undefined name, is not:
then the edit is out of date.
"""

import json
import os
import select
import signal
import sys
import time
import traceback
from dataclasses import asdict, dataclass
from importlib import import_module
from pathlib import Path

import psutil

from raftkv_chaos.mutants.finders import FailedTestError, finder
from raftkv_chaos.mutants.mutant import Edit, StaleEditError
from raftkv_chaos.mutants.planting import pass_to_children, plant

ROOT = Path(__file__).parents[3]
LIBRARIES = ("pytest", "pytest_asyncio", "hypothesis.strategies", "grpc.aio", "google.protobuf.json_format", "rocksdict")
MAX_TEXT_LENGTH = 160
OUTDATED_EDIT_ERRORS = (StaleEditError, NameError, ImportError, SyntaxError)
"""Errors of an outdated edit, not of a bug."""
IDLE_S = 150.0
"""A child that sleeps for so long is considered hung. Longer than pytest's timeout, which names the test."""


@dataclass(frozen=True, slots=True)
class Hunt:
    """One finder, which tries one seed after the other until it finds the bug."""

    edits: tuple[Edit, ...]
    """Empty for the unchanged source."""
    finder: str
    first_seed: int
    seeds: int
    seed_s: float
    total_s: float
    """Both are processor time, which does not depend on other processes."""


@dataclass(frozen=True, slots=True)
class HuntResult:
    """The end of a hunt. If `what` is not empty, the last seed that was tried has failed."""

    seeds: int
    seconds: float
    what: str = ""
    test: str = ""
    """The test function that failed, if the finder runs tests."""
    outdated: bool = False


class SeedTimeoutError(AssertionError):
    """A seed has reached its time limit."""


def main() -> None:
    """Serves hunts until the input ends."""
    sys.path.insert(0, str(ROOT))
    os.chdir(ROOT)
    for library in LIBRARIES:
        import_module(library)
    for line in sys.stdin:
        fields = json.loads(line)
        print(_in_child(Hunt(**fields | {"edits": tuple(Edit(**edit) for edit in fields["edits"])})), flush=True)  # noqa: T201 (the protocol)


def _in_child(hunt: Hunt) -> str:
    reading, writing = os.pipe()
    if (child := os.fork()) == 0:
        try:
            for descriptor in range(3):
                os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
            os.write(writing, json.dumps(asdict(_hunt(hunt))).encode())
        finally:
            os._exit(0)  # tasks and threads of the mutant must not delay the exit
    os.close(writing)
    result = os.read(reading, 1 << 16).decode() if _responds(child, reading, 2 * (hunt.total_s + hunt.seed_s)) else ""
    os.close(reading)
    os.kill(child, signal.SIGKILL)
    used_s = os.wait4(child, 0)[2].ru_utime
    return result or json.dumps(asdict(HuntResult(1, used_s, "the process has died, or hangs and cannot be interrupted")))


def _responds(child: int, pipe: int, limit_s: float) -> bool:
    """Waits while the child uses the processor or waits for it, because the machine may be busy."""
    process, before_s = psutil.Process(child), 0.0
    while not select.select([pipe], [], [], IDLE_S)[0]:
        used_s = process.cpu_times().user
        if used_s > limit_s or (process.status() != psutil.STATUS_RUNNING and used_s < before_s + 1):
            return False
        before_s = used_s
    return True


def _hunt(hunt: Hunt) -> HuntResult:
    plant(hunt.edits)
    pass_to_children(hunt.edits)  # also none, because a test must not pass only for want of the hook
    signal.signal(signal.SIGPROF, _on_timeout)
    tried = 0
    try:
        while tried < hunt.seeds and time.process_time() < hunt.total_s:
            tried += 1
            # The signal is repeated, because the code under test may catch the exception.
            signal.setitimer(signal.ITIMER_PROF, hunt.seed_s, 1.0)
            finder(hunt.finder)(hunt.first_seed + tried - 1)
    except BaseException as error:  # noqa: BLE001 (every exception is a find)
        signal.setitimer(signal.ITIMER_PROF, 0)
        return _failure(tried, error)
    return HuntResult(tried, time.process_time())


def _on_timeout(_signal: int, _frame: object) -> None:
    raise SeedTimeoutError("timed out")


def _failure(tried: int, error: BaseException) -> HuntResult:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    frame = traceback.extract_tb(error.__traceback__)[-1]
    what = next(iter(str(error).splitlines()), "")
    if not (what and isinstance(error, AssertionError)):
        what = f"{Path(frame.filename).stem}.{frame.name} {type(error).__name__}: {what or frame.line}"
    # An attribute of None may be missing because of the planted bug.
    outdated = isinstance(error, OUTDATED_EDIT_ERRORS) or (isinstance(error, AttributeError) and error.obj is not None)
    test = error.test if isinstance(error, FailedTestError) else ""
    return HuntResult(tried, time.process_time(), what[:MAX_TEXT_LENGTH], test, outdated or "NameError" in what)


if __name__ == "__main__":
    main()
