"""Keeps a replaced world from overwriting or deleting the checkpoints of its successor.

Workers go on while they cannot reach the cluster, so a world that is cut off does not learn that its round has ended. With embedded
members it even keeps a cluster of its own, whose tokens say nothing about those of the next run. Both still share the folder, so the
folder orders them: each world adds a claim, and reads the claims again before each save.

    the latest claim                                                      this world
    existed when this world started                                       takes the folder
      but is of a later world of the same cluster                         has lost it
      but has moved the folder from this world's agent to another cluster has lost it, so a replaced run cannot restart its way back
    is of a world that started after this one's claim                     has lost it
    is of a world that had read the same claims                           the later start wins; a wrong clock only changes the winner
"""

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from raftkv._runtime.clock import unix_time
from raftkv.errors import RoundOverError
from raftkv.training import manifest, storage
from raftkv.training.resume import last_serial, manifests_in

KEPT_CLAIMS = 64
"""One for each agent."""


class Claim(NamedTuple):
    """The claim of a later world compares greater."""

    generation: int
    started: float
    token: int
    round: int
    node: str
    agent: str
    """The incarnation of the first worker's agent; empty: unknown."""


def has_claims(folder: str, job: str) -> bool:
    """Whether any world of the job has resumed or begun a save there."""
    return storage.exists(storage.job_file(folder, "claims", job))


def is_in_first_save(folder: str, job: str) -> bool:
    """Whether the job has begun to save there, and no manifest has followed. A checkpoint without one may then be its own."""
    return storage.exists(storage.job_file(folder, "first-save", job))


class Fence:
    """One world's hold on a job's checkpoints in a folder."""

    def __init__(  # keywords
        self,
        folder: str,
        job: str,
        token: int,
        *,
        round_number: int = 0,
        node: str = "",
        agent: str = "",
        is_of_this_cluster: Callable[[Claim], bool | None] = lambda _: None,
        now: Callable[[], float] = unix_time,
    ) -> None:
        """Writes nothing. `is_of_this_cluster` is called at most once, here; it returns None if it has no evidence."""
        self._claims_path = storage.job_file(folder, "claims", job)
        self._number_path = storage.job_file(folder, "world", job)
        """Has the `number` of the world that claimed last."""
        self._first_save_path = storage.job_file(folder, "first-save", job)
        self._has_claimed = self._has_saved = False
        self.number = token
        """For the names of checkpoints. `claim` raises it above the numbers of earlier clusters."""
        claims = self._claims()
        self._mine = Claim(claims[-1].generation + 1 if claims else 1, now(), token, round_number, node, agent)
        self._lost = bool(claims) and self._was_replaced(claims, is_of_this_cluster)

    def _was_replaced(self, claims: list[Claim], is_of_this_cluster: Callable[[Claim], bool | None]) -> bool:
        *earlier, latest = claims
        held = next((each for each in earlier if each.agent and each.agent == self._mine.agent), None)
        if latest.token > self._mine.token:
            return held is not None or is_of_this_cluster(latest) is True
        return held is not None and (latest.token <= held.token or is_of_this_cluster(latest) is False)

    def is_lost(self) -> bool:
        """Whether a later world has claimed the folder. Raises OSError if this world's claim has become unreadable."""
        self._lost |= any(claim > self._mine for claim in self._claims())
        return self._lost

    def claim(self) -> None:
        """Takes the folder, unless it is lost. A folder that cannot be written has no checkpoints to protect."""
        if self.is_lost() or self._mine in (claims := self._claims()):
            return
        claims = [*(each for each in claims if each.agent != self._mine.agent), self._mine]
        self.number = max(self.number, self._number() + 1)
        with suppress(OSError):
            storage.write_file(self._claims_path, json.dumps(claims[-KEPT_CLAIMS:]).encode())
            storage.write_file(self._number_path, f"{self.number}\n".encode())
            self._has_claimed = True

    def mark_first_save(self) -> None:
        """For `is_in_first_save`."""
        with suppress(OSError):
            if not (self._has_saved or self._lost or storage.exists(self._first_save_path)):
                storage.write_file(self._first_save_path, b"")

    def end_first_save(self) -> None:
        """A checkpoint has its manifest."""
        if not self._has_saved and storage.exists(self._first_save_path):
            manifest.remove(self._first_save_path)
        self._has_saved = True

    def _claims(self) -> list[Claim]:
        kinds = Claim.__annotations__.values()
        try:
            rows = json.loads(self._read(self._claims_path))
            return sorted(Claim(*(kind(value) for kind, value in zip(kinds, row, strict=False))) for row in rows)
        except ValueError, TypeError:
            return []

    def _number(self) -> int:
        text = self._read(self._number_path).strip()
        return int(text) if text.isdigit() else 0

    def _read(self, path: str) -> bytes:
        try:
            with storage.open_file(path) as file:
                return file.read()
        except OSError as error:
            if self._has_claimed and not isinstance(error, FileNotFoundError):
                raise
            return b""


class ManifestFence:
    """The fence of `checkpoint.save`. It adds no file of claims, because such programs list and rotate their folders themselves.

    A world has lost a folder when a world that started later has saved there meanwhile. A wrong clock only changes the winner.
    """

    def __init__(self, writer: str, now: Callable[[], float] = unix_time) -> None:
        self._writer, self._started_ms = writer, round(1000 * now())
        self._first_serials: dict[str, int] = {}

    def enter(self, folder: str) -> None:
        """The checkpoints that the folder has at the first call are those of earlier worlds."""
        if folder not in self._first_serials:
            self._first_serials[folder] = last_serial(folder)

    def admit(self, planned: manifest.Manifest) -> manifest.Manifest:
        """Comes before a save, and returns the manifest with its writer. Raises RoundOverError."""
        self.enter(planned.folder)
        for each in manifests_in(planned.folder):
            is_new = each.job == planned.job and each.serial > self._first_serials[planned.folder]
            if is_new and each.writer != self._writer and each.writer_started_ms > self._started_ms:
                raise RoundOverError(
                    f"a later world of job {each.job} has saved {each.location}, so this one saves no more."
                    " If the job was started again elsewhere, stop this run"
                )
        return replace(planned, writer=self._writer, writer_started_ms=self._started_ms)
