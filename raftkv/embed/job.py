"""The steps of a node whose job runs its own members. Launchers call them around their own steps.

enter         starts the keepers of this host, waits for the cluster, and enters the run
next_round    restores the list of checkpoints before the first workers start
check         fails if the members have lost the run
leave         at the end of the job, waits for the members of this host: a scheduler kills what a task leaves behind
"""

import asyncio
import fcntl
import math
import os
import socket
import subprocess
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from raftkv._runtime.clock import SystemClock
from raftkv._runtime.log_line import log_line
from raftkv.client import Client, Round
from raftkv.client.environment import Access, access_from
from raftkv.client.jobs.participant import node_lease
from raftkv.client.jobs.waiting import FIRST_S, endpoint_problems
from raftkv.client.lease import HeldLease
from raftkv.client.transport.endpoint import parse_endpoints
from raftkv.embed.census import Census
from raftkv.embed.keeper import POLL_S, WAKE, Folder, is_locked, keep_fresh, lock, start_keeper
from raftkv.embed.key_folder import key_folder
from raftkv.embed.member import peer_address
from raftkv.embed.run import Runs, RunState
from raftkv.embed.secret import SECRET, probe
from raftkv.embed.settings import OPTIONS, EmbedSettings, embed_settings
from raftkv.embed.user_secret import make_private, other_secret
from raftkv.errors import ConfigError, DeadlineExceededError, JobInUseError, RaftKVError
from raftkv.pb import rendezvous as pb

TTL_S = 15
DISCONNECT_GRACE_S = 3.0
ATTEMPT_S = 3.0
PROBE_S = 1.0
BEGIN_S = 60.0
LOCAL_POLL_S = 0.025
"""For the start and the end of this host's members, which each launch waits for."""
TEND_S = 2.0
LEAVE_S = 5.0
"""A node that leaves waits this long to detect whether the whole job ends."""
LAST_NODE_S = 300.0
"""If the job ends, it waits this long for the other nodes, which may still be saving."""
IS_HOST = frozenset({"1", "true", "t", "yes", "y"})
"""The values for which c10d's option is true."""
TWO_PORTS = (
    "Each member needs the port of its endpoint and the next one: "
    "keep the ports of jobs two apart, or choose the second with the option embed_peer_port"
)
CLOCK = SystemClock()


