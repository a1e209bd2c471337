"""etcdserverpb.Auth: users, roles and tokens.

Passwords are hashed and verified in a thread. Only the hash is proposed, stored and logged.
"""

import shlex
from collections.abc import Callable
from typing import Any, Protocol

from raftkv.errors import AuthFailedError, AuthNotEnabledError, AuthOldRevisionError, Code, NoPasswordUserError, RequestError
from raftkv.pb import rpc
from raftkv.pb.command import IssueToken
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.metadata import request_id
from raftkv.server.rpc.method import Call, Kind, RpcMethod
from raftkv.server.state import command
from raftkv.server.state.auth.passwords import PasswordHasher
from raftkv.server.state.auth.store import ROOT, AuthInfo, sorted_names
from raftkv.server.state.auth.tokens import new_token_secret, token_digest
from raftkv.server.state.command import CommandType, body

MAX_ATTEMPTS = 10
"""Authenticate fails if users or roles change this often, each time while it verifies the password."""
PASSWORD_LATER = "!"  # noqa: S105 (a marker, as in shadow(5))
"""As `hashedPassword` of a new user: no password is valid until one is set. etcd ignores the field if there is a `password`."""
PREVENT_LOCKOUT = "raftkv-prevent-lockout"
"""Metadata of AuthEnable: the request fails if no user with the role root could authenticate afterwards."""


class Issuer(Protocol):
    """Issues a token after the password was verified."""

    async def issue(self, auth_info: AuthInfo) -> rpc.AuthenticateResponse:
        """Raises AuthOldRevisionError if users or roles have changed since."""
        ...


