"""Formats training jobs and their checkpoints."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from typing import Any

from raftkv.client.jobs.stacks import format_processes, format_stacks
from raftkv.pb import rendezvous as pb
from raftkv.training.job_account import account, cause_of_state, first_cause, line_of, printable, state_name
from raftkv.training.round_end.compat import end_of
from raftkv.training.round_end.record import row_of
from raftkv_cli.formats.printable import Field, OutputStyle, Tabular, columns, message_value

Rows = list[list[str]]

SILENT_S = 10.0
"""Time without a heartbeat after which a worker is shown as silent."""


def nodes_of(standing: pb.Standing) -> str:
    """Returns the number of nodes, its limits, and the waiting nodes and spares: `4/2-8 +1`."""
    settings = standing.settings
    there = standing.world_size or standing.ready
    beside = standing.waiting + standing.spares
    return f"{there}/{settings.min_nodes}-{settings.max_nodes}" + (f" +{beside}" if beside else "")


def state_of(standing: pb.Standing) -> str:
    """Returns the outcome of a closed job, `paused`, `abandoned` for an open job without nodes, and the phase otherwise."""
    if standing.paused:
        return "paused"
    if standing.phase == pb.GATHERING and not standing.ready and not standing.awaited:
        return "abandoned"
    if standing.phase == pb.CLOSED:
        return pb.Outcome.Name(standing.outcome).lower()
    return pb.Phase.Name(standing.phase).lower()


def time_of(unix_ms: int) -> str:
    """Returns the local time, or `-` if it is unknown."""
    return f"{datetime.fromtimestamp(unix_ms / 1000).astimezone():%Y-%m-%d %H:%M:%S}" if unix_ms else "-"


def handover_of(handover: pb.HandoverStatus) -> str:
    """Returns what the next world waits for, or else what the workers do after a failure."""
    if handover.phase == pb.HandoverStatus.COLLECTING:
        return "waiting for the offers of survivors"
    if handover.phase == pb.HandoverStatus.WRITING:
        return f"{handover.writer.node} is saving step {handover.writer.step}"
    options = ["survivors stay"] if handover.stay else []
    if handover.save_timeout_ms:
        options.append(f"a survivor saves within {handover.save_timeout_ms / 1000:g}s")
    return ", ".join(options)


def seconds_of(seconds: float) -> str:
    """Formats seconds with a useful number of digits."""
    return f"{seconds:.3g}s" if seconds else "-"


def step_fields(steps: pb.JobSteps) -> Iterator[Field]:
    """Yields steps, stragglers and lost time, if known. `TimeLost` has the time since when it is counted."""
    if steps.workers:
        yield from (("SlowestStep", steps.lowest_step), ("FastestStep", steps.highest_step))
        yield from (("StepTime", seconds_of(steps.step_seconds)), ("Stragglers", steps.stragglers), ("Hung", steps.hung))
    if steps.working_seconds or steps.lost_seconds:
        since = datetime.now().astimezone() - timedelta(seconds=steps.observed_seconds)
        counted = f"{steps.lost_seconds:.0f}s of {steps.lost_seconds + steps.working_seconds:.0f}s"
        yield "TimeLost", f"{counted} since {since:%Y-%m-%d %H:%M:%S}"
        yield "BetweenFailures", f"{steps.working_seconds / steps.failures:.0f}s" if steps.failures else "-"


def history_fields(history: pb.HistoryResponse) -> Iterator[Field]:
    """Yields the missing and the excluded nodes, goodput (without pauses), and lost time by cause."""
    for name, nodes in (("Missing", history.missing), ("Excluded", history.excluded)):
        if nodes:
            yield name, ", ".join(nodes)
    lost = {field.name: seconds for field, seconds in history.lost_by_cause.ListFields()}
    running_s = history.working_seconds + sum(seconds for cause, seconds in lost.items() if cause != "paused")
    if running_s:
        yield "Goodput", f"{history.working_seconds / running_s:.1%}"
    if lost:
        yield "LostTo", ", ".join(f"{cause} {seconds:.1f}s" for cause, seconds in lost.items())


def exclusion_of(exclusion: pb.Exclusion) -> str:
    """Returns the node, the reason, and the end of an exclusion."""
    end = "until it is readmitted"
    if exclusion.ends:
        try:
            end = (
                f"until about {datetime.now().astimezone() + timedelta(seconds=exclusion.remaining_seconds):%Y-%m-%d %H:%M:%S}"
            )
        except OverflowError:
            end = "for thousands of years"
    return printable(f"{exclusion.node}: {exclusion.reason or 'no reason was given'} ({end})")


WORKER_COLUMNS = ("STEP", "STEP TIME", "SCORE", "NOTE")


def worker_row(worker: pb.WorkerSteps) -> list[str]:
    """Returns the cells of one worker for WORKER_COLUMNS."""
    note = "straggler" if worker.straggler else ""
    if worker.hung:
        note = f"hangs for {worker.still_seconds:.0f}s"
    elif worker.silent_seconds > SILENT_S:
        note = f"silent for {worker.silent_seconds:.0f}s"
    return [str(worker.step), seconds_of(worker.step_seconds), f"{worker.score:.2f}", note]


def _with_end(message: pb.Standing | pb.RoundEnd) -> dict[str, Any]:
    """For JSON. The record has the names of its kinds, as in the job's keys."""
    value = message_value(message)
    if end := row_of(end_of(message)):
        value["end"] = end
    return value


