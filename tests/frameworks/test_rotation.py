"""Rotations that raftkv runs or postpones, and files that a program's callbacks add to its checkpoints."""

import os
import shutil
import signal
import sys
import time
from pathlib import Path

import pytest
import torch
import transformers
from lightning.pytorch.callbacks import ModelCheckpoint
from lightning.pytorch.plugins.io import AsyncCheckpointIO, TorchCheckpointIO

from raftkv.training import manifest
from tests.frameworks import programs
from tests.frameworks.saves import CLOCK_TICK_S, KILLED, intact, let_time_pass
from tests.frameworks.worlds import NO_TIME, Job

pytestmark = pytest.mark.filterwarnings("ignore")

FOLDER = Path("saved")


def hooked(*, rotation=None, hooks=(), **options):
    """The Trainer, whose epochs have 6 steps. Each of the `hooks` gets the step."""
    for name, hook in dict(hooks).items():
        setattr(programs.Hooks, name, lambda _self, _args, state, *_, hook=hook, **__: hook(state.global_step) and None)
    if rotation is not None:
        transformers.Trainer._rotate_checkpoints = lambda *_, **__: rotation()
    programs.Script(**{"save_every": 3, "keep": 1} | options).run("transformers")


def names(job):
    return {each.name.removeprefix("checkpoint-") for each in job.folder.glob("saved/checkpoint-*")}


def by_time():
    return sorted(FOLDER.glob("checkpoint-*"), key=lambda each: each.stat().st_mtime_ns)


def keep_the_newest():
    while len(by_time()) > 1:
        shutil.rmtree(by_time()[0])


def note_and_keep_the_newest():
    programs.note("rotation", intact(FOLDER))
    time.sleep(CLOCK_TICK_S)
    keep_the_newest()


def export(step, at=0):
    (latest := FOLDER / "checkpoint-latest").mkdir(parents=True, exist_ok=True)
    (latest / "step").write_text(str(step))
    let_time_pass(FOLDER)
    if at:
        os.utime(latest, (at, at))


def give_notice(_step):
    signal.raise_signal(signal.SIGTERM)


# --- what a rotation deletes


@pytest.mark.parametrize("rotation", [None, keep_the_newest])
@pytest.mark.parametrize("hook", ["on_epoch_end", "on_evaluate"])
def test_an_export_after_a_save_and_that_checkpoint_both_stay(endpoints, tmp_path, hook, rotation):
    job = Job(endpoints, tmp_path, hooked, hooks={hook: export}, rotation=rotation, evaluate=True)
    job.run(crash=8)
    assert names(job) == {"6", "latest"}
    assert "resuming after step 6 " in job.run().output
    assert names(job) == {"12", "latest"}


@pytest.mark.parametrize("rotation", [None, keep_the_newest])
def test_the_latest_checkpoint_stays_beside_a_directory_that_looks_newer(endpoints, tmp_path, rotation):
    job = Job(endpoints, tmp_path, hooked, hooks={"on_step_begin": lambda step: export(step, at=2**32)}, rotation=rotation)
    job.run(crash=5)
    assert intact(tmp_path / "saved") == [3]
    job.run()
    assert names(job) == {"12", "latest"}


def test_a_programs_rotation_runs_once_for_each_save_even_without_a_limit(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, hooked, rotation=note_and_keep_the_newest, keep=None)
    assert job.run().of("rotation") == [[3], [3, 6], [6, 9], [9, 12]]
    assert names(job) == {"12"}


def test_a_postponed_rotation_keeps_an_export_that_was_renewed_in_place(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, hooked, hooks={"on_save": export, "on_epoch_end": lambda _: None}, evaluate=True)
    job.run()
    assert names(job) == {"12", "latest"}
    assert (tmp_path / "saved/checkpoint-latest/step").read_text() == "12"


