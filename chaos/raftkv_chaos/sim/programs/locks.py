"""The models of recipes that are used like a lock, with five rules beside those of all holds.

free place refused   a call that does not wait fails, although all callers at that time would have fitted
release ignored      `release` of the object does not end the hold that it is meant for
release accepted     `release` of a caller without a hold does not raise NotHolderError, although another has one
stalled              a call waits, although all holders and waiting callers would fit
late wake-up         the key of a waiting call has its turn, and its hold does not begin

A semaphore has three more:

shared slot          two holders are at work with the same number
wrong slots          a hold has not as many numbers as it has requested, or one that is not below the limit
two limits           holders with different limits are at work, although no limit was stored
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import takewhile
from math import inf
from typing import Any, ClassVar

from raftkv.errors import HeldAlreadyError, LimitConflictError, LimitTooLowError, LostError, NotAcquiredError, NotHolderError
from raftkv.recipes.key_names import HAND_OVER
from raftkv.recipes.slot_keys import first_keys, holder_of, limit_key
from raftkv_chaos.sim.programs.holds import CLEAN_UPS_S, SLOW_WORK_S, STOP_TIMEOUTS_S, WHOSE, Hold, HoldModel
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
    failed_at: float = inf
    waits: bool = True
    """False if it competes only at times, as an elector does."""
    count: int = 1

    @property
    def ended_at(self) -> float:
        """When it stopped competing with others."""
        return self.failed_at if self.hold is None else self.hold.ended_at


class LockModel(HoldModel):
    """`Client.lock`, and the base of the others."""

    OPTIONS: ClassVar[Mapping[str, Sequence[Any]]] = {
        "timeout": (None, None, None, 0.05, 1.0),
        "delay": (0, 0, 0, 1),
        "stop_timeout": STOP_TIMEOUTS_S,
    }

    @cached_property
    def attempts(self) -> list[Attempt]:
        """All so far."""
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
        return self.fit(self.places(holds))

    def places(self, holds: list[Hold]) -> list[Any]:
        """Returns the argument of `fit`: the object of each hold, once for each of its slots."""
        return [hold.source for hold in holds]

    def is_full(self, holds: list[Hold], source: Any) -> bool:
        """Whether these holds certainly leave no room for one through `source`."""
        return not self.fit([*self.places(holds), source])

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
        holders = self.places([hold for hold in self.holds if hold.ended_at == inf])
        if (waiting := self.waiting()) and all(self.fit(holders + [each.source] * each.count) for each in waiting):
            return f"{waiting[0].task.name} waits for a free place, after {len(self.holds)} holds"
        return await super().stalled(judge)

    async def _attempt(self, task: Task, acquire: Work, *, source: Any = None, count: int = 1, raises: Errors = ()) -> Hold:
        attempt = Attempt(task, source or self.acquirable(task), began=self.runtime.now(), count=count)
        self.attempts.append(attempt)
        raises += (TimeoutError, NotAcquiredError)
        if any(hold.task is task and hold.ended_at == inf for hold in self.holds) or self.program.faults:
            raises += (HeldAlreadyError,)
        try:
            held = await acquire(raises=raises + self.losses)
        except BaseException as error:
            attempt.failed_at = self.runtime.now()
            recent = [each for each in self.attempts if each.ended_at + self.runtime.settle_s >= attempt.began]
            rivals = [each.source for each in recent for _ in range(each.count)]
            if isinstance(error, NotAcquiredError) and not self.disturbed and self.fit(rivals):
                self.report("free place refused", f"{task.name} gets {error!r} as one of {len(rivals)} callers")
            raise
        attempt.hold = self.begin(task, held, attempt.source)
        return attempt.hold

    def _expect_release_of_object(self, task: Task, attempts: list[Attempt]) -> tuple[Hold | None, bool | None]:
        """Returns the hold that the call must end, if that is certain, and whether it must raise NotHolderError; None: it may."""
        since = self.runtime.now() - self.runtime.settle_s
        holds = [each.hold for each in attempts if each.hold and each.hold.ended_at >= since]
        holds.sort(key=lambda hold: (self.is_live(hold), hold.ended_at == inf, hold.held.token), reverse=True)
        own = [hold for hold in holds if any(each.hold is hold and each.task is task for each in attempts)]
        if own and not self.runtime.blocking and self.is_at_work(own[0]):
            self.expect_release(task, own[0])
            return own[0], False
        if self.runtime.blocking or own:  # a hold may end before the call looks for it
            for hold in own:
                self.expect_release(task, hold)
            return None, None
        if not any(map(self.is_live, holds)):
            return None, None if holds or self.waiting() else False
        return None, None if any(each.hold and each.task is task and self.is_lost(each.hold) for each in attempts) else True

    # --- actions

    @action(3, blocking=(None, None, False), timeout=TIMEOUTS_S, wait_for=WAIT_FOR_S)
    async def acquire(self, task: Task, **options: Any) -> Hold:
        return await self._attempt(task, partial(self.call, task, self.acquirable(task), "acquire", **options))

    @action(3)
    async def release(self, task: Task) -> None:
        """Ends the task's own hold. Without one, it raises NotHolderError beside another's."""
        self.check()
        source = self.acquirable(task)
        attempts = [each for each in self.attempts if each.source is source]
        meant, refused = self._expect_release_of_object(task, attempts)
        try:
            await self.call(task, source, "release", raises=() if refused is False else (NotHolderError,))
        except NotHolderError:
            return
        if refused:
            self.report("release accepted", f"{task.name} has no hold, and its release() raises no error")
        if meant is not None and self.is_live(meant):
            self.report("release ignored", f"{task.name} cannot release {meant.held!r}")

    @action(3, has_body=True, clean_up=(*CLEAN_UPS_S, SLOW_WORK_S))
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

    @action(3, whose=WHOSE, seconds=(0.1, 1.0, 3.5), clean_up=(0.0, SLOW_WORK_S, 0.2), releases=(False, False, True))
    async def working(self, task: Task, whose: str, seconds: float, clean_up: float, *, releases: bool) -> None:
        if (hold := self.find(task, whose)) is None:
            return
        self.declared.add(hold.task)
        was_live = self.is_live(hold)
        try:
            with self.use(hold.held, "working")():
                self.note(task, f"works for {hold.held!r}")
                if not was_live:
                    self.report("wrong result", f"working() begins after the end of {hold.held!r}")
                await self.run_piece(
                    task, hold, seconds, clean_up, partial(self.end, task, hold, "release") if releases else None
                )
        except LostError:
            hold.failed_check |= not was_live and task is not hold.task
            if self.is_live(hold):
                self.report("needless error", f"working() raises LostError during {hold.held!r}")

    @action(0.5, method=("locked", "contenders"))
    async def inspect(self, task: Task, method: str) -> None:
        before = [hold for hold in self.holds if self.is_live(hold)]
        result = await self.call(task, self.acquirable(task), method)
        holds = [hold for hold in before if self.is_live(hold) and not hold.may_end]
        if self.calm and not result and self.is_full(holds, self.acquirable(task)):
            self.report("wrong result", f"{method}() is {result!r} while all places are taken")


class SemaphoreModel(LockModel):
    """`Client.semaphore`. While the limit is uncertain, the rules of safety use the highest so far, and the others the lowest."""

    OPTIONS: ClassVar[Mapping[str, Sequence[Any]]] = {
        "limit": (1, 2, 2, 3, 4, 8),
        "count": (1, 1, 1, 2),
        "label": ("", "worker"),
        "blocking": (True, True, False),
        "delay": (0, 0, 0, 1),
        "stop_timeout": STOP_TIMEOUTS_S,
    }

    @cached_property
    def limits(self) -> set[int]:
        """All that a call has passed or stored."""
        return {self.program.options["limit"]}

    @cached_property
    def other_limits(self) -> dict[Any, int]:
        """The objects with another limit than that of the program."""
        return {}

    @cached_property
    def stored(self) -> list[int | None]:
        """The arguments of `set_limit` so far."""
        return []

    def passed_limit(self, source: Any) -> int:
        """Returns the argument with which an object was made."""
        return self.other_limits.get(source, self.program.options["limit"])

    def certain_limit(self, source: Any, since: float) -> int | None:
        """Returns the limit that has applied to an object from `since` until now; None: it is uncertain."""
        calls = self.calls_of("set_limit")
        if not calls:
            return self.passed_limit(source)
        is_last = all(each.ended < calls[-1].began for each in calls[:-1])
        if is_last and all(each.returned and each.ended < since for each in calls):
            return self.stored[-1] or self.passed_limit(source)
        return None

    def have_turn(self, line: list[Any]) -> list[Any]:
        """A client whose count exceeds the limit has its turn, too: to fail."""
        clients = [(each, holder) for each in first_keys(line) if (holder := holder_of(each.value))]
        stored = next((int(each.value) for each in line if each.key == limit_key(self.name.encode())), None)
        used = sum(len(holder.slots) for _, holder in clients)
        for each, holder in clients:
            if not holder.slots:
                limit = stored or holder.limit
                return [each] if used + holder.size <= limit or holder.size > limit else []
        return []

    def fit(self, sources: list[Any]) -> bool:
        return len(sources) <= min(self.limits)

    def places(self, holds: list[Hold]) -> list[Any]:
        return [hold.source for hold in holds for _ in hold.held.slots]

    def is_full(self, holds: list[Hold], source: Any) -> bool:  # noqa: ARG002 (all objects are alike)
        return len(self.places(holds)) >= max(self.limits)

    def may_work_together(self, holds: list[Hold]) -> bool:
        slots = [slot for hold in holds for slot in hold.held.slots]
        if len(set(slots)) < len(slots):
            self.report("shared slot", " and ".join(f"{hold.task.name} has {hold.held.slots}" for hold in holds))
        if not self.stored and len(passed := {self.passed_limit(hold.source) for hold in holds}) > 1:
            self.report("two limits", f"holders have passed {sorted(passed)}")
        return len(slots) <= max(self.limits)

    def may_stay(self, key: bytes) -> bool:
        return key == limit_key(self.name.encode()) or super().may_stay(key)

    async def _attempt(self, task: Task, acquire: Work, *, source: Any = None, count: int = 0, raises: Errors = ()) -> Hold:
        began, count = self.runtime.now(), count or self.program.options.get("count", 1)
        try:
            hold = await super()._attempt(
                task, acquire, source=source, count=count, raises=(*raises, LimitConflictError, LimitTooLowError)
            )
        except (LimitConflictError, LimitTooLowError) as error:
            if not (self.other_limits if isinstance(error, LimitConflictError) else count > min(self.limits)):
                self.report("unexpected error", f"{task.name} gets {error!r}")
            raise
        limit = self.certain_limit(hold.source, began) or max(self.limits)
        if len(hold.held.slots) != count or not set(hold.held.slots) <= set(range(limit)):
            self.report("wrong slots", f"{task.name} has requested {count} of {limit} slots, and has {hold.held.slots}")
        return hold

    # --- actions

    @action(3, count=(1, 2, 2, 3), label=(None, "job"), blocking=(None, False), timeout=TIMEOUTS_S, wait_for=WAIT_FOR_S)
    async def acquire_slots(self, task: Task, count: int, **options: Any) -> None:
        await self._attempt(task, partial(self.call, task, task.recipe, "acquire", count=count, **options), count=count)

    @action(0.3, more=(1, 4), timeout=TIMEOUTS_S)
    async def acquire_with_other_limit(self, task: Task, more: int, **options: Any) -> None:
        limit = self.program.options["limit"] + more
        source = self.runtime.client(task.process).semaphore(self.name, ttl=TTL_S, **{**self.program.options, "limit": limit})
        self.other_limits[source] = limit
        self.limits.add(limit)
        await self._attempt(task, partial(self.call, task, source, "acquire", **options), source=source)

    @action(limit=(None, 1, 2, 3, 8))
    async def set_limit(self, task: Task, limit: int | None) -> None:
        self.stored.append(limit)
        self.limits.add(limit or self.program.options["limit"])
        await self.call(task, task.recipe, "set_limit", limit)

    @action(0.5)
    async def get_limit(self, task: Task) -> None:
        began = self.runtime.now()
        limit = await self.call(task, task.recipe, "get_limit")
        if self.certain_limit(task.recipe, began) not in {None, limit}:
            self.report("wrong result", f"get_limit() is {limit} after {self.stored} were stored")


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
