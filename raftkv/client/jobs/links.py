"""Tests the connections to other nodes in the background. The cluster names the partners, and judges the results."""

import asyncio
import os
import socket
import struct
import sys
from collections.abc import AsyncIterator, Callable, Collection, Iterable
from contextlib import asynccontextmanager, closing, suppress
from typing import NamedTuple

from raftkv._runtime.log_line import log_line
from raftkv.client.jobs.address import address_towards, is_local_only
from raftkv.client.jobs.participant import Participant, channel_of
from raftkv.client.transport.endpoint import parse_endpoints
from raftkv.errors import RaftKVError
from raftkv.pb import rendezvous as pb
from raftkv.training.job_account import broken_links, line_of, printable

CONNECT_S = 3.0
ATTEMPTS = 2
"""The first may time out only because this process was suspended."""
LISTENERS_POLL_S = 2.0
_SIOCGIFADDR = 0x8915


class WorkersAddress(NamedTuple):
    """The address at which the workers of this node will probably listen."""

    host: str
    """Empty: unknown, or a loopback address."""
    loopback: str = ""
    """As JoinRequest.loopback."""


def workers_address(endpoints: Iterable[str]) -> WorkersAddress:
    """Blocks. gloo takes the interface in its variable, or else the address of the host's name; NCCL needs no such name."""
    interfaces, name = interface_addresses(), socket.gethostname()
    if chosen := os.environ.get("GLOO_SOCKET_IFNAME", "").partition(",")[0]:
        host = interfaces.get(chosen, "")
        if host.startswith("127."):
            return WorkersAddress("", printable(f"GLOO_SOCKET_IFNAME={chosen} on {name} is the loopback interface"))
        return WorkersAddress(host)
    is_local = is_local_only(name)
    if chosen := os.environ.get("NCCL_SOCKET_IFNAME", ""):
        host = next((address for each, address in interfaces.items() if _nccl_takes(each, chosen)), "")
    elif is_local:
        host = address_towards(parse_endpoints(endpoints)) or ""
    else:
        host = str(socket.getaddrinfo(name, 0, type=socket.SOCK_STREAM)[0][4][0])
    if host and is_local_only(host):
        host = ""
    if not is_local:
        return WorkersAddress(host)
    remedy = "".join(f" (its address {host} is on {each})" for each, address in interfaces.items() if address == host)
    return WorkersAddress(host, printable(f"the host name {name} resolves to a loopback address there, or to none{remedy}"))


def interface_addresses() -> dict[str, str]:
    """Their IPv4 addresses, by name."""
    if sys.platform != "linux":
        return {}
    import fcntl  # noqa: PLC0415  # Windows lacks it

    found = {}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        for _, name in socket.if_nameindex():
            with suppress(OSError):
                found[name] = socket.inet_ntoa(fcntl.ioctl(probe, _SIOCGIFADDR, struct.pack("256s", os.fsencode(name)))[20:24])
    return found


def _nccl_takes(interface: str, chosen: str) -> bool:
    """NCCL_SOCKET_IFNAME lists prefixes, or whole names after `=`. `^` inverts the list."""
    names = tuple(chosen.lstrip("^=").split(","))
    is_listed = interface in names if "=" in chosen else interface.startswith(names)
    return is_listed != chosen.startswith("^")


