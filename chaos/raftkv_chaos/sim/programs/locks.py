"""The models of recipes that are used like a lock, with four rules beside those of all holds.

free place refused   a call that does not wait fails, although all callers at that time would have fitted
release ignored      `release` ends nothing, although it is meant for a hold without a block
stalled              a call waits, although all holders and waiting callers would fit
late wake-up         the key of a waiting call has its turn, and its hold does not begin
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import takewhile
from math import inf
from typing import Any, ClassVar

from raftkv.errors import HeldAlreadyError, LostError, NotAcquiredError
from raftkv.recipes.key_names import HAND_OVER
from raftkv_chaos.sim.programs.holds import CLEAN_UPS_S, SLOW_CLEAN_UP_S, WHOSE, Hold, HoldModel
from raftkv_chaos.sim.programs.model import TIMEOUTS_S, Errors, Task, Work, action
from raftkv_chaos.sim.programs.program import TTL_S, Steps

WAIT_FOR_S = (None, None, None, None, 0.005, 0.03, 0.1, 5.0)
"""The timeout of `asyncio.wait_for` around a call; None: a plain call."""


@dataclass(eq=False)
class Attempt:
    """An attempt to acquire."""

    task: Task
    source: Any
    hold: Hold | None = None
    began: float = 0.0
    earlier_calls: int = 0
    """The number of calls before it. Times cannot order them, because a call may take no simulated time."""
    failed_at: float = inf
    waits: bool = True
    """False if it competes only at times, as an elector does."""

    @property
    def ended_at(self) -> float:
        """When it stopped competing with others."""
        return self.failed_at if self.hold is None else self.hold.ended_at


class LockModel(HoldModel):
    """`Client.lock`, and the base of the others."""

    OPTIONS: ClassVar[Mapping[str, Sequence[Any]]] = {"timeout": (None, None, None, 0.05, 1.0), "delay": (0, 0, 0, 1)}

    @cached_property
    def attempts(self) -> list[Attempt]:
        """All so far."""
        return []

    @cached_property
    def _helpers(self) -> list[Attempt]:
        """The calls of `release` that were meant for the hold of another task."""
        return []

    def make(self, client: Any) -> Any:
        return self.use(client, self.program.recipe)(self.name, ttl=TTL_S, **self.program.options)

    def acquirable(self, task: Task) -> Any:
        """Returns the object that has `acquire`."""
        return task.recipe

    def fit(self, sources: list[Any]) -> bool:
        """Whether there is room for a hold through each of these objects."""
        return len(sources) <= 1

    def may_work_together(self, holds: list[Hold]) -> bool:
        return self.fit([hold.source for hold in holds])

    def waiting(self) -> list[Attempt]:
        """Returns the attempts in progress."""
        return [each for each in self.attempts if each.waits and each.hold is None and each.failed_at == inf]

    def due(self, keys: list[Any]) -> list[str]:
        line = sorted((each for each in keys if not each.key.endswith(HAND_OVER)), key=lambda each: each.create_revision)
        begun = {hold.held.token for hold in self.holds}
        late = [each for each in self.have_turn(line) if each.create_revision not in begun]
        return [f"{each.key!r} of revision {each.create_revision} has its turn" for each in late if self.waiting()]

    def have_turn(self, line: list[Any]) -> list[Any]:
        """Returns the keys whose clients need not wait. `line`: all keys, the oldest first."""
        return line[:1]

    async def stalled(self, judge: Task) -> str:
        holders = [hold.source for hold in self.holds if hold.keeps_place]
        if (waiting := self.waiting()) and all(self.fit([*holders, each.source]) for each in waiting):
            return f"{waiting[0].task.name} waits for a free place, after {len(self.holds)} holds"
        return await super().stalled(judge)

    async def _attempt(self, task: Task, acquire: Work) -> Hold:
        attempt = Attempt(task, self.acquirable(task), began=self.runtime.now(), earlier_calls=len(self.calls))
        self.attempts.append(attempt)
        raises: Errors = (TimeoutError, NotAcquiredError)
        if any(hold.task is task and hold.ended_at == inf for hold in self.holds) or self.program.faults:
            raises += (HeldAlreadyError,)
        try:
            held = await acquire(raises=raises + self.losses)
        except BaseException as error:
            attempt.failed_at = self.runtime.now()
            rivals = [each.source for each in self.attempts if each.ended_at + self.runtime.settle_s >= attempt.began]
            if isinstance(error, NotAcquiredError) and not self.disturbed and self.fit(rivals):
                self.report("free place refused", f"{task.name} gets {error!r} as one of {len(rivals)} callers")
            raise
        may_end = any(
            each.source is attempt.source and each.ended_at >= self.runtime.now() - self.runtime.settle_s
            for each in self._helpers
        )
        attempt.hold = self.begin(task, held, attempt.source, may_end=may_end)  # a helper may be faster than this task
        return attempt.hold

    def _last_attempt(self, task: Task, source: Any) -> Attempt:
        return [each for each in self.attempts if each.task is task and each.source is source][-1]

    def _has_failed(self, task: Task, source: Any) -> bool:
        """Whether its last attempt has failed or was lost, and it has not called `release` since."""
        last = self._last_attempt(task, source)
        released = any(
            call.target is source and call.task is task and call.method == "release"
            for call in self.calls[last.earlier_calls :]
        )
        return (last.hold is None or self.is_lost(last.hold)) and not released

    def _is_passed_on(self, hold: Hold, task: Task) -> bool:
        """Whether a task that has used the object may release it. The first release after a loss is never meant for it."""
        if self._has_failed(task, hold.source):
            last = self._last_attempt(task, hold.source)
            later = [each.hold for each in self.attempts[self.attempts.index(last) :]]
            return last.hold is None and hold in later and hold.task.finished and not hold.in_block
        return not hold.in_block

    def _must_release(self, hold: Hold, task: Task) -> bool:
        """As `_is_passed_on`, where there is no doubt. A hold that was requested before the task's attempt failed is a rival's."""
        last = self._last_attempt(task, hold.source)
        is_rival = last.hold is None and any(each.hold is hold and each.began <= last.failed_at for each in self.attempts)
        return not is_rival and self._is_passed_on(hold, task)

    # --- actions

    @action(3, blocking=(None, None, False), timeout=TIMEOUTS_S, wait_for=WAIT_FOR_S)
    async def acquire(self, task: Task, **options: Any) -> Hold:
        return await self._attempt(task, partial(self.call, task, self.acquirable(task), "acquire", **options))

    @action(2)
    async def release(self, task: Task) -> None:
        """Ends the task's own hold. It means that of another if it has never tried to acquire, or if that was passed on."""
        source = self.acquirable(task)
        holds = [hold for hold in self.holds if hold.source is source and hold.ended_at == inf]
        deliberate = not any(each.task is task and each.source is source for each in self.attempts)
        for hold in holds:
            hold.may_end |= deliberate or hold.task is task or self._is_passed_on(hold, task)
            hold.task_knows |= hold.task is task
        if deliberate or not (
            self._has_failed(task, source) or any(hold.task is task and self.is_live(hold) for hold in holds)
        ):
            self._helpers.append(Attempt(task, source, failed_at=self.runtime.now()))
        left = [hold for hold in holds if not hold.in_block and (deliberate or self._must_release(hold, task))]
        released = await self.call(task, source, "release")
        is_exact = self.calm and not self.runtime.blocking and not any(map(self.is_lost, self.holds))
        if is_exact and not released and any(map(self.is_live, left)):
            self.report("release ignored", f"{task.name} cannot release what {left[0].task.name} has left to it")

    @action(3, has_body=True, clean_up=CLEAN_UPS_S)
    async def with_object(self, task: Task, body: Steps, clean_up: float) -> None:
        hold = await self._attempt(task, partial(self.enter, task, self.acquirable(task)))
        await self._run_block(hold, hold.source, body, clean_up)

    @action(has_body=True, timeout=TIMEOUTS_S, clean_up=CLEAN_UPS_S)
    async def with_acquired(self, task: Task, body: Steps, clean_up: float, **options: Any) -> None:
        hold = await self.acquire(task, **options)
        await self.enter(task, hold.held, (LostError,))
        await self._run_block(hold, hold.held, body, clean_up)

    async def _run_block(self, hold: Hold, manager: Any, body: Steps, clean_up: float) -> None:
        finished = False

        async def run() -> None:
            nonlocal finished
            await self.run_body(hold, body, clean_up)
            finished = True

        try:
            await self.leave_after(hold.task, manager, run(), (LostError,))
        except LostError:
            if finished and not self.is_lost(hold):
                self.report("needless error", f"the finished block of {hold.held!r} raises LostError")
            raise

    @action(
        3, whose=(*WHOSE, "any"), seconds=(0.1, 1.0, 3.5), clean_up=(0.0, SLOW_CLEAN_UP_S, 0.2), releases=(False, False, True)
    )
    async def working(self, task: Task, whose: str, **options: Any) -> None:
        if (hold := self.find(task, whose)) is None:
            return
        if hold.polled and hold.body_runs:  # after the first `working()`, the client waits for no loop that polls
            return
        was_live = self.is_live(hold)
        try:
            with self.use(hold.held, "working")():
                self.note(task, f"works for {hold.held!r}")
                if not was_live:
                    self.report("wrong result", f"working() begins after the end of {hold.held!r}")
                await self.run_piece(task, hold, **options)
        except LostError:
            if self.is_live(hold):
                self.report("needless error", f"working() raises LostError during {hold.held!r}")

    @action(0.5, method=("locked", "contenders"))
    async def inspect(self, task: Task, method: str) -> None:
        before = [hold for hold in self.holds if self.is_live(hold)]
        result = await self.call(task, self.acquirable(task), method)
        holders = [hold.source for hold in before if self.is_live(hold) and not hold.may_end]
        if self.calm and not result and not self.fit([*holders, self.acquirable(task)]):
            self.report("wrong result", f"{method}() is {result!r} while all places are taken")


