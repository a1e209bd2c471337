"""Clients with users: an administrator changes users, roles and passwords, while others use whichever token they last got."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from google.protobuf.message import Message

from raftkv.errors import (
    AuthFailedError,
    LeaseExistsError,
    MemberNotFoundError,
    NotAllowedError,
    PermissionDeniedError,
    RaftKVError,
    RequestError,
    UserEmptyError,
)
from raftkv.pb import rpc
from raftkv.pb.auth import Permission
from raftkv.recipes.requests import prefix_end
from raftkv.server.state.lease import lessor
from raftkv_chaos.sim.checks.access_checker import AccessChecker
from raftkv_chaos.sim.checks.access_model import READ, ROOT, WRITE, Login, Need
from raftkv_chaos.sim.checks.violation import ViolationError
from raftkv_chaos.sim.clients.client import SimClient
from raftkv_chaos.sim.clients.neighbours import RUN_LENGTH, draw_range, is_in_range, numbered_key
from raftkv_chaos.sim.clients.program import Program
from raftkv_chaos.sim.machine.calls import RefusedError, SimStream, UnknownOutcomeError

USERS = ("u1", "u2")
ROLES = ("r1", "r2")
FOLDERS = (b"a/", b"b/")
NEIGHBOURS = "c"
"""The prefix of a run of keys for which roles have short ranges."""
RANGES_PER_ROLE = 2
"""More would hardly ever leave a gap."""
ONLY_ROOT: Sequence[Need] = [(WRITE, b"")]
NO_MEMBER = 2**63
LEASE_TTL_S = 4
QUICK_TIMEOUT_S = 0.02
CLOCK_ERROR = 0.5
"""The part of a TTL that the leader's clock may gain. The store workload checks the exact times."""


class HeldLease(NamedTuple):
    """A lease with a key in `folder` from the index `since` on."""

    id: int
    folder: bytes
    since: int


@dataclass(slots=True)
class SharedKnowledge:
    """All clients know all passwords, tokens and leases, including the outdated ones."""

    checker: AccessChecker
    passwords: dict[str, list[str]] = field(default_factory=lambda: {name: [name] for name in (ROOT, *USERS)})
    logins: list[Login] = field(default_factory=lambda: [Login()])
    leases: list[HeldLease] = field(default_factory=list)


class ClientWithUser(SimClient):
    """Sends requests with a token, and has each decision checked."""

    shared: SharedKnowledge
    login = Login()

    def applied_index(self) -> int:
        """Chooses the node for the next request, and returns its applied index."""
        self._node = self.target()
        return self._node.state.applied_index if self._node.up else 0

    def metadata(self) -> dict[str, str | bytes]:
        """The token, if there is one."""
        return {"token": self.login.token} if self.login.token else {}

    async def request(self, method: str, request: Message, needs: Sequence[Need], *, local: bool = False) -> Any:
        """Returns the response or the error. `local`: a node may accept the request with the state that it has."""
        checker = self.shared.checker
        applied, committed = self.applied_index(), checker.committed
        instance = self._node.instance
        result = await self._send(method, request)
        if isinstance(result, Message | MemberNotFoundError):
            if instance is not None and not instance.machine.applied_index:
                raise ViolationError("access", f"{method} was accepted by a member that has no state")
            checker.expect_decision(method, self.login, needs, applied if local else committed, allowed=True)
        elif isinstance(result, PermissionDeniedError) or (isinstance(result, UserEmptyError) and not self.login.token):
            checker.expect_decision(method, self.login, needs, applied, allowed=False)
        return result

    async def authenticate(self, user: str) -> None:
        """Requests a token with one of the user's last passwords."""
        checker, passwords = self.shared.checker, self.shared.passwords[user]
        password, since = passwords[-1] if self.rng.random() < 0.7 else self.rng.choice(passwords[-3:]), checker.committed
        self.applied_index()
        result = await self._send("Auth/Authenticate", rpc.AuthenticateRequest(name=user, password=password))
        if isinstance(result, rpc.AuthenticateResponse):
            checker.expect(lambda model: model.has_password(user, password), since, f"{user} got a token with {password}")
            self.login = Login(user, result.token)
            self.shared.logins.append(self.login)
        elif isinstance(result, AuthFailedError):
            checker.expect(lambda model: not model.has_password(user, password), since, f"{user} failed with {password}")

    async def _send(self, method: str, request: Message) -> Any:
        response_type = getattr(rpc, type(request).__name__.replace("Request", "Response"))
        self.recorder.note("invoke", self.process, method, self.login.user)
        try:
            response = await self.caller.call(
                self._node,
                f"/etcdserverpb.{method}",
                request,
                response_type,
                timeout_s=self.timeout_s,
                metadata=self.metadata(),
            )
        except RequestError as error:
            self.recorder.note("ok", self.process, method, {"error": str(error)})
            return error
        except (RefusedError, UnknownOutcomeError) as error:
            self._record_no_response(self.process, method, sent=isinstance(error, UnknownOutcomeError))
            self.switch_node()
            return error
        self.recorder.note("ok", self.process, method)
        return response


