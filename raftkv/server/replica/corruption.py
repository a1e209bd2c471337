"""Compares the members' data, and raises a CORRUPT alarm for members that differ (etcd server/etcdserver/corrupt.go).

    at the start  this node requests the others' revisions and checksums, and stops if its own differ
    every minute  the same for the revisions alone, which cost nothing
    as leader     requests all checksums periodically, and after each compaction:
                  a revision that all have -> checksums -> the most common one is right -> CORRUPT names the others
                                                        -> no majority -> CORRUPT names member 0, which means unknown

Members respond after a linearizable read, so none of them lags: its applied index lies between this node's before and after the request,
and so must its revision. Only checksums of the same revision and the same compaction are compared. Members that differ are checked twice.
If the keys agree, the other tables follow. A member whose keys contradict its own history needs no majority against it.
"""

import asyncio
import struct
from collections import Counter
from collections.abc import Hashable, Mapping
from contextlib import suppress
from typing import NamedTuple

import structlog

from raftkv.errors import RequestError, StorageError
from raftkv.pb.rpc import CORRUPT, AlarmRequest, AlarmType
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.checksums import Checksums, response_of
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.state.command import ALARM, body
from raftkv.server.state.mvcc.hashing import KeyValueHash
from raftkv.server.state.table_hashes import HASHED_TABLES

log = structlog.get_logger(__name__)

START_ATTEMPTS = 10
START_PAUSE_S = 1.0
"""At the start other members may not run yet. The leader compares the data later."""
MAX_REPEATED_S = 10.0
"""The check at the start does not repeat a checksum that has taken longer."""
COMPACTION_CHECK_SHARE = 0.02
"""The share of a core for checks after compactions, unless their interval is configured. Each reads all data."""
REVISIONS_TIMEOUT_S = 3.0
DISARM_INTERVAL_S = 1.0
UNKNOWN_MEMBER = 0
"""The member in an alarm if it is unknown whose data is wrong."""

_NOT_COMPARED = -2
"""In place of a compaction revision: differs from all of them, and from -1, which means none."""

_revisions = struct.Struct(">qq")


class _Comparison(NamedTuple):
    suspects: set[int]
    members: int
    """The number of those with comparable checksums of their keys."""
    place: str
    """Where the suspects differ, for a message."""


