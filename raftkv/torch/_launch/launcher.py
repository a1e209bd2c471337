"""Finds torch's agent, which torch does not pass to a rendezvous handler.

The agent is a local variable of the frames that call the handler, so it is read from there.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from types import FrameType, TracebackType
from typing import Any

import torch
from torch.distributed.elastic.agent.server.api import SimpleElasticAgent

from raftkv._runtime.log_line import log_line
from raftkv.torch._launch.identity import Program, program_from

TORCHRUN = str(Path(torch.__file__).with_name("distributed") / "run.py")
LAUNCHER = "torch.distributed.launcher.api"


def calling_agent() -> SimpleElasticAgent | None:
    """The agent that calls the handler; None: another program does."""
    return next((found for frame in _callers() if isinstance(found := frame.f_locals.get("self"), SimpleElasticAgent)), None)


def calling_config() -> Any:
    """The LaunchConfig for which torch's `launch_agent` creates the handler; None: another program creates it."""
    return _launch_argument("config")


def calling_program() -> Program:
    """What the workers of that launch run."""
    return program_from(_launch_argument("entrypoint"), _launch_argument("args") or ())


def starts_python() -> bool:
    """Whether the workers of that launch are Python itself. Under --no-python, they may be wrappers."""
    entrypoint = _launch_argument("entrypoint")
    if callable(entrypoint) or entrypoint == sys.executable:
        return True
    return bool(re.fullmatch(r"python[\d.]*[dt]*", Path(entrypoint or "").name))


def _launch_argument(name: str) -> Any:
    return next((frame.f_locals.get(name) for frame in _callers() if frame.f_globals.get("__name__") == LAUNCHER), None)


def without_traceback(error: Exception) -> Exception:
    """Returns the error. If it ends torchrun, only its text is printed, which has the remedy. Callers can still catch it."""
    earlier = sys.excepthook

    def report(kind: type[BaseException], raised: BaseException, trace: TracebackType | None) -> None:
        if raised is error:
            log_line(str(error).removeprefix("raftkv: "))
        else:
            earlier(kind, raised, trace)

    if under_torchrun():
        sys.excepthook = report
    return error


def under_torchrun() -> bool:
    """Whether torchrun runs this agent, rather than a program that calls elastic_launch and goes on afterwards."""
    return any(frame.f_code.co_filename == TORCHRUN for frame in _callers())


def _callers() -> Iterator[FrameType]:
    frame = sys._getframe(1)  # noqa: SLF001 (documented, and inspect.currentframe is the same)
    while frame is not None:
        yield frame
        frame = frame.f_back  # type: ignore[assignment] # None ends the loop
