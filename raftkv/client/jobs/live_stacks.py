"""The stacks of a running job, on request. They travel in keys on the lease of the requester, so they end with the request.

The request is part of the job's status, which the agents follow anyway. Each answers with a RoundEnd as JSON, in
/raftkv/rendezvous/JOB/stacks/LEASE/NODE.
"""

import asyncio
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress

from google.protobuf import json_format

from raftkv.client import Client, Participant
from raftkv.client.jobs.calls import change
from raftkv.client.jobs.config import PREFIX
from raftkv.client.jobs.stacks import merge_stacks
from raftkv.errors import RaftKVError, RoundOverError, UnimplementedError
from raftkv.pb import rendezvous as pb

TTL_S = 10


async def collect_stacks(
    client: Client, job: str, nodes: Collection[str], timeout_s: float
) -> tuple[list[pb.Stack], list[str]]:
    """Returns the merged stacks of these nodes, and the nodes that have not answered in time. Needs permission to write the job."""
    silent = dict.fromkeys(nodes)
    stacks: list[pb.Stack] = []
    async with client.lease(TTL_S) as lease, client.watch(_answers(job, lease.id), prefix=True) as watch:
        request = pb.ReportRequest(job=job, node=min(nodes), kind=pb.ReportRequest.STACKS, stacks_lease=lease.id)
        try:
            await client.call(change("Report"), request)
        except RoundOverError:  # earlier rules take it for the report of a world
            raise UnimplementedError("raftkv: stacks need all members of the cluster to be upgraded") from None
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
    return merge_stacks(stacks), list(silent)


async def answer_requests(client: Client, node: Participant, stacks: Callable[[], Mapping[int, str]]) -> None:
    """Runs until it is cancelled. `stacks` returns them by rank, and may block."""
    with suppress(RaftKVError, RuntimeError):  # an interpreter that exits starts no threads
        lease = 0
        while True:
            lease = (await node.until(lambda status: status.stacks_lease != lease)).stacks_lease  # noqa: B023 (called only until then)
            if lease and node.round is not None:
                await _answer(client, node, lease, await asyncio.to_thread(stacks))


async def _answer(client: Client, node: Participant, lease: int, stacks: Mapping[int, str]) -> None:
    answer = pb.RoundEnd()
    for text in dict.fromkeys(stacks.values()):
        ranks = [rank for rank, own in stacks.items() if own == text]
        answer.stacks.add(text=text, ranks=ranks, nodes=[node.node] * len(ranks))
    with suppress(RaftKVError):  # the requester may have given up
        await client.put(
            _answers(node.job, lease) + node.node, json_format.MessageToJson(answer, indent=None), lease=lease, timeout=TTL_S
        )


def _answers(job: str, lease: int) -> str:
    return f"{PREFIX}{job}/stacks/{lease:x}/"
