"""Checkpoints on rclone mounts, on a model of Mountpoint for S3, and at s3:// URLs."""

import io
import os
import subprocess
from pathlib import Path

import pytest
import torch

from raftkv.training import manifest, storage
from tests.frameworks import unshared
from tests.frameworks.buckets import NEVER, moto, mountpoint, needs_fuse, rclone, wait_for_uploads
from tests.frameworks.programs import Script, note
from tests.frameworks.worlds import Job
from tests.harness.namespaces import needs_namespaces

pytestmark = pytest.mark.filterwarnings("ignore")

SIX_STEPS = {"max_steps": 6, "save_every": 2, "adam": True}
ON_MOUNT = {"folders": ["mount/saved"], **SIX_STEPS}


@pytest.fixture
def check_resumed(endpoints, tmp_path):
    def check(world, program, step):
        assert len(world.of("rate")) == 6 - step, world.output
        assert world.weights == Job(endpoints, tmp_path / "undisturbed", program, **SIX_STEPS).run(len(world.codes)).weights

    return check


@pytest.fixture
def mount(tmp_path):
    """Mounts tmp_path/bucket on a node, whose cache is tmp_path/NODE."""
    return lambda path, node, *write_back: rclone(tmp_path / "bucket", tmp_path / path, tmp_path / node, *write_back)


@pytest.fixture(scope="module")
def s3():
    with moto() as variables:
        yield variables


# --- rclone


@needs_fuse
@pytest.mark.parametrize("program", ["loop", "transformers", "lightning"])
def test_another_node_resumes_bit_for_bit_from_an_rclone_mount(endpoints, tmp_path, mount, check_resumed, program):
    job = Job(endpoints, tmp_path, program, **ON_MOUNT)
    with mount("mount", "a", "1s"):
        job.run(2, crash=5)
        wait_for_uploads(tmp_path / "a")
    with mount("mount", "b", "1s"):
        check_resumed(job.run(2), program, 4)


def at_two_paths(**options):
    Script(folders=[f"mount-{os.environ['RANK']}/saved"], **SIX_STEPS, **options).run("loop")


@needs_fuse
def test_saves_at_two_paths_are_used_once_their_late_files_have_arrived(endpoints, tmp_path, mount, check_resumed):
    job = Job(endpoints, tmp_path, at_two_paths)
    with mount("mount-0", "a"), mount("mount-1", "b", NEVER):
        job.run(2, crash=5)
        wait_for_uploads(tmp_path / "a")
    with mount("mount-1", "b"):
        wait_for_uploads(tmp_path / "b")
    with mount("mount-0", "c"), mount("mount-1", "d"):
        check_resumed(job.run(2), "loop", 4)


def stalling_before_the_manifest_of_step_4(**options):
    summarize = manifest.summarize

    def stalling(location):
        if "step-00000004" in location:
            wait_for_uploads(Path("a"))
            Path("mount").unlink()
            Path("mount").symlink_to("stalled")
        return summarize(location)

    manifest.summarize = stalling
    Script(**options).run("loop")


@needs_fuse
def test_the_only_checkpoint_survives_the_loss_of_its_final_manifest(endpoints, tmp_path, mount, check_resumed):
    job = Job(endpoints, tmp_path, stalling_before_the_manifest_of_step_4, keep=1, **ON_MOUNT)
    (tmp_path / "mount").symlink_to("uploading")
    with mount("uploading", "a"), mount("stalled", "b", NEVER):
        job.run(crash=5)
    [saved] = tmp_path.glob("bucket/saved/step-00000004-*")
    assert manifest.read(str(saved)).unfinished
    (tmp_path / "mount").unlink()
    job.program = "loop"
    with mount("mount", "c"):
        check_resumed(job.run(), "loop", 4)


def at_one_path(framework, **options):
    unshared.unshare(unshared.USERS | unshared.MOUNTS)
    Path("mount").mkdir(exist_ok=True)
    subprocess.run(["mount", "--bind", f"mount-{os.environ['RANK']}", "mount"], check=True)
    Script(**ON_MOUNT, **options).run(framework)


