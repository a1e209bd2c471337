"""The Slurm example, with substitutes for Slurm's programs that run everything on this machine.

tests/frameworks/test_slurm.py runs it on a real Slurm.
"""

import os
import subprocess
import sys
import sysconfig
from itertools import pairwise
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from raftkv.pb.rendezvous import FAILED, JobSettings
from raftkv.testing.ports import Ports
from tests.embed.leftovers import processes_with, until
from tests.harness.raftkv import RaftkvCluster

SCRIPT = Path(__file__).parents[3] / "deploy" / "slurm" / "training.sbatch"
SCONTROL = """#!/bin/sh
if [ "$2" = node ]; then echo NodeHostName=127.0.0.1; else echo "$3"; fi
"""
SRUN = """#!/bin/bash
while [[ $1 == --* ]]; do shift; done
exec "$@"
"""
TORCHRUN = f"""#!/bin/bash
# A node without torch. It gets the script's options as variables.
while [[ $1 != --rdzv-conf ]]; do shift; done
for option in ${{2//,/ }}; do name=${{option%%=*}}; export "RAFTKV_${{name^^}}=${{option#*=}}"; done
printf 'join\\nannounce 7\\n' | {sys.executable} {Path(__file__).parents[2] / "embed" / "node.py"} 1 node
"""


def sbatch(tmp_path, node, *options, torchrun=TORCHRUN, **variables):
    for name, text in (("scontrol", SCONTROL), ("srun", SRUN), ("torchrun", torchrun)):
        program = tmp_path / name
        program.write_text(text)
        program.chmod(0o755)
    with Ports() as ports:
        environment = {
            **os.environ,
            "PATH": f"{tmp_path}{os.pathsep}{sysconfig.get_path('scripts')}{os.pathsep}{os.environ['PATH']}",
            "SLURM_JOB_ID": "42",
            "SLURM_NNODES": "1",
            "SLURM_JOB_NODELIST": node,
            "RAFTKV_CLIENT_PORT": str(ports.take()),
            "RAFTKV_PEER_PORT": str(ports.take()),
            "RAFTKV_SCRATCH": str(tmp_path / "scratch"),
            **variables,
        }
        return subprocess.run(
            ["bash", str(SCRIPT), *options, "train.py"],
            env=environment,
            cwd=tmp_path,
            capture_output=True,
            text=True,
            check=False,
            timeout=200,
        )


def test_a_job_finds_the_state_of_its_last_allocation_on_other_nodes(tmp_path):
    for node, output in (("n1", "[]"), ("n2", "[(7, '/7')]")):
        done = sbatch(tmp_path, node)
        assert (done.returncode, done.stdout.partition("\n")[0]) == (0, output), done.stderr
        assert not list((tmp_path / "scratch").iterdir())


def test_a_job_whose_cluster_does_not_start_ends(tmp_path):
    with Ports() as ports:
        done = sbatch(tmp_path, "n1", TRAINING_START_TIMEOUT="0", TRAINING_ENDPOINTS=f"127.0.0.1:{ports.take()}")
    assert done.returncode == 1
    assert "no raftkv cluster at" in done.stderr


@pytest.mark.parametrize("variables", [{"TRAINING_RUN": "lr=1,bs=2"}, {"TRAINING_SNAPSHOT": "/missing/list"}])
def test_a_job_that_cannot_record_its_outcome_does_not_start(tmp_path, variables):
    refused = sbatch(tmp_path, "n1", torchrun="#!/bin/sh\necho ran\n", **variables)
    assert (refused.returncode, refused.stdout, "set TRAINING_SNAPSHOT" in refused.stderr) == (1, "", True)
    variables = variables | {"TRAINING_SNAPSHOT": str(tmp_path / "list")}
    assert sbatch(tmp_path, "n1", torchrun="#!/bin/sh\necho ran\n", **variables).stdout == "ran\n"


