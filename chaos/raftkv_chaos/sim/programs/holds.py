"""What all recipes with a `Held` share: the methods of a hold, from any task and at any time, and the rules for its work.

A hold's key is deleted only when its work has ended or has itself released it, when its lease is lost, or after a limit that the
program has set: a finite `stop_timeout`, or a failed health check. The programs' operator never forces a hand-over.

early release      a key was deleted against that rule
two holders        more holders are at work than the recipe has places
work after loss    the body of a block goes on although its hold was lost
ended by another   a hold was released, and no call was meant to release it
lost for nothing   a hold was lost without a fault
needless error     a body was cancelled, or its block has failed, without a cause in the contract
needless wait      a planned end keeps the key, although all work has left or `stop_timeout` has passed
late return        a release waits for the work longer than the client's timeout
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
WHOSE = ("own", "any", "other")
"""The last hold of the task, of its process, or of the other tasks of its process. It may have ended long ago."""
STOP_TIMEOUTS_S = (None, None, None, 1.0, 8.0, inf)
CLEAN_UPS_S = (0.0, 0.0, 0.2)
"""How long a cancelled body needs to stop."""
CLIENT_TIMEOUT_S = 5.0
SLOW_WORK_S = 13.5
"""Longer than the TTL, the client's timeout and the time until the client logs a wait for work. None of them limits that wait."""
GRACE_S = 3.0
"""Of a planned end, but at most half of the stop timeout."""
HELPER_WAIT_S = 0.25
"""How long a release from a helper of the work waits for that work."""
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
    released_itself: bool = False
    """Whether its body has released it, in the body's own task or thread."""
    task_knows: bool = False
    """Whether its own task has ended it, or has got a LostError for it."""
    may_end: bool = False
    """Whether a call was meant to end it."""
    must_end: bool = False
    withdrawn: bool = False
    """Whether an operator has withdrawn a request for a hand-over."""
    check: str = ""
    """The kind of its health check."""
    may_be_unhealthy: bool = False
    failed_check: bool = False
    """Whether `check()`, `working()` or the like has raised an error in another task than that of the body."""
    pieces: dict[Task, bool] = field(default_factory=dict)
    """The tasks in `working()`, and whether each has ended the hold itself."""
    readers: list[Task] = field(default_factory=list)
    """The tasks that work because `is_leader` was true."""
    resigned: bool = False
    """Whether it was not lost when `ended` was set."""
    notified_at: float = inf
    """When `ended` was set. Known only in the simulator, like the next two."""
    lost_at: float = inf
    stopped_at: float = inf
    """When `stop` of its elector was called."""
    closed_at: float = inf
    """When `close` of its client was called."""
    live_at: float = 0.0
    """The last time at which it had certainly not ended."""
    busy_at: float = 0.0
    """The last time at which it had work."""
    ended_at: float = inf
    """When it had ended and had no work."""

    @property
    def has_open_block(self) -> bool:
        """Whether a block relies on the key. Only a main block gives that up by a release."""
        return (self.body_runs and not self.released_itself) or bool(self.pieces)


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

    @cached_property
    def declared(self) -> set[Task]:
        """The `Hold.task` of each hold whose `working()` was used. Its elector then waits for no reader, also in later terms."""
        return set()

    def may_work_together(self, holds: list[Hold]) -> bool:  # noqa: ARG002 (for subclasses)
        """Whether the recipe allows these holders at once."""
        return True

    def begin(self, task: Task, held: Any, source: Any, *, may_end: bool = False, check: str = "") -> Hold:
        """Records a new hold."""
        is_closed = task.process in self.closed
        hold = Hold(held, task, source, may_end=may_end or bool(check) or is_closed, check=check)
        hold.closed_at = 0.0 if is_closed else inf
        self.holds.append(hold)

        def on_ended() -> None:
            hold.live_at = hold.notified_at = self.runtime.now()
            hold.resigned = not held.lost.announced

        def on_lost() -> None:
            hold.lost_at = self.runtime.now()

        if not self.runtime.blocking:
            held.ended.add_callback(on_ended)
            held.lost.add_callback(on_lost)
        self.check()
        return hold

    def find(self, task: Task, whose: str) -> Hold | None:
        """`whose`: one of WHOSE."""
        is_own = {"own": {True}, "any": {True, False}, "other": {False}}[whose]
        found = [each for each in self.holds if each.task.process == task.process and (each.task is task) in is_own]
        return found[-1] if found else None

    def is_live(self, hold: Hold) -> bool:
        """Whether its process would find that it has not ended."""
        return not self.runtime.evaluate(hold.task.process, hold.held.ended.is_set)

    def is_lost(self, hold: Hold) -> bool:
        """Whether its process would find it lost."""
        return self.runtime.evaluate(hold.task.process, hold.held.lost.is_set)

    def is_at_work(self, hold: Hold) -> bool:
        """Whether its work has the right to assume that it holds. Without a fault, a loss is a hand-over, which waits for it."""
        if hold.held.lease in self.revoked:
            return False
        return self.is_live(hold) or (self.must_keep_key(hold) and (self.calm or not self.is_lost(hold)))

    def must_keep_key(self, hold: Hold) -> bool:
        """Whether the rule keeps the key of an ended hold, as long as its lease lasts. A party has no successor that must wait."""
        has_work = hold.has_open_block or (bool(hold.readers) and hold.task not in self.declared)
        limit = min(hold.live_at + self._stop_timeout_s(hold), hold.closed_at + TTL_S / 2)  # a closed client renews no lease
        return has_work and self.runtime.now() < limit and self.program.recipe != "party"

    def _stop_timeout_s(self, hold: Hold) -> float:
        return self._chosen_timeout_s(TTL_S if hold.may_be_unhealthy else inf)

    def _chosen_timeout_s(self, default: float = inf) -> float:
        chosen = self.program.options.get("stop_timeout")
        return default if chosen is None else float(chosen)

    def check(self) -> None:
        now = self.runtime.now()
        polling = {hold.task for hold in self.holds if hold.readers}  # a reader may outlast its term, and delays the next one
        for hold in self.holds:
            if hold.has_open_block or hold.task in polling:
                hold.busy_at = now
            if hold.ended_at < inf:
                continue
            if self.is_live(hold):
                hold.live_at = now
                if now > hold.stopped_at and self.calm:
                    self.report("wrong result", f"{hold.held!r} has not ended, although its elector is stopping")
                continue
            if not (hold.has_open_block or hold.readers):
                hold.ended_at = now
            if not (hold.may_end or self.is_lost(hold)):
                self.report("ended by another", f"{hold.task.name} no longer has {hold.held!r}")
            if self.calm and not hold.may_end and self.is_lost(hold):
                self.report("lost for nothing", f"{hold.task.name} has lost {hold.held!r}")
        # After a withdrawn hand-over, two terms have the same token.
        working = list(
            {hold.held.token: hold for hold in self.holds if hold.ended_at == inf and self.is_at_work(hold)}.values()
        )
        if not self.may_work_together(working):
            self.report("two holders", " and ".join(f"{hold.task.name} works with {hold.held!r}" for hold in working))

    async def check_keys(self, judge: Task) -> None:
        """Unlike `two holders`, this needs no rival, and can tell a hand-over from a loss during faults and on threads."""
        kept = [hold for hold in self.holds if self.must_keep_key(hold) and not self.is_live(hold)]
        idle = [hold for hold in {hold.held.token: hold for hold in self.holds}.values() if self._should_be_deleted(hold)]
        if not (kept or idle):
            return
        leases = {each.create_revision: each.lease for each in await self.keys(judge)}
        for hold in kept:
            if hold.held.token not in leases and self.must_keep_key(hold) and (self.calm or await self._has_lease(judge, hold)):
                self.report("early release", f"the key of {hold.held!r} is deleted before its work has ended")
        for hold in idle:
            if (
                leases.get(hold.held.token) == hold.held.lease and self.calm
            ):  # the key of a failed job stays under another lease
                self.report("needless wait", f"{hold.held!r} keeps its key")

    async def _has_lease(self, judge: Task, hold: Hold) -> bool:
        read = partial(self.runtime.client(judge.process).lease_time_to_live, hold.held.lease, timeout=PATIENCE_S)
        return bool((await self.runtime.invoke(read)).TTL > 0)

    def _should_be_deleted(self, hold: Hold) -> bool:
        """True for a second, which saves reads. `left behind` finds a key that stays."""
        due_at = min(max(hold.notified_at, hold.busy_at), hold.notified_at + self._chosen_timeout_s())
        return self.calm and hold.closed_at == inf and 0 < self.runtime.now() - due_at - self.runtime.settle_s - SLACK_S < 1

    def check_cancellation(self, hold: Hold, *, released_itself: bool) -> None:
        """Called by work that is cancelled. If the hold has done that, the contract must have a cause."""
        by_hold = any(block.cancellations and block.task is asyncio.current_task() for block in hold.held._work)
        if not by_hold or hold.held._key_lost:
            return
        if self.program.recipe == "party":
            has_cause = not hold.resigned
        else:
            grace_s = 0.0 if hold.failed_check else min(GRACE_S, self._stop_timeout_s(hold) / 2)
            has_cause = not released_itself and self.runtime.now() >= hold.notified_at + grace_s - 0.001
        if not has_cause:
            self.report("needless error", f"work of {hold.held!r} is cancelled")

    async def stalled(self, _judge: Task) -> str:
        late = [
            hold.task.name
            for hold in self.holds
            if hold.must_end and not hold.withdrawn and hold.body_runs and self.is_live(hold)
        ]
        return f"{late[0]} does not hand over" if late else ""

    def may_stay(self, key: bytes) -> bool:
        return key.endswith(HAND_OVER)  # it belongs to the requester

    def on_worked(self, task: Task) -> None:
        for hold in self.holds if not self.runtime.blocking else ():
            is_body = hold.task is task and hold.body_runs and not hold.task_knows
            cancel_at = hold.notified_at + min(GRACE_S, self._chosen_timeout_s() / 2)
            cancel_at = min(cancel_at, hold.stopped_at) if is_body else inf if hold.pieces.get(task) else cancel_at
            is_late = self.calm and self.program.recipe != "party" and self.runtime.now() > cancel_at + SLACK_S
            if (is_body or task in hold.pieces) and (hold.held._key_lost or is_late):
                self.report("work after loss", f"{task.name} goes on in the block of {hold.held!r}")

    async def run_body(self, hold: Hold, body: Steps, clean_up: float, then: Work | None = None) -> None:
        """Runs the body of a main block."""
        hold.in_block = hold.body_runs = True
        try:
            await self.run_steps(hold.task, body)
            if then is not None:
                await then()
        except asyncio.CancelledError:
            self.note(hold.task, "its body is cancelled")
            self.check_cancellation(hold, released_itself=hold.released_itself)
            if clean_up:
                await self.stay_busy(hold.task, clean_up)
            raise
        finally:
            self.check()
            self.note(hold.task, "its body ends")
            hold.body_runs, hold.may_end = False, True

    async def run_piece(self, task: Task, hold: Hold, seconds: float, clean_up: float, end: Work | None) -> None:
        """The body of `working()`. With a `clean_up`, it outlasts its cancellation, as a thread does.

        `end`: it first ends the hold with this, as a signal handler may, and still relies on the key.
        """
        hold.pieces[task] = end is not None
        try:
            if end is not None:
                await end()
            await self.work(task, seconds)
        except asyncio.CancelledError:
            self.check_cancellation(hold, released_itself=end is not None)
            await self.stay_busy(task, clean_up)
            raise
        finally:
            self.check()
            del hold.pieces[task]

    async def call_held(self, task: Task, hold: Hold, method: str, *args: Any) -> Any:
        """Calls a method of a hold, which may report that the hold has ended."""
        try:
            return await self.call(task, hold.held, method, *args, raises=(LostError,))
        except LostError:
            hold.task_knows |= hold.task is task
            hold.failed_check |= task is not hold.task or task not in self.tasks  # also the callback of an elector
            if self.calm and not hold.may_end:
                self.report("lost for nothing", f"{method} of {hold.held!r} raises LostError")
            raise

    async def end(self, task: Task, hold: Hold, method: str) -> None:
        """Calls a method that ends the hold."""
        self.expect_release(task, hold)
        began = self.runtime.now()
        await self.call_held(task, hold, method)
        self.check_return(hold, began, self.program.client_options.get("timeout", CLIENT_TIMEOUT_S) or inf)

    def expect_release(self, task: Task, hold: Hold) -> None:
        """Called before a call of this task that may release the hold."""
        hold.may_end = True
        hold.task_knows |= hold.task is task
        hold.released_itself |= hold.task is task and hold.body_runs

    def check_return(self, hold: Hold, began: float, limit_s: float) -> None:
        """Called when a release has returned."""
        if self.calm and self.runtime.now() > began + limit_s + self.runtime.settle_s:
            self.report("late return", f"the release of {hold.held!r} has waited for more than {limit_s} s")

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
            if hold.task.process == task.process:
                hold.closed_at = min(hold.closed_at, self.runtime.now())
                self.expect_release(task, hold)
        await super().close_client(task)

    @action(2, whose=WHOSE, method=("release", "release", "release_in_time"))
    async def release_held(self, task: Task, whose: str, method: str) -> None:
        if hold := self.find(task, whose):
            await self.end(task, hold, "release" if self.runtime.blocking else method)

    @action(form=("gather", "wait", "group"), direct=(False, True), beside=(0.0, 0.3, 3.5))
    async def release_in_helper(self, task: Task, form: str, *, direct: bool, beside: float) -> None:
        """Releases its own hold in a thread of a pool, or in a helper task while another one works for `beside` seconds.

        That counts as a release from outside, so its block keeps the key.
        """
        if (hold := self.find(task, "own")) is None:
            return
        hold.may_end = True
        self.calls.append(Call(task, hold.held, "release", self.runtime.now(), self.runtime.now()))
        self.note(task, f"a helper releases {hold.held!r}")
        if self.runtime.blocking:
            with ThreadPoolExecutor(1) as pool:
                await self.runtime.invoke(pool.submit(copy_context().run, hold.held.release).result)
            return

        async def release() -> None:
            began, is_inside = self.runtime.now(), hold.body_runs
            await hold.held.release()
            self.check_return(hold, began, HELPER_WAIT_S if is_inside else inf)

        await _together(form, self.work(task, beside, in_child=form != "gather"), hold.held.release() if direct else release())

    @action(0.7, after=(0.1, 0.5))
    async def check_in_helper(self, task: Task, after: float) -> None:
        """The error of the check would end a `gather` but not its other tasks, so the block must be cancelled by then."""
        hold = self.find(task, "own")
        if hold is None or self.runtime.blocking or self.program.recipe == "party":
            return
        parent = asyncio.current_task()
        assert parent is not None, "steps run in tasks"

        async def check() -> None:
            await self.work(task, after)
            try:
                hold.held.check()
            except LostError:
                hold.failed_check = True
                if hold.body_runs and not (hold.task_knows or parent.cancelling()):
                    self.report("work after loss", f"check() fails in a helper, and the block of {hold.held!r} goes on")

        await _together("gather", check())

    @action(whose=WHOSE, method=("check", "check_lost", "verify", "txn", "guard"))
    async def use_held(self, task: Task, whose: str, method: str) -> None:
        if hold := self.find(task, whose):
            was_live = self.is_live(hold) or bool(self.pending("done"))  # a job counts as held until its removal is confirmed
            result = await self.call_held(task, hold, method)
            if method == "check" and not was_live:
                self.report("wrong result", f"check() passes for {hold.held!r}")
            if method == "verify" and not result and self.calm and not hold.may_end:
                self.report("wrong result", f"verify() fails for {hold.held!r}")

    @action(0.7, withdraw_after=(None, None, 0.1, 1.0))
    async def request_hand_over(self, task: Task, withdraw_after: float | None = None) -> None:
        """As an operator does, from any process."""
        for hold in self.holds[-1:]:
            hold.may_end = True
            client = self.runtime.client(task.process)
            await self.call(task, client, "txn", [hold.held.guard()], [Put(hold.held.key + HAND_OVER, "")])
            hold.must_end = hold.body_runs
            if withdraw_after is not None:
                hold.withdrawn = True
                await self.work(task, withdraw_after)
                await self.call(task, client, "delete", hold.held.key + HAND_OVER)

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
