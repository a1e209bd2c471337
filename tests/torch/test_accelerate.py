"""The recipe for accelerate in docs/training/launchers.md."""

import pytest

from raftkv.client import BlockingClient
from raftkv.pb import rendezvous as pb
from tests.campaigns import campaign
from tests.torch.agents import Agent, agents, wait_until
from tests.torch.recipes import recipe, words, write_stoppable_program

pytestmark = pytest.mark.frameworks

ACCELERATE = ("-m", "accelerate.commands.launch")


@pytest.mark.parametrize("preload", campaign([True], [False, True]))
def test_two_machines_save_on_sigterm_and_the_job_stays_open(endpoints, tmp_path, preload):
    write_stoppable_program(tmp_path)
    script = tmp_path / "train.py"
    script.write_text(
        f"import os\nprint('preloader', 'RAFTKV_PRELOADED' in os.environ, os.environ['RANK'])\n{script.read_text()}"
    )
    export, _, command = recipe("launchers", "accelerate launch", endpoints).replace("$RUN", tmp_path.name).partition("\n")
    variables = dict(word.split("=") for word in words(export)[1:])
    command = command.replace("--num_processes 16", "--num_processes 2")
    if preload:
        command = command.replace("--rdzv_conf ", "--rdzv_conf preload=torch,")
    second = command.replace("--machine_rank 0", "--machine_rank 1").replace("slot=1", "slot=2")
    commands = [words(each)[2:] for each in (second, command)]  # without slots, the earlier process would get rank 0
    made = [
        Agent(str(rank), each, folder=tmp_path, environment=variables, launcher=ACCELERATE)
        for rank, each in enumerate(commands)
    ]
    with agents(*made), BlockingClient(endpoints, timeout=20) as client:
        job = client.rendezvous(tmp_path.name)
        wait_until(lambda: job.status().stoppable and all(each.said("begins") for each in made), made[0])
        for each in made:
            each.process.terminate()
        for each in made:
            each.wait()
        assert [each.said(r"saved step (\d+)") for each in made] == [[str(job.latest().step)]] * 2
        assert [each.said(r"preloader (True|False)") for each in made] == [[str(preload)]] * 2
        assert [each.said(r"preloader \w+ (\d)") for each in made] == [["1"], ["0"]]
        assert job.status().phase != pb.CLOSED
