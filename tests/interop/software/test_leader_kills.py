"""Dynamo's runtime and Mooncake run unchanged through a kill of the leader, with the settings of docs/operations/software.md.

Both listen on all interfaces, so `make test-software` runs these tests in a network namespace that has only loopback. All ports are free there.
"""

import os
import shlex
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftkv.client import BlockingClient
from tests.harness.raftkv import RaftkvCluster
from tests.project.docs.pages import blocks, examples, page_named
from tests.project.docs.shell import Shell

pytestmark = pytest.mark.timeout(300)

SOFTWARE = Path(os.environ["RAFTKV_SOFTWARE"])
BLOCKS = blocks(page_named("software"))
PORTS_OF_THE_PAGE = (2379, 22379, 32379)


@pytest.fixture
def cluster(start_cluster):
    _heading, *routes = Path("/proc/net/route").read_text().splitlines()
    assert not routes, "these tests need a network of their own: run `make test-software`"
    return start_cluster(RaftkvCluster, size=3)


def with_endpoints_of(cluster, text):
    for port, endpoint in zip(PORTS_OF_THE_PAGE, cluster.endpoints, strict=True):
        text = text.replace(f"127.0.0.1:{port}", endpoint)
    return text


def test_a_dynamo_worker_outlives_the_leader_and_is_removed_when_it_dies(cluster, shell_path, tmp_path):
    programs = [block.text for block in BLOCKS if block.language == "python"]
    for name, text in zip(("worker.py", "ask.py"), programs, strict=True):
        (tmp_path / name).write_text(text)
    before, (_kill, wait, ask) = (list(examples(block.text)) for block in BLOCKS if block.language == "console")
    variables = {"PATH": f"{SOFTWARE}/bin:{shell_path}", "RAFTKV_ENDPOINTS": ",".join(cluster.endpoints)}
    variables |= {"DYN_TCP_RPC_HOST": "127.0.0.1", "DYN_TCP_RESPONSE_STREAM_HOST": "lo"}
    with Shell(tmp_path, os.environ | variables) as shell, BlockingClient(cluster.endpoints) as client:

        def workers():
            return [(each.key, each.create_revision) for each in client.range("v1/instances/", prefix=True).kvs]

        for example in before:
            shell.type(with_endpoints_of(cluster, example.command), example.output)
        registered = workers()
        leader = cluster.leader()
        leader.kill()
        shell.type(wait.command)  # longer than the lease, with the member still down
        assert workers() == registered != []
        leader.start()
        cluster.wait_ready()
        shell.type(ask.command, ask.output)
        shell.type("kill -9 $!")
        cluster.wait_until(lambda: not workers(), "the dead worker is removed")


def test_mooncake_keeps_its_objects_when_its_master_and_the_leader_die_together(cluster, tmp_path):
    (text,) = (block.text for block in BLOCKS if block.text.startswith("mooncake_master"))
    program, *flags = shlex.split(with_endpoints_of(cluster, text).replace("\\\n", " "))
    keys = [f"object-{number}" for number in range(100)]
    with ExitStack() as stack, BlockingClient(cluster.endpoints) as client:

        def start(name, *command, **pipes):
            log = stack.enter_context((tmp_path / f"{name}.log").open("w"))
            process = stack.enter_context(subprocess.Popen(command, stderr=log, text=True, **pipes))
            stack.callback(process.kill)
            return process

        def start_master(port):
            own = (f"--rpc_port={port}", f"--metrics_port={port + 1}", "--metrics_host=127.0.0.1")
            return start(port, SOFTWARE / "bin" / program, *flags, *own)

        def leads(port):
            return any(each.value == b"127.0.0.1:%d" % port for each in client.range("mooncake-store/", prefix=True).kvs)

        def succeeds(action, key):
            store.stdin.write(f"{action} {key}\n")
            store.stdin.flush()
            return next(line for line in store.stdout if line.startswith("result: ")) == "result: True\n"

        first = start_master(7001)
        cluster.wait_until(lambda: leads(7001), "the first master leads")
        start_master(7003)
        command = (
            SOFTWARE / "bin/python",
            Path(__file__).with_name("with_mooncake.py"),
            "etcd://" + ";".join(cluster.endpoints),
        )
        store = start("client", *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert all(succeeds("put", key) for key in keys)
        cluster.wait_until(lambda: all(succeeds("get", key) for key in keys), "the objects are complete")

        cluster.leader().kill()
        first.kill()

        cluster.wait_until(lambda: leads(7003), "the second master leads")
        cluster.wait_until(lambda: succeeds("put", "later"), "the client reaches the second master")
        assert [key for key in [*keys, "later"] if not succeeds("get", key)] == []
