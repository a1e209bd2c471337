"""A web application whose instances share a counter and a lock: fastapi dev examples/web_app.py

    curl -X POST localhost:8000/visits
    curl -X POST localhost:8000/reports

`pip install "fastapi[standard]"` installs the command `fastapi`.
"""
# ruff: noqa: INP001 (a program, not a package)

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI, HTTPException

from raftkv.client import Client


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with Client() as client:
        app.state.client = client
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/visits")
async def visit() -> int:
    """Counts the visits of all instances."""
    client: Client = app.state.client
    return await client.counter("examples/visits").add()


@app.post("/reports")
async def build_report() -> str:
    """Builds a report. Only one is built at a time, whichever instance gets the request."""
    client: Client = app.state.client
    try:
        async with client.lock("examples/report", timeout=5):
            await asyncio.sleep(0.1)  # the work
            return f"{await client.counter('examples/visits').get()} visits"
    except TimeoutError:
        raise HTTPException(503, "other reports are being built") from None
