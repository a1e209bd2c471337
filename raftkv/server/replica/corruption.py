"""Compares the members' data, and raises a CORRUPT alarm for members that differ (etcd server/etcdserver/corrupt.go).

    at the start  this node requests the others' revisions and checksums, and stops if its own differ
    every minute  the same for the revisions alone, which cost nothing
    as leader     requests all checksums periodically, and after each compaction:
                  a revision that all have -> checksums -> the most common one is right -> CORRUPT names the others
                                                        -> no majority -> CORRUPT names member 0, which means unknown

Members respond after a linearizable read, so none of them lags: its applied index lies between this node's before and after the request,
and so must its revision. Only checksums of the same revision and the same compaction are compared. Members that differ are checked twice.
"""

import asyncio
import struct
from collections import Counter
from collections.abc import Hashable, Mapping
from contextlib import suppress

import structlog

from raftkv.errors import FutureRevisionError, MalformedRequestError, RequestError, StorageError, UnavailableError
from raftkv.pb.rpc import CORRUPT, AlarmRequest, AlarmType
from raftkv.reply import Reply
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.replica import Replica
from raftkv.server.state.command import ALARM, body
from raftkv.server.state.mvcc.hashing import KeyValueHash

log = structlog.get_logger(__name__)

REQUEST_TIMEOUT_S = 30.0
"""The timeout for the checksum of all data."""
START_ATTEMPTS = 10
START_PAUSE_S = 1.0
"""At the start other members may not run yet. The leader compares the data later."""
REVISIONS_TIMEOUT_S = 3.0
DISARM_INTERVAL_S = 1.0
UNKNOWN_MEMBER = 0
"""The member in an alarm if it is unknown whose data is wrong."""

_NOT_COMPARED = -2
"""In place of a compaction revision: differs from all of them, and from -1, which means none."""

_hash_request = struct.Struct(">q")
_hash_response = struct.Struct(">Iqq")
_revisions = struct.Struct(">qq")