class _Closing(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        transport.close()


class LinkTester:
    """For one node.

    The script or NCCL may choose another network than the tested one. So a failure is printed only when the workers listen at
    the tested address, and is withdrawn when they listen elsewhere. A health check does not wait for them.
    """

    def __init__(
        self, participant: Participant, exclusion_s: float | None = None, listening: Callable[[], Collection[str]] = tuple
    ) -> None:
        """`exclusion_s`: for how long the node excludes itself if it is the unreachable one; 0: without a limit; None: it does not.

        `listening` returns the addresses at which the workers listen, and may block.
        """
        self._listening = listening
        self._is_used: bool | None = None if exclusion_s is None else True
        """Whether the workers use the tested network; None: unknown."""
        self._node = participant
        self._channel = channel_of(participant)
        self._exclusion_s = exclusion_s
        self._errors: dict[str, str] = {}
        """By link, for the last partners."""
        self._printed = ""

    @asynccontextmanager
    async def serving(self, address: WorkersAddress) -> AsyncIterator[None]:
        """Enter it before the node joins. Its port accepts connections, and reads nothing. Raises OSError."""
        self._channel.join.loopback = address.loopback
        if not address.host:
            yield
            return
        loop = asyncio.get_running_loop()
        with closing(await loop.create_server(_Closing, address.host, 0)) as server:
            self._channel.join.link = f"{address.host}:{server.sockets[0].getsockname()[1]}"
            task = loop.create_task(self._follow(address.host), name="tests of links")
            try:
                yield
            finally:
                task.cancel()

    async def _follow(self, host: str) -> None:
        last = pb.JobStatus()
        with suppress(RaftKVError):
            while True:
                status = await self._next_status(last)
                again = status.token not in {0, last.token}
                if self._awaits_workers(status) and (hosts := await asyncio.to_thread(self._listening)):
                    self._is_used = host in hosts
                    again |= not self._is_used
                with suppress(RaftKVError):
                    await self._act_on_verdict(status)
                    if again or status.link_tests != last.link_tests or status.on_link_panel != last.on_link_panel:
                        await self._test(status, again=again)
                last = status

    def _awaits_workers(self, status: pb.JobStatus) -> bool:
        return bool(status.link_problem) and self._is_used is None

    async def _next_status(self, last: pb.JobStatus) -> pb.JobStatus:
        """Returns `last` when it is time to poll the workers' listeners."""
        with suppress(TimeoutError):
            async with asyncio.timeout(LISTENERS_POLL_S if self._awaits_workers(last) else None):
                return await self._node.until(lambda newer: newer is not last)
        return last

    async def _test(self, status: pb.JobStatus, *, again: bool) -> None:
        """`again`: also repeats the tests that have failed."""
        known = {link: error for link, error in self._errors.items() if not (again and error)}
        if status.on_link_panel:  # the node has reached its neighbour once, but that may be long ago
            known = {link: error for link, error in known.items() if error}
        if self._is_used is False:
            known = {each.link: "" for each in status.link_tests}
        due = [each.link for each in status.link_tests if each.link not in known]
        known.update(zip(due, await asyncio.gather(*map(_connect, due)), strict=True))
        self._errors = {each.link: known[each.link] for each in status.link_tests}
        if status.on_link_panel or any(self._errors.values()):
            report = pb.ReportRequest(kind=pb.ReportRequest.LINKS)
            for each in status.link_tests:
                report.link_tests.add(node=each.node, link=each.link, error=known[each.link])
            await self._channel.report(report)

    async def _act_on_verdict(self, status: pb.JobStatus) -> None:
        if status.link_problem == self._printed or not self._is_used:
            return
        self._printed = status.link_problem
        for finding in broken_links(status):
            log_line(line_of(finding))
        node = self._node
        if self._exclusion_s is not None and status.unreachable_node == node.node:
            request = pb.ExcludeRequest(job=node.job, node=node.node, reason=f"network: {status.link_problem}"[:1000])
            request.cool_down_ms = round(1000 * self._exclusion_s)
            await self._channel.request("Exclude", request)


async def _connect(link: str) -> str:
    """Returns the error, or an empty string."""
    host, _, port = link.rpartition(":")
    for _ in range(ATTEMPTS):
        try:
            await asyncio.wait_for(asyncio.get_running_loop().create_connection(_Closing, host, int(port)), CONNECT_S)
        except TimeoutError:
            continue
        except OSError as error:
            return os.strerror(error.errno) if error.errno else str(error)
        except ValueError, OverflowError:
            return "not an address"
        return ""
    return f"no response within {ATTEMPTS * CONNECT_S:g} s"
