"""The process that keeps one member of a job's own cluster. It outlives the node that starts it, because other nodes need the member.

    what it finds                                        what it does
    no node is left in the run                           saves the list of checkpoints, and ends the run
    the run has ended, and no node of this host waits    exits; with `ended` it deletes the data first
    no quorum, and no node on this host                  exits after LINGER_S, and keeps the data
    the same, and it has never seen a run                exits after UNUSED_S
    another run has taken over the list                  fails the job
    its member has no quorum, or does not respond        what raftkv._cluster.membership decides

Schedulers signal all processes of a job at once, and the workers then need the cluster to agree on their last step. So keeper and
member run with these signals blocked, and the member is ended with SIGKILL, which costs Raft nothing.
"""

import asyncio
import fcntl
import gc
import json
import logging
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

from raftkv._cluster.membership import ATTEMPTS, Action, Quorum, WithData, decide
from raftkv._runtime.clock import SystemClock
from raftkv._runtime.file_times import REFRESH_S
from raftkv.client import Client
from raftkv.client.transport.endpoint import parse_endpoint, parse_endpoints
from raftkv.embed.checkpoint_list import CheckpointList
from raftkv.embed.member import Member, listening_everywhere
from raftkv.embed.run import Runs, RunState
from raftkv.embed.secret import OPEN
from raftkv.embed.settings import EmbedSettings
from raftkv.errors import ConfigError, RaftKVError
from raftkv.pb import rendezvous as pb

POLL_S = 0.25
CALL_S = 2.0
LINGER_S = 60.0
"""A member without a node on its host waits this long for a quorum."""
UNUSED_S = 1.0
"""The same before its first run: the start was given up, and the next one needs the ports."""
STEP_S = 5.0
"""The most that one step counts for a timeout. The rest was a pause of this process, in which it has observed nothing."""
FAREWELL_S = 10.0
"""A member waits this long for the others to apply the end of the run."""
BLOCKED = frozenset(
    {signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2, signal.SIGXCPU}
)
WAKE = signal.SIGURG
"""A node sends it to its keeper when it has left the run. A keeper that is still starting ignores it."""
CLOCK = SystemClock()

_LOG = logging.getLogger("raftkv.embed")


class Folder:
    """The folder of a member. Its locks end with their processes, however those end.

    the folder itself    shared by the nodes of this host that need the member; exclusive while the keeper exits
    entered.lock         shared by those of them that are in the run
    keeper.lock          exclusive, by the keeper
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.entered = path / "entered.lock"
        self.keeper = path / "keeper.lock"
        self.failure = path / "failure"
        """Why the last keeper has given up."""

    def use(self) -> int:
        """Creates the folder, and returns the descriptor of its shared lock. Raises ConfigError."""
        while True:
            self.path.mkdir(mode=0o700, exist_ok=True)
            with suppress(FileNotFoundError):  # a keeper has just deleted it
                if self.path.lstat().st_uid not in {0, os.getuid()}:  # in a folder that all share, such as /scratch
                    raise ConfigError(f"{self.path} belongs to another user: choose another folder for the members")
                descriptor = os.open(self.path, os.O_RDONLY)
                fcntl.flock(descriptor, fcntl.LOCK_SH)
                if self.path.exists() and os.path.samestat(os.fstat(descriptor), self.path.stat()):
                    return descriptor
                os.close(descriptor)


def lock(path: Path, operation: int = fcntl.LOCK_EX | fcntl.LOCK_NB) -> int | None:
    """Returns the descriptor that holds the lock; None: another one holds it."""
    descriptor = os.open(path, os.O_RDONLY if path.is_dir() else os.O_RDWR | os.O_CREAT, 0o600)
    try:
        fcntl.flock(descriptor, operation)
    except BlockingIOError:
        os.close(descriptor)
        return None
    return descriptor


def is_locked(path: Path) -> bool:
    """Creates nothing, because a keeper may be deleting the folder."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except FileNotFoundError:
        return False
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(descriptor)
    return False


