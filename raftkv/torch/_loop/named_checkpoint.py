"""When the checkpoint that a program names counts before the job's own.

A launch that was not adopted may have continued the training of an adopted job. A resume by the job would overwrite its saves.
"""

import json
import pickletools
import posixpath
import re
import zipfile
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import dropwhile, islice
from pathlib import Path

from raftkv.client.jobs.worker import adopted_member
from raftkv.torch._loop.agreement import from_first_worker
from raftkv.torch._loop.program import absolute, log
from raftkv.torch._loop.records import job_to_continue
from raftkv.training import manifest, storage
from raftkv.training.manifest import Manifest
from raftkv.training.resume import Choice, Training, saved_by

MAX_OPCODES = 100
"""`global_step` is the second entry of Lightning's checkpoints."""
_WEIGHTS = re.compile(r"(pytorch_|adapter_)?model(-\d+-of-\d+)?\.(safetensors|bin)")
_INDEXES = ("model.safetensors.index.json", "pytorch_model.bin.index.json")
_NO_WEIGHTS = re.compile(
    r"(optimizer|scheduler|scaler)\.pt|rng_state.*\.pth|training_args\.bin|tokenizer\.model|.*\.(json|txt|md|jinja)"
)


def choice_if_ahead(find_named: Callable[[], object], training: Training, resume_from: str | None) -> Choice | None:
    """Returns a choice without checkpoints if the program names one in the training's folders that is later than all of its own.

    In an adopted launch, this is a collective call.
    """

    def decide() -> Choice | None:
        if not (found := find_named()):
            return None
        named = _resolved(absolute(str(found)))
        if not any(named.startswith(f"{_resolved(each)}/") for each in (training.folder, *training.other_folders)):
            return None
        of_job, step = saved_by([training.job, job_to_continue(resume_from) or training.job], training), _step_of(named) or 0
        own = [each for each in of_job if each.training == training.name]
        is_of_job = any(each.step == step and _resolved(each.location) == named for each in of_job)
        if is_of_job or not own or step <= max(each.step for each in own):
            return None
        log(f"resuming from {named}, which was saved outside the job, after its latest checkpoint")
        return Choice(serial=max(each.serial for each in own))

    return None if adopted_member() is None else from_first_worker(decide)


def outranks_scattered(named: str, choice: Choice) -> bool:
    """Whether the training has only scattered saves, and they cannot stem from the named checkpoint. A collective call.

    For want of their parts, a restart may have begun from nothing. Its saves must not hide those that the user has gathered since.
    """

    def decide() -> bool:
        location, latest = _resolved(absolute(named)), choice.usable[0]
        if not named or location in {_resolved(each.location) for each in choice.usable}:
            return False
        if not latest.is_in(posixpath.dirname(latest.location)):  # only a start that has named none saves to a subfolder
            return True
        is_skipped = location in {_resolved(each.location) for each in choice.skipped}
        return not is_skipped and (_step_of(location) or 0) >= latest.step

    return bool(choice.usable) and all(each.scattered for each in choice.usable) and from_first_worker(decide)


def instead_of_incomplete(
    find_named: Callable[[], object], training: Training, skipped: Sequence[Manifest]
) -> list[str] | None:
    """For a program that names the Trainer's last checkpoint, whose load may fail at each restart. A collective call.

    Returns the name of the one before, or no name if there is none. None: the program's choice holds.
    """

    def decide() -> list[str] | None:
        found = [each for each in Path(training.folder).glob("checkpoint-*/") if each.name.partition("-")[2].isdecimal()]
        found.sort(key=lambda each: -int(each.name.partition("-")[2]))
        if not found or not (named := find_named()) or _resolved(absolute(str(named))) != _resolved(str(found[0])):
            return None
        own = {_resolved(each.location): each for each in skipped if not each.is_programs}
        warnings = []
        for path in found:
            if (saved := own.get(_resolved(str(path)))) is None:
                break
            with suppress(ValueError):  # the final manifest may have arrived since the resume, or be just arriving
                saved = manifest.read(saved.location) or saved
            if not (damage := "it is marked as unfinished" if saved.unfinished else saved.lack(saved.needed_files())):
                break
            warnings.append(f"WARNING: skipping the damaged checkpoint {saved.location}: {damage}")
        remaining = [each.name for each in found[len(warnings) :]]
        if not warnings or (not remaining and any(each.job != training.job for each in skipped)):
            return None
        for warning in warnings:
            log(warning)
        return remaining[:1]

    return from_first_worker(decide) if skipped else None


def may_load_from(folder: str, named: Manifest, *, has_own_load: bool) -> bool:
    """Whether a named checkpoint is the Trainer's in that folder, and has not evidently lost weights, as to a kill in a rotation.

    Any unknown file or subfolder may hold them, and a program's own load may take them from anywhere.
    """
    if _resolved(str(named.location)) != _resolved(f"{folder}/checkpoint-{named.step}"):
        return False
    with suppress(OSError, ValueError, KeyError):
        files = [*Path(named.location).iterdir()]
        if not has_own_load and all(_WEIGHTS.fullmatch(each.name) or _NO_WEIGHTS.fullmatch(each.name) for each in files):
            formats = [{each.name} for each in files if _WEIGHTS.fullmatch(each.name) and "-of-" not in each.name]
            formats += [{*json.loads(each.read_bytes())["weight_map"].values()} for each in files if each.name in _INDEXES]
            return not all(map(named.lack, formats))
    return True


def is_outdated(saved: Manifest) -> bool:
    """In an adopted launch: whether another launch has overwritten the checkpoint, as Lightning does with last.ckpt."""
    return adopted_member() is not None and _step_of(saved.location) not in {None, saved.step}


def _resolved(location: str) -> str:
    return location if storage.is_url(location) else str(Path(location).resolve())


def _step_of(location: str) -> int | None:
    with suppress(OSError, ValueError, KeyError, StopIteration, zipfile.BadZipFile):
        return _read_step(location)
    return None


def _read_step(location: str) -> int:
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