class Administrator(ClientWithUser):
    """Creates users and roles, enables authentication, and then changes all of that at random."""

    kind = "administrator"

    async def run(self) -> None:
        changes: list[Message] = [rpc.AuthUserAddRequest(name=name, password=name) for name in (ROOT, *USERS)]
        changes.append(rpc.AuthUserGrantRoleRequest(user=ROOT, role=ROOT))
        for user, role, folder in zip(USERS, ROLES, FOLDERS, strict=True):
            changes += [rpc.AuthRoleAddRequest(name=role), _grant(role, folder, Permission.READWRITE)]
            changes.append(rpc.AuthUserGrantRoleRequest(user=user, role=role))
        for change in [*changes, rpc.AuthEnableRequest()]:
            for _ in range(20):
                if isinstance(await self._change(change), Message) or not self.busy:
                    break
                await asyncio.sleep(0.05)
        self._password_weight = self.rng.choice((3, 20))
        self.timeout_s = min(self.timeout_s, 0.3)  # so that changes go on while a node is away
        self._ranges: dict[str, list[Permission]] = {role: [] for role in ROLES}
        await super().run()

    async def _replace_range(self, role: str) -> None:
        granted = self._ranges[role]
        if len(granted) == RANGES_PER_ROLE:
            oldest = granted.pop(0)
            await self._change(rpc.AuthRoleRevokePermissionRequest(role=role, key=oldest.key, range_end=oldest.range_end))
        key, range_end = draw_range(self.rng, NEIGHBOURS, RUN_LENGTH)
        granted.append(Permission(permType=Permission.READWRITE, key=key.encode(), range_end=range_end.encode()))
        await self._change(rpc.AuthRoleGrantPermissionRequest(name=role, perm=granted[-1]))

    async def act(self) -> None:
        user, role, folder = self.rng.choice(USERS), self.rng.choice(ROLES), self.rng.choice(FOLDERS)
        if self.rng.random() < 0.2:
            await self._replace_range(role)
        password = self.unique()
        weighted: list[tuple[int, Message]] = [
            (6, rpc.AuthUserAddRequest(name=user, password=password)),
            (1, rpc.AuthUserDeleteRequest(name=user)),
            (self._password_weight, rpc.AuthUserChangePasswordRequest(name=user, password=password)),
            (6, rpc.AuthUserGrantRoleRequest(user=user, role=role)),
            (2, rpc.AuthUserRevokeRoleRequest(name=user, role=role)),
            (4, rpc.AuthRoleAddRequest(name=role)),
            (1, rpc.AuthRoleDeleteRequest(role=role)),
            (6, _grant(role, folder, self.rng.choice((Permission.READ, Permission.WRITE, Permission.READWRITE)))),
            (2, rpc.AuthRoleRevokePermissionRequest(role=role, key=folder, range_end=prefix_end(folder))),
            (8, rpc.AuthEnableRequest()),
            (1, rpc.AuthDisableRequest()),
        ]
        (change,) = self.rng.choices([change for _, change in weighted], [weight for weight, _ in weighted])
        if isinstance(await self._change(change), Message | UnknownOutcomeError) and hasattr(change, "password"):
            self.shared.passwords[user].append(password)

    async def _change(self, change: Message) -> Any:
        name = type(change).__name__.removesuffix("Request")
        result = await self.request(f"Auth/{name if name.endswith('able') else name.removeprefix('Auth')}", change, ONLY_ROOT)
        if isinstance(result, NotAllowedError):
            await self.authenticate(ROOT)
        return result


def _grant(role: str, folder: bytes, kind: Any) -> Message:
    return rpc.AuthRoleGrantPermissionRequest(
        name=role, perm=Permission(permType=kind, key=folder, range_end=prefix_end(folder))
    )


