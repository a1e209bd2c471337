"""A member of a cluster, run by the user's own program."""

import errno
import logging
import os
import re
import signal
import socket
import threading
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path
from types import TracebackType
from typing import IO, Any, ClassVar, Self

from raftkv import require
from raftkv._runtime.clock import SystemClock
from raftkv.client import BlockingClient, Client, TLSConfig
from raftkv.client.transport.endpoint import MAX_PORT, ServerAddress, parse_endpoint, parse_endpoints
from raftkv.embed.process import SERVE, IsolatedProcess, Process, as_flags, command_line, member_flags
from raftkv.embed.reconciler import Reconciler, write_endpoints
from raftkv.embed.secret import OPEN, certificates_from, check_secret
from raftkv.errors import ConfigError, DeadlineExceededError, NotAllowedError, ProcessEndedError, RaftKVError

RESTART_S = 1.0
POLL_S = 0.1
STOP_S = 8.0
"""Time for a member to stop before it is killed."""
WRONG_SETTINGS = 2
"""Exit code of a member with invalid settings, which is not restarted."""
MAX_LOG_BYTES = 16 * 1024 * 1024
CLOCK = SystemClock()

_LOG = logging.getLogger("raftkv.embed")


class Member:
    """A member in a child process, for `with`; or call `start` and `stop`. It is restarted if it dies, and ends with this process.

    Members without data form the cluster when all of them run. One that has lost its data replaces itself. One that is
    taken off `endpoints` is removed when it has stopped.

    Args:
        endpoint: `host:port` at which this member serves clients.
        endpoints: Those of all members, in any order; None: this is the only one.
        data_dir: A folder on a local disk, for the data and the log. It is kept.
        cluster: The name of the cluster. Members with different names never mix.
        secret: A text that all members share. Only those that have it can connect, and traffic is encrypted. "none": any host
            can connect. Beyond loopback, a member needs this argument or `tls`.
        tls: Instead of `secret`: the authority and a member's certificate, as `raftkv cert` creates them.
        peer_port: The port for other members, the same on all hosts; None: the one after each member's own.
        options: Further flags of `raftkv serve`, such as `{"quota-backend-bytes": "8GiB"}`.
        form_with_majority: A majority without data forms the cluster. If a missing member has data, that is a second cluster.

    Raises:
        ConfigError: An argument is invalid.
        ModuleNotFoundError: Only raftkv-client is installed.
    """

    process_type: ClassVar[type[Process]] = IsolatedProcess

    def __init__(
        self,
        endpoint: str,
        endpoints: str | Iterable[str] | None = None,
        *,
        data_dir: str | os.PathLike[str],
        cluster: str = "raftkv",
        secret: str | None = None,
        tls: TLSConfig | None = None,
        peer_port: int | None = None,
        options: Mapping[str, object] | None = None,
        form_with_majority: bool = False,
    ) -> None:
        require("rocksdict", "raftkv.embed")
        is_open, secret = secret == OPEN, None if secret == OPEN else secret
        secure = secret is not None or tls is not None
        own = parse_endpoint(endpoint, tls=secure)
        members = parse_endpoints(endpoint if endpoints is None else endpoints, tls=secure)
        if own not in members:
            raise ConfigError(f"endpoint {own} is not one of the endpoints {', '.join(map(str, members))}")
        check_members(members, peer_port, secure=secure)
        if not (secure or is_open or is_loopback(own.host)):
            raise ConfigError(
                f"every host could read and change the data at {own}: give all members of a new cluster the same `secret`. "
                f'To keep the ports open, or the data of a cluster without TLS, pass secret="{OPEN}"'
            )
        if not re.fullmatch(r"[\w.-]+", cluster):
            raise ConfigError(f"cluster {cluster!r}: write a name of letters, digits, dots and hyphens")
        self.data_dir = Path(data_dir).expanduser().absolute()
        self.endpoint = own.authority
        self.endpoints = [each.authority for each in members]
        self.tls = self._credentials(secret, tls, cluster, [each.host for each in members])
        """The TLS settings for clients; None: the member uses no TLS."""
        flags = _flags(own, members, peer_port, cluster, self.data_dir / "data") | _tls_flags(self.tls)
        self._has_own_cluster = "initial-cluster" in as_flags(options)
        flags["form-with-majority"] = str(form_with_majority).lower()
        flags |= {"initial-cluster-token": cluster, "log-level": "warn"} | as_flags(options)
        self.flags: Mapping[str, str] = flags
        """Those of `raftkv serve`, by their names."""
        self.name = flags["name"]
        self.log = self.data_dir / "member.log"
        self.failure: ConfigError | None = None
        """Set if the member rejects its settings, finds its ports or its data in use, or loses `data_dir`. It is not restarted then."""
        self._process = self._new_process()
        self._peer_port = peer_port
        self._reconciler: Reconciler | None = None
        self._exits = 0
        self._owner = os.getpid()
        self._stopping = threading.Event()
        self._supervisor: threading.Thread | None = None
        self._last_error = ""
        self._address, self._port_was_taken = own, False

    def _new_process(self) -> Process:
        """If the member was removed, it joins again after `start`, but not after a restart by the supervisor."""
        instance = {} if self._has_own_cluster else {"instance-id": os.urandom(8).hex()}
        return self.process_type(f"member {self.name}", command_line(SERVE, {**instance, **self.flags}), log=self.log)

    def _credentials(self, secret: str | None, tls: TLSConfig | None, cluster: str, hosts: Sequence[str]) -> TLSConfig | None:
        if secret is None:
            check_certificate(tls)
            return tls
        if tls is not None:
            raise ConfigError("give either secret or tls, not both")
        check_secret(secret, "secret")
        return certificates_from(secret, cluster, hosts, self.data_dir / "tls")

    def __repr__(self) -> str:
        return f"<Member {self.endpoint} of {','.join(self.endpoints)}>"

    @property
    def pid(self) -> int:
        """The id of the member's current or last process."""
        return self._process.pid

    def start(self) -> None:
        """Starts the process, without waiting for it or for the other members. Does nothing if it runs.

        Raises:
            ConfigError: Most of the endpoints are new to this data, so they could form a second cluster.
        """
        if self._supervisor is not None and self._supervisor.is_alive():
            return
        self.data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        if not self._has_own_cluster:
            self._reconciler = self._new_reconciler(self._record_endpoints())
        self.failure, self._port_was_taken = None, _is_taken(self._address)
        self._stopping.clear()
        output = self.log.open("a+", errors="replace")
        self._process = self._new_process()
        self._process.start()
        self._supervisor = threading.Thread(target=self._supervise, args=(output,), name=self._process.name, daemon=True)
        self._supervisor.start()

    def _record_endpoints(self) -> set[str]:
        """Returns the endpoints that only earlier starts with this data had."""
        record, earlier = self.data_dir / "endpoints", self.data_dir / "retired"
        has_data = Path(self.flags["data-dir"]).exists()
        known, retired = (each.read_text().split() if has_data and each.exists() else [] for each in (record, earlier))
        if known and len(set(self.endpoints) - {self.endpoint, *known, *retired}) > len(self.endpoints) // 2:
            raise ConfigError(
                f"{self.data_dir} has the data of a cluster of {', '.join(known)}, and the new endpoints could form a second one. "
                f"Add one member at a time, or delete the folder to begin anew. If the members have only moved, delete {record}"
            )
        unlisted = {*known, *retired} - set(self.endpoints)
        write_endpoints(earlier, unlisted)
        write_endpoints(record, self.endpoints)
        return unlisted

    def _new_reconciler(self, retired: set[str]) -> Reconciler | None:
        addresses = parse_endpoints([*self.endpoints, *retired], tls=self.tls is not None)
        urls = {each.authority: _url(peer_address(each, self._peer_port)) for each in addresses}
        return Reconciler(self.endpoint, urls, self.data_dir / "retired", tls=self.tls, report=self.report)

    def wait_ready(self, timeout: float | None = None) -> None:
        """Blocks until this member serves requests, which needs a majority of the members.

        Raises:
            ConfigError: The member cannot run (see `failure`), or its arguments allow no quorum with this data.
            DeadlineExceededError: It is not ready after `timeout` seconds.
        """
        began = CLOCK.now()
        while self.failure is None:
            if self._supervisor is None or self._stopping.is_set():
                raise RaftKVError(f"member {self.name} is not started")
            if self._port_was_taken:  # another copy of this member would respond in its place
                raise ConfigError(f"{self.name} cannot run: {self.endpoint} is in use")
            if self._serves():
                if self._reconciler is not None:
                    self._reconciler.compare()
                return
            if self._reconciler is not None and (refusal := self._reconciler.refusal):
                raise ConfigError(f"{self.name} cannot serve: {refusal}")
            if timeout is not None and CLOCK.now() - began > timeout:
                raise DeadlineExceededError(
                    f"member {self.name} is not ready after {timeout:g} s: a majority of {', '.join(self.endpoints)} must run, "
                    f"and at the first start all of them, unless form_with_majority is set. Its log is {self.log}"
                )
            self._stopping.wait(POLL_S)
        raise self.failure

    def stop(self, timeout: float = STOP_S) -> None:
        """Ends the process, with SIGKILL after `timeout` seconds. The data stays. Does nothing in a forked child."""
        if self._supervisor is None or os.getpid() != self._owner:
            return
        self._stopping.set()
        self._supervisor.join()
        self._supervisor = None
        with suppress(ProcessEndedError):
            self._process.send_signal(signal.SIGTERM)
            self._process.wait_for_end(timeout)

    def client(self, **options: Any) -> Client:
        """A new client of all members. `options`: those of Client."""
        return Client(self.endpoints, tls=self.tls, **options)

    def blocking_client(self, **options: Any) -> BlockingClient:
        """As `client`, for code without asyncio."""
        return BlockingClient(self.endpoints, tls=self.tls, **options)

    def __enter__(self) -> Self:
        """Starts the member, and waits until it is ready."""
        self.start()
        try:
            self.wait_ready()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.stop()

    def report(self, level: int, text: str) -> None:
        """Called on a thread for each start and end of the process, and each line of its output. Logs to `raftkv.embed`."""
        _LOG.log(level, "member %s: %s", self.name, text)

    def _serves(self) -> bool:
        """Another cluster may answer at this endpoint while the process is still starting, so the member's name counts, too."""
        with BlockingClient(self.endpoint, tls=self.tls, timeout=1.0, wait_for_ready=False) as client:
            try:
                status = client.status(self.endpoint)
                client.get("\0")
                return any(status.header.member_id == each.ID and each.name == self.name for each in client.members().members)
            except NotAllowedError:
                return True  # authentication is on
            except RaftKVError:
                return False

    def _supervise(self, output: IO[str]) -> None:
        with output:
            while True:
                self.report(logging.INFO, f"process {self.pid} serves clients at {self.endpoint}")
                self._last_error = ""
                while self._process.running:
                    self._relay(output)
                    if self._reconciler is not None and not self._port_was_taken:  # or another cluster would respond
                        self._reconciler.compare_if_due()
                    if self._stopping.wait(POLL_S):
                        return
                self._relay(output)
                code = self._process.wait_for_end(0)
                if code == WRONG_SETTINGS:
                    self.failure = ConfigError(f"{self.name} cannot run: {self._last_error.removeprefix('Error: ')}")
                    self.report(logging.ERROR, str(self.failure))
                    return
                self._exits += 1
                if self._last_error:
                    self.report(logging.WARNING, self._last_error)
                how = f"killed by {signal.Signals(-code).name}" if code < 0 else f"exit code {code}"
                self.report(logging.WARNING, f"ended ({how}), restarting")
                if self._stopping.wait(RESTART_S):
                    return
                if not self.data_dir.is_dir():
                    self.failure = ConfigError(f"{self.name} cannot run: {self.data_dir} was deleted")
                    self.report(logging.ERROR, str(self.failure))
                    return
                self._process.start()

    def _relay(self, output: IO[str]) -> None:
        while line := output.readline():
            if line.startswith("Error: "):
                self._last_error = line.rstrip()
            else:
                self.report(logging.WARNING, line.rstrip())
        if output.tell() > MAX_LOG_BYTES:
            output.seek(0)
            output.truncate()


