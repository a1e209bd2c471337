"""The observer harms no worker. RAFTKV_WORKER_PYTHONS may name further interpreters, with colons between them."""

import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.client.jobs.observers import Observers
from raftkv.client.jobs.samples import Samples
from raftkv.training.observer import activities
from raftkv.training.observer.collectives import Collectives
from tests.campaigns import campaign

BACKWARD = "/lib/torch/autograd/graph.py"
PROGRAM = Path(__file__).parent / "programs/hard_to_observe.py"
PYTHONS = [sys.executable, *filter(None, os.environ.get("RAFTKV_WORKER_PYTHONS", "").split(":"))]


@pytest.mark.parametrize("python", PYTHONS)
@pytest.mark.parametrize("step", ["thread_locals", "finalizers", "large_locals", "own_collector", "forks"])
def test_worker_runs_as_usual_while_it_is_read_without_a_pause(python, step, tmp_path):
    with closing(Observers()) as observers:
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen([python, PROGRAM, step], env=observers.expect(0, python, {}), cwd=tmp_path, **pipes) as worker:
            try:
                worker.stdout.readline()
                for _ in range(campaign(300, 5000)):
                    observers.poll()
                    observers.sample({0: Samples()})
                    assert observers.observe([0], 20), "the worker is frozen"
                (tmp_path / "end").touch()
                assert (worker.wait(20), worker.stderr.read()) == (0, b"")
            finally:
                worker.kill()


def sample_in(*files):
    """The innermost file comes first."""
    calls = [(compile("", file, "exec").replace(co_name="call"), 1) for file in files]
    return Collectives(lambda file: file.startswith("/lib/"), activities).sample(calls)


@pytest.mark.parametrize(
    ("frames", "may_wait"),
    [
        ([f"{BACKWARD}:_engine_run_backward"], True),
        (["/lib/torch/_ops.py:__call__", "/lib/torch/distributed/_functional_collectives.py:wait_tensor"], True),
        (["/lib/torch/_ops.py:__call__", "export.py:quantize"], False),
        (["/lib/torch/distributed/distributed_c10d.py:destroy_process_group"], False),
    ],
)
def test_calls_that_may_wait_for_a_collective_of_gloo(frames, may_wait):
    calls = [(compile("", file, "exec").replace(co_name=name), 1) for file, name in (each.split(":") for each in frames)]
    reading = Collectives(lambda file: file.startswith("/lib/"), activities).read(calls, recorder=False)
    assert reading["may_wait"] == may_wait


def test_backward_pass_waits_only_while_the_main_thread_sleeps():
    def sample_until_it_waits():
        return any(sample_in(BACKWARD)[2] for _ in range(100_000))

    assert not sample_in(BACKWARD)[2]
    assert sample_in("/lib/torch/distributed/distributed_c10d.py")[2], "a collective may spin"
    with ThreadPoolExecutor() as pool:
        assert pool.submit(sample_until_it_waits).result()


@pytest.mark.parametrize("loop", ["/lib/transformers/trainer.py", "/lib/lightning/pytorch/loops/fit_loop.py"])
def test_sample_has_the_line_of_a_frameworks_loop_unless_that_calls_the_program(loop):
    assert sample_in("/lib/tracker.py", loop, "train.py")[0] == f"{Path(loop).name}:1 in call"
    assert sample_in("/lib/tracker.py", "model.py", loop, "train.py")[0] == "model.py:1 in call"
