"""Launches that fail or hang in ways that people report, on hosts that are network namespaces. The log of a node names the cause."""

import os
import re
import shutil
import subprocess
import sys
from contextlib import ExitStack

import pytest

from raftkv.embed.process import Process
from tests.embed.leftovers import kill_all
from tests.harness.namespaces import needs_namespaces
from tests.torch.hosts import Hosts, _inside, _shell

pytestmark = [
    needs_namespaces,
    pytest.mark.exhaustive,
    pytest.mark.skipif(not shutil.which("ip"), reason="needs iproute2"),
    pytest.mark.timeout(600),
]
SERVER = 6
CLUSTER = f"10.0.0.{SERVER}:2379"
SCRIPT = """import os, signal, torch, torch.distributed as dist
dist.init_process_group("gloo")
rank = dist.get_rank()
{}
dist.barrier()
"""
IDLE = "import signal, socket; listener = socket.create_server((socket.gethostname(), 0)); signal.pause()"


class Site(Hosts):
    """Each host has a name and an /etc/hosts of its own."""

    def start(self, host, *arguments, own_address=None):
        names = self.folder / f"hosts{host}"
        names.write_text(f"127.0.0.1 localhost\n{own_address or f'10.0.0.{host}'} gpu{host}\n")
        prepare = f'hostname gpu{host} && mount --bind {names} /etc/hosts && exec "$@"'
        command = [*_inside(self._pids[host]), "unshare", "--uts", "--mount", "sh", "-c", prepare, "sh", sys.executable, "-m"]
        process = Process(f"gpu{host}", [*command, *arguments], log=self.folder / f"{host}.log")
        process.start()
        self._stack.callback(process.end)
        self._agents.append(process)
        return process

    def launch(self, hosts, work="", *, script=None, nodes=2, endpoint=CLUSTER, job="job", conf="", own_address=None):
        program = self.folder / "train.py"
        program.write_text(script or SCRIPT.format(work))
        flags = [
            f"--nnodes={nodes}",
            "--rdzv-backend=raftkv",
            f"--rdzv-id={job}",
            f"--rdzv-endpoint={endpoint}",
            f"--rdzv-conf={conf}",
        ]
        return [self.start(host, "torch.distributed.run", *flags, program, own_address=own_address) for host in hosts]

    def drop_packets(self, host, *others):
        for other in others:
            _shell(self._pids[host], f"ip neighbour replace 10.0.0.{other} lladdr 02:00:00:00:00:99 dev eth0")

    def expect(self, agents, pattern):
        self.until(lambda: all(re.search(f"raftkv: .*{pattern}", each.log.read_text()) for each in agents))

    def raftkv(self, *arguments):
        command = [*_inside(self._pids[SERVER]), sys.executable, "-m", "raftkv_cli", "--endpoints", CLUSTER, *arguments]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout


@pytest.fixture
def site(tmp_path):
    os.environ.pop("GLOO_SOCKET_IFNAME", None)
    with ExitStack() as stack:
        site = Site(tmp_path, stack)
        urls = [f"--{kind}-client-urls=http://{CLUSTER}" for kind in ("listen", "advertise")]
        site.start(SERVER, "raftkv_cli", "serve", f"--data-dir={tmp_path}/data", *urls)
        yield site


@pytest.mark.parametrize(
    ("endpoint", "cause"),
    [("10.0.0.5:2379", "no connection within"), ("head:2379", "does not resolve"), ("10.0.0.6:29500", "(?i:refused)")],
)
def test_endpoint_that_fails(site, endpoint, cause):
    site.drop_packets(1, 5)
    site.expect(site.launch([1], endpoint=endpoint), f"{endpoint}.*{cause}")


def test_node_that_never_comes(site):
    site.expect(site.launch([1]), r"1 of 2 needed are there \(gpu1")


def test_nodes_with_different_ids(site):
    site.expect(site.launch([1], job="one") + site.launch([2], job="two"), "the same script also waits")


