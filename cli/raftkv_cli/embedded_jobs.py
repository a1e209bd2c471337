"""Connects to the members of the user's embedded and adopted jobs, which require a certificate from that user's secret."""

import atexit
import socket
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from raftkv.client import TLSConfig
from raftkv.client.transport.endpoint import ServerAddress

HTTP2_START = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
"""The preface and an empty SETTINGS frame (RFC 9113, 3.4)."""
FRAME_HEAD_BYTES = 4


def tls_for_job(addresses: Sequence[ServerAddress], secret_file: str, timeout_s: float) -> TLSConfig | None:
    """None unless the first of `addresses` to respond is such a member. Blocks. Raises ConfigError, OSError."""
    threads = ThreadPoolExecutor(len(addresses))
    probes = {threads.submit(_is_plain, each, timeout_s): each for each in addresses}
    first = next((each for each in as_completed(probes) if each.exception() is None), None)
    threads.shutdown(wait=False)
    if first is None or first.result():
        return None

    from raftkv.embed.key_folder import key_folder
    from raftkv.embed.secret import ANY_HOST, certificates_from, probe
    from raftkv.embed.user_secret import read_secret

    resources = ExitStack()
    atexit.register(resources.close)
    folder = resources.enter_context(key_folder(Path(tempfile.gettempdir())))
    tls = certificates_from(read_secret(Path(secret_file)), None, [], folder)
    return replace(tls, server_name=ANY_HOST) if probe(probes[first], tls, timeout_s) == "trusted" else None


def _is_plain(address: ServerAddress, timeout_s: float) -> bool:
    """A TLS handshake would leave a warning in the log of a plain cluster. Raises OSError."""
    with socket.create_connection((address.host, address.port), timeout_s) as connection:
        try:
            connection.sendall(HTTP2_START)
            return connection.recv(FRAME_HEAD_BYTES, socket.MSG_WAITALL).endswith(b"\4")
        except ConnectionError:
            return False
