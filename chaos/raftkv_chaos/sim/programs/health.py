"""Health checks, for the recipes that take `healthy=`. A program sets the health of its process, and an unhealthy holder must end."""

from functools import cached_property
from typing import Any

import raftkv.client
from raftkv_chaos.sim.programs.locks import DerivedLockModel
from raftkv_chaos.sim.programs.model import ProgramError, Task, action
from raftkv_chaos.sim.programs.program import TTL_S

CHECKS = ("function", "quick", "quick", "watchdog")
"""A function with the default times; one in a `HealthCheck` that fails at once; a watchdog that is fed only when it is made."""


class HealthModel(DerivedLockModel):
    """The base of their models."""

    @cached_property
    def health(self) -> dict[int, str]:
        """By process."""
        return dict.fromkeys(range(len(self.program.delays_s)), "good")

    @cached_property
    def _hanging_checks(self) -> list[int]:
        """The process of each."""
        return []

    @action(2, health=("good", "good", "false", "raises", "hangs"))
    async def set_health(self, task: Task, health: str) -> None:
        self.note(task, f"health: {health}")
        self.health[task.process] = health

    def stays_healthy(self, process: int, check: str) -> bool:
        """`check`: one of CHECKS, or empty for none."""
        return not check or (check != "watchdog" and self.health[process] == "good")

    def check(self) -> None:
        for hold in self.holds:  # after a fault and on threads, any check may time out
            hold.may_be_unhealthy |= bool(hold.check) and not (self.calm and self.stays_healthy(hold.task.process, hold.check))
        super().check()

    def health_options(self, process: int, check: str) -> dict[str, Any]:
        """Returns the argument `healthy`, if there is a `check`."""

        async def healthy() -> bool:
            health = "good" if self.ending else self.health[process]
            if health == "raises":
                raise ProgramError
            if health == "hangs":
                self._hanging_checks.append(process)
                try:
                    await self.runtime.sleep(TTL_S)
                finally:
                    self._hanging_checks.remove(process)
            return health == "good"

        if check == "watchdog":
            watchdog = raftkv.client.Watchdog(0.5)
            self.use(watchdog, "feed")()
            return {"healthy": watchdog}
        if check == "quick":
            return {"healthy": raftkv.client.HealthCheck(self.runtime.callback(healthy), interval=0.1, failures=1)}
        return {"healthy": self.runtime.callback(healthy)} if check else {}

    def have_turn(self, line: list[Any]) -> list[Any]:
        """A candidate whose turn has come checks its health once more, and keeps its key until that check times out."""
        of_others = {hold.held.lease for hold in self.holds if hold.task.process not in self._hanging_checks}
        return [each for each in super().have_turn(line) if not self._hanging_checks or each.lease in of_others]

    async def stalled(self, judge: Task) -> str:
        for hold in self.holds:
            if self.is_live(hold) and hold.check != "watchdog" and not self.stays_healthy(hold.task.process, hold.check):
                return f"{hold.task.name} is unhealthy, and keeps token {hold.held.token}"
        return await super().stalled(judge)