class JobMembers:
    """The job's own members, as one node sees them. Its coroutines run on one event loop."""

    def __init__(self, settings: EmbedSettings, list_option: str) -> None:
        """Starts nothing yet. `list_option`: how the user names the list of checkpoints. Raises ConfigError."""
        self._settings = settings
        self._list_option = list_option
        self._hosts = [each.host for each in parse_endpoints(settings.endpoints)]
        self._stack = AsyncExitStack()
        tls = settings.tls
        make_private(Path(settings.directory))
        self._key_folder: Path | None = None
        if settings.secret:
            self._key_folder = self._stack.enter_context(key_folder(Path(settings.directory)))
            tls = settings.certificates(settings.cluster, self._hosts, self._key_folder)
        self.access = Access(",".join(settings.endpoints), tls=tls)
        """For the node's clients and workers."""
        self._folders: dict[str, Folder] = {}
        """Of the members on this host, by endpoint."""
        self._locks: list[int] = []
        self._keepers: dict[str, subprocess.Popen[bytes]] = {}
        self._runs: Runs | None = None
        self._lease: HeldLease | None = None
        self._run = ""
        self._lost = asyncio.Event()
        self._tending: asyncio.Task[None] | None = None
        self._census = Census(settings.endpoints)
        self._printed: set[str] = set()

    async def enter(self, timeout_s: float) -> None:
        """Does nothing the second time. Raises ConfigError, DeadlineExceededError."""
        if self._tending is not None:
            return
        if self._runs is None:
            self._runs = await self._stack.enter_async_context(self._connected())
        if self._settings.start_timeout_s is not None:
            timeout_s = self._settings.start_timeout_s
        began, reason, mismatch = CLOCK.now(), "", ""
        hint_s = FIRST_S
        while not self._run:
            await self._adopt_members(self._settings.endpoints)
            await asyncio.to_thread(self._start_keepers)
            await self._wait_for_ports(began + min(ATTEMPT_S, timeout_s))
            try:
                reason = await self._try_to_enter(self._runs)
            except RaftKVError as error:
                if not (error.retryable or isinstance(error, DeadlineExceededError)):
                    raise
                reason = f"{error}. {self._without_quorum()}"
            if reason and (mismatch := await self._secret_mismatch() or mismatch):
                self._print(reason := mismatch)  # it goes on waiting, so that the other hosts find its member, too
            waited_s = CLOCK.now() - began
            if reason and waited_s > min(hint_s, timeout_s):
                reason = ". ".join(filter(None, [reason, await endpoint_problems(self._runs.client)]))
                if waited_s > timeout_s:
                    raise DeadlineExceededError(f"no raftkv cluster at {self.access.endpoints} after {timeout_s:g} s: {reason}")
                log_line(f"still waiting: {reason}")
                hint_s = 2 * hint_s + FIRST_S
            await asyncio.sleep(POLL_S if reason else 0)
        self._locks += filter(None, (lock(each.entered, fcntl.LOCK_SH) for each in self._folders.values()))
        await self._wait_for_own_members()
        self._tending = asyncio.get_running_loop().create_task(self._tend(self._runs), name="members of the job")

    async def next_round(self, node: str, joining: Coroutine[Any, Any, Round]) -> Round:
        """Returns the result of `joining` when the workers may start. Raises ConfigError if they must not.

        New members have the cluster id of the lost ones and lower revisions, so `joining` alone might never get a newer status.
        """
        loop = asyncio.get_running_loop()
        joined, lost = loop.create_task(joining), loop.create_task(self._lost.wait())
        try:
            await asyncio.wait([joined, lost], return_when=asyncio.FIRST_COMPLETED)
        finally:
            joined.cancel()
            lost.cancel()
            await asyncio.gather(joined, lost, return_exceptions=True)
        self.check()
        world = joined.result()
        await self._prepare_round(node)
        return world

    @property
    def lost(self) -> bool:
        """Whether the members have lost this node's run. Their job then belongs to another run."""
        return self._lost.is_set()

    def check(self) -> None:
        """Raises ConfigError if the members have lost this node's run. Any thread may call it; it does not block."""
        if self._lost.is_set():
            raise ConfigError(
                f"the members of job {self._settings.job} no longer know this node's run: a majority of them has lost its data, "
                "or the run has ended while this node was cut off. Start the job again on all nodes"
            )

    async def _prepare_round(self, node: str) -> None:
        assert self._runs is not None, "the node has entered"
        state = await self._runs.state()
        if state.run != self._run:
            self._lost.set()
        self.check()
        if self._settings.checkpoint_list and not state.restored:
            if state.generation == 0:
                raise ConfigError(f"the first node of the job had no {self._list_option}: all nodes need the same options")
            async with self._connected() as locking:
                await locking.restore(node)
        elif state.generation and not self._settings.checkpoint_list:
            raise ConfigError(f"the first node of the job had {self._list_option}: all nodes need the same options")

    async def leave(self) -> None:
        """Idempotent."""
        if self._tending is not None:
            self._tending.cancel()
            await asyncio.wait([self._tending])
        try:
            if self._runs is not None and self._run:
                with suppress(RaftKVError, TimeoutError):
                    await asyncio.wait_for(self._warn_about_record(self._runs), ATTEMPT_S)
            shared = self._unlock()
            if self._lease is not None:
                await self._lease.close(timeout=ATTEMPT_S)
            if self._runs is not None and self._run and not shared:
                await self._outlast_members(self._runs)
        finally:
            self._run, self._lease, self._tending = "", None, None
            await self._stack.aclose()

    # --- entering

    @asynccontextmanager
    async def _connected(self) -> AsyncIterator[Runs]:
        """A call that takes a lock needs its own. A client revokes the lease of its locks at its end, and would wait for ended members."""
        async with Client(self.access.endpoints, tls=self.access.tls, timeout=math.inf) as client:
            yield Runs(client, self._settings)

    async def _wait_for_ports(self, deadline: float) -> None:
        """Of the members that this node has started. The client's own retries would come up to a second late."""
        for endpoint, keeper in self._keepers.items():
            (address,) = parse_endpoints(endpoint)
            while keeper.poll() is None and CLOCK.now() < deadline:
                with suppress(OSError):  # also the timeout
                    async with asyncio.timeout(POLL_S):
                        _, connection = await asyncio.open_connection(address.host, address.port)
                    connection.close()
                    break
                await asyncio.sleep(LOCAL_POLL_S)

    async def _try_to_enter(self, runs: Runs) -> str:
        """Returns why the node has to wait, or an empty string."""
        try:
            async with asyncio.timeout(ATTEMPT_S):
                await self._check_cluster(runs.client)
                state, status = await runs.state(), await runs.job.status()
                if state.ended or (state.run and (status.phase == pb.CLOSED or await runs.superseded(state))):
                    return "nodes of the job's last run have not ended yet"
                if not await runs.enter(state, await self._hold_lease(runs)):
                    return "the run has just changed"
            entered = state
            if not state.run:
                async with asyncio.timeout(BEGIN_S), self._connected() as locking:
                    entered = await locking.begin()
        except TimeoutError:
            return self._without_quorum()
        except JobInUseError:  # they have joined the new members, and leave when they find that their run is lost
            return "nodes of the job's last run have not ended yet"
        self._run = entered.run
        self._describe(entered, first=not state.run)
        return ""

    async def _secret_mismatch(self) -> str:
        """The problem and its remedy if a member has another secret; otherwise empty. Raises ConfigError for one without TLS."""
        if not self._settings.secret or (tls := self.access.tls) is None:
            return ""
        addresses = parse_endpoints(self._settings.endpoints)
        found = await asyncio.gather(*(asyncio.to_thread(probe, each, tls, PROBE_S) for each in addresses))
        if "plain" in found:
            raise ConfigError(
                f"another cluster runs at {addresses[found.index('plain')].authority}, without TLS. Give each job ports of its own, "
                f"and all nodes of a job the same {SECRET}. To use that cluster, leave out `embed`"
            )
        if "untrusted" not in found and len(addresses) > 1:  # until the cluster has formed, only the peer ports are open
            peers = [peer_address(each, self._settings.peer_port) for each in addresses]
            found = await asyncio.gather(*(asyncio.to_thread(probe, each, tls, PROBE_S) for each in peers))
        return other_secret(addresses[found.index("untrusted")].authority, self._hosts[0]) if "untrusted" in found else ""

    async def _wait_for_own_members(self) -> None:
        """A host that trains again then also counts for the quorum, so the next one may be taken away."""
        deadline = CLOCK.now() + BEGIN_S
        for endpoint in self._folders:
            async with Client(endpoint, tls=self.access.tls, timeout=ATTEMPT_S) as client:
                while not await client.healthy():
                    await asyncio.to_thread(self._start_keepers)
                    if CLOCK.now() > deadline:
                        self._print(f"the member at {endpoint} has not joined yet: see {self._folders[endpoint].path}")
                        break
                    await asyncio.sleep(POLL_S)

    async def _check_cluster(self, client: Client) -> None:
        """The names of the members have the name of their cluster."""
        members = (await client.members()).members
        if foreign := [each for each in members if each.name and not each.name.endswith(f"@{self._settings.cluster}")]:
            raise ConfigError(
                f"another cluster runs at {self.access.endpoints}, with the member {foreign[0].name}. Give each job ports of its "
                "own, two for each member, and all nodes of a job the same endpoints. To use that cluster, leave out `embed`"
            )

    async def _hold_lease(self, runs: Runs) -> int:
        if self._lease is None or not self._lease.alive:
            lease = node_lease(runs.client, TTL_S, DISCONNECT_GRACE_S)
            await lease.open()
            self._lease = lease
        return self._lease.id

    def _describe(self, state: RunState, *, first: bool) -> None:
        if first and state.history == state.run and not self._settings.checkpoint_list:
            self._print(f"job {self._settings.job} starts its own cluster, with new members and an empty list of checkpoints")
        if self._folders and len(self._hosts) == 2:
            self._print("two members survive the loss of neither: name three hosts")

    def _without_quorum(self) -> str:
        here = ", ".join(str(each.path) for each in self._folders.values())
        return (
            f"No majority of the members responds. Each of their hosts needs a node of the job, with "
            f"the same id, endpoints and secret ({f'this host has its logs in {here}' if here else 'this host is none of them'}). "
            f"If most of them have lost their data, delete {self._settings.directory}/{self._settings.cluster}-* on the others"
        )

    async def _adopt_members(self, endpoints: Iterable[str]) -> None:
        """Adds those of the members that are on this host. A name may lead here only later, as that of a new pod does."""
        hosts = dict(zip(self._settings.endpoints, self._hosts, strict=True))
        for endpoint in endpoints:
            if endpoint in self._folders:
                continue
            if self._settings.forwarded or await asyncio.to_thread(is_this_host, hosts[endpoint]):
                folder = Folder(self._settings.folder(endpoint))
                self._locks.append(await asyncio.to_thread(folder.use))
                self._folders = {**self._folders, endpoint: folder}  # a thread may be reading it
                if self._run:
                    self._locks += filter(None, [lock(folder.entered, fcntl.LOCK_SH)])
                    self._print(f"{endpoint} now leads to this host: starting its member")

    def _start_keepers(self) -> None:
        """Blocks. Raises ConfigError if a keeper has given up."""
        for endpoint, folder in self._folders.items():
            if endpoint in self._keepers and (self._keepers[endpoint].poll() or 0) > 0:
                del self._keepers[endpoint]
                why = folder.failure.read_text() if folder.failure.exists() else f"see {folder.path}/keeper.log"
                if "in use" in why and len(self._hosts) > 1:
                    why = f"{why.rstrip()}. {TWO_PORTS}"
                raise ConfigError(f"the member of this host has failed: {why}")
            if (keeper := start_keeper(self._settings, endpoint)) is not None:
                self._keepers[endpoint] = keeper

    # --- during the run

    async def _tend(self, runs: Runs) -> None:
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._repeat(lambda: self._stay_in_run(runs)))
            tasks.create_task(self._repeat(lambda: self._keep_members(runs.client)))  # also while the other waits for a quorum
            if self._key_folder is not None:
                tasks.create_task(keep_fresh(self._settings, self._key_folder))

    async def _repeat(self, step: Callable[[], Coroutine[Any, Any, None]]) -> None:
        while True:
            await asyncio.sleep(TEND_S)
            try:
                async with asyncio.timeout(TTL_S):
                    await step()
            except (ConfigError, OSError) as error:
                if not isinstance(error, TimeoutError):
                    self._print(str(error))
            except RaftKVError:
                continue
            except RuntimeError:  # the interpreter is exiting, and starts no more threads
                return

    async def _stay_in_run(self, runs: Runs) -> None:
        """Replaces a lease that has ended."""
        if self._lease is None or not self._lease.alive:
            self._lease, state = None, await runs.state()
            if state.run != self._run:
                self._lost.set()
                self.check()
            await runs.enter(state, await self._hold_lease(runs))
        await self._warn_about_record(runs)

    async def _keep_members(self, client: Client) -> None:
        """Replaces keepers that were killed, reports members that are missing, and starts those that belong on this host."""
        if self._folders:
            await asyncio.to_thread(self._start_keepers)
        if news := await self._census.take(client):
            log_line(news)
        await self._adopt_members(self._census.missing)

    async def _warn_about_record(self, runs: Runs) -> None:
        if self._folders and await runs.has_only_record():
            self._print(
                f"WARNING: only the members on {', '.join(dict.fromkeys(self._hosts))} know the checkpoints of job "
                f"{self._settings.job}. On other hosts it would start from nothing: name a shared file with {self._list_option}"
            )

    # --- leaving

    def _unlock(self) -> bool:
        """Returns whether other nodes of this host use the members. The last of them waits."""
        while self._locks:
            os.close(self._locks.pop())
        started_here = any(keeper.poll() is None for keeper in self._keepers.values())
        return not started_here and any(is_locked(each.path) for each in self._folders.values())

    async def _follow_end(self, runs: Runs) -> None:
        """Returns when the run goes on without this node, or has had its time to end."""
        began = CLOCK.now()
        deadline = began + LEAVE_S
        while CLOCK.now() < deadline:
            with suppress(RaftKVError, TimeoutError):
                async with asyncio.timeout(4 * POLL_S):
                    state, status = await runs.state(), await runs.job.status()
                if state.run not in {"", self._run} or (state.nodes and not state.run):
                    break
                if not state.nodes or status.phase == pb.CLOSED or status.paused or status.HasField("preemption"):
                    deadline = min(CLOCK.now() + 2 * LEAVE_S, began + LAST_NODE_S)
            await asyncio.sleep(POLL_S)

    async def _outlast_members(self, runs: Runs) -> None:
        for keeper in self._keepers.values():
            keeper.send_signal(WAKE)
        async with asyncio.TaskGroup() as tasks:
            following = tasks.create_task(self._follow_end(runs))
            while not following.done() and any(is_locked(each.keeper) for each in self._folders.values()):
                await asyncio.wait([following], timeout=LOCAL_POLL_S)
            following.cancel()  # its last request may wait for a member that has ended
        for endpoint, keeper in self._keepers.items():
            if is_locked(self._folders[endpoint].keeper):
                self._print(f"the member at {endpoint} stays until the other nodes have ended (process {keeper.pid})")
                continue
            deadline = CLOCK.now() + LEAVE_S
            while keeper.poll() is None and CLOCK.now() < deadline:  # noqa: ASYNC110 (in atexit no thread can wait for it)
                await asyncio.sleep(LOCAL_POLL_S)

    def _print(self, text: str) -> None:
        if text not in self._printed:
            self._printed.add(text)
            log_line(text)


