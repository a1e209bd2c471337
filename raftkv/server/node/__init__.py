"""One node as a process: creates all components, and starts and stops them in order.

process.py             the process: start, wait, stop
node.py                the replica and the components beside it
client_server.py       gRPC and HTTP/1.1 on the client ports
identity.py            the node's identity
formation.py           whether the node may be a first member of a new cluster
lone_member.py         whether a cluster of one has lost the data of a larger one
forced_start.py        when --force-new-cluster acts
rejoining.py           how it replaces a member that has lost its data
removal.py             whether it joins again after it was removed
signals.py             the signal handlers
systemd.py             notifications for systemd
descriptors.py         how many connections the limit of open files allows
addresses.py           the addresses to listen on and to advertise
component_settings.py  the flags, converted to the settings of each component
"""

from raftkv.server.node.process import run

__all__ = ["run"]
