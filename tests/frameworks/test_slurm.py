"""deploy/slurm/training.sbatch on a real Slurm, which here signals every process of a job."""

import os
import shutil
from pathlib import Path

import pytest

from tests.frameworks.slurm import running
from tests.frameworks.test_ordinary_week import steps_by_round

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

        def nodes_of_round(number):
            slurm.wait_until(lambda: len(steps_by_round(output.read_text())) == number or slurm.state(job) == "FAILED")
            return slurm.run("squeue", "--noheader", "--format=%N")

        assert nodes_of_round(1) == "n[1-3]"
        slurm.run("scontrol", "update", "NodeName=n1,n3", "State=DRAIN", "Reason=maintenance")
        slurm.run("scontrol", "requeue", job)
        assert nodes_of_round(2) == "n[2,4-5]"
        slurm.run("scancel", "--batch", "--signal=USR1", job)  # as --signal does before the time limit
        nodes_of_round(3)
        brake.unlink()
        slurm.wait_until(lambda: slurm.state(job) in {"COMPLETED", "FAILED"})
        assert slurm.state(job) == "COMPLETED"
    assert [step for steps in steps_by_round(output.read_text()) for step in steps] == list(range(1, 151))
    assert not list((folder / "scratch").iterdir())