class Operator(ClientWithUser):
    """Sends requests about members and alarms, with any token, to any node. They change nothing, so all users may try them."""

    kind = "operator"

    async def act(self) -> None:
        self.login = self.rng.choice([Login(), self.rng.choice(self.shared.logins[-12:])])
        self.switch_node()
        deactivation = rpc.AlarmRequest(action=rpc.AlarmRequest.DEACTIVATE, memberID=NO_MEMBER, alarm=rpc.NOSPACE)
        requests: list[tuple[str, Message, Sequence[Need]]] = [
            ("Cluster/MemberRemove", rpc.MemberRemoveRequest(ID=NO_MEMBER), ONLY_ROOT),
            ("Cluster/MemberPromote", rpc.MemberPromoteRequest(ID=NO_MEMBER), ONLY_ROOT),
            ("Cluster/MemberUpdate", rpc.MemberUpdateRequest(ID=NO_MEMBER, peerURLs=["http://n99:2380"]), ONLY_ROOT),
            ("Cluster/MemberList", rpc.MemberListRequest(linearizable=True), []),
            ("Maintenance/Alarm", deactivation, ONLY_ROOT),
            ("Maintenance/Alarm", rpc.AlarmRequest(), []),
        ]
        await self.request(*self.rng.choice(requests))


