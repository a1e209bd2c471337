"""A node on 0.0.0.0 also serves IPv6, as etcd does."""

import errno
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from raftkv._cluster.config import parse_url
from raftkv.errors import ConfigError
from raftkv.server.node.addresses import listening_urls
from tests.campaigns import campaign

ISOLATED = ["unshare", "--user", "--map-root-user", "--net"]
PROGRAM = """
import fcntl, socket, struct, sys
from pathlib import Path
from raftkv.client import BlockingClient
from raftkv.embed.process import Process

folder, *hosts = sys.argv[1:]
if "::1" not in hosts:
    Path("/proc/sys/net/ipv6/conf/all/disable_ipv6").write_text("1")
fcntl.ioctl(socket.socket(), 0x8914, struct.pack("16sH14x", b"lo", 1))  # SIOCSIFFLAGS: up
urls = ["--listen-client-urls=http://0.0.0.0:2379", "--listen-peer-urls=http://0.0.0.0:2380"]
node = Process("node", [sys.executable, "-m", "raftkv_cli.main", "serve", f"--data-dir={folder}/data", *urls], log=Path(folder, "log"))
node.start()
try:
    with BlockingClient("127.0.0.1:2379", timeout=50, wait_for_ready=True) as client:
        client.put("key", "value")
    for host in hosts:
        socket.create_connection((host, 2380)).close()
        with BlockingClient(f"[{host}]:2379" if ":" in host else f"{host}:2379", timeout=50) as client:
            print(host, client.get("key").value.decode())
finally:
    node.end()
"""


@pytest.mark.parametrize(
    "hosts",
    [pytest.param(("127.0.0.1", "::1"), id="both"), *campaign([], [pytest.param(("127.0.0.1",), id="IPv6 is disabled")])],
)
def test_both_ports_serve_each_protocol_of_the_machine(tmp_path, hosts):
    if not Path("/proc/net/if_inet6").exists() or subprocess.run([*ISOLATED, "true"], check=False).returncode:
        pytest.skip("this machine lacks network namespaces or IPv6")
    done = subprocess.run(
        [*ISOLATED, sys.executable, "-c", PROGRAM, tmp_path, *hosts], capture_output=True, text=True, check=False
    )
    if "Read-only file system" in done.stderr:
        pytest.skip("this machine lacks a writable /proc/sys")
    assert done.stdout.splitlines() == [f"{host} value" for host in hosts], done.stderr


def test_kernel_without_ipv6_listens_on_ipv4_only(monkeypatch):
    def unsupported(family):
        raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")

    monkeypatch.setattr(socket, "socket", unsupported)
    assert [url.host for url in listening_urls("http://0.0.0.0:2379", "flag")] == ["0.0.0.0"]


@pytest.mark.parametrize(
    ("url", "advice"),
    [
        ("http://fd00::1:2379", "http://[fd00::1]:2379"),
        ("https://::1:12379/", "https://[::1]:12379"),
        ("http://:::2380", "http://[::]:2380"),
        ("http://fd00::7", "http://[fd00::1]:2379"),
    ],
)
def test_error_for_an_address_without_brackets_shows_them(url, advice):
    with pytest.raises(ConfigError, match="stands in brackets") as raised:
        parse_url(url, "listen-client-urls")
    assert str(raised.value).endswith(advice)
