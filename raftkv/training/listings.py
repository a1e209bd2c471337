"""Remembers which files an incomplete save had at its first resume, so that later worlds notice what the program has added.

The list is not in the save's manifest, because writing that could replace a final one that is still being uploaded.
"""

import json
import posixpath
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from raftkv.training import manifest, storage
from raftkv.training.manifest import Manifest


def own_files(folder: str, job: str, incomplete: Sequence[Manifest]) -> dict[str, dict[str, str]]:
    """By location: the summaries of those files that the first call has seen too. It omits a save that cannot be read."""
    path = storage.job_file(folder, "incomplete", job)
    known, files = _read(path), {}
    names = {key: each for key, each in known.items() if storage.exists(f"{folder}/{key.rpartition(' ')[0]}")}
    for each in incomplete:
        key = f"{posixpath.relpath(each.location, folder)} {each.serial}"
        with suppress(OSError):
            found = entries(each.location)
            files[each.location] = {name: found[name] for name in names.setdefault(key, sorted(found)) if name in found}
    if names != known:
        with suppress(OSError):  # a full disk must not prevent the deletions that free it
            storage.write_file(path, json.dumps(names).encode()) if names else Path(path).unlink()
    return files


def entries(location: str) -> dict[str, str]:
    """The summaries of a save's files, and empty ones for its subfolders and its links to folders."""
    folders = (str(each.relative_to(location)) for each in Path(location).rglob("*") if each.is_dir())
    return manifest.summarize(location) | dict.fromkeys(folders, "")


def _read(path: str) -> dict[str, list[str]]:
    try:
        with storage.open_file(path) as file:
            return {key: [*map(str, names)] for key, names in json.load(file).items()}
    except OSError, ValueError, TypeError, AttributeError:
        return {}
