"""One of all workers on all machines runs the periodic work: uvicorn fastapi_app:app --workers 2"""
# ruff: noqa: INP001 (a program, not a package)

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI

from raftkv.client import Client, Leadership, Put
from raftkv.errors import RaftKVError

logging.basicConfig(level=logging.INFO)
log = logging.getLogger(__name__)


async def schedule(leadership: Leadership) -> None:
    """Runs on the leader, and is cancelled at the end of its term."""
    while True:
        try:
            written = await leadership.txn(success=[Put("example/report", "done")])
            log.info("wrote revision %d with token %s", written.header.revision, leadership.token.encode())
        except RaftKVError as error:
            log.warning("not written: %s", error)
        await asyncio.sleep(1)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    client = Client()
    app.state.config = client.live_config("example/config/", {"page_size": 20}, keep_last_good=True)
    app.state.elector = client.elector("example/scheduler", ttl=5, on_started_leading=schedule)
    async with client, app.state.config, app.state.elector:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/")
async def index() -> dict[str, bool | int]:
    return {"leader": app.state.elector.status.is_leader, "page_size": app.state.config.get_int("page_size")}
