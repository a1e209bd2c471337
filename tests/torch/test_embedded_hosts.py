"""torchrun with embed=true on six hosts, each a network namespace on one bridge."""

import re
import shutil
import signal
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.embed.leftovers import kill_all, processes_with, until
from tests.harness.namespaces import needs_namespaces
from tests.torch.hosts import PATIENCE_S, REQUEUE, Hosts, steps

WITH_MANIFESTS = Path(__file__).parents[1] / "frameworks" / "with_checkpoint.py"
pytestmark = [
    needs_namespaces,
    pytest.mark.exhaustive,
    pytest.mark.skipif(not shutil.which("ip"), reason="needs iproute2"),
    pytest.mark.timeout(1500),
]


@pytest.fixture
def hosts(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        stack.callback(kill_all, tmp_path)
        yield Hosts(tmp_path, stack)


def test_job_outlives_each_host_in_turn_and_resumes_on_three_others(hosts):
    options = {"conf": f"embed_checkpoint_list={hosts.folder}/list.json,", "RAFTKV_EMBED_SECRET": "sixteen letters!"}
    first, second = (1, 2, 3), (4, 5, 6)
    agents = {host: hosts.agent(host, first, **options) for host in first}
    hosts.saves(agents.values(), 3)
    for host in first:
        agents.pop(host).kill()
        kill_all(hosts.disk(host))
        hosts.saves(agents.values(), 2)
        if host != 2:
            shutil.rmtree(hosts.disk(host))
        agents[host] = hosts.agent(host, first, **options)
        hosts.saves(agents.values(), 3)
        assert min(steps(agents[host], "begins at")) > 0
    hosts.pause(agents.values())
    assert not processes_with(hosts.folder)
    (last,) = {steps(each, "saved")[-1] for each in agents.values()}
    requeued = [hosts.agent(host, second, nodes="3", **options) for host in second]
    hosts.saves(requeued, 3)
    assert [steps(each, "begins at") for each in requeued] == [[last]] * 3
    hosts.pause(requeued)
    assert not processes_with(hosts.folder)
    assert not [path for host in second for path in hosts.disk(host).iterdir()]


def test_two_jobs_share_hosts_and_one_starts_without_its_third_host(hosts):
    one = [hosts.agent(host, (1, 2, 3), job="one", nodes="3") for host in (1, 2, 3)]
    other = [hosts.agent(host, (1, 2, 3), job="other", port=29402) for host in (1, 2)]
    hosts.saves(one, 3)
    hosts.saves(other, 2)
    hosts.pause(one)
    other.append(hosts.agent(3, (1, 2, 3), job="other", port=29402))
    hosts.saves(other, 3)
    other.pop(0).kill()
    kill_all(hosts.disk(1))
    hosts.saves(other, 2)  # so the late member votes
    for each in other:
        each.kill()
    hosts.until(lambda: not processes_with(hosts.folder))


def test_requeue_on_another_host_resumes_from_the_manifests(hosts):
    options = {"nodes": "1", "program": WITH_MANIFESTS}
    (hosts.folder / "brake").touch()
    first = hosts.agent(1, [1], **options)
    hosts.until(lambda: first.check_running() or len(steps(first, "trained")) > 2)
    hosts.pause([first])
    assert not list(hosts.disk(1).iterdir())
    (hosts.folder / "brake").unlink()
    second = hosts.agent(4, [4], **options)
    assert second.wait_for_end(PATIENCE_S) == 0
    assert steps(first, "trained") + steps(second, "trained") == list(range(1, 151))
    assert not processes_with(hosts.folder)


def test_agents_that_have_lost_their_quorum_end_after_their_workers(hosts):
    program = hosts.folder / "waiting.py"
    program.write_text(
        "import os, time\n"
        "print(f\"world of {os.environ['WORLD_SIZE']}.\")\n"
        "while not os.path.exists('finish'): time.sleep(0.1)\n"
    )
    agents = {
        host: hosts.agent(host, (1, 2, 3), nodes="2:4", program=program, conf="write_timeout=0,") for host in (1, 2, 3, 4)
    }
    for host, size in ((1, 4), (2, 3)):
        hosts.until(lambda size=size: all(steps(each, "world of")[-1:] == [size] for each in agents.values()))
        agents.pop(host).send_signal(signal.SIGKILL)
        kill_all(hosts.disk(host))
    (hosts.folder / "finish").touch()
    assert [each.wait_for_end(PATIENCE_S) for each in agents.values()] == [REQUEUE] * 2
    assert all("the outcome of job job is unknown" in each.log.read_text() for each in agents.values())


OWN_PORT = """
import datetime, os, torch, torch.distributed as dist
if torch.__version__ < "2.14":  # these take any port for that of the agent, also under c10d
    del os.environ["TORCHELASTIC_USE_AGENT_STORE"]
place = {"rank": int(os.environ["RANK"]), "world_size": 2, "timeout": datetime.timedelta(seconds=int(os.environ["WAIT_S"]))}
dist.init_process_group("gloo", init_method=f"tcp://{os.environ['MASTER_ADDR']}:13555", **place)
dist.barrier()
"""


def test_timeout_at_a_port_of_the_script_names_the_option_that_cures_it(hosts):
    (program := hosts.folder / "own_port.py").write_text(OWN_PORT)

    def launch(job, conf, wait_s):
        both = [hosts.agent(host, [1], job=job, nodes="2", program=program, conf=conf, WAIT_S=wait_s) for host in (1, 2)]
        return [(each.wait_for_end(PATIENCE_S), each.log.read_text()) for each in both]

    for code, log in launch("local", "max_restarts=1,", "3"):
        assert (code, "add --rdzv-conf master_addr=rank0" in log, "first cause" in log) == (1, True, False), log
    assert [code for code, _ in launch("rank0", "master_addr=rank0,", "120")] == [0, 0]


def test_adoption_names_a_blocked_port_and_works_at_an_open_one(hosts):
    hosts.block(2, 29600)
    for port, line in ((29600, r"declined.*10\.0\.0\.1:29600 is unreachable"), (29601, "adopted this")):
        for each in [hosts.adopted(1, "0.0.0.0", f"port={port}"), hosts.adopted(2, "10.0.0.1", "1")]:
            assert each.wait_for_end(PATIENCE_S) == 0
            assert re.search(f'(?s){line}.*"total": 3', each.log.read_text())
            assert "ephemeral ports" not in each.log.read_text()


def test_three_hosts_with_separate_homes_all_learn_that_their_secrets_differ(hosts):
    agents = [hosts.agent(host, (1, 2, 3), XDG_CONFIG_HOME=str(hosts.folder / f"home{host}")) for host in (1, 2, 3)]
    until(lambda: all(re.search("another secret.*`scp -p 10.0.0.1:", each.log.read_text()) for each in agents), timeout_s=60)