def _done(node: pb.WorldNode) -> str:
    return "done" if node.done else ""


@dataclass(frozen=True, slots=True)
class JobList(Tabular):
    """All jobs. `steps`: progress by name, for jobs whose workers send heartbeats."""

    message: pb.ListResponse
    steps: Mapping[str, pb.JobSteps]
    for_people: bool = False
    """Scripts read the columns and the words of earlier releases."""

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        """If the terminal has no room for the last column, the causes of trouble follow the table."""
        header, *rows = Tabular.lines(replace(self, for_people=self.for_people or style.at_terminal), style)
        yield from (header, *rows)
        if b"REASON" not in header:
            for job in self.message.jobs:
                if state_name(job) in {"waiting", "standstill", "abandoned", "failed"} and (cause := cause_of_state(job)):
                    yield printable(f"{job.job}: {cause}").encode()

    def table(self) -> tuple[list[str], Rows]:
        names, rows = self._released_table()
        if self.for_people:
            names.insert(2, "SINCE")
            for job, row in zip(self.message.jobs, rows, strict=True):
                row[1:2] = state_name(job), time_of(job.state.since_ms)
                if not self.steps.get(job.job, pb.JobSteps()).workers:
                    row[-3:-1] = "-", "-"  # without steps, 0 would say that nothing hangs
                row[-1] = cause_of_state(job)
        return names, rows

    def _released_table(self) -> tuple[list[str], Rows]:
        rows = []
        for job in self.message.jobs:
            steps = self.steps.get(job.job, pb.JobSteps())
            step = max(job.step, steps.lowest_step)
            row = [job.job, state_of(job), str(job.round), nodes_of(job), str(job.restarts), str(step)]
            rows.append([*row, seconds_of(steps.step_seconds), str(steps.stragglers), str(steps.hung), job.reason])
        return ["JOB", "STATE", "ROUND", "NODES", "RESTARTS", "STEP", "STEP TIME", "SLOW", "HUNG", "REASON"], rows

    def fields(self) -> Iterator[Field]:
        for job in self.message.jobs:
            yield from JobDetails(job, steps=self.steps.get(job.job)).fields()
            yield "", ""

    def value(self) -> object:
        return [JobDetails(job, steps=self.steps.get(job.job)).value() for job in self.message.jobs]


