"""Finds the likeliest cause of a failed round among the workers of one node. The cluster compares those of all nodes.

The worker that exits first is often not the cause. With `finally: dist.destroy_process_group()`, the one with the exception closes
its connections, and its peers fail and exit while it still runs. So running workers count too, and evidence ranks before time.
"""

import re
import signal
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from torch.distributed.elastic.multiprocessing.errors import ProcessFailure

from raftkv._runtime.clock import unix_time
from raftkv.client.jobs.observers import Observation, Observers, Raised
from raftkv.pb.rendezvous import Evidence, Failure
from raftkv.training.job_account import printable
from raftkv.training.observer.sitecustomize import STACK, shortened
from raftkv.training.round_end.compat import CONNECTION_ERROR, HANDLING
from raftkv.training.round_end.record import error_identity

POLL_S = 0.1
"""A process that leaves no record has ended up to so much earlier than its agent noticed."""
SIGNAL_LEAD_S = 1.0
"""A worker that a signal killed counts as earlier by this: the exceptions of the others, which lost their connections to it, are
written down before the agent notices its death.
"""
EXIT_LEAD_S = 10.0
"""So does one that is seen between `sys.exit` and its end, with the error that it has caught. Peers that catch theirs too may end first."""
ANSWER_S = 0.05
SEARCH_S = 1.0
"""How long running workers have to respond: if a cause is known, and if it is not. They need that only if C code holds the GIL."""
MAX_MESSAGE = 400
MAX_NAME = 120
_TRANSPORTS = re.compile(
    r"gloo|nccl|tensorpipe|monitoredBarrier|^Connection \w+ by peer|^Application timeout caused pair closure|^Operation timed out!",
    re.IGNORECASE,
)
"""For an error whose class and place show nothing, as that of a `work.wait()` in the program."""
_TIMEOUTS = re.compile(
    r"timed out|(Application|Read|Write|Connect|Socket|wait|barrier|operation|NCCL) timeout|Timeout waiting for key",
    re.IGNORECASE,
)
"""The words of gloo's transport, of torch's stores, and of its backends for gloo and NCCL."""
_LOSSES = re.compile(
    r"Connection (was |was likely )?(closed|reset|refused)|connectFullMesh|Broken pipe|Read error|Socket (unexpectedly )?closed|No route"
    r"|unreachable|monitoredBarrier|ncclRemoteError|remote process exited|communicator was aborted|failed to (recv|connect)",
    re.IGNORECASE,
)


class WorkerFailure(NamedTuple):
    """The first failure of a node's workers."""

    summary: str
    """`rank 3 on gpu-7, exit code 1`."""
    at: float
    """Seconds since 1970."""
    error: str = ""
    """`ValueError: no data (train.py:12 in load)`."""
    evidence: Evidence = Evidence.ERROR
    on_all_workers: bool = False
    fatal_code: int = 0
    """The worker's exit code, if that is one of `fatal_exit_codes`."""
    rank: int | None = None
    exit_code: int = 0
    gave_up: bool = False
    """Whether it has timed out in a wait for other ranks."""
    is_unexplained: bool = False
    """Whether it was observed, and has exited without an exception."""

    @property
    def text(self) -> str:
        return f"{self.summary}: {self.error}" if self.error else self.summary

    @property
    def facts(self) -> Failure:
        return Failure(rank=self.rank, evidence=self.evidence, exit_code=self.exit_code, gave_up=self.gave_up)


