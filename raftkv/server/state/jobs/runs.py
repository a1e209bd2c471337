"""Which launchers belong to the run of a job. Many launch scripts have a constant id, so a name alone does not identify a run.

    the job                                 a launcher of another run
    has nodes                               takes part; if the job ends without it, its status has `other_run`
    is paused, or has no nodes              takes it over; rejected if another script has saved the checkpoints
    has succeeded or failed                 replaces it, unless it has checkpoints
    has succeeded, and is not replaced      is rejected, because it would exit with 0

A command is the words of JoinRequest.command. A launcher belongs to the run if a node has had a rank with its command. So does a node
that never had a rank, if its command differs only where those of the others differ:

    a: train.py --lr 1 --shard 0
    b: train.py --lr 1 --shard 1        pattern: train.py --lr 1 --shard *
    c: train.py --lr 1 --shard 2        is late; the same command on `a` begins another run
"""

from collections.abc import Iterable, Sequence
from hashlib import blake2b
from typing import Any, NamedTuple

PROGRAM = 1
FIRST_ARGUMENT = 2
"""Positions in a command, which begins with the scheduler's job."""
ANY = "*"
MAX_REMEMBERED = 1 << 17
"""Names and commands of a run. It is above the size of the largest world."""


class Launcher(NamedTuple):
    """What a node has joined with."""

    name: str
    """JobNode.lasting_name."""
    command: str
    workers: int

    @property
    def digest(self) -> str:
        return blake2b(f"{self.workers} {self.command}".encode(), digest_size=8).hexdigest()

    @property
    def scheduler_job(self) -> str:
        return self.command.partition(" ")[0]

    @property
    def program(self) -> str:
        return "".join(self.command.split(maxsplit=FIRST_ARGUMENT)[PROGRAM:FIRST_ARGUMENT])


class Run:
    """The launchers that have had a rank. Immutable."""

    def __init__(self, row: dict[str, Any]) -> None:
        self.pattern: list[str] = row.get("pattern", [])
        self.names = _latest(row.get("names", ()))
        self.digests = _latest(row.get("digests", ()))
        self.programs = _latest(row.get("programs", ()))

    def row(self) -> dict[str, Any]:
        return {"pattern": self.pattern, "names": [*self.names], "digests": [*self.digests], "programs": [*self.programs]}

    def includes(self, launcher: Launcher) -> bool:
        """Whether a launcher belongs to this run."""
        if launcher.digest in self.digests:
            return True
        return launcher.name not in self.names and _matches(launcher.command.split(), self.pattern)

    def has_command(self, launcher: Launcher) -> bool:
        """Whether a launcher differs at most in its scheduler's job, as the next one in a chain of allocations does."""
        return self.includes(launcher) or _matches(launcher.command.split()[PROGRAM:], self.pattern[PROGRAM:])

    def with_launchers(self, launchers: Sequence[Launcher]) -> "Run":
        """The run after these launchers have got ranks in it."""
        distinct = {(each.command, each.workers): each for each in launchers}.values()
        pattern = self.pattern or launchers[0].command.split()
        for each in distinct:
            words = each.command.split()
            if len(words) == len(pattern) and words[:FIRST_ARGUMENT] == pattern[:FIRST_ARGUMENT]:
                pattern = [word if word == known else ANY for word, known in zip(words, pattern, strict=True)]
        return Run(
            {
                "pattern": pattern,
                "names": [*self.names, *(each.name for each in launchers)],
                "digests": [*self.digests, *(each.digest for each in distinct)],
                "programs": [*self.programs, *(each.program for each in distinct)],
            }
        )


def _matches(words: Sequence[str], pattern: Sequence[str]) -> bool:
    return len(words) == len(pattern) and all(known in {word, ANY} for word, known in zip(words, pattern, strict=True))


def _latest(texts: Iterable[str]) -> dict[str, None]:
    return dict.fromkeys([*dict.fromkeys(texts)][-MAX_REMEMBERED:])