def check_members(members: Sequence[ServerAddress], peer_port: int | None, *, secure: bool) -> None:
    """Raises ConfigError unless members can run at these endpoints."""
    if not secure and any(each.tls for each in members):
        raise ConfigError("members at https:// endpoints need a secret or certificates")
    taken = {(each.host, each.port) for each in members}
    for each in members:
        if (address := _ip(each.host)) is not None and address.is_unspecified:
            raise ConfigError(f"endpoint {each}: write the name or address at which the others reach this host")
        if not 0 < (port := peer_address(each, peer_port).port) <= MAX_PORT or (each.host, port) in taken:
            raise ConfigError(f"the member at {each} needs port {port} for the other members, too: choose other ports")
        taken.add((each.host, port))
    if len({is_loopback(each.host) for each in members}) > 1:
        raise ConfigError(f"endpoints {', '.join(map(str, members))}: other hosts cannot reach a loopback address")


def check_certificate(tls: TLSConfig | None) -> None:
    """Raises ConfigError unless `tls` is None or has all that a member needs."""
    if tls is not None and not (tls.ca_file and tls.cert_file and tls.key_file):
        raise ConfigError("a member with TLS needs ca_file, cert_file and key_file: create them with `raftkv cert`")


def is_loopback(host: str) -> bool:
    """Whether a host, as it is written, means the machine itself on every machine."""
    address = _ip(host)
    return host == "localhost" if address is None else address.is_loopback


