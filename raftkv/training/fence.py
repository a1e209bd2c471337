"""Keeps a replaced world from overwriting or deleting the checkpoints of its successor.

Workers go on while they cannot reach the cluster, so a world that is cut off as a whole does not learn that its round has ended.
It still shares the folder with the next world. So each world writes its token there, and reads it again before each save.
"""

from contextlib import suppress
from urllib.parse import quote

from raftkv.training import manifest


class Fence:
    """The token of the latest world of a job that has used a folder."""

    def __init__(self, folder: str, job: str, token: int) -> None:
        self._path, self._token = f"{folder}/.raftkv-world-{quote(job, safe='')[:200]}", token
        self._earlier = self._read()
        """Says nothing about the order of worlds, because tokens begin anew on another cluster."""

    def is_lost(self) -> bool:
        """Whether a later world has claimed the folder."""
        return (found := self._read()) != self._earlier and found > self._token

    def claim(self) -> None:
        """Writes this world's token. A folder that cannot be written has no checkpoints to protect."""
        if self._read() != self._token:
            with suppress(OSError):
                manifest.write_file(self._path, f"{self._token}\n".encode())

    def _read(self) -> int:
        try:
            with manifest.open_file(self._path) as file:
                return int(file.read())
        except (OSError, ValueError):
            return 0
