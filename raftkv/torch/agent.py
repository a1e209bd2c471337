"""Makes torch's agent follow the life of a job. It offers no hooks to a rendezvous handler, so methods of the one object are replaced.

    event                       torch alone                             here
    all workers exit with 0     waits at a barrier, and succeeds        the cluster decides: finished, or on to the next round
    a worker fails              SIGTERM to the others, which is a       the round ends first
                                notice to them
    SIGTERM, SIGUSR1            signals the workers' process groups,    a notice through the cluster, if the workers answer notices
                                which kills their DataLoaders
    SIGKILL                     the workers live on                     the kernel kills them

Only this module reports the success of an agent's node, and only after it has seen every worker exit with 0.

tests/torch/test_job_life.py fails if torch renames what is used here; `make test-oldest-torch` runs it on the oldest supported release.
"""
# ruff: noqa: SLF001 (see above)

import asyncio
import fcntl
import os
import signal
import socket
import sys
import threading
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from torch.distributed.elastic.agent.server.api import RunResult, WorkerState
from torch.distributed.elastic.multiprocessing.api import SignalException, _terminate_process_handler

from raftkv.client.jobs.agent import NodeAgent
from raftkv.client.loop_thread import run_on_loop
from raftkv.clock import SystemClock, unix_time
from raftkv.errors import RaftKVError
from raftkv.pb import rendezvous as pb
from raftkv.torch.launcher import POLL_S, WorkerFailure, first_failure
from raftkv.torch.loaders import NOTICES

REPORT_S = 30
"""How long an agent tries to report an event. If it ends after that, its lease expires."""
SHUTDOWN_TIMEOUT_S = 30
"""torch's default, which only its newer versions can change."""
CLOCK = SystemClock()