def test_the_limit_still_counts_and_deletes_the_programs_directories(endpoints, tmp_path):
    def export_each(step):
        (FOLDER / f"checkpoint-{step}-export").mkdir()
        (FOLDER / f"checkpoint-{step}-export/weights").touch()
        let_time_pass(FOLDER)

    job = Job(endpoints, tmp_path, hooked, hooks={"on_epoch_end": export_each}, save_every=6)
    job.run()
    assert names(job) == {"12", "12-export"}


def test_lightning_keeps_its_last_usable_checkpoint_when_a_hook_begins_to_swap_weights(endpoints, tmp_path):
    def swapping(**options):
        def save_swapped(callback, trainer, path):
            sign = -1 if trainer.global_step > 4 else 1
            for each in trainer.model.parameters():
                each.data.mul_(sign)
            save(callback, trainer, path)
            for each in trainer.model.parameters():
                each.data.mul_(sign)

        save, ModelCheckpoint._save_checkpoint = ModelCheckpoint._save_checkpoint, save_swapped
        programs.Script(keep=1, save_every=2, **options).run("lightning")

    job = Job(endpoints, tmp_path, swapping)
    job.run(crash=10)
    assert "resuming after step 4 " in job.run().output


def test_lightnings_limit_holds_after_a_last_save_in_the_background(endpoints, tmp_path):
    Job(endpoints, tmp_path, "lightning", keep=1, plugin=AsyncCheckpointIO).run()
    assert [each.name for each in tmp_path.glob("saved/**/*.ckpt")] == ["epoch=1-step=12.ckpt"]


# --- planned stops


def test_a_kill_in_a_stops_second_save_of_a_step_leaves_the_checkpoint_before(endpoints, tmp_path):
    def half_written(_, path, **__):
        Path(path).write_bytes(b"PK\x03\x04")
        os._exit(KILLED)

    def preempt(step):
        give_notice(step)
        torch.save = half_written

    job = Job(endpoints, tmp_path, hooked, evaluate=True)
    assert job.run(hooks={"on_evaluate": preempt}, fails=True).codes == [KILLED]
    assert "resuming after step 3 " in job.run().output


@pytest.mark.parametrize(
    "end",
    [{"crash": 7}, {"notice_in_evaluation": 2}, {"hooks": {"on_evaluate": give_notice}}, {"max_steps": 6}],
    ids=["next step", "stop within it", "stop after it", "end"],
)
def test_the_limit_holds_again_after_an_epochs_evaluation(endpoints, tmp_path, end):
    job = Job(endpoints, tmp_path, hooked, evaluate=True)
    job.run(variables=NO_TIME, **end)
    assert names(job) == {"6"}


# --- kills within a deletion


def kill_in_deletion(name, is_due):
    def kill(event, _):
        if event in {"os.remove", "os.rmdir"}:
            time.sleep(CLOCK_TICK_S)
            if any(is_due(each) for each in FOLDER.rglob(name)):
                os._exit(KILLED)

    sys.addaudithook(kill)


@pytest.mark.parametrize("rotation", [None, lambda: [*map(shutil.rmtree, by_time()[:-2])]], ids=["Trainer's", "program's"])
@pytest.mark.parametrize("files_left", [3, 0])
def test_the_remains_of_a_rotation_take_no_place_of_a_checkpoint(endpoints, tmp_path, rotation, files_left):
    def arm(step):
        if step == 5:
            kill_in_deletion("checkpoint-2", lambda each: len([*each.iterdir()]) == files_left)

    job = Job(endpoints, tmp_path, hooked, rotation=rotation, keep=2, save_every=2)
    assert job.run(before_optimizer=arm, hooks={"on_save": lambda _: let_time_pass(FOLDER)}, fails=True).codes == [KILLED]
    assert (tmp_path / "saved/checkpoint-2" / manifest.NAME).exists() == bool(files_left)
    let_time_pass(tmp_path / "saved")
    job.run(crash=9)
    assert names(job) == {"6", "8"}


