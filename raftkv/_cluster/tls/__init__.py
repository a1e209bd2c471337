"""TLS of a node, for its listeners and outgoing connections: settings, contexts that reload changed files, self-signed certificates."""
# ruff: noqa: E402 (the check comes before the imports that would fail)

from raftkv import require

require("cryptography", "TLS, which the server and raftkv.jax use,")

from raftkv._cluster.tls.contexts import ClientTLS, ServerTLS
from raftkv._cluster.tls.listener import PendingConnection, TLSListener
from raftkv._cluster.tls.settings import TLSSettings

__all__ = ["ClientTLS", "PendingConnection", "ServerTLS", "TLSListener", "TLSSettings"]
