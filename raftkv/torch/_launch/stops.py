"""Stops workers whose round has ended, without cutting a save that torch would complete.

After an event on another node, workers get a signal only

- when all remaining workers of the world wait for other ranks and write no file, so that they can only be waiting for lost ones,
- at a timeout that the user has set,
- or where torch's own agent would signal them too (stop_events.py).

Otherwise they end by themselves, and the other nodes start no workers meanwhile.
"""

import asyncio
import math
import os
import signal
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, suppress
from typing import Any

from torch.distributed.elastic.multiprocessing.api import SignalException

from raftkv._runtime.log_line import log_line
from raftkv.client import Client, Round
from raftkv.client.jobs.agent import NodeAgent
from raftkv.client.jobs.participant import channel_of
from raftkv.client.jobs.stops.keys import StopKeys, Stopping
from raftkv.client.jobs.stops.open_files import CLOCK, WRITE_PAUSE_S, Running, wait_for_exit
from raftkv.client.jobs.stops.waits import POLL_S, STILL_S, Waits
from raftkv.client.loop_thread import run_on_loop
from raftkv.errors import LeaseNotFoundError, RaftKVError
from raftkv.pb import rendezvous as pb
from raftkv.torch._launch.failures import WorkerDiagnosis
from raftkv.torch._launch.signals import signals_deferred
from raftkv.torch._launch.stop_events import LATER, NO_LIMIT, SOON, Limit, StopEvents

BRIEFLY_STILL_S = 1.0
"""In place of STILL_S where torch is about to signal the workers, whatever they do."""
OTHERS_POLL_S = 1.0
CHANGE_S = 0.02
"""The interval at which the loop's thread notices a change of the state."""
READS_PER_S = 1000
"""Of all nodes together."""
WITHDRAW_S = 1.0
"""If the key outlasts this time, the agent deletes it before its next round."""
ANSWER_S = 600.0
"""A cluster that stalls does not show that the other nodes have stopped their workers."""


