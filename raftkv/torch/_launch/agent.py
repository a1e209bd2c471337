"""Makes torch's agent follow the life of a job. It offers no hooks to a rendezvous handler, so methods of the one object are replaced.

    event                       torch alone                             here
    all workers exit with 0     waits at a barrier, and succeeds        the cluster decides: succeeded, or on to the next round
    a worker fails              SIGTERM to the others, which is a       the round ends first
                                notice to them
    with a fatal exit code      restarts the workers                    the job fails, and all nodes stop their workers
    a round ends elsewhere      the workers go on until a node joins    waits for survivors that save, keeps those that stay, and
                                                                        stops the others by the rule of stops.py
    a signal of signals.py      signals the workers' process groups,    a notice through the cluster, if the workers answer notices;
                                which kills their DataLoaders           while the cluster is away, a signal to each worker alone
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
from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager, nullcontext, suppress
from enum import Enum, auto
from typing import Any

from torch.distributed.elastic.agent.server.api import RunResult, WorkerState
from torch.distributed.elastic.multiprocessing.api import SignalException, _terminate_process_handler
from torch.distributed.elastic.multiprocessing.errors import ProcessFailure

from raftkv._runtime.clock import SystemClock, unix_time
from raftkv._runtime.log_line import log_line
from raftkv.client.jobs.agent import NodeAgent
from raftkv.client.jobs.participant import channel_of
from raftkv.client.jobs.preemption import SHUTDOWN_TIMEOUT
from raftkv.client.loop_thread import run_on_loop
from raftkv.errors import RaftKVError
from raftkv.pb import rendezvous as pb
from raftkv.preloaded.proxies import worker_behind
from raftkv.torch._launch.diagnosis import Diagnosis
from raftkv.torch._launch.failures import POLL_S, WorkerFailure
from raftkv.torch._launch.kept_workers import KeptWorkers
from raftkv.torch._launch.signals import NoticeSignals, signals_deferred
from raftkv.torch._launch.stops import Stops, terminate
from raftkv.training.job_account import printable
from raftkv.training.round_end.compat import end_of

REPORT_S = 30
"""How long an agent tries to report an event. If it ends after that, its lease expires."""
SHUTDOWN_TIMEOUT_S = 30
"""torch's default, which only its newer versions can change."""
CONFIRM_S = 1.0
"""How long the cluster has to record a notice before the workers get the signal itself."""
REPEAT_S = 5.0
"""The interval of that signal. Workers that have saved without the cluster wait for it, and the next signal ends them."""
STOPPING_POLL_S = 0.01
"""The interval of polls while the workers save for a planned stop. It is short, because the next world waits for their end."""
EXITING_S = 10.0
"""With fatal exit codes: how long a failed round waits for the code of a worker that is exiting. Its peers may have failed first,
because it has closed its connections.
"""
CLOCK = SystemClock()


@contextmanager
def _signal_unmasked() -> Iterator[None]:
    """If a signal arrives while torch's `prof` reads its start time, its `finally` replaces the SignalException with another error."""
    try:
        yield
    except UnboundLocalError as error:
        if isinstance(error.__context__, SignalException):
            raise error.__context__ from None
        raise


class State(Enum):
    """Where the workers of a node are in their round.

    STOPPED -> STARTING -> RUNNING -> HANDED_OVER -> RESTARTING -> STOPPED or INTERRUPTED
                              |-> EXITED -> SUCCEEDED, or HANDED_OVER for another round
                              '-> NOTIFIED [-> SIGNALLED] -> STOPPED or INTERRUPTED

    The end of the agent leads from each state but SUCCEEDED to STOPPED or INTERRUPTED.
    """

    STOPPED = auto()
    STARTING = auto()
    """The round has formed. An agent without local processes stays here while its workers run."""
    RUNNING = auto()
    HANDED_OVER = auto()
    """The hand-over has begun, which happens once in a round."""
    RESTARTING = auto()
    """torch stops the workers, and the agent goes on."""
    NOTIFIED = auto()
    """The agent has had a signal, and sends a notice through the cluster."""
    SIGNALLED = auto()
    """The workers have got that notice as a signal. It may end them, which is no failure."""
    EXITED = auto()
    """All have exited with 0, but the job has not succeeded."""
    SUCCEEDED = auto()
    INTERRUPTED = auto()
    """The agent has stopped them during their round, which they may have taken for a notice."""


_ENDED = frozenset({State.STOPPED, State.EXITED, State.SUCCEEDED, State.INTERRUPTED})


