"""The protocol of elections: the client with the oldest key leads, and the value of that key is what it proclaims.

Keys and semantics are those of etcd's concurrency package. The gRPC service (server/rpc/election.py) and the client's `Election`
both use these functions.
"""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import NamedTuple

from raftkv.errors import CompactedError, NoElectedLeaderError, NotElectedError, SessionExpiredError
from raftkv.pb import kv, rpc
from raftkv.recipes.protocol import KV, UnaryKV
from raftkv.recipes.requests import created_at, delete, prefix_end, put, txn
from raftkv.recipes.waiters import EnterResult, Position, Waiters, enter, oldest, wait_for_turn


class ObservedLeader(NamedTuple):
    """A leader at a certain revision."""

    header: rpc.ResponseHeader
    key_value: kv.KeyValue


async def enter_election(store: KV, prefix: bytes, key: bytes, lease: int, value: bytes) -> EnterResult:
    """Becomes a candidate. If the key already is one, publishes the new value.

    Raises:
        NotElectedError: The candidacy has ended in between.
    """
    entry = await enter(store, Waiters(prefix), key, lease, value)
    if entry.value is not None and entry.value != value:
        await proclaim(store, entry.place, lease, value)
    return entry


async def win(store: KV, prefix: bytes, place: Position) -> None:
    """Returns when this candidate leads.

    Raises:
        NotElectedError: The candidacy has ended.
    """
    try:
        await wait_for_turn(store, Waiters(prefix), place)
    except SessionExpiredError:
        raise NotElectedError from None


async def proclaim(store: UnaryKV, place: Position, lease: int, value: bytes) -> rpc.ResponseHeader:
    """Publishes a new value. Raises NotElectedError if the candidacy has ended."""
    response = await store.txn(txn([created_at(place.key, place.revision)], [put(place.key, value, lease)]))
    if not response.succeeded:
        raise NotElectedError
    return response.header


async def resign(store: KV, place: Position) -> rpc.ResponseHeader:
    """Ends the candidacy, unless it has already ended."""
    response = await store.txn(txn([created_at(place.key, place.revision)], [delete(place.key)]))
    return response.header


async def current(store: UnaryKV, prefix: bytes) -> ObservedLeader:
    """The current leader. Raises NoElectedLeaderError."""
    header, leader = await oldest(store, Waiters(prefix))
    if leader is None:
        raise NoElectedLeaderError
    return ObservedLeader(header, leader)


async def observe(store: KV, prefix: bytes, *, first: UnaryKV | None = None) -> AsyncGenerator[ObservedLeader]:
    """Yields every leader and every value that it proclaims, in order, from the current one on. Close it after use.

    `first`: used for the first read instead of `store`.

    No leader is skipped, however fast they follow each other: the next leader is read as of the revision at which the last one's
    key was deleted. Only if that revision has been compacted in the meantime, it continues with the current leader.

        read the oldest key as of R -- there is one --> yield it, watch it from R+1 -- deleted in D --> read as of D
              |                                                                                             ^
              '------- there is none --> watch the prefix from R+1 -- put in P --> read as of P ------------'
    """
    revision, source = 0, first or store
    while True:
        try:
            header, leader = await oldest(source, Waiters(prefix), revision)
            source = store
            as_of = revision or header.revision
            if leader is None:
                revision = await _first_put(store, prefix, as_of)
                continue
            yield ObservedLeader(_header(header, as_of), leader)
            async with aclosing(_proclaimed(store, leader.key, as_of)) as proclaimed:
                async for observed in proclaimed:
                    if not observed.key_value.create_revision:  # the key was deleted
                        revision = observed.header.revision
                        break
                    yield observed
        except CompactedError:
            revision = 0


async def _proclaimed(store: KV, key: bytes, revision: int) -> AsyncGenerator[ObservedLeader]:
    """Yields the values that a leader proclaims after `revision`, and at the end its deleted key."""
    request = rpc.WatchCreateRequest(key=key, start_revision=revision + 1)
    async with aclosing(store.watch(request)) as responses:
        async for response in responses:
            for event in response.events:
                yield ObservedLeader(_header(response.header, event.kv.mod_revision), event.kv)
                if event.type == kv.Event.DELETE:
                    return


async def _first_put(store: KV, prefix: bytes, revision: int) -> int:
    """Returns the revision at which the next candidate has put its key, after `revision`."""
    waiters = Waiters(prefix)
    request = rpc.WatchCreateRequest(
        key=prefix,
        range_end=prefix_end(prefix),
        start_revision=revision + 1,
        filters=[rpc.WatchCreateRequest.NODELETE],
    )
    async with aclosing(store.watch(request)) as responses:
        async for response in responses:
            for event in response.events:
                if waiters.has(event.kv):
                    return event.kv.mod_revision
    raise AssertionError("a watch ends with an error or not at all")


def _header(header: rpc.ResponseHeader, revision: int) -> rpc.ResponseHeader:
    """A copy of the header with another revision."""
    as_of = rpc.ResponseHeader()
    as_of.CopyFrom(header)
    as_of.revision = revision
    return as_of
