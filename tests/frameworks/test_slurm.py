"""deploy/slurm/training.sbatch on a real Slurm, which here signals every process of a job."""

import os
import re
import signal
import sys
from pathlib import Path

import pytest

from tests.frameworks.slurm import SCRIPT, WAITS, WITH_SLURM, WaitingJob, running
from tests.harness.raftkv import RaftkvCluster
from tests.torch.adoption import GLOO
from tests.torch.recipes import recipe

PROGRAM = Path(__file__).with_name("with_loader.py")
pytestmark = WITH_SLURM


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


@pytest.mark.parametrize("reads_procid", [False, True])
def test_unchanged_batch_script_recovers_from_a_killed_worker_only_if_it_is_adopted(tmp_path_factory, reads_procid):
    folder = tmp_path_factory.mktemp("slurm")
    head, _, launch = recipe("slurm", "srun torchrun", "").partition("srun ")
    launch = recipe("slurm", "SLURM_PROCID", "") if reads_procid else f"srun {launch}"
    (folder / "train.py").write_text(GLOO.read_text().replace('["RANK"]', '["SLURM_PROCID"]' if reads_procid else '["RANK"]'))
    with running(folder) as slurm:
        endpoint = f"localhost:{slurm.environment['RAFTKV_CLIENT_PORT']}"  # the names of these nodes do not resolve
        (folder / "train.slurm").write_text(
            f"#!/bin/bash\n{head}{launch.replace('$MASTER:29400', endpoint).replace(' 8 ', ' 2 ')}"
        )

        def submit(command):
            (folder / "killed").unlink(missing_ok=True)
            job = slurm.run(
                "env", "KILL=1", f"TMPDIR={folder}", "bash", "-c", command.replace("sbatch", "sbatch --parsable -N2")
            )
            slurm.wait_until(lambda: slurm.state(job) in {"COMPLETED", "FAILED"})
            return slurm.state(job), (folder / f"slurm-{job}.out").read_text().count('"total": 10')

        assert submit("sbatch train.slurm") == ("FAILED", 0)
        assert submit(recipe("adopt", "sbatch", "")) == ("COMPLETED", 4)


def test_job_completes_although_a_node_has_left_one_was_killed_and_one_went_down(tmp_path_factory):
    with running(tmp_path_factory.mktemp("slurm")) as slurm:
        slurm.environment["TRAINING_RDZV_CONF"] = "write_timeout=1"  # raftkv cannot read a shell
        job = WaitingJob(slurm, 5)
        os.kill(job.world(5)["n5"], signal.SIGTERM)
        os.kill(job.world(4)["n4"], signal.SIGKILL)
        job.world(3)
        slurm.run("scontrol", "update", "NodeName=n3", "State=DOWN", "Reason=broken")
        job.world(2)
        assert job.end(0) == ["0", "COMPLETED"], job.output.read_text()


def test_job_that_fails_is_not_requeued_for_a_node_that_has_left_earlier(tmp_path_factory):
    with running(tmp_path_factory.mktemp("slurm")) as slurm:
        slurm.environment["TRAINING_RDZV_CONF"] = "write_timeout=1"  # raftkv cannot read a shell
        job = WaitingJob(slurm, 2)
        os.kill(job.world(2)["n2"], signal.SIGTERM)
        job.world(1)
        assert job.end(3) == ["0", "FAILED"], job.output.read_text()


@pytest.mark.parametrize("is_standing", [False, True])
def test_job_with_a_fatal_exit_code_ends_with_it_and_is_not_requeued(tmp_path_factory, is_standing):
    folder = tmp_path_factory.mktemp("slurm")
    with RaftkvCluster(folder / "cluster") as cluster, running(folder) as slurm:
        slurm.environment["TRAINING_ENDPOINTS"] = cluster.endpoints[0] if is_standing else ""
        slurm.environment["TRAINING_RDZV_CONF"] = "fatal_exit_codes=2,write_timeout=1"
        job = WaitingJob(slurm, 2, restarts=100)
        os.kill(job.world(2)["n2"], signal.SIGTERM)  # so srun returns 75
        job.world(1)
        assert job.end(2) == ["0", "FAILED"], job.output.read_text()
        assert "ExitCode=2:0" in slurm.run("scontrol", "show", "job", job.id)
    assert job.output.read_text().count("in a world of 1.") == 1


def test_requeue_trains_although_the_exit_of_the_workers_has_counted_as_a_success(tmp_path_factory):
    folder = tmp_path_factory.mktemp("slurm")
    with RaftkvCluster(folder / "cluster") as cluster, running(folder) as slurm:
        slurm.environment["TRAINING_ENDPOINTS"] = cluster.endpoints[0]
        job = WaitingJob(slurm, 1)
        job.world(1)
        os.kill(int(re.findall(r"worker (\d+) in", job.output.read_text())[0]), signal.SIGTERM)
        slurm.wait_until(job.has_ended)
        slurm.run("scontrol", "requeue", job.id)
        job.world(1, times=2)
        assert job.end(0) == ["1", "COMPLETED"], job.output.read_text()


