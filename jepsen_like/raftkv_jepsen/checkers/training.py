"""Checks training loops: all workers stop after the same step, and a barrier opens for all members or none.

`receive` events with f `training` have the job as key and the value {"node", "worker", "round", "what", "step"}, where `what` is
`step` (a step that the worker has finished), `answer` (the last step that it had begun when it answered a preemption notice),
`agreed` (the agreed last step that it received) or `stop` (the step after which it stopped). Operations `barrier` {"node",
"round", "name", "world_size"} -> whether the barrier opened.

With these values of `what` it also checks that a job succeeds only if its program has finished, that a planned stop loses no step,
and that the latest checkpoint is whole:

    finish, saved   the worker's program has finished; it has saved its shard of the step
    succeeded       the node has seen that the job has succeeded in this round
    disturbed       the node ends the round on purpose without saving
    discard         the node discards the checkpoint of the step
    latest          the node has read the latest checkpoint: also "of_round", "workers" of that round, "shards" [[node, worker, round]],
                    and "by_survivor" if one worker has saved it after the end of that round
    restore         the same at the start of a round, with "faultless": the rounds that ended without a death, failure or timeout
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from raftkv_jepsen.errors import HistoryError
from raftkv_jepsen.history import Event, Operation, message_at
from raftkv_jepsen.verdict import Finding, Verdict, judged

NOTE_KINDS = ("step", "answer", "agreed", "stop", "finish", "saved", "succeeded", "disturbed", "discard", "latest", "restore")
Done = dict[str, dict[tuple[str, int], int]]
"""By kind of event: the highest step of each worker."""
Notes = Sequence[tuple[Any, dict[str, Any]]]
"""The job and the fields of each event, in the order of the history. The field `message` is the event itself, for findings."""


def check_training(operations: Sequence[Operation], events: Iterable[Event]) -> Verdict:
    """Checks stops and barriers.

    Raises:
        HistoryError: an operation or an event lacks a field.
    """
    barriers = [each for each in operations if each.f == "barrier"]
    try:
        notes = [
            (event.key, dict(event.value, message=message_at(place, event)))
            for place, event in enumerate(events)
            if event.type == "receive" and event.f == "training"
        ]
        worlds = _worlds(notes)
        findings = [finding for world, done in worlds.items() for finding in _stops(world, done, notes)]
        findings += [*_barriers(barriers), *_successes(worlds, notes), *_whole_checkpoints(notes), *_lost_steps(notes, worlds)]
    except (KeyError, TypeError, ValueError) as error:
        raise HistoryError(f"missing or invalid field of a training event: {error}") from error
    counts = {
        "worlds": len(worlds),
        "worlds stopped": sum(bool(done["stop"]) for done in worlds.values()),
        "barriers": len(barriers),
    }
    return judged(findings, counts)


def _worlds(notes: Notes) -> dict[tuple[Any, int], Done]:
    worlds: dict[tuple[Any, int], Done] = defaultdict(lambda: defaultdict(dict))
    for job, fields in notes:
        worker = (fields["node"], fields["worker"])
        done = worlds[job, fields["round"]][fields["what"]]
        done[worker] = max(fields["step"], done.get(worker, -1))
    return worlds


def _last(notes: Notes, world: tuple[Any, int], what: str, worker: tuple[str, int] | None = None) -> tuple[Operation, ...]:
    """Returns the last event of a kind in a world, of one worker or of any."""
    found = [fields for job, fields in notes if (job, fields["round"]) == world and fields["what"] == what]
    return tuple(fields["message"] for fields in found if worker in {None, (fields["node"], fields["worker"])})[-1:]


def _successes(worlds: dict[tuple[Any, int], Done], notes: Notes) -> Iterator[Finding]:
    for (job, number), done in worlds.items():
        if done["succeeded"] and (unfinished := sorted(done["step"].keys() - done["finish"].keys())):
            yield Finding(
                "succeeded unfinished",
                f"{job!r} succeeded in round {number}, but {unfinished} had not finished",
                _last(notes, (job, number), "succeeded"),
            )


def _whole_checkpoints(notes: Notes) -> Iterator[Finding]:
    """Checks that each worker of one world had saved its shard of a checkpoint before that was the latest."""
    saved: dict[Any, set[Any]] = defaultdict(set)
    for job, fields in notes:
        if fields["what"] == "saved":
            saved[job, fields["round"], fields["step"]].add((fields["node"], fields["worker"], fields["round"]))
        elif fields["what"] in {"latest", "restore"} and not fields.get("by_survivor"):
            shards = fields["shards"]
            if len(shards) != fields["workers"] or set(shards) != saved[job, fields["of_round"], fields["step"]]:
                text = f"{job!r}: checkpoint {fields['step']} of round {fields['of_round']} with {fields['workers']} workers"
                yield Finding("partial checkpoint", f"{text} has the shards {shards}", (fields["message"],))


def _lost_steps(notes: Notes, worlds: dict[tuple[Any, int], Done]) -> Iterator[Finding]:
    """Checks that the first node to restore after an undisturbed stop finds the checkpoint of its last step."""
    discarded = {(job, fields["step"]) for job, fields in notes if fields["what"] == "discard"}
    restores = [(job, fields) for job, fields in notes if fields["what"] == "restore"]
    for (job, number), done in worlds.items():
        found = next((fields for name, fields in restores if name == job and fields["round"] > number), None)
        if not done["stop"] or done["disturbed"] or found is None or number not in found["faultless"]:
            continue
        step = max(done["stop"].values())
        if (found["of_round"], found["step"]) != (number, step) and (job, step) not in discarded:
            text = f"{job!r}: round {number} stopped after step {step}, but round {found['round']} found step {found['step']}"
            yield Finding("planned stop lost steps", f"{text} of round {found['of_round']}", (found["message"],))


def _stops(world: tuple[Any, int], done: Done, notes: Notes) -> Iterator[Finding]:
    """Checks that all workers stop after the same step, and none has begun a later one."""
    job, number = world
    stops = done["stop"]
    if not stops:
        return
    agreed = max(stops.values())
    if len(set(stops.values())) > 1:
        yield Finding(
            "two stops", f"{job!r}: in round {number} workers stopped after steps {stops}", _last(notes, world, "stop")
        )
    for worker, step in done["agreed"].items():
        if step != agreed:
            yield Finding(
                "another stop",
                f"{job!r}: in round {number} {worker} received stop step {step}, but all stopped after {agreed}",
                _last(notes, world, "agreed", worker),
            )
    for what, text in (("step", "finished"), ("answer", "had begun")):
        for worker, step in done[what].items():
            if step > agreed:
                yield Finding(
                    "worked past the stop",
                    f"{job!r}: {worker} {text} step {step} of round {number}, which stops at {agreed}",
                    _last(notes, world, what, worker),
                )


def _barriers(barriers: Sequence[Operation]) -> Iterator[Finding]:
    """Checks that a barrier opens only after all members have arrived."""
    groups: dict[Any, list[Operation]] = defaultdict(list)
    for each in barriers:
        fields = dict(each.argument)
        groups[each.key, fields["round"], fields["name"]].append(each)
    for (job, number, name), arrivals in groups.items():
        for each in arrivals:
            if each.end is None or each.outcome is not True:
                continue
            there = {dict(other.argument)["node"] for other in arrivals if other.call < each.end}
            size = dict(each.argument)["world_size"]
            if len(there) < size:
                text = f"{job!r}: barrier {name} of round {number} opened when {len(there)} of {size} nodes had arrived"
                yield Finding("opened early", text, (each,))
