"""Debian's nginx in front of nodes. The Makefile unpacks it into the clients' environment."""

import shutil
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from raftkv.embed.process import Process
from raftkv.testing.ports import Ports
from tests.interop.etcd_clients.programs import CLIENTS

NGINX = shutil.which("nginx", path=CLIENTS / "debian" / "usr" / "sbin") or shutil.which("nginx")
TEMPORARY = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")


@contextmanager
def nginx(folder: Path, server: str, *, http: str = "", listen: str = "") -> Iterator[str]:
    """Runs one `server` block on a free port, and yields its endpoint. `http` has further directives, such as upstreams."""
    with Ports() as ports:
        port = ports.take()
        paths = " ".join(f"{name}_temp_path {folder}/{name};" for name in TEMPORARY)
        (folder / "nginx.conf").write_text(
            f"daemon off; master_process off; pid {folder}/nginx.pid; error_log stderr; events {{}}\n"
            f"http {{ access_log off; {paths} {http}\nserver {{ listen 127.0.0.1:{port} {listen}; {server} }} }}\n"
        )
        process = Process("nginx", [str(NGINX), "-c", str(folder / "nginx.conf")], log=folder / "nginx.log")
        process.start()
        try:
            while not _listens(port):
                process.ended_within(0.01)
                process.check_running()
            yield f"127.0.0.1:{port}"
        finally:
            process.end()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
