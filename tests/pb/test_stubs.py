"""Clients that are generated from the .proto files: the stubs for grpcio, and one in C++."""

import importlib
import os
import shutil
import subprocess
import sys
from pathlib import Path

import aetcd
import grpc
import pytest

from raftkv.pb import get_include, rpc, rpc_grpc
from tests.harness.raftkv import RaftkvCluster
from tests.interop.etcd_clients.programs import PYTHON

ROOT = Path(__file__).parents[2]
PROTOS = list(Path(get_include()).rglob("*.proto"))
BESIDE_ETCD3 = """
import sys, etcd3, grpc
from raftkv.pb import rendezvous_grpc, update, update_grpc

other = etcd3.client(*sys.argv[1].split(":"))
other.put("etcd3", "40")
change = update.Change(kind=update.Change.ADD, key=b"etcd3", amount=2)
update_grpc.UpdatesStub(other.channel).Update(update.UpdateRequest(changes=[change]))
assert other.get("etcd3")[0] == b"42"
"""


@pytest.fixture(scope="module")
def endpoint(tmp_path_factory):
    with RaftkvCluster(tmp_path_factory.mktemp("cluster")) as cluster:
        yield cluster.endpoints[0]


async def test_every_method_has_a_blocking_and_an_asyncio_stub(endpoint):
    files = [importlib.import_module(f"raftkv.pb.{path.stem}") for path in PROTOS]
    services = [(file.__name__, service) for file in files for service in file.DESCRIPTOR.services_by_name.values()]
    assert len(services) > 10
    async with grpc.aio.insecure_channel(endpoint) as asynchronous:
        with grpc.insecure_channel(endpoint) as blocking:
            for module, service in services:
                for suffix, channel in (("Stub", blocking), ("AsyncStub", asynchronous)):
                    stub = getattr(importlib.import_module(f"{module}_grpc"), service.name + suffix)(channel)
                    for method in service.methods:
                        kind = "".join(
                            "Stream" if many else "Unary" for many in (method.client_streaming, method.server_streaming)
                        )
                        assert kind in type(getattr(stub, method.name)).__name__


async def test_an_asyncio_stub_watches_what_aetcd_writes(endpoint):
    host, port = endpoint.split(":")
    async with aetcd.Client(host, int(port)) as other, grpc.aio.insecure_channel(endpoint) as channel:
        watch = rpc_grpc.WatchAsyncStub(channel).Watch()
        await watch.write(rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=b"aetcd")))
        assert (await watch.read()).created
        await other.put(b"aetcd", b"v")
        assert (await watch.read()).events[0].kv.value == b"v"


@pytest.mark.slow
def test_a_blocking_stub_shares_the_channel_of_etcd3(endpoint):
    environment = os.environ | {
        "PROTOCOL_BUFFERS_PYTHON_IMPLEMENTATION": "python",
        "PYTHONPATH": str(ROOT),
    }  # as etcd3 needs it
    subprocess.run([PYTHON, "-c", BESIDE_ETCD3, endpoint], env=environment, check=True)


@pytest.mark.exhaustive  # compiles for half a minute
@pytest.mark.skipif(not shutil.which("grpc_cpp_plugin"), reason="needs the packages that examples/cpp/build.sh names")
@pytest.mark.timeout(600)
def test_a_generated_client_in_cpp(endpoint, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    subprocess.run([ROOT / "examples/cpp/build.sh"], cwd=tmp_path, check=True)
    assert [subprocess.check_output([tmp_path / "add", endpoint, "cpp"]) for _ in range(2)] == [b"1\n", b"2\n"]
