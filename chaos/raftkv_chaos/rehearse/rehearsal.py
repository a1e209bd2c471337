"""Chooses the runs that each fault needs, and judges them.

Only what two undisturbed runs reproduce is compared. A resume must keep the restored state, the rates and the indices of the
samples. Other random numbers are a remark, unless they repeat earlier ones.
"""

import shutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from itertools import pairwise
from pathlib import Path
from statistics import median

from raftkv_chaos.rehearse.compare import (
    OF_VALUES,
    Comparison,
    Quantity,
    draws_in_steps,
    first_epoch_end,
    first_outside_stream,
    is_finite,
    samples_of,
)
from raftkv_chaos.rehearse.mirror import RealPathError
from raftkv_chaos.rehearse.remedies import remedy_for
from raftkv_chaos.rehearse.run import Options, Run
from raftkv_chaos.rehearse.testbed import Testbed
from raftkv_chaos.rehearse.trace import Fault, Feature, Kind, Plan, Trace, WorldUpdate

UNDISTURBED, OPTIONS = "undisturbed", "options"
CHECKS = (OPTIONS, *map(str, Fault))
LEAST_STEPS = 4
MOST_ATTEMPTS = 20
"""Each one hides another file that the program writes."""
ROUNDING, ROUNDING_OF_HALVES = 0.01, 0.1
"""Tolerances. Rounding itself is far smaller, but it flips single ReLUs, and grows from step to step."""

_NO_EPOCH_END = "No epoch has ended. To stop there too, give the program less data, or raise --steps."
_REFUSED = "Follow the error; the logs have all of it."
_RESUME = "Use attach(trainer) or checkpoint.steps, or save within the first steps and load that checkpoint at the start."
_PATH = "Make the path relative, or pass it as an argument. If its folder has no checkpoints, allow that with --writable."
_INPUT = "If it is an input, such as data or pretrained weights, name it or its folder with --readable."
_SEED = "Seed each generator that the program creates, and call torch.use_deterministic_algorithms(True)."
_FIT = "Remove global_batch=, or set a batch size and an accumulation that give it."


class Result(StrEnum):
    """Of a check."""

    SAME = "same"
    DIFFERENT = "different"
    UNKNOWN = "cannot tell"


@dataclass(frozen=True, slots=True)
class Verdict:
    """A row of the table."""

    check: str
    result: Result
    detail: str
    remedy: str = ""
    step: int | None = None
    """The first one that differs."""
    quantity: Quantity | None = None
    resumed_after: int | None = None
    repeated_steps: int | None = None
    seconds_lost: float | None = None
    remark: str = ""
    """What the check could not compare."""


def exit_status(verdicts: Sequence[Verdict]) -> int:
    """0: all is the same; 1: something differs; 2: neither is known."""
    results = {verdict.result for verdict in verdicts}
    if Result.DIFFERENT in results:
        return 1
    return 0 if results == {Result.SAME} else 2


class _UnknownError(Exception):
    """A check cannot be made. The arguments are the reason and the remedy."""


