"""The programs and commands of the guides in docs/training run as they are written."""

import doctest
import os
import pty
import subprocess
import sys
from contextlib import suppress

import pytest

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from tests.campaigns import campaign
from tests.project.docs.pages import blocks, page_named
from tests.torch.agents import Agent, agents, wait_until
from tests.torch.recipes import recipe, words, write_stoppable_program

OF_KUBEFLOW = {
    "PET_NNODES": "1",
    "PET_NPROC_PER_NODE": "2",
    "PET_NODE_RANK": "0",
    "PET_MASTER_ADDR": "127.0.0.1",
    "PET_MASTER_PORT": "1",
}


@pytest.fixture
def client(endpoints):
    with BlockingClient(endpoints, timeout=20) as client:
        yield client


def test_first_job(endpoints, client, tmp_path):
    (tmp_path / "train.py").write_text(recipe("torchrun", "all_reduce", "").replace("STEPS = 600", "STEPS = 10"))
    agent = Agent("first", words(recipe("torchrun", "--rdzv-id demo", endpoints))[1:], folder=tmp_path, environment={})
    with agents(agent):
        assert (agent.wait(), sorted(agent.said(r"rank (\d) of 2 begins after step 0"))) == (0, ["0", "1"])
    assert ((tmp_path / "checkpoint.pt").exists(), client.rendezvous("demo").status().outcome) == (True, pb.SUCCEEDED)


def at_terminal(command, endpoints):
    """The output of a `raftkv` command, which has more for people than for scripts."""
    ours, theirs = pty.openpty()
    program = [sys.executable, "-m", "raftkv_cli", "--endpoints", endpoints, *words(command)[1:]]
    with subprocess.Popen(program, stdout=theirs, stderr=theirs) as process, os.fdopen(ours, "rb", buffering=0) as terminal:
        os.close(theirs)
        printed = b""
        with suppress(OSError):  # the end of a terminal's output
            while part := terminal.read(4096):
                printed += part
    assert process.returncode == 0, printed
    return printed.decode().replace("\r\n", "\n")


def test_tutorial_in_which_a_node_joins_hangs_and_is_excluded(endpoints, tmp_path):
    page = [block.text for block in blocks(page_named("tutorial"))]
    program, command, *steps = page[page.index(recipe("tutorial", "stuck-", "")) :]
    alone, joined, show, shown, hang, note, stacks, stacks_shown, exclude, goes_on, finish, history, rounds = steps
    (tmp_path / "train.py").write_text(program)
    command = command.replace("127.0.0.1:2379,127.0.0.1:22379,127.0.0.1:32379", endpoints)

    def matches(expected, printed):
        return doctest.OutputChecker().check_output(expected, printed, doctest.ELLIPSIS)

    def until_logged(agent, text):
        wait_until(lambda: matches("..." + text.replace("\n", "\n..."), agent.log.read_text()), agent)

    def check(typed, expected):
        printed = at_terminal(typed, endpoints)
        assert matches(expected, printed), printed

    first = Agent("a", words(command)[1:], folder=tmp_path, environment={})
    with agents(first):
        until_logged(first, alone)
        second = Agent("b", words(command.replace("node-a", "node-b"))[1:], folder=tmp_path, environment={})
        with agents(second):
            until_logged(first, joined)
            # Under load, a rank may have waited for the other's imports. That note ends with the agent's next poll.
            wait_until(lambda: matches(shown, at_terminal(show, endpoints)), first)
            subprocess.run(words(hang), cwd=tmp_path, check=True)
            until_logged(first, note)
            until_logged(second, note)
            check(stacks, stacks_shown)
            at_terminal(exclude, endpoints)
            assert second.wait() == 1
            assert second.log.read_text().endswith("raftkv: node node-b is excluded from job tutorial\n")
        until_logged(first, goes_on)
        subprocess.run(words(finish), cwd=tmp_path, check=True)
        assert first.wait() == 0
    check(history, rounds)


def test_failed_health_check_ends_torchrun_with_one_line(endpoints, tmp_path):
    arguments = ["--rdzv-backend=raftkv", f"--rdzv-endpoint={endpoints}", "--rdzv-id=mnist"]
    arguments += [f"--rdzv-conf=node=gpu-7,health_check=disk:{tmp_path}/ckpt", "train.py"]
    agent = Agent("unfit", arguments, folder=tmp_path, environment={})
    with agents(agent):
        assert agent.wait() == 1
        assert agent.log.read_text().replace(str(tmp_path), "") == recipe("bad-nodes", "is not fit", "")


def test_process_group_without_torchrun(endpoints):
    subprocess.run([sys.executable, "-c", recipe("launchers", "registers raftkv://", endpoints)], check=True)


def test_job_that_can_be_stopped(endpoints, client, tmp_path):
    write_stoppable_program(tmp_path)
    arguments, job = words(recipe("schedulers", "--rdzv-id stoppable", endpoints))[1:], client.rendezvous("stoppable")
    first = Agent("first", arguments, folder=tmp_path, environment={})
    with agents(first):
        wait_until(lambda: job.status().stoppable, first)
        first.process.terminate()
        assert first.wait() == 75
    (tmp_path / "finish").touch()
    second = Agent("second", arguments, folder=tmp_path, environment={})
    with agents(second):
        assert (second.wait(), second.said(r"begins after step (\d+)")) == (0, first.said(r"saved step (\d+)"))
    assert job.status().outcome == pb.SUCCEEDED


def test_error_that_a_restart_cannot_cure(endpoints, client, tmp_path):
    agent = Agent("fatal", words(recipe("schedulers", "misconfigured", endpoints))[1:], folder=tmp_path, environment={})
    with agents(agent):
        assert (agent.wait(), client.rendezvous("misconfigured").status().round) == (78, 1)


@pytest.mark.parametrize("form", campaign(["variables"], ["flags", "variables"]))
def test_kubeflow(endpoints, client, tmp_path, form):
    write_stoppable_program(tmp_path)
    (tmp_path / "finish").touch()
    *flags, program = words(recipe("kubernetes", "--max-restarts 100 --rdzv-conf", endpoints).replace("$(JOB_NAME)", form))[1:]
    variables = {"PET_RDZV_BACKEND": "c10d", "PET_RDZV_ENDPOINT": "127.0.0.1:1"}  # as a PyTorchJob's elasticPolicy sets them
    if form == "variables":
        variables = {
            f"PET_{name[2:].upper().replace('-', '_')}": value for name, value in zip(flags[::2], flags[1::2], strict=True)
        }
        flags = []
    pod = Agent("pod", [*flags, program], folder=tmp_path, environment=OF_KUBEFLOW | variables)
    with agents(pod):
        assert (pod.wait(), len(pod.said("begins after step 0"))) == (0, 2)
    assert client.rendezvous(form).status().outcome == pb.SUCCEEDED