class LogIssuer:
    """Issues simple tokens. They are replicated through the log, so that all nodes accept them
    (`raftkv.server.state.auth.tokens`).
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica

    async def issue(self, auth_info: AuthInfo) -> rpc.AuthenticateResponse:
        letters = new_token_secret()
        request = IssueToken(user=auth_info.user, digest=token_digest(letters), auth_revision=auth_info.revision)
        response: rpc.AuthenticateResponse = await self._replica.propose(body(command.ISSUE_TOKEN, request.SerializeToString()))
        response.token = f"{letters}.{response.token}"
        return response


class Signer(Protocol):
    """Signs JSON Web Tokens (`raftkv.server.state.auth.jwt_tokens`)."""

    def sign(self, auth_info: AuthInfo) -> str: ...


class SigningIssuer:
    """Issues signed tokens, which all nodes can verify without replication."""

    def __init__(self, replica: Replica, signer: Signer) -> None:
        self._replica = replica
        self._signer = signer

    async def issue(self, auth_info: AuthInfo) -> rpc.AuthenticateResponse:
        response = rpc.AuthenticateResponse(token=self._signer.sign(auth_info))
        self._replica.fill_header(response.header)
        response.header.revision = self._replica.store.revision
        return response


_CHANGES: tuple[tuple[str, command.CommandType], ...] = (
    ("AuthDisable", command.AUTH_DISABLE),
    ("UserDelete", command.USER_DELETE),
    ("UserGrantRole", command.USER_GRANT_ROLE),
    ("UserRevokeRole", command.USER_REVOKE_ROLE),
    ("RoleAdd", command.ROLE_ADD),
    ("RoleDelete", command.ROLE_DELETE),
    ("RoleGrantPermission", command.ROLE_GRANT_PERMISSION),
    ("RoleRevokePermission", command.ROLE_REVOKE_PERMISSION),
)
"""Methods whose requests are proposed unchanged."""


class AuthService:
    """The gRPC service."""

    def __init__(self, replica: Replica, authorizer: Authorizer, passwords: PasswordHasher, issuer: Issuer) -> None:
        self._replica = replica
        self._auth = replica.machine.auth
        self._authorizer = authorizer
        self._passwords = passwords
        self._issuer = issuer

    def methods(self) -> list[RpcMethod]:
        """Returns all methods of the service."""
        own: tuple[tuple[str, Callable[[Any, Call], Any]], ...] = (
            ("Authenticate", self.authenticate),
            ("AuthEnable", self.enable),
            ("AuthStatus", self.status),
            ("UserAdd", self.user_add),
            ("UserChangePassword", self.user_change_password),
            ("UserGet", self.user_get),
            ("UserList", self.user_list),
            ("RoleGet", self.role_get),
            ("RoleList", self.role_list),
        )
        return [_method(name, handler) for name, handler in own] + [
            _method(name, self._proposing(kind)) for name, kind in _CHANGES
        ]

    # --- authentication ---------------------------------------------------------------------------------------------

    async def authenticate(self, request: rpc.AuthenticateRequest, call: Call) -> rpc.AuthenticateResponse:
        """Issues a token for a user name and password."""
        for _ in range(MAX_ATTEMPTS - 1):
            auth_info = await self._verify_password(request, call)
            try:
                return await self._issuer.issue(auth_info)
            except AuthOldRevisionError:
                continue
        return await self._issuer.issue(await self._verify_password(request, call))

    async def _verify_password(self, request: rpc.AuthenticateRequest, call: Call) -> AuthInfo:
        """Verifies the password. Returns the user with the auth revision at which it was valid."""
        await self._replica.read(lambda: None)
        if not self._auth.enabled:
            raise AuthNotEnabledError
        user, revision = self._auth.users.get(request.name), self._auth.revision
        hashed = b"" if user is None else user.password
        if await self._passwords.matches(request.password, hashed):
            if call.client is not None:
                call.client.user = request.name
            return AuthInfo(request.name, revision)
        if user is not None and user.options.no_password:
            raise NoPasswordUserError
        raise AuthFailedError

    # --- changes ----------------------------------------------------------------------------------------------------

    def _proposing(self, kind: CommandType) -> Callable[[Any, Call], Reply[Any]]:
        def propose(_request: Any, call: Call) -> Reply[Any]:
            return self._replica.propose(body(kind, call.body), request_id(call.metadata), call.auth_info, caller=call)

        return propose

    async def enable(self, request: rpc.AuthEnableRequest, call: Call) -> rpc.AuthEnableResponse:
        """Enables authentication. A caller with a certificate shows that users need no password at this node."""
        if PREVENT_LOCKOUT in call.metadata and not call.identity:
            await self._replica.read(lambda: None)
            roots = [user for name, user in self._auth.users.items() if ROOT in {name, *user.roles}]
            if ROOT in self._auth.users and not any(user.password for user in roots):
                for_certificates = self._auth.user(ROOT).options.no_password
                commands = self._commands_to_create(ROOT) if for_certificates else "raftkv user passwd root"
                raise RequestError(
                    "root has no password, and this connection has no client certificate: no user could manage the cluster. "
                    f"Run `{commands}`, or connect with --cert to a node with --client-cert-auth, or insist with --force",
                    code=Code.FAILED_PRECONDITION,
                )
        response: rpc.AuthEnableResponse = await self._propose(command.AUTH_ENABLE, request, call)
        return response

    async def user_add(self, request: rpc.AuthUserAddRequest, call: Call) -> rpc.AuthUserAddResponse:
        """Adds a user. It has a password unless `options.no_password` is set."""
        without = request.options.no_password or request.hashedPassword == PASSWORD_LATER
        hashed = "" if without else await self._passwords.hash(request.password)
        proposed = rpc.AuthUserAddRequest(name=request.name, hashedPassword=hashed, options=request.options)
        response: rpc.AuthUserAddResponse = await self._propose(command.USER_ADD, proposed, call)
        return response

    async def user_change_password(
        self, request: rpc.AuthUserChangePasswordRequest, call: Call
    ) -> rpc.AuthUserChangePasswordResponse:
        """Changes the password of a user and revokes its tokens. For a user without a password etcd reports success, and sets none."""
        await self._replica.read(lambda: None)
        user = self._auth.users.get(request.name)
        if user is not None and user.options.no_password:
            raise RequestError(self._how_to_give_password(request.name), code=Code.FAILED_PRECONDITION)
        hashed = await self._passwords.hash(request.password)
        proposed = rpc.AuthUserChangePasswordRequest(name=request.name, hashedPassword=hashed)
        response: rpc.AuthUserChangePasswordResponse = await self._propose(command.USER_CHANGE_PASSWORD, proposed, call)
        return response

    def _commands_to_create(self, name: str) -> str:
        steps = [["delete", name], ["add", name], *(["grant-role", name, role] for role in self._auth.user(name).roles)]
        return " && ".join(f"raftkv user {shlex.join(step)}" for step in steps)

    def _how_to_give_password(self, name: str) -> str:
        commands = self._commands_to_create(name)
        when = " while authentication is disabled" if name == ROOT and self._auth.enabled else ""
        return f"user {name} was created for certificates only, and cannot get a password; create it again{when}: `{commands}`"

    def _propose(self, kind: CommandType, message: Any, call: Call) -> Reply[Any]:
        return self._replica.propose(
            body(kind, message.SerializeToString()), request_id(call.metadata), call.auth_info, caller=call
        )

    # --- queries ----------------------------------------------------------------------------------------------------

    def status(self, _request: rpc.AuthStatusRequest, call: Call) -> Reply[Any]:
        """Returns whether authentication is enabled, and the auth revision."""
        auth = self._auth
        return self._read(call, lambda: rpc.AuthStatusResponse(enabled=auth.enabled, authRevision=auth.revision))

    def user_list(self, _request: rpc.AuthUserListRequest, call: Call) -> Reply[Any]:
        """Returns the names of all users."""
        return self._read(call, lambda: rpc.AuthUserListResponse(users=sorted_names(self._auth.users)))

    def user_get(self, request: rpc.AuthUserGetRequest, call: Call) -> Reply[Any]:
        """Returns the roles of a user. Without the role root, only for the caller itself."""
        return self._read(
            call,
            lambda: rpc.AuthUserGetResponse(roles=self._auth.user(request.name).roles),
            own=lambda user: user == request.name,
        )

    def role_list(self, _request: rpc.AuthRoleListRequest, call: Call) -> Reply[Any]:
        """Returns the names of all roles."""
        return self._read(call, lambda: rpc.AuthRoleListResponse(roles=sorted_names(self._auth.roles)))

    def role_get(self, request: rpc.AuthRoleGetRequest, call: Call) -> Reply[Any]:
        """Returns the permissions of a role. Without the role root, only for roles of the caller."""
        return self._read(
            call,
            lambda: rpc.AuthRoleGetResponse(perm=self._auth.role(request.role).keyPermission),
            own=lambda user: self._has(user, request.role),
        )

    def _has(self, user: str, role: str) -> bool:
        known = self._auth.users.get(user)
        return known is not None and role in known.roles

    def _read(self, call: Call, work: Callable[[], Any], *, own: Callable[[str], bool] = lambda _user: False) -> Reply[Any]:
        """Returns what `work` returns if the caller has the role root, or if `own` returns true for it."""

        def read() -> Any:
            if self._auth.enabled:
                auth_info = self._authorizer.current(call)
                if auth_info is None or not own(auth_info.user):
                    self._auth.check_root(auth_info)
            response = work()
            self._replica.fill_header(response.header)
            response.header.revision = self._replica.store.revision
            return response

        return self._replica.read(read, caller=call)


def _method(name: str, handler: Callable[[Any, Call], Any]) -> RpcMethod:
    message = name if name.startswith("Auth") else f"Auth{name}"  # UserAdd takes an AuthUserAddRequest
    request_type, response_type = getattr(rpc, f"{message}Request"), getattr(rpc, f"{message}Response")
    return RpcMethod(f"/etcdserverpb.Auth/{name}", Kind.UNARY, request_type, response_type, handler)
