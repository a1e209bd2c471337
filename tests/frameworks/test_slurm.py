"""deploy/slurm/training.sbatch on a real Slurm, which here signals every process of a job."""

import os
import re
import shutil
from pathlib import Path

import pytest

from tests.frameworks.slurm import running

SCRIPT = Path(__file__).parents[2] / "deploy" / "slurm" / "training.sbatch"
PROGRAM = Path(__file__).with_name("with_loader.py")


@pytest.mark.timeout(900)
@pytest.mark.skipif(os.getuid() != 0 or not shutil.which("slurmctld"), reason="needs root, and Debian's slurmctld and slurmd")
def test_job_loses_no_step_by_a_requeue_on_other_nodes_or_by_its_time_limit(tmp_path_factory):
    folder = tmp_path_factory.mktemp("slurm")  # short enough for the paths of sockets
    output, brake = folder / "output", folder / "brake"
    output.touch()
    brake.touch()
    with running(folder) as slurm:
        job = slurm.run(
            "sbatch", "--parsable", "--nodes=3", f"--output={output}", SCRIPT, "--nnodes=3", "--nproc-per-node=1", PROGRAM
        )

        def trained():
            return [int(step) for step in re.findall(r"trained (\d+)\.", output.read_text())]

        def nodes_of_allocation(number):
            running_again = f"{number - 1} RUNNING".split()
            fields = "squeue", "--noheader", "--Format=RestartCnt,State"
            slurm.wait_until(lambda: slurm.run(*fields).split() == running_again or slurm.state(job) == "FAILED")
            before = len(trained())
            slurm.wait_until(lambda: len(trained()) > before or slurm.state(job) == "FAILED")
            return slurm.run("squeue", "--noheader", "--format=%N")

        assert nodes_of_allocation(1) == "n[1-3]"
        slurm.run("scontrol", "update", "NodeName=n1,n3", "State=DRAIN", "Reason=maintenance")
        slurm.run("scontrol", "requeue", job)
        assert nodes_of_allocation(2) == "n[2,4-5]"
        slurm.run("scancel", "--batch", "--signal=USR1", job)  # as --signal does before the time limit
        nodes_of_allocation(3)
        brake.unlink()
        slurm.wait_until(lambda: slurm.state(job) in {"COMPLETED", "FAILED"})
        assert slurm.state(job) == "COMPLETED"
    assert sorted(trained()) == sorted(3 * list(range(1, 151)))
    assert not list((folder / "scratch").iterdir())
