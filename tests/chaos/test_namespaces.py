"""Nodes in network namespaces: packets reach their destination, faults apply per direction, and nothing remains after the end."""

import asyncio
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random

import pytest
from click.testing import CliRunner

from raftkv_chaos.live import namespaces
from raftkv_chaos.live.command import run
from raftkv_chaos.live.namespaces import Namespaces, why_unavailable
from raftkv_chaos.live.network import CLIENTS
from raftkv_chaos.live.wire import LinkFaults

ECHO = """
import socket, sys
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as own:
    own.bind((sys.argv[1], 2379))
    print(flush=True)
    while True:
        data, sender = own.recvfrom(100)
        own.sendto(data, sender)
"""
SILENCE_S = 0.15
TIMEOUT_S = 20.0
HOME = Path("/proc/thread-self/ns/net")


@contextmanager
def echoing(switch: Namespaces, node: str) -> Iterator[str]:
    """A node that returns each packet to its sender."""
    host = switch.add_node(node).host
    command = [*switch.command(node), sys.executable, "-c", ECHO, host]
    with subprocess.Popen(command, stdout=subprocess.PIPE, close_fds=False) as process:
        assert process.stdout is not None
        process.stdout.readline()
        try:
            yield host
        finally:
            process.kill()


async def comes_back(host: str, data: bytes, times: int = 1) -> bool:
    """Returns whether a packet comes back `times` times. For 0 it waits only for a short time."""
    loop = asyncio.get_running_loop()
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as own:
        own.setblocking(False)
        await loop.sock_sendto(own, data, (host, 2379))
        try:
            async with asyncio.timeout(TIMEOUT_S if times else SILENCE_S):
                for _ in range(max(times, 1)):
                    assert await loop.sock_recv(own, 100) == data
        except TimeoutError:
            return times == 0
    return times > 0


async def try_each_direction(switch: Namespaces) -> None:
    with ExitStack() as nodes:
        hosts = {name: nodes.enter_context(echoing(switch, name)) for name in ("n1", "n2")}
        async with asyncio.TaskGroup() as tasks:
            for name in hosts:
                await switch.forward(name, peer=(0, 0), client=(0, 0), tasks=tasks)
        assert await comes_back(hosts["n1"], b"clear")
        for source, target in ((CLIENTS, "n1"), ("n1", CLIENTS)):
            switch.set_faults(source, target, LinkFaults(blocked=True))
            assert await comes_back(hosts["n1"], b"into silence", times=0)
            assert await comes_back(hosts["n2"], b"elsewhere")
            switch.clear([(source, target)])
        switch.set_faults(CLIENTS, "n1", LinkFaults(duplication=1.0, delay_s=0.01))
        assert await comes_back(hosts["n1"], b"twice", times=2)
        switch.set_faults(CLIENTS, "n1", LinkFaults(loss=1.0))
        assert await comes_back(hosts["n1"], b"lost", times=0)
        switch.clear_all()
        assert await comes_back(hosts["n1"], b"clear again")


def test_packet_faults_apply_to_one_direction_and_stop_cleans_up() -> None:
    if reason := why_unavailable():
        pytest.skip(reason if "not installed" in reason else f"this machine lacks network namespaces: {reason}")
    home, open_files = HOME.readlink(), len(list(Path("/proc/self/fd").iterdir()))
    switch = Namespaces(Random(1))
    try:
        assert HOME.readlink() != home
        asyncio.run(try_each_direction(switch))
    finally:
        switch.stop()
    assert HOME.readlink() == home
    assert len(list(Path("/proc/self/fd").iterdir())) <= open_files  # one of an earlier test may have closed meanwhile


def test_missing_permission_for_namespaces_is_explained(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(namespaces, "DEVICE", tmp_path / "tun")
    assert why_unavailable()
    refused = CliRunner().invoke(run, ["--network", "namespaces", "--folder", str(tmp_path / "run")])
    assert refused.exit_code == 2
    assert why_unavailable() in refused.output
