"""The agents agree that all of them adopt a launch, or that none does. They use the store that torch would open at the command's port.

    (no state) -> GATHERING -> OFFERED -> ADOPTED
         '------------'-----------'-----> DECLINED

    GATHERING    the master waits for the arrivals of min_nodes agents, and briefly for those of max_nodes
    OFFERED      its member runs, and it waits until those agents have reached that
    DECLINED     torch's own handlers take over the same store

Each transition is a compare-and-set. Any agent may decline, and an agent without raftkv does so by writing torch's keys.

An agent that arrives in ADOPTED is late: a replacement, or a node of another launch. If the job has no place for it, it waits
until that changes or the master ends, and begins again.
"""

import json
import math
import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import timedelta
from enum import StrEnum, auto
from typing import Any, NamedTuple

from torch.distributed import DistError, TCPStore
from torch.distributed.elastic.rendezvous import RendezvousConnectionError, RendezvousTimeoutError, dynamic_rendezvous, utils

from raftkv._adoption import ADOPT
from raftkv._runtime.clock import SystemClock
from raftkv._runtime.log_line import log_line
from raftkv.client import Client
from raftkv.client.environment import Access
from raftkv.client.jobs.waiting import FIRST_S
from raftkv.client.loop_thread import run_on_loop
from raftkv.embed.secret import SECRET
from raftkv.errors import RaftKVError
from raftkv.pb import rendezvous as pb
from raftkv.torch._adopt.launch import Launch
from raftkv.torch._adopt.master import REACH_S, Offer, reach_member, start_member
from raftkv.torch._adopt.node_ranks import NodeRank
from raftkv.torch._launch.launcher import calling_program, starts_python
from raftkv.torch._launch.round_store import LOCAL

POLL_S = 0.05
LATE_POLL_S = 0.5
STATE_S = 2.0
"""A master that adopts sets the state as soon as its store is open. After this time, it counts as one that does not."""
MAX_LAST_CALL_S = 30.0
"""The job's own last call follows, so a long one is not waited for twice."""
C10D_STATE = "torch.rendezvous."
"""With the run id: the key that an agent of c10d creates first."""
MISSING = f"{ADOPT} or the package raftkv may be missing on"
NOT_STARTED = f"An agent may not have started, or {MISSING} another node"
CLOCK = SystemClock()


class Phase(StrEnum):
    """See the head of this module."""

    GATHERING = auto()
    OFFERED = auto()
    ADOPTED = auto()
    DECLINED = auto()


class Arrival(NamedTuple):
    """An agent."""

    address: str
    pid: int
    master: str
    """As its command spells it."""
    settings: str
    """What all agents must have in common."""

    def c10d_order(self) -> Any:
        """The key by which the installed torch sorts its nodes. 2.16 compares the numbers in an address as numbers, 2.13 as text."""
        node = dynamic_rendezvous._NodeDesc(self.address, self.pid, 0)  # noqa: SLF001 (checked by the handler)
        return getattr(dynamic_rendezvous, "_natural_sort_key", lambda each: each)(node)


class Adoption(NamedTuple):
    """The result for one agent."""

    job: str
    access: Access
    slot: int
    cluster: str


class Declined(Exception):  # noqa: N818 (no error)
    """The launch runs on torch's backend. The argument is the reason."""