@dataclass(frozen=True, slots=True)
class JobDetails(Tabular):
    """One job, with its world by rank, and the progress of its workers."""

    message: pb.Standing
    world: pb.WorldResponse | None = None
    steps: pb.JobSteps | None = None
    history: pb.HistoryResponse | None = None

    def table(self) -> tuple[list[str], Rows]:
        fields = self._with_account(for_people=True, at_terminal=False)
        return ["FIELD", "VALUE"], [[name, str(value)] for name, value in fields]

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        fields = self._with_account(for_people=style.at_terminal, at_terminal=style.at_terminal)
        yield from columns([[f"{name}:", str(value)] for name, value in fields])
        if self.world is not None and self.message.world_size:
            yield b""
            if self.steps is not None and self.steps.workers:
                yield from columns(
                    style.cells([["RANK", "NODE", "ADDRESS", *WORKER_COLUMNS], *self._workers(self.world, self.steps)])
                )
            else:
                ranks = [[str(rank), node.node, node.address, _done(node)] for rank, node in enumerate(self.world.nodes)]
                yield from columns(style.cells([["RANK", "NODE", "ADDRESS", "NOTE"], *ranks]))

    def _with_account(self, *, for_people: bool, at_terminal: bool) -> Iterator[Field]:
        """Without steps, a job that hangs would seem to work all the time, so people get no goodput."""
        history = self.history
        if history is None:
            yield from self._at_terminal(None) if at_terminal else self.fields()
            return
        hidden = {"Goodput", "TimeLost", "BetweenFailures"} if for_people and history.without_steps else set()
        fields = self._at_terminal(history) if at_terminal else self.fields()
        yield from (each for each in fields if each[0] not in hidden)
        if not at_terminal:  # scripts read the line `Excluded`
            yield from (("Note", f"excluded: {exclusion_of(each)}") for each in history.exclusions)
        for finding in account(self.message, history):
            yield "Diagnosis", line_of(finding)

    def _at_terminal(self, history: pb.HistoryResponse | None) -> Iterator[Field]:
        job = self.message
        for name, value in self.fields():
            if name == "State":
                yield from ((name, state_name(job)), ("Since", time_of(job.state.since_ms)))
            elif name in {"Status", "Since"}:
                continue
            elif name == "Step" and not value and (history is None or history.without_steps):
                yield name, "-"
            elif name == "Excluded" and history is not None and history.exclusions:
                yield from ((name, exclusion_of(each)) for each in history.exclusions)
            elif name == "Reason" and job.phase == pb.FORMED:
                yield "Last round", first_cause(job)
            elif name != "Reason" or job.outcome != pb.FAILED or history is None:
                # With a history, the diagnosis of a failed job has its reason.
                yield name, value

    def _workers(self, world: pb.WorldResponse, steps: pb.JobSteps) -> Iterator[list[str]]:
        """Yields rows by rank. If the list of workers is complete, nodes without heartbeats get a row, too."""
        addresses = {node.node: node.address for node in world.nodes}
        for worker in steps.each:
            yield [str(worker.rank), worker.node, addresses.get(worker.node, ""), *worker_row(worker)]
        if len(steps.each) < steps.workers:
            return
        ranks = {node.node: rank for rank, node in enumerate(world.nodes)}
        with_heartbeats, several = (
            {worker.node for worker in steps.each},
            any(worker.worker or worker.rank != ranks.get(worker.node) for worker in steps.each),
        )
        for rank, node in enumerate(world.nodes):
            if node.node not in with_heartbeats:
                # ranks belong to workers, and the number of workers of this node is unknown
                shown = "-" if several else str(rank)
                blank = ["-"] * (len(WORKER_COLUMNS) - 1)
                yield [shown, node.node, node.address, *blank, _done(node) or "no heartbeats"]

    def fields(self) -> Iterator[Field]:
        job = self.message
        yield from (("Job", job.job), ("State", state_of(job)), ("Round", job.round), ("Nodes", nodes_of(job)))
        yield from (("Restarts", job.restarts), ("Step", max(job.step, 0 if self.steps is None else self.steps.lowest_step)))
        if self.steps is not None:
            yield from step_fields(self.steps)
        if self.history is not None:
            yield from history_fields(self.history)
        if job.HasField("hang"):
            yield "Hangs", f"{', '.join(job.hang.nodes)}: {job.hang.workers} at step {job.hang.step}"
        if job.sizes:
            yield "Sizes", f"the workers can only train with {' or '.join(map(str, job.sizes))} nodes; further nodes are spares"
        if job.awaited:
            yield "Awaited", job.awaited
        if job.HasField("handover"):
            yield "Handover", handover_of(job.handover)
        if job.reason:
            yield "Reason", job.reason
        if job.exit_code:
            yield "ExitCode", job.exit_code
        if job.HasField("preemption"):
            notice = job.preemption
            yield (
                "Preempted",
                f"stop after step {notice.stop_step}"
                if notice.agreed
                else f"agreeing on the last step: {notice.answers} nodes have responded",
            )
        yield from (("Status", state_name(job)), ("Since", time_of(job.state.since_ms)))

    def value(self) -> object:
        value = _with_end(self.message)
        value.pop("state", None)
        value |= {"status": state_name(self.message), "since_ms": self.message.state.since_ms}
        if self.message.HasField("standstill_facts"):
            value["standstill_facts"] = row_of(self.message.standstill_facts)
        if self.world is not None:
            value = {**value, "nodes": [message_value(node) for node in self.world.nodes]}
        if self.steps is not None and self.steps.workers:
            value = {**value, "steps": message_value(self.steps)}
        if self.history is not None:
            value = {**value, "history": JobHistory(self.history).value()}
        return value