class WorkerDiagnosis:
    """Examines the workers of one agent, by their local ranks."""

    def __init__(self, host: str) -> None:
        self.host = host
        self.observers: Observers | None = None
        self.exit_codes: Callable[[], Mapping[int, int]] = dict
        """Returns those of the workers that have ended."""
        self._ranks: Sequence[int] = ()
        self._oom_kills = 0

    @property
    def ranks(self) -> Sequence[int]:
        """The global ones."""
        return self._ranks

    def open(self) -> None:
        """Without this, only exit codes and the files of @record are known."""
        if sys.platform == "linux" and self.observers is None:
            with suppress(OSError):
                self.observers = Observers()

    def close(self) -> None:
        """Idempotent."""
        if self.observers is not None:
            self.observers.close()

    def begin_round(self, ranks: Sequence[int]) -> None:
        """`ranks`: the global ones."""
        self._ranks = ranks
        self.exit_codes = dict
        if self.observers is not None:
            self.observers.forget_tracks()
        self._oom_kills = oom_kills()

    def first_failure(
        self, failed: Mapping[int, ProcessFailure], running: Collection[int], *, search: bool = False
    ) -> WorkerFailure | None:
        """None: no worker shows a sign of one. `search`: other nodes have found no clear cause."""
        if failed:
            known = self._failures(failed, self.observe((), 0))
            search = all(each.evidence > Evidence.ERROR or each.is_unexplained for each in known)
        found = self._failures(failed, self.observe(running, SEARCH_S if search else ANSWER_S))
        if not found:
            return None
        first = min(found, key=lambda each: (each.evidence, each.at))
        alike = sum(error_identity(each.error) == error_identity(first.error) for each in found)
        on_all_workers = bool(first.error) and alike == len(self._ranks)
        if on_all_workers and len(found) > 1:
            first = first._replace(summary=f"{first.summary}, like all {len(found)} ranks there")
        return first._replace(on_all_workers=on_all_workers)

    def exiting(self, running: Collection[int]) -> set[int]:
        """Those of these workers that have called `sys.exit`, or whose program has ended otherwise."""
        seen = self.observe(running, ANSWER_S)
        return {worker for worker, each in seen.items() if each.exiting or any(one.kind == "SystemExit" for one in each.chain)}

    def fatal_failure(self, worker: int, code: int) -> WorkerFailure:
        """For a worker that has exited with one of `fatal_exit_codes`. It is the cause, whatever the others show."""
        summary = f"rank {self._ranks[worker]} on {self.host}, exit code {code}"
        seen = self.observe((), 0).get(worker)
        failure = _of_exception(summary, seen) if seen is not None and seen.chain else WorkerFailure(summary, unix_time())
        return failure._replace(
            evidence=Evidence.ERROR, fatal_code=code, rank=self._ranks[worker], exit_code=code, gave_up=False
        )

    def observe(self, running: Collection[int], timeout_s: float, request: bytes = STACK) -> dict[int, Observation]:
        """As `Observers.observe`, without the exceptions of a `sys.exit` that the program has caught."""
        seen = {} if self.observers is None else self.observers.observe(running, timeout_s, request)
        for worker, code in self.exit_codes().items():
            each = seen.get(worker)
            if each is not None and each.exiting and each.chain and _is_other_exit(each.chain[0], code):
                seen[worker] = each._replace(chain=[])
        return seen

    def _failures(self, failed: Mapping[int, ProcessFailure], seen: Mapping[int, Observation]) -> list[WorkerFailure]:
        found = []
        for worker, rank in enumerate(self._ranks):
            name, observation = f"rank {rank} on {self.host}", seen.get(worker)
            if worker in failed:
                failure = self._of_exit(name, failed[worker], observation)
                found.append(failure._replace(rank=rank, exit_code=failed[worker].exitcode))
            elif observation is not None and observation.chain:
                found.append(_of_exception(name, observation)._replace(rank=rank))
            elif observation is not None and observation.exiting:
                summary = f"{name} has ended its program before the others"
                found.append(WorkerFailure(summary, observation.at, evidence=Evidence.EARLY_END, rank=rank))
        return found

    def _of_exit(self, name: str, failure: ProcessFailure, seen: Observation | None) -> WorkerFailure:
        summary = f"{name}, {_ending(failure.exitcode)}"
        recorded = _recorded(failure)
        if recorded is not None:
            seen = seen._replace(at=recorded.at) if seen is not None and seen.chain else recorded
        killed = failure.exitcode in {-signal.SIGKILL, 128 + signal.SIGKILL}
        lost_loader = seen is not None and any("DataLoader worker" in each.message for each in seen.chain)
        if (killed or lost_loader) and oom_kills() > self._oom_kills:
            summary += " after the kernel's out-of-memory kill in its cgroup"
        if seen is not None and seen.chain:
            return _of_exception(summary, seen)
        if failure.exitcode == -signal.SIGABRT:
            return WorkerFailure(summary, unix_time(), evidence=Evidence.ABORT)
        if failure.exitcode < 0:
            return WorkerFailure(summary, unix_time() - POLL_S - SIGNAL_LEAD_S)
        if seen is not None:
            summary += " without an uncaught exception, so only its output can show why"
            return WorkerFailure(summary, seen.at, is_unexplained=True)
        return WorkerFailure(summary, unix_time() - POLL_S)