def test_each_node_at_its_own_localhost(site):
    agents = [
        site.launch([host], endpoint="localhost:29400", conf=f"embed=true,embed_dir={site.disk(host)}")[0] for host in (1, 2)
    ]
    try:
        site.expect(agents, "localhost:29400 is a loopback address")
    finally:
        kill_all(site.folder)


@pytest.mark.parametrize("address", ["127.0.1.1", "127.0.0.1"])
def test_host_name_that_resolves_to_loopback(site, address):
    agents = site.launch([1, 2], own_address=address)
    site.expect(agents, "resolves to a loopback address.*eth0.*GLOO_SOCKET_IFNAME")


@pytest.mark.parametrize(
    ("work", "cause"),
    [
        ("rank == 1 and os.kill(os.getpid(), 9)", "rank 1 on gpu2, SIGKILL"),
        ("rank == 0 and open('data.json'); dist.monitored_barrier()", "rank 0 on gpu1.*FileNotFoundError.*train.py:4"),
        ("import not_installed", "ModuleNotFoundError.*train.py:4"),
    ],
)
def test_worker_that_fails(site, work, cause):
    site.expect(site.launch([1, 2], work), f"first cause: .*{cause}")


@pytest.mark.parametrize(
    ("work", "calls"),
    [
        ("for _ in range(2 + rank): dist.all_reduce(torch.ones(1))", ["in all_reduce", "in barrier"]),
        ("def log_in(): signal.pause()\nrank == 0 and log_in()", [r"\Arank 0 on gpu1.*\n.*\n.*in log_in", "in barrier"]),
        ("def save(): dist.broadcast(torch.ones(1), 1)\nrank == 0 and save()", ["in save", "in barrier"]),
    ],
)
def test_workers_that_hang(site, work, calls):
    agents = site.launch([1, 2], f"print('started'); dist.barrier()\n{work}")
    site.until(lambda: all("started" in each.log.read_text() for each in agents))
    site.until(lambda: (stacks := site.raftkv("job", "stacks", "job")) and all(re.search(call, stacks) for call in calls))


def test_firewall_between_the_nodes(site):
    site.drop_packets(1, 2)
    site.expect(site.launch([1, 2]), r"cannot connect to gpu.* at 10.0.0.\d:\d+: no response")
    assert "cannot connect to" in site.raftkv("job", "show", "job")


@pytest.mark.parametrize("conf", ["", "health_check=network,write_timeout=0"])
def test_one_bad_node_is_named_and_only_the_health_check_excludes_it(site, conf):
    site.drop_packets(2, 1, 3)
    first, bad, third = site.launch([1, 2, 3], script=IDLE, nodes="2:3", conf=conf)
    site.expect([first, bad, third], "the links of gpu2.* fail with 2 nodes that reach each other")
    if conf:
        site.expect([first, third], "round 1 has ended: gpu2.* is excluded: network")
    assert ("Excluded" in site.raftkv("job", "show", "job")) == bool(conf)


def test_healthy_job_on_hosts_whose_names_resolve_to_loopback_gets_no_warning(site):
    agents = site.launch([1, 2], script="pass", own_address="127.0.1.1")
    site.until(lambda: not any(each.running for each in agents))
    assert "succeeded" in site.raftkv("job", "show", "job")
    assert not any(re.search("raftkv: (?!job job: waiting)", each.log.read_text()) for each in agents)


def test_healthy_job_whose_script_chooses_the_open_network_gets_no_warning(site):
    wait = f"while not os.path.exists('{site.folder}/seen'): time.sleep(0.05)\n"
    script = f"import os, time\n{wait}os.environ['GLOO_SOCKET_IFNAME'] = 'eth0'\n" + SCRIPT.format("signal.pause()")
    agents = []
    for host in (1, 2):
        _shell(site._pids[host], f"ip address add 10.9.0.{host}/32 dev lo")
        agents += site.launch([host], script=script, own_address=f"10.9.0.{host}")
    site.until(lambda: "cannot connect to" in site.raftkv("job", "show", "job"))
    (site.folder / "seen").touch()
    site.until(lambda: "cannot connect to" not in site.raftkv("job", "show", "job"))
    assert not any("cannot connect" in each.log.read_text() for each in agents)
