"""Computes the checksums of this node's data for other members, and requests theirs (raftkv.server.replica.corruption).

    keys           at a revision, which history keeps readable
    other tables   at a log index: each member freezes its tables when it has applied that entry

The index is the end of the requesting node's log. A leader's request is sent before any later entry is committed, so it reaches all
members in time, and the log needs no command for it. The request of a follower is in time only if no write overtakes it.
"""

import asyncio
import struct
from collections.abc import Callable, Mapping
from contextlib import suppress
from math import inf
from typing import Any

import structlog

from raftkv.errors import FutureRevisionError, MalformedRequestError, RequestError, RequestTimeoutError, UnavailableError
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.state.mvcc.hashing import KeyValueHash
from raftkv.server.state.mvcc.read_view import ReadView
from raftkv.server.state.table_hashes import HASHED_TABLES, hash_other_tables

log = structlog.get_logger(__name__)

REQUEST_TIMEOUT_S = 30.0
SLOWEST_MEMBER = 20
"""After its own checksum, a node waits for the others for REQUEST_TIMEOUT_S plus so many times the duration of its own. A fixed
limit would fit only one size of the data, and a busy member gives the checksum a small share of its time.
"""

_request = struct.Struct(">q")
_keys_response = struct.Struct(">Iqq")
_tables_response = struct.Struct(f">{len(HASHED_TABLES)}I")

Responses = Mapping[int, bytes | RequestError]


class Checksums:
    """One node's side of both directions."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.is_consistent = True
        """Whether this node's keys agreed with its history at the last checksum."""
        self.busy_s = 0.0
        """The duration of all checksums that this node has requested from itself."""
        self.failures: dict[str, str] = {}
        """Why members are missing in the last result of `of_keys`, by their ids."""
        replica.peer_rpc.register(PeerMethod.HASH, self._hash_keys)
        replica.peer_rpc.register(PeerMethod.HASH_TABLES, self._hash_tables)

    async def of_keys(self, revision: int) -> dict[int, KeyValueHash]:
        """The checksums of all members that respond with one."""
        self.is_consistent = True  # a snapshot may have replaced the data
        responses = await self._request_all(PeerMethod.HASH, revision)
        found: dict[int, KeyValueHash] = {}
        for member, response in responses.items():
            if isinstance(response, FutureRevisionError):  # it lacks a committed revision: a checksum that no other member has
                found[member] = KeyValueHash(-member, revision, self._replica.store.compact_revision)
            elif isinstance(response, bytes) and len(response) == _keys_response.size:
                found[member] = KeyValueHash(*_keys_response.unpack(response))
        self.failures = {f"{member:x}": str(response) for member, response in responses.items() if member not in found}
        return found

    async def of_other_tables(self) -> dict[int, tuple[int, ...]]:
        """The checksums of HASHED_TABLES, of all members that respond with them."""
        responses = await self._request_all(PeerMethod.HASH_TABLES, self._replica.last_index)
        return {
            member: _tables_response.unpack(response)
            for member, response in responses.items()
            if isinstance(response, bytes) and len(response) == _tables_response.size
        }

    async def _request_all(self, method: PeerMethod, position: int) -> Responses:
        replica = self._replica
        own = replica.settings.node_id
        began = replica.clock.now()
        others = sorted(replica.members.keys() - {own})
        replies = {member: replica.peer_rpc.call(member, method, _request.pack(position), inf) for member in (*others, own)}
        try:
            await response_of(replies[own])
            took_s = replica.clock.now() - began
            self.busy_s += took_s
            with suppress(TimeoutError):
                async with asyncio.timeout(REQUEST_TIMEOUT_S + SLOWEST_MEMBER * took_s):
                    for member in others:
                        await response_of(replies[member])
        finally:
            for reply in replies.values():
                reply.cancel()
        return {member: await response_of(reply) for member, reply in replies.items()}

    def _hash_keys(self, request: bytes, _source: int) -> Reply[bytes]:
        revision = _position(request)
        response: Reply[bytes] = Reply()
        hashing = self._replica.read(lambda: self._replica.store.hash(revision))
        hashing.add_done_callback(lambda _: _respond(response, hashing, self._encode_keys))
        return response

    def _encode_keys(self, found: KeyValueHash) -> bytes:
        """A damaged member agrees with no other, because a snapshot may have copied its damage to a majority."""
        checksum = found.checksum
        self.is_consistent = found.is_consistent
        if not found.is_consistent:
            log.error("this member's keys contradict its history: its data is corrupt")
            checksum ^= self._replica.settings.node_id & 0xFFFFFFFF
        return _keys_response.pack(checksum, found.revision, found.compact_revision)

    def _hash_tables(self, request: bytes, _source: int) -> Reply[bytes]:
        response: Reply[bytes] = Reply()

        def on_frozen(frozen: Reply[ReadView]) -> None:
            if frozen.exception() is not None:
                _respond(response, frozen, bytes)
                return
            view = frozen.result()

            def on_hashed(hashing: Reply[list[int]]) -> None:
                view.release()
                _respond(response, hashing, lambda checksums: _tables_response.pack(*checksums))

            self._replica.read_local(lambda: hash_other_tables(view)).add_done_callback(on_hashed)

        self._replica.view_at(_position(request)).add_done_callback(on_frozen)
        return response


async def response_of(reply: Reply[bytes]) -> bytes | RequestError:
    """The response of a member, or the error in its place."""
    try:
        return RequestTimeoutError() if reply.cancelled() else await reply
    except RequestError as error:
        return error.with_traceback(None)


def _position(request: bytes) -> int:
    if len(request) != _request.size:
        raise MalformedRequestError
    position: int = _request.unpack(request)[0]
    return position


def _respond(response: Reply[bytes], hashing: Reply[Any], encode: Callable[[Any], bytes]) -> None:
    if response.done():
        return
    error = hashing.exception()
    if error is None:
        response.set_result(encode(hashing.result()))
    elif isinstance(error, RequestError):
        response.set_exception(error)
    else:
        log.error("cannot compute the checksum of this member's data", reason=repr(error))
        response.set_exception(UnavailableError("raftkv: this member's data cannot be read"))
