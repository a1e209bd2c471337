"""The appends of several clients share a request, which the cluster may refuse although it takes each of them."""

import asyncio

import pytest

from raftkv.errors import WriteTooCostlyError
from raftkv.pb.update import Change, ChangeResult, UpdateResponse
from raftkv.tcpstore.keyspace import Namespace, Space

APPEND, SET = Change.APPEND, Change.SET


class LargeValues:
    """A client whose cluster has room for `appends` appends in a request. The result of a change is its number."""

    def __init__(self, appends):
        self.appends = appends
        self.applied = []

    async def update(self, changes, **_options):
        if sum(change.kind == APPEND for change in changes) > self.appends:
            raise WriteTooCostlyError
        self.applied.append([int(change.value) for change in changes])
        return UpdateResponse(results=[ChangeResult(number=number) for number in self.applied[-1]])


async def write(client, kinds):
    async with asyncio.TaskGroup() as tasks:
        space = Space(client, Namespace("job", "1"), tasks)
        written = [space.write(kind, b"/%d" % number, b"%d" % number) for number, kind in enumerate(kinds)]
        running = tasks.create_task(space.run())
        results = await asyncio.gather(*map(space.result, written), return_exceptions=True)
        running.cancel()
    return results


def test_a_refused_batch_is_sent_in_parts_that_keep_adjacent_sets_together():
    client = LargeValues(appends=1)
    results = asyncio.run(write(client, [APPEND, SET, SET, SET, SET, APPEND, APPEND]))
    assert [result.number for result in results] == list(range(7))
    assert client.applied == [[0, 1, 2, 3, 4], [5], [6]]


@pytest.mark.parametrize("kinds", [[APPEND], [SET, APPEND]])
def test_the_refusal_of_a_single_append_reaches_its_caller(kinds):
    assert isinstance(asyncio.run(write(LargeValues(appends=0), kinds))[-1], WriteTooCostlyError)
