"""Runs many cases on a concurrent.futures.Executor, in processes here or on other machines."""

import importlib
from collections.abc import Callable, Generator, Iterable
from concurrent.futures import FIRST_COMPLETED, Executor, Future, wait
from itertools import islice
from typing import Any

from raftkv_chaos.sim.case import Case
from raftkv_chaos.sim.run import SeedResult
from raftkv_jepsen.workers import worker_pool

SUBMITTED_PER_JOB = 4
"""Cases that the executor has at a time, for each job, so that no process waits for work."""
CONNECT_TIMEOUT_S = 10


class ExecutorError(Exception):
    """The executor cannot be created."""


def make_executor(address: str, jobs: int) -> Executor:
    """Creates an executor. An empty address means processes on this machine; otherwise `dask://host:port`, or `module:factory`
    for any other Executor.

    Raises:
        ExecutorError: it cannot be created.
    """
    if not address:
        return worker_pool(jobs, "spawn")
    module_name, separator, name = address.partition("://" if address.startswith("dask://") else ":")
    try:
        executor = _dask(name) if module_name == "dask" else getattr(importlib.import_module(module_name), name)()
    except (ImportError, AttributeError, ValueError, OSError, TypeError) as error:
        raise ExecutorError(f"{address}: {error}") from error
    if not separator or not isinstance(executor, Executor):
        raise ExecutorError(f"{address}: is not a concurrent.futures.Executor")
    return executor


def _dask(address: str) -> Any:
    try:
        distributed: Any = importlib.import_module("distributed")
    except ImportError as error:
        raise ExecutorError(f"dask://{address} needs the package distributed: pip install distributed") from error
    return distributed.Client(f"tcp://{address}", timeout=CONNECT_TIMEOUT_S).get_executor()


def run_case(case: Case) -> SeedResult:
    """Runs a case. A function of the module, so that executors can pickle it."""
    return case.run()


def run_cases(
    cases: Iterable[Case], executor: Executor, jobs: int, run: Callable[[Case], SeedResult] = run_case
) -> Generator[tuple[Case, SeedResult]]:
    """Returns each case with its result, in the order of completion."""
    remaining = iter(cases)
    running: dict[Future[SeedResult], Case] = {
        executor.submit(run, case): case for case in islice(remaining, jobs * SUBMITTED_PER_JOB)
    }
    try:
        while running:
            done, _ = wait(running, return_when=FIRST_COMPLETED)
            for future in sorted(done, key=lambda each: running[each].seed):
                yield running.pop(future), future.result()
            running.update({executor.submit(run, case): case for case in islice(remaining, len(done))})
    finally:
        for future in running:
            future.cancel()