def test_a_job_whose_list_of_checkpoints_is_damaged_does_not_start_from_nothing(tmp_path):
    (tmp_path / "raftkv-42.snapshot").write_text("damaged")
    done = sbatch(tmp_path, "n1")
    assert (done.returncode, done.stdout) == (1, "")
    assert "raftkv-42.snapshot is not a list of checkpoints" in done.stderr
    until(lambda: not processes_with(tmp_path), timeout_s=30)


@pytest.mark.parametrize("flag", ["--rdzv-conf join_timeout=9", "--rdzv_conf=join_timeout=9"])
def test_own_options_of_the_rendezvous_do_not_turn_the_members_off(tmp_path, flag):
    done = sbatch(tmp_path, "n1", *flag.split(), torchrun='#!/bin/sh\nprintf "%s\\n" "$@"\n')
    words = done.stdout.replace("--rdzv_conf=", "--rdzv-conf\n").splitlines()
    last = [value for name, value in pairwise(words) if name == "--rdzv-conf"][-1]  # torchrun ignores the others
    assert ",embed=true," in last
    assert last.endswith(",join_timeout=9")
    assert words[-1] == "train.py"


@pytest.mark.parametrize(("nodes", "limit"), [("1", 0), ("2", 2)])
def test_a_job_of_one_node_does_not_stand_still_for_a_cool_down(tmp_path, nodes, limit):
    done = sbatch(tmp_path, "n1", torchrun='#!/bin/sh\necho "$@"\n', SLURM_NNODES=nodes)
    assert f",max_node_failures={limit}," in done.stdout


def test_a_paused_job_whose_launcher_cannot_start_fails_instead_of_being_requeued_for_ever(tmp_path):
    with RaftkvCluster(tmp_path / "cluster") as cluster, BlockingClient(cluster.endpoints, timeout=30) as client:
        job = client.rendezvous("42")
        with job.participant("n1", JobSettings(min_nodes=1, max_nodes=1)) as node:
            node.next_round()
        job.close("to pause it", outcome=FAILED)
        job.reopen()
        assert job.status().paused
        done = sbatch(tmp_path, "n1", torchrun="#!/bin/sh\nexit 2\n", TRAINING_ENDPOINTS=cluster.endpoints[0])
    assert done.returncode == 2, done.stderr


@pytest.mark.parametrize("has_taken_part", [False, True])
def test_a_success_counts_beside_exit_code_1_only_if_an_agent_of_this_submission_had_a_part_in_it(tmp_path, has_taken_part):
    torchrun = (
        f"#!{sys.executable}\nimport os, re, sys\nfrom raftkv.client import BlockingClient\n"
        "BlockingClient(os.environ['RAFTKV_ENDPOINTS']).rendezvous('42').close(outcome='SUCCEEDED')\n"
        f"if {has_taken_part}: print('succeeded', file=open(re.search('outcome_file=([^, ]*)', ' '.join(sys.argv))[1], 'w'))\n"
        "raise SystemExit(1)"
    )
    with RaftkvCluster(tmp_path / "cluster") as cluster, BlockingClient(cluster.endpoints, timeout=30) as client:
        with client.rendezvous("42").participant("n1", JobSettings(min_nodes=1, max_nodes=1)) as node:
            node.next_round()
        done = sbatch(tmp_path, "n1", torchrun=torchrun, TRAINING_ENDPOINTS=cluster.endpoints[0])
    assert done.returncode == (0 if has_taken_part else 1), done.stderr


def test_a_fatal_exit_code_is_that_of_the_script_although_another_node_has_exited_with_the_requeue_code(tmp_path):
    torchrun = '#!/bin/bash\n[[ $* =~ outcome_file=([^,]*) ]] && echo "failed 2" >"${BASH_REMATCH[1]}"\nexit 75\n'
    assert sbatch(tmp_path, "n1", torchrun=torchrun).returncode == 2