def test_requeue_does_not_reopen_the_success_of_a_submission_that_it_has_waited_for(tmp_path_factory):
    folder = tmp_path_factory.mktemp("slurm")
    saves = "python -c \"from raftkv.client import BlockingClient; BlockingClient().job().announce(5, '/5')\""
    with RaftkvCluster(folder / "cluster") as cluster, running(folder) as slurm:
        slurm.environment |= {"TRAINING_ENDPOINTS": cluster.endpoints[0], "TRAINING_RUN": "constant"}
        first = WaitingJob(slurm, 1, program=saves + WAITS)
        first.world(1)
        second = WaitingJob(slurm, 1, program=saves + WAITS)
        slurm.wait_until(lambda: "waiting for another run to leave" in second.output.read_text())
        slurm.run("scontrol", "requeuehold", second.id)
        slurm.wait_until(lambda: slurm.state(second.id) == "PENDING")
        assert first.end(0) == ["0", "COMPLETED"]
        slurm.run("scontrol", "release", second.id)
        assert second.end(0) == ["1", "FAILED"], second.output.read_text()
    assert second.output.read_text().count("in a world of 1.") == 1


def test_preemption_with_a_grace_time_signals_only_the_tasks_and_the_script_requeues_the_job(tmp_path_factory):
    preemption = ["PreemptType=preempt/partition_prio", "PreemptMode=CANCEL"]  # so Slurm itself requeues nothing
    with running(tmp_path_factory.mktemp("slurm"), preemption) as slurm:
        slurm.run("scontrol", "update", "PartitionName=all", "GraceTime=200")
        slurm.run("scontrol", "create", "PartitionName=urgent", "Nodes=n1", "PriorityTier=2")
        job = WaitingJob(slurm, 2)
        assert "n1" in job.world(2)
        slurm.run("sbatch", "--partition=urgent", "--wrap=true")
        job.world(2, times=2)
        assert job.end(0) == ["1", "COMPLETED"], job.output.read_text()


def test_job_finishes_on_all_nodes_after_their_workers_have_failed_for_six_rounds(tmp_path_factory):
    folder = tmp_path_factory.mktemp("slurm")
    # The nodes of this Slurm share a host name.
    (folder / "torchrun").write_text(
        f'#!/bin/bash\nexec {sys.executable} -m torch.distributed.run "${{@/machine=NODE/machine=$SLURMD_NODENAME}}"'
    )
    (folder / "torchrun").chmod(0o755)
    with running(folder) as slurm:
        slurm.environment["PATH"] = f"{folder}:{slurm.environment['PATH']}"
        slurm.environment["TRAINING_RDZV_CONF"] = "machine=NODE"
        # The nodes fail in the order n1, n1, n2, n2, n3, which excludes as many as possible.
        outage = "[ $RAFTKV_RESTARTS -ge 6 ] || { [ $SLURM_NODEID = $((RAFTKV_RESTARTS / 2)) ] || sleep 20; exit 3; }"
        job = WaitingJob(slurm, 3, restarts=100, program=outage + WAITS)
        assert sorted(job.world(3)) == ["n1", "n2", "n3"]
        assert job.end(0) == ["0", "COMPLETED"], job.output.read_text()
    assert job.output.read_text().count("joins again within cool_down=600 s") == 2


def test_submission_after_the_success_completes_only_as_a_part_of_that_run(tmp_path_factory):
    folder = tmp_path_factory.mktemp("slurm")
    (folder / "saves.py").write_text("from raftkv.client import BlockingClient\nBlockingClient().job().announce(5, '/5')")
    with RaftkvCluster(folder / "cluster") as cluster, running(folder) as slurm:
        slurm.environment |= {"TRAINING_ENDPOINTS": cluster.endpoints[0], "TRAINING_RUN": "constant"}

        def outcome(rate):
            job = slurm.run("sbatch", "--parsable", "--nodes=1", SCRIPT, "--nproc-per-node=1", "saves.py", rate)
            slurm.wait_until(lambda: slurm.state(job) in {"COMPLETED", "FAILED"})
            return slurm.state(job)

        assert [outcome(rate) for rate in "11"] == ["COMPLETED", "FAILED"]
        slurm.environment |= {"TRAINING_RUN": "named", "TRAINING_RDZV_CONF": "scheduler_job=named"}
        assert [outcome(rate) for rate in "112"] == ["COMPLETED", "COMPLETED", "FAILED"]


def test_of_two_submissions_that_start_at_once_only_the_one_that_has_trained_completes(tmp_path_factory):
    folder = tmp_path_factory.mktemp("slurm")
    (folder / "saves.py").write_text(
        "import time\nfrom raftkv.client import BlockingClient\ntime.sleep(5)\nBlockingClient().job().announce(5, '/5')"
    )
    with RaftkvCluster(folder / "cluster") as cluster, running(folder) as slurm:
        slurm.environment |= {"TRAINING_ENDPOINTS": cluster.endpoints[0], "TRAINING_RUN": "constant"}
        both = [slurm.run("sbatch", "--parsable", "--nodes=1", SCRIPT, "--nproc-per-node=1", "saves.py", rate) for rate in "12"]
        slurm.wait_until(lambda: not slurm.run("squeue", "--noheader"))
        assert sorted(map(slurm.state, both)) == ["COMPLETED", "FAILED"]


