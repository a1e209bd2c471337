"""Raft as a library without I/O: messages and ticks in, `Ready` out. It uses no asyncio, clock, random source or disk of its
own.

    raft.py                                 the node: dispatch, terms, votes, role transitions
    follower.py candidate.py leader.py      the roles; a role object lives as long as the node has that role
    replication.py progress.py reading.py   the leader's state about followers and pending reads
    election_timer.py                       when to campaign
    log.py terms.py membership.py           the log, and the membership that it defines
    persistence.py ready.py                 what the driver must do, and in which order
    messages.py                             the messages between nodes

Comments name the sections of their sources, and, as (R1), the planted bug (raftkv_chaos.mutants.catalogue) that breaks the rule.

Sources: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (extended version, 2014), called the paper;
Ongaro, "Consensus: Bridging Theory and Practice" (2014), called the thesis.
"""

from raftkv.server.raft.config import Config
from raftkv.server.raft.log import LogReader
from raftkv.server.raft.membership import InvalidChangeError, apply_change, decode_change, encode_change
from raftkv.server.raft.memory_log import MemoryLog
from raftkv.server.raft.progress import ProgressState
from raftkv.server.raft.raft import Raft
from raftkv.server.raft.ready import Persist, RaftRole, ReadState, Ready, SoftState
from raftkv.server.raft.status import PeerStatus, Status

__all__ = [
    "Config",
    "InvalidChangeError",
    "LogReader",
    "MemoryLog",
    "PeerStatus",
    "Persist",
    "ProgressState",
    "Raft",
    "RaftRole",
    "ReadState",
    "Ready",
    "SoftState",
    "Status",
    "apply_change",
    "decode_change",
    "encode_change",
]