def start_keeper(settings: EmbedSettings, endpoint: str) -> subprocess.Popen[bytes] | None:
    """Returns None if the member has a keeper. The caller holds the lock of `Folder.use`."""
    folder = Folder(settings.folder(endpoint))
    if (held := lock(folder.keeper)) is None:
        return None
    before = signal.pthread_sigmask(signal.SIG_BLOCK, BLOCKED)  # children inherit the mask
    try:
        folder.failure.unlink(missing_ok=True)
        with (folder.path / "keeper.log").open("ab") as log:
            keeper = subprocess.Popen(  # noqa: S603 (this module)
                [sys.executable, "-P", "-m", __name__, str(folder.path)],
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                pass_fds=[held],
                start_new_session=True,
            )
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
        os.close(held)
    assert keeper.stdin is not None
    with suppress(BrokenPipeError), keeper.stdin:
        keeper.stdin.write(json.dumps([endpoint, asdict(settings)]).encode())
    return keeper


class KeptMember(Member):
    """A member of a job's own cluster."""

    def report(self, level: int, text: str) -> None:
        """The member's own log has it."""

    def take_exits(self) -> int:
        """How often the process has ended by itself since the last call."""
        exits, self._exits = self._exits, 0
        return exits

    def keep_plain_peer_urls(self) -> None:
        """With TLS: gives the members the peer URLs that they would have without it, because those are stored in their data."""
        names = ("initial-cluster", "initial-advertise-peer-urls")
        plain = {name: self.flags[name].replace("https://", "http://") for name in names}
        self.flags = {**self.flags, **plain, "peer-always-tls": "true"}

    def _new_reconciler(self, retired: set[str]) -> None:
        """The endpoints of a job's cluster never change."""


