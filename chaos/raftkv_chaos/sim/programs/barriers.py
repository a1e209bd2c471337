"""The models of barriers.

passed too early   a wait returns at a barrier that was raised all the time, or before enough clients have come
stalled            a wait goes on, although the barrier was removed meanwhile, or enough clients wait
"""

from collections.abc import Mapping, Sequence
from math import inf
from typing import Any, ClassVar

from raftkv.errors import LostError
from raftkv.recipes.key_names import AT_BARRIER
from raftkv_chaos.sim.programs.holds import WHOSE, Hold, HoldModel
from raftkv_chaos.sim.programs.model import TIMEOUTS_S, Call, Model, Task, action
from raftkv_chaos.sim.programs.program import TTL_S, Steps


class BarrierModel(Model):
    """`Client.barrier`. It is raised at the start."""

    async def prepare(self, judge: Task) -> None:
        await self.call(judge, judge.recipe, "hold")

    def make(self, client: Any) -> Any:
        return self.use(client, "barrier")(self.name)

    def may_stay(self, key: bytes) -> bool:
        return key == self.name.encode()

    @action(3, after=(0.0, 0.1, 0.3, 0.3), first=("hold", "release"), then=("", "hold", "hold", "release"))
    async def switch(self, task: Task, after: float, first: str, then: str) -> None:
        await self.work(task, after)
        for method in filter(None, (first, then)):
            await self.call(task, task.recipe, method)

    @action(4, timeout=(None,) * 7 + TIMEOUTS_S)
    async def wait(self, task: Task, **options: Any) -> None:
        raised_at = max((call.began for call in self.calls_of("hold") if call.returned), default=None)
        await self.call(task, task.recipe, "wait", raises=(TimeoutError,), **options)
        if raised_at is not None and all(call.returned and call.ended < raised_at for call in self.calls_of("release")):
            self.report("passed too early", f"{task.name} passes a raised barrier")

    def check(self) -> None:
        removals = [call for call in self.calls_of("release") if call.returned and self.calm]
        for wait in self.calls_of("wait"):
            enough_s = 0.04 + 6 * self.program.delays_s[wait.task.process]  # three round trips
            ended = min(wait.ended, self.runtime.now())
            if any(wait.began + enough_s < each.began and each.ended + enough_s < ended for each in removals):
                self.report("stalled", f"{wait.task.name} has missed a removal of the barrier")

    async def stalled(self, judge: Task) -> str:
        waiting = [call.task.name for call in self.calls_of("wait") if call.ended == inf]
        return f"{waiting[0]} waits at no barrier" if waiting and not await self.keys(judge) else ""


class DoubleBarrierModel(HoldModel):
    """`Client.double_barrier`."""

    OPTIONS: ClassVar[Mapping[str, Sequence[Any]]] = {"count": (1, 2, 2, 3), "timeout": (None, None, 0.05, 1.0)}
    WAITS = (*Model.WAITS, "enter", "leave", "__aexit__", "__exit__")

    def make(self, client: Any) -> Any:
        return self.use(client, "double_barrier")(self.name, ttl=TTL_S, **self.program.options)

    def may_stay(self, key: bytes) -> bool:
        return key.endswith(b"/ready") or super().may_stay(key)  # the next client deletes it

    @action(5, has_body=True)
    async def with_object(self, task: Task, body: Steps) -> None:
        hold = self._entered(task, await self.enter(task, task.recipe, (TimeoutError, *self.losses)))
        await self.leave_after(task, task.recipe, self.run_body(hold, body, 0.0), (TimeoutError, LostError))

    @action(2)
    async def enter_round(self, task: Task) -> None:
        if not self.runtime.blocking:
            self._entered(task, await self.call(task, task.recipe, "enter", raises=(TimeoutError, *self.losses)))

    @action(2, whose=WHOSE)
    async def leave_round(self, task: Task, whose: str) -> None:
        if not self.runtime.blocking and (hold := self.find(task, whose)) and hold.source is task.recipe:
            self.expect_release(task, hold)
            await self.call(task, hold.source, "leave", hold.held, raises=(TimeoutError, LostError))

    def _entries(self) -> list[Call]:
        return self.calls_of("enter", "__aenter__", "__enter__")

    def _entered(self, task: Task, held: Any) -> Hold:
        if len(self._entries()) < self.program.options["count"]:
            self.report("passed too early", f"{task.name} enters as one of {len(self._entries())}")
        return self.begin(task, held, task.recipe, may_end=True)

    def due(self, keys: list[Any]) -> list[str]:
        inside = {each.create_revision for each in keys if each.value == AT_BARRIER}
        if not inside:
            return [f"{wait} goes on at an empty barrier" for wait in self.pending("enter", "__aenter__", "leave", "__aexit__")]
        if len(inside) < self.program.options["count"] and not any(each.key.endswith(b"/ready") for each in keys):
            return []
        return [f"the key of revision {each} may enter" for each in sorted(inside - {hold.held.token for hold in self.holds})]

    async def stalled(self, _judge: Task) -> str:
        if any(self.is_live(hold) or (self.runtime.blocking and hold.ended_at == inf) for hold in self.holds):
            return ""
        entering = sum(call.ended == inf for call in self._entries())
        leaving = sum(call.ended == inf for call in self.calls_of("leave", "__aexit__", "__exit__"))
        if leaving or entering >= self.program.options["count"]:
            return f"no client is inside, but {entering} wait to enter and {leaving} to leave"
        return ""
