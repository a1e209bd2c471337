"""A link that closes while a client connects."""

import asyncio
import socket

from raftkv.client.loop_thread import run_on_loop
from raftkv.testing import link as links


def test_a_connection_that_arrives_as_the_link_closes_is_closed(monkeypatch):
    async def connect_during(closing):
        client.connect(("127.0.0.1", int(link.endpoints[0].rpartition(":")[2])))
        await asyncio.sleep(0)
        await asyncio.sleep(0)  # the loop has accepted the socket, and has made no transport for it yet
        await closing

    link = links.Link(["127.0.0.1:1"])
    monkeypatch.setattr(links, "run_on_loop", lambda closing: run_on_loop(connect_during(closing)))
    with socket.socket() as client:
        client.settimeout(10)
        link.close()
        assert client.recv(1) == b""
