"""Random saves, rotations, kills and resumes of a real loop, on storage whose writes arrive late, out of order, or never."""

import json
import os
import pickle
import random
import shutil
from contextlib import contextmanager
from pathlib import Path

import pytest
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp

from raftkv.torch import checkpoint
from raftkv.training.manifest import Manifest
from tests.campaigns import campaign
from tests.frameworks.faults import die
from tests.frameworks.worlds import Job

pytestmark = pytest.mark.filterwarnings("ignore")

NODES = (0, 1)
FILES = {".metadata", "__0_0.distcp", "__1_0.distcp", "raftkv.json", "raftkv-digests.json"}
RANK_FILES = {"raftkv-rank-0.pt", "raftkv-rank-1.pt"}


class Bucket:
    """Each node has a directory that shows the bucket and the node's own queued writes. Deletions take effect at once."""

    def __init__(self, root, seed):
        self.root = root
        self.random = random.Random(seed)
        self.objects = {}
        self.queues = [{}, {}]
        self.shown = [{}, {}]
        self.speeds = [1, 1]
        self.losses = []
        self.steps = []
        self.show()

    def collect(self, node):
        folder = self.root / f"node-{node}"
        files = {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}
        for name in self.shown[node].keys() - files.keys():
            self.objects.pop(name, None)
            self.queues[node].pop(name, None)
        self.queues[node] |= {name: data for name, data in files.items() if self.shown[node].get(name) != data}
        self.shown[node] = files

    def upload(self, node):
        for name in sorted(self.queues[node]):
            if ".raftkv-" in name or self.random.random() < self.speeds[node]:  # the claims precede the first save
                self.objects[name] = self.queues[node].pop(name)

    def show(self):
        for node in NODES:
            folder = self.root / f"node-{node}"
            folder.mkdir(exist_ok=True)
            shutil.rmtree(folder / "saved", ignore_errors=True)
            self.shown[node] = self.objects | self.queues[node]
            for name, data in self.shown[node].items():
                (folder / name).parent.mkdir(parents=True, exist_ok=True)
                (folder / name).write_bytes(data)
        self.seen = max(complete(self.shown[0]), default=0)

    def advance(self, lost=()):
        for node in NODES:
            self.collect(node)
        if max(complete(self.objects | self.queues[0]), default=0) < self.seen:
            self.losses.append(self.seen)
        for node in NODES:
            self.upload(node)
        for node in lost:
            self.queues[node] = {}
        self.show()


def complete(files):
    """The serial numbers of the checkpoints that have all of their files."""
    folders = [name.removesuffix("/raftkv.json") for name in files if name.endswith("/raftkv.json")]
    whole = [folder for folder in folders if all(f"{folder}/{name}" in files for name in FILES | RANK_FILES)]
    return {json.loads(files[f"{folder}/raftkv.json"])["serial"] for folder in whole}


@contextmanager
def bucket_in(root):
    """Rank 0 and the test take turns with it."""
    bucket = pickle.loads((root / "bucket").read_bytes())  # this test has written it
    yield bucket
    (root / "bucket").write_bytes(pickle.dumps(bucket))


def train(root, folder, keep, saves, is_killed_in_save):
    dist.init_process_group("gloo")
    rank = dist.get_rank()
    os.chdir(root / f"node-{rank}")
    write_ahead = Manifest.write_ahead

    def mark_and_upload(saved, **options):
        write_ahead(saved, **options)
        with bucket_in(root) as bucket:
            bucket.collect(0)
            bucket.upload(0)

    Manifest.write_ahead = mark_and_upload
    state = {"a": torch.zeros(1), "b": torch.zeros(1), "own": torch.tensor([rank])}
    for done, step in enumerate(checkpoint.steps(state, folder, total=1000, every=1, keep=keep, generators=True)):
        assert [each.item() for each in state.values()] == [step, step, rank]
        state["a"] += 1
        state["b"] += 1
        dist.barrier()
        if rank == 0:
            with bucket_in(root) as bucket:
                bucket.steps.append(step)
                bucket.advance()
        dist.barrier()
        if done == saves and not is_killed_in_save:
            die()
        if done == saves:
            dcp.FileSystemWriter.finish = lambda *_, **__: die()


@pytest.mark.parametrize("seed", range(campaign(6, 100)))
def test_no_resume_is_silently_empty_and_the_last_complete_checkpoint_stays(endpoints, tmp_path, seed):
    draw = random.Random(seed)
    folder = "/proc/self/cwd/saved" if seed % 2 else "saved"  # an equal path on both nodes, or two paths
    job = Job(endpoints, tmp_path, train, root=tmp_path, keep=draw.choice([1, 1, 2]))
    Path(tmp_path, "bucket").write_bytes(pickle.dumps(Bucket(tmp_path, seed)))
    was_recorded = has_record = False
    for _ in range(5):
        with bucket_in(tmp_path) as bucket:
            bucket.steps = []
            bucket.speeds = [draw.choice([0.3, 0.7, 1]) for _ in NODES]
            can_resume = bool(complete(bucket.objects))
        world = job.run(2, fails=True, folder=folder, saves=draw.randrange(4), is_killed_in_save=draw.random() < 0.3)
        with bucket_in(tmp_path) as bucket:
            bucket.advance(lost=draw.sample(NODES, draw.randrange(3)))
        assert not bucket.losses, world.output
        assert "assert [" not in world.output
        if can_resume:
            assert min(bucket.steps, default=0) > 0, world.output
        if 0 in bucket.steps and was_recorded:
            assert not has_record, world.output
            assert f"WARNING: job {job.name}" in world.output
        has_record = bool(job.checkpoints())
        was_recorded |= has_record
        if draw.random() < 0.3:
            job.forget()
            has_record = False
