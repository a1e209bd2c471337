"""Clients that call every method of a node with random requests, over HTTP/2. raftkv_chaos.sim.checks.reference checks the responses."""

import asyncio
from dataclasses import dataclass, field
from random import Random
from typing import Any

from google.protobuf.message import Message

from raftkv.errors import Code
from raftkv.pb import rpc
from raftkv.server.rpc.lighthouse import JOB
from raftkv.server.rpc.metadata import DISCONNECT_GRACE, HAS_LEADER, MAX_STALENESS, REQUEST_ID, SNAPSHOT_FORMAT
from raftkv.server.rpc.method import Kind, RpcMethod
from raftkv.server.state.lighthouse.layout import options_key
from raftkv_chaos.sim.clients.job_requests import fit_to_job
from raftkv_chaos.sim.clients.load import WireClient
from raftkv_chaos.sim.clients.requests import RequestMaker
from raftkv_chaos.sim.machine.http2 import Http2Call, Http2Connection

AUTH = "/etcdserverpb.Auth/"
WEIGHTS: dict[str, float] = {
    "Put": 12,
    "Txn": 20,
    "Range": 12,
    "Update": 8,
    "LeaseGrant": 6,
    "Watch": 3,
    "Join": 12,
    "Report": 6,
    "Announce": 4,
}
WEIGHTS |= {
    "Barrier": 4,
    "AcknowledgePreemption": 8,
    "Preempt": 2,
    "Heartbeat": 4,
    "Quorum": 4,
    "Set": 3,
    "RoleGrantPermission": 4,
}
WEIGHTS |= {
    "Close": 0.1,
    "Exclude": 0.5,
    "Leave": 0.5,
    "UserAdd": 2,
    "RoleAdd": 2,
    "UserGrantRole": 3,
    "MemberAdd": 0,
    "ServerReflectionInfo": 0,
}
"""By the name of the method; 1 for all others. A member that no machine runs would block the operator's changes."""
ALWAYS = ("/etcdserverpb.KV", "/etcdserverpb.Lease")
"""Each other service is used by some of the seeds."""
FOCUSES = (
    "KV",
    "KV",
    "Rendezvous",
    "Rendezvous",
    "Rendezvous",
    "Auth",
    "Auth",
    "Updates",
    "Watch",
    "Lighthouse",
    "Maintenance",
    "Cluster",
)
FOCUS_FACTOR = 8
"""One service gets most calls of a seed, because its deeper states need many."""
LIGHTHOUSE_OPTIONS = (b'{"min_replicas": 2, "join_timeout_ms": 100}', b'{"min_replicas": 0}', b"[]", b"{")
PATIENCE_S = 0.1
"""A client goes on after this time, and leaves the call open."""


@dataclass(slots=True)
class Exchange:
    """A call that succeeded."""

    request: Message
    responses: list[Any]
    request_id: tuple[bytes, int]


@dataclass(slots=True)
class ApiTraffic:
    """What the clients of a run share."""

    seed: int
    maker: RequestMaker
    exchanges: list[Exchange] = field(default_factory=list)

    def weight(self, path: str) -> float:
        """Returns how often a method is called."""
        service, _, name = path.rpartition("/")
        if Random(self.seed).choice(FOCUSES) in service:
            return FOCUS_FACTOR * WEIGHTS.get(name, 1)
        return WEIGHTS.get(name, 1) * (service in ALWAYS or Random(f"{service} {self.seed}").random() < 0.4)


