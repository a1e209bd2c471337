"""Finds torch's agent and its program. torch passes neither to a rendezvous handler.

The agent is a local variable of the frames that call the handler, so it is read from there.
"""

import os
import sys
from collections.abc import Iterator
from hashlib import blake2b
from itertools import dropwhile
from pathlib import Path
from types import FrameType, TracebackType

import torch
from torch.distributed.elastic.agent.server.api import SimpleElasticAgent

from raftkv.log_line import log_line

TORCHRUN = str(Path(torch.__file__).with_name("distributed") / "run.py")
MAX_ARGUMENTS = 100
"""Further ones share a digest."""
SCHEDULER_JOBS = ("SLURM_JOB_ID", "PBS_JOBID", "LSB_JOBID")


def calling_agent() -> SimpleElasticAgent | None:
    """The agent that calls the handler; None: another program does."""
    return next((found for frame in _callers() if isinstance(found := frame.f_locals.get("self"), SimpleElasticAgent)), None)


def program_of(agent: SimpleElasticAgent) -> str:
    """The name of the script, module or function that the workers run, without folder and arguments."""
    return Path(_command_line(agent)[0]).name


def scheduler_job_of(run_id: str, max_nodes: int) -> str:
    """Each element of an array is a job of its own, unless the run is named after the array and is larger than the element."""
    if array := _array_that_trains_together(run_id, max_nodes):
        return array
    job = next(filter(None, map(os.environ.get, SCHEDULER_JOBS)), "")
    index = os.environ.get("LSB_JOBINDEX")  # only LSF gives all elements the same id
    return f"{job}[{index}]" if index else job


def is_whole_slurm_job(run_id: str, max_nodes: int) -> bool:
    """Whether the run is that of one job of Slurm, so that a requeue starts all of its nodes again."""
    return bool(os.environ.get("SLURM_JOB_ID")) and not _array_that_trains_together(run_id, max_nodes)


def _array_that_trains_together(run_id: str, max_nodes: int) -> str:
    array = os.environ.get("SLURM_ARRAY_JOB_ID") or os.environ.get("LSB_JOBID")
    if array and array in run_id and int(os.environ.get("SLURM_JOB_NUM_NODES") or 1) < max_nodes:
        return array
    return ""


def command_of(agent: SimpleElasticAgent, scheduler_job: str, nodes: str) -> str:
    """JoinRequest.command. It has digests, because arguments can be long or secret."""
    script, *arguments = _command_line(agent)
    words = [scheduler_job, Path(script).name, nodes, str(Path(script).absolute()), *arguments[:MAX_ARGUMENTS]]
    words.append("\0".join(arguments[MAX_ARGUMENTS:]))
    return " ".join(blake2b(ascii(word).encode(), digest_size=4).hexdigest() for word in words)


def _command_line(agent: SimpleElasticAgent) -> list[str]:
    """Without the interpreter. The text of other objects than these may have an address, which differs in each process."""
    spec = agent.get_worker_group().spec
    name = spec.entrypoint if isinstance(spec.entrypoint, str) else spec.get_entrypoint_name()
    arguments = [str(each) if isinstance(each, str | int | float | Path) else type(each).__name__ for each in spec.args]
    if name in {"run_script_path", os.environ.get("PYTHON_EXEC", sys.executable)}:
        return list(dropwhile({"-u", "-m", "raftkv.preloaded"}.__contains__, arguments)) or [name]
    return [name, *arguments]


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