class CorruptionChecker:
    """Checks the data of one node, and on the leader that of all members."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._compared = -1
        """The compaction after which the members were last compared."""
        self._checksums = Checksums(replica)
        replica.peer_rpc.register(PeerMethod.REVISIONS, self._revisions_response)

    async def initial_check(self) -> None:
        """Compares this node's data with that of the members that respond. Raises the alarm if its keys contradict its history,
        and no majority can replace it.

        Raises:
            StorageError: the others agree, and this node differs; or its data contradicts itself.
        """
        store = self._replica.store
        if not self._replica.incoming_snapshots.installing and (stored := store.newest_stored_revision()) > store.revision:
            raise self._corrupt(f"is at revision {store.revision}, but has changes up to revision {stored}")
        own = self._replica.settings.node_id
        for _ in range(START_ATTEMPTS):
            await self._check_own_revision()
            before_s = self._checksums.busy_s
            comparison = await self._compare_checksums()
            if own in comparison.suspects:
                raise self._corrupt(f"differs from the others' {comparison.place}")
            if self._is_majority(comparison.members) and UNKNOWN_MEMBER not in comparison.suspects:
                break
            if self._checksums.busy_s - before_s > MAX_REPEATED_S:
                log.warning("corruption check incomplete", compared=comparison.members, failures=self._checksums.failures)
                break
            await asyncio.sleep(START_PAUSE_S)
        if not self._checksums.is_consistent:
            await self._raise_alarm(own)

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

    async def periodic_check(self, interval_s: float, compaction_interval_s: float, *, max_share: float = 1.0) -> None:
        """Compares all members periodically while this node leads. An interval of 0 disables a check. Checks after compactions are
        postponed so that they take at most `max_share` of the time. Runs until it is cancelled.

        Raises:
            StorageError: this node's revision differs from the others'.
        """
        step = min(interval for interval in (interval_s, compaction_interval_s) if interval)
        since = postponed_s = 0.0
        while True:
            await asyncio.sleep(step)
            await self._check_own_revision()
            since += step
            postponed_s -= step
            compacted = self._replica.store.compact_revision
            due = bool(interval_s) and since >= interval_s
            fresh = bool(compaction_interval_s) and compacted != self._compared and postponed_s <= 0
            if self._replica.is_leader and (due or fresh):
                since = 0.0 if due else since
                self._compared = compacted
                before_s = self._checksums.busy_s
                await self.compare()
                postponed_s = (self._checksums.busy_s - before_s) * (1 / max_share - 1)

    async def compare(self) -> set[int]:
        """Compares all members at a recent revision, and raises the alarm. Returns the members that it names."""
        accused = await self._suspects()
        if accused:
            accused &= await self._suspects()
        for member in sorted(accused):
            culprit = f"{member:x}" if member else "unknown"
            log.error("the members' data differs", culprit=culprit, revision=self._replica.store.revision)
            await self._raise_alarm(member)
        return accused

    async def _suspects(self) -> set[int]:
        if suspects := await self._members_with_other_revisions():
            return suspects
        comparison = await self._compare_checksums()
        if comparison.members < len(self._replica.members):
            log.warning("corruption check incomplete", compared=comparison.members, failures=self._checksums.failures)
        if not comparison.suspects and not self._checksums.is_consistent:
            return {self._replica.settings.node_id}
        return comparison.suspects

    async def _compare_checksums(self) -> _Comparison:
        replica = self._replica
        revision = replica.store.revision
        hashes = await self._checksums.of_keys(revision)
        members = max(Counter(found.compact_revision for found in hashes.values()).values(), default=0)
        comparison = _Comparison(find_corrupt_members(hashes), members, f"at revision {revision}")
        if not comparison.suspects and members > 1:
            comparison = await self._compare_other_tables(members)
        if self._is_majority(members):
            replica.metrics.compared_at = replica.clock.now()
            replica.metrics.compared_members = members
        return comparison

    async def _compare_other_tables(self, members: int) -> _Comparison:
        """`members`: the number of those whose keys were compared."""
        hashes = await self._checksums.of_other_tables()
        names = [table.name for at, table in enumerate(HASHED_TABLES) if len({each[at] for each in hashes.values()}) > 1]
        if not names:
            return _Comparison(set(), members, "")
        log.error("the members' tables differ", tables=names)
        return _Comparison(_minority(hashes), members, f"in the tables {', '.join(names)}")

    def _is_majority(self, members: int) -> bool:
        return 2 * members > len(self._replica.members)

    async def _members_with_other_revisions(self) -> set[int]:
        """As `find_corrupt_members`, by revisions and compactions."""
        replica, own = self._replica, self._replica.settings.node_id
        try:
            before = await replica.read(self._own_revisions)
            members = sorted(replica.members)
            replies = {
                member: replica.peer_rpc.call(member, PeerMethod.REVISIONS, b"", REVISIONS_TIMEOUT_S) for member in members
            }
            responses = {member: await response_of(reply) for member, reply in replies.items()}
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
        if (member, CORRUPT) in self._replica.machine.alarms:
            return
        request = AlarmRequest(action=AlarmRequest.ACTIVATE, memberID=member, alarm=CORRUPT)
        try:
            await self._replica.propose_internal(body(ALARM, request.SerializeToString()))
        except RequestError as error:
            self._compared = _NOT_COMPARED
            log.warning("cannot raise the alarm CORRUPT", culprit=f"{member:x}", reason=str(error))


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
