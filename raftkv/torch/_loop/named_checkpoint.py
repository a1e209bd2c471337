"""A launch that was not adopted may have continued the training of an adopted job. A resume by the job would overwrite its saves."""

import json
import pickletools
import zipfile
from contextlib import suppress
from itertools import dropwhile, islice
from pathlib import Path

from raftkv.torch._loop.program import absolute
from raftkv.training import manifest, storage
from raftkv.training.manifest import Manifest
from raftkv.training.resume import Training

MAX_OPCODES = 100
"""`global_step` is the second entry of Lightning's checkpoints."""


def is_ahead(named: str, chosen: Manifest, training: Training) -> bool:
    """Whether the checkpoint that a program names is in the training's folders, of a later step, and saved outside the job."""
    named = absolute(named)
    if any(_resolved(named).startswith(f"{_resolved(each)}/") for each in (training.folder, *training.other_folders)):
        with suppress(OSError, ValueError, KeyError, StopIteration, zipfile.BadZipFile):
            step = _step_of(named)
            saved = manifest.read(_resolved(named))
            is_own = saved is not None and saved.job in {training.job, chosen.job} and saved.step == step
            return step > chosen.step and not is_own
    return False


def _resolved(location: str) -> str:
    return location if storage.is_url(location) else str(Path(location).resolve())


def _step_of(location: str) -> int:
    """Of a checkpoint of the Trainer or of Lightning. Loads no tensor, and runs no code of the pickle."""
    if storage.exists(state := f"{location}/trainer_state.json"):
        with storage.open_file(state) as file:
            return int(json.load(file)["global_step"])
    if storage.is_folder(location):
        location += "/meta.pt"  # of a sharded checkpoint
    with storage.open_ends(location) as file, zipfile.ZipFile(file) as archive:
        pickled = archive.read(next(name for name in archive.namelist() if name.endswith("/data.pkl")))
    opcodes = dropwhile(lambda each: each[1] != "global_step", islice(pickletools.genops(pickled), MAX_OPCODES))
    return next(int(value or 0) for opcode, value, _ in opcodes if opcode.name.startswith("BININT"))
