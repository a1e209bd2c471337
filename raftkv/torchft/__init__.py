"""A local endpoint for torchft's lighthouse.

torchft's clients take a single address. The endpoint forwards their calls to any node of the cluster.

It does not need torchft. The lighthouse itself runs in the cluster (raftkv.server.state.lighthouse). The guide is docs/training/torchft.md.
"""

from raftkv.torchft.endpoint import Endpoint, serve

__all__ = ["Endpoint", "serve"]
