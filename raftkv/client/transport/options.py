"""How a client opens its connections: with which transport, certificates and limits."""

import logging
import os
import ssl
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

from raftkv import require
from raftkv.client import forked
from raftkv.client.transport.credentials import ReloadingTLS, TLSConfig
from raftkv.client.transport.endpoint import ServerAddress
from raftkv.client.transport.ping import ConnectionOptions
from raftkv.errors import ConfigError

if TYPE_CHECKING:
    import grpc.aio


@dataclass(frozen=True, slots=True, kw_only=True)
class GrpcioOptions:
    """`transport="grpcio"`, with arguments for each of its channels."""

    options: Mapping[str, Any] | Sequence[tuple[str, Any]] = ()
    """Channel options, such as `{"grpc.http_proxy": "http://proxy:3128"}`. They override those that the client sets."""
    interceptors: "Sequence[grpc.aio.ClientInterceptor]" = ()
    """Interceptors of `grpc.aio`, also for a BlockingClient. Calls are unary-unary or stream-stream, and messages are bytes."""
    credentials: "grpc.ChannelCredentials | None" = None
    """For all endpoints, in place of the client's `tls`."""

    def __post_init__(self) -> None:
        for interceptor in self.interceptors:
            if not isinstance(interceptor, forked.load("grpc.aio").ClientInterceptor):
                raise ConfigError(
                    f"{type(interceptor).__name__} is not an interceptor of grpc.aio: derive it from "
                    "grpc.aio.UnaryUnaryClientInterceptor or grpc.aio.StreamStreamClientInterceptor"
                )

    def uses_proxy(self, host: str) -> bool:
        """Whether grpcio connects to a name through an HTTP proxy (gRPC's doc/core/default_http_proxy_mapper.md)."""
        given, variables = dict(self.options), os.environ
        proxy = given.get("grpc.http_proxy") or any(map(variables.get, ("grpc_proxy", "https_proxy", "http_proxy")))
        exempt = [name.strip().lower() for name in variables.get("no_grpc_proxy", variables.get("no_proxy", "")).split(",")]
        return bool(proxy and given.get("grpc.enable_http_proxy", 1)) and not host.endswith(tuple(filter(None, exempt)))


Transport = Literal["builtin", "grpcio"] | GrpcioOptions

_grpcio_generations: set[int] = set()
"""The `forked.generation` of the process that has used grpcio, if any."""


def parse_transport(transport: Transport | None, tls: TLSConfig | None) -> GrpcioOptions | None:
    """Returns the options of grpcio, or None for the built-in transport. Raises ConfigError."""
    chosen = transport or os.environ.get("RAFTKV_TRANSPORT", "").strip().lower() or "builtin"
    if chosen == "builtin":
        return None
    options = GrpcioOptions() if chosen == "grpcio" else chosen
    if not isinstance(options, GrpcioOptions):
        raise ConfigError(f"{'transport' if transport else 'RAFTKV_TRANSPORT'} {chosen!r}: write builtin or grpcio")
    if tls is not None and not tls.verify:
        raise ConfigError("grpcio always verifies certificates: name their authority, or use the transport builtin")
    require("grpc", "the transport grpcio")
    _disable_fork_handlers()
    return options


@cache
def _disable_fork_handlers() -> None:
    """With a stream open, grpcio's fork handlers may crash any child, such as a data loader. It reads the variable on import."""
    if "GRPC_ENABLE_FORK_SUPPORT" in os.environ:
        return
    if "grpc" in sys.modules:
        forked.register_at_fork(after_in_parent=_warn_of_fork)
    else:
        os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"


@cache
def _warn_of_fork() -> None:
    logging.getLogger("raftkv.client").warning(
        "grpcio may crash forked processes: start the program with GRPC_ENABLE_FORK_SUPPORT=0"
    )


class DialOptions(NamedTuple):
    """How connections are opened."""

    timeout: float
    """Seconds for the whole attempt: name resolution, TCP, TLS and the server's first HTTP/2 frame."""
    tls: ReloadingTLS | ssl.SSLContext | None
    """None: endpoints with https:// use the system's certificate authorities."""
    server_name: str | None
    connection: ConnectionOptions
    grpcio: GrpcioOptions | None = None
    """None: the built-in transport."""
    tls_files: TLSConfig | None = None
    """The files of `tls`, because grpcio takes no SSL context."""
    on_far: Callable[[], None] | None = None
    """Called while a TCP connect takes longer than `endpoint_policy.FAR_S`."""

    def check_process(self) -> None:
        """Raises ConfigError in a forked child of a process that has used grpcio, whose calls would wait for a thread of the parent."""
        if self.grpcio is not None:
            _grpcio_generations.add(forked.generation())
            if len(_grpcio_generations) > 1:
                raise ConfigError(
                    'grpcio does not work after a fork: start the process with "spawn", or use the transport builtin'
                )

    def context(self, endpoint: ServerAddress) -> ssl.SSLContext | None:
        """The SSL context for the next connection to an endpoint; None: plain text."""
        if not endpoint.tls:
            return None
        return self.tls.context() if isinstance(self.tls, ReloadingTLS) else self.tls or _system_context()


@cache
def _system_context() -> ssl.SSLContext:
    """Trusts the system's certificate authorities. Cached, because loading them takes milliseconds."""
    return TLSConfig().context()
