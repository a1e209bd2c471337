"""One job as the sum of its parts, and the head row that has the small fields of all of them.

Each part reads only parts above it in `Job.__init__`, and only its own module assigns to its fields. A part that ends with a
world, a round or a run of the job is replaced here. raftkv.server.state.jobs.state_machine has the order in which they change.
"""

import json
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import asdict
from itertools import groupby
from operator import itemgetter
from typing import Any

from raftkv.pb.rendezvous import End, Evidence, JobSettings, Outcome, Phase
from raftkv.server.state.jobs.barriers import Barriers
from raftkv.server.state.jobs.checkpoints import Checkpoints
from raftkv.server.state.jobs.config import Config, read_settings
from raftkv.server.state.jobs.diagnosis import Diagnosis
from raftkv.server.state.jobs.exclusions import Exclusions
from raftkv.server.state.jobs.failures import WORKER_FAILED, Ending
from raftkv.server.state.jobs.handovers import Handovers
from raftkv.server.state.jobs.keys import parts_of, shards_prefix
from raftkv.server.state.jobs.nodes import JobNode, Nodes
from raftkv.server.state.jobs.part import NOTHING_STORED, Effects, Json, Part, Stored
from raftkv.server.state.jobs.progress import Progress
from raftkv.server.state.jobs.rounds import Rounds
from raftkv.server.state.jobs.runs import Runs
from raftkv.server.state.jobs.stops import Stop
from raftkv.server.state.jobs.trials import Trials
from raftkv.server.state.jobs.waits import Waits
from raftkv.server.state.jobs.writer import JobWriter
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork
from raftkv.training.round_end.record import changed, sentence


