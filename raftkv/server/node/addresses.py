"""The addresses that a node listens on, and those that it advertises.

A wildcard (0.0.0.0, [::]) is an address to listen on, but no other machine can connect to it. Instead of one the node
advertises the host of its peer URLs, or the address of the interface with the default route, as etcd does.
"""

import fcntl
import socket
import struct
from collections.abc import Iterable
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path

import structlog

from raftkv._cluster.config import WILDCARDS, ServerConfig, Url, parse_urls
from raftkv.errors import ConfigError

log = structlog.get_logger(__name__)

ANY_IPV4, ANY_IPV6 = "0.0.0.0", "::"  # noqa: S104 (configured by the user)
ROUTES = Path("/proc/net/route")
SIOCGIFADDR = 0x8915
"""netdevice(7)"""


def listening_urls(text: str, flag: str) -> list[Url]:
    """Returns the URLs of a flag. As in Go, either wildcard includes the other, unless another URL has the same port."""
    urls = parse_urls(text, flag)
    ports = [url.port for url in urls]
    alone = [url for url in urls if ports.count(url.port) == 1]
    ipv4 = [url._replace(host=ANY_IPV4) for url in alone if url.host == ANY_IPV6]
    ipv6 = [url._replace(host=ANY_IPV6) for url in alone if url.host == ANY_IPV4 and _can_listen_on_ipv6(url.port)]
    return [*urls, *ipv4, *ipv6]


def _can_listen_on_ipv6(port: int) -> bool:
    """False on a machine without IPv6, where 0.0.0.0 must still work."""
    try:
        with socket.socket(socket.AF_INET6) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            probe.bind((ANY_IPV6, port))
    except OSError as error:
        log.info("listening on IPv4 only", port=port, reason=error.strerror)
        return False
    return True


def with_reachable_urls(config: ServerConfig) -> ServerConfig:
    """Replaces wildcards in the advertised URLs by addresses."""
    peers, clients = config.peer_urls, config.client_urls
    if _wildcards(peers) and len(config.members) == 1:
        peers = _with_host(peers, own_address())
        text = _joined(peers)
        cluster = ",".join(f"{config.name}={url}" for url in peers)
        config = replace(config, initial_advertise_peer_urls=text, initial_cluster=cluster)
    if _wildcards(clients):
        hosts = [url.host for url in peers if url.host not in WILDCARDS and not is_loopback(url.host)]
        text = _joined(_with_host(clients, hosts[0] if hosts else own_address()))
        log.info("clients cannot connect to a wildcard address, advertising another one", advertise_client_urls=text)
        config = replace(config, advertise_client_urls=text)
    return config


def check_peer_urls(config: ServerConfig) -> None:
    """Raises ConfigError if the other members of a new cluster could not connect to this one."""
    if unreachable := _wildcards(config.peer_urls):
        raise ConfigError(
            f"--initial-advertise-peer-urls: other members cannot connect to {unreachable[0]}; write the address of this machine, "
            f"such as {unreachable[0]._replace(host=own_address())}, here and in --initial-cluster"
        )


def own_address() -> str:
    """Returns this machine's IPv4 address on the interface with the default route, or its host name if there is none."""
    try:
        routes = [line.split() for line in ROUTES.read_text().splitlines()[1:]]
        interface = next(route[0] for route in routes if int(route[1], 16) == 0)
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
            interface_request = fcntl.ioctl(any_socket, SIOCGIFADDR, struct.pack("256s", interface.encode()))
        return socket.inet_ntoa(interface_request[20:24])
    except OSError, StopIteration:
        return socket.gethostname()


def _wildcards(urls: Iterable[Url]) -> list[Url]:
    return [url for url in urls if url.host in WILDCARDS]


def _with_host(urls: Iterable[Url], host: str) -> tuple[Url, ...]:
    """Replaces wildcards by `host`, and removes duplicates, because 0.0.0.0 and [::] become the same."""
    return tuple(dict.fromkeys(url._replace(host=host) if url.host in WILDCARDS else url for url in urls))


def _joined(urls: Iterable[Url]) -> str:
    return ",".join(map(str, urls))


def is_loopback(host: str) -> bool:
    """Whether only this machine can reach the address or name."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