class Handshake:
    """For one agent."""

    def __init__(self, launch: Launch) -> None:
        self.launch = launch
        self.is_master = False
        self.store: TCPStore | None = None
        """At the command's port. On the master, that closes with the last reference."""
        self._keys = [f"raftkv/adopt/{launch.command.run_id}/{name}" for name in ("state", "arrivals", "reached")]
        self._state_key, self._arrivals_key, self._reached_key = self._keys
        self._c10d_key = C10D_STATE + launch.command.run_id
        self._state = ""
        """As it was last read: a phase, and the offer or the reason."""
        self._awaited = f"the master at {launch.host}:{launch.port}"
        self._advice = NOT_STARTED
        self._deadline = math.inf
        self._is_late = False
        self.rank = NodeRank(launch.node_rank, calling_program().command("", "")) if launch.is_static else None
        settings = f"{launch.settings.SerializeToString(deterministic=True).hex()} {SECRET in os.environ} {starts_python()}"
        self.own = Arrival(launch.command.local_addr or socket.getfqdn(), os.getpid(), launch.host, settings)

    def run(self, resources: ExitStack) -> Adoption:
        """Blocks. `resources` gets the member and the certificates. Raises Declined, and torch's errors where its backend would."""
        try:
            with self._explained():
                if not self._serve():
                    self._connect()
                self._deadline = CLOCK.now() + self.launch.options["join_timeout"]
                while (adoption := self._agree(resources)) is None:
                    self._reopen()
                return adoption
        except DistError as error:
            reason = str(error).partition("\n")[0]
            raise RendezvousConnectionError(f"no store at {self.launch.host}:{self.launch.port}: {reason}") from None

    @property
    def address(self) -> tuple[str, int]:
        """Of the store, as this node spells it. Another node's spelling may mean another machine here."""
        return self.launch.host, self._store.port

    def renew_store(self) -> None:
        """On the master: replaces the store by one without the keys of earlier workers."""
        port, self.store = self._store.port, None
        self.store = serve_store(port)
        self.store.set(self._state_key, self._state)

    # --- the two roles

    def _serve(self) -> bool:
        """Returns whether this is the master, by torch's rule. Under c10d, the first of several agents on its machine takes the port."""
        launch = self.launch
        stated = launch.node_rank == 0 if launch.is_static else launch.command.get_as_bool("is_host")
        if stated or (stated is None and utils._matches_machine_hostname(launch.host)):  # noqa: SLF001 (checked by the handler)
            try:
                self.store, self.is_master = serve_store(launch.port), True
            except RuntimeError:
                if stated:
                    raise Declined(f"port {launch.port} is not available") from None
        return self.is_master

    def _connect(self) -> None:
        self.store = TCPStore(self.launch.host, self.launch.port, timeout=timedelta(seconds=self.launch.store_timeout_s))

    def _agree(self, resources: ExitStack) -> Adoption | None:
        """None: this agent is late, and has to begin again."""
        with ExitStack() as attempt:
            try:
                access = self._take_role(attempt)
                if self._is_late and self._wait_for_place(access):
                    return None
                adoption = Adoption(self._offer().job, access, self._slot(), self._offer().cluster)
            except DistError:
                if self._is_late:
                    return None
                raise
            resources.push(attempt.pop_all())
            return adoption

    def _take_role(self, resources: ExitStack) -> Access:
        try:
            return self._lead(resources) if self.is_master else self._follow(resources)
        except (RaftKVError, OSError, ImportError, ValueError) as error:
            self._decline(f"on {self.own.address}: {error}")
            self._store.check([self._state_key])  # raises DistError if the member has ended with its master
            raise RendezvousConnectionError(f"the master has adopted a launch, but {error}") from None

    def _lead(self, resources: ExitStack) -> Access:
        self._is_late = False
        self._arrive()
        self._store.add(self._reached_key, 1)
        self._advance(Phase.GATHERING)
        last_call_s = min(self.launch.settings.last_call_ms / 1000, MAX_LAST_CALL_S)
        self._gather(lambda: len(self._arrivals()), self.launch.max_nodes, last_call_s)
        arrivals = self._arrivals()
        if other := next((each for each in arrivals if each.settings != self.own.settings), None):
            self._decline(f"{other.address} differs from the master in --nnodes, --no-python, a job option, or having {SECRET}")
        self._awaited, self._advice = "the member to start", ""
        offer, access = start_member(self.launch, {each.master for each in arrivals}, resources)
        self._advance(Phase.OFFERED, json.dumps(offer))
        self._gather(lambda: self._store.add(self._reached_key, 0), min(len(arrivals), self.launch.max_nodes), 2 * REACH_S)
        self._advance(Phase.ADOPTED, json.dumps(offer))
        if not self.launch.is_static:  # a late agent of c10d fails on this state, instead of forming a second world
            self._store.set(self._c10d_key, "x")
        return access

    def _follow(self, resources: ExitStack) -> Access:
        given_up_at = CLOCK.now() + STATE_S
        self._until(lambda: bool(self._state) or CLOCK.now() > given_up_at)
        if not self._state:
            self._advance(Phase.DECLINED, f"the store at the command's port serves another job, or {MISSING} the master")
        self._is_late = self._phase == Phase.ADOPTED
        self._arrive()
        self._awaited, self._advice = "the other nodes", NOT_STARTED
        self._until(lambda: self._phase != Phase.GATHERING)
        self._awaited = f"all nodes to reach the member's port {self._offer().port}"
        access = reach_member(self.launch, self._offer(), resources)
        self._store.add(self._reached_key, 1)
        self._until(lambda: self._phase == Phase.ADOPTED)
        return access

    def _gather(self, count: Callable[[], int], wanted: int, last_call_s: float) -> None:
        self._until(lambda: self._has_enough(count(), self.launch.min_nodes))
        ends_at = CLOCK.now() + min(last_call_s, (self._deadline - CLOCK.now()) / 2)
        self._until(lambda: self._has_enough(count(), wanted) or CLOCK.now() > ends_at)

    def _has_enough(self, agents: int, needed: int) -> bool:
        if self._store.num_keys() > len(self._keys) if self.launch.is_static else self._store.check([self._c10d_key]):
            self._decline(f"another agent does not adopt it: {MISSING} its node")
        self._awaited, self._advice = f"{needed - agents} of {needed} nodes", NOT_STARTED
        return agents >= needed

    def _slot(self) -> int:
        if self.launch.is_static:
            return self.launch.node_rank + 1
        if self.launch.min_nodes != self.launch.max_nodes:
            return 0
        return sorted(self._arrivals(), key=Arrival.c10d_order).index(self.own) + 1

    # --- a late agent

    def _wait_for_place(self, access: Access) -> bool:
        """Returns False at once if the job has one. Otherwise returns True when it has one, or when the member has ended."""
        has_waited, client = False, Client(access.endpoints, tls=access.tls, timeout=REACH_S, wait_for_ready=False)
        try:
            while obstacle := run_on_loop(self._obstacle(client)):
                has_waited, self.store = True, None  # torch logs a stack if a store fails
                self._announce(*obstacle)
                self._pause()
        except RaftKVError:
            return True
        finally:
            run_on_loop(client.close())
        return has_waited

    async def _obstacle(self, client: Client) -> tuple[str, str] | None:
        """What to wait for, and advice."""
        of_rank = "" if self.rank is None else (await self.rank.obstacle(client))[0]  # first, because a job's end frees it
        status, master = await client.rendezvous(self._offer().job).status(), f"{self.launch.host}:{self.launch.port}"
        # Without restarts, the agents close the job only after their workers have ended.
        is_ending = not self.launch.restarts and status.phase == pb.GATHERING and status.round > 1 and not status.ready
        if status.phase == pb.CLOSED or status.paused or is_ending:
            return f"the next master at {master}, because job {status.job} has ended", ""
        if of_rank:
            return (
                f"the master at {master}, because {of_rank}",
                "A replacement needs the command of its node. To run two launches at once, give each its own port",
            )
        return None

    def _reopen(self) -> None:
        """TCPStore's own wait for the port can take twice its timeout."""
        self.store, self._state = None, ""
        while True:
            self._pause()
            with suppress(OSError):
                if not self._serve():
                    socket.create_connection((self.launch.host, self.launch.port), REACH_S).close()
                    self._connect()
                return
            self._awaited, self._advice = f"the next master at {self.launch.host}:{self.launch.port}", ""

    def _announce(self, awaited: str, advice: str) -> None:
        if awaited != self._awaited:
            self._awaited, self._advice = awaited, advice
            log_line(self._account())

    def _pause(self) -> None:
        if CLOCK.now() > self._deadline:
            raise self._timeout()
        time.sleep(LATE_POLL_S)

    # --- the keys

    @property
    def _store(self) -> TCPStore:
        assert self.store is not None, "it is open"
        return self.store

    @property
    def _phase(self) -> str:
        return self._state.partition(" ")[0]

    def _offer(self) -> Offer:
        return Offer(*json.loads(self._state.partition(" ")[2]))

    def _arrive(self) -> None:
        self._store.append(self._arrivals_key, f"{json.dumps(self.own)}\n")  # type: ignore[attr-defined, unused-ignore]

    def _arrivals(self) -> list[Arrival]:
        return [Arrival(*json.loads(line)) for line in self._store.get(self._arrivals_key).splitlines()]

    def _advance(self, phase: Phase, detail: str = "") -> None:
        """No-op if another agent has changed the state since it was read."""
        self._take(self._store.compare_set(self._state_key, self._state, f"{phase} {detail}"))

    def _decline(self, reason: str) -> None:
        """Raises Declined, unless the launch is already adopted."""
        while self._phase != Phase.ADOPTED:
            self._advance(Phase.DECLINED, reason)

    def _take(self, state: bytes) -> None:
        self._state = state.decode()
        if self._phase == Phase.DECLINED:
            raise Declined(self._state.partition(" ")[2])

    # --- waiting

    def _until(self, condition: Callable[[], bool]) -> None:
        """Polls, because no signal interrupts a wait in the store."""
        while True:
            if self._state or self._store.check([self._state_key]):
                self._take(self._store.get(self._state_key))
            is_overdue = CLOCK.now() > self._deadline
            if condition():
                return
            if is_overdue:
                raise self._timeout()
            time.sleep(POLL_S)

    def _timeout(self) -> RendezvousTimeoutError:
        return RendezvousTimeoutError(f"timed out after {self.launch.options['join_timeout']:g} s, {self._account()}")

    def _account(self) -> str:
        return f"waiting for {self._awaited}" + (self._advice and f". {self._advice}")

    @contextmanager
    def _explained(self) -> Iterator[None]:
        done = threading.Event()

        def keep_printing() -> None:
            interval_s = FIRST_S
            while not done.wait(interval_s):
                log_line(f"still {self._account()}")
                interval_s *= 2

        threading.Thread(target=keep_printing, name="raftkv handshake", daemon=True).start()
        try:
            yield
        finally:
            done.set()


def serve_store(port: int) -> TCPStore:
    """Torch's own server, on all addresses. Another store of this process at the same port shares it. Raises RuntimeError."""
    return TCPStore(LOCAL, port, is_master=True, multi_tenant=True)
