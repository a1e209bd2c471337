"""What all recipes with a `Held` share: the methods of a hold, from any task and at any time, and the rules for its work.

two holders        more holders are at work than the recipe has places
work after loss    the body of a block goes on although its hold was lost
ended by another   a hold was released, and no call was meant to release it
lost for nothing   a hold was lost without a fault
needless error     a body was cancelled, or its block has failed, without a cause in the contract
needless wait      a planned end keeps the key, although all work has left
"""

import asyncio
from collections.abc import Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from dataclasses import dataclass, field
from functools import cached_property, partial
from math import inf
from typing import Any

from raftkv.client import Put
from raftkv.errors import LeaseNotFoundError, LostError
from raftkv_chaos.sim.programs.model import PATIENCE_S, Call, Model, Task, Work, action
from raftkv_chaos.sim.programs.program import TTL_S, Steps

HAND_OVER = b"+hand-over"
"""Appended to the key of a hold, it requests a hand-over."""
WHOSE = ("own", "any")
"""The task's last hold, or that of its process. Either may have ended long ago."""
CLEAN_UPS_S = (0.0, 0.0, 0.2)
"""How long a cancelled body needs to stop."""
RELEASE_TIMEOUT_S = 10.0
SLOW_CLEAN_UP_S = 13.5
"""Longer than every default limit."""
RELEASES = frozenset({"release", "release_in_time", "resign", "failed"})
GRACE_S = 3.0
"""Of a planned end, as the contract has it. With a health check, it is half of the TTL."""
SLACK_S = 0.3


@dataclass(eq=False)
class Hold:
    """A `Held`, and what the program has done with it."""

    held: Any
    task: Task
    source: Any
    """The object that it was acquired through."""
    in_block: bool = False
    body_runs: bool = False
    protected: bool = False
    """Whether a body runs that relies on the client to stop it, or to wait for it."""
    task_knows: bool = False
    """Whether its own task has ended it, or has got a LostError for it."""
    may_end: bool = False
    """Whether a call was meant to end it."""
    must_end: bool = False
    ended_at: float = inf
    check: str = ""
    """The kind of its health check."""
    pieces: list[Task] = field(default_factory=list)
    """The tasks that rely on `working()`."""
    polled: bool = False
    released_itself: bool = False
    resigned: bool = False
    """Whether it was not lost when `ended` was set."""
    stops_at_once: bool = False
    """Whether it has ended by a hand-over or bad health in a program that 0.3 could run."""
    notified_at: float = inf
    """When `ended` was set. Known only in the simulator."""
    left_at: float = 0.0
    """When its last work has left."""

    @property
    def grace_s(self) -> float:
        """Seconds from a planned end to the cancellation of its tasks."""
        if self.stops_at_once:
            return 0.0
        return TTL_S / 2 if self.check else GRACE_S

    @property
    def keeps_place(self) -> bool:
        """After a request for a hand-over, the key stays until the block has ended, and for a task that has polled."""
        return self.ended_at == inf or ((self.body_runs or self.polled) and self.held.hand_over_requested.is_set())


async def _together(form: str, *calls: Coroutine[Any, Any, None]) -> None:
    """Runs the calls in tasks, which are cancelled with the caller."""
    if form == "group":
        async with asyncio.TaskGroup() as group:
            for call in calls:
                group.create_task(call)
        return
    tasks = [asyncio.get_running_loop().create_task(call) for call in calls]
    try:
        await (asyncio.gather(*tasks) if form == "gather" else asyncio.wait(tasks))
    finally:
        for task in tasks:
            task.cancel()


