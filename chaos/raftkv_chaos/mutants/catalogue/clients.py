"""Bugs of the code in users' processes: the client's retries, endpoints and leases, and the TCPStore endpoint."""

from raftkv_chaos.mutants.mutant import Impossible, OneEdit

_one = OneEdit(("sim",))

MUTANTS = (
    _one(
        "C1",
        "a later rejection erases the unknown outcome of a write",
        "raftkv.client.transport.retry",
        "FailedAttempts.add",
        "if in_doubt: self._doubt = failure",
        "self._doubt = failure if in_doubt else None",
    ),
    _one(
        "C2",
        "a TCPStore wait for several keys misses a put right after its read",
        "raftkv.tcpstore.keyspace",
        "",
        "key + _AFTER, missing[name])",
        "key + _AFTER, missing[name] + 1)",
        ("training",),
    ),
    _one(
        "C3",
        "the addresses of a name are one endpoint, so a client stays with a paused member (found in raftkv)",
        "raftkv.client.transport.resolver",
        "servers_of",
        "default=0) < 2:",
        "default=0) < 99:",
    ),
    _one(
        "C4",
        "the holder of a lease does not count the time for which its machine was suspended (found in raftkv)",
        "raftkv.recipes.lease_term",
        "LeaseTerm.__init__",
        "self._suspended_s = suspended_s",
        "self._suspended_s = suspended_s = lambda: 0.0",
        ("swarm",),
    ),
    _one(
        "C5",
        "a TCPStore endpoint reads a trace key without writing its deferred value",
        "raftkv.tcpstore.keyspace",
        "Space._read_each",
        "await self.trace_keys.before_read(names)",
        "pass",
        ("training",),
    ),
    _one(
        "C6",
        "the deletion of a trace key overtakes its deferred value",
        "raftkv.tcpstore.keyspace",
        "Space.write",
        "self.trace_keys.submit(name)",
        "pass",
        ("training",),
    ),
    _one(
        "C7",
        "a TCPStore wait behind another one does not notice a key that was deleted before it",
        "raftkv.tcpstore.keyspace",
        "Space._wait_behind",
        "return await self._wait_for_missing(names, found)",
        "return found",
        ("training",),
    ),
)
IMPOSSIBLE: tuple[Impossible, ...] = ()
