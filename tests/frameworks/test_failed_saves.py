"""Saves that fail, that end in different folders, or whose entries have changed their shapes."""

import os
import re
import subprocess
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp

from raftkv.torch import checkpoint
from raftkv.training import storage
from tests.frameworks import unshared
from tests.frameworks.faults import die
from tests.frameworks.programs import note
from tests.frameworks.saves import counting, steps_in
from tests.frameworks.worlds import Job
from tests.harness.namespaces import needs_namespaces

pytestmark = pytest.mark.filterwarnings("ignore")


def on_small_disk(async_save):
    """It has room for two checkpoints, until another file takes some."""
    unshared.unshare(unshared.USERS | unshared.MOUNTS)
    subprocess.run("mkdir disk && mount -t tmpfs -o size=2500k tmpfs disk", shell=True, check=True)
    state = {"weights": torch.zeros(250_000)}

    def train(total):
        list(checkpoint.steps(state, "disk/saved", total=total, every=1, keep=1, async_save=async_save, generators=True))

    train(1)
    Path("disk/other").write_bytes(bytes(700_000))
    with pytest.raises(dcp.CheckpointException):
        train(2)
    assert steps_in("disk/saved") == [1]
    Path("disk/other").unlink()
    train(4)
    assert steps_in("disk/saved") == [4]


@needs_namespaces
@pytest.mark.parametrize("async_save", [False, True])
def test_a_save_on_a_full_disk_leaves_nothing_and_reports_the_free_space(endpoints, tmp_path, async_save):
    assert (
        "has failed, with 0.0 MB of free space" in Job(endpoints, tmp_path, on_small_disk, async_save=async_save).run().output
    )


def test_a_world_deletes_the_unfinished_saves_of_its_own_training_only(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, counting)
    Job(endpoints, tmp_path, counting).run(killed_in_save=1, fails=True)
    job.run(killed_in_save=3, fails=True)
    assert steps_in(tmp_path / "saved") == [1, 2, 3]
    assert job.run(total=4).of("step") == [2, 3]
    assert steps_in(tmp_path / "saved") == [1, 4]


def test_the_trainers_unfinished_save_is_deleted_too(endpoints, tmp_path):
    def kill_in_save(step):
        if step == 5:
            torch.save = lambda *_, **__: die()

    job = Job(endpoints, tmp_path, "transformers", max_steps=6, keep=9)
    job.run(notice=5, before_optimizer=kill_in_save, fails=True)
    assert (tmp_path / "saved/checkpoint-5").exists()
    job.run()
    assert sorted(each.name for each in tmp_path.glob("saved/checkpoint-*")) == ["checkpoint-4", "checkpoint-6"]


def test_an_unfinished_save_does_not_hide_the_checkpoints_in_the_folder_of_an_earlier_start(endpoints, tmp_path):
    job = Job(endpoints, tmp_path, counting)
    job.run(folder_of="monday", killed_in_save=3, fails=True)
    job.run(folder_of="tuesday", killed_in_save=3, fails=True)
    assert job.run(folder_of="tuesday").of("step") == [2]
    assert steps_in(tmp_path / "tuesday") == [3]


@pytest.mark.sampled(2)
@pytest.mark.parametrize("async_save", [False, True])
def test_ranks_with_different_folders_train_with_a_warning_and_announce_nothing(endpoints, tmp_path, async_save):
    job = Job(endpoints, tmp_path, counting, folder_of="09-00-0{}", async_save=async_save)
    world = job.run(2)
    assert world.of("step") == [0, 1, 2]
    assert not job.checkpoints()
    assert re.search(r"no checkpoint will be usable, because rank 0 .*09-00-00 and rank 1 has .*09-00-01", world.output)
    assert steps_in(tmp_path / "09-00-00") == steps_in(tmp_path / "09-00-01") == [3]
    assert "stopped after step 1 without a usable checkpoint" in job.run(2, notice=1, fails=True).output


def test_a_save_by_hand_into_different_folders_is_not_announced(endpoints, tmp_path):
    def by_hand():
        dist.init_process_group("gloo")
        checkpoint.save({"a": torch.zeros(1), "b": torch.zeros(1)}, os.environ["RANK"], 1)

    job = Job(endpoints, tmp_path, by_hand)
    assert "is no usable checkpoint" in job.run(2).output
    assert not job.checkpoints()


def test_different_paths_of_one_folder_resume(endpoints, tmp_path):
    (tmp_path / "mount-0").mkdir()
    (tmp_path / "mount-1").symlink_to("mount-0")
    job = Job(endpoints, tmp_path, counting, folder_of="mount-{}/saved")
    assert "usable" not in job.run(2, total=2).output
    assert job.run(2).of("step") == [2]
    assert not [*tmp_path.glob("mount-0/saved/.raftkv-probe-*")]


def test_files_that_another_node_uploads_later_do_not_cost_the_checkpoint(endpoints, tmp_path):
    def with_write_back_cache():
        write = storage.write_file
        cached = {}
        if os.environ["RANK"] == "1":
            storage.write_file = cached.__setitem__
        counting(total=1)
        for path, data in cached.items():
            write(path, data)

    job = Job(endpoints, tmp_path, with_write_back_cache)
    job.run(2)
    assert [each.step for each in job.checkpoints()] == [1]


def prefetching(total, lengths):
    dist.init_process_group("gloo")

    def padded(step):
        return torch.full((2, lengths[dist.get_rank()][step]), float(step))

    batch = padded(0)
    state = {"next": {"ids": batch}, "history": torch.empty(0)}
    for step in checkpoint.steps(state, "saved", total=total, every=1, generators=True):
        assert batch.equal(padded(step))
        assert state["history"].tolist() == [*range(step)]
        batch = padded(step + 1)
        state["next"]["ids"] = batch
        state["history"] = torch.arange(step + 1)
        note("step", step)


@pytest.mark.parametrize("lengths", [[[3, 5, 4, 2]], [[3, 3, 6, 2], [4, 5, 4, 2]]], ids=["alone", "by rank"])
def test_a_plain_entry_resumes_with_its_saved_shape(endpoints, tmp_path, lengths):
    job = Job(endpoints, tmp_path, prefetching, lengths=lengths)
    for step in range(3):
        world = job.run(len(lengths), total=step + 1)
        assert world.of("step") == [step]
        assert "has not restored" not in world.output


def widening(kind, width):
    model = torch.nn.Linear(width, 1)
    values = {"module": lambda: model, "state_dict": model.state_dict, "constant": lambda: torch.zeros(width)}[kind]
    state = {"entry": values()}
    for _ in checkpoint.steps(state, "saved", total=1, every=1, generators=True):
        model.weight.data = torch.zeros(1, 9)
        state["entry"] = values()


@pytest.mark.parametrize("kind", ["module", "state_dict", "constant"])
def test_parameters_and_entries_of_a_constant_shape_never_take_the_saved_one(endpoints, tmp_path, kind):
    job = Job(endpoints, tmp_path, widening, kind=kind)
    job.run(width=2)
    assert "Size mismatch" in job.run(width=3, fails=True).output
