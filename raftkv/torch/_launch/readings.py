"""Reports how far the workers of a node have come in their collectives. The cluster compares all nodes (server/state/jobs/awaited.py).

    while the counters move             the agent polls them, and sends nothing
    after `standstill_after`            it reports them once, and withdraws that when they move again
    after a failure without a cause     it reports them once more, before it stops its workers

The polls also keep the last reading of a worker that aborts.
"""

import asyncio
import re
import signal
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path

from raftkv.client.jobs.participant import Participant, channel_of
from raftkv.client.loop_thread import run_on_loop
from raftkv.errors import RaftKVError
from raftkv.job_account import first_cause, printable
from raftkv.log_line import log_line
from raftkv.pb import rendezvous as pb
from raftkv.pb.rendezvous import WorkerReading
from raftkv.preloaded.server import worker_behind
from raftkv.torch._launch.failures import SEARCH_S, WorkerDiagnosis, is_connection_error
from raftkv.torch._launch.observers import Observation
from raftkv.torch._launch.tracks import Track

POLL_S = 1.0
MIN_POLL_S = 0.1
MIN_POLLS = 4
"""In a standstill. A shorter `standstill_after` shortens the interval."""
REPORT_S = 2.0
"""How long the final readings may delay the next round."""
MAX_LOGGED = 100
_TIMEOUT = re.compile(r"timed out|timeout", re.IGNORECASE)
_PLACE = re.compile(r"\S+:\d+ in [^\s;,)]+")


class CollectiveReader:
    """For one agent."""

    def __init__(
        self, workers: WorkerDiagnosis, running: Callable[[], Mapping[int, int]], after_s: float, *, shares_places: bool
    ) -> None:
        """`running` returns the process ids of the workers that have not ended. `after_s` 0: standstills are not reported."""
        self._workers, self._running, self._shares_places = workers, running, shares_places
        self._poll_s = max(MIN_POLL_S, min(POLL_S, (after_s or POLL_S * MIN_POLLS) / MIN_POLLS))
        self._after_s = after_s
        self._final_token = 0
        self._private_places = ""
        self._logged: set[str] = set()

    async def watch(self, participant: Participant) -> None:
        """Runs until it is cancelled. It counts polls, so the time for which the job was suspended is no standstill."""
        last: object = None
        still_polls, is_reported = 0, False
        while (observers := self._workers.observers) is not None:
            await asyncio.sleep(self._poll_s)
            status, world = participant.status, participant.round
            if status is None or world is None or status.token != world.token or status.rules < 7:
                last, is_reported = None, False
                continue
            self._log(status)
            counters = {worker: each.counters for worker, each in observers.poll().items() if each.counters}
            has_moved = (world.token, counters) != last
            last = (world.token, counters)
            still_polls = 0 if has_moved else still_polls + 1
            with suppress(RaftKVError, RuntimeError):  # an interpreter that exits starts no threads
                if has_moved and is_reported:
                    is_reported = False
                    await _report(participant, world.token, pb.Readings())
                elif counters and not is_reported and 0 < self._after_s <= still_polls * self._poll_s:
                    is_reported = True
                    await _report(participant, world.token, await asyncio.to_thread(self._read, final=False))

    def report_final(self, participant: Participant) -> None:
        """Once in a round. Blocks."""
        status, world = participant.status, participant.round
        if status is None or world is None or status.rules < 7 or world.token == self._final_token:
            return
        self._final_token = world.token
        readings = self._read(final=True)
        with suppress(RaftKVError, TimeoutError):
            run_on_loop(asyncio.wait_for(_report(participant, world.token, readings), REPORT_S))

    def private_places(self, status: pb.JobStatus) -> str:
        """The places that the cluster may not know, if it has a verdict."""
        has_verdict = status.standstill or status.places or first_cause(status.reason) != status.reason
        return self._private_places if has_verdict else ""

    def _log(self, status: pb.JobStatus) -> None:
        """Names each place once, because a long save looks the same in each epoch."""
        if not status.standstill or len(self._logged) >= MAX_LOGGED:
            return
        text = status.standstill
        if own := self.private_places(status):
            text += f"; on this node: {own}"
        place = _PLACE.search(text)
        key = text if place is None else place[0]
        if key not in self._logged:
            self._logged.add(key)
            log_line(f"note: {printable(text)}")

    def _read(self, *, final: bool) -> pb.Readings:
        workers = self._workers
        readings = pb.Readings(host=workers.host, final=final)
        seen = workers.observe(self._running(), SEARCH_S, recorder=True)
        running, codes = self._running(), workers.exit_codes()
        seen |= workers.observe((), 0) if codes else {}  # the last words of those that have ended meanwhile
        tracks = {} if workers.observers is None else workers.observers.tracks()
        for worker, rank in enumerate(workers.ranks):
            track = tracks.get(worker, Track())
            reading = _of_track(track)
            reading.rank = rank
            if worker in seen and (seen[worker].exiting or worker in running):
                _add_observation(reading, seen[worker], codes.get(worker))
            elif worker in running:
                reading.current = False
                reading.state = _state_of_silent(running[worker], track)
            else:
                reading.current = False
                reading.state = WorkerReading.CRASHED if codes.get(worker) else WorkerReading.UNKNOWN
            if reading.state == WorkerReading.CRASHED:
                has_aborted = worker in running or codes.get(worker) in {-signal.SIGABRT, 128 + signal.SIGABRT}
                reading.gave_up = has_aborted and bool(reading.groups) and track.still_s >= self._poll_s
            readings.workers.append(reading)
        if not self._shares_places:
            self._keep_private(readings)
        return readings

    def _keep_private(self, readings: pb.Readings) -> None:
        self._private_places = printable(
            ", ".join(f"rank {each.rank} at {each.place}" for each in readings.workers if each.place)
        )
        for each in readings.workers:
            each.place = each.pause.place = ""
            for group in each.groups:
                group.operation = ""