class Successor(ClientWithUser):
    """Grants the id of a lease again at the moment when that expires, and sometimes revokes it just before."""

    kind = "successor"
    _lease_id = 0

    async def act(self) -> None:
        self._lease_id += 1
        first = await self._grant()
        if not isinstance(first, rpc.LeaseGrantResponse):
            if isinstance(first, NotAllowedError):
                await self.authenticate(ROOT)
            return
        await asyncio.sleep(first.TTL + self.rng.uniform(-0.02, 0.05))
        if self.rng.random() < 0.5:
            _, second = await asyncio.gather(
                self._send("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=first.ID)), self._grant()
            )
        else:
            second = await self._grant()
        pause_s = 0.005
        while isinstance(second, LeaseExistsError) and self.busy:
            await asyncio.sleep(pause_s)
            second, pause_s = await self._grant(), 1.2 * pause_s
        if isinstance(second, rpc.LeaseGrantResponse):
            await asyncio.sleep(0.3)
            lifetime_s = self.shared.checker.lifetime_s(second.ID)
            if lifetime_s is not None and lifetime_s < second.TTL * (1 - CLOCK_ERROR):
                text = f"lease {second.ID} expired {lifetime_s:.3f} s after its id was granted again for {second.TTL} s"
                raise ViolationError("lease: expired early", text)

    async def _grant(self) -> Any:
        return await self.request("Lease/LeaseGrant", rpc.LeaseGrantRequest(ID=self._lease_id, TTL=1), [])


class RealUser(Program, ClientWithUser):
    """Uses the real client, which gets and renews its tokens by itself. Its process ends when the password is outdated."""

    kind = "real user"

    def credentials(self) -> dict[str, Any]:
        user = self.rng.choice(USERS)
        self.login = Login(user, f".{2**63}")  # a token that is never too old
        return {"user": user, "password": self.shared.passwords[user][-1]}

    async def main(self) -> None:
        with suppress(AuthFailedError):
            await super().main()

    async def act(self) -> None:
        checker, folder = self.shared.checker, self.rng.choice(FOLDERS)
        since, key = checker.committed, folder + b"real"
        try:
            await self.client.put(key, self.unique())
            checker.expect_decision("a put", self.login, [(WRITE, folder)], since, allowed=True)
            async with asyncio.timeout(1.0), self.client.lease(LEASE_TTL_S), self.client.watch(folder, prefix=True) as watch:
                async for event in watch.events():
                    written_at = checker.index_of_put(event.kv.value)
                    checker.expect_decision("a watch event", self.login, [(READ, folder)], written_at, allowed=True)
        except (RaftKVError, TimeoutError) as error:
            if isinstance(error, AuthFailedError):
                raise


class User(ClientWithUser):
    """Reads, writes and watches keys, and holds, renews and lists leases, with or without the permission."""

    kind = "user"

    async def run(self) -> None:
        self._watches: list[SimStream] = []
        self._accepted: dict[int, Login] = {}
        """For each node, a token that it has not rejected yet."""
        self._promised_until_s: dict[int, float] = {}
        await super().run()

    async def act(self) -> None:
        chance = self.rng.random()
        if chance < 0.15:
            await self.authenticate(self.rng.choice(USERS))
        elif chance < 0.3:
            self.login = self.rng.choice([Login(), *self.shared.logins[-12:]])
            self.switch_node()
        actions = (
            self._read,
            self._read,
            self._write,
            self._write,
            self._watch,
            self._hold,
            self._renew,
            self._renew,
            self._list,
            self._use_neighbours,
            self._revoke_neighbours,
        )
        await self.rng.choice(actions)(self.rng.choice(FOLDERS))
        self._check_promises()
        await self._reuse_token()

    async def _reuse_token(self) -> None:
        """Shows any node the same token again and again, until it rejects it."""
        current, target = self.login, self._target
        node = self._target = self.rng.choice(self.cluster.reachable())
        self.login = self._accepted.setdefault(node.number, self.shared.logins[-1])
        self.timeout_s = QUICK_TIMEOUT_S
        result = await self.request("Maintenance/Status", rpc.StatusRequest(), [], local=True)
        if isinstance(result, NotAllowedError) or self.login.user not in USERS:
            del self._accepted[node.number]
        self.login, self._target, self.timeout_s = current, target, self.traffic.timeout_s

    async def _read(self, folder: bytes) -> None:
        local = self.rng.random() < 0.5
        request = rpc.RangeRequest(key=folder, range_end=prefix_end(folder), serializable=local)
        await self.request("KV/Range", request, [(READ, folder)], local=local)

    async def _use_neighbours(self, _folder: bytes) -> None:
        """Reads or deletes some ranges, each of which needs the right for all its keys."""
        neighbours = [numbered_key(NEIGHBOURS, number) for number in range(RUN_LENGTH)]
        for _ in range(3):
            first, range_end = draw_range(self.rng, NEIGHBOURS, RUN_LENGTH)
            behind = neighbours[-1] + "\0"  # it stands for all keys between this run and the next
            keys = [key.encode() for key in (*neighbours, behind) if is_in_range(key, first, range_end)]
            if self.rng.random() < 0.7:
                read = rpc.RangeRequest(key=first.encode(), range_end=range_end.encode())
                await self.request("KV/Range", read, [(READ, key) for key in keys])
            else:
                delete = rpc.DeleteRangeRequest(key=first.encode(), range_end=range_end.encode())
                await self.request("KV/DeleteRange", delete, [(WRITE, key) for key in keys])

    async def _revoke_neighbours(self, folder: bytes) -> None:
        """Root attaches two neighbours to a lease with many keys, which the server checks in order. Then users try to revoke it."""
        latest, current = {login.user: login for login in self.shared.logins}, self.login
        root = self.login = latest.get(ROOT, current)
        granted = await self.request("Lease/LeaseGrant", rpc.LeaseGrantRequest(TTL=1), [])
        if isinstance(granted, rpc.LeaseGrantResponse):
            first = self.rng.randrange(RUN_LENGTH - 1)
            keys = [numbered_key(NEIGHBOURS, number).encode() for number in (first, first + 1)]
            keys += [b"%s%x-%d" % (folder, granted.ID, number) for number in range(lessor.MAX_UNORDERED_KEYS)]
            puts = [rpc.RequestOp(request_put=rpc.PutRequest(key=key, lease=granted.ID)) for key in keys]
            if isinstance(await self.request("KV/Txn", rpc.TxnRequest(success=puts), [(WRITE, key) for key in keys]), Message):
                for login in [latest[user] for user in USERS if user in latest]:
                    await self._revoke(granted.ID, login, root)
        self.login = current

    async def _revoke(self, lease_id: int, login: Login, root: Login) -> None:
        """Other clients take neighbours away, so only the revision before the revocation shows which ones it has deleted."""
        self.login, since = login, self.applied_index()
        revoked = await self._send("Lease/LeaseRevoke", rpc.LeaseRevokeRequest(ID=lease_id))
        if isinstance(revoked, rpc.LeaseRevokeResponse):
            self.login, prefix = root, NEIGHBOURS.encode()
            read = rpc.RangeRequest(key=prefix, range_end=prefix_end(prefix), revision=revoked.header.revision - 1)
            if isinstance(before := await self._send("KV/Range", read), rpc.RangeResponse):
                needs = [(WRITE, each.key) for each in before.kvs if each.lease == lease_id]
                self.shared.checker.expect_decision("a revocation", login, needs, since, allowed=True)

    async def _write(self, folder: bytes) -> None:
        key, other, previous = folder + b"key", self.rng.choice(FOLDERS), self.rng.random() < 0.3
        put = rpc.PutRequest(key=key, value=self.unique().encode(), prev_kv=previous)
        txn = rpc.TxnRequest(compare=[rpc.Compare(key=other)], failure=[rpc.RequestOp(request_put=put)])
        needs = [(WRITE, folder), *[(READ, folder)] * previous]
        match self.rng.randrange(5):
            case 0:
                await self.request("KV/DeleteRange", rpc.DeleteRangeRequest(key=key, prev_kv=previous), needs)
            case 1:
                await self.request("KV/Txn", txn, [*needs, (READ, other)])
            case _:
                await self.request("KV/Put", put, needs)

    async def _watch(self, folder: bytes) -> None:
        """Opens a watch, which stays open while users and roles change."""
        checker, login, since = self.shared.checker, self.login, self.applied_index()
        if self._node.instance is None:
            return

        def on_response(message: bytes) -> None:
            response = rpc.WatchResponse.FromString(message)
            for event in response.events:
                written_at = max(since, checker.index_of_put(event.kv.value))
                checker.expect_decision("a watch event", login, [(READ, folder)], written_at, allowed=True)
            if PermissionDeniedError.text in response.cancel_reason:
                checker.expect_decision("a watch", login, [(READ, folder)], since, allowed=False)

        stream = SimStream(self.caller, self._node.instance, "/etcdserverpb.Watch/Watch", on_response, self.metadata())
        stream.send_request(rpc.WatchRequest(create_request=rpc.WatchCreateRequest(key=folder, range_end=prefix_end(folder))))
        self._watches.append(stream)
        if len(self._watches) > 3:
            self._watches.pop(0).close()

    async def _hold(self, folder: bytes) -> None:
        granted = await self.request("Lease/LeaseGrant", rpc.LeaseGrantRequest(TTL=LEASE_TTL_S), [])
        if isinstance(granted, rpc.LeaseGrantResponse):
            name = self.unique().encode()
            put = rpc.PutRequest(key=folder + name, value=name, lease=granted.ID)
            if isinstance(await self.request("KV/Put", put, [(WRITE, folder)]), Message):
                self.shared.leases.append(HeldLease(granted.ID, folder, self.shared.checker.committed))
                for _ in range(self.rng.randrange(4)):
                    await self._keep_alive(self.shared.leases[-1])

    async def _renew(self, _folder: bytes) -> None:
        """Renews a lease of any client."""
        if self.shared.leases:
            await self._keep_alive(self.rng.choice(self.shared.leases[-3:]))

    async def _keep_alive(self, lease: HeldLease) -> None:
        """Sometimes it binds the lease to its connection, and drops that."""
        since = self.applied_index()
        if self._node.instance is None:
            return
        drops = bool(self.traffic.bound_leaseholders) and self.rng.random() < 0.3
        metadata = self.metadata() | ({"raftkv-disconnect-grace-ms": "0"} if drops else {})
        loop = asyncio.get_running_loop()
        response, sent_at_s = loop.create_future(), loop.time()
        stream = SimStream(
            self.caller, self._node.instance, "/etcdserverpb.Lease/LeaseKeepAlive", response.set_result, metadata
        )
        stream.send_request(rpc.LeaseKeepAliveRequest(ID=lease.id))
        await asyncio.wait([response, stream.ended], timeout=self.timeout_s, return_when=asyncio.FIRST_COMPLETED)
        (stream.disconnect if drops else stream.close)()
        if response.done() and (ttl_s := rpc.LeaseKeepAliveResponse.FromString(response.result()).TTL):
            needs = [(WRITE, lease.folder)] if since >= lease.since else []
            self.shared.checker.expect_decision("a renewal", self.login, needs, since, allowed=True)
            if not drops:
                self._promised_until_s[lease.id] = sent_at_s + ttl_s * (1 - CLOCK_ERROR)

    async def _list(self, _folder: bytes) -> None:
        await self.request("Auth/UserList", rpc.AuthUserListRequest(), ONLY_ROOT, local=True)
        since = self.shared.checker.committed
        self.applied_index()
        response = await self._send("Lease/LeaseLeases", rpc.LeaseLeasesRequest())
        if isinstance(response, rpc.LeaseLeasesResponse):
            listed = {lease.ID for lease in response.leases}
            needs = [(READ, lease.folder) for lease in self.shared.leases if lease.id in listed and lease.since <= since]
            self.shared.checker.expect_decision("a list of leases", self.login, needs, since, allowed=True)

    def _check_promises(self) -> None:
        for lease_id, until_s in list(self._promised_until_s.items()):
            if (expired_at_s := self.shared.checker.expiry_time_s(lease_id)) is not None:
                del self._promised_until_s[lease_id]
                if expired_at_s < until_s:
                    text = f"lease {lease_id} expired at {expired_at_s:.3f} s, but was promised until at least {until_s:.3f} s"
                    raise ViolationError("lease: expired early", text)