class Job(Part):
    """One job."""

    def __init__(self, name: str, effects: Effects[Job], settings: JobSettings, stored: Stored = NOTHING_STORED) -> None:
        super().__init__(name, effects)
        self.config = Config(name, effects, settings, stored)
        self.nodes = Nodes(self.config, stored)
        self.rounds = rounds = Rounds(self.config, self.nodes, stored)
        self.ending = Ending(rounds, stored)
        self.progress = Progress(rounds, stored)
        self.exclusions = Exclusions(rounds, stored)
        self.trials = Trials(rounds, self.progress, stored)
        self.checkpoints = Checkpoints(rounds, stored)
        self.runs = Runs(rounds, self.checkpoints, stored)
        self.stop = Stop(rounds, self.checkpoints, stored)
        self.handovers = Handovers(rounds, self.progress, self.checkpoints, stored)
        self.barriers = Barriers(rounds, stored)
        self.diagnosis = Diagnosis(rounds, stored)
        self.waits = Waits(rounds, stored)

    # --- queries of several parts ----------------------------------------------------------------------------------

    @property
    def can_grow(self) -> bool:
        """Whether the nodes outside the running world would make a larger one."""
        size = self.rounds.world_size
        return self.trials.size_with(size + len(self.nodes.ready)) > size

    @property
    def end(self) -> End:
        """Why the last round ended: the failure, with the verdict on the readings unless a clearer cause is known."""
        end, verdict = self.ending.end, self.waits.verdict
        if self.has_awaited_ranks:
            end = changed(end, wait=verdict.text, wait_facts=verdict.facts)
        if self.has_given_up:
            end = changed(end, gave_up=True)
        if self.counts_by_readings and self.ending.is_caused_by(WORKER_FAILED):  # otherwise it has been counted already
            end = changed(end, counted_node=verdict.node, counted_machine=verdict.facts.machine)
        return end

    @property
    def reason(self) -> str:
        """The sentence of `end`."""
        return sentence(self.end) if self.has_awaited_ranks else self.ending.reason

    @property
    def has_awaited_ranks(self) -> bool:
        """Whether the failed worker of the last world has only waited for others."""
        return self.waits.verdict.awaited and self.ending.lacks_cause

    @property
    def has_given_up(self) -> bool:
        """Whether the readings show that the failure has only ended a wait. A timeout also closes the connections of other ranks."""
        cause, facts = self.ending.cause, self.waits.verdict.facts
        if cause is None:
            return False
        return (cause.evidence == Evidence.LOST_PEER and facts.timed_out) or (
            cause.evidence == Evidence.ABORT and facts.stood_still
        )

    @property
    def counts_by_readings(self) -> bool:
        """Whether the round counts for the verdict's node or for none, instead of for that of the failed worker."""
        if self.has_awaited_ranks:
            return True
        return self.has_given_up and any(node != self.ending.end.node for node in self.waits.verdict.facts.busy_nodes)

    @property
    def places(self) -> str:
        """As Standing.places."""
        verdict = self.waits.verdict
        return verdict.text if self.ending.lacks_cause and not verdict.awaited else self.ending.places

    def works(self, node: str) -> bool:
        """Whether a node is in the running world, and has neither succeeded nor stopped."""
        rounds = self.rounds
        if node in rounds.succeeded or node in self.stop.stopped:
            return False
        return rounds.token != 0 and rounds.world is not None and node in rounds.world.ranks

    def is_suspect(self, node: str) -> bool:
        """Whether a node counts as dead as soon as its connection has closed, because a collective has failed on another one."""
        witness = "" if self.handovers.current is None else self.handovers.current.witness
        return witness not in {"", node} and self.works(node) and node in self.nodes.members and node not in self.nodes.ready

    # --- what ends when ---------------------------------------------------------------------------------------------

    def begin_world(self, members: Sequence[JobNode]) -> None:
        self.ending = self.ending.in_next_world(self.end, self.places if self.ending.lacks_cause else "")
        self.waits = self.waits.ended()
        self.diagnosis = self.diagnosis.in_next_world(members)

    def end_world(self) -> None:
        self.diagnosis.record_hang(None)
        self.stop = self.stop.ended()
        self.barriers = self.barriers.ended()
        self.checkpoints.clear()

    def forget_sizes(self) -> None:
        self.trials = self.trials.forgotten()

    def reopen(self) -> None:
        self.stop.drop_notices()
        self.stop = Stop(self.rounds, self.checkpoints, NOTHING_STORED)
        self.exclusions = Exclusions(self.rounds, NOTHING_STORED)
        self.ending = self.ending.reopened(self.end)
        self.waits = self.waits.ended()
        self.diagnosis = self.diagnosis.reopened()

    def resume(self) -> None:
        """Attaches the members and starts the timers of a job that was read from the storage."""
        for part in (self.nodes, self.stop, self.handovers, self.rounds, self.barriers, self.exclusions, self.trials):
            part.resume()
        self.checkpoints.resume()
        self.waits.resume()

    def detach(self) -> None:
        """Undoes `resume` for a job that is being removed."""
        self.nodes.detach()
        for part in (self.rounds, self.stop, self.handovers, self.exclusions, self.checkpoints, self.waits):
            part.disarm()
        self.barriers = self.barriers.ended()
        self.forget_sizes()

    # --- its row ---------------------------------------------------------------------------------------------------

    def row(self) -> Json:
        """The head row. It is small because every change of the phase writes it. All versions write its fields in this order."""
        config, rounds, ending, progress, stop = self.config, self.rounds, self.ending, self.progress, self.stop
        exclusions, trials, diagnosis = self.exclusions, self.trials, self.diagnosis
        row = {
            "settings": config.settings_row(),
            "phase": Phase.Name(rounds.phase),
            "round": rounds.number,
            "token": rounds.token,
            "world_size": rounds.world_size,
            "world_round": 0 if rounds.world is None else rounds.world.round,
            "master_data": rounds.master_data,
            "reason": ending.reason,
            "cause": None if ending.cause is None else ending.cause.row(),
            "deaths": ending.deaths,
            "outcome": Outcome.Name(rounds.outcome),
            "closed_at": rounds.closed_at,
            "restarts": progress.restarts,
            "idle_rounds": progress.idle_rounds,
            "step": progress.step,
            "step_at_forming": progress.step_at_forming,
            "failures": exclusions.failures,
            "last_call": rounds.last_call,
            "gather": rounds.gather,
            "preemption": None if stop.preemption is None else list(stop.preemption),
            "hang": diagnosis.hang_row(),
            "stop_step": stop.step if stop.agreed else None,
        }
        unless_empty = {
            "has_all_settings": config.has_all_settings, "program": config.program, "warning": config.warning,
            "paused": rounds.paused, "pausing": stop.pausing, "planned_stop": stop.last_was_planned,
            "stoppable": stop.stoppable, "stop_timer": stop.stop_timer, "grow_timer": stop.grow_timer,
            "hangs": progress.hangs, "proven_token": progress.proven_token, "sizes": config.sizes,
            "limiting_entries": config.limiting_entries,
            "identical_workers": rounds.identical_workers, "attempts": self.runs.attempts,
            "backoff": exclusions.backoff, "returned_early": exclusions.returned_early,
            "same_error": ending.same_error, "exceeded": ending.exceeded,
            "links": diagnosis.links, "loopback": diagnosis.loopback, "stacks_lease": diagnosis.stacks_lease,
            "trained_sizes": trials.trained_sizes, "whole_batch_sizes": trials.whole_batch_sizes,
            "trial_warning": trials.warning, "training_token": trials.training_token, "went_back": progress.went_back,
            "failed_sizes": [asdict(each) for each in trials.failed_sizes.values()],
            "scripts": self.runs.scripts, "exit_code": ending.exit_code,
            "places": ending.places, "waits": self.waits.row(), "end": ending.row(),
        }  # fmt: skip
        return row | {name: value for name, value in unless_empty.items() if value}


def read_jobs(effects: Effects[Job]) -> SlicedWork[dict[str, Job]]:
    """Restores all jobs from their rows, and returns them by name."""
    jobs: dict[str, Job] = {}
    work = 0
    for job, rows in groupby(_needed_rows(effects.writer), key=itemgetter(0)):
        kinds: dict[str, list[tuple[str, Any]]] = defaultdict(list)
        for _, kind, name, value in rows:
            kinds[kind].append((name, json.loads(value)))
            work += 1
            if work % SLICE_ROWS == 0:
                yield
        head = kinds["job"][0][1]
        jobs[job] = Job(job, effects, read_settings(head["settings"]), Stored(head, kinds))
    return jobs


def _needed_rows(writer: JobWriter) -> Iterator[tuple[str, str, str, str]]:
    """Yields job, kind, name and value. Most rows are shards of complete checkpoints, of which it skips all but the first."""
    complete: set[tuple[str, int]] = set()
    rows = writer.rows()
    while (row := next(rows, None)) is not None:
        job, kind, name = parts_of(row[0])
        yield job, kind, name, row[1]
        if kind == "checkpoints":  # they sort before the shards
            complete.add((job, int(name)))
        elif kind == "shards" and (job, step := int(name.partition("/")[0])) in complete:
            complete.remove((job, step))
            rows = writer.rows(after=shards_prefix(job, step))
