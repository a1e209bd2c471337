"""The model of elections: campaigns as for a lock, functions that run while their process leads, and electors.

term never ended   an elector has stopped, and `on_stopped_leading` was not called once for each term
needless run       a function runs again, although its last term was not lost
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from math import inf
from typing import Any, ClassVar

from raftkv.errors import HeldAlreadyError, LostError
from raftkv_chaos.sim.programs.health import CHECKS, HealthModel
from raftkv_chaos.sim.programs.holds import CLEAN_UPS_S, SLOW_WORK_S, STOP_TIMEOUTS_S, WHOSE, Hold
from raftkv_chaos.sim.programs.locks import Attempt
from raftkv_chaos.sim.programs.model import POLL_INTERVAL_S, ProgramError, Task, Work, action
from raftkv_chaos.sim.programs.program import TTL_S, Steps

FORMS = ("run", "elect", "leader_only")
POLLS = 5
MAX_TERMS = 2
"""A function runs its body in so many terms. A body that ends its own term would otherwise never let the program rest."""


@dataclass(eq=False)
class Candidate:
    """An elector, and what its callbacks have seen."""

    task: Task
    """Stands for its callbacks."""
    check: str
    elector: Any = None
    is_polled: bool = False
    """It runs only as long as its loop."""
    started_terms: int = 0
    stopped_terms: int = 0

    def is_leader(self) -> bool:
        """As `Elector.is_leader`, which would count the task that runs the checks as work."""
        return self.elector._current() is not None


class ElectionModel(HealthModel):
    """`Client.election`, `elect`, `leader_only` and `elector`."""

    OPTIONS: ClassVar[Mapping[str, Sequence[Any]]] = {"stop_timeout": STOP_TIMEOUTS_S}

    @cached_property
    def candidates(self) -> list[Candidate]:
        """All so far."""
        return []

    def acquirable(self, task: Task) -> Any:
        return self.derive(task, "campaign")

    @action(2, whose=WHOSE)
    async def resign(self, task: Task, whose: str) -> None:
        if hold := self.find(task, whose):
            await self.end(task, hold, "resign")

    @action(0.5, whose=WHOSE)
    async def proclaim(self, task: Task, whose: str) -> None:
        if hold := self.find(task, whose):
            await self.call_held(task, hold, "proclaim", task.name)

    @action(0.5, method=("leader", "observe", "contenders"))
    async def find_leader(self, task: Task, method: str) -> None:
        before = [hold for hold in self.holds if self.is_live(hold)]
        if method == "observe":
            leader = await self.first_of(task, self.use(task.recipe, method)())
        elif method == "contenders":
            leader = next(iter(await self.call(task, task.recipe, method)), None)
        else:
            leader = await self.call(task, task.recipe, method)
        for hold in before:
            if self.calm and self.is_live(hold) and (leader is None or leader.token != hold.held.token):
                self.report("wrong result", f"{method}() shows {leader!r} during {hold.held!r}")

    # --- functions that run while their process leads

    @action(3, has_body=True, form=FORMS, clean_up=CLEAN_UPS_S)
    async def lead(self, task: Task, body: Steps, form: str, clean_up: float, check: str = "") -> None:
        bodies, options = iter([body] * MAX_TERMS), self.health_options(task.process, check)
        terms: list[Hold] = []

        async def work(leadership: Any) -> None:
            if terms and self.calm and terms[-1].resigned:
                self.report("needless run", f"the function of {task.name} runs again after {terms[-1].held!r}")
            terms.append(self.begin(task, leadership, None, check=check))
            await self.run_body(terms[-1], next(bodies, ()), clean_up)

        client, function = self.runtime.client(task.process), self.runtime.callback(work)
        call = partial(self.call, task, raises=(ProgramError, HeldAlreadyError, LostError))
        self.attempts.append(attempt := Attempt(task, None, waits=not check))
        try:
            if form == "run":
                await call(task.recipe, form, function, **options)
            elif form == "elect":
                await call(client, form, self.name, function, ttl=TTL_S, **self.program.options, **options)
            else:
                await call(
                    self.use(client, form)(self.name, ttl=TTL_S, **self.program.options, **options)(function), "__call__"
                )
        except LostError:
            if not (terms and (terms[-1].resigned or self.runtime.blocking)):
                self.report("needless error", f"{form} raises LostError without a resignation")
            raise
        finally:
            attempt.failed_at = self.runtime.now()

    @action(has_body=True, form=FORMS, clean_up=CLEAN_UPS_S, check=("function", "quick"))
    async def lead_while_healthy(self, task: Task, **options: Any) -> None:
        await self.lead(task, **options)

    # --- electors

    @action(2, has_body=True, loops=(True, False), clean_up=CLEAN_UPS_S, check=CHECKS)
    async def start_elector_with_check(self, task: Task, **options: Any) -> None:
        await self.start_elector(task, **options)

    @action(3, has_body=True, loops=(True, False), clean_up=CLEAN_UPS_S)
    async def start_elector(self, task: Task, body: Steps, *, loops: bool, clean_up: float, check: str = "") -> None:
        """`body` is that of `on_started_leading`, which then returns, or `loops` for the rest of its term."""
        await self._start(task, self._candidate(task, body, loops=loops, clean_up=clean_up, check=check))

    @action(0.5, has_body=True)
    async def with_elector(self, task: Task, body: Steps) -> None:
        candidate = self._candidate(task, (), loops=True, clean_up=0.0)
        await self.enter(task, candidate.elector, (RuntimeError,))
        await self.leave_after(task, candidate.elector, self.run_steps(task, body))

    @action(timeout=(None, None, 0.05), restart=(False, True))
    async def stop_elector(self, task: Task, *, restart: bool, **options: Any) -> None:
        for candidate in [each for each in self.candidates if each.task.process == task.process][-1:]:
            await self._stop(task, candidate, raises=(TimeoutError,), **options)
            if restart and not (self.ending or candidate.is_polled):
                await self._start(task, candidate)

    async def _stop(self, task: Task, candidate: Candidate, **options: Any) -> None:
        for hold in self.holds:
            if hold.task is candidate.task and not self.runtime.blocking:
                hold.stopped_at = min(hold.stopped_at, self.runtime.now())
        await self.call(task, candidate.elector, "stop", **options)

    async def _start(self, task: Task, candidate: Candidate) -> None:
        await self.call(task, candidate.elector, "start", raises=(RuntimeError,))

    def _candidate(self, parent: Task, body: Steps, *, loops: bool, clean_up: float, check: str = "") -> Candidate:
        candidate = Candidate(Task(f"elector {len(self.candidates)}", parent.process, parent.recipe), check)
        self.attempts.append(Attempt(candidate.task, None, waits=False))

        async def started(leadership: Any) -> None:
            candidate.started_terms += 1
            hold = self.begin(candidate.task, leadership, None, may_end=True, check=check)
            steps = body if candidate.started_terms <= MAX_TERMS else ()
            if self.runtime.blocking:  # after a loss, a callback that campaigns would keep its own elector from stopping
                steps = tuple(step for step in steps if step.body is None and step.action != "acquire")
            await self.run_body(hold, steps, clean_up, then=partial(self._loop, hold, clean_up) if loops else None)

        async def stopped() -> None:
            self.note(candidate.task, "on_stopped_leading")
            candidate.stopped_terms += 1

        candidate.elector = self.use(self.runtime.client(parent.process), "elector")(
            self.name,
            ttl=TTL_S,
            **self.program.options,
            on_started_leading=self.runtime.callback(started),
            on_stopped_leading=self.runtime.callback(stopped),
            **self.health_options(parent.process, check),
        )
        self.candidates.append(candidate)
        return candidate

    async def _loop(self, hold: Hold, clean_up: float) -> None:
        """A coroutine works until it is cancelled. A thread polls, and its elector waits for it."""
        while not hold.task_knows and (self.is_live(hold) or not self.runtime.blocking):
            await self.runtime.sleep(POLL_INTERVAL_S)
            self.on_worked(hold.task)
        await self.runtime.sleep(clean_up)

    @action(clean_up=(0.2, SLOW_WORK_S))
    async def fail_as_leader(self, task: Task, clean_up: float) -> None:
        """`on_started_leading` raises an error, and the first `on_stopped_leading` takes `clean_up` seconds."""
        callbacks = Task(f"callbacks of {task.name}", task.process, task.recipe)
        self.attempts.append(Attempt(callbacks, None, waits=False))
        terms: list[Hold] = []

        async def started(leadership: Any) -> None:
            terms.append(self.begin(callbacks, leadership, None, may_end=True))
            raise ProgramError

        async def stopped() -> None:
            if len(terms) == 1:
                terms[0].ended_at = inf
                await self.run_body(terms[0], (), 0.0, then=partial(self.runtime.sleep, clean_up))

        elector = self.runtime.client(task.process).elector(
            self.name,
            ttl=TTL_S,
            **self.program.options,
            on_started_leading=self.runtime.callback(started),
            on_stopped_leading=self.runtime.callback(stopped),
        )
        await self.enter(task, elector)
        await self.leave_after(task, elector, self.work(task, 0.5))

    # --- work that polls

    @action(
        4,
        piece=(0.1, 0.5, 0.5, SLOW_WORK_S),
        callback=(False, True),
        check=("", "", "quick"),
        declares=(False, True),
        ends=("", "", "", "stop", "resign"),
    )
    async def poll_elector(
        self, task: Task, *, piece: float, callback: bool, check: str, declares: bool = False, ends: str = ""
    ) -> None:
        """Works whenever it leads: first for `piece` seconds, then for at most half a second.

        `callback`: `on_started_leading` runs for the whole term. `declares`: the job is in `working()`.
        `ends`: the job begins with this call, after which only `working()` keeps the key.
        """
        candidate = Candidate(Task(f"loop of {task.name}", task.process, task.recipe), check, is_polled=True)
        pieces = iter([piece])

        async def started(leadership: Any) -> None:
            self._term_of(candidate, leadership)
            await self.runtime.invoke(leadership.ended.wait if callback else bool)

        elector = candidate.elector = self.runtime.client(task.process).elector(
            self.name,
            ttl=TTL_S,
            **self.program.options,
            on_started_leading=self.runtime.callback(started),
            **self.health_options(task.process, check),
        )
        self.candidates.append(candidate)
        self.attempts.append(Attempt(candidate.task, None, waits=False))

        async def job(leadership: Any) -> None:
            hold, seconds = self._term_of(candidate, leadership), next(pieces, min(piece, 0.5))
            end = {"stop": partial(self._stop, task, candidate), "resign": partial(self.end, task, hold, "resign")}.get(ends)
            if declares:
                await self.run_piece(task, hold, seconds, 0.2, end)
            else:
                await self._work_as_reader(task, hold, seconds, end)

        async def poll() -> None:
            for _ in range(POLLS):
                if declares:
                    with self.use(elector, "working")() as leadership:
                        if leadership is not None:
                            await job(leadership)
                    await self.work(task, 0.5 if elector.is_leader else POLL_INTERVAL_S)  # this read must delay nothing
                elif (leadership := elector.leadership) is None:
                    await self.work(task, POLL_INTERVAL_S)
                else:
                    await job(leadership)

        await self.enter(task, elector)
        await self.leave_after(task, elector, poll())

    def _term_of(self, candidate: Candidate, leadership: Any) -> Hold:
        """The callback or the loop may see a term first. Two terms may have one token, and a thread gets a new wrapper each time."""
        term = getattr(leadership, "_inner", leadership)
        known = (each for each in self.holds if getattr(each.held, "_inner", each.held) is term)
        return next(known, None) or self.begin(candidate.task, leadership, None, may_end=True, check=candidate.check)

    async def _work_as_reader(self, task: Task, hold: Hold, seconds: float, end: Work | None) -> None:
        if end is not None:
            await end()
            await self.work(task, seconds)
            return
        hold.readers.append(task)
        try:
            await self.work(task, seconds)
        finally:
            self.check()
            hold.readers.remove(task)

    # --- checks

    def check(self) -> None:
        super().check()
        if not (self.revoked or self.runtime.blocking):
            leaders = [each.task.name for each in self.candidates if self.runtime.evaluate(each.task.process, each.is_leader)]
            if len(leaders) > 1:
                self.report("two holders", f"is_leader is true for {' and '.join(leaders)}")

    async def stalled(self, judge: Task) -> str:
        started = [
            each.task.name
            for each in self.candidates
            if self.is_started(each.elector)
            and each.task.process not in self.closed
            and self.stays_healthy(each.task.process, each.check)
        ]
        if started and not any(hold.ended_at == inf for hold in self.holds):
            return f"there is no leader after {len(self.holds)} terms, although {started[0]} is started"
        return await super().stalled(judge)

    async def let_go(self, task: Task) -> None:
        await super().let_go(task)
        for candidate in self.candidates:
            if candidate.task.process == task.process:
                await self.call(task, candidate.elector, "stop")
        await super().let_go(task)  # a callback may have acquired something meanwhile

    async def check_end(self, _judge: Task) -> None:
        for each in self.candidates:
            if each.started_terms != each.stopped_terms:
                self.report("term never ended", f"{each.task.name}: {each.started_terms} began, {each.stopped_terms} ended")