async def _report(participant: Participant, token: int, readings: pb.Readings) -> None:
    request = pb.ReportRequest(token=token, kind=pb.ReportRequest.READINGS, readings=readings)
    await channel_of(participant).report(request, together=True)


def _of_track(track: Track) -> WorkerReading:
    reading = WorkerReading()
    reading.CopyFrom(track.reading)
    reading.still_ms = round(1000 * track.still_s)
    if track.pause.length_s:
        reading.pause.place, reading.pause.length_ms = track.pause.place, round(1000 * track.pause.length_s)
        reading.pause.ended_ms = round(1000 * (track.read_at - track.pause.ended_at))
    return reading


def _add_observation(reading: WorkerReading, seen: Observation, code: int | None) -> None:
    losses = [each for each in seen.chain if is_connection_error(each)]
    if losses:
        reading.state, reading.place = WorkerReading.LOST_PEER, losses[-1].place[-120:]
        reading.gave_up = any(_TIMEOUT.search(each.message) for each in losses)
    elif not seen.exiting:
        if reading.state != WorkerReading.DESTROYED or seen.chain or reading.blocked:
            reading.state = WorkerReading.RUNNING
    elif code or seen.chain:
        reading.state, reading.place = WorkerReading.CRASHED, ""
    else:
        reading.state, reading.place = WorkerReading.FINISHED, ""


def _state_of_silent(pid: int, track: Track) -> "WorkerReading.State":
    """A worker that has only just fallen silent may be dying."""
    with suppress(OSError):
        status = Path(f"/proc/{worker_behind(pid)}/status").read_text(errors="replace")
        if re.search(r"^CoreDumping:\s+1", status, re.MULTILINE):
            return WorkerReading.CRASHED
        if re.search(r"^State:\s+[Tt]", status, re.MULTILINE):
            return WorkerReading.STOPPED
    return WorkerReading.SILENT if track.missed_polls else WorkerReading.UNKNOWN
