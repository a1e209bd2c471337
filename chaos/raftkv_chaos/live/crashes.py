"""Notes when servers crash, on the clock of the run. A traceback has no time, and faults shift the servers' own clocks."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from raftkv_chaos.live.cluster import POLL_INTERVAL_S, LiveNode


@dataclass(frozen=True, slots=True)
class ServerCrash:
    """The end of a server's process, or a traceback or panic at `line` of its log."""

    member: str
    at_s: float
    text: str
    log: Path
    line: int


class CrashMonitor:
    """Follows the process and the log of one member. It changes no verdict, because a server may exit on a disk fault."""

    def __init__(self, node: LiveNode, forbidden_output: Sequence[str], now: Callable[[], float]) -> None:
        self._node = node
        self._forbidden = [each.encode() for each in forbidden_output]
        self._now = now
        self._read_bytes = 0
        self._read_lines = 0
        self.crashes: list[ServerCrash] = []

    async def follow(self) -> None:
        """Polls until it is cancelled."""
        while True:
            self.poll()
            await asyncio.sleep(POLL_INTERVAL_S)

    def poll(self) -> None:
        """Adds what has happened since the last call."""
        self._node.note_exit()
        for line in self._new_lines():
            if any(words in line for words in self._forbidden):
                self._add(line.decode(errors="replace").strip()[:300])
        while self._node.exits:
            self._add(self._node.exits.pop(0))

    def _add(self, text: str) -> None:
        self.crashes.append(ServerCrash(self._node.name, self._now(), text, self._node.log, self._read_lines))

    def _new_lines(self) -> Iterator[bytes]:
        if not self._node.log.exists():
            return
        with self._node.log.open("rb") as log:
            log.seek(self._read_bytes)
            for line in log:
                if not line.endswith(b"\n"):
                    return
                self._read_bytes += len(line)
                self._read_lines += 1
                yield line
