"""Times at which the rounds of jobs began and ended on this node.

    open (GATHERING) ---formed---> at work (FORMED) ---ended, with a reason---> the next one is open, or the job is closed

It forwards changes of jobs to the next observer (raftkv.server.state.jobs.store.JobObserver) and records them in the same turn.
Rounds before the start of this process have no times. The reasons are those of the job's stored history, as in `raftkv job history`.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable
from typing import Final

from raftkv.pb.rendezvous import End, Outcome, Phase
from raftkv.server.state.jobs import Job
from raftkv.server.state.jobs.store import JobObserver, JobStore
from raftkv.server.ui.api import Json
from raftkv.server.ui.event_log import BAD, GOOD, INFO, JOB, WARN, EventLog

MAX_ROUNDS: Final = 32
"""Rounds of a job."""
MAX_KNOWN: Final = 1000
MAX_JOBS: Final = 1000
"""Jobs, those that changed last."""
_SEVERITIES: Final[dict[int, str]] = {Outcome.SUCCEEDED: GOOD, Outcome.CANCELED: INFO}
"""How the event log shows the outcomes of jobs. All others are bad."""


class RoundTimes:
    """The times of a round."""

    __slots__ = ("ended_at", "formed_at", "opened_at", "reason", "round", "step", "token", "world_size")

    def __init__(self, number: int) -> None:
        self.round = number
        self.opened_at: float | None = None
        self.formed_at: float | None = None
        self.ended_at: float | None = None
        self.world_size = 0
        self.token = 0
        self.step: int | None = None
        """The highest reported step at its end; None: unknown."""
        self.reason = ""
        """Why it ended."""

    def row(self) -> Json:
        """Returns the round for a response."""
        return {name: getattr(self, name) for name in self.__slots__}


class RoundHistory:
    """A JobObserver that records changes and forwards them."""

    def __init__(self, rendezvous: JobStore, event_log: EventLog, unix_time: Callable[[], float]) -> None:
        self._rendezvous = rendezvous
        self._event_log = event_log
        self._unix_time = unix_time
        self._rounds: OrderedDict[str, deque[RoundTimes]] = OrderedDict()
        self._past_rounds: OrderedDict[tuple[str, int], RoundTimes] = OrderedDict()
        """Earlier rounds that were requested."""
        self._states: dict[str, tuple[int, int]] = {}
        """The last known round and phase of each job."""
        self._next: JobObserver = rendezvous.observer

    def start(self) -> None:
        """Starts to observe."""
        self._states = {name: (job.rounds.number, job.rounds.phase) for name, job in self._rendezvous.jobs.items()}
        self._next, self._rendezvous.observer = self._rendezvous.observer, self

    async def of(self, name: str) -> list[Json]:
        """Returns the recorded rounds of a job by number, after earlier ones without times."""
        job = self._rendezvous.jobs.get(name)
        if job is None:
            return []
        seen = list(self._rounds.get(name, ()))
        first = seen[0].round if seen else job.rounds.number + 1
        past = [await self._past(job, number) for number in range(max(1, job.rounds.number - 15), first)]
        rows = [times.row() for times in (*past, *seen)]
        reasons = {each.round: each.reason for each in self._rendezvous.history(job)}
        if job.rounds.phase == Phase.CLOSED:
            reasons.setdefault(job.rounds.number, job.reason)  # only rounds that have formed are stored
        for row in rows:
            row["reason"] = reasons.get(row["round"], row["reason"])
        rows[-1]["step"] = reported_step(job)
        return rows

    async def _past(self, job: Job, number: int) -> RoundTimes:
        """Reads a round from the state of the job. Large worlds take time, so each is read once, and not all in one turn."""
        known = self._past_rounds.get((job.name, number))
        if known is not None:
            return known
        await asyncio.sleep(0)
        times = RoundTimes(number)
        world = self._rendezvous.world(job, number)
        if world is not None and world.round == number:
            times.world_size, times.token = len(world.nodes), world.token
            self._past_rounds[job.name, number] = times
            if len(self._past_rounds) > MAX_KNOWN:
                self._past_rounds.popitem(last=False)
        return times

    # --- JobObserver ------------------------------------------------------------------------------------------------

    def changed(self, jobs: Iterable[str], nodes: Iterable[tuple[str, str]]) -> None:
        """See JobObserver."""
        jobs = list(jobs)
        for name in jobs:
            self._record_change(name)
        self._next.changed(jobs, nodes)

    def reloaded(self) -> None:
        """See JobObserver."""
        for name in self._states.keys() | self._rendezvous.jobs.keys():
            self._record_change(name)
        self._next.reloaded()

    # --- recording ----------------------------------------------------------------------------------------------------

    def _record_change(self, name: str) -> None:
        job = self._rendezvous.jobs.get(name)
        if job is None:
            self._rounds.pop(name, None)
            for known in [known for known in self._past_rounds if known[0] == name]:
                del self._past_rounds[known]
            if self._states.pop(name, None) is not None:
                self._event_log.record(JOB, INFO, name, "was removed")
            return
        before = self._states.get(name)
        self._update_reason(job)
        if before == (job.rounds.number, job.rounds.phase):
            return
        self._states[name] = (job.rounds.number, job.rounds.phase)
        if before is None:
            self._event_log.record(JOB, INFO, name, "began: round 1 is open")
        self._record_transition(job, before)

    def _record_transition(self, job: Job, before: tuple[int, int] | None) -> None:
        """Records that the job is in another round or phase. Shorter ones in between were not seen."""
        rounds = self._rounds.get(job.name)
        rounds = self._begin(job, before) if rounds is None else rounds
        self._rounds.move_to_end(job.name)
        now = self._unix_time()
        if job.rounds.number != rounds[-1].round or job.rounds.phase == Phase.CLOSED:
            self._end(job, rounds[-1], now)
        if job.rounds.number != rounds[-1].round:
            rounds.append(RoundTimes(job.rounds.number))
            rounds[-1].opened_at = now
        elif before is None:
            rounds[-1].opened_at = now
        if job.rounds.phase == Phase.FORMED:
            self._form(job, rounds[-1], now)

    def _update_reason(self, job: Job) -> None:
        """Updates the reason of the last round's end if a more likely one has become known, such as the death of a node."""
        ended = job.rounds.number if job.rounds.phase == Phase.CLOSED else job.rounds.number - 1
        last = next((times for times in self._rounds.get(job.name, ()) if times.round == ended), None)
        if last is not None and last.ended_at is not None and last.reason != job.reason:
            last.reason = job.reason
            self._event_log.record(JOB, _severity(job), job.name, f"round {last.round} ended: {job.reason}")

    def _form(self, job: Job, times: RoundTimes, now: float) -> None:
        assert job.rounds.world is not None, "a formed round has a world"
        times.formed_at, times.world_size, times.token = now, len(job.rounds.world.nodes), job.rounds.world.token
        if times.opened_at is None:
            times.opened_at = now
        self._event_log.record(JOB, GOOD, job.name, f"round {job.rounds.number} formed: {_nodes(times.world_size)}")

    def _end(self, job: Job, times: RoundTimes, now: float) -> None:
        if times.ended_at is not None:
            return
        times.ended_at, times.step, times.reason = now, reported_step(job), job.reason
        if job.rounds.phase == Phase.CLOSED:
            severity = _SEVERITIES.get(job.rounds.outcome, BAD)
            outcome = Outcome.Name(job.rounds.outcome).lower()
            self._event_log.record(JOB, severity, job.name, f"{outcome}: {job.reason}" if job.reason else outcome)
        else:
            why = f": {job.reason}" if job.reason else ""
            self._event_log.record(
                JOB, _severity(job), job.name, f"round {times.round} ended{why}; round {job.rounds.number} is open"
            )

    def _begin(self, job: Job, known: tuple[int, int] | None) -> deque[RoundTimes]:
        """Starts to record a job, from the round in which it was last seen."""
        rounds = deque([RoundTimes(known[0] if known is not None else job.rounds.number)], maxlen=MAX_ROUNDS)
        if (
            known is not None
            and known[1] == Phase.FORMED
            and job.rounds.world is not None
            and job.rounds.world.round == known[0]
        ):
            rounds[0].world_size, rounds[0].token = len(job.rounds.world.nodes), job.rounds.world.token
        self._rounds[job.name] = rounds
        if len(self._rounds) > MAX_JOBS:
            self._rounds.popitem(last=False)
        return rounds


def reported_step(job: Job) -> int | None:
    """Returns the highest step, or None if the workers report none."""
    return job.progress.step if job.progress.has_steps else None


def _severity(job: Job) -> str:
    return INFO if job.end.kind == End.GROWTH or job.end.newcomer else WARN


def _nodes(count: int) -> str:
    return "1 node" if count == 1 else f"{count} nodes"
