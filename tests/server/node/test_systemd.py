"""Notifications for a systemd unit with Type=notify."""

import socket
import urllib.request
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.server.node import systemd
from raftkv.testing.ports import Ports
from tests.harness.preloaded import PreloadedProcess
from tests.harness.raftkv import RaftkvCluster


@pytest.fixture(params=["path", "abstract"])
def manager(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[str, socket.socket]]:
    """The value of $NOTIFY_SOCKET, and the socket of the service manager."""
    address = str(tmp_path / "notify") if request.param == "path" else f"@raftkv-{uuid.uuid4()}"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.bind(address.replace("@", "\0"))
        listener.settimeout(30)
        yield address, listener


def test_systemd_is_notified_of_start_and_stop(manager: tuple[str, socket.socket], tmp_path: Path) -> None:
    address, listener = manager
    with Ports() as ports:
        client, peer = (f"http://127.0.0.1:{ports.take()}" for _ in range(2))
        flags = [f"--data-dir={tmp_path / 'data'}", f"--listen-client-urls={client}", f"--listen-peer-urls={peer}"]
        environment = {"NOTIFY_SOCKET": address}
        node = PreloadedProcess("node", [*RaftkvCluster.program, *flags], log=tmp_path / "log", environment=environment)
        node.start()
        try:
            assert listener.recv(100) == b"READY=1"
            with urllib.request.urlopen(f"{client}/version", timeout=10) as response:
                assert response.status == 200
            assert node.terminate() == 0
            assert listener.recv(100) == b"STOPPING=1"
        finally:
            node.end()


def test_a_missing_service_manager_is_ignored(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "gone"))
    systemd.notify(systemd.READY)