class AgentHooks:
    """The replaced methods of one agent."""

    def __init__(
        self,
        agent: Any,
        diagnosis: Diagnosis,
        signals: NoticeSignals,
        after_signal: Callable[[signal.Signals], None],
        shutdown_timeout_s: float | None,
        *,
        stay_timeout_s: float,
        fatal_codes: frozenset[int] = frozenset(),
        finish: Callable[[NodeAgent], bool],
        leave: Callable[[], None] = lambda: None,
    ) -> None:
        """`after_signal` is called when a signal ends the agent and its workers have ended.

        `shutdown_timeout_s`: how long the workers have after any signal; None: as torch decides.
        `finish` reports that all workers have exited with 0, and returns whether the job has succeeded.
        `leave` is called before that if they have stopped and still have to exit, so that the next world need not wait.
        """
        if shutdown_timeout_s is None:
            shutdown_timeout_s = getattr(agent, "_shutdown_timeout", SHUTDOWN_TIMEOUT_S)
        self._shutdown_timeout_s: float = shutdown_timeout_s
        os.environ[SHUTDOWN_TIMEOUT] = f"{shutdown_timeout_s:f}"
        self._stay_timeout_s = stay_timeout_s
        self._fatal_codes = fatal_codes
        self.state = State.STOPPED
        self._agent = agent
        self._diagnosis = diagnosis
        self._signals = signals
        self._after_signal = after_signal
        self._finish = finish
        self._leave = leave
        spec = agent.get_worker_group().spec
        self.max_restarts: int = spec.max_restarts
        self._monitor_interval_s: float = spec.monitor_interval
        spec.monitor_interval = 0  # torch reads it once, after the first start. `_pause` sleeps instead
        self._news = threading.Lock()
        """Released after a change of the job's status. Unlike an Event, it survives the exception of a signal handler."""
        self._news.acquire()
        self._node: NodeAgent | None = None
        """Set from the first round on."""
        self._stops: Stops | None = None
        self._kept = KeptWorkers(diagnosis.workers.observers) if sys.platform == "linux" else None
        self.kills_orphans = True
        """Whether the workers are killed if this agent is."""
        self._lifelines: dict[int, Lifeline] = {}
        """By process id."""
        self.failure: WorkerFailure | None = None
        """The first failure of this node's workers in their round."""
        self.has_finished = False
        """Whether all of them have exited with 0, and neither they nor the agent have had a signal."""
        self._start, agent._start_workers = agent._start_workers, self._start_workers
        self._monitor, agent._monitor_workers = agent._monitor_workers, self._monitor_workers
        self._stop_group, agent._stop_workers = agent._stop_workers, self._stop_workers
        self._stop, agent._shutdown = agent._shutdown, self._shutdown
        agent._exit_barrier = lambda: None
        signals.catch()

    @property
    def remaining_restarts(self) -> int:
        return int(self._agent._remaining_restarts)

    @property
    def keeps_workers(self) -> bool:
        """Whether workers of the last world stay for the next one."""
        return self._kept is not None and self._kept.keeps_any

    def catch_sigterm(self) -> None:
        """Handles SIGTERM before the first workers start, which torch does not."""
        signal.signal(signal.SIGTERM, _terminate_process_handler)

    def begin_round(self, node: NodeAgent, stops: Stops) -> None:
        """The agent is about to start workers."""
        self.state = State.STARTING
        self.failure, self.has_finished = None, False
        if self._node is None:
            self._node, self._stops = node, stops
            node.participant.observe(self._on_status)

    def _examine_workers(self) -> None:
        """After a failure on another node, whose cause may be here."""
        if self._node is not None and self.failure is None and self.state in {State.RUNNING, State.EXITED}:
            self._diagnosis.examine(self._node.participant)

    def _on_status(self, _status: pb.JobStatus) -> None:
        with suppress(RuntimeError):  # it is released already
            self._news.release()

    def _pause(self, seconds: float) -> None:
        """Waits between two polls, but not after news of the job."""
        if (status := self._round_status()) is not None and status.preemption.stopping:
            seconds = min(seconds, STOPPING_POLL_S)
        self._news.acquire(timeout=seconds)

    def dismiss_workers(self) -> None:
        """This node takes part in no further round, so workers that wait for one exit."""
        if self._kept is not None:
            self._kept.dismiss(getattr(self._agent, "_pcontext", None), self._shutdown_timeout_s)

    @signals_deferred()
    def _start_workers(self, group: Any) -> dict[int, int]:
        self._diagnosis.begin_round([each.global_rank for each in group.workers])
        with nullcontext() if self._kept is None else self._kept.starting():
            pids: dict[int, int] = self._start(group)
        workers = getattr(self._agent, "_pcontext", None)  # only LocalElasticAgent has it
        if workers is None:
            return pids
        self.state = State.RUNNING
        self._diagnosis.running = lambda: _running(workers)
        self._diagnosis.workers.exit_codes = lambda: _exit_codes(workers)
        are_programs = hasattr(workers, "subprocess_handlers")  # not functions: each has a process group
        if are_programs and self.kills_orphans and sys.platform == "linux":
            self._release_lifelines(self._lifelines.keys() - pids.values())  # of kept workers that have died since
            self._lifelines |= {pid: Lifeline(pid) for pid in pids.values() if pid not in self._lifelines}
        close = workers.close

        def report_and_close(death_sig: signal.Signals | None = None, timeout: float = 0) -> None:  # noqa: ARG001 (torch's)
            if are_programs and workers._failures:
                self._report_exits(workers._failures)
                self._hand_over()
            close(death_sig, self._shutdown_timeout_s)

        workers.close = report_and_close
        return pids

    def _report_exits(self, failed: dict[int, Any]) -> None:
        """`failed`: torch's ProcessFailures, by local rank."""
        self._report_fatal_exit()
        if self.failure is None and (failure := self._diagnosis.workers.first_failure(failed, self._diagnosis.running())):
            self._report_failure(failure)
            if self._node is not None and self.state not in {*_ENDED, State.SIGNALLED}:
                self._diagnosis.report_readings(self._node.participant, failure)

    def _report_fatal_exit(self, *further_states: State) -> None:
        """Fails the job if a worker exits with a fatal code. What a worker does after a signal of its agent does not count."""
        if not self._fatal_codes or self._node is None or self.state not in {State.RUNNING, State.NOTIFIED, *further_states}:
            return
        if self.failure is not None and self.failure.fatal_code:
            return
        workers, deadline = self._agent._pcontext, CLOCK.now() + EXITING_S
        exiting = self._diagnosis.workers.exiting(_running(workers))
        while exiting & _running(workers).keys() and CLOCK.now() < deadline:
            if not self._fatal_codes.isdisjoint(_exit_codes(workers).values()):
                break
            self._pause(STOPPING_POLL_S)
        for worker, code in _exit_codes(workers).items():
            if code in self._fatal_codes:
                self.failure = self._diagnosis.workers.fatal_failure(worker, code)
                self._agent._remaining_restarts = 0
                _report(self._diagnosis.report(self._node.participant, self.failure))
                return

    def _report_failure(self, failure: WorkerFailure) -> None:
        if self.failure is not None or self._node is None or self.state in {*_ENDED, State.SIGNALLED}:
            return
        self.failure = failure
        participant = self._node.participant
        status = participant.status
        is_trial = status is not None and status.trial
        if is_trial:
            self._agent._remaining_restarts += 1  # the cluster limits these rounds
        if status is None or self._round_status() is not None:
            # The end of a round makes the other agents stop their workers at once, which only helps those that then save.
            # Without a restart, the handler's `shutdown` fails the job instead.
            others_save = status is None or status.stoppable or status.HasField("handover")
            if others_save or self._agent._remaining_restarts > 0:
                _report(self._diagnosis.report(participant, failure))
        elif not is_trial and status.phase != pb.CLOSED and end_of(status).kind != pb.End.WORKER_FAILED:
            self._agent._remaining_restarts += 1  # the end of the round made them fail, and would have cost no restart

    def _monitor_workers(self, group: Any) -> RunResult:
        group.spec.monitor_interval = self._monitor_interval_s
        self._pause(self._monitor_interval_s)
        with _signal_unmasked():
            result = self._monitor(group)
            if result.state == WorkerState.HEALTHY and self._has_failed_elsewhere() and not self._end_workers():
                result = self._monitor(group)  # torch reports their own end as usual
        if result.failures:
            failed = result.failures
            self._report_exits(
                {each.local_rank: failed[each.global_rank] for each in group.workers if each.global_rank in failed}
            )
        elif result.state in {WorkerState.FAILED, WorkerState.UNHEALTHY}:  # such as a worker in uninterruptible sleep
            text = f"torch reports the workers on {self._diagnosis.workers.host} as {result.state.name.lower()}"
            self._report_failure(WorkerFailure(text, unix_time()))
        elif result.state == WorkerState.HEALTHY and self._have_stopped():
            result = RunResult(WorkerState.SUCCEEDED, return_values={each.global_rank: None for each in group.workers})
        elif result.state == WorkerState.HEALTHY:
            result = self._end_standstill(group) or result
        if result.state != WorkerState.SUCCEEDED or self._node is None or self.state in _ENDED:
            return result
        self.state, self.has_finished = State.EXITED, True
        self._agent._in_exit_barrier = True  # for torch's health check
        if self._finish(self._node):
            self.state = State.SUCCEEDED
        self._agent._in_exit_barrier = False
        return result if self.state is State.SUCCEEDED else RunResult(state=WorkerState.HEALTHY)

    def _has_failed_elsewhere(self) -> bool:
        status = None if self._node is None else self._node.participant.status
        if self.state is not State.RUNNING or status is None or status.outcome != pb.FAILED:
            return False
        log_line(printable(status.reason))  # the workers may go on for long
        return True

    def _end_standstill(self, group: Any) -> RunResult | None:
        """After standstill_timeout, reports a waiting worker as timed out. torch then uses up a restart, or fails the job."""
        if self._node is None or self.state is not State.RUNNING:
            return None
        failure = self._diagnosis.reader.overdue_failure(self._node.participant)
        if failure is None:
            return None
        log_line(failure.text)
        self._report_failure(failure)
        self._diagnosis.report_readings(self._node.participant, failure)
        (worker,) = (each for each in group.workers if each.global_rank == failure.rank)
        stopped = ProcessFailure(local_rank=worker.local_rank, pid=worker.id, exitcode=-signal.SIGTERM, error_file="")
        return RunResult(WorkerState.FAILED, failures={worker.global_rank: stopped})

    def _have_stopped(self) -> bool:
        return (
            self.state is not State.STARTING
            and self._kept is not None
            and self._kept.have_stopped(_running(self._agent._pcontext))
        )

    def _hand_over(self) -> None:
        """Once in a round, before torch stops the workers: waits for survivors that save, and keeps those that stay."""
        node = self._node
        if node is None or self.state not in {State.RUNNING, State.EXITED}:
            return
        self.state = State.HANDED_OVER
        if node.cut_off or getattr(self._agent, "_pcontext", None) is None:
            return
        workers, kept = self._agent._pcontext, self._kept
        notified = set() if kept is None else kept.end_world()

        def awaited() -> set[int]:
            """In a world that stays, a worker without a link is still starting, or has left its function."""
            running, status = set(_running(workers)), node.participant.status
            if kept is None or status is None or not status.handover.stay:
                return running
            return running & notified & kept.linked()

        staying = run_on_loop(node.hand_over(awaited, workers=workers.nprocs, timeout=self._stay_timeout_s))
        if kept is not None:
            kept.keep(workers, staying)
        if (status := node.participant.status) is not None and hasattr(workers, "subprocess_handlers"):
            for local_rank in _running(workers).keys() & status.handover_answers.blamed:  # a hung one may not react to SIGTERM
                workers.subprocess_handlers[local_rank].close(signal.SIGKILL)

    def _stop_workers(self, *args: Any, **options: Any) -> None:
        """Called between two worlds. When the agent ends, torch calls `_shutdown` alone."""
        self._end_workers()
        self.state = State.RESTARTING
        self._stop_group(*args, **options)

    def _end_workers(self) -> bool:
        """Returns whether it has signalled them. It leaves those that must not save to `_shutdown`."""
        self._report_fatal_exit()
        self._examine_workers()
        workers, running = getattr(self._agent, "_pcontext", None), self._diagnosis.running
        if self._node is None or self._stops is None or workers is None or self._node.cut_off or not running():
            self._hand_over()
            return False
        with self._stops.stopping():
            self._hand_over()
            self._stops.wait(self._diagnosis.workers, running, has_failed=self.failure is not None)
            self._report_fatal_exit(State.HANDED_OVER)
            if not running() or self._node.cut_off:
                self.has_finished = not running() and not any(_exit_codes(workers).values())
                return False
            self.state = State.RESTARTING
            terminate(workers, running, self._shutdown_timeout_s)
        workers.close(signal.SIGKILL)  # after the key's end, because a killed process may never exit
        return True

    def _shutdown(self, death_sig: signal.Signals = signal.SIGTERM, *args: Any, **options: Any) -> None:
        signalled = isinstance(sys.exception(), SignalException)
        status, received = self._round_status(), death_sig
        self.has_finished &= not signalled
        running = self.state in {State.RUNNING, State.HANDED_OVER}
        if signalled and received in self._signals.all and running and self._workers_answer_notices():
            death_sig = self._stop_with_notice(received)
        elif self._node is not None and self._node.cut_off and self.state not in _ENDED:
            death_sig = signal.SIGKILL  # SIGTERM would be a notice, after which they save
        if signalled or self.state is not State.RESTARTING:
            self.dismiss_workers()
        if self.state is not State.SUCCEEDED:
            self.state = State.STOPPED if status is None else State.INTERRUPTED
        self._stop(death_sig, *args, **options)
        if self._lifelines:
            self._release_lifelines(self._lifelines.keys() & self._agent._pcontext.pids().values())
        if signalled:
            self._after_signal(received)

    def _workers_answer_notices(self) -> bool:
        """Asks the cluster before it denies that, because they may have begun to just now."""
        status = self._round_status()
        if self._node is not None and status is not None and not status.stoppable:
            with suppress(SignalException):  # the workers must still be stopped
                _report(channel_of(self._node.participant).refresh_status(), CONFIRM_S)
            status = self._round_status()
        return status is not None and status.stoppable

    def _release_lifelines(self, pids: set[int]) -> None:
        for pid in pids:
            self._lifelines.pop(pid).release()

    def _stop_with_notice(self, received: signal.Signals) -> signal.Signals:
        """Waits until the workers have saved and ended. Returns the signal for those that have not."""
        assert self._node is not None
        participant, workers, timeout_s = self._node.participant, self._agent._pcontext, self._shutdown_timeout_s
        deadline, signal_at = CLOCK.now() + timeout_s, CLOCK.now() + CONFIRM_S
        self._signals.ignore()
        self.state = State.NOTIFIED
        log_line(f"{received.name}: the workers have {timeout_s:g} s to finish their step and save")
        notice = participant.preempt(received.name)
        threading.Thread(target=_report, args=(notice, timeout_s), name="raftkv notice", daemon=True).start()
        while (status := self._round_status()) is not None:
            recorded = status.HasField("preemption")
            # torch's poll stops all workers if one has ended by a signal, and the others may still be saving.
            may_poll = not _running(workers) if self.state is not State.NOTIFIED else recorded
            result = workers.wait(0) if may_poll else None
            if result is not None or self._have_stopped():
                # Without a stop the report would be a success. But a handler of the program's own may have exited with 0.
                if (
                    status.preemption.stopping
                    and not (result is not None and result.is_failed())
                    and self.state is State.NOTIFIED
                ):
                    _report(participant.succeed())
                    if result is None:
                        self._leave()
                break
            if CLOCK.now() > deadline:
                log_line(f"the workers have not stopped within {timeout_s:g} s: raise --rdzv-conf shutdown_timeout")
                return signal.SIGKILL
            if not recorded and CLOCK.now() > signal_at:
                self._signal_workers(received)
                signal_at = CLOCK.now() + REPEAT_S
            self._pause(POLL_S / 2)
        return signal.SIGTERM

    def _signal_workers(self, received: signal.Signals) -> None:
        """Signals each worker alone: its group has the processes of its DataLoaders."""
        if self.state is State.NOTIFIED:
            log_line("the cluster has not confirmed the notice, so the workers get the signal itself")
        self.state = State.SIGNALLED
        for pid in _running(self._agent._pcontext).values():
            with suppress(ProcessLookupError):
                os.kill(worker_behind(pid), received)

    def _round_status(self) -> pb.Standing | None:
        """The job's status while the round of the running workers lasts."""
        if self._node is None or self.state in _ENDED:
            return None
        status, world = self._node.participant.status, self._node.participant.round
        return status if status is not None and world is not None and status.token == world.token else None


def _running(workers: Any) -> dict[int, int]:
    """The ids of the processes of torch's PContext that have not ended, by local rank."""
    if hasattr(workers, "subprocess_handlers"):
        handlers = dict(workers.subprocess_handlers)  # a request for stacks calls this on another thread
        return {local: each.proc.pid for local, each in handlers.items() if each.proc.poll() is None}
    return {local: each.pid for local, each in enumerate(workers._pc.processes) if each.is_alive()}


def _exit_codes(workers: Any) -> dict[int, int]:
    """Of the processes of torch's PContext that have ended, by local rank."""
    if hasattr(workers, "subprocess_handlers"):
        codes = {local: each.proc.poll() for local, each in dict(workers.subprocess_handlers).items()}
    else:
        codes = {local: each.exitcode for local, each in enumerate(workers._pc.processes)}
    return {local: code for local, code in codes.items() if code is not None}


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
