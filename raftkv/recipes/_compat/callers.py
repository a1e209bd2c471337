"""Decides which hold `lock.release()` ends when tasks or threads share the lock object.

the caller                                        releases
holds it                                          its own newest hold
has lost it                                       nothing
has failed in its last `acquire`                  only a hold that a finished helper has requested after that call
has never called `acquire`                        the hold of another caller: the call can have no other purpose
has held it before                                only a hold without a block, because the call may be a second release

A pool runs a job on any of its threads. So what an earlier job of that thread has done counts for less (`_means`).
"""

import asyncio
from collections.abc import Callable, MutableMapping
from dataclasses import dataclass
from inspect import unwrap
from typing import NamedTuple
from weakref import WeakKeyDictionary, ref

from raftkv.recipes._compat.calling_tasks import calling_tasks
from raftkv.recipes._compat.holds import Hold
from raftkv.recipes._compat.private_names import enabled
from raftkv.recipes.caller import ThreadOwner
from raftkv.recipes.log import ClientLogger

MAX_NAMED_OWNERS = 10_000
"""Bounds the records of owners that a program passes itself, because their end cannot be observed."""
_LOG = ClientLogger("release", quiet=False)


@dataclass(slots=True)
class _Record:
    """What one caller has done with the object."""

    attempt: int = 0
    """The number of its last `acquire` among those of all callers; 0: it has made none."""
    done: Callable[[], bool] = bool
    """Whether the pool job that made that call has ended."""
    failed: bool = False
    """Its last `acquire` has failed, or its hold was lost, and it has not called `release` since."""
    lost: ref[Hold] | None = None
    """Weak, because a hold keeps its caller's context, and so the key of this record."""
    loss_released: bool = False
    """A block or another caller has made the release that belongs to `lost`."""
    releases_for_others: bool = False


class _Hold(NamedTuple):
    held: Hold
    acquirer: _Record
    acquirer_done: Callable[[], bool]
    attempt: int

    @property
    def has_block(self) -> bool:
        return any(block.main for block in self.held._work)

    @property
    def passed_on(self) -> bool:
        return not self.has_block and (self.acquirer_done() or self.acquirer.releases_for_others)


def _means(record: _Record, hold: _Hold) -> bool:
    """Whether the `release` of a caller that holds nothing is meant for this hold of another."""
    if not record.attempt:
        return True
    if hold.has_block:
        return False
    if not record.failed:
        return True
    in_later_job = record.done()
    if record.lost is not None:
        return in_later_job and record.loss_released
    if hold.attempt > record.attempt:  # so this hold is not the reason for the failure
        return in_later_job or hold.acquirer_done()
    return in_later_job and hold.passed_on


class Callers:
    """The callers of one object, and their holds."""

    def __init__(self) -> None:
        self._records: MutableMapping[object, _Record] = WeakKeyDictionary()
        self._named: dict[object, _Record] = {}
        self._holds: list[_Hold] = []
        self._attempts = 0
        self._unreleased_loss: _Hold | None = None
        """The last hold without a block that was lost, until its `release`, which may come from any caller."""

    @staticmethod
    def task_that_calls(method: Callable[..., object]) -> object:
        """The current task; or the one that has made the call, if it runs nothing but the method, as in `wait_for(lock.acquire(), 5)`."""
        task = asyncio.current_task()
        if enabled() and task is not None and getattr(task.get_coro(), "cr_code", None) is unwrap(method).__code__:
            return calling_tasks(task)[:2][-1]
        return task

    def _record(self, caller: object) -> _Record:
        if isinstance(caller, asyncio.Task | ThreadOwner):
            return self._records.setdefault(caller, _Record())
        record = self._named[caller] = self._named.pop(caller, _Record())
        if len(self._named) > MAX_NAMED_OWNERS:
            del self._named[next(iter(self._named))]
        return record

    def acquiring(self, caller: object) -> None:
        """Called at the start of `acquire`, which counts as failed until `acquired`."""
        record = self._record(caller)
        self._attempts += 1
        record.attempt, record.failed = self._attempts, True
        record.done = caller.done if isinstance(caller, ThreadOwner) else bool

    def acquired(self, caller: object, held: Hold) -> None:
        """Called when `acquire` has succeeded."""
        record = self._record(caller)
        record.failed, record.lost = False, None
        hold = _Hold(held, record, caller.done if isinstance(caller, asyncio.Task | ThreadOwner) else bool, record.attempt)
        self._holds.append(hold)
        held.ended.add_callback(lambda: self._on_ended(hold))

    def _on_ended(self, hold: _Hold) -> None:
        self._holds.remove(hold)
        if hold.held.lost.announced:
            hold.acquirer.failed, hold.acquirer.lost = True, ref(hold.held)
            hold.acquirer.loss_released = hold.has_block
            if not hold.has_block:
                self._unreleased_loss = hold

    def to_release(self, caller: object) -> Hold | None:
        """The hold that a `release` of this caller refers to. It may be lost."""
        record = self._record(caller)
        holds = [hold for hold in self._holds if not hold.held.inherited]
        if own := [hold for hold in holds if hold.acquirer is record]:
            return own[-1].held
        other = max(reversed(holds), key=lambda hold: (_means(record, hold), hold.passed_on, not hold.has_block), default=None)
        is_meant = other is not None and _means(record, other)
        failed, loss = record.failed, self._unreleased_loss
        lost = None if record.lost is None else record.lost()
        record.failed, record.lost = False, None
        if failed and not is_meant:
            if loss is not None and loss.held is lost:
                self._unreleased_loss = None
            return lost
        if loss is not None and (other is None or other.has_block):
            self._unreleased_loss, loss.acquirer.loss_released = None, True
            return loss.held
        if other is None:
            return None
        if not is_meant:
            _LOG.warning(
                "%s: release() ignored: another caller holds it; use held.release(), or one object for each caller",
                other.held.name,
            )
            return None
        record.releases_for_others = True
        return other.held