def _is_other_exit(raised: Raised, code: int) -> bool:
    return raised.kind == "SystemExit" and code >= 0 and raised.message.isdecimal() and int(raised.message) % 256 != code


def _of_exception(summary: str, seen: Observation) -> WorkerFailure:
    """What was raised after the loss of a peer follows from that, and what was being handled before may have caused it."""
    chain = seen.chain
    if chain[-1].kind == "RoundOverError":
        return WorkerFailure(summary, seen.at, described(chain[-1]), Evidence.LOST_PEER)
    if is_connection_error(chain[-1]):
        return WorkerFailure(
            summary + CONNECTION_ERROR, seen.at, described(chain[-1]), Evidence.LOST_PEER, gave_up=is_timeout(chain[-1])
        )
    losses = [position for position, each in enumerate(chain) if is_connection_error(each)]
    if seen.uncaught and not losses:
        return WorkerFailure(summary, seen.at, described(chain[0]))
    if len(chain) > 1 and not losses and chain[0].kind == "SystemExit" and chain[0].message not in {"", "0"}:
        lead_s = 0.0 if seen.exiting else EXIT_LEAD_S
        return WorkerFailure(f"{summary}{HANDLING}", seen.at - lead_s, described(chain[1]))
    handled = chain[max(losses, default=-1) + 1]
    uses_group = losses or "distributed_c10d.py" in seen.stack
    evidence = Evidence.HANDLED_ERROR if uses_group else Evidence.OTHER_HANDLER
    return WorkerFailure(f"{summary}{HANDLING}", seen.at, described(handled), evidence)


def is_connection_error(raised: Raised) -> bool:
    """Whether it concerns the connections between workers. The loss of a file server is an error like any other."""
    if raised.kind == "RuntimeError":
        of_transport = raised.file.endswith("/distributed_c10d.py") or bool(_TRANSPORTS.search(raised.message))
    else:
        of_transport = raised.kind in {"DistError", "DistBackendError", "DistNetworkError", "DistStoreError"}
    return of_transport and (is_timeout(raised) or bool(_LOSSES.search(raised.message)))


def is_timeout(raised: Raised) -> bool:
    """For a connection error. torch has no class for a timeout."""
    return bool(_TIMEOUTS.search(raised.message))


def described(raised: Raised) -> str:
    """One bounded line."""
    text = shortened(printable(raised.kind), MAX_NAME)
    if raised.message:
        text += f": {shortened(printable(' '.join(raised.message.split())), MAX_MESSAGE)}"
    if raised.place:
        text += f" ({shortened(printable(raised.place), MAX_NAME)})"
    return text


def _ending(code: int) -> str:
    if code >= 0:
        return f"exit code {code}"
    try:
        return signal.Signals(-code).name
    except ValueError:
        return f"signal {-code}"


def _recorded(failure: ProcessFailure) -> Observation | None:
    """From the file that torch's @record writes, which torch also does for workers that are functions."""
    try:
        at = Path(failure.error_file).stat().st_mtime
    except OSError:
        return None
    message, trace = failure.error_file_data.get("message", ""), ""
    if isinstance(message, dict):
        trace = str(message.get("extraInfo", {}).get("py_callstack"))
        message = message.get("message", "")
    kind, _, text = str(message).partition(": ")
    places = [f"{file}:{line} in {name}" for file, line, name in re.findall(r'([^/"\n]{1,255})", line (\d+), in (.+)', trace)]
    return Observation(at, exiting=True, stack="", uncaught=True, chain=[Raised(kind, text, places[-1] if places else "")])


def oom_kills(root: Path = Path("/")) -> int:
    """The processes of this one's cgroup that the kernel has killed for lack of memory; 0 if that cannot be read."""
    with suppress(OSError, ValueError):
        for line in (root / "proc/self/cgroup").read_text().splitlines():
            _, controllers, group = line.split(":", 2)
            name = {"": "memory.events", "memory": "memory.oom_control"}.get(controllers)
            # A container has its own group at the root of the mount, and a leaf may lack the controller.
            for folder in (Path(group), *Path(group).parents) if name else ():
                file = root / f"sys/fs/cgroup/{controllers}/{folder}/{name}"
                if file.exists():
                    return sum(map(int, re.findall(r"^oom_kill (\d+)", file.read_text(), re.MULTILINE)))
    return 0