class CorruptionChecker:
    """Checks the data of one node, and on the leader that of all members."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._compared = -1
        """The compaction after which the members were last compared."""
        replica.peer_rpc.register(PeerMethod.HASH, self._hash_response)
        replica.peer_rpc.register(PeerMethod.REVISIONS, self._revisions_response)

    async def initial_check(self) -> None:
        """Compares this node's data with that of the members that respond.

        Raises:
            StorageError: the others agree, and this node differs; or its data contradicts itself.
        """
        store = self._replica.store
        if not self._replica.incoming_snapshots.installing and (stored := store.newest_stored_revision()) > store.revision:
            raise self._corrupt(f"is at revision {store.revision}, but has changes up to revision {stored}")
        for _ in range(START_ATTEMPTS):
            await self._check_own_revision()
            revision = store.revision
            hashes = await self._hashes(revision)
            if self._replica.settings.node_id in find_corrupt_members(hashes):
                raise self._corrupt(f"differs from the others' at revision {revision}")
            if 2 * len(hashes) > len(self._replica.members) and UNKNOWN_MEMBER not in find_corrupt_members(hashes):
                return
            await asyncio.sleep(START_PAUSE_S)

    async def _check_own_revision(self) -> None:
        for _ in range(2):
            if self._replica.settings.node_id not in await self._members_with_other_revisions():
                return
        raise self._corrupt(
            f"differs from the others': after the same log entries, only it is at revision {self._replica.store.revision}"
        )

    def _corrupt(self, finding: str) -> StorageError:
        node_id = self._replica.settings.node_id
        member = self._replica.members.get(node_id)
        name, urls = ("NAME", "URL") if member is None else (member.name or "NAME", ",".join(member.peerURLs))
        return StorageError(
            f"this member's data {finding}: it is corrupt. Replace the member: run `raftkv member remove {node_id:x}` and "
            f"`raftkv member add {name} --peer-urls {urls}` against another member, start this one with an empty data directory "
            "and --initial-cluster-state existing, and run `raftkv alarm disarm`"
        )

    async def periodic_check(self, interval_s: float, compaction_interval_s: float) -> None:
        """Compares all members periodically while this node leads. An interval of 0 disables a check. Runs until it is
        cancelled. Raises StorageError if this node's revision differs from the others'.
        """
        step = min(interval for interval in (interval_s, compaction_interval_s) if interval)
        since = 0.0
        while True:
            await asyncio.sleep(step)
            await self._check_own_revision()
            since += step
            compacted = self._replica.store.compact_revision
            due = bool(interval_s) and since >= interval_s
            fresh = bool(compaction_interval_s) and compacted != self._compared
            if self._replica.is_leader and (due or fresh):
                since = 0.0 if due else since
                self._compared = compacted
                await self.compare()

    async def compare(self) -> set[int]:
        """Compares all members at a recent revision, and raises the alarm. Returns the members that it names."""
        revision = self._replica.store.revision
        accused = await self._suspects(revision)
        if accused:
            accused &= await self._suspects(revision)
        for member in sorted(accused):
            log.error("the members' data differs", culprit=f"{member:x}" if member else "unknown", revision=revision)
            if (member, CORRUPT) not in self._replica.machine.alarms:
                await self._raise_alarm(member)
        return accused

    async def _suspects(self, revision: int) -> set[int]:
        return await self._members_with_other_revisions() or find_corrupt_members(await self._hashes(revision))

    async def _members_with_other_revisions(self) -> set[int]:
        """As `find_corrupt_members`, by revisions and compactions."""
        replica, own = self._replica, self._replica.settings.node_id
        try:
            before = await replica.read(self._own_revisions)
            responses = await self._request_all(PeerMethod.REVISIONS, b"", REVISIONS_TIMEOUT_S)
            after = await replica.read(self._own_revisions)
        except RequestError:
            return set()
        found = {
            member: _revisions.unpack(response)
            for member, response in responses.items()
            if isinstance(response, bytes) and len(response) == _revisions.size
        }
        other = {
            member: revision
            for member, (revision, compacted) in found.items()
            if not (before[0] <= revision <= after[0] and before[1] <= compacted <= after[1])
        }
        # Two other members agree if they differ by no more than was written meanwhile.
        agrees_with = {
            member: min(peer for peer in other if abs(other[peer] - revision) <= abs(after[0] - before[0]))
            for member, revision in other.items()
        }
        return _minority({own: own} | dict.fromkeys(found, own) | agrees_with)

    def _own_revisions(self) -> tuple[int, int]:
        return self._replica.store.revision, self._replica.store.compact_revision

    def _revisions_response(self, _request: bytes, _source: int) -> Reply[bytes]:
        return self._replica.read(lambda: _revisions.pack(*self._own_revisions()))

    async def _raise_alarm(self, member: int) -> None:
        """Without a quorum no alarm is raised, and the next check compares the members again."""
        request = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member, alarm=CORRUPT)
        try:
            await self._replica.propose_internal(body(ALARM, request.SerializeToString()))
        except RequestError as error:
            self._compared = _NOT_COMPARED
            log.warning("cannot raise the alarm CORRUPT", culprit=f"{member:x}", reason=str(error))

    async def _hashes(self, revision: int) -> dict[int, KeyValueHash]:
        """The checksums of all members that respond with one."""
        responses = await self._request_all(PeerMethod.HASH, _hash_request.pack(revision), REQUEST_TIMEOUT_S)
        found: dict[int, KeyValueHash] = {}
        for member, response in responses.items():
            if isinstance(response, FutureRevisionError):  # it lacks a committed revision: a checksum that no other member has
                found[member] = KeyValueHash(-member, revision, self._replica.store.compact_revision)
            elif isinstance(response, bytes) and len(response) == _hash_response.size:
                found[member] = KeyValueHash(*_hash_response.unpack(response))
            else:  # unavailable, compacted further, or a malformed response: compared another time
                log.debug("cannot get a member's checksum", member=f"{member:x}", reason=str(response))
        return found

    async def _request_all(self, method: PeerMethod, request: bytes, timeout_s: float) -> dict[int, bytes | RequestError]:
        replies = {
            member: self._replica.peer_rpc.call(member, method, request, timeout_s) for member in sorted(self._replica.members)
        }
        responses: dict[int, bytes | RequestError] = {}
        for member, reply in replies.items():
            try:
                responses[member] = await reply
            except RequestError as error:
                responses[member] = error
        return responses

    def _hash_response(self, request: bytes, source: int) -> Reply[bytes]:  # noqa: ARG002 (all members may request it)
        if len(request) != _hash_request.size:
            raise MalformedRequestError
        (revision,) = _hash_request.unpack(request)
        answered: Reply[bytes] = Reply()

        def hashed(reply: Reply[KeyValueHash]) -> None:
            if answered.done():
                return
            error = reply.exception()
            if error is None:
                answered.set_result(self._encode_hash(reply.result()))
            elif isinstance(error, RequestError):
                answered.set_exception(error)
            else:
                log.error("cannot compute the checksum of this member's data", reason=repr(error))
                answered.set_exception(UnavailableError("raftkv: this member's data cannot be read"))

        self._replica.read(lambda: self._replica.store.hash(revision)).add_done_callback(hashed)
        return answered

    def _encode_hash(self, found: KeyValueHash) -> bytes:
        """A damaged member agrees with no other, because a snapshot may have copied its damage to a majority."""
        checksum = found.checksum
        if not found.is_consistent:
            log.error("this member's keys contradict its history: its data is corrupt")
            checksum ^= self._replica.settings.node_id & 0xFFFFFFFF
        return _hash_response.pack(checksum, found.revision, found.compact_revision)


async def disarm_removed_members(replica: Replica) -> None:
    """Ends the alarms of removed members while this node leads. The removal itself cannot, because earlier versions would apply it
    differently. Runs until it is cancelled.
    """
    while True:
        await asyncio.sleep(DISARM_INTERVAL_S)
        for member, alarm in sorted(replica.machine.alarms):
            if replica.is_leader and member in replica.machine.removed:
                request = AlarmRequest(action=AlarmRequest.DEACTIVATE, memberID=member, alarm=AlarmType.Name(alarm))
                with suppress(RequestError):
                    await replica.propose_internal(body(ALARM, request.SerializeToString()))


def find_corrupt_members(hashes: Mapping[int, KeyValueHash]) -> set[int]:
    """The members whose data is wrong: those that differ from more than half, or UNKNOWN_MEMBER if there is no majority."""
    same_point: dict[tuple[int, int], dict[int, int]] = {}
    for member, found in hashes.items():
        same_point.setdefault((found.revision, found.compact_revision), {})[member] = found.checksum
    return {member for checksums in same_point.values() for member in _minority(checksums)}


def _minority(values: Mapping[int, Hashable]) -> set[int]:
    """The members whose value differs from that of more than half, or UNKNOWN_MEMBER if there is no such value."""
    ((common, count),) = Counter(values.values()).most_common(1)
    if 2 * count <= len(values):
        return {UNKNOWN_MEMBER}
    return {member for member, value in values.items() if value != common}
