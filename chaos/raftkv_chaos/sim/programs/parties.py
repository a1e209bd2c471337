"""The model of a party. In the end, a registration has a seat exactly if it is started and healthy, and observers are up to date."""

from dataclasses import dataclass
from functools import cached_property, partial
from typing import Any

from raftkv_chaos.sim.programs.health import CHECKS, HealthModel
from raftkv_chaos.sim.programs.holds import WHOSE
from raftkv_chaos.sim.programs.model import Task, action
from raftkv_chaos.sim.programs.program import Steps


@dataclass(eq=False)
class Background:
    """A registration or an observer."""

    handle: Any
    process: int
    check: str = ""
    data: bytes = b""


class PartyModel(HealthModel):
    """`Client.party`."""

    @cached_property
    def registrations(self) -> list[Background]:
        """All so far."""
        return []

    @cached_property
    def observers(self) -> list[Background]:
        """All so far."""
        return []

    def acquirable(self, task: Task) -> Any:
        return self.derive(task, "join")

    def fit(self, _sources: list[Any]) -> bool:
        return True

    @action(whose=WHOSE)
    async def update(self, task: Task, whose: str) -> None:
        if hold := self.find(task, whose):
            await self.call_held(task, hold, "update", task.name)

    @action(2, method=("members", "watch"))
    async def list_members(self, task: Task, method: str) -> None:
        before = list(self.holds)
        if method == "watch":
            members = await self.first_of(task, self.use(task.recipe, method)())
        else:
            members = await self.call(task, task.recipe, method)
        for hold in before:
            if self.is_at_work(hold) and hold.held.key not in {member.key for member in members}:
                self.report("wrong result", f"{method}() lacks {hold.held!r}")

    # --- registrations and observers

    @action(4, has_body=True, check=("", "", *CHECKS), block=(False, False, True))
    async def register(self, task: Task, body: Steps, check: str, *, block: bool) -> None:
        data = b"server %d" % len(self.registrations)
        handle = self.use(task.recipe, "register")(data, **self.health_options(task.process, check))
        await self._open(task, Background(handle, task.process, check, data), body, "" if block else "start")

    @action(2, has_body=True, block=(False, False, True))
    async def observer(self, task: Task, body: Steps, *, block: bool) -> None:
        await self._open(task, Background(self.use(task.recipe, "observer")(), task.process), body, "" if block else "open")

    async def _open(self, task: Task, new: Background, body: Steps, method: str) -> None:
        """Without a `method`, it is open only for the body."""
        (self.registrations if new.data else self.observers).append(new)
        if method:
            await self.call(task, new.handle, method, raises=(RuntimeError,))
            await self.run_steps(task, body)
        else:
            await self.enter(task, new.handle, (RuntimeError,))
            await self.leave_after(task, new.handle, self.run_steps(task, body))

    @action(2, method=("start", "stop", "update"))
    async def use_registration(self, task: Task, method: str) -> None:
        for each in [each for each in self.registrations if each.process == task.process][-1:]:
            await self.call(task, each.handle, method, *[each.data] * (method == "update"), raises=(RuntimeError,))

    @action()
    async def first_diff(self, task: Task) -> None:
        for each in [each for each in self.observers if each.process == task.process and self.is_started(each.handle)][-1:]:
            first = await self.first_of(task, self.use(each.handle, "diffs")())
            if first.changed or first.removed:
                self.report("wrong result", f"diffs() begins with {first}")

    def due(self, keys: list[Any]) -> list[str]:
        seats = sorted(each.value for each in keys if each.key.endswith(b"-seat"))
        following = [each for each in self.observers if each.process not in self.closed and self.is_started(each.handle)]
        late = [each for each in following if not self.runtime.evaluate(each.process, partial(_shows, each.handle, seats))]
        return [f"observer {self.observers.index(each)} does not show {seats}" for each in late]

    async def stalled(self, judge: Task) -> str:
        seats = sorted(each.value for each in await self.keys(judge) if each.key.endswith(b"-seat"))
        for each in self.registrations:
            healthy = self.stays_healthy(each.process, each.check) and each.process not in self.closed
            if self.is_started(each.handle) and each.check != "watchdog" and seats.count(each.data) != healthy:
                return f"{each.data!r} has {seats.count(each.data)} seats; healthy: {healthy}"
        for each in [each for each in self.observers if each.process not in self.closed]:
            if self.is_started(each.handle) and not self.runtime.evaluate(each.process, partial(_shows, each.handle, seats)):
                return f"an observer is stale, or does not show {seats}"
        return await super().stalled(judge)

    async def let_go(self, task: Task) -> None:
        await super().let_go(task)
        for each in self.registrations + self.observers:
            if each.process == task.process:
                await self.call(task, each.handle, "stop" if each.data else "close")


def _shows(observer: Any, seats: list[bytes]) -> bool:
    return not observer.stale and sorted(member.data for member in observer.members) == seats
