"""The base of the recipes' models. A model lists the actions that a program can take, executes them, and judges the results.

    steps and faults --> all tasks have ended, or wait for a reason --> the program lets go --> nothing is left in the cluster

The same coroutines drive `Client` and `BlockingClient`: on a thread, the methods of the `Runtime` block and never suspend.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import inf
from traceback import format_exception
from typing import Any, ClassVar, NamedTuple, Protocol

from raftkv.errors import ClientClosedError, LostError, OutcomeUnknownError, WaitCancelledError
from raftkv.recipes.session import UNREACHABLE_ERRORS
from raftkv_chaos.sim.checks.violation import Violation
from raftkv_chaos.sim.programs.program import Fault, Program, Step, Steps

Work = Callable[..., Coroutine[Any, Any, Any]]
Errors = tuple[type[BaseException], ...]

JUDGE = -1
"""The process that injects the faults and reads the cluster's final state."""
POLL_INTERVAL_S = 0.1
PATIENCE_S = 40.0
"""How long a healthy cluster may take for what must happen in the end. Longer than all leases and pauses between attempts."""
TIMEOUTS_S = (None, None, None, 0, 0.004, 0.01, 0.03, 0.07, 0.15, 1.0)
"""Most are a few round trips long, so that they end a call halfway."""


class Runtime(Protocol):
    """Where a program runs: in the simulator, or on threads. Only one task at a time executes code of the model."""

    blocking: bool
    settle_s: float
    """Without faults, a call has done all that it can after this time. Infinite under real time."""

    def now(self) -> float: ...
    def client(self, process: int) -> Any: ...
    def spawn(self, process: int, work: Work) -> Callable[[], object]:
        """Starts a task. Returns a function that cancels it, if that is possible."""

    def evaluate(self, process: int, question: Callable[[], bool]) -> bool:
        """Returns what the process would see now, even if it is paused."""

    def callback(self, work: Work) -> Callable[..., Any]:
        """Returns `work` as a function that the client accepts."""

    async def sleep(self, seconds: float) -> None: ...
    async def invoke(self, function: Callable[[], Any]) -> Any:
        """Calls the client, and returns the result."""

    async def step(self, step: Step, work: Work) -> None:
        """Runs `work`, with the step's cancellation."""

    async def inject(self, fault: Fault) -> None:
        """Returns when the fault has ended."""


class Action(NamedTuple):
    """How steps are drawn for a method of a model."""

    weight: float
    has_body: bool
    choices: Mapping[str, Sequence[Any]]


def action[AnyWork: Work](
    weight: float = 1, *, has_body: bool = False, **choices: Sequence[Any]
) -> Callable[[AnyWork], AnyWork]:
    """Marks a method as an action. It gets the task, and one of the `choices` for each keyword argument."""

    def mark(method: AnyWork) -> AnyWork:
        vars(method)["action"] = Action(weight, has_body, choices)
        return method

    return mark


class ProgramError(Exception):
    """An error of the program's own, which ends the innermost block."""


@dataclass(eq=False)
class Task:
    """A task or a thread."""

    name: str
    process: int
    recipe: Any
    finished: bool = False
    sleeping: bool = False


@dataclass(eq=False)
class Call:
    """A call of a public method."""

    task: Task
    target: Any
    method: str
    began: float
    ended: float = inf
    error: BaseException | None = None

    @property
    def returned(self) -> bool:
        """Whether it has ended without an error."""
        return self.ended < inf and self.error is None


@dataclass
class Outcome:
    """The result of a run."""

    violation: Violation | None = None
    trace: list[str] = field(default_factory=list)
    called: set[tuple[type, str]] = field(default_factory=set)
    awaits: dict[int, int] = field(default_factory=dict)
    """How often each step has waited, by its number."""


