"""The endpoints of a dispatcher, and the current one. A name with several addresses becomes one endpoint for each.

    given       raftkv:2379                                                      10.0.0.9:2379
    in use      raftkv:2379 (10.0.0.1), raftkv:2379 (10.0.0.2), ...              10.0.0.9:2379

So a headless service of Kubernetes fails over as a list of addresses does. Names are resolved before the first call, and again
after a failure, because a member may have moved. A name that no longer resolves keeps its last addresses.

A name with one address, or with one for IPv4 and one for IPv6, stands for one server and stays as it is: each attempt to connect
resolves it (`http2.dial`).
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from random import Random
from typing import Any

from raftkv._net.dns import Addresses, host_of
from raftkv.client.transport.endpoint import ServerAddress, address_family, with_others
from raftkv.client.transport.reconnecting_stream import BackgroundTasks

RESOLVE_WAIT_S = 0.25
"""Calls wait this long for a resolution, then use the known addresses, so one slow name does not delay the other endpoints."""

Resolve = Callable[[ServerAddress], Awaitable[Sequence[ServerAddress]]]
"""Returns the endpoints that a name stands for. Raises OSError, UnicodeError."""
PeerOf = Callable[[ServerAddress], tuple[int, Any] | None]
"""Returns the family and the socket address of the open connection to an endpoint, if that is known."""


def servers_of(endpoint: ServerAddress, addresses: Addresses) -> list[ServerAddress]:
    """The endpoints for a name with these addresses."""
    found = dict.fromkeys((family, host_of(family, address)) for family, address in addresses)
    if max(Counter(family for family, _ in found).values(), default=0) < 2:
        return [endpoint]
    return [replace(endpoint, address=address) for _, address in found]


class Endpoints:
    """Belongs to one event loop; any thread may read `current`.

    Args:
        given: The endpoints as the program has named them.
        resolve: None: all stay as they are.
        rng: Chooses the current endpoint, so that clients spread over the members.
        background: Runs the resolutions.
    """

    def __init__(
        self, given: Sequence[ServerAddress], resolve: Resolve | None, rng: Random, background: BackgroundTasks
    ) -> None:
        self.all = tuple(given)
        self.current = self.all[rng.randrange(len(self.all))]
        self._resolve = resolve
        self._rng = rng
        self._background = background
        self._loop = asyncio.get_running_loop()
        self._servers: dict[ServerAddress, Sequence[ServerAddress]] = {endpoint: [endpoint] for endpoint in given}
        """For each given endpoint, those in use."""
        self._resolving: set[ServerAddress] = set()
        self._searching: set[ServerAddress] = set()
        """The names that `find_returned` is resolving."""
        self._wait_until = 0.0
        self.awaited: list[asyncio.Task[None]] = []
        """The resolutions that calls still wait for, in `wait_resolved`."""
        self._resolve_names()

    def replace(self, given: Sequence[ServerAddress]) -> None:
        """Replaces the given endpoints, but keeps the current one if it is among the new."""
        self._servers = {endpoint: self._servers.get(endpoint, [endpoint]) for endpoint in given}
        self._update(self._rng.choice(list(self._servers.values())))
        self._resolve_names()

    def leave(self, endpoint: ServerAddress) -> None:
        """Called when an endpoint has failed. Makes the next one the current one, unless another call has already done so."""
        if endpoint == self.current:
            self.current = self.after(endpoint)
            self._resolve_names()

    def after(self, endpoint: ServerAddress | None) -> ServerAddress:
        """The next endpoint in the order of failover; the current one for None, or for an endpoint that was replaced."""
        if endpoint not in self.all:
            return self.current
        return self.all[(self.all.index(endpoint) + 1) % len(self.all)]

    def prefer(self, nearer: ServerAddress, *, over: ServerAddress) -> None:
        """Switches to `nearer` if `over` is still current. It moves up in the order, so that a failover skips no endpoint."""
        if over == self.current and nearer in self.all:
            order = list(self.all)
            self.current = order.pop(order.index(nearer))
            order.insert(order.index(over) + 1, self.current)
            self.all = tuple(order)

    def find_returned(self, peer_of: PeerOf) -> None:
        """Looks for new addresses, which a name that lists only ready members has after a restart.

        No call waits, and the client stays at its server, because no quorum has confirmed the others.
        """
        for name in self._servers:
            if self._resolve is not None and address_family(name.host) is None and name not in self._searching:
                self._searching.add(name)
                self._background.start(self._add_returned(self._resolve, name, peer_of), f"resolve {name}")

    async def _add_returned(self, resolve: Resolve, name: ServerAddress, peer_of: PeerOf) -> None:
        try:
            servers = await resolve(name)
        except OSError, UnicodeError, RuntimeError:
            return
        finally:
            self._searching.discard(name)
        if name in servers or set(servers) <= set(self._servers.get(name, servers)):
            return
        current = self.current
        if current == name and (peer := peer_of(name)) is not None:
            current = replace(name, address=host_of(*peer))
        if current in servers or self.current not in self._servers[name]:
            self._servers[name] = servers
            self._update([current])

    async def wait_resolved(self) -> None:
        """Returns when the names are resolved, or RESOLVE_WAIT_S after that has begun."""
        if awaited := self.awaited:
            await asyncio.wait(awaited, timeout=self._wait_until - self._loop.time())
            awaited.clear()

    def _resolve_names(self) -> None:
        """Starts one resolution for each name that has none in progress. The pauses between attempts limit the rate."""
        if self._resolve is None:
            return
        started = []
        for name in self._servers:
            if address_family(name.host) is None and name not in self._resolving:
                task = self._background.start(self._resolve_name(self._resolve, name), f"resolve {name}")
                if task is not None:
                    self._resolving.add(name)
                    started.append(task)
        if started:
            self.awaited, self._wait_until = started, self._loop.time() + RESOLVE_WAIT_S

    async def _resolve_name(self, resolve: Resolve, name: ServerAddress) -> None:
        try:
            # The attempt to connect reports a name that does not resolve. RuntimeError: at exit, no thread can be started.
            with suppress(OSError, UnicodeError, RuntimeError):
                servers = await resolve(name)
                if name in self._servers and set(servers) != set(self._servers[name]):  # DNS servers rotate the order
                    self._servers[name] = servers
                    self._update(servers)
        finally:
            self._resolving.discard(name)

    def _update(self, candidates: Sequence[ServerAddress]) -> None:
        """If the current endpoint is gone, one of `candidates` replaces it, of the address family that the system prefers."""
        self.all = with_others([server for servers in self._servers.values() for server in servers])
        current = self.current
        if current not in self.all:
            preferred = address_family(candidates[0].address)
            current = self._rng.choice([each for each in candidates if address_family(each.address) == preferred])
        self.current = self.all[self.all.index(current)]