class SemaphoreModel(LockModel):
    """`Client.semaphore`."""

    OPTIONS: ClassVar[Mapping[str, Sequence[Any]]] = {"limit": (1, 2, 2, 3, 8), "blocking": (True, True, False)}

    def have_turn(self, line: list[Any]) -> list[Any]:
        waiting = [each for each in line if b"/line/" in each.key]
        return waiting[:1] if len(line) - len(waiting) < self.program.options["limit"] else []

    def fit(self, sources: list[Any]) -> bool:
        return len(sources) <= int(self.program.options["limit"])


class DerivedLockModel(LockModel):
    """A recipe with a method that returns the object to acquire. Tasks that share the recipe share that object, too."""

    OPTIONS: ClassVar[Mapping[str, Sequence[Any]]] = {}

    @cached_property
    def derived(self) -> dict[tuple[object, str], Any]:
        """By recipe object and method."""
        return {}

    def derive(self, task: Task, method: str) -> Any:
        """Returns the result of that method."""
        if (task.recipe, method) not in self.derived:
            self.derived[task.recipe, method] = self.use(task.recipe, method)()
        return self.derived[task.recipe, method]


class ReadWriteLockModel(DerivedLockModel):
    """`Client.read_write_lock`. Every second task writes."""

    def acquirable(self, task: Task) -> Any:
        return self.derive(task, "write" if self.tasks.index(task) % 2 else "read")

    def have_turn(self, line: list[Any]) -> list[Any]:
        return list(takewhile(lambda each: b"/read/" in each.key, line)) or line[:1]

    def fit(self, sources: list[Any]) -> bool:
        return len(sources) <= 1 or not any(each in sources for (_, method), each in self.derived.items() if method == "write")
