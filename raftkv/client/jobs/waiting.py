"""Prints what a node waits for: after ten seconds, and then at intervals that double."""

import asyncio
from collections.abc import Awaitable, Iterable, Iterator
from contextlib import contextmanager, suppress
from ipaddress import ip_address

from raftkv._runtime.log_line import log_line
from raftkv.client import Client, Participant, Round
from raftkv.client.jobs.calls import HISTORY, LOOK
from raftkv.client.jobs.participant import channel_of
from raftkv.client.transport.endpoint import parse_endpoints
from raftkv.errors import RaftKVError, RendezvousTimeoutError
from raftkv.pb import rendezvous as pb
from raftkv.training.job_account import lacks_nodes, line_of, why_waiting

FIRST_S = 10.0
REQUEST_S = 3.0


async def explained(joining: Awaitable[Round], client: Client, node: Participant, timeout_s: float) -> Round:
    """Returns the result of `joining`. If that times out after `timeout_s`, the error repeats what the node has waited for."""
    lines: list[str] = []

    async def keep_printing() -> None:
        interval_s = FIRST_S
        while True:
            await asyncio.sleep(interval_s)
            interval_s *= 2
            lines[:] = await _account(client, node)
            for line in lines:
                log_line(f"job {node.job}: {line}")

    async def prepare_timeout() -> None:
        await asyncio.sleep(max(timeout_s / 2, timeout_s - REQUEST_S))  # afterwards this node and others have left
        lines[:] = await _account(client, node)

    tasks = [asyncio.get_running_loop().create_task(each()) for each in (keep_printing, prepare_timeout)]
    try:
        return await joining
    except RendezvousTimeoutError as error:
        if lines:
            error.args = (f"{error}: {' Also, '.join(lines)}",)
        raise
    finally:
        for task in tasks:
            task.cancel()


async def _account(client: Client, node: Participant) -> list[str]:
    if obstacle := channel_of(node).obstacle:
        return [obstacle]
    try:  # the status that is pushed to a node does not follow the arrivals of others
        status = (await client.call(LOOK, pb.LookRequest(job=node.job, node=node.node), timeout=REQUEST_S)).standing
        history = await client.call(HISTORY, pb.HistoryRequest(job=node.job, brief=True), timeout=REQUEST_S)
    except RaftKVError as error:
        return [f"waiting for the cluster: {await endpoint_problems(client) or error}."]
    if status.role == pb.SPARE:
        return [f"this node is a spare, and waits until one of the {status.world_size} in the world is lost."]
    if status.role == pb.WAITING:
        when = "after grow_interval" if status.growth_delayed else "when its workers have stopped"
        return [f"waiting for the running world, which lets this node in {when}."]
    lines = [line_of(each) for each in why_waiting(status, history)]
    if lacks_nodes(status):
        lines += _loopback_endpoints(client.endpoints)
    return lines


async def endpoint_problems(client: Client) -> str:
    """Names each endpoint that fails, and how."""

    async def problem_of(endpoint: str) -> str:
        try:
            status = await client.status(endpoint, timeout=REQUEST_S)
        except RaftKVError as error:
            return f"{endpoint}: {str(error).rpartition(f'{endpoint}: ')[2]}"
        return "" if status.leader else f"{endpoint}: it responds, but has no leader"

    return "; ".join(filter(None, await asyncio.gather(*map(problem_of, client.endpoints))))


@contextmanager
def loopback_hint(endpoints: str | Iterable[str], min_nodes: int) -> Iterator[None]:
    """For the wait for the cluster's first response, which prints how each endpoint fails."""
    hints = _loopback_endpoints(endpoints) if min_nodes > 1 else []
    timers = [asyncio.get_running_loop().call_later(FIRST_S, log_line, each) for each in hints]
    try:
        yield
    finally:
        for timer in timers:
            timer.cancel()


def _loopback_endpoints(endpoints: str | Iterable[str]) -> list[str]:
    for each in parse_endpoints(endpoints):
        with suppress(ValueError):
            if each.host == "localhost" or ip_address(each.host).is_loopback:
                return [
                    f"the endpoint {each.authority} is a loopback address. Nodes on several machines need one that they all reach."
                ]
    return []