@dataclass(frozen=True, slots=True)
class JobHistory(Tabular):
    """Why the last rounds ended."""

    message: pb.HistoryResponse
    for_people: bool = False
    """As in JobList."""

    def table(self) -> tuple[list[str], Rows]:
        if self.for_people:
            rows = [[str(ended.round), ended.reason, time_of(ended.end.time_ms)] for ended in self.message.rounds]
            return ["ROUND", "REASON", "TIME"], rows
        return ["ROUND", "REASON"], [[str(ended.round), ended.reason] for ended in self.message.rounds]

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        for ended in self.message.rounds:
            time = [time_of(ended.end.time_ms)] if style.at_terminal else []
            yield from columns([[f"Round {ended.round}:", *time, ended.reason]])
            if ended.handover:
                yield from columns([["", ended.handover]])
            for line in format_stacks(ended.stacks).splitlines():
                yield from columns([["", line]])

    def fields(self) -> Iterator[Field]:
        for ended in self.message.rounds:
            yield from (("Round", ended.round), ("Reason", ended.reason))
            if ended.end.time_ms:
                yield "Time", time_of(ended.end.time_ms)
            if ended.handover:
                yield "Handover", ended.handover

    def value(self) -> object:
        value = message_value(self.message)
        if self.message.rounds:
            value["rounds"] = [_with_end(each) for each in self.message.rounds]
        for row in value.get("exclusions", ()):
            row.update(row_of(pb.Exclusion(kind=row.get("kind"))))
        return value


@dataclass(frozen=True, slots=True)
class MachineList(Tabular):
    """The machines that have failed."""

    message: pb.MachinesResponse

    def table(self) -> tuple[list[str], Rows]:
        rows = [
            [
                each.machine,
                str(each.jobs),
                str(each.rounds),
                str(each.deaths),
                time_of(each.last_ms),
                each.last_job,
                each.last_cause,
            ]
            for each in self.message.machines
        ]
        return ["MACHINE", "JOBS", "ROUNDS", "DEATHS", "LAST TIME", "LAST JOB", "LAST CAUSE"], rows

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        """Keeps the cause, also if it is wider than the terminal. Scripts rely on the positions of the columns."""
        names, rows = self.table()
        if style.width:
            position = names.index("LAST TIME")
            names.insert(position, "SIGNALS")
            for row, each in zip(rows, self.message.machines, strict=True):
                row.insert(position, str(each.signals))
        return columns([names, *style.cells(rows)])

    def fields(self) -> Iterator[Field]:
        names, rows = self.table()
        for row in rows:
            yield from zip([name.title().replace(" ", "") for name in names], row, strict=True)

    def value(self) -> object:
        return [message_value(each) for each in self.message.machines]


