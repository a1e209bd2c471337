"""Initializes the data of a node: a first member of a new cluster, a member that joins, or the only one that is left.

The first members compute the same ids from --initial-cluster and the token.

Their initial state represents the log's first entry, which no node has. So a node that joins, whose log is empty, cannot catch
up by entries alone: its state always begins with a snapshot, which also contains the first members.
"""

import hashlib
from collections.abc import Iterable, Mapping, Sequence

from raftkv.errors import ConfigError
from raftkv.pb.rpc import Member
from raftkv.server.raft.messages import Membership
from raftkv.server.state.machine import StateMachine, no_response
from raftkv.server.state.member_changes import membership_of
from raftkv.server.state.mvcc.sliced_work import finish
from raftkv.server.storage.engine import Batch, Engine, Table
from raftkv.server.storage.identity import Identity, save_identity
from raftkv.server.storage.log import LogStore, init_log
from raftkv.server.storage.overlay import Overlay
from raftkv.server.threshold import Threshold

FIRST_INDEX = 1
FIRST_TERM = 1
"""The entry that the first members' initial state represents."""
FORCED_ROW = b"forced"
"""In table META, from `force_new_cluster` until a start without its flag."""
REPLAY_BYTES: Threshold = 16 * 1024 * 1024


def member_id(peer_urls: Iterable[str], token: str) -> int:
    """A member's id: the first eight bytes of a hash of its sorted peer URLs and the cluster's token."""
    return _first_eight(hashlib.sha256("".join((*sorted(peer_urls), token)).encode()))


def cluster_id(member_ids: Iterable[int]) -> int:
    """The cluster's id: the first eight bytes of a hash of the first members' sorted ids."""
    return _first_eight(hashlib.sha256(b"".join(identifier.to_bytes(8, "big") for identifier in sorted(member_ids))))


def token_hash(token: str) -> int:
    """What nodes compare instead of their tokens."""
    return _first_eight(hashlib.sha256(token.encode()))


def first_members(initial_cluster: Mapping[str, Sequence[str]], token: str) -> dict[int, Member]:
    """The members of a new cluster: id -> Member."""
    members = [Member(ID=member_id(urls, token), name=name, peerURLs=sorted(urls)) for name, urls in initial_cluster.items()]
    return {member.ID: member for member in sorted(members, key=lambda member: member.ID)}


def bootstrap_cluster(engine: Engine, identity: Identity, members: Sequence[Member]) -> None:
    """Initializes an empty engine for a first member."""
    overlay = Overlay(engine)
    machine = StateMachine(overlay)
    machine.bootstrap(
        membership_of({member.ID: member for member in members}), list(members), index=FIRST_INDEX, term=FIRST_TERM
    )
    machine.record_progress()
    batch = Batch(rows=overlay.seal())
    init_log(batch, index=FIRST_INDEX, term=FIRST_TERM)
    save_identity(batch, identity)
    engine.write(batch, sync=True)


def join_cluster(engine: Engine, identity: Identity, members: Sequence[Member]) -> None:
    """Initializes an empty engine for a node that joins. It knows the members' addresses, and gets everything else by a
    snapshot.
    """
    overlay = Overlay(engine)
    StateMachine(overlay).bootstrap(Membership(), list(members))
    batch = Batch(rows=overlay.seal())
    save_identity(batch, identity)
    engine.write(batch, sync=True)


def find_added_member(
    peer_urls: Sequence[str], initial_cluster: Mapping[str, Sequence[str]], members: Sequence[Member]
) -> Member:
    """The member that a node without data is to become.

    Raises:
        ConfigError: it was not added, it has run before, or --initial-cluster differs from the cluster's members.
    """
    mine = set(peer_urls)
    own = next((member for member in members if set(member.peerURLs) == mine), None)
    if own is None:
        raise ConfigError(
            f"--initial-cluster: the cluster has no member at {', '.join(sorted(mine))}; "
            "`raftkv member add` must come before the start of the new member"
        )
    if own.name:
        raise ConfigError(
            f"--data-dir: member {own.ID:x} ({own.name}) has run before, and its data is not here, "
            "so its votes and the entries that it acknowledged are lost: remove it, and add it again"
        )
    named, there = _all_urls(initial_cluster.values()), _all_urls(member.peerURLs for member in members)
    if named != there:
        raise ConfigError(f"--initial-cluster: names {_shown(named)}, but the members of the cluster are at {_shown(there)}")
    return own


def force_new_cluster(engine: Engine, identity: Identity) -> None:
    """Makes this node the only member of its cluster, with all of its data.

    Applies all entries of its log, because any may have been acknowledged. The other members are recorded as removed, so that
    they are rejected if they come back.
    """
    log = LogStore.open(engine)
    overlay = Overlay(engine)
    machine = StateMachine(overlay)
    finish(machine.load())
    _replay(log, machine)
    machine.keep_only(identity.node_id)
    machine.record_progress()
    batch = Batch(rows=overlay.seal())
    batch.truncate(Table.LOG, b"", b"\xff" * 9)
    batch.put(Table.META, FORCED_ROW, b"")
    term = log.hard_state.term + 1
    init_log(batch, index=machine.applied_index, term=machine.applied_term, current_term=term)
    engine.write(batch, sync=True)


def _replay(log: LogStore, machine: StateMachine) -> None:
    """Applies the rest of the log. The changes stay in memory until all of them are written at once."""
    while machine.applied_index < log.last_index():
        for entry in log.entries(machine.applied_index + 1, log.last_index() + 1, REPLAY_BYTES):
            finish(machine.apply(entry, no_response))


def _all_urls(urls: Iterable[Iterable[str]]) -> set[str]:
    return {url for each in urls for url in each}


def _shown(urls: set[str]) -> str:
    return ", ".join(sorted(urls))


def _first_eight(digest: hashlib._Hash) -> int:
    return int.from_bytes(digest.digest()[:8], "big")
