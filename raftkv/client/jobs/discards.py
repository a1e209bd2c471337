"""Explicit discards of checkpoints.

The cluster's record also lacks steps that were rotated, or saved after its backup. So clients list the discarded ones in a key:

    /raftkv/rendezvous/JOB/discarded     JSON: [step, the revision at its discard], the latest last
"""

import json
from contextlib import suppress

from raftkv.client.jobs.calls import CHECKPOINTS, JobClient, forget_checkpoint
from raftkv.client.jobs.config import PREFIX
from raftkv.client.request import ModRevision, Put, Version, range_request, txn_request
from raftkv.client.transport.method import RANGE, TXN
from raftkv.pb import rendezvous as pb

KEPT = 1000


def key_of(job: str) -> str:
    """The key of its list, which is deleted with the job."""
    return f"{PREFIX}{job}/discarded"


def parse(value: bytes) -> dict[int, int]:
    """Returns the revisions by step."""
    with suppress(ValueError, TypeError):  # any client can overwrite the key
        return {int(step): int(revision) for step, revision in json.loads(value)}
    return {}


async def discard_checkpoint(calls: JobClient, job: str, step: int, timeout: float | None = None) -> bool:
    """As `Rendezvous.discard`. The list comes first, and has no effect while the record has the step."""
    key = key_of(job)
    while True:
        known = (await calls.call(CHECKPOINTS, pb.CheckpointsRequest(job=job), timeout=timeout)).checkpoints
        is_known = any(each.step == step for each in known)
        if not is_known:
            break
        found = await calls.call(RANGE, range_request(key), timeout=timeout)
        value, revision = (found.kvs[0].value, found.kvs[0].mod_revision) if found.kvs else (b"", 0)
        entries = [*(each for each in parse(value).items() if each[0] != step), (step, found.header.revision)]
        unchanged = [ModRevision(key) == revision, Version(f"{PREFIX}{job}/job") > 0]
        if (
            await calls.call(TXN, txn_request(unchanged, [Put(key, json.dumps(entries[-KEPT:]))], []), timeout=timeout)
        ).succeeded:
            break
    await forget_checkpoint(calls, job, step, timeout)
    return is_known
