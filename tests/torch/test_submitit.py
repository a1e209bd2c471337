"""The recipe for submitit in docs/training/launchers.md, with its local executor."""

import os
import re
import signal

import pytest

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from tests.torch.agents import Agent, agents, descendants, wait_until
from tests.torch.recipes import recipe, write_stoppable_program

pytestmark = pytest.mark.frameworks

HERE = {
    '"logs"': '"logs", cluster="local"',
    "nodes=2": "nodes=1",
    "gpus_per_node=8, ": "",
    "-node gpu": "-node 1",
    "{job.job_id}": "submitit",
}


def test_sigusr2_saves_and_then_submitit_requeues(endpoints, tmp_path):
    write_stoppable_program(tmp_path)
    program = recipe("launchers", "import submitit", endpoints)
    for written, here in HERE.items():
        program = program.replace(written, here)
    (tmp_path / "submit.py").write_text(program)

    def said(pattern):
        return [found for log in tmp_path.glob("logs/*_log.out") for found in re.findall(pattern, log.read_text())]

    submitter = Agent("submit", [], folder=tmp_path, environment={}, launcher=["submit.py"])
    with agents(submitter), BlockingClient(endpoints, timeout=20) as client:
        job = client.rendezvous("submitit")
        wait_until(lambda: job.status().stoppable, submitter)
        *_, task, _worker = descendants(submitter.process.pid)
        os.kill(task, signal.SIGUSR2)
        wait_until(lambda: said("saved step"), submitter)
        (tmp_path / "finish").touch()
        assert submitter.wait() == 0
        assert said(r"begins after step (\d+)") == ["0", *said(r"saved step (\d+)")]
        assert job.status().outcome == pb.SUCCEEDED