def test_a_rotation_keeps_a_slimmed_checkpoint_a_prepared_directory_and_the_target_of_a_link(endpoints, tmp_path):
    def tidy(step):
        (FOLDER / f"checkpoint-{step}/data").symlink_to(tmp_path / "data")
        (FOLDER / f"checkpoint-{step - 3}/optimizer.pt").unlink(missing_ok=True)
        (FOLDER / "checkpoint-100").mkdir(exist_ok=True)

    def keep_two():
        for each in sorted(FOLDER.glob("checkpoint-*"), key=lambda each: int(each.name.partition("-")[2]))[:-3]:
            shutil.rmtree(each)

    (tmp_path / "data").mkdir()
    (tmp_path / "data/rows").touch()
    job = Job(endpoints, tmp_path, hooked, hooks={"on_save": tidy}, rotation=keep_two, keep=2)
    job.run()
    assert names(job) == {"9", "12", "100"}
    assert (tmp_path / "data/rows").exists()


class InDirectories(TorchCheckpointIO):
    """As the sharded strategies save."""

    def save_checkpoint(self, checkpoint, path, storage_options=None):
        super().save_checkpoint(checkpoint, f"{path}/meta.pt")
        for index in range(20):
            Path(path, f"shard-{index}").touch()


def test_lightnings_directory_loses_its_manifest_last(endpoints, tmp_path):
    def arm(step):
        if step == 5:
            kill_in_deletion("*step=4.ckpt", lambda each: any(each.iterdir()) and not (each / manifest.NAME).exists())

    def listing_the_manifest_first(**options):
        class Listing(list):
            __enter__, __exit__ = lambda self: self, lambda *_: None

        scandir = os.scandir
        os.scandir = lambda path: (
            Listing(sorted(scandir(path), key=lambda each: each.name != manifest.NAME))
            if isinstance(path, int)
            else scandir(path)
        )
        programs.Script(keep=1, plugin=InDirectories, before_optimizer=arm, **options).run("lightning")

    Job(endpoints, tmp_path, listing_the_manifest_first).run()
    assert [each.name for each in tmp_path.glob("saved/**/*.ckpt")] == ["epoch=1-step=12.ckpt"]


# --- files of callbacks


def start_log(step):
    (FOLDER / f"checkpoint-{step}").mkdir(parents=True, exist_ok=True)
    (FOLDER / f"checkpoint-{step}/evaluation.log").write_text("started\n")


def append(path):
    with path.open("a") as file:
        file.write("more\n")


@pytest.mark.parametrize(
    "hooks",
    [
        {"on_save": start_log},
        {"on_step_end": lambda step: step % 3 or start_log(step)},
        {"on_save": start_log, "on_evaluate": give_notice},
        {"on_evaluate": lambda step: (start_log(step), give_notice(step))},
    ],
    ids=["after the save", "before the save", "after each of two saves", "between two saves"],
)
def test_a_log_that_grows_in_a_checkpoint_is_no_damage(endpoints, tmp_path, hooks):
    job = Job(endpoints, tmp_path, hooked, evaluate=True)
    job.run(hooks=hooks, crash=8, fails=None)
    append(tmp_path / "saved/checkpoint-6/evaluation.log")
    assert "resuming after step 6 " in job.run().output


@pytest.mark.parametrize("hooks", [{}, {"on_evaluate": give_notice}], ids=["one save", "two saves"])
def test_growth_of_the_trainers_files_and_loss_in_a_callbacks_file_are_damage(endpoints, tmp_path, hooks):
    job = Job(endpoints, tmp_path, hooked, evaluate=True)
    job.run(hooks={"on_save": start_log} | hooks, crash=8, fails=None)
    saved = manifest.read(str(tmp_path / "saved/checkpoint-6"))
    assert {"evaluation.log", "trainer_state.json", "rng_state.pth"} < saved.files.keys()
    for name in saved.files:
        path = Path(saved.location, name)
        content = path.read_bytes()
        path.write_bytes(content[:-1] if name == "evaluation.log" else content + b"more")
        assert saved.damage().startswith(f"{name} has ")
        path.write_bytes(content)
