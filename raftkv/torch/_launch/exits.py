"""How an agent ends: its exit code, its error, and the file with the outcome.

Only torchrun exits here. A program that calls `elastic_launch` goes on afterwards, so it gets one of torch's errors instead.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum, auto

from torch.distributed.elastic.rendezvous import (
    RendezvousClosedError,
    RendezvousConnectionError,
    RendezvousError,
    RendezvousStateError,
    RendezvousTimeoutError,
)

from raftkv import errors
from raftkv._runtime.log_line import log_line
from raftkv.client.jobs.config import PREFIX
from raftkv.client.jobs.options import Options
from raftkv.errors import (
    ConfigError,
    NodeExcludedError,
    NodeReplacedError,
    NodeUnfitError,
    RaftKVError,
)
from raftkv.pb import rendezvous as pb
from raftkv.torch._launch.failures import WorkerFailure
from raftkv.torch._launch.launcher import under_torchrun, without_traceback
from raftkv.torch._launch.outcome_file import OutcomeFile
from raftkv.training.job_account import RERUN_ADVICE


class Outcome(Enum):
    """The ends of an agent that torch does not know."""

    OTHERS_SUCCEEDED = auto()
    """Its run has succeeded without it, and has done its work. After a RendezvousGracefulExitError, torchrun would fail for the lack of a result."""
    RAN_NOTHING = auto()
    """The job has succeeded, and nothing shows that it has done this agent's work."""
    WORKERS_FAILED = auto()
    FATAL_CODE = auto()
    """A worker of the job has exited with one of fatal_exit_codes."""
    PREEMPTED = auto()
    """The job is paused, or this node has stopped for a notice."""
    SIGNALLED = auto()
    TOO_FEW_NODES = auto()
    """The workers need more nodes than the launch has requested at least, and those have not come."""
    NO_RESTARTS = auto()
    """The world has lost a node, and the workers may not start again."""
    UNKNOWN = auto()
    """The workers have exited with 0, and the cluster has not confirmed it."""


class Exits:
    """For one agent."""

    def __init__(self, options: Options, requeue_code: int | None) -> None:
        """`requeue_code` None: as under torch's own backends."""
        self._requeue_code = requeue_code
        self._file = OutcomeFile(options["outcome_file"]) if options["outcome_file"] else None
        self.is_rejected = False
        """Whether the job's outcome is not that of this agent."""

    def code_of(self, outcome: Outcome, fatal_code: int = 0) -> int | None:
        """None: the agent ends with an error, which torch handles."""
        codes = {
            Outcome.OTHERS_SUCCEEDED: 0,
            Outcome.RAN_NOTHING: 1,
            Outcome.WORKERS_FAILED: 1,
            Outcome.FATAL_CODE: fatal_code,
            Outcome.PREEMPTED: self._requeue_code or 1,
            Outcome.SIGNALLED: self._requeue_code,
            Outcome.TOO_FEW_NODES: self._requeue_code,
            Outcome.NO_RESTARTS: self._requeue_code,
            Outcome.UNKNOWN: self._requeue_code or 1,
        }
        return codes[outcome] if under_torchrun() else None

    def exit(self, outcome: Outcome, *lines: str, fatal_code: int = 0) -> None:
        """Prints the lines and exits. No-op if the outcome has no code."""
        code = self.code_of(outcome, fatal_code)
        if code is not None:
            for line in lines:
                log_line(line, prefix="")
            raise SystemExit(code) from None

    def exit_if_fatal(self, status: pb.JobStatus | None, own: WorkerFailure | None, raised: BaseException | None) -> None:
        """No-op unless the job has failed by fatal_exit_codes."""
        if status is None or self.is_rejected or status.other_run or status.outcome == pb.SUCCEEDED:
            return
        code = status.exit_code or (0 if own is None else own.fatal_code)
        if code:
            lines = [f"raftkv: {raised}"] if isinstance(raised, RendezvousError) else []
            lines.append(f"raftkv: exit code {code} is one of the job's fatal_exit_codes, so no worker is restarted")
            self.exit(Outcome.FATAL_CODE, *lines, fatal_code=code)

    def check_own_run(self, status: pb.JobStatus | None) -> None:
        """For a job that has succeeded. Raises RendezvousClosedError."""
        if status is not None and status.other_run:
            self.is_rejected = True
            text = (
                f"job {status.job} has succeeded with another command or in another job of the scheduler, so this command has not run. "
                f"Give this run an --rdzv-id of its own. {RERUN_ADVICE}"
            )
            raise without_traceback(RendezvousClosedError(text)) from None

    def clear_file(self) -> None:
        if self._file is not None:
            self._file.clear()

    def write_file(self, status: pb.JobStatus | None, *, unknown: bool) -> None:
        if self._file is not None and status is not None and not self.is_rejected:
            self._file.record(status, unknown=unknown)


@contextmanager
def translated(job: str) -> Iterator[None]:
    """Raises torch's errors in place of raftkv's. Without the cause, because the agent prints its own traceback."""
    try:
        yield
    except errors.PermissionDeniedError:
        text = (
            f"permission denied: this user may not write job {job}. Use another user or --rdzv-id, or give one of its roles "
            f"readwrite on the prefixes {PREFIX}{job}/ and /raftkv/store/{job}/ with `raftkv role grant-permission`"
        )
        raise without_traceback(RendezvousConnectionError(text)) from None
    except errors.RendezvousTimeoutError as error:
        raise RendezvousTimeoutError(str(error)) from None
    except (NodeExcludedError, NodeReplacedError, NodeUnfitError) as error:
        raise without_traceback(RendezvousStateError(str(error))) from None
    except (ConfigError, errors.InvalidArgumentError) as error:
        raise without_traceback(RendezvousConnectionError(str(error))) from None
    except RaftKVError as error:
        raise RendezvousConnectionError(str(error)) from None
