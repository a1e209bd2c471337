"""The stacks of a running job, on request. They travel in keys on the lease of the requester, so they end with the request.

The request is part of the job's status, which the agents follow anyway. Its options are a StacksRequest in
/raftkv/rendezvous/JOB/stacks/LEASE. Each agent answers with a RoundEnd in /raftkv/rendezvous/JOB/stacks/LEASE/NODE. Both are JSON.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from contextlib import ExitStack, suppress

from google.protobuf import json_format
from google.protobuf.message import Message

from raftkv.client import Client, Participant
from raftkv.client.jobs.calls import change
from raftkv.client.jobs.config import PREFIX
from raftkv.client.jobs.stacks import merge_stacks
from raftkv.errors import RaftKVError
from raftkv.pb import rendezvous as pb

TTL_S = 10
MAX_SAMPLING_S = 300
OPTIONS_SPREAD_MS = 1000
"""All nodes get a request at once. They read its options a millisecond apart, but within this time."""
SUMS_INTERVAL_S = 0.005
"""Between the answers of two nodes to a sampling, which ends on all of them at once."""
Reader = Callable[[pb.StacksRequest], Awaitable[list[pb.Stack]]]
"""Returns one stack for each worker of a node."""


async def collect_stacks(
    client: Client, job: str, nodes: Collection[str], timeout_s: float, *, threads: bool = False
) -> tuple[list[pb.Stack], list[str]]:
    """Returns the merged stacks of these nodes, and the nodes that have not answered in time. Needs permission to write the job."""
    stacks, silent = await collect_answers(client, job, nodes, timeout_s, pb.StacksRequest(threads=threads))
    return merge_stacks(stacks), silent


async def collect_answers(
    client: Client, job: str, nodes: Collection[str], timeout_s: float, options: pb.StacksRequest
) -> tuple[list[pb.Stack], list[str]]:
    """As `collect_stacks`, without merging."""
    silent = dict.fromkeys(nodes)
    stacks: list[pb.Stack] = []
    async with client.lease(TTL_S) as lease, client.watch(_answers(job, lease.id), prefix=True) as watch:
        await client.put(_request(job, lease.id), _json(options), lease=lease.id)
        request = pb.ReportRequest(job=job, node=min(nodes), kind=pb.ReportRequest.STACKS, stacks_lease=lease.id)
        await client.call(change("Report"), request)
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                async for batch in watch:
                    for event in batch.events:
                        with suppress(KeyError, ValueError, json_format.ParseError):
                            answer = json_format.Parse(event.kv.value, pb.RoundEnd(), ignore_unknown_fields=True)
                            del silent[event.kv.key.decode().rpartition("/")[2]]
                            stacks += answer.stacks
                    if not silent:
                        break
    return stacks, list(silent)


async def answer_requests(client: Client, node: Participant, stacks: Reader) -> None:
    """Runs until it is cancelled. A sampling runs beside requests for stacks, and the next sampling replaces it."""
    lease = 0
    with suppress(RaftKVError), ExitStack() as sampling:
        while True:
            lease = (await node.until(lambda status: status.stacks_lease != lease)).stacks_lease  # noqa: B023 (called only until then)
            if not lease or node.round is None:
                continue
            await asyncio.sleep(node.round.rank % OPTIONS_SPREAD_MS / 1000)
            request = await _options(client, node.job, lease)
            answering = _answer(client, node, lease, stacks, request)
            if request.sample_ms:
                sampling.close()
                sampling.callback(asyncio.get_running_loop().create_task(answering, name="sampling").cancel)
            else:
                await answering


async def _options(client: Client, job: str, lease: int) -> pb.StacksRequest:
    request = pb.StacksRequest()
    with suppress(RaftKVError, ValueError, json_format.ParseError):
        for options in (await client.range(_request(job, lease), timeout=TTL_S)).kvs:  # none if the requester has given up
            json_format.Parse(options.value, request, ignore_unknown_fields=True)
    return request


async def _answer(client: Client, node: Participant, lease: int, stacks: Reader, request: pb.StacksRequest) -> None:
    by_text: dict[str, pb.Stack] = {}
    with suppress(
        RaftKVError, RuntimeError
    ):  # the requester may have given up, and an interpreter that exits starts no threads
        for stack in await stacks(request):
            stack.nodes.append(node.node)
            by_text.setdefault(stack.text, pb.Stack()).MergeFrom(stack)
        answer = pb.RoundEnd(stacks=by_text.values())
        if request.sample_ms and node.round is not None:
            await asyncio.sleep(node.round.rank * SUMS_INTERVAL_S)
        await client.put(_answers(node.job, lease) + node.node, _json(answer), lease=lease, timeout=TTL_S)


def _json(message: Message) -> str:
    return json_format.MessageToJson(message, indent=None)


def _request(job: str, lease: int) -> str:
    return f"{PREFIX}{job}/stacks/{lease:x}"


def _answers(job: str, lease: int) -> str:
    return f"{_request(job, lease)}/"
