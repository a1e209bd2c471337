"""The model of a queue. Each item has a value of its own.

item lost           it was put, no worker has removed it, and it is neither queued nor dead
item repeated       it is delivered or still there after a worker has removed it
attempt not made    it has used up more attempts than workers have got, without a fault
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from math import inf
from typing import Any, ClassVar

from raftkv.errors import LostError, OutcomeUnknownError
from raftkv_chaos.sim.programs.holds import CLEAN_UPS_S, WHOSE, Hold, HoldModel
from raftkv_chaos.sim.programs.locks import WAIT_FOR_S
from raftkv_chaos.sim.programs.model import TIMEOUTS_S, Task, action
from raftkv_chaos.sim.programs.program import TTL_S, Steps


@dataclass
class ItemRecord:
    """What the program knows about an item."""

    is_put: bool = False
    deliveries: int = 0
    is_finished: bool = False
    """Whether a worker has tried to remove it."""
    is_removed: bool = False


def _is_item(key: bytes) -> bool:
    return b"/items/" in key or b"/dead/" in key


class QueueModel(HoldModel):
    """`Client.queue`."""

    OPTIONS: ClassVar[Mapping[str, Sequence[Any]]] = {"max_attempts": (1, 1, 2, 3)}

    @cached_property
    def items(self) -> dict[bytes, ItemRecord]:
        """By value."""
        return {}

    def make(self, client: Any) -> Any:
        return self.use(client, "queue")(self.name, ttl=TTL_S, **self.program.options)

    async def prepare(self, judge: Task) -> None:
        await self.put(judge, count=self.program.seed % 3, priority=0)

    def may_work_together(self, holds: list[Hold]) -> bool:
        return len({hold.held.value for hold in holds}) == len(holds)

    def may_stay(self, key: bytes) -> bool:
        return _is_item(key) or b"/undelivered/" in key or super().may_stay(key)

    # --- actions

    @action(5, count=(1, 1, 3), priority=(0, 0, -1))
    async def put(self, task: Task, count: int, priority: int) -> None:
        for _ in range(count):
            value = b"item %d" % len(self.items)
            self.items[value] = ItemRecord()
            await self.call(task, task.recipe, "put", value, priority=priority)
            self.items[value].is_put = True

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
        hold = self.begin(task, job, task.recipe)
        if not self.is_at_work(hold):  # it was lost on its way, so another worker may have finished it
            self.items[job.value].deliveries += 1
        elif self._deliver(job.value).deliveries < job.attempt and not self.disturbed:
            self.report("attempt not made", f"{job.value!r} has attempt {job.attempt}: {self.items[job.value]}")
        return hold

    # --- checks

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
        keys = [each for each in await self.keys(judge) if _is_item(each.key)]
        for each in await self.keys(judge):
            if b"/undelivered/" in each.key and not any(item.key.endswith(each.key.rpartition(b"/")[2]) for item in keys):
                self.report("left behind", each.key.decode())
        copies = Counter(each.value for each in keys)
        for each in keys:
            item = self.items[each.value]
            if item.is_removed or copies[each.value] > 1:
                self.report("item repeated", f"{each.value!r} is there {copies[each.value]} times: {item}")
            if b"/dead/" in each.key and item.deliveries < self.program.options["max_attempts"] and not self.disturbed:
                self.report("attempt not made", f"{each.value!r} is a dead letter: {item}")
