"""raftkv.v1.Owners: the processes that hold or wait for locks.

Only the leader's memory has them, so the keys and values of locks stay those of etcd, and the log is not involved. Messages carry
ages instead of times, so no clocks are compared.
"""

from collections import OrderedDict
from collections.abc import Callable, Sized
from typing import NamedTuple

from google.protobuf.message import DecodeError, Message

from raftkv.errors import InvalidArgumentError, NotLeaderError
from raftkv.pb import rpc
from raftkv.pb.owners import FindOwnersRequest, KeyOwners, ReportOwnersResponse
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.method import Call, Kind, RpcMethod

MAX_KEYS = 1000
MAX_NAME_CHARS = 255
MAX_AGE_MS = 2**40
"""35 years, so that every age gives a valid date."""


class _KeyState(NamedTuple):
    holds: bool
    since: float
    stopping_for: str


class OwnersService:
    """The gRPC service, and the leader's tables, whose size follows the number of keys with leases."""

    def __init__(self, replica: Replica, authorizer: Authorizer) -> None:
        self._replica = replica
        self._authorizer = authorizer
        self._now = replica.clock.now
        self._processes: OrderedDict[int, tuple[str, int, str]] = OrderedDict()
        """Host, pid and program, by lease."""
        self._states: OrderedDict[bytes, _KeyState] = OrderedDict()
        replica.peer_rpc.register(PeerMethod.REPORT_OWNERS, self._record)
        replica.peer_rpc.register(PeerMethod.FIND_OWNERS, self._look_up)

    def methods(self) -> list[RpcMethod]:
        """Returns all methods of the service."""
        return [
            RpcMethod("/raftkv.v1.Owners/Report", Kind.UNARY, KeyOwners, ReportOwnersResponse, self.report),
            RpcMethod("/raftkv.v1.Owners/Find", Kind.UNARY, FindOwnersRequest, KeyOwners, self.find),
        ]

    async def report(self, request: KeyOwners, call: Call) -> ReportOwnersResponse:
        """Passes the owners on to the leader."""
        _check_count(request.owners)
        for owner in request.owners:
            self._authorizer.check(call, rpc.PutRequest(key=owner.key))
        await self._replica.call_leader(PeerMethod.REPORT_OWNERS, request.SerializeToString())
        return ReportOwnersResponse()

    async def find(self, request: FindOwnersRequest, call: Call) -> KeyOwners:
        """Returns the owners that the leader knows."""
        _check_count(request.keys)
        for key in request.keys:
            self._authorizer.check(call, rpc.RangeRequest(key=key))
        return KeyOwners.FromString(await self._replica.call_leader(PeerMethod.FIND_OWNERS, request.SerializeToString()))

    # --- on the leader

    def _record(self, body: bytes, _source: int) -> Reply[bytes]:
        lessor = self._replica.machine.lessor
        for owner in self._parsed(KeyOwners, body).owners:
            if lease := lessor.by_key.get(owner.key):
                self._processes[lease] = (_printable(owner.host), owner.pid, _printable(owner.program))
                since = self._now() - min(owner.age_ms, MAX_AGE_MS) / 1000
                self._states[owner.key] = _KeyState(owner.holds, since, _printable(owner.stopping_for))
                _prune(self._processes, lessor.exists)
                _prune(self._states, lessor.by_key.__contains__)
        return _done(ReportOwnersResponse())

    def _look_up(self, body: bytes, _source: int) -> Reply[bytes]:
        found = KeyOwners()
        for key in self._parsed(FindOwnersRequest, body).keys:
            if process := self._processes.get(self._replica.machine.lessor.by_key.get(key, 0)):
                owner = found.owners.add(key=key)
                owner.host, owner.pid, owner.program = process
                if state := self._states.get(key):
                    owner.holds, owner.age_ms = state.holds, max(0, round(1000 * (self._now() - state.since)))
                    owner.stopping_for = state.stopping_for
        return _done(found)

    def _parsed[Request: Message](self, kind: type[Request], body: bytes) -> Request:
        if not self._replica.is_leader:
            raise NotLeaderError
        try:
            return kind.FromString(body)
        except DecodeError:
            raise InvalidArgumentError(f"raftkv: malformed {kind.__name__}") from None


def _check_count(keys: Sized) -> None:
    if len(keys) > MAX_KEYS:
        raise InvalidArgumentError(f"raftkv: a request may name at most {MAX_KEYS} keys, not {len(keys)}")


def _printable(name: str) -> str:
    """Names reach the terminals of other users."""
    name = name[:MAX_NAME_CHARS]
    return name if name.isprintable() else repr(name)[:MAX_NAME_CHARS]


def _prune[Key, Value](table: OrderedDict[Key, Value], exists: Callable[[Key], bool]) -> None:
    """Checks two rows for each new one, in rotation, so that obsolete rows cannot pile up."""
    for _ in range(2):
        key, value = table.popitem(last=False)
        if exists(key):
            table[key] = value


def _done(response: Message) -> Reply[bytes]:
    reply: Reply[bytes] = Reply()
    reply.set_result(response.SerializeToString())
    return reply