class Keeper:
    """Follows the table at the head of this module."""

    def __init__(self, settings: EmbedSettings, endpoint: str) -> None:
        self._settings = settings
        self._folder = Folder(settings.folder(endpoint))
        options = {"auto-compaction-retention": "1h"}
        if settings.forwarded:
            own = parse_endpoint(endpoint, tls=bool(settings.secret or settings.certificate))
            options |= listening_everywhere(own, settings.peer_port)
        if len(settings.endpoints) == 1 and settings.peer_port is None:  # it never gets a peer, so the URL only names it
            scheme = "https" if settings.secret or settings.certificate else "http"
            options["listen-peer-urls"] = f"{scheme}://127.0.0.1:0"
        tls = settings.tls
        if settings.secret:
            hosts = [each.host for each in parse_endpoints(settings.endpoints)]
            tls = settings.certificates(settings.cluster, hosts, self._folder.path / "tls")
        self._member = KeptMember(
            endpoint,
            settings.endpoints,
            data_dir=self._folder.path,
            cluster=settings.cluster,
            secret=OPEN if tls is None else None,
            tls=tls,
            peer_port=settings.peer_port,
            options=options,
            form_with_majority=True,
        )
        if settings.has_user_secret:
            self._member.keep_plain_peer_urls()
        self._views = {
            each: Runs(Client(each, tls=self._member.tls, timeout=CALL_S, wait_for_ready=False), settings)
            for each in settings.endpoints
        }
        self._own = self._views.pop(endpoint)
        self._peer_url = self._member.flags["initial-advertise-peer-urls"]
        self._stepped_at = self._saved_at = CLOCK.now()
        self._unneeded_s = self._silent_s = 0.0
        self._saved: object = None
        self._refusals = self._failures = self._restarts = 0
        self._linger_s = UNUSED_S
        self._run_seen = self._folder_is_deleted = False
        self._step_is_due = asyncio.Event()
        """Ends the pause between two steps, because the last node waits for the end of its member."""

    async def keep(self) -> None:
        """Returns when the member is no longer needed. Raises ConfigError if it cannot run."""
        asyncio.get_running_loop().add_signal_handler(WAKE, self._step_is_due.set)
        await self._start()
        refreshing = asyncio.get_running_loop().create_task(keep_fresh(self._settings, self._folder.path))
        try:
            while not await self._step():
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._step_is_due.wait(), POLL_S)
        finally:
            refreshing.cancel()
            self._member.stop(0)
            if not self._folder_is_deleted:  # otherwise a folder of that name belongs to the next keeper
                shutil.rmtree(self._folder.path / "tls", ignore_errors=True)

    async def _step(self) -> bool:
        """Returns whether to exit."""
        self._step_is_due.clear()
        before, self._stepped_at = self._stepped_at, CLOCK.now()
        elapsed_s = min(self._stepped_at - before, STEP_S)
        self._unneeded_s = 0.0 if is_locked(self._folder.path) else self._unneeded_s + elapsed_s
        self._failures += self._member.take_exits()
        local = await _state(self._own, serializable=True)
        if local is None:
            self._silent_s += elapsed_s
            await self._retry_refusal()
            await self._recover(None)
        else:
            self._silent_s = self._refusals = 0
            self._run_seen |= bool(local.run or local.nodes)
            if self._run_seen:
                self._linger_s = LINGER_S
            if (decision := decide(self._observations(local))).action is Action.DELETE:
                return await self._delete_data(decision.reason)
            if (state := await _state(self._own)) is not None:
                self._failures = self._restarts = 0  # not earlier: one that has lost entries responds before each exit
                await self._attend(state)
            else:
                await self._recover(local)
            if self._run_seen and not local.run and not local.nodes and not is_locked(self._folder.path):
                await self._until_others(lambda other: not other.run)
                return await self._leave()
        if not self._folder.path.exists():  # a scheduler's clean-up
            return True
        return self._unneeded_s > self._linger_s and await self._leave()

    async def _leave(self) -> bool:
        """Keeps the lock until the process exits, so that a node that arrives now starts a new keeper."""
        for _ in range(ATTEMPTS):  # `is_locked` holds it for a moment
            if lock(self._folder.path) is not None:
                return True
            await asyncio.sleep(POLL_S / 10)
        return False

    async def _attend(self, state: RunState) -> None:
        """With a quorum."""
        if state.nodes:
            self._unneeded_s = 0.0
        if not state.run:
            return
        try:
            # a node of the job that stalls may lose its key, but not the lease that a keeper of JAX holds, nor a lock of this host
            if state.nodes or is_locked(self._folder.entered) or (await self._own.job.status()).phase == pb.FORMED:
                self._unneeded_s = 0.0
                if self._settings.checkpoint_list and CLOCK.now() - self._saved_at >= self._settings.interval_s:
                    self._saved_at = CLOCK.now()
                    status = await self._own.client.status(self._member.endpoint)
                    if status.leader == status.header.member_id:
                        await self._save(state)
                return
            await self._save(state)  # if that fails, the run does not end, and the data stays
            others = await asyncio.gather(*map(_state, self._views.values()))
            all_respond = all(other is not None and other.history == state.history for other in others)
            if await self._own.end(state, delete_data=all_respond and not await self._own.has_only_record()):
                self._step_is_due.set()
        except RaftKVError as error:
            _LOG.warning("%s", error)

    async def _save(self, state: RunState) -> None:
        runs = self._own
        if await runs.superseded(state):
            if (await runs.job.status()).phase not in {pb.NO_JOB, pb.CLOSED}:
                await runs.job.close(f"another run has taken over {self._settings.checkpoint_list}", outcome=pb.FAILED)
        elif state.restored and (current := (state.run, list(await runs.job.checkpoints()))) != self._saved:
            checkpoints = await runs.job.checkpoints(shards=True)
            await runs.write_list(CheckpointList(self._settings.job, state.run, state.generation, checkpoints))
            self._saved = current

    async def _retry_refusal(self) -> None:
        """The end of an earlier run can make a first start fail, so a failure is final only if it repeats."""
        if (failure := self._member.failure) is not None:
            self._refusals += 1
            if self._refusals >= ATTEMPTS:
                raise failure
            self._member.stop(0)
            await self._start()

    def _observations(self, local: RunState | None, others: Sequence[Quorum] = ()) -> WithData:
        """Members are named by their peer URLs, and only the number of the others matters."""
        return WithData(
            own=self._peer_url,
            listed={self._peer_url, *self._views},
            history=local.history if local else "",
            ended=local is not None and local.ended,
            failures=self._failures,
            restarts=self._restarts,
            silent_s={self._peer_url: self._silent_s},
            others=others,
        )

    async def _others(self) -> list[Quorum]:
        """Each member counts once, because two names may lead to the same one."""
        found: dict[int, Quorum] = {}

        async def request(view: Runs) -> None:
            with suppress(RaftKVError):
                state, response = await view.state(), await view.client.members()
                urls = {url for each in response.members for url in each.peerURLs}
                found[response.header.member_id] = Quorum(urls, state.history)

        await asyncio.gather(*map(request, self._views.values()))
        return list(found.values())

    async def _recover(self, local: RunState | None) -> None:
        """Without a quorum. `local`: None if the member does not respond at all."""
        decision = decide(self._observations(local, await self._others()))
        if decision.action is Action.REMOVE:
            await self._request_removal(decision.reason)
        elif decision.action in {Action.RESTART, Action.SET_ASIDE}:
            _LOG.warning("restarting the member: %s", decision.reason)
            self._member.stop(0)
            decision = decide(self._observations(local, await self._others()))  # it may have joined before it was stopped
            if decision.action is Action.SET_ASIDE and (data := self._folder.path / "data").exists():
                kept = data.rename(f"{data}.removed-{os.urandom(4).hex()}")
                _LOG.warning("the data is now in %s: %s", kept, decision.reason)
                self._run_seen = False
            self._failures, self._restarts = 0, self._restarts + 1
            await self._start()

    async def _request_removal(self, reason: str) -> None:
        for view in self._views.values():
            with suppress(RaftKVError):
                for each in (await view.client.members()).members:
                    if self._peer_url in each.peerURLs:
                        _LOG.warning("requesting the removal of the member: %s", reason)
                        await view.client.member_remove(each.ID)
                return

    async def _delete_data(self, reason: str) -> bool:
        await self._until_others(lambda other: other.ended or not other.history)
        self._member.stop(0)
        _LOG.warning("deleting the data: %s", reason)
        if await self._leave():
            shutil.rmtree(self._folder.path, ignore_errors=True)
            self._folder_is_deleted = True
            return True
        for each in self._folder.path.glob("data*"):
            shutil.rmtree(each, ignore_errors=True)
        self._run_seen = False
        await self._start()
        return False

    async def _start(self) -> None:
        if not (self._folder.path / "data").exists():
            await self._until_others(lambda other: not other.ended)  # or the member would join a cluster that is ending
        self._member.start()
        self._silent_s = 0.0

    async def _until_others(self, reached: Callable[[RunState], bool]) -> None:
        """Waits until each other member has reached a state or does not respond, but at most FAREWELL_S."""
        deadline = CLOCK.now() + FAREWELL_S
        while CLOCK.now() < deadline:
            others = await asyncio.gather(*(_state(each, serializable=True) for each in self._views.values()))
            if all(other is None or reached(other) for other in others):
                return
            await asyncio.sleep(POLL_S)


async def keep_fresh(settings: EmbedSettings, folder: Path) -> None:
    """Protects a folder from cleaners of temporary files, until it is cancelled."""
    while True:
        with suppress(RuntimeError):  # no thread can start now
            await asyncio.to_thread(settings.refresh_times, folder)
        await asyncio.sleep(REFRESH_S)


async def _state(runs: Runs, *, serializable: bool = False) -> RunState | None:
    try:
        return await runs.state(serializable=serializable)
    except RaftKVError:
        return None


def _main() -> None:
    gc.freeze()  # shortens the exit
    endpoint, given = json.load(sys.stdin)
    given.update(endpoints=tuple(given["endpoints"]), certificate=tuple(given["certificate"]))
    settings = EmbedSettings(**given)
    logging.basicConfig(format="%(asctime)s %(message)s")
    logging.getLogger("raftkv.client").setLevel(logging.ERROR)
    try:
        asyncio.run(Keeper(settings, endpoint).keep())
    except ConfigError as error:
        Folder(settings.folder(endpoint)).failure.write_text(str(error))
        sys.exit(1)


if __name__ == "__main__":
    _main()
