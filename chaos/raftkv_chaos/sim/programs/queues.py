"""The model of a queue. Each item has a value of its own.

item lost           it was put, no worker has removed it, and it is neither queued nor dead
item repeated       it is delivered or still there after a worker has removed it
attempt not made    it has used up more attempts than workers have got, without a fault
done twice          the write of a fenced `done` was committed twice, or its item is still there
not atomic          an item was added without the write of its `put`, or against a false comparison
task dropped        a `put` was refused for an id that no item can have had
wrong order         the items of one call, or of concurrent calls of one task, are not in the order of the calls
limit ignored       a claim has exceeded `time_limit`
"""

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from math import inf
from typing import Any, ClassVar

from raftkv.client import Put, Version
from raftkv.errors import CompareFailedError, DuplicateItemError, LostError, OutcomeUnknownError
from raftkv_chaos.sim.programs.holds import CLEAN_UPS_S, SLACK_S, WHOSE, Hold, HoldModel
from raftkv_chaos.sim.programs.locks import WAIT_FOR_S
from raftkv_chaos.sim.programs.model import TIMEOUTS_S, Task, action
from raftkv_chaos.sim.programs.program import TTL_S, Steps


@dataclass(eq=False)
class ItemRecord:
    """What the program knows about an item."""

    is_put: bool = False
    deliveries: int = 0
    is_finished: bool = False
    """Whether a worker has tried to remove it."""
    is_removed: bool = False
    id: str | None = None
    is_fenced: bool = False
    """Whether its `put` also writes a key."""
    is_refused: bool = False


def _is_item(key: bytes) -> bool:
    return b"/items/" in key or b"/dead/" in key