class AgentHooks:
    """The replaced methods of one agent."""

    def __init__(self, agent: Any, host: str, after_signal: Callable[[], None], shutdown_timeout_s: float | None) -> None:
        """`after_signal` is called when a signal ends the agent and its workers have ended.

        `shutdown_timeout_s`: how long the workers have after such a signal; None: as torch decides.
        """
        if shutdown_timeout_s is None:
            shutdown_timeout_s = getattr(agent, "_shutdown_timeout", SHUTDOWN_TIMEOUT_S)
        self._shutdown_timeout_s: float = shutdown_timeout_s
        self._signalled = False
        self._agent = agent
        self._host = host
        self._after_signal = after_signal
        self._node: NodeAgent | None = None
        """Set while workers run."""
        self._started = False
        self._lifelines: list[Lifeline] = []
        self.failure: WorkerFailure | None = None
        """The first failure of this node's workers in their round."""
        self.finished: bool | None = None
        """After all workers have exited with 0: whether the program has finished, or needs another round."""
        self.interrupted = False
        """Whether the agent has signalled its workers during their round, which they may have taken for a notice."""
        self._start, agent._start_workers = agent._start_workers, self._start_workers
        self._monitor, agent._monitor_workers = agent._monitor_workers, self._monitor_workers
        self._stop, agent._shutdown = agent._shutdown, self._shutdown
        agent._exit_barrier = lambda: None
        if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGUSR1) is signal.SIG_DFL:
            signal.signal(signal.SIGUSR1, _terminate_process_handler)

    def catch_sigterm(self) -> None:
        """Handles SIGTERM before the first workers start, which torch does not."""
        signal.signal(signal.SIGTERM, _terminate_process_handler)

    def begin_round(self, node: NodeAgent) -> None:
        """The agent is about to start workers."""
        self._node, self.failure, self.finished, self.interrupted = node, None, None, False

    def _start_workers(self, group: Any) -> dict[int, int]:
        pids: dict[int, int] = self._start(group)
        workers = getattr(self._agent, "_pcontext", None)  # only LocalElasticAgent has it
        if workers is None:
            return pids
        self._started = True
        are_programs = hasattr(workers, "subprocess_handlers")  # not functions: each has a process group
        if are_programs and sys.platform == "linux":
            self._lifelines = [Lifeline(pid) for pid in pids.values()]
        close = workers.close

        def report_and_close(death_sig: signal.Signals | None = None, timeout: float = SHUTDOWN_TIMEOUT_S) -> None:
            if are_programs and workers._failures:
                failures = {group.workers[local].global_rank: each for local, each in workers._failures.items()}
                self._report_failure(first_failure(failures, self._host))
            close(death_sig, self._shutdown_timeout_s if self._signalled else timeout)

        workers.close = report_and_close
        return pids

    def _report_failure(self, failure: WorkerFailure) -> None:
        if self.failure is not None or self._node is None:
            return
        self.failure = failure
        participant = self._node.participant
        if (status := participant.status) is None or self._round_status() is not None:
            _report(participant.fail(self.failure.text, failed_at=self.failure.at_ms / 1000))
        elif status.phase != pb.CLOSED and not status.reason.startswith("worker failed"):
            self._agent._remaining_restarts += 1  # the end of the round made them fail, and would have cost no restart

    def _monitor_workers(self, group: Any) -> RunResult:
        result = self._monitor(group)
        if result.failures:
            self._report_failure(first_failure(result.failures, self._host))
        elif result.state in {WorkerState.FAILED, WorkerState.UNHEALTHY}:  # such as a worker in uninterruptible sleep
            text = f"torch reports the workers on {self._host} as {result.state.name.lower()}"
            self._report_failure(WorkerFailure(text, round(1000 * unix_time())))
        if result.state != WorkerState.SUCCEEDED or self._node is None:
            return result
        node, self._node = self._node, None
        self._agent._in_exit_barrier = True  # for torch's health check
        self.finished = run_on_loop(node.finish(self._agent._exit_barrier_timeout))
        self._agent._in_exit_barrier = False
        return result if self.finished else RunResult(state=WorkerState.HEALTHY)

    def _shutdown(self, death_sig: signal.Signals = signal.SIGTERM, *args: Any, **options: Any) -> None:
        signalled = self._signalled = isinstance(sys.exception(), SignalException)
        status = self._round_status()
        if signalled and death_sig in NOTICES and status is not None and status.stoppable and self._started:
            death_sig = self._stop_with_notice(death_sig, self._shutdown_timeout_s)
        self.interrupted = status is not None
        self._node, self._started = None, False
        self._stop(death_sig, *args, **options)
        while self._lifelines:
            self._lifelines.pop().release()
        if signalled:
            self._after_signal()

    def _stop_with_notice(self, received: signal.Signals, timeout_s: float) -> signal.Signals:
        """Waits until the workers have saved and ended. Returns the signal for those that have not."""
        assert self._node is not None
        participant, deadline = self._node.participant, CLOCK.now() + timeout_s
        for number in NOTICES:  # schedulers repeat their signal, or follow SIGUSR1 with SIGTERM
            signal.signal(number, lambda *_: None)
        sys.stderr.write(f"raftkv: {received.name}: the workers have {timeout_s:g} s to finish their step and save\n")
        _report(participant.preempt(received.name), timeout_s)
        while (result := self._agent._pcontext.wait(POLL_S, POLL_S / 2)) is None:
            if self._round_status() is None:
                return signal.SIGTERM
            if CLOCK.now() > deadline:
                sys.stderr.write(
                    f"raftkv: the workers have not stopped within {timeout_s:g} s: raise --rdzv-conf shutdown_timeout\n"
                )
                return signal.SIGKILL
        if not result.is_failed():
            _report(participant.succeed())  # counts only if the program has finished meanwhile
        return signal.SIGTERM

    def _round_status(self) -> pb.Standing | None:
        """The job's status while the round of the running workers lasts."""
        if self._node is None:
            return None
        status, world = self._node.participant.status, self._node.participant.round
        return status if status is not None and world is not None and status.token == world.token else None


def _report(call: Coroutine[Any, Any, None], timeout_s: float = REPORT_S) -> None:
    with suppress(RaftKVError, TimeoutError):
        run_on_loop(asyncio.wait_for(call, timeout_s))


class Lifeline:
    """Has Linux kill a process group when this process ends, in whatever way.

    The end of one socket of a pair is input for the other, for which the kernel signals that one's owner (fcntl(2), F_SETSIG).
    Unlike PR_SET_PDEATHSIG, this needs no code in the workers, and reaches their children.
    """

    def __init__(self, group: int) -> None:
        self._ends = socket.socketpair()
        for end in self._ends:
            fcntl.fcntl(end, fcntl.F_SETOWN, -group)
            fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)

    def release(self) -> None:
        """Closes the sockets without a signal."""
        for end in self._ends:
            fcntl.fcntl(end, fcntl.F_SETFL, 0)
        for end in self._ends:
            end.close()
