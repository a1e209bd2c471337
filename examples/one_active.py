"""A service with one active instance and others on standby: python examples/one_active.py NAME

Start three instances with different names. One works and the others wait. Kill it, and half a second later another one works.
That is `disconnect_grace`. It also replaces an instance whose connection broke and that still works, so the write is fenced.
RAFTKV_ENDPOINTS has the address of the cluster; the default is 127.0.0.1:2379.
"""
# ruff: noqa: INP001, T201 (a program, not a package, and it prints)

import asyncio
import sys

from raftkv.client import Client, Leadership, Put

client = Client()
name = sys.argv[1]


@client.leader_only("examples/active", value=name, ttl=2, disconnect_grace=0.5)
async def serve(leadership: Leadership) -> None:
    print(f"{name} is active, with token {leadership.token}", flush=True)
    while True:
        await leadership.txn(success=[Put("examples/served-by", name)])  # the work
        await asyncio.sleep(0.1)


asyncio.run(serve())