class Model:
    """One run of a program."""

    OPTIONS: ClassVar[Mapping[str, Sequence[Any]]] = {}
    """The choices for `Program.options`."""
    WAITS: ClassVar[tuple[str, ...]] = (
        "acquire",
        "__aenter__",
        "__enter__",
        "get",
        "claim",
        "wait",
        "run",
        "elect",
        "__call__",
    )
    """The methods that wait for other clients. All others must return."""

    def __init__(self, program: Program, runtime: Runtime, name: str, outcome: Outcome) -> None:
        self.program = program
        self.runtime = runtime
        self.name = name
        self.outcome = outcome
        self.tasks: list[Task] = []
        self.calls: list[Call] = []
        self.ending = False
        self.disturbed = False
        """Whether a fault has begun."""
        self.closed: set[int] = set()
        """The processes that have begun to close their client."""
        self._cancelled: list[object] = []
        self._last_step_at = 0.0
        self._due_since: dict[str, float] = {}

    # --- for each recipe

    def make(self, client: Any) -> Any:
        """Returns a recipe object."""
        raise NotImplementedError

    async def prepare(self, judge: Task) -> None:
        """Creates the state that the tasks find."""

    def check(self) -> None:
        """Checks what must hold at all times."""

    async def check_keys(self, judge: Task) -> None:
        """As `check`, for what needs a read of the cluster."""

    def on_worked(self, task: Task) -> None:
        """Called when a task has worked for a while without being cancelled."""

    async def stalled(self, _judge: Task) -> str:
        """Describes what should happen and has not, such as a wait for a free lock; empty if there is nothing."""
        return ""

    def due(self, _keys: list[Any]) -> list[str]:
        """Describes each wait whose condition holds with these keys. A text stays the same only for one wait and one cause."""
        return []

    async def let_go(self, task: Task) -> None:
        """Releases what the task's process holds outside of blocks. Called until its tasks have ended."""

    def may_stay(self, _key: bytes) -> bool:
        """Whether this key outlasts the program."""
        return False

    async def check_end(self, judge: Task) -> None:
        """Checks the final state."""

    async def revoke(self, judge: Task, process: int) -> None:
        """Injects the fault `revoke`."""

    # --- actions of all recipes

    @action(3, seconds=(0.0, 0.003, 0.02, 0.1, 0.1, 0.3, 0.3, 1.0, 3.5))
    async def work(self, task: Task, seconds: float, *, in_child: bool = False) -> None:
        await self.stay_busy(task, seconds)
        if in_child:  # a cancellation reaches a child task one turn after its parent
            await asyncio.sleep(0)
        self.on_worked(task)

    @action(0.3)
    async def fail(self, _task: Task) -> None:
        raise ProgramError

    @action(0.1)
    async def cancel(self, task: Task) -> None:
        await self.cancel_waits(task, task.recipe)

    @action(0.5)
    async def close_client(self, task: Task) -> None:
        """The other tasks of the process may be in any call or block, and go on using the client."""
        self.closed.add(task.process)
        await self.call(task, self.runtime.client(task.process), "close")

    async def stay_busy(self, task: Task, seconds: float) -> None:
        """Sleeps. The program does not let go meanwhile."""
        task.sleeping = True
        try:
            await self.runtime.sleep(seconds)
        finally:
            task.sleeping = False

    async def cancel_waits(self, task: Task, target: Any) -> None:
        """Calls `cancel`, if the object has it."""
        if hasattr(target, "cancel"):
            self._cancelled.append(task.recipe)
            await self.call(task, target, "cancel")

    # --- calls

    def note(self, task: Task, text: str) -> None:
        """Adds a line to the trace."""
        if self.outcome.violation is None:
            self.outcome.trace.append(f"{self.runtime.now():9.4f}  {task.name}: {text}")

    def report(self, found_by: str, text: str) -> None:
        """Records the first violation. Raises nothing, because the client might catch it."""
        self.outcome.violation = self.outcome.violation or Violation(found_by, text, self.runtime.now())

    def use(self, target: Any, name: str) -> Any:
        """Returns a public attribute, and records that it was drawn."""
        if type(target).__module__ != "builtins":  # the types of functions and generators cannot be pickled for --jobs
            self.outcome.called.add((type(target), name))
        return getattr(target, name)

    async def call(
        self,
        task: Task,
        target: Any,
        method: str,
        *args: Any,
        raises: Errors = (),
        wait_for: float | None = None,
        **options: Any,
    ) -> Any:
        """Calls a method. An error is a violation unless `raises`, a fault or a cancellation explains it.

        `wait_for`: a timeout for `asyncio.wait_for`.
        """
        call = Call(task, target, method, self.runtime.now())
        function = partial(self.use(target, method), *args, **options)
        label = f"{type(target).__name__}.{method}"
        self.calls.append(call)
        self.note(task, label)
        requests = self._cancel_requests()
        try:
            if wait_for is None or self.runtime.blocking:
                result = await self.runtime.invoke(function)
                if self._cancel_requests() > requests and method != "stop":  # an elector cancels the callback that stops it
                    self.report("cancellation ignored", f"{label} returns, although its task was cancelled")
            else:
                raises += (TimeoutError,)
                result = await asyncio.wait_for(function(), wait_for)
        except (Exception, asyncio.CancelledError) as error:
            call.error = error
            self.note(task, f"{label} raises {error!r}")
            if not isinstance(error, raises) and not self._is_explained(task, error):
                self.note(task, "".join(format_exception(error)))
                self.report("unexpected error", f"{label} raises {error!r}")
            raise
        finally:
            call.ended = self.runtime.now()
        self.note(task, f"{label} returns {result!r:.100}")
        return result

    def _cancel_requests(self) -> int:
        current = None if self.runtime.blocking else asyncio.current_task()
        return 0 if current is None else current.cancelling()

    def _is_explained(self, task: Task, error: BaseException) -> bool:
        if isinstance(error, asyncio.CancelledError):
            return self._cancel_requests() > 0
        if isinstance(error, ClientClosedError | OutcomeUnknownError) and task.process in self.closed:
            return True
        if isinstance(error, WaitCancelledError):
            return self.ending or any(each is task.recipe for each in self._cancelled)
        return isinstance(error, UNREACHABLE_ERRORS) and not self.calm

    @property
    def calm(self) -> bool:
        """Whether every request gets a prompt response. On a real machine that is never certain."""
        return not (self.disturbed or self.runtime.blocking)

    @property
    def losses(self) -> Errors:
        """For `raises` of a call that documents the loss of its lease."""
        return (LostError,) if self.program.faults or self.runtime.blocking else ()

    async def enter(self, task: Task, manager: Any, raises: Errors = ()) -> Any:
        """Begins a `with` block."""
        return await self.call(task, manager, "__enter__" if self.runtime.blocking else "__aenter__", raises=raises)

    async def leave_after(self, task: Task, manager: Any, body: Awaitable[None], raises: Errors = ()) -> None:
        """Runs the body of a `with` block, and ends the block."""
        leave = partial(self.call, task, manager, "__exit__" if self.runtime.blocking else "__aexit__", raises=raises)
        try:
            await body
        except (Exception, asyncio.CancelledError) as error:
            if not await leave(type(error), error, error.__traceback__):
                raise
        else:
            await leave(None, None, None)

    async def first_of(self, task: Task, stream: Any, raises: Errors = ()) -> Any:
        """Returns the first element of a stream, and closes it."""
        raises += (TimeoutError,)
        try:
            if self.runtime.blocking:
                return await self.call(task, stream, "next", 0.3, raises=raises)
            async with asyncio.timeout(0.3):
                return await self.call(task, stream, "__anext__", raises=raises)
        finally:
            await self.call(task, stream, "close" if self.runtime.blocking else "aclose")

    def calls_of(self, *methods: str) -> list[Call]:
        """Returns the calls of these methods so far."""
        return [call for call in self.calls if call.method in methods]

    def pending(self, *methods: str) -> list[str]:
        """Describes the calls of these methods that have not ended."""
        return [
            f"{call.method} of {call.task.name} from {call.began:.4f}" for call in self.calls_of(*methods) if call.ended == inf
        ]

    def is_started(self, target: Any) -> bool:
        """Whether it was started or opened after the last call that stops it had ended."""
        starts = [
            call.began
            for call in self.calls_of("start", "open", "__aenter__", "__enter__")
            if call.target is target and call.returned
        ]
        stops = [call.ended for call in self.calls_of("stop", "close", "__aexit__", "__exit__") if call.target is target]
        return max(starts, default=-inf) > max(stops, default=-inf)

    async def keys(self, judge: Task) -> list[Any]:
        """Reads the recipe's keys."""
        read = partial(self.runtime.client(judge.process).range, self.name, prefix=True, timeout=PATIENCE_S)
        return list((await self.runtime.invoke(read)).kvs)

    # --- steps

    async def run_steps(self, task: Task, steps: Steps, *, in_block: bool = True) -> None:
        """Runs steps. The task continues after each error of a call."""
        for step in steps:
            if self.ending:
                return
            body = {} if step.body is None else {"body": step.body}
            try:
                await self.runtime.step(step, partial(getattr(self, step.action), task, **step.options, **body))
            except ProgramError:
                if in_block and step.body is None:
                    raise
            except Exception as error:  # noqa: BLE001 (judged by `call`, or here)
                self._check_is_from_call(error)
            self._last_step_at = self.runtime.now()
            self.check()

    def _check_is_from_call(self, error: Exception) -> None:
        if not isinstance(error, TimeoutError) and not any(call.error is error for call in self.calls):
            self.report("exception", "".join(format_exception(error)))

    def start(self, task: Task, work: Work) -> Callable[[], object]:
        """Runs `work(task)` in the task's process. Returns a function that cancels it."""

        async def run() -> None:
            try:
                await work(task)
            except asyncio.CancelledError:
                if not self.ending:
                    self.report("stray cancellation", f"{task.name} was cancelled beyond the end of its block")
            except Exception as error:  # noqa: BLE001 (judged by `call`, or here)
                self._check_is_from_call(error)
            finally:
                task.finished = True

        return self.runtime.spawn(task.process, run)

    # --- the phases

    async def run(self) -> None:
        """Runs the program up to its first violation, in the process JUDGE."""
        judge = Task("judge", JUDGE, self.make(self.runtime.client(JUDGE)))
        await self.prepare(judge)
        cancels = self._start_scripts()
        faults = [Task("fault", JUDGE, None) for _ in self.program.faults]
        for task, fault in zip(faults, self.program.faults, strict=True):
            self.start(task, partial(self._inject, fault))
        while not all(task.finished for task in faults):
            await self._poll(judge)
            await self._check_wake_ups(judge)
        await self.eventually(judge, "stalled", partial(self._busy, judge))
        self.note(judge, "the program lets go")
        self.ending = True
        for cancel in cancels:
            cancel()
        closers = [Task(f"end of process {number}", number, None) for number in range(len(self.program.delays_s))]
        for task in closers:
            self.start(task, self._end_process)
        await self.eventually(judge, "never ends", partial(self._unfinished, closers))
        await self.eventually(judge, "left behind", partial(self._left_behind, judge))
        if self.outcome.violation is None:
            await self.check_end(judge)

    def _start_scripts(self) -> list[Callable[[], object]]:
        shared = [self.make(self.runtime.client(number)) for number in range(len(self.program.delays_s))]
        cancels = []
        for number, script in enumerate(self.program.scripts):
            recipe = shared[script.process] if script.shares else self.make(self.runtime.client(script.process))
            self.tasks.append(Task(f"task {number}", script.process, recipe))
            cancels.append(self.start(self.tasks[-1], partial(self.run_steps, steps=script.steps, in_block=False)))
        return cancels

    async def _inject(self, fault: Fault, task: Task) -> None:
        await self.runtime.sleep(fault.at_s)
        self.disturbed = True
        self.note(task, str(fault))
        await (self.revoke(task, fault.process) if fault.kind == "revoke" else self.runtime.inject(fault))

    async def eventually(self, judge: Task, found_by: str, complaint: Callable[[], Awaitable[str]]) -> None:
        """Waits until there is no complaint. Reports one that lasts for PATIENCE_S."""
        last, since = "", 0.0
        while self.outcome.violation is None and (text := await complaint()):
            if text != last:
                last, since = text, self.runtime.now()
            if self.runtime.now() > since + PATIENCE_S:
                self.report(found_by, text)
            await self._poll(judge)

    async def _poll(self, judge: Task) -> None:
        await self.runtime.sleep(POLL_INTERVAL_S)
        self.check()
        await self.check_keys(judge)

    async def _check_wake_ups(self, judge: Task) -> None:
        """`stalled` judges only the end, and by then a later change or a timeout may have ended a wait that missed its event."""
        keys = await self.keys(judge) if self.calm else []
        now = self.runtime.now()
        due = self.due(keys) if self.calm else []  # a fault may have begun during the read
        self._due_since = {text: self._due_since.get(text, now) for text in due}
        for text, since in self._due_since.items():
            if now - since > self.runtime.settle_s + POLL_INTERVAL_S:
                self.report("late wake-up", text)

    async def _busy(self, judge: Task) -> str:
        await self._check_wake_ups(judge)
        running = [task for task in self.tasks if not task.finished]
        recent = self.runtime.now() < self._last_step_at + min(self.runtime.settle_s, 0.5)
        if running and (recent or any(task.sleeping for task in running)) and self.runtime.now() < PATIENCE_S / 2:
            return "tasks are at work"
        for call in self.calls:
            if call.ended == inf and (call.method not in self.WAITS or call.task.process in self.closed):
                return f"{call.method} of {call.task.name} does not return"
        return await self.stalled(judge) or ", ".join(self._due_since)

    async def _end_process(self, closer: Task) -> None:
        tasks = [task for task in self.tasks if task.process == closer.process]
        while True:
            finished = all(task.finished for task in tasks)
            waits = [call for call in self.calls if call.task.process == closer.process and call.ended == inf]
            for call in waits if self.runtime.blocking else ():
                await self.cancel_waits(closer, call.target)
                await self.cancel_waits(closer, call.task.recipe)
            await self.let_go(closer)
            if finished or self.outcome.violation:
                return
            await self.runtime.sleep(POLL_INTERVAL_S)

    async def _unfinished(self, closers: list[Task]) -> str:
        return ", ".join(task.name for task in self.tasks + closers if not task.finished)

    async def _left_behind(self, judge: Task) -> str:
        """The clients are still open, so the end of their leases hides nothing."""
        return ", ".join(each.key.decode() for each in await self.keys(judge) if not self.may_stay(each.key))