@needs_fuse
@needs_namespaces
def test_a_shard_that_is_never_uploaded_costs_only_its_checkpoint(endpoints, tmp_path, mount, check_resumed):
    job = Job(endpoints, tmp_path, at_one_path, framework="loop")
    with mount("mount-0", "a"), mount("mount-1", "b"):
        job.run(2, crash=3)
        wait_for_uploads(tmp_path / "a")
        wait_for_uploads(tmp_path / "b")
    with mount("mount-0", "a"), mount("mount-1", "b", NEVER):
        job.run(2, crash=5)
        wait_for_uploads(tmp_path / "a")
    with mount("mount-0", "a"), mount("mount-1", "c"):
        resumed = job.run(2)
    check_resumed(resumed, "loop", 2)
    assert any("WARNING" in line and "step-00000004" in line for line in resumed.output.splitlines())


@needs_fuse
@needs_namespaces
@pytest.mark.exhaustive
@pytest.mark.parametrize("program", ["loop", "transformers", "lightning"])
def test_nodes_with_mounts_of_their_own_resume_bit_for_bit(endpoints, tmp_path, mount, check_resumed, program):
    job = Job(endpoints, tmp_path, at_one_path, framework=program)
    with mount("mount-0", "a", "1s"), mount("mount-1", "b", "3s"):
        job.run(2, crash=5)
        wait_for_uploads(tmp_path / "a")
        wait_for_uploads(tmp_path / "b")
    with mount("mount-0", "c", "1s"), mount("mount-1", "d", "3s"):
        check_resumed(job.run(2), program, 4)


@needs_fuse
@needs_namespaces
@pytest.mark.exhaustive
@pytest.mark.parametrize("program", ["loop", "transformers", "lightning"])
def test_an_immediate_restart_waits_for_the_uploads_of_other_nodes(endpoints, tmp_path, mount, check_resumed, program):
    job = Job(endpoints, tmp_path, at_one_path, framework=program)
    with mount("mount-0", "a", "5s"), mount("mount-1", "b", "5s"):
        job.run(2, crash=5)
        check_resumed(job.run(2, variables={"RAFTKV_STORAGE_TIMEOUT": "60"}), program, 4)


# --- Mountpoint


@needs_fuse
def test_lightning_resumes_bit_for_bit_without_rename(endpoints, tmp_path, check_resumed):
    job = Job(endpoints, tmp_path, "lightning", **ON_MOUNT)
    with mountpoint(tmp_path / "bucket", tmp_path / "mount", "--allow-overwrite", "--allow-delete"):
        job.run(crash=5)
        check_resumed(job.run(), "lightning", 4)
    assert not [*tmp_path.glob("bucket/**/*.tmp")]


@needs_fuse
@pytest.mark.exhaustive
def test_a_save_names_the_options_that_mountpoint_needs(endpoints, tmp_path):
    with mountpoint(tmp_path / "bucket", tmp_path / "mount"):
        assert (
            "--allow-overwrite and --allow-delete" in Job(endpoints, tmp_path, "lightning", **ON_MOUNT).run(fails=True).output
        )


# --- URLs


@pytest.mark.parametrize("program", ["loop", pytest.param("lightning", marks=pytest.mark.exhaustive)])
def test_a_training_resumes_bit_for_bit_from_s3(endpoints, tmp_path, s3, check_resumed, program):
    if program == "loop" and torch.__version__ < "2.7":
        pytest.xfail("torch calls fsync on the files of s3fs, which have no descriptor")
    job = Job(endpoints, tmp_path, program, folders=[f"s3://bucket/{tmp_path.name}"], **SIX_STEPS)
    job.run(2, crash=5, variables=s3)
    check_resumed(job.run(2, variables=s3), program, 4)


def counting_downloads():
    url, sizes = "s3://bucket/shard", []
    torch.save([torch.zeros(25_000) for _ in range(600)], content := io.BytesIO())
    storage.write_file(url, content.getvalue())
    events = storage.remote(url).s3.meta.events
    events.register("after-call.s3.GetObject", lambda parsed, **_: sizes.append(parsed["ContentLength"]))
    manifest.summarize(url)
    note("checksum", sizes)
    sizes.clear()
    with storage.open_file(url) as file:
        torch.load(file)
    note("load", sizes)


@pytest.mark.exhaustive
def test_a_checksum_downloads_what_it_reads_and_a_load_still_reads_ahead(endpoints, tmp_path, s3):
    world = Job(endpoints, tmp_path, counting_downloads).run(variables=s3)
    assert world.of("checksum") == [[manifest.CHECKED_BYTES] * 2]
    assert len(world.of("load")[0]) < 30