@dataclass(frozen=True, slots=True)
class JobStacks(Tabular):
    """The stacks of the workers of one job."""

    message: pb.RoundEnd

    def table(self) -> tuple[list[str], Rows]:
        rows = [
            [str(each.workers), ", ".join(map(str, each.ranks)), each.text.rpartition("\n")[2]] for each in self.message.stacks
        ]
        return ["WORKERS", "RANKS", "INNERMOST CALL"], rows

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        for line in format_stacks(self.message.stacks).splitlines():
            yield from columns([[line]])
        if processes := format_processes(self.message.stacks):
            for line in ["", *processes.splitlines()]:
                yield from columns([[line]])

    def fields(self) -> Iterator[Field]:
        for each in self.message.stacks:
            yield from (("Workers", each.workers), ("Ranks", ", ".join(map(str, each.ranks))), ("Stack", each.text))

    def value(self) -> object:
        return message_value(self.message)


@dataclass(frozen=True, slots=True)
class WorkerSteps(Tabular):
    """The progress of a job's workers."""

    message: pb.JobSteps

    def table(self) -> tuple[list[str], Rows]:
        rows = [[str(worker.rank), worker.node, *worker_row(worker)] for worker in self.message.each]
        return ["RANK", "NODE", *WORKER_COLUMNS], rows

    def fields(self) -> Iterator[Field]:
        yield "Job", self.message.job
        yield from step_fields(self.message)


@dataclass(frozen=True, slots=True)
class BarrierList(Tabular):
    """The barriers of a world."""

    message: pb.BarriersResponse

    def table(self) -> tuple[list[str], Rows]:
        return ["BARRIER", "STATE", "ARRIVED", "MISSING"], [self._row(state) for state in self.message.barriers]

    def fields(self) -> Iterator[Field]:
        for state in self.message.barriers:
            name, state_, arrived, missing = self._row(state)
            yield from (("Barrier", name), ("State", state_), ("Arrived", arrived), ("Missing", missing))

    def value(self) -> object:
        return [message_value(state) for state in self.message.barriers]

    @staticmethod
    def _row(state: pb.BarrierState) -> list[str]:
        missing = [f"{node} (rank {rank})" for node, rank in zip(state.missing, state.missing_ranks, strict=True)]
        arrived = "" if state.decided else f"{state.arrived}/{state.expected}"
        outcome = pb.BarrierResponse.Outcome.Name(state.outcome).lower() if state.decided else "open"
        return [state.name, outcome, arrived, ", ".join(missing)]


@dataclass(frozen=True, slots=True)
class CheckpointList(Tabular):
    """Complete checkpoints."""

    message: pb.CheckpointsResponse
    with_shards: bool

    def table(self) -> tuple[list[str], Rows]:
        if self.with_shards:
            rows = [
                [str(found.step), str(shard.rank), shard.node, shard.location, shard.data]
                for found in self.message.checkpoints
                for shard in found.shards
            ]
            return ["STEP", "RANK", "NODE", "LOCATION", "DATA"], rows
        rows = [[str(found.step), str(found.round), str(found.world_size)] for found in self.message.checkpoints]
        return ["STEP", "ROUND", "SHARDS"], rows

    def fields(self) -> Iterator[Field]:
        for found in self.message.checkpoints:
            yield from (("Step", found.step), ("Round", found.round), ("WorldSize", found.world_size))
            for shard in found.shards:
                yield f"Location{shard.rank}" + (f".{shard.worker}" if shard.worker else ""), shard.location

    def value(self) -> object:
        return [message_value(found) for found in self.message.checkpoints]
