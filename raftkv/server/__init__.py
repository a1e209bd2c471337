"""Everything that runs in a node, in the order in which a request passes it; ARCHITECTURE.md has the map."""

from raftkv import require

require("rocksdict", "the server")
require("raftkv.server.threshold", "the server")  # raftkv-client has no other file of this package
