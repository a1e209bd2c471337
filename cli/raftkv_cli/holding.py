"""Holds a lock or leadership while a program runs or until Ctrl-C, for `raftkv lock` and `raftkv elect`.

    waiting --acquired--> held --program ends, or Ctrl-C--> released
       |                   `---- lost --> SIGTERM to the program, SIGKILL after --grace --> failed
       `-- Ctrl-C --> withdrawn

`supervisor` runs the program, and forwards signals to it.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, TypeVar

import click

from raftkv_cli.formats.terminal import echo
from raftkv_cli.main import KILLED_BY
from raftkv_cli.signals import SignalQueue
from raftkv_cli.supervisor import TERMINATE, KeepLock, Program, SupervisedProgram

if TYPE_CHECKING:
    from raftkv.client import Client
    from raftkv.recipes.acquisition import Acquirable
    from raftkv.recipes.held import Held

NOT_ACQUIRED = 75
"""The exit code if another client holds it: a temporary failure (EX_TEMPFAIL), as in BSD's lockf."""


class _HeldByAnother(click.ClickException):
    exit_code = NOT_ACQUIRED


AnyHeld = TypeVar("AnyHeld", bound="Held")


async def acquire(what: "Acquirable[AnyHeld]", signals: SignalQueue, timeout_s: float | None) -> AnyHeld:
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


async def hold_until_signal(held: "Held", signals: SignalQueue) -> None:
    """Waits for a signal. Raises click.ClickException if the hold is lost first."""
    over = asyncio.Event()
    held.lost.add_callback(over.set)
    with signals.handled_by(lambda _: over.set()):
        await over.wait()
    raise_if_lost(held)


async def run(held: "Held", signals: SignalQueue, program: Program, keep_lock: KeepLock) -> int:
    """Runs the program while it is held; returns its exit code.

    Raises click.ClickException if the hold is lost first; the program has been terminated then.
    """
    held.at_risk.add_callback(lambda: _warn(held))
    supervised = SupervisedProgram(program, keep_lock)
    held.lost.add_callback(lambda: supervised.send(TERMINATE))
    with signals.handled_by(supervised.send):
        code = await supervised.wait()
    raise_if_lost(held)
    return code


@asynccontextmanager
async def kept_alive(client: "Client", lease: int, delay_s: float) -> AsyncIterator[None]:
    """Keeps the lease of a killed holder alive during the block and the lock delay, if the cluster is reachable; then revokes it."""
    from raftkv.errors import RaftKVError

    adopted = client.adopt_lease(lease, revoke=True)
    with suppress(RaftKVError):
        await adopted.open()
    yield
    await asyncio.sleep(delay_s)
    await adopted.close()


def raise_if_lost(held: "Held") -> None:
    """Raises click.ClickException if the hold is lost."""
    if held.lost.is_set():
        raise click.ClickException(f"session expired: {held.name} is lost: {held.lost_reason}")


def _warn(held: "Held") -> None:
    if held.ended.is_set():
        return
    _report(f"{held.name}: renewal fails; lost in {held.remaining:.1f} s unless it succeeds")


def _report(line: str) -> None:
    echo(line, err=True)
