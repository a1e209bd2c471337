"""A container may be stopped while its program still waits for the cluster."""

import asyncio
import signal
import sys
from textwrap import dedent

import pytest

from tests.campaigns import campaign
from tests.harness.namespaces import AS_PROCESS_1, needs_namespaces, terminated

pytestmark = pytest.mark.slow


@needs_namespaces
@pytest.mark.parametrize("waiting", ["elector('a')", *campaign([], ["lease(10)"])])
async def test_process_1_ends_at_sigterm_before_the_cluster_has_responded(waiting):
    program = f"""
        import asyncio, sys
        from raftkv.client import Client

        async def main():
            async with Client(sys.argv[1], timeout=600).{waiting}:
                await asyncio.sleep(600)

        asyncio.run(main())
    """
    connections = asyncio.Queue()
    async with await asyncio.start_server(lambda _, writer: connections.put_nowait(writer), "127.0.0.1", 0) as silent:
        endpoint = f"127.0.0.1:{silent.sockets[0].getsockname()[1]}"
        container = await asyncio.create_subprocess_exec(*AS_PROCESS_1, sys.executable, "-c", dedent(program), endpoint)
        try:
            connections.put_nowait(await connections.get())
            assert await terminated(container) == 128 + signal.SIGTERM
        finally:
            if container.returncode is None:
                container.kill()
            await container.wait()
            while not connections.empty():
                connections.get_nowait().close()
