"""Load on a cluster during an upgrade, and the checks afterwards."""

import asyncio
from contextlib import suppress
from itertools import count

from raftkv.errors import AnswerNotKeptError, Code, LeaseNotFoundError
from raftkv.pb import rpc
from raftkv.pb.update import Change, UpdateRequest
from raftkv_chaos.rigs.calls import Failure

ROOT_USER = {"user": "root", "password": "secret", "timeout": 120}
OPTIONS = {"snapshot-count": "40", "snapshot-catchup-entries": "20", "bcrypt-cost": "4", "corrupt-check-time": "1s"}
"""A member that restarts needs a snapshot, so snapshots pass between the versions."""
PROGRESS = 20
"""Transactions between two steps of the upgrade."""
WHILE_DOWN = 62
"""Transactions while a member is down. The leader compacts its log past that member within 60 entries (OPTIONS)."""
ALL_KEYS = rpc.RangeRequest(key=b"\0", range_end=b"\0")
LARGE_UPDATE = UpdateRequest(changes=[Change(kind=Change.COMPARE_SET, key=b"/large", expected=b"other")] * 30)
"""Two of its responses are enough for a leader to honor acknowledgements as soon as it may."""


class RootCaller:
    """Sends requests to a chosen member, with a token that it renews."""

    def __init__(self):
        self._token = "none"

    async def once(self, node, request, metadata=None):
        metadata = {"token": self._token, **(metadata or {})}
        response = await asyncio.to_thread(node.caller.call, request, metadata=metadata, wait=False)
        if isinstance(response, Failure) and response.code == Code.UNAUTHENTICATED:
            login = rpc.AuthenticateRequest(name="root", password=ROOT_USER["password"])
            self._token = getattr(await asyncio.to_thread(node.caller.call, login, wait=False), "token", self._token)
        return response

    async def answered(self, nodes, request, metadata=None):
        """Repeats the request at these members in turn until one decides it."""
        for attempt in count():
            response = await self.once(nodes[attempt % len(nodes)], request, metadata)
            repeated = {Code.UNAVAILABLE, Code.UNAUTHENTICATED, Code.DEADLINE_EXCEEDED, Code.CANCELLED}
            if not isinstance(response, Failure) or response.code not in repeated:
                return response
            await asyncio.sleep(0.02)
        raise AssertionError


class Load:
    """Each part records what was acknowledged."""

    def __init__(self, cluster, client):
        self.nodes, self.client, self.root = cluster.nodes, client, RootCaller()
        self.running = True
        self.revisions = {}
        self.added = self.expired = 0
        self.events = []
        self.sequences = count(1)

    async def transact(self):
        """Sends each transaction twice under one request id, to different members. Every fourth has a large response."""
        for number in count(1):
            if not self.running:
                return
            key, large = b"/txn/%06d" % number, number % 4 == 0
            reads = [rpc.RangeRequest(key=key), rpc.RangeRequest(key=b"/large" if large else b"/counter")]
            request = rpc.TxnRequest(
                success=[rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=key))]
                + [rpc.RequestOp(request_range=read) for read in reads]
            )
            responses = []
            for first in (number % 3, (number + 1) % 3):
                nodes = self.nodes[first:] + self.nodes[:first]
                response = await self.root.answered(nodes, request, {"raftkv-request-id": f"abcd-{number}"})
                if not (large and isinstance(response, Failure) and response.details == AnswerNotKeptError.text):
                    assert response.responses[1].response_range.kvs[0].value == key
                    responses.append((response.header.revision, list(response.responses)))
            assert responses[:1] == responses[1:] or (large and len(responses) < 2)
            self.revisions[key] = responses[0][0] if responses else None

    async def add(self):
        while self.running:
            await self.client.counter("/counter").add(1)
            self.added += 1
            await asyncio.sleep(0.02)

    async def members_that_keep_an_acknowledged_response(self):
        """Each member answers a retry from its own rows."""
        first, second = next(self.sequences), next(self.sequences)
        retry = {"raftkv-request-id": f"ef-{first}"}
        acknowledgement = {"raftkv-request-id": f"ef-{second}", "raftkv-acknowledged": str(first)}
        response = await self.root.answered(self.nodes, LARGE_UPDATE, retry)
        assert response.results == (await self.root.answered(self.nodes, LARGE_UPDATE, acknowledgement)).results
        kept = 0
        for node in self.nodes:
            again = await self.root.answered([node], LARGE_UPDATE, retry)
            if isinstance(again, Failure):
                assert again.details == AnswerNotKeptError.text
            else:
                assert again.results == response.results
                kept += 1
        return kept

    async def let_leases_expire(self):
        while self.running:
            with suppress(LeaseNotFoundError):
                await self.client.put("/expiring", "", lease=(await self.client.lease_grant(2)).ID)
            while await self.client.get("/expiring"):  # noqa: ASYNC110 (the state of other processes)
                await asyncio.sleep(0.2)
            self.expired += 1

    async def watch(self, revision):
        async with self.client.watch("/txn/", prefix=True, start_revision=revision) as watch:
            async for batch in watch:
                self.events += [event.kv.key for event in batch.events]

    async def progress(self, transactions=PROGRESS):
        goal = len(self.revisions) + transactions
        while len(self.revisions) < goal:  # noqa: ASYNC110 (as above)
            await asyncio.sleep(0.05)


async def lead(nodes, root, node):
    target = (await root.answered([node], rpc.StatusRequest())).header.member_id
    while (await root.answered([node], rpc.StatusRequest())).leader != target:
        for other in nodes:
            await root.once(other, rpc.MoveLeaderRequest(targetID=target))


async def until_all_rows_are_equal(nodes, root):
    """Hash covers every replicated table as it is now, so an entry between two requests changes it."""
    async with asyncio.timeout(120):
        while len({(await root.answered([node], rpc.HashRequest())).hash for node in nodes}) > 1:  # noqa: ASYNC110 (as above)
            await asyncio.sleep(0.2)


async def check(cluster, load):
    await until_all_rows_are_equal(cluster.nodes, load.root)
    last = (await load.root.answered(cluster.nodes, ALL_KEYS)).header.revision
    request = rpc.RangeRequest(key=b"\0", range_end=b"\0", revision=last)
    stores = [list((await load.root.answered([node], request)).kvs) for node in cluster.nodes]
    assert stores[0] == stores[1] == stores[2]
    assert len({(await load.root.answered([node], rpc.HashKVRequest(revision=last))).hash for node in cluster.nodes}) == 1
    rows = {row.key: row for row in stores[0]}
    assert [key for key in rows if key.startswith(b"/txn/")] == list(load.revisions) == load.events
    for key, revision in load.revisions.items():
        assert (rows[key].version, rows[key].mod_revision) == (1, revision or rows[key].mod_revision)
    assert int(rows[b"/counter"].value) == load.added
    assert rows[b"/held"].lease
    assert load.expired
    assert not any("differ" in node.log.read_text() for node in cluster.nodes)
    assert all("snapshot installed" in node.log.read_text() for node in cluster.nodes)
