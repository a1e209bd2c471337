"""The address at which the other nodes of a job reach this host."""

import socket
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address

from raftkv.client.transport.endpoint import ServerAddress


def address_towards(endpoints: Iterable[ServerAddress]) -> str | None:
    """The address from which this host reaches the cluster, without sending anything; None: no endpoint can be resolved.

    It is a loopback address only if all endpoints are reached from one.
    """
    loopback = None
    for endpoint in endpoints:
        with suppress(OSError):
            family, kind, protocol, _, address = socket.getaddrinfo(endpoint.host, endpoint.port, type=socket.SOCK_DGRAM)[0]
            with socket.socket(family, kind, protocol) as towards:
                towards.connect(address)
                found = str(towards.getsockname()[0])
            if not is_local_only(found):
                return found
            loopback = loopback or found
    return loopback


def is_local_only(host: str) -> bool:
    """Whether a name or address stands for a loopback address here, as Debian's host names do, or for none."""
    try:
        found = str(socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)[0][4][0])
    except OSError:
        return True
    return ip_address(found.partition("%")[0]).is_loopback
