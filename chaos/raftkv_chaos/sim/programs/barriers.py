"""The models of barriers.

passed too early   a wait returns at a barrier that was raised all the time, or before enough clients have come
stalled            a wait goes on, although the barrier was removed meanwhile, or enough clients wait
"""

from collections.abc import Mapping, Sequence
from math import inf
from typing import Any, ClassVar

from raftkv.errors import LostError
from raftkv_chaos.sim.programs.holds import WHOSE, Hold, HoldModel
from raftkv_chaos.sim.programs.model import TIMEOUTS_S, Call, Model, Task, action
from raftkv_chaos.sim.programs.program import TTL_S, Steps


class BarrierModel(Model):
    """`Client.barrier`. It is raised at the start."""

    async def prepare(self, judge: Task) -> None:
        await self.hold(judge)

    def make(self, client: Any) -> Any:
        return self.use(client, "barrier")(self.name)

    def may_stay(self, key: bytes) -> bool:
        return key == self.name.encode()

    @action(4)
    async def hold(self, task: Task) -> None:
        await self.call(task, task.recipe, "hold")

    @action(3)
    async def release(self, task: Task) -> None:
        await self.call(task, task.recipe, "release")

    @action(4, timeout=(None,) * 7 + TIMEOUTS_S)
    async def wait(self, task: Task, **options: Any) -> None:
        raised_at = max((call.began for call in self.calls_of("hold") if call.returned), default=None)
        await self.call(task, task.recipe, "wait", raises=(TimeoutError,), **options)
        if raised_at is not None and all(call.returned and call.ended < raised_at for call in self.calls_of("release")):
            self.report("passed too early", f"{task.name} passes a raised barrier")

    async def stalled(self, judge: Task) -> str:
        removed_at = max((call.began for call in self.calls_of("release") if call.returned), default=-inf)
        for call in self.calls_of("wait"):
            missed = self.calm and call.began + self.runtime.settle_s / 2 < removed_at
            if call.ended == inf and (missed or not await self.keys(judge)):
                return f"{call.task.name} still waits, although the barrier was removed"
        return ""


class DoubleBarrierModel(HoldModel):
    """`Client.double_barrier`. It excludes no other client, so its block is not cancelled after a loss."""

    OPTIONS: ClassVar[Mapping[str, Sequence[Any]]] = {"count": (1, 2, 2, 3), "timeout": (None, None, 0.05, 1.0)}
    WAITS = (*Model.WAITS, "enter", "leave", "__aexit__", "__exit__")

    def make(self, client: Any) -> Any:
        return self.use(client, "double_barrier")(self.name, ttl=TTL_S, **self.program.options)

    def may_stay(self, key: bytes) -> bool:
        return key.endswith(b"/ready") or super().may_stay(key)  # the next client deletes it

    @action(5, has_body=True)
    async def with_object(self, task: Task, body: Steps) -> None:
        hold = self._entered(task, await self.enter(task, task.recipe, (TimeoutError, *self.losses)))
        hold.in_block = True
        await self.leave_after(task, task.recipe, self.run_steps(task, body), (TimeoutError, *self.losses))

    @action(2)
    async def enter_round(self, task: Task) -> None:
        if not self.runtime.blocking:
            self._entered(task, await self.call(task, task.recipe, "enter", raises=(TimeoutError, *self.losses)))

    @action(2, whose=WHOSE)
    async def leave_round(self, task: Task, whose: str) -> None:
        if not self.runtime.blocking and (hold := self.find(task, whose)) and hold.source is task.recipe:
            await self.call(task, hold.source, "leave", hold.held, raises=(TimeoutError, LostError))

    def _entries(self) -> list[Call]:
        return self.calls_of("enter", "__aenter__", "__enter__")

    def _entered(self, task: Task, held: Any) -> Hold:
        if len(self._entries()) < self.program.options["count"]:
            self.report("passed too early", f"{task.name} enters as one of {len(self._entries())}")
        return self.begin(task, held, task.recipe, may_end=True)

    async def stalled(self, _judge: Task) -> str:
        if any(self.is_live(hold) for hold in self.holds):
            return ""
        entering = sum(call.ended == inf for call in self._entries())
        leaving = sum(call.ended == inf for call in self.calls_of("leave", "__aexit__", "__exit__"))
        if leaving or entering >= self.program.options["count"]:
            return f"no client is inside, but {entering} wait to enter and {leaving} to leave"
        return ""
