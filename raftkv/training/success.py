"""Records in a training's folder that its program has succeeded, so that a later launch does not pass its weights on as new ones.

Only the agent knows that, and only the workers know their folders. So the first worker lists them in a local file.
"""

import json
import os
import tempfile
import uuid
from contextlib import suppress
from pathlib import Path

from raftkv._runtime.log_line import log_line

FOLDER_LIST = "RAFTKV_FOLDER_LIST"
"""From the agent: the path of that file."""


def add_folder(folder: str) -> None:
    """For the first worker, when a training ends. Until then a cleaner of temporary files might delete the list."""
    if path := os.environ.get(FOLDER_LIST):
        with suppress(OSError), Path(path).open("a") as file:
            file.write(json.dumps(folder) + "\n")


class TrainedFolders:
    """The agent's end of the list."""

    def __init__(self) -> None:
        self._path = Path(tempfile.gettempdir(), f"raftkv-folders-{uuid.uuid4().hex}")

    def environment(self) -> dict[str, str]:
        """For the agent's workers."""
        return {FOLDER_LIST: str(self._path)}

    def close(self, job: str, *, has_succeeded: bool) -> None:
        """Idempotent."""
        try:
            lines = self._path.read_text().splitlines()
            self._path.unlink()
        except OSError:
            return
        from raftkv.training.resume import mark_succeeded  # noqa: PLC0415 (most agents never need it)

        for line in dict.fromkeys(lines) if has_succeeded else ():
            try:
                mark_succeeded(job, json.loads(line))
            except Exception as error:  # noqa: BLE001 (each file system of fsspec has its own)
                log_line(
                    f"WARNING: cannot record the success in {line}, so the same launch would load these weights: {error!r}"
                )