class ApiClient(WireClient):
    """Calls one random method after the other."""

    kind = "api"
    api: ApiTraffic
    _weights: tuple[float, ...] = ()
    _token = ""
    _last: tuple[RpcMethod, Message] | None = None

    async def act(self) -> None:
        connection, rng = self.connection(), self.rng
        if connection is None:
            return
        if self._last is None or rng.random() > 0.05:  # otherwise a retry
            self._weights = self._weights or tuple(map(self.api.weight, connection.instance.methods))
            (method,) = rng.choices(list(connection.instance.methods.values()), self._weights)
            self._request_ids += rng.choice((1,) * 20 + (100, 200))
            self._last = method, self._request(method, connection)
        method, request = self._last
        if isinstance(request, rpc.AuthEnableRequest):
            await self._add_root(connection)
        call = connection.start(method.path, request, self._metadata(), last=method.kind is not Kind.BIDI)
        exchange = Exchange(request, [], (self.number.to_bytes(2), self._request_ids))
        call.status.add_done_callback(lambda _: self._on_end(method, call, exchange))
        open_s = rng.uniform(0.2, 5.0)
        self.cluster.later(open_s, connection.cancel, call)
        for _ in range(rng.randrange(30) if method.kind is Kind.BIDI else 0):
            self.cluster.later(
                rng.choice((0, open_s * rng.random())), connection.send, call, self.api.maker.make(method.request)
            )
        if rng.random() < 0.01:
            connection.transport.pause_reading()
            self.cluster.later(open_s, connection.transport.resume_reading)
        await self._recover(connection, call, await call.wait(PATIENCE_S))

    def _request(self, method: RpcMethod, connection: Http2Connection) -> Any:
        request = self.api.maker.make(method.request)
        member = self.rng.choice([*connection.instance.machine.members.values(), rpc.Member(ID=99)])
        if self.cluster.now() > self.cluster.setup.schedule.duration_s or isinstance(request, rpc.MemberRemoveRequest):
            member = rpc.Member(ID=99)  # the simulator must know which nodes form a quorum
        if hasattr(request, "job"):
            fit_to_job(request, connection.instance.machine, self.rng)
        elif isinstance(request, rpc.PutRequest) and self.rng.random() < 0.05:
            request.key, request.value = options_key("j").encode(), self.rng.choice(LIGHTHOUSE_OPTIONS)
        elif isinstance(request, rpc.MoveLeaderRequest):
            request.targetID = member.ID
        elif isinstance(request, rpc.MemberRemoveRequest | rpc.MemberPromoteRequest | rpc.MemberUpdateRequest):
            request.ID = 99 if member.isLearner else member.ID
            if isinstance(request, rpc.MemberUpdateRequest) and member.peerURLs:
                request.peerURLs[:] = member.peerURLs
        return request

    def _metadata(self) -> dict[str, str]:
        rare = {HAS_LEADER: "true", MAX_STALENESS: "100", DISCONNECT_GRACE: "200", "grpc-timeout": "20m"}
        metadata = {name: value for name, value in rare.items() if self.rng.random() < 0.1}
        metadata[REQUEST_ID] = f"{self.number:04x}-{self._request_ids}"
        metadata[JOB] = self.rng.choice(("j", "j", "k"))
        metadata[SNAPSHOT_FORMAT] = self.rng.choice(("etcd", "raftkv"))
        return metadata | ({"token": self._token} if self._token else {})

    def _on_end(self, method: RpcMethod, call: Http2Call, exchange: Exchange) -> None:
        status = call.status.result()
        exchange.responses = [method.response.FromString(message) for message in call.messages()]
        for response in exchange.responses[-1:]:
            self.api.maker.learn(response)
        self.recorder.note("receive", self.process, method.path, None if status is None else status.name, call.text or None)
        if status is Code.OK:
            self.recorder.acknowledged += 1
            self.api.exchanges.append(exchange)

    async def _recover(self, connection: Http2Connection, call: Http2Call, status: Code | None) -> None:
        """Ends the states in which all requests fail."""
        if status is Code.UNAVAILABLE or (status is None and self.rng.random() < 0.1):
            self.switch_node()
        elif status is Code.UNAUTHENTICATED or "user name is empty" in call.text or (self._token and self.rng.random() < 0.1):
            name = self.rng.choice(("root", "root", "x", "y"))
            login = connection.start(AUTH + "Authenticate", rpc.AuthenticateRequest(name=name, password="secret"))  # noqa: S106 (simulated)
            if await login.wait(self.timeout_s) is Code.OK:
                self._token = rpc.AuthenticateResponse.FromString(login.messages()[0]).token
        elif status in {Code.DATA_LOSS, Code.RESOURCE_EXHAUSTED} and self.rng.random() < 0.3:
            for request in disarming(connection.instance.machine.alarms):
                connection.start("/etcdserverpb.Maintenance/Alarm", request, {"token": self._token})

    async def _add_root(self, connection: Http2Connection) -> None:
        connection.start(AUTH + "UserAdd", rpc.AuthUserAddRequest(name="root", password="secret"))  # noqa: S106 (as above)
        await asyncio.sleep(PATIENCE_S)
        connection.start(AUTH + "UserGrantRole", rpc.AuthUserGrantRoleRequest(user="root", role="root"))


def disarming(alarms: set[tuple[int, Any]]) -> list[rpc.AlarmRequest]:
    """Returns the requests that end the alarms of these clients. One that the cluster has raised stays, and fails the run."""
    own = [(member, alarm) for member, alarm in sorted(alarms) if member in {98, 99}]
    return [rpc.AlarmRequest(action=rpc.AlarmRequest.DEACTIVATE, memberID=member, alarm=alarm) for member, alarm in own]