def job_members(job: str, access: Access, options: Mapping[str, Any], label: Callable[[str], str]) -> JobMembers | None:
    """Returns None unless the option `embed` is true. `label` names an option in messages. Raises ConfigError."""
    settings = embed_settings(job, access, options, label)
    if settings is None:
        return None
    if str(options.get("is_host", "")).lower() in IS_HOST:
        first, *others = parse_endpoints(settings.endpoints)
        if others:
            log_line(f"{label('is_host')}: no effect with several endpoints")
        else:
            settings = replace(settings, forwarded=not is_this_host(first.host))
    return JobMembers(settings, label("embed_checkpoint_list"))


def job_members_from_environment(job: str) -> JobMembers | None:
    """As `job_members`, with RAFTKV_EMBED and the other variables."""
    options = {name: os.environ.get(f"RAFTKV_{name.upper()}", "") for name in OPTIONS}
    return job_members(job, access_from(), options, lambda name: f"RAFTKV_{name.upper()}")


def is_this_host(host: str) -> bool:
    """Whether a name or address is one of this machine. Sends nothing to it."""
    try:
        found = socket.getaddrinfo(host, 1, type=socket.SOCK_DGRAM)
    except OSError:
        return host.partition(".")[0] == socket.gethostname().partition(".")[0]
    for family, kind, protocol, _, address in found:
        if ip_address(str(address[0]).partition("%")[0]).is_loopback:
            return True
        with suppress(OSError), socket.socket(family, kind, protocol) as probe:
            if family == socket.AF_INET:  # a secondary address would be reached from the primary one
                probe.bind((address[0], 0))  # with ip_nonlocal_bind this passes for any address, but then `connect` fails
            probe.connect(address)  # the kernel reaches an address of its own from that same address
            if probe.getsockname()[0] == address[0]:
                return True
    return False
