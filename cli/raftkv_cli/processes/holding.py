"""Holds a lock or leadership while a program runs or until Ctrl-C, for `raftkv lock` and `raftkv elect`.

    waiting --acquired--> held --program ends, or Ctrl-C--> released
       |                   |---- lost --> SIGTERM to the program, SIGKILL after --grace --> failed
       |                   `---- unhealthy, or `raftkv hand-over` --> the same signals --> released
       `-- Ctrl-C --> withdrawn

The cluster keeps the lease for longer than raftkv relies on it, so that a program that is cut off has ended before the next starts:

    last renewal         + --ttl         + --grace       + KILL_S
      | the program runs   | SIGTERM       | SIGKILL       | the lease expires

`supervisor` runs the program, and forwards signals to it.
"""

import asyncio
import signal
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from math import inf
from typing import TYPE_CHECKING, Any, cast

import click

from raftkv_cli.formats.terminal import echo
from raftkv_cli.main import KILLED_BY
from raftkv_cli.processes.health_check import HealthCheck
from raftkv_cli.processes.signals import SignalQueue
from raftkv_cli.processes.supervisor import KILL_S, TERMINATE, KeepLock, Program, SupervisedProgram

if TYPE_CHECKING:
    from raftkv.client import Client
    from raftkv.client.recipe_methods import WaitingKV
    from raftkv.recipes.acquisition import Acquirable
    from raftkv.recipes.held import Held

NOT_ACQUIRED = 75
"""The exit code if another client holds it: a temporary failure (EX_TEMPFAIL), as in BSD's lockf."""


class _HeldByAnother(click.ClickException):
    exit_code = NOT_ACQUIRED


class HandOver(click.ClickException):
    """The work has been stopped so that another client can take over. The caller still has to release."""


def reserve_grace[AnyHeld: Held](what: Acquirable[AnyHeld], grace_s: float) -> bool:
    """Lengthens the lease by the time that a program may need to end. Call it before `acquire`.

    A waiting client has no program, so its lease ends one TTL after its connection. Returns whether `claim_grace` must undo that.
    """
    options = what._lease_options._replace(stop_time=grace_s + KILL_S)  # noqa: SLF001 - no option of the Python API
    only_while_waiting = options.disconnect_grace is None
    what._lease_options = options._replace(disconnect_grace=options.ttl) if only_while_waiting else options  # noqa: SLF001
    return only_while_waiting


async def claim_grace(held: Held) -> None:
    """Makes the lease independent of its connection. Call it before the program starts. Raises LostError."""
    session = held._session  # noqa: SLF001
    await session.run(held.name, cast("WaitingKV", held.store).outlast_connection(held.lease, session.ttl))
    held.check()


async def release(held: Held) -> None:
    """Also ends the lease, so that the next campaign waits with one that ends with its connection."""
    if await held.release_in_time():
        await held._session.close()  # noqa: SLF001


async def acquire[AnyHeld: Held](
    what: Acquirable[AnyHeld], signals: SignalQueue, timeout_s: float | None, health: HealthCheck | None
) -> AnyHeld:
    """Waits until the lock or the leadership is acquired, and prints the key that it waits for to stderr.

    A signal withdraws the request and ends the command by click's Exit. If another client still holds it after `timeout_s` seconds,
    the exit code is NOT_ACQUIRED.
    """
    from raftkv.errors import NotAcquiredError

    others: list[bytes] = []

    def waiting_for(key: bytes) -> None:
        others.append(key)
        _report(f"{what.name}: waiting for the owner of {key.decode(errors='backslashreplace')}")

    what.waiting_for = waiting_for
    task = asyncio.current_task()
    assert task is not None
    received: list[int] = []

    def stop(number: int) -> None:
        received.append(number)
        task.cancel()

    with signals.handled_by(stop):
        try:
            if health is not None and health.start_period_s is None:
                return await _acquire_while_healthy(what, timeout_s, health)
            return await what.acquire(timeout_s != 0, timeout_s or None)
        except (NotAcquiredError, TimeoutError) as error:
            if others or isinstance(error, NotAcquiredError):
                raise _HeldByAnother(str(error)) from error
            raise click.ClickException(str(error)) from error
        except asyncio.CancelledError:
            if not received:
                raise
            task.uncancel()
            raise click.exceptions.Exit(KILLED_BY + received[0]) from None


