"""A dial that is cancelled, as by its timeout, at each step of the TLS handshake."""

import asyncio
import ssl

from raftkv.client import Client, TLSConfig
from raftkv.client.transport.http2 import dial
from tests.harness.certificates import Authority


async def test_no_descriptor_is_closed_while_the_event_loop_still_uses_it(tmp_path):
    """The next socket of the process would get its number, and fail with "File descriptor is used by transport"."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(*Authority(tmp_path).issue("server"))
    context.set_alpn_protocols(["h2"])
    loop, accepted = asyncio.get_running_loop(), []
    async with await asyncio.start_server(lambda _, writer: accepted.append(writer), "127.0.0.1", 0, ssl=context) as server:
        endpoint = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        client = Client(endpoint, tls=TLSConfig(verify=False), dial_timeout=60, transport="builtin")
        steps = 0
        while not accepted:
            steps += 1
            dialling = loop.create_task(dial(client._endpoints[0], client._dial_options))
            for _ in range(steps):
                await asyncio.sleep(0)
            dialling.cancel()
            await asyncio.wait([dialling])
            assert not [each for each in loop._transports.values() if not each.is_closing() and each._sock.fileno() < 0], steps
        for writer in accepted:
            writer.transport.abort()
        while any(each._sock is not None for each in loop._transports.values()):  # noqa: ASYNC110
            await asyncio.sleep(0)
