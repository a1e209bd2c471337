"""A member connects to its peers although DNS is slower than its timeouts."""

import asyncio
import socket

import pytest
from structlog.testing import capture_logs

from raftkv.errors import PeerError
from raftkv.server.peer.address import Address
from raftkv.server.peer.dialling import Dialler, connect
from raftkv.server.peer.greeting import HELLO_TIMEOUT_S
from raftkv_chaos.sim.machine.loop import run


@pytest.mark.parametrize(("lookup_s", "logged"), [(0.1, []), (2 * HELLO_TIMEOUT_S, ["slow DNS lookup of a peer"])])
def test_the_first_address_that_accepts_is_used_however_long_the_lookup_takes(lookup_s, logged):
    async def getaddrinfo(host, port, **_):
        await asyncio.sleep(lookup_s)
        return [(socket.AF_INET6, 0, 0, "", ("::1", port, 0, 0)), (socket.AF_INET, 0, 0, "", ("127.0.0.1", port))]

    async def create_connection(make, host, port, **_):
        if host == "::1":
            raise ConnectionRefusedError
        return host, make()

    async def scenario():
        loop = asyncio.get_running_loop()
        loop.getaddrinfo, loop.create_connection = getaddrinfo, create_connection
        return await connect(Address.of("http://member.test:1"), None, asyncio.Protocol())

    with capture_logs() as lines:
        assert run(scenario()) == "127.0.0.1"
    assert [line["event"] for line in lines] == logged


async def test_a_failed_lookup_names_dns(monkeypatch):
    def getaddrinfo(*_):
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    with pytest.raises(PeerError, match="DNS lookup failed"):
        await Dialler(None).connect("http://member.test:1", asyncio.Protocol())
