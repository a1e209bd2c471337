"""The Python client: `Client` for asyncio, `BlockingClient` for all other programs. The guide is docs/applications/client.md.

    client.py           Client, composed of key_methods, lease, watch, recipe_methods and admin_methods
    blocking.py         BlockingClient; its methods are generated from those of Client (blocking_methods.py)
    transport/          endpoints, HTTP/2, retries, and the streams behind watches and leases
    jobs/               training jobs
    elector.py          campaigns in the background
    owners.py           reports and finds the processes behind the keys of locks
    threads.py          threads and events that also work under gevent
    forked.py           makes clients safe to fork
    exit_handlers.py    revokes leases when the process exits

The path of a call: Client.call -> transport/dispatcher.py (endpoint, retries) -> transport/http2.py -> transport/connection.py.

Importing the package loads almost nothing: a public name loads its module when it is first used. So the names stand here three
times: for type checkers (TYPE_CHECKING), for `__getattr__` (_NAMES), and for `from raftkv.client import *` (__all__).
"""

from typing import TYPE_CHECKING

from raftkv.client.forked import load

if TYPE_CHECKING:
    from raftkv.client.blocking import BlockingClient
    from raftkv.client.blocking_holds import BlockingAcquirable, BlockingHeld, BlockingSignal
    from raftkv.client.blocking_recipes import (
        BlockingBarrier,
        BlockingCounter,
        BlockingDoubleBarrier,
        BlockingElection,
        BlockingJob,
        BlockingLeadership,
        BlockingLock,
        BlockingParty,
        BlockingPartyObserver,
        BlockingQueue,
        BlockingReadWriteLock,
        BlockingRegistration,
        BlockingSeat,
        BlockingStream,
    )
    from raftkv.client.blocking_semaphore import BlockingHeldSlots, BlockingSemaphore
    from raftkv.client.blocking_watch import BlockingLease, BlockingTreeCache, BlockingWatch
    from raftkv.client.client import Client
    from raftkv.client.elector import BlockingElector, Elector, ElectorStatus
    from raftkv.client.jobs.agent import NodeAgent
    from raftkv.client.jobs.blocking import (
        BlockingHandover,
        BlockingJobConfig,
        BlockingParticipant,
        BlockingPreemption,
        BlockingRendezvous,
        BlockingSteps,
        BlockingWorker,
    )
    from raftkv.client.jobs.config import JobConfig, Setting
    from raftkv.client.jobs.handover import Handover
    from raftkv.client.jobs.participant import Participant, Round
    from raftkv.client.jobs.preemption import Preemption
    from raftkv.client.jobs.rendezvous import Rendezvous
    from raftkv.client.jobs.steps import Steps
    from raftkv.client.jobs.worker import Place, Worker
    from raftkv.client.lease import HeldLease
    from raftkv.client.live_config import BlockingLiveConfig, LiveConfig
    from raftkv.client.request import (
        CreateRevision,
        Data,
        Delete,
        Get,
        Lease,
        ModRevision,
        Order,
        Put,
        SortBy,
        Txn,
        Value,
        Version,
    )
    from raftkv.client.transport.connection_status import ConnectionState, ConnectionStatus
    from raftkv.client.transport.credentials import TLSConfig
    from raftkv.client.transport.method import Method, Repeat
    from raftkv.client.transport.options import GrpcioOptions
    from raftkv.client.transport.subscription import WatchBatch
    from raftkv.client.watch import Watch
    from raftkv.pb.kv import Event, KeyValue
    from raftkv.pb.rendezvous import JobStatus
    from raftkv.recipes.arguments import LeaseId
    from raftkv.recipes.barrier import Barrier, DoubleBarrier
    from raftkv.recipes.contenders import Contender
    from raftkv.recipes.counter import Counter
    from raftkv.recipes.discovery import PartyObserver, Registration
    from raftkv.recipes.election import Campaign, Election, Leader, Leadership
    from raftkv.recipes.health import HealthCheck, Watchdog
    from raftkv.recipes.held import Held, Token
    from raftkv.recipes.lease_term import LeaseState
    from raftkv.recipes.lock import Lock, ReadWriteLock
    from raftkv.recipes.party import Member, Party, Seat
    from raftkv.recipes.queue import Item, Queue
    from raftkv.recipes.queue_job import Job
    from raftkv.recipes.queue_keys import Failure
    from raftkv.recipes.semaphore import HeldSlots, Semaphore
    from raftkv.recipes.signal import Signal
    from raftkv.recipes.states import Diff
    from raftkv.recipes.tree_cache import Snapshot, TreeCache
