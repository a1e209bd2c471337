"""Workers that are forked from a process that has imported torch."""

import subprocess
import sys
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from tests.campaigns import campaign
from tests.torch.agents import DECIMAL, Agent, agents

PROGRAM = Path(__file__).parent / "programs" / "preloaded.py"


@pytest.mark.exhaustive
def test_preloaded_workers_train_and_restart(endpoints: str, tmp_path: Path) -> None:
    arguments = ["--nnodes", "1", "--nproc-per-node", "2", "--max-restarts", "1", "--rdzv-backend", "raftkv"]
    arguments += ["--rdzv-endpoint", endpoints, "--rdzv-id", "preloaded", "--rdzv-conf", "preload=torch;numpy.random"]
    arguments += [str(PROGRAM)]
    agent = Agent("preloaded", arguments, folder=tmp_path, environment={"RANK": "0", "MASTER_PORT": "1"})  # as under Kubeflow
    with agents(agent), BlockingClient(endpoints.split(","), timeout=20) as client:
        assert agent.wait() == 0
        checkpoints = client.rendezvous("preloaded").checkpoints()
    assert {checkpoint.round for checkpoint in checkpoints} == {1, 2}, "each worker has the token of its world"
    assert agent.said(r"failed \(exitcode: (\d+)\)") == ["3"]
    begun = agent.said(rf"world (\d) preloaded (\w+) drew {DECIMAL}")
    assert sorted(world for world, _, _ in begun) == ["0", "0", "1", "1"]
    assert {(world, preloaded) for world, preloaded, _ in begun} == {("0", "False"), ("1", "True")}
    assert len({drawn for _, _, drawn in begun}) == 4
    assert len(set(agent.said(rf" and {DECIMAL}"))) == 4, "torch's generator decides dropout and shuffling"


FORKS = """
import os
from raftkv.preloaded.imports import Imports
imports = Imports(["mine"])
import mine
for _ in range(2):
    if not os.fork():
        obstacle = imports.obstacle(os.environ)
        imports.renew(dict(os.environ))
        print(obstacle or f"{mine.free.random()} {mine.fixed.random()}", flush=True)
        os._exit(0)
    os.wait()
"""


def forked(source, folder):
    (folder / "mine.py").write_text(source)
    return subprocess.run(
        [sys.executable, "-c", FORKS], cwd=folder, capture_output=True, text=True, check=True
    ).stdout.splitlines()


def test_numpys_generators_get_new_entropy_unless_they_have_a_seed(tmp_path):
    one, other = forked("from numpy.random import default_rng; free, fixed = default_rng(), default_rng(1)", tmp_path)
    assert [mine == its for mine, its in zip(one.split(), other.split(), strict=True)] == [False, True]


@pytest.mark.parametrize("call", campaign(["numpy.random.seed"], ["numpy.random.seed", "torch.manual_seed"]))
def test_module_that_sets_a_seed_is_not_forked(tmp_path, call):
    assert forked(f"import {call.partition('.')[0]}; {call}(1)", tmp_path) == [f"call {call}"] * 2