def free_ports() -> tuple[int, int]:
    """A client port and a peer port that are free now."""
    with socket.create_server(("127.0.0.1", 0)) as one, socket.create_server(("127.0.0.1", 0)) as other:
        return one.getsockname()[1], other.getsockname()[1]


def listening_everywhere(own: ServerAddress, peer_port: int | None) -> dict[str, str]:
    """The flags for a member whose endpoint may be no address of its host."""
    everywhere = replace(own, host="::" if ":" in own.host else "0.0.0.0")  # noqa: S104 (documented)
    return {"listen-client-urls": _url(everywhere), "listen-peer-urls": _url(peer_address(everywhere, peer_port))}


def _is_taken(address: ServerAddress) -> bool:
    try:
        socket.create_server(
            (address.host, address.port), family=socket.AF_INET6 if ":" in address.host else socket.AF_INET
        ).close()
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False


def _ip(host: str) -> Any:
    try:
        return ip_address(host)
    except ValueError:
        return None


def peer_address(member: ServerAddress, peer_port: int | None) -> ServerAddress:
    """Returns the peer address for a member's client endpoint."""
    return replace(member, port=member.port + 1 if peer_port is None else peer_port)


def _url(address: ServerAddress) -> str:
    return f"{'https' if address.tls else 'http'}://{address.authority}"


def _flags(
    own: ServerAddress, members: Sequence[ServerAddress], peer_port: int | None, cluster: str, data: Path
) -> dict[str, str]:
    peer = peer_address(own, peer_port)
    first = ",".join(sorted(f"{each.authority}@{cluster}={_url(peer_address(each, peer_port))}" for each in members))
    flags = member_flags(
        f"{own.authority}@{cluster}", data, client_url=_url(own), peer_url=_url(peer), cluster=first, state="auto"
    )
    if _ip(own.host) is None and not is_loopback(own.host):  # on the host itself, its name may stand for a loopback address
        flags |= listening_everywhere(own, peer_port)
    return flags


def _tls_flags(tls: TLSConfig | None) -> dict[str, str]:
    if tls is None:
        return {}
    files = {"cert-file": tls.cert_file, "key-file": tls.key_file, "trusted-ca-file": tls.ca_file}
    flags = {name: str(Path(file or "").absolute()) for name, file in files.items()} | {"client-cert-auth": "true"}
    return flags | {f"peer-{name}": value for name, value in flags.items()}