class Rehearsal:
    """Of one program."""

    def __init__(
        self, testbed: Testbed, options: Options, logs: Path, on_progress: Callable[[str, int], None] = lambda *_: None
    ) -> None:
        """`logs` gets the output of each node in each run. `on_progress` gets the name of a run, and its step."""
        self._testbed, self._options, self._logs, self._on_progress = testbed, options, logs, on_progress
        self._plan = Plan(
            options.program,
            options.nodes * options.workers_per_node,
            writable=list(options.writable),
            readable=list(options.readable),
        )
        self._references: dict[tuple[int, bool], Trace] = {}
        self._irreproducible: set[Quantity] = set()
        self._has_equal_bits = False

    def verdicts(self, checks: Sequence[str] = CHECKS) -> list[Verdict]:
        """The first one is that of the undisturbed runs."""
        outside: set[Path] = set()
        unread: list[str] = []
        for _ in range(MOST_ATTEMPTS):
            try:
                first, *others = self._attempt(checks)
            except RealPathError as error:
                path, hidden = error.paths[0], self._plan.hidden
                unread += [path] * error.may_be_input
                if path in hidden or (not error.through_mirror and Path(path).parent in outside):
                    break
                if not error.through_mirror:  # it moves into the mirror only if it comes from an argument
                    outside.add(Path(path).parent)
                self._plan = replace(self._plan, hidden=[*hidden, *error.paths])
            else:
                return [_with_unread(first, unread), *others]
        remedy = f"The file may be a checkpoint: make its path relative. {_INPUT}" if path in unread else _PATH
        return [Verdict(UNDISTURBED, Result.UNKNOWN, f"the program was stopped before it used {path}", remedy)]

    def _attempt(self, checks: Sequence[str]) -> list[Verdict]:
        self._references.clear()
        try:
            verdicts = [self._undisturbed()]
        except _UnknownError as error:
            return [Verdict(UNDISTURBED, Result.UNKNOWN, *error.args)]
        for check in checks:
            try:
                verdicts.append(self._check(check))
            except _UnknownError as error:
                verdicts.append(Verdict(check, Result.UNKNOWN, *error.args))
        return verdicts

    # --- runs

    def _run(self, name: str, plan: Plan, *, saves_before_kill: bool = False) -> Trace:
        self._on_progress(name, 0)
        run = Run(self._testbed, self._options, plan, lambda step: self._on_progress(name, step))
        try:
            return run.execute(saves_before_kill=saves_before_kill)
        finally:
            for log in run.folder.glob("*.log"):
                shutil.copyfile(log, self._logs / f"{name.replace(',', '').replace(' ', '-')}-{log.name}")
            shutil.rmtree(run.folder, ignore_errors=True)

    def _run_undisturbed(self, name: str, plan: Plan) -> Trace:
        trace = self._run(name, replace(plan, steps=plan.steps or self._options.steps))
        if trace.failure:
            remedy = f"The program must run under torchrun on {plan.workers} workers."
            if "Permission denied" in trace.failure:
                remedy = _PATH
            elif "ConfigError" in trace.failure:
                remedy = _REFUSED
            elif trace.timed_out:
                remedy = "Raise --timeout. Only the steps that call an optimizer of torch count as progress."
            raise _UnknownError(f'the run "{name}" fails: {trace.failure}', remedy)
        if (steps := len({update.step for update in trace.updates()})) < LEAST_STEPS:
            raise _UnknownError(f"{steps} steps have called an optimizer of torch", f"Train at least {LEAST_STEPS} steps.")
        if not is_finite(trace.updates()):
            raise _UnknownError(f'the weights of the run "{name}" are not finite', "Initialize all of them, or lower the rate.")
        return trace

    def _reference(self, plan: Plan) -> Trace:
        if (key := (plan.workers, plan.per_sample)) not in self._references:
            name = UNDISTURBED + ", smaller" * (plan.workers < self._plan.workers) + ", per sample" * plan.per_sample
            self._references[key] = self._run_undisturbed(name, plan)
        return self._references[key]

    # --- checks

    def _check(self, check: str) -> Verdict:
        """A notice also comes at the end of an epoch, where programs evaluate, export, and step their schedulers."""
        if check == OPTIONS:
            return self._without_raftkv()
        verdict = self._disturbed(Fault(check), self._options.at)
        if check != Fault.NOTICE or self._options.at or verdict.result != Result.SAME:
            return verdict
        end = first_epoch_end(self._reference(self._plan).updates())
        if end is None:
            return replace(verdict, remark=f"{verdict.remark} {_NO_EPOCH_END}".lstrip())
        at_end = self._disturbed(Fault.NOTICE, end)
        return (
            replace(at_end, detail=f"{at_end.detail}; at the end of an epoch") if at_end.result == Result.DIFFERENT else verdict
        )

    def _undisturbed(self) -> Verdict:
        if 0 < (gpus := len(self._testbed.gpus)) < self._plan.workers:
            raise _UnknownError(
                f"{self._plan.workers} workers need more than {gpus} GPUs", "Lower --nodes or --nproc-per-node."
            )
        reference = self._reference(self._plan)
        first, second = reference.updates(), self._run_undisturbed(f"{UNDISTURBED}, again", self._plan).updates()
        self._has_equal_bits = Comparison(first, 0).first(second) is None
        # The margin keeps noise that is just below the tolerance from counting as the effect of a fault.
        comparison, self._irreproducible = Comparison(first, _rounding(reference) / 4), set()
        while (difference := comparison.first(second, self._irreproducible)) is not None:
            self._irreproducible |= {difference.quantity, *OF_VALUES}
        if self._irreproducible:
            return Verdict(UNDISTURBED, Result.UNKNOWN, f"two runs differ: {comparison.first(second)}", _SEED)
        if not any(map(samples_of, first)):
            remedy = (
                "Call the model with tensors, as model(inputs). If the whole step is compiled, set TORCH_COMPILE_DISABLE=1."
            )
            return Verdict(UNDISTURBED, Result.UNKNOWN, "no samples were seen, so only the rest is compared", remedy)
        precision = "bit for bit" if self._has_equal_bits else "up to rounding"
        return Verdict(UNDISTURBED, Result.SAME, f"two runs of {len(reference.steps())} steps, {precision}")

    def _without_raftkv(self) -> Verdict:
        if not self._reference(self._plan).uses(Feature.ADAPTER):
            return Verdict(OPTIONS, Result.SAME, f"the program does not call {Feature.ADAPTER}")
        plan = self._per_sample() if self._reference(self._plan).of(Kind.GLOBAL_BATCH) else self._plan
        reference = self._reference(plan)
        in_job = reference.updates()
        alone = self._run_undisturbed("without raftkv", replace(plan, steps=len(in_job), outside_job=True)).updates()
        size, size_alone = samples_of(in_job[0]).total(), samples_of(alone[0]).total()
        if size != size_alone and size in {event.value for event in reference.of(Kind.GLOBAL_BATCH)}:
            detail = f"global_batch makes steps of {size} samples instead of {size_alone}"
            if (step := first_outside_stream(in_job, alone)) is None:
                return Verdict(OPTIONS, Result.SAME, f"the order of the samples; {detail}")
            result = Result.UNKNOWN if self._irreproducible or draws_in_steps(in_job) else Result.DIFFERENT
            return Verdict(OPTIONS, result, f"step {step}, samples: others than without raftkv; {detail}", _FIT, step)
        expected = [mine._replace(ranks=theirs.ranks) for mine, theirs in zip(in_job, alone, strict=False)]
        verdict = self._judge(OPTIONS, expected, in_job, _rounding(reference))
        if verdict.result == Result.DIFFERENT:
            cause = _FIT if reference.of(Kind.GLOBAL_BATCH) else "It seeds the samplers of frameworks by epoch."
            return replace(verdict, remedy=f"raftkv changes this training even without a fault. {cause}")
        return replace(verdict, detail=f"with and without raftkv, {verdict.detail}")

    def _per_sample(self) -> Plan:
        return replace(self._plan, per_sample=bool(self._switched_off()))

    def _switched_off(self) -> list[str]:
        return [each for each in (Feature.DROPOUT, Feature.BATCH_NORM) if self._reference(self._plan).uses(each)]

    def _disturbed(self, fault: Fault, at: int | None) -> Verdict:
        resizes = fault in {Fault.GROW, Fault.SHRINK}
        # The generators of a killed worker are lost if survivors pass their state on.
        draws_anew = resizes or (fault == Fault.KILL and self._reference(self._plan).uses(Feature.SURVIVORS))
        plan = replace(self._per_sample() if draws_anew else self._plan, workers=self._first_size(fault))
        reference = self._reference(plan)
        trace = self._run_with(fault, at, plan, reference)
        if trace.timed_out or not trace.fault_times_s:
            raise _UnknownError(trace.failure, "See the logs, or raise --timeout.")
        if trace.failure:
            return Verdict(fault, Result.DIFFERENT, f"the job fails: {trace.failure}", _REFUSED)
        expected, found = reference.updates(), trace.updates()
        if resizes and any(each.weights != expected[-1].ranks[0].weights for each in expected[-1].ranks):
            raise _UnknownError("each worker has other weights", "Wrap the model in DDP or fully_shard, or keep a fixed size.")
        # With three workers, DDP adds the gradients of a process's first step in another order.
        tolerance = 0 if self._has_equal_bits and not resizes and plan.workers <= 2 else _rounding(reference)
        verdict = self._judge(fault, expected, found, tolerance, other_draws=draws_anew and draws_in_steps(expected))
        if verdict.quantity is not None:
            verdict = replace(verdict, remedy=remedy_for(verdict.quantity, trace))
        verdict = _with_costs(verdict, reference, trace)
        if verdict.resumed_after == 0:
            result = Result.DIFFERENT if trace.uses(Feature.NOTICES) or _has_saved(trace, fault) else Result.UNKNOWN
            remedy = remedy_for(Quantity.STEPS, trace) if trace.uses(Feature.ADAPTER) else _RESUME
            return replace(verdict, result=result, detail="the training begins again", remedy=remedy, quantity=Quantity.STEPS)
        if trace.error_of_growth:
            verdict = replace(verdict, remark=f"{verdict.remark} A larger world has failed: {trace.error_of_growth}".lstrip())
        notes = []
        if resizes:
            size, before = len(found[-1].ranks), f"{plan.workers} worker{'s' * (plan.workers > 1)}"
            notes.append("the job keeps its size" if size == plan.workers else f"from {before} to {size}")
        if plan.per_sample:
            notes.append(f"without {' and '.join(self._switched_off())}")
        return replace(verdict, detail="; ".join([verdict.detail, *notes]))

    def _first_size(self, fault: Fault) -> int:
        """A job grows from one node less if there are no GPUs for one more."""
        workers, of_node = self._plan.workers, self._options.workers_per_node
        begins_smaller = fault == Fault.GROW and 0 < len(self._testbed.gpus) < workers + of_node
        if self._options.nodes == 1 and (begins_smaller or fault == Fault.SHRINK):
            raise _UnknownError("this needs two nodes", "Raise --nodes, or choose other --checks.")
        return workers - of_node if begins_smaller else workers

    def _run_with(self, fault: Fault, at: int | None, plan: Plan, reference: Trace) -> Trace:
        steps = reference.steps()
        name = fault if at == self._options.at else f"{fault}, end of epoch"
        at = at or steps[max(1, len(steps) // 2 - 2)]
        if at not in steps[:-1]:
            raise _UnknownError(f"no update follows one in step {at}", f"Choose --at from {', '.join(map(str, steps[:-1]))}.")
        faults: dict[str, int] = {fault: at}
        saves = any(0 < event.value <= at for event in reference.of(Kind.CHECKPOINT))
        has_state = saves or reference.uses(Feature.SURVIVORS)
        if fault == Fault.KILL and not has_state and reference.uses(Feature.NOTICES) and at > steps[0]:
            faults = {Fault.NOTICE: steps[max(0, steps.index(at) - 2)], **faults}  # leaves a checkpoint to go back to
        last_step = steps[-1] if reference.of(Kind.END) else steps[-1] + 1  # a program that has ended must do so again
        return self._run(name, replace(plan, faults=faults, last_step=last_step), saves_before_kill=saves)

    def _judge(
        self, check: str, expected: list[WorldUpdate], found: list[WorldUpdate], tolerance: float, *, other_draws: bool = False
    ) -> Verdict:
        """`other_draws`: the steps draw random numbers, and a right program draws others after this fault."""
        comparison = Comparison(expected, tolerance)
        difference = comparison.first(found, self._irreproducible)
        remark = ""
        if difference and difference.quantity == Quantity.DRAWS:
            remark = f"Random numbers differ, so later gradients and weights are not compared ({difference})."
            difference = comparison.first_without_draws(found, difference.step)
        if difference and other_draws and difference.quantity == Quantity.SAMPLES:  # the steps may draw their batches
            detail = f"new workers draw other random numbers ({difference}). The restored weights and the rates are the same"
            difference = comparison.first(found, {*self._irreproducible, *OF_VALUES, Quantity.SAMPLES})
            if difference is None:
                return Verdict(check, Result.UNKNOWN, detail, "To compare the rest, seed the draws by step and sample.")
        if difference:
            return Verdict(check, Result.DIFFERENT, str(difference), step=difference.step, quantity=difference.quantity)
        if remark:
            return Verdict(check, Result.SAME, "in its restored state, rates and indices", remark=remark)
        if self._irreproducible:
            return Verdict(check, Result.UNKNOWN, "the same in what two undisturbed runs reproduce", _SEED)
        return Verdict(check, Result.SAME, "up to rounding" if Comparison(expected, 0).first(found) else "bit for bit")


def _with_unread(verdict: Verdict, paths: list[str]) -> Verdict:
    if not paths:
        return verdict
    remedy = f"A file was hidden because it may be a checkpoint. {_INPUT} {verdict.remedy}".rstrip()
    return replace(verdict, detail=f"{verdict.detail}; without {', '.join(paths)}", remedy=remedy)


def _rounding(reference: Trace) -> float:
    return ROUNDING_OF_HALVES if reference.uses(Feature.HALF_PRECISION) else ROUNDING


def _has_saved(trace: Trace, fault: Fault) -> bool:
    return any(event.value and event.time_s < trace.fault_times_s[fault] for event in trace.of(Kind.CHECKPOINT))


def _with_costs(verdict: Verdict, reference: Trace, trace: Trace) -> Verdict:
    """The time lost is that from the fault to the first new step, less the time of a step."""
    fault_s, steps = trace.fault_times_s[verdict.check], reference.steps()
    updates = [update for update in trace.updates() if update.number == 0]
    old_round = max(update.round for update in updates if update.time_s < fault_s)
    reached = max(update.step for update in updates if update.round == old_round)
    later = [update for update in updates if update.round > old_round]
    if not (new := [update for update in later if update.step > reached]):
        return verdict
    step_s = median(b.time_s - a.time_s for a, b in pairwise(each for each in reference.updates() if each.number == 0))
    return replace(
        verdict,
        resumed_after=max((step for step in steps if step < later[0].step), default=0),
        repeated_steps=len(later) - len(new),
        seconds_lost=round(max(0, new[0].time_s - fault_s - step_s), 1),
    )