def test_time_limit_of_an_element_requeues_only_that_element(tmp_path_factory):
    folder = tmp_path_factory.mktemp("slurm")
    program = "echo $SLURM_ARRAY_TASK_ID >> ran; [ $SLURM_ARRAY_TASK_ID = 0 ] || until [ -e end ]; do sleep 0.2; done"
    (ran := folder / "ran").touch()
    with running(folder) as slurm:
        options = ["--nproc-per-node=1", "--no-python", "sh", "-c", program]
        array = slurm.run("sbatch", "--parsable", "--array=0-2", "--nodes=1", SCRIPT, *options)
        slurm.wait_until(lambda: len(ran.read_text().split()) == 3 and slurm.state(f"{array}_0") == "COMPLETED")
        slurm.run("scancel", "--batch", "--signal=USR1", f"{array}_2")  # the last element has the array's id
        slurm.wait_until(lambda: ran.read_text().split().count("2") == 2)
        (folder / "end").touch()
        slurm.wait_until(lambda: not slurm.run("squeue", "--noheader"))
    assert sorted(ran.read_text().split()) == ["0", "1", "2", "2"]


def test_later_element_of_an_array_completes_on_a_machine_that_the_run_has_freed(tmp_path_factory):
    folder = tmp_path_factory.mktemp("slurm")
    with RaftkvCluster(folder / "cluster") as cluster, running(folder) as slurm:
        step = (
            f"srun {sys.executable} -m torch.distributed.run --nnodes=1:2 --rdzv-backend=raftkv --rdzv-id=$SLURM_ARRAY_JOB_ID "
            f"--rdzv-endpoint={cluster.endpoints[0]} --rdzv-conf=last_call_timeout=0.1,scheduler_job=$SLURM_ARRAY_JOB_ID --no-python sh -c 'echo trains >> ran'"
        )
        script = f"{step}; echo $? >> ran"
        slurm.run("sbatch", "--array=0-1%1", "--nodelist=n1", f"--wrap={script}")
        slurm.wait_until(lambda: not slurm.run("squeue", "--noheader"))
    assert (folder / "ran").read_text().split() == ["trains", "0", "0"]


def test_plain_batch_script_trains_in_each_step_and_after_a_requeue(tmp_path_factory):
    folder = tmp_path_factory.mktemp("slurm")
    with RaftkvCluster(folder / "cluster") as cluster, running(folder) as slurm:
        step = (
            f"srun {sys.executable} -m torch.distributed.run --nnodes=2 --rdzv-backend=raftkv --rdzv-id=$SLURM_JOB_ID "
            f"--rdzv-endpoint={cluster.endpoints[0]} --no-python sh -c 'echo $ATTEMPT >> ran; [ $ATTEMPT != 0a ]'"
        )
        script = f"for step in a b; do ATTEMPT=${{SLURM_RESTART_COUNT:-0}}$step {step}; done"
        job = slurm.run("sbatch", "--parsable", "--nodes=2", "--requeue", f"--wrap={script}")
        slurm.wait_until(lambda: slurm.state(job) in {"COMPLETED", "FAILED"})
        slurm.run("scontrol", "requeue", job)
        slurm.wait_until(lambda: slurm.state(job) in {"COMPLETED", "FAILED"})
    assert (folder / "ran").read_text().split() == sorted(2 * ["0a", "0b", "1a", "1b"])


@pytest.mark.parametrize("first", ["succeeded", "failed", "paused"])
def test_each_submission_and_requeue_under_a_constant_id_runs_the_script_as_it_is(tmp_path_factory, first):
    folder = tmp_path_factory.mktemp("slurm")
    ending = {"succeeded": "exit 0", "failed": "exit 3", "paused": "kill $PPID; sleep 60"}[first]
    script, ran = folder / "train", folder / "ran"
    ran.touch()
    with RaftkvCluster(folder / "cluster") as cluster, running(folder) as slurm:
        step = (
            f"srun {sys.executable} -m torch.distributed.run --rdzv-backend=raftkv --rdzv-id=constant "
            f"--rdzv-endpoint={cluster.endpoints[0]} --no-python ./train"
        )

        def launch(text, *, requeued=""):
            script.write_text(f"#!/bin/sh\necho {text} >> ran; {ending}\n")
            script.chmod(0o755)
            if requeued:
                slurm.run("scontrol", "requeue", requeued)
            job = requeued or slurm.run("sbatch", "--parsable", "--nodes=1", "--requeue", f"--wrap={step}")
            slurm.wait_until(lambda: slurm.state(job) in {"COMPLETED", "FAILED"})
            assert (slurm.state(job) == "COMPLETED") == (first == "succeeded")
            return job

        launch("original")
        launch("original")
        launch("requeued", requeued=launch("edited"))
    assert ran.read_text().split() == ["original", "original", "edited", "requeued"]