class QueueModel(HoldModel):
    """`Client.queue`."""

    OPTIONS: ClassVar[Mapping[str, Sequence[Any]]] = {"max_attempts": (1, 1, 2, 3), "time_limit": (None, None, None, 0.5, 2.0)}

    @cached_property
    def items(self) -> dict[bytes, ItemRecord]:
        """By value."""
        return {}

    @cached_property
    def claimed_at(self) -> dict[Hold, float]:
        """When each claim has returned."""
        return {}

    def make(self, client: Any) -> Any:
        return self.use(client, "queue")(self.name, ttl=TTL_S, **self.program.options)

    async def prepare(self, judge: Task) -> None:
        if self.program.seed % 2 and self.program.options["max_attempts"] == 1:  # begins with a dead letter
            await self.put(judge, count=1, priority=0)
            job = await self.call(judge, judge.recipe, "claim")
            self._deliver(job.value)
            await self.call(judge, job, "failed")
        await self.put(judge, count=self.program.seed % 3, priority=0)

    def may_work_together(self, holds: list[Hold]) -> bool:
        return len({hold.held.value for hold in holds}) == len(holds)

    def may_stay(self, key: bytes) -> bool:
        folders = (b"/undelivered/", b"/errors/", b"/ids/", b"/added/", b"/results/")
        return _is_item(key) or any(each in key for each in folders) or super().may_stay(key)

    def must_keep_key(self, hold: Hold) -> bool:
        return super().must_keep_key(hold) and not (self._time_limit_s < inf and self.is_lost(hold))

    @property
    def _time_limit_s(self) -> float:
        return self.program.options.get("time_limit") or inf

    def _fence(self, folder: str, value: bytes, *, is_true: bool) -> dict[str, Any]:
        """The arguments that write a key named after an item."""
        write = Put(f"{self.name}/{folder}/{value.decode()}", "")
        return {"compare": [Version(f"{self.name}/absent") == (0 if is_true else 1)], "success": [write]}

    def _new_value(self, record: ItemRecord) -> bytes:
        value = b"item %d" % len(self.items)
        self.items[value] = record
        return value

    # --- actions

    @action(5, count=(1, 1, 3), priority=(0, 0, -1))
    async def put(self, task: Task, count: int, priority: int) -> None:
        for _ in range(count):
            value = self._new_value(ItemRecord())
            await self.call(task, task.recipe, "put", value, priority=priority)
            self.items[value].is_put = True

    @action(2, item_id=(None, "a", "a", "b"), fence=(None, True, True, False))
    async def put_once(self, task: Task, *, item_id: str | None, fence: bool | None) -> None:
        """`fence`: the result of its comparison; None: it has none."""
        item = ItemRecord(id=item_id, is_fenced=fence is not None, is_refused=fence is False)
        gone = [each for each in self.items.values() if each.is_removed or each.is_refused]
        value = self._new_value(item)
        options = {} if fence is None else self._fence("added", value, is_true=fence)
        raises = (DuplicateItemError, CompareFailedError) if fence is False else (DuplicateItemError,)
        try:
            await self.call(task, task.recipe, "put", value, id=item_id, raises=raises, **options)
        except DuplicateItemError:
            item.is_refused = True
            if all(each.id != item_id or each is item or each in gone for each in self.items.values()):
                self.report("task dropped", f"no other item has the id of {value!r}")
            raise
        item.is_put = True

    @action(together=(False, True), priority=(0, -1))
    async def put_several(self, task: Task, *, together: bool, priority: int) -> None:
        values = [self._new_value(ItemRecord()) for _ in range(3)]
        if together or self.runtime.blocking:
            results = await self.call(task, task.recipe, "put_all", values, priority=priority)
        else:
            puts = (self.call(task, task.recipe, "put", each, priority=priority) for each in values)
            results = await asyncio.gather(*puts, return_exceptions=True)
        added = [each for each in results if not isinstance(each, BaseException)]
        for each in added:
            self.items[each.value].is_put = True
        if added != sorted(added) or added != sorted(added, key=lambda each: each.revision):
            self.report("wrong order", str(added))

    @action(3, timeout=TIMEOUTS_S, wait_for=WAIT_FOR_S)
    async def get(self, task: Task, **options: Any) -> None:
        item = self._deliver(await self.call(task, task.recipe, "get", raises=(TimeoutError,), **options))
        item.is_finished = item.is_removed = True

    @action(2, timeout=TIMEOUTS_S, wait_for=WAIT_FOR_S)
    async def claim(self, task: Task, **options: Any) -> None:
        self._begin_job(task, await self.call(task, task.recipe, "claim", raises=(TimeoutError,), **options))

    @action(3, has_body=True, timeout=TIMEOUTS_S, clean_up=CLEAN_UPS_S)
    async def take(self, task: Task, body: Steps, clean_up: float, **options: Any) -> None:
        manager = self.use(task.recipe, "take")(**options)
        hold = self._begin_job(task, await self.enter(task, manager, (TimeoutError,)))
        item = self.items[hold.held.value]

        async def finish() -> None:
            item.is_finished = True

        await self.leave_after(task, manager, self.run_body(hold, body, clean_up, then=finish), (LostError,))
        item.is_removed |= not any(call.target is hold.held for call in self.calls)

    @action(2, whose=WHOSE)
    async def done(self, task: Task, whose: str) -> None:
        if hold := self.find(task, whose):
            item = self.items[hold.held.value]
            if self.is_live(hold):  # in any task, the call declares that the work has ended
                item.is_finished = hold.released_itself = hold.task_knows = True
            await self.end(task, hold, "done")
            item.is_removed = True

    @action(2, whose=WHOSE, is_true=(True, True, False))
    async def fenced_done(self, task: Task, whose: str, *, is_true: bool) -> None:
        if hold := self.find(task, whose):
            item = self.items[hold.held.value]
            was_live = self.is_live(hold)
            if is_true and was_live:
                item.is_finished = hold.released_itself = hold.task_knows = True
            hold.may_end = True  # a call that is cancelled or in doubt ends the claim
            options = self._fence("results", hold.held.value, is_true=is_true)
            options["compare"].append(self.use(hold.held, "guard")())
            raises = (LostError,) if is_true else (LostError, CompareFailedError)
            try:
                await self.call(task, hold.held, "done", raises=raises, **options)
            finally:
                if not self.is_live(hold):
                    hold.released_itself |= was_live
                    hold.task_knows |= hold.task is task
                    hold.failed_check |= hold.task is not task
            item.is_removed = True

    @action(1.5)
    async def remove_dead_letters(self, task: Task) -> None:
        for letter in await self.call(task, task.recipe, "dead_letters"):
            item = self.items[letter.value]
            failure = await self.call(task, task.recipe, "failure", letter)
            if failure is not None and failure.attempts < self.program.options["max_attempts"]:
                self.report("attempt not made", f"{letter.value!r} has {failure}")
            if not self.calls_of("requeue"):  # otherwise a worker may have it again
                item.is_finished = True
                item.is_removed |= await self.call(task, task.recipe, "remove", letter) and not self.calls_of("requeue")

    @action(whose=WHOSE)
    async def failed(self, task: Task, whose: str) -> None:
        if hold := self.find(task, whose):
            await self.end(task, hold, "failed")

    @action(method=("qsize", "size", "dead_letters", "requeue"))
    async def manage(self, task: Task, method: str) -> None:
        await self.call(task, task.recipe, method)

    def _deliver(self, value: bytes) -> ItemRecord:
        item = self.items[value]
        if item.is_removed:
            self.report("item repeated", f"{value!r} is delivered after its removal")
        item.deliveries += 1
        return item

    def _begin_job(self, task: Task, job: Any) -> Hold:
        hold = self.begin(task, job, task.recipe, may_end=self._time_limit_s < inf)
        self.claimed_at[hold] = self.runtime.now()
        if not self.is_at_work(hold):  # it was lost on its way, so another worker may have finished it
            self.items[job.value].deliveries += 1
        elif self._deliver(job.value).deliveries < job.attempt and not self.disturbed:
            self.report("attempt not made", f"{job.value!r} has attempt {job.attempt}: {self.items[job.value]}")
        return hold

    # --- checks

    def check(self) -> None:
        super().check()
        for hold, claimed_at in self.claimed_at.items() if self.calm and not self.pending("done", "__aexit__") else ():
            if self.runtime.now() > claimed_at + self._time_limit_s + SLACK_S and self.is_live(hold):
                self.report("limit ignored", f"{hold.held!r} was claimed at {claimed_at:.2f}")

    def due(self, keys: list[Any]) -> list[str]:
        claimed = {each.key.replace(b"/claims/", b"/items/") for each in keys if b"/claims/" in each.key}
        free = [each for each in keys if b"/items/" in each.key and each.key not in claimed]
        waits = self.pending("get", "claim", "__aenter__")
        return [f"{wait} goes on beside the item of revision {each.mod_revision}" for wait in waits[:1] for each in free[:1]]

    async def stalled(self, judge: Task) -> str:
        waiting = [call for call in self.calls_of("get", "claim", "__aenter__", "__enter__") if call.ended == inf]
        if not waiting:
            return ""
        queued = {each.value for each in await self.keys(judge) if b"/items/" in each.key}
        free = queued - {hold.held.value for hold in self.holds if hold.ended_at == inf}
        return f"{waiting[0].task.name} waits beside {sorted(free)}" if free else ""

    async def _lost_items(self, judge: Task) -> str:
        """Items may still be on their way back."""
        there = {each.value for each in await self.keys(judge)}
        lost = [value for value, item in self.items.items() if item.is_put and not item.is_finished and value not in there]
        in_doubt = sum(isinstance(call.error, OutcomeUnknownError) for call in self.calls_of("get"))
        return f"{lost} cannot be found" if len(lost) > in_doubt else ""

    async def check_end(self, judge: Task) -> None:
        await self.eventually(judge, "item lost", partial(self._lost_items, judge))
        everything = await self.keys(judge)
        keys = [each for each in everything if _is_item(each.key)]
        for each in everything:
            name = each.value if b"/ids/" in each.key else each.key.rpartition(b"/")[2]
            accompanies = any(folder in each.key for folder in (b"/undelivered/", b"/errors/", b"/ids/"))
            if accompanies and not any(item.key.endswith(name) for item in keys):
                self.report("left behind", each.key.decode())
        self._check_fences(everything, {each.value for each in keys})
        copies = Counter(each.value for each in keys)
        for each in keys:
            item = self.items[each.value]
            if item.is_removed or copies[each.value] > 1:
                self.report("item repeated", f"{each.value!r} is there {copies[each.value]} times: {item}")
            if b"/dead/" in each.key and item.deliveries < self.program.options["max_attempts"] and not self.disturbed:
                self.report("attempt not made", f"{each.value!r} is a dead letter: {item}")

    def _check_fences(self, keys: list[Any], there: set[bytes]) -> None:
        versions = {each.key.removeprefix(self.name.encode()): each.version for each in keys}
        for value, item in self.items.items():
            results, added = versions.get(b"/results/" + value, 0), versions.get(b"/added/" + value, 0)
            if results + (value in there) > 1:
                self.report("done twice", f"{value!r} has {results} results: {item}")
            has_existed = value in there or item.deliveries > 0 or item.is_put
            if (item.is_refused and (added or has_existed)) or (item.is_fenced and not has_existed <= added <= 1):
                self.report("not atomic", f"the put of {value!r} has written its key {added} times: {item}")