async def _acquire_while_healthy[AnyHeld: Held](
    what: Acquirable[AnyHeld], timeout_s: float | None, health: HealthCheck
) -> AnyHeld:
    """Waits in the queue only while the check passes. Checks again at its turn, because the last result may be an interval old."""
    clock = asyncio.get_running_loop().time
    end = clock() + (inf if timeout_s is None else timeout_s)
    if not await health.passes():
        _report(f"{what.name}: not a candidate until the check passes; if it needs the program, set --health-start-period")
    while True:
        while health.problem:
            if health.due > end:
                raise click.ClickException(f"{what.name} was not acquired, because the health check fails: {health.problem}")
            await health.passes_next()
        left_s = max(0.0, round(end - clock(), 1))
        if (held := await _acquire_unless_check_fails(what, left_s, health)) is not None:
            if await health.passes() and not held.ended.is_set():
                return held
            await held.release()


async def _acquire_unless_check_fails[AnyHeld: Held](
    what: Acquirable[AnyHeld], timeout_s: float, health: HealthCheck
) -> AnyHeld | None:
    async def until_failure() -> None:
        while await health.passes_next():
            pass

    wait = asyncio.timeout(None)
    try:
        async with wait, _in_background(until_failure(), then=lambda: wait.reschedule(0)):
            return await what.acquire(timeout_s != 0, timeout_s or None)
    except TimeoutError:
        if not wait.expired():
            raise
    await what.release()  # the check may have failed just when it was acquired
    return None


async def hold_until_signal(held: Held, signals: SignalQueue, health: HealthCheck | None) -> None:
    """Waits for a signal. Raises click.ClickException if the hold is lost first, or HandOver."""
    over = asyncio.Event()
    with signals.handled_by(lambda _: over.set()):
        async with _stopped_by(over.set, held, health):
            await over.wait()


async def run(held: Held, signals: SignalQueue, program: Program, keep_lock: KeepLock, health: HealthCheck | None) -> int:
    """Runs the program while it is held; returns its exit code.

    Raises click.ClickException if the hold is lost first, or HandOver; the program has been terminated then.
    """
    held.at_risk.add_callback(lambda: _warn(held))
    supervised = SupervisedProgram(program, keep_lock, lambda: held.remaining)
    received: set[int] = set()

    def forward(number: int) -> None:
        received.add(number)
        supervised.send(number)

    try:
        with signals.handled_by(forward):
            async with _stopped_by(lambda: supervised.send(TERMINATE), held, health):
                code = await supervised.wait()
    except HandOver:
        if received.isdisjoint({signal.SIGINT, signal.SIGTERM, signal.SIGQUIT}):  # otherwise it must not campaign again
            raise
    return code


@asynccontextmanager
async def _stopped_by(stop: Callable[[], None], held: Held, health: HealthCheck | None) -> AsyncIterator[None]:
    """Calls `stop` when the work in the block must end, and raises the reason after the block."""
    reasons: list[str] = []

    def hand_over(reason: str) -> None:
        reasons.append(reason)
        stop()

    held.lost.add_callback(stop)
    held.hand_over_requested.add_callback(lambda: hand_over("an operator has requested it"))
    if health is None:
        yield
    else:
        async with _in_background(
            health.until_unhealthy(), then=lambda: hand_over(f"its health check fails: {health.problem}")
        ):
            yield
    raise_if_lost(held)
    if reasons:
        raise HandOver(f"{held.name} was handed over, because {reasons[0]}")


@asynccontextmanager
async def _in_background(checks: Coroutine[Any, Any, None], *, then: Callable[[], None]) -> AsyncIterator[None]:
    """Runs `checks` during the block, and calls `then` if they end first.

    An error is raised only after the block. A TaskGroup would cancel it, and the lock would be released while the program runs.
    """

    def ended(_: object) -> None:
        then()

    task = asyncio.get_running_loop().create_task(checks)
    task.add_done_callback(ended)
    try:
        yield
    finally:
        task.remove_done_callback(ended)
        task.cancel()
        await asyncio.wait([task])
    if not task.cancelled():
        task.result()


@asynccontextmanager
async def kept_alive(client: Client, lease: int, delay_s: float) -> AsyncIterator[None]:
    """Keeps the lease of a killed holder alive during the block and the lock delay, if the cluster is reachable; then revokes it."""
    from raftkv.errors import RaftKVError

    adopted = client.adopt_lease(lease, revoke=True)
    with suppress(RaftKVError):
        await adopted.open()
    yield
    await asyncio.sleep(delay_s)
    await adopted.close()


def raise_if_lost(held: Held) -> None:
    """Raises click.ClickException if the hold is lost."""
    if held.lost.is_set():
        raise click.ClickException(f"session expired: {held.name} is lost: {held.lost_reason}")


def _warn(held: Held) -> None:
    if held.ended.is_set():
        return
    _report(f"{held.name}: renewal fails; lost in {held.remaining:.1f} s unless it succeeds")


def _report(line: str) -> None:
    echo(line, err=True)
