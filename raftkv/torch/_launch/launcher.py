"""Finds torch's agent, its program, and which worker failed. torch passes none of these to a rendezvous handler.

The agent is a local variable of the frames that call the handler, so it is read from there.
"""

import os
import signal
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import FrameType
from typing import NamedTuple

import torch
from torch.distributed.elastic.agent.server.api import SimpleElasticAgent
from torch.distributed.elastic.multiprocessing.errors import ProcessFailure

from raftkv.clock import unix_time

TORCHRUN = str(Path(torch.__file__).with_name("distributed") / "run.py")
POLL_S = 0.1
"""A process that leaves no error file has ended up to so much earlier than its agent noticed."""
SIGNAL_LEAD_S = 1.0
"""A worker that a signal killed counts as earlier by this: the exceptions of the others, which lost their connections to it, are
written down before the agent notices its death.
"""
MAX_LINE = 300


class WorkerFailure(NamedTuple):
    """The first failure of a node's workers."""

    text: str
    """`rank 3 on gpu-7, exit code 1: ValueError: no data`."""
    at_ms: int
    """Since 1970; orders the failures of several nodes."""


def first_failure(failures: Mapping[int, ProcessFailure], host: str) -> WorkerFailure:
    """The likeliest cause among failures by global rank, as RunResult and ChildFailedError hold them."""
    rank, failure = min(failures.items(), key=lambda item: (_failed_at(item[1]), item[0]))
    text = f"rank {rank} on {host}, {_ending(failure)}"
    if error := _last_line(failure):
        text += f": {error}"
    return WorkerFailure(text, round(1000 * _failed_at(failure)))


def calling_agent() -> SimpleElasticAgent | None:
    """The agent that calls the handler; None: another program does."""
    return next((found for frame in _callers() if isinstance(found := frame.f_locals.get("self"), SimpleElasticAgent)), None)


def program_of(agent: SimpleElasticAgent) -> str:
    """The name of the script, module or function that the workers run, without folder and arguments."""
    spec = agent.get_worker_group().spec
    name: str = spec.get_entrypoint_name()
    if name == "run_script_path" or spec.entrypoint == os.environ.get("PYTHON_EXEC", sys.executable):
        name = next((each for each in map(str, spec.args) if each not in {"-u", "-m", "raftkv.preloaded"}), name)
    return Path(name).name


def under_torchrun() -> bool:
    """Whether torchrun runs this agent, rather than a program that calls elastic_launch and goes on afterwards."""
    return any(frame.f_code.co_filename == TORCHRUN for frame in _callers())


def _callers() -> Iterator[FrameType]:
    frame = sys._getframe(1)  # noqa: SLF001 (documented, and inspect.currentframe is the same)
    while frame is not None:
        yield frame
        frame = frame.f_back  # type: ignore[assignment] # None ends the loop


def _failed_at(failure: ProcessFailure) -> float:
    error_file = Path(failure.error_file)
    if error_file.is_file():
        return error_file.stat().st_mtime
    return unix_time() - POLL_S - (SIGNAL_LEAD_S if failure.exitcode < 0 else 0.0)


def _ending(failure: ProcessFailure) -> str:
    if failure.exitcode >= 0:
        return f"exit code {failure.exitcode}"
    try:
        return signal.Signals(-failure.exitcode).name
    except ValueError:
        return f"signal {-failure.exitcode}"


def _last_line(failure: ProcessFailure) -> str:
    """Of the traceback that the worker wrote if its main function is decorated with torch's @record; else nothing."""
    if not Path(failure.error_file).is_file():
        return ""
    message = failure.error_file_data.get("message", "")
    if isinstance(message, dict):
        message = message.get("extraInfo", {}).get("py_callstack") or message.get("message", "")
    lines = str(message).strip().splitlines()
    return lines[-1].strip()[:MAX_LINE] if lines else ""