else:
    _NAMES = {
        "raftkv.client.blocking": ("BlockingClient",),
        "raftkv.client.blocking_holds": ("BlockingAcquirable", "BlockingHeld", "BlockingSignal"),
        "raftkv.client.blocking_recipes": (
            "BlockingBarrier",
            "BlockingCounter",
            "BlockingDoubleBarrier",
            "BlockingElection",
            "BlockingJob",
            "BlockingLeadership",
            "BlockingLock",
            "BlockingParty",
            "BlockingPartyObserver",
            "BlockingRegistration",
            "BlockingQueue",
            "BlockingReadWriteLock",
            "BlockingSeat",
            "BlockingStream",
        ),
        "raftkv.client.blocking_semaphore": ("BlockingHeldSlots", "BlockingSemaphore"),
        "raftkv.client.blocking_watch": ("BlockingLease", "BlockingTreeCache", "BlockingWatch"),
        "raftkv.client.client": ("Client",),
        "raftkv.client.elector": ("BlockingElector", "Elector", "ElectorStatus"),
        "raftkv.client.jobs.agent": ("NodeAgent",),
        "raftkv.client.jobs.blocking": (
            "BlockingHandover",
            "BlockingJobConfig",
            "BlockingParticipant",
            "BlockingPreemption",
            "BlockingRendezvous",
            "BlockingSteps",
            "BlockingWorker",
        ),
        "raftkv.client.jobs.config": ("JobConfig", "Setting"),
        "raftkv.client.jobs.handover": ("Handover",),
        "raftkv.client.jobs.participant": ("Participant", "Round"),
        "raftkv.client.jobs.preemption": ("Preemption",),
        "raftkv.client.jobs.rendezvous": ("Rendezvous",),
        "raftkv.client.jobs.steps": ("Steps",),
        "raftkv.client.jobs.worker": ("Place", "Worker"),
        "raftkv.client.lease": ("HeldLease",),
        "raftkv.client.live_config": ("BlockingLiveConfig", "LiveConfig"),
        "raftkv.client.request": (
            "CreateRevision",
            "Data",
            "Delete",
            "Get",
            "Lease",
            "ModRevision",
            "Order",
            "Put",
            "SortBy",
            "Txn",
            "Value",
            "Version",
        ),
        "raftkv.client.transport.connection_status": ("ConnectionState", "ConnectionStatus"),
        "raftkv.client.transport.method": ("Method", "Repeat"),
        "raftkv.client.transport.options": ("GrpcioOptions",),
        "raftkv.client.transport.subscription": ("WatchBatch",),
        "raftkv.client.transport.credentials": ("TLSConfig",),
        "raftkv.client.watch": ("Watch",),
        "raftkv.pb.kv": ("Event", "KeyValue"),
        "raftkv.pb.rendezvous": ("JobStatus",),
        "raftkv.recipes.arguments": ("LeaseId",),
        "raftkv.recipes.barrier": ("Barrier", "DoubleBarrier"),
        "raftkv.recipes.contenders": ("Contender",),
        "raftkv.recipes.counter": ("Counter",),
        "raftkv.recipes.election": ("Campaign", "Election", "Leader", "Leadership"),
        "raftkv.recipes.discovery": ("PartyObserver", "Registration"),
        "raftkv.recipes.health": ("HealthCheck", "Watchdog"),
        "raftkv.recipes.held": ("Held", "Token"),
        "raftkv.recipes.lease_term": ("LeaseState",),
        "raftkv.recipes.lock": ("Lock", "ReadWriteLock"),
        "raftkv.recipes.party": ("Member", "Party", "Seat"),
        "raftkv.recipes.queue": ("Item", "Queue"),
        "raftkv.recipes.queue_job": ("Job",),
        "raftkv.recipes.queue_keys": ("Failure",),
        "raftkv.recipes.semaphore": ("HeldSlots", "Semaphore"),
        "raftkv.recipes.signal": ("Signal",),
        "raftkv.recipes.states": ("Diff",),
        "raftkv.recipes.tree_cache": ("Snapshot", "TreeCache"),
    }
    _MODULES = {name: module for module, names in _NAMES.items() for name in names}

    def __getattr__(name: str) -> object:
        """Imports a public name or a module of the package when it is first used."""
        module = _MODULES.get(name, f"{__name__}.{name}")
        if name.startswith("_"):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        try:
            loaded = load(module)
        except ModuleNotFoundError as error:
            if error.name != module:
                raise
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}") from None
        value = globals()[name] = getattr(loaded, name) if name in _MODULES else loaded
        return value

    def __dir__() -> list[str]:
        return __all__


__all__ = [
    "Barrier",
    "BlockingAcquirable",
    "BlockingBarrier",
    "BlockingClient",
    "BlockingCounter",
    "BlockingDoubleBarrier",
    "BlockingElection",
    "BlockingElector",
    "BlockingHandover",
    "BlockingHeld",
    "BlockingHeldSlots",
    "BlockingJob",
    "BlockingJobConfig",
    "BlockingLeadership",
    "BlockingLease",
    "BlockingLiveConfig",
    "BlockingLock",
    "BlockingParticipant",
    "BlockingParty",
    "BlockingPartyObserver",
    "BlockingPreemption",
    "BlockingQueue",
    "BlockingReadWriteLock",
    "BlockingRegistration",
    "BlockingRendezvous",
    "BlockingSeat",
    "BlockingSemaphore",
    "BlockingSignal",
    "BlockingSteps",
    "BlockingStream",
    "BlockingTreeCache",
    "BlockingWatch",
    "BlockingWorker",
    "Campaign",
    "Client",
    "ConnectionState",
    "ConnectionStatus",
    "Contender",
    "Counter",
    "CreateRevision",
    "Data",
    "Delete",
    "Diff",
    "DoubleBarrier",
    "Election",
    "Elector",
    "ElectorStatus",
    "Event",
    "Failure",
    "Get",
    "GrpcioOptions",
    "Handover",
    "HealthCheck",
    "Held",
    "HeldLease",
    "HeldSlots",
    "Item",
    "Job",
    "JobConfig",
    "JobStatus",
    "KeyValue",
    "Leader",
    "Leadership",
    "Lease",
    "LeaseId",
    "LeaseState",
    "LiveConfig",
    "Lock",
    "Member",
    "Method",
    "ModRevision",
    "NodeAgent",
    "Order",
    "Participant",
    "Party",
    "PartyObserver",
    "Place",
    "Preemption",
    "Put",
    "Queue",
    "ReadWriteLock",
    "Registration",
    "Rendezvous",
    "Repeat",
    "Round",
    "Seat",
    "Semaphore",
    "Setting",
    "Signal",
    "Snapshot",
    "SortBy",
    "Steps",
    "TLSConfig",
    "Token",
    "TreeCache",
    "Txn",
    "Value",
    "Version",
    "Watch",
    "WatchBatch",
    "Watchdog",
    "Worker",
]