class HoldModel(Model):
    """The base of their models."""

    @cached_property
    def holds(self) -> list[Hold]:
        """All so far, the oldest first."""
        return []

    @cached_property
    def revoked(self) -> set[int]:
        """Leases that a fault has ended. Their holders learn that too late, whatever the client does."""
        return set()

    def may_work_together(self, holds: list[Hold]) -> bool:  # noqa: ARG002 (for subclasses)
        """Whether the recipe allows these holders at once."""
        return True

    def begin(self, task: Task, held: Any, source: Any, *, may_end: bool = False, check: str = "") -> Hold:
        """Records a new hold."""
        self.holds.append(
            hold := Hold(held, task, source, may_end=may_end or bool(check) or task.process in self.closed, check=check)
        )

        def on_ended() -> None:
            hold.notified_at = self.runtime.now()
            hold.resigned = not held.lost.announced
            hold.stops_at_once = not (hold.resigned or held._work.declared)

        if not self.runtime.blocking:
            held.ended.add_callback(on_ended)
        self.check()
        return hold

    def find(self, task: Task, whose: str) -> Hold | None:
        """`whose`: one of WHOSE."""
        own = whose == "own"
        found = [each for each in self.holds if each.task is task or (not own and each.task.process == task.process)]
        return found[-1] if found else None

    def is_live(self, hold: Hold) -> bool:
        """Whether its process would find that it has not ended."""
        return not self.runtime.evaluate(hold.task.process, hold.held.ended.is_set)

    def is_lost(self, hold: Hold) -> bool:
        """Whether its process would find it lost."""
        return self.runtime.evaluate(hold.task.process, hold.held.lost.is_set)

    def is_at_work(self, hold: Hold) -> bool:
        """Whether its task has the right to assume that it holds. Without a fault, a loss is a hand-over, which waits for it."""
        if (hold.task_knows and not hold.pieces) or hold.held.lease in self.revoked:
            return False
        if self.is_live(hold):
            return True
        is_overdue = self.runtime.now() >= hold.notified_at + self._limit_s(hold)
        is_awaited = self.program.recipe != "party" and bool(hold.protected or hold.pieces) and not is_overdue
        return is_awaited and (self.calm or not self.is_lost(hold))

    def _limit_s(self, hold: Hold) -> float:
        """For how long after its end a hold must at least keep the key for its work."""
        process = hold.task.process
        if process in self.closed:  # its lease is no longer renewed
            return TTL_S / 2
        if hold.check:
            return TTL_S
        is_released = any(call.method in RELEASES and call.task.process == process for call in self.calls)
        return RELEASE_TIMEOUT_S if is_released else inf

    def check(self) -> None:
        for hold in self.holds:
            if hold.ended_at == inf and not self.is_live(hold):
                if not (hold.protected or hold.pieces):
                    hold.ended_at = self.runtime.now()
                if not (hold.may_end or self.is_lost(hold)):
                    self.report("ended by another", f"{hold.task.name} no longer has {hold.held!r}")
                if self.calm and not hold.may_end and self.is_lost(hold):
                    self.report("lost for nothing", f"{hold.task.name} has lost {hold.held!r}")
            self._check_wait(hold)
        working = [hold for hold in self.holds if hold.ended_at == inf and self.is_at_work(hold)]
        if not self.may_work_together(working):
            self.report("two holders", " and ".join(f"{hold.task.name} works with {hold.held!r}" for hold in working))

    def _check_wait(self, hold: Hold) -> None:
        if self.calm and not (hold.body_runs or hold.pieces or hold.polled):
            idle_s = self.runtime.now() - max(hold.notified_at, hold.left_at)
            if idle_s > SLACK_S and not hold.held._over.done():
                self.report("needless wait", f"{hold.held!r} has had no work for {idle_s:.1f} s")

    def check_cancellation(self, hold: Hold, *, released_itself: bool) -> None:
        """Called by work that is cancelled. If the hold has done that, the contract must have a cause."""
        by_hold = any(block.cancellations and block.task is asyncio.current_task() for block in hold.held._work)
        if not by_hold or hold.held._key_lost:
            return
        if self.program.recipe == "party":
            has_cause = not hold.resigned
        else:
            has_cause = not released_itself and self.runtime.now() >= hold.notified_at + hold.grace_s - 0.001
        if not has_cause:
            self.report("needless error", f"work of {hold.held!r} is cancelled")

    async def stalled(self, _judge: Task) -> str:
        late = [hold.task.name for hold in self.holds if hold.must_end and hold.protected and self.is_live(hold)]
        return f"{late[0]} does not hand over" if late else ""

    def may_stay(self, key: bytes) -> bool:
        return key.endswith(HAND_OVER)  # it belongs to the requester

    def on_worked(self, task: Task) -> None:
        for hold in self.holds if not self.runtime.blocking else ():
            relies = task in hold.pieces or (hold.task is task and hold.protected and not hold.task_knows)
            limit = hold.notified_at + (0.0 if hold.stops_at_once else GRACE_S) + SLACK_S
            has_grace = not self.calm or self.program.recipe == "party" or self.runtime.now() < limit
            if relies and (hold.held._key_lost or not has_grace):
                self.report("work after loss", f"{task.name} goes on in the block of {hold.held!r}")

    async def run_body(self, hold: Hold, body: Steps, clean_up: float, then: Work | None = None) -> None:
        """Runs the body of a block. A thread cannot be stopped, so it counts as at work only while its hold is live."""
        hold.in_block, hold.body_runs, hold.protected = True, True, not self.runtime.blocking
        try:
            await self.run_steps(hold.task, body)
            if then is not None:
                await then()
        except asyncio.CancelledError:
            self.note(hold.task, "its body is cancelled")
            self.check_cancellation(hold, released_itself=hold.released_itself)
            if clean_up:
                await self.runtime.sleep(clean_up)
            raise
        finally:
            self.check()
            self.note(hold.task, "its body ends")
            hold.left_at = self.runtime.now()
            hold.body_runs, hold.protected, hold.may_end = False, False, True

    async def run_piece(self, task: Task, hold: Hold, *, seconds: float, clean_up: float, releases: bool) -> None:
        """The body of `working()`. With a `clean_up`, it outlasts its cancellation, as a thread does."""
        try:
            if releases:
                await self.end(task, hold, "release")
            else:
                hold.pieces.append(task)
            await self.work(task, seconds)
        except asyncio.CancelledError:
            self.check_cancellation(hold, released_itself=releases)
            await self.runtime.sleep(clean_up)
            raise
        finally:
            self.check()
            hold.left_at = self.runtime.now()
            if not releases:
                hold.pieces.remove(task)

    async def call_held(self, task: Task, hold: Hold, method: str, *args: Any) -> Any:
        """Calls a method of a hold, which may report that the hold has ended."""
        try:
            return await self.call(task, hold.held, method, *args, raises=(LostError,))
        except LostError:
            hold.task_knows |= hold.task is task
            if self.calm and not hold.may_end:
                self.report("lost for nothing", f"{method} of {hold.held!r} raises LostError")
            raise

    async def end(self, task: Task, hold: Hold, method: str) -> None:
        """Calls a method that ends the hold."""
        hold.may_end = True
        hold.task_knows |= hold.task is task
        hold.released_itself |= hold.task is task and method in {"release", "resign"}
        await self.call_held(task, hold, method)

    async def let_go(self, task: Task) -> None:
        for hold in list(self.holds):
            if hold.task.process == task.process and not hold.in_block and self.is_live(hold):
                await self.end(task, hold, "release")

    async def revoke(self, judge: Task, process: int) -> None:
        for lease in [hold.held.lease for hold in self.holds if hold.task.process == process][-1:]:
            self.revoked.add(lease)
            with suppress(LeaseNotFoundError):
                await self.runtime.invoke(partial(self.runtime.client(judge.process).lease_revoke, lease, timeout=PATIENCE_S))

    # --- actions

    @action(0.5)
    async def close_client(self, task: Task) -> None:
        for hold in self.holds:
            hold.may_end |= hold.task.process == task.process
            hold.task_knows |= hold.task is task
        await super().close_client(task)

    @action(1.5, whose=WHOSE, method=("release", "release", "release_in_time"))
    async def release_held(self, task: Task, whose: str, method: str) -> None:
        if hold := self.find(task, whose):
            await self.end(task, hold, "release" if self.runtime.blocking else method)

    @action(form=("gather", "wait", "group"), direct=(False, True), beside=(0.0, 0.3, 3.5))
    async def release_in_helper(self, task: Task, form: str, *, direct: bool, beside: float) -> None:
        """Releases its own hold in a thread of a pool, or in a helper task while another one works for `beside` seconds."""
        if (hold := self.find(task, "own")) is None:
            return
        hold.may_end = True
        hold.task_knows |= direct or self.runtime.blocking or self.program.recipe != "election"
        self.calls.append(Call(task, hold.held, "release", self.runtime.now(), self.runtime.now()))
        self.note(task, f"a helper releases {hold.held!r}")
        if self.runtime.blocking:
            with ThreadPoolExecutor(1) as pool:
                await self.runtime.invoke(pool.submit(copy_context().run, hold.held.release).result)
            return

        async def work() -> None:
            try:
                await self.work(task, beside, in_child=form != "gather")
            finally:  # also after a cancellation, the block then waits only for its own release
                self.check()
                hold.task_knows = True

        async def release() -> None:
            await hold.held.release()

        try:
            await _together(form, work(), hold.held.release() if direct else release())
        finally:
            hold.task_knows = True

    @action(whose=WHOSE, method=("check", "check_lost", "verify", "txn", "guard"))
    async def use_held(self, task: Task, whose: str, method: str) -> None:
        if hold := self.find(task, whose):
            was_live = self.is_live(hold)
            result = await self.call_held(task, hold, method)
            if method == "check" and not was_live:
                self.report("wrong result", f"check() passes for {hold.held!r}")
            if method == "verify" and not result and self.calm and not hold.may_end:
                self.report("wrong result", f"verify() fails for {hold.held!r}")

    @action(0.7)
    async def request_hand_over(self, task: Task) -> None:
        """As an operator does, from any process."""
        for hold in self.holds[-1:]:
            hold.may_end = True
            client = self.runtime.client(task.process)
            await self.call(task, client, "txn", [hold.held.guard()], [Put(hold.held.key + HAND_OVER, "")])
            hold.must_end = hold.protected

    @action(0.3, whose=WHOSE)
    async def wait_for_end(self, task: Task, whose: str) -> None:
        if hold := self.find(task, whose):
            await self.call(task, hold.held.ended, "add_callback", lambda: None)
            if self.runtime.blocking:
                await self.call(task, hold.held.ended, "wait", 0.3)
            else:
                await self.call(task, hold.held.ended, "wait", wait_for=0.3)
            if self.use(hold.held.ended, "is_set")() and hold.held.remaining:
                self.report("wrong result", f"{hold.held!r} has ended, but has time left")