class Stops:
    """For one agent's main thread."""

    def __init__(self, client: Client, node: NodeAgent, events: StopEvents, write_timeout_s: float | None) -> None:
        self._client, self._node, self._events = client, node, events
        self._write_timeout_s = math.inf if write_timeout_s is None else write_timeout_s
        self._keys = StopKeys(client, node.participant.job)
        self._lease = 0
        """Of this node's last key."""
        self._state = Stopping.WORKING
        self._all_wait = self._is_lost = self._others_stop = False
        self._status: pb.JobStatus | None = None
        """With the joins, which the cluster does not publish."""

    # --- this node's workers

    @contextmanager
    def stopping(self) -> Iterator[None]:
        """Keeps this node's key during the block."""
        status, world = self._node.participant.status, self._node.participant.round
        self._state, self._all_wait, self._status = Stopping.WORKING, False, None
        self._is_lost = _has_lost_place(status, world)
        try:
            with _in_background(self._publish):
                yield
        finally:
            with suppress(RaftKVError, TimeoutError):
                run_on_loop(asyncio.wait_for(self._keys.set(self._lease, None), WITHDRAW_S))

    def wait(self, workers: WorkerDiagnosis, running: Running, *, has_failed: bool) -> None:
        """Returns when the workers have ended, or may get a signal. `has_failed`: this node has ended the round itself."""
        waits, began = Waits(workers.observers), CLOCK.now()
        works_until, writes_until = math.inf, began + self._write_timeout_s
        while (pids := running()) and not self._node._outage_is_too_long(CLOCK.now()):  # noqa: SLF001 (its other names are public)
            now = CLOCK.now()
            for limit in self._limits(workers.exit_codes(), has_failed=has_failed):
                works_until = min(works_until, now + limit.work_s)
                if self._write_timeout_s == math.inf or not limit.write_s:
                    writes_until = min(writes_until, now + limit.write_s)
            waits.poll_files(pids)
            if now >= writes_until or (now >= works_until and not waits.written(WRITE_PAUSE_S)):
                return
            if waits.poll(pids, STILL_S if works_until == math.inf else BRIEFLY_STILL_S):
                self._state = Stopping.WAITING
            else:
                self._state = Stopping.WORKING
            wait_for_exit(lambda: {} if self._do_all_wait() else running(), now + POLL_S - CLOCK.now())
            if self._do_all_wait():
                return
            waits.explain("this node")

    def _do_all_wait(self) -> bool:
        return self._state is Stopping.WAITING and self._all_wait

    def _limits(self, exit_codes: Mapping[int, int], *, has_failed: bool) -> list[Limit]:
        participant = self._node.participant
        if participant.status is None or participant.round is None or self._is_lost:
            return [self._events.ordered]
        limits = [
            self._events.limit(each, participant.round) for each in (participant.status, self._status) if each is not None
        ]
        of_siblings = LATER if any(exit_codes.values()) else NO_LIMIT
        return [*limits, SOON if has_failed else of_siblings]

    async def _publish(self) -> None:
        participant, published = self._node.participant, None
        lease = channel_of(participant).lease_id
        while not self._is_lost:
            state, self._all_wait = self._state, False
            try:
                if state is not published:
                    self._lease = lease
                    await self._keys.set(lease, state)
                published, others = await self._keys.read(lease)
                self._all_wait = {published, *others} == {Stopping.WAITING}
                self._status = await self._client.rendezvous(participant.job).status()
            except LeaseNotFoundError:
                self._is_lost = True
            except RaftKVError:
                published = None
            due_at = CLOCK.now() + self._interval_s(POLL_S if state is Stopping.WAITING else OTHERS_POLL_S)
            while state is self._state and CLOCK.now() < due_at:  # noqa: ASYNC110 (another thread sets it)
                await asyncio.sleep(CHANGE_S)

    def _interval_s(self, usual_s: float) -> float:
        world = self._node.participant.round
        return max(usual_s, 0 if world is None else world.world_size / READS_PER_S)

    # --- those of other nodes

    def extending_join_timeout(self, timeout_s: float) -> AbstractContextManager[None]:
        """While other agents still stop their workers. A killed one does not return."""

        async def extend() -> None:
            interval_s = self._interval_s(OTHERS_POLL_S)
            while True:
                await asyncio.sleep(interval_s)
                interval_s = max(interval_s, min(2 * interval_s, timeout_s / 4))  # a spare may wait for weeks
                if await self._others_are(Stopping.WORKING, Stopping.WAITING):
                    self._node._restart_join_timeout()  # noqa: SLF001 (as above)

        return _in_background(extend)

    async def wait_for_others(self, world: Round) -> bool:
        """An elastic world, or one with a replacement, can form while earlier workers run. Returns False if it ends meanwhile."""
        while await self._others_are(*Stopping):
            await asyncio.sleep(self._interval_s(POLL_S))
            if (status := self._node.participant.status) is None or status.token != world.token:
                return False
        return True

    async def _others_are(self, *states: Stopping) -> bool:
        before, self._others_stop = self._others_stop, False
        with suppress(RaftKVError, TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                own, others = await self._keys.read(self._lease)
                if own is not None:
                    await self._keys.set(self._lease, None)
            self._others_stop = any(others[each] for each in states)
        if self._others_stop and not before:
            log_line("waiting for the workers of another node to end. The option write_timeout limits this wait")
        return self._others_stop


@contextmanager
def _in_background(work: Callable[[], Coroutine[Any, Any, None]]) -> Iterator[None]:
    async def start() -> asyncio.Task[None]:
        return asyncio.get_running_loop().create_task(work(), name="stop of workers")

    task = run_on_loop(start())
    try:
        yield
    finally:
        task.get_loop().call_soon_threadsafe(task.cancel)


def _has_lost_place(status: pb.JobStatus | None, world: Round | None) -> bool:
    """Whether the cluster has gone on without this node, so that no other one waits for its workers."""
    if status is None or world is None:
        return True
    if status.token == world.token:
        return False
    return status.round > world.number + 1 or (status.phase != pb.CLOSED and status.role not in {pb.SURVIVOR, pb.READY})


def terminate(workers: Any, running: Running, timeout_s: float) -> None:
    """Sends SIGTERM to torch's PContext, and waits. Raises SignalException if the agent gets a signal meanwhile.

    That signal is not passed on, because many scripts take a second one for an order to exit at once.
    """
    send = os.killpg if hasattr(workers, "subprocess_handlers") else os.kill  # as torch does
    has_sent = False
    try:
        with signals_deferred():
            for pid in running().values():
                with suppress(ProcessLookupError):
                    send(pid, signal.SIGTERM)
            has_sent = True
        wait_for_exit(running, timeout_s)
    except SignalException as error:
        if has_sent:
            log_line(f"{error.sigval.name}: the workers are already stopping. Repeat the signal to pass it on")
            wait_for_exit(running, timeout_s)
            workers.close(signal.SIGKILL)
        raise
