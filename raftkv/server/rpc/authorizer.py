"""Identifies the caller of a request and checks its permissions.

    metadata `token`, or `authorization` with or without "Bearer "  -> the user of the token
    neither, but a verified client certificate                      -> the user of its common name

A token takes precedence over a certificate. Certificates do not count for calls through a gateway, because they are the gateway's
own (CVE-2018-16886).
"""

from typing import Any

from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.method import Call
from raftkv.server.state.auth.store import AuthInfo
from raftkv.server.state.auth.tokens import TokenProvider

TOKEN = "token"  # noqa: S105 (a name, not a secret)
AUTHORIZATION = "authorization"
BEARER = "bearer "
FOREIGN_GATEWAY = "grpcgateway-accept"
"""Metadata of calls through etcd's gateway, which converts HTTP to gRPC."""


class Authorizer:
    """Authorizes calls while authentication is enabled."""

    def __init__(self, replica: Replica, tokens: TokenProvider) -> None:
        self._auth = replica.machine.auth
        self._machine = replica.machine
        self._tokens = tokens

    def auth_info(self, call: Call) -> AuthInfo | None:
        """Returns the user and the auth revision at which it was authenticated, or None without credentials.

        Raises:
            InvalidAuthTokenError: the token is invalid. TokenNotAppliedError: this node has not applied the entry that issued it.
        """
        token = _token(call)
        if token is not None:
            auth_info = self._tokens.auth_info(token, revision=self._auth.revision, applied=self._machine.applied_index)
            if call.client is not None:
                call.client.user = auth_info.user
            return auth_info
        if call.identity and FOREIGN_GATEWAY not in call.metadata:
            return AuthInfo(call.identity, self._auth.revision)
        return None

    def forget_token(self, call: Call) -> bool:
        """Makes the caller's token invalid on this node. Returns False if it can only expire."""
        token = _token(call)
        return token is None or self._tokens.forget(token)

    def current(self, call: Call) -> AuthInfo | None:
        """As `auth_info`, but verifies the token again only if users or roles have changed since the call began."""
        auth_info = call.auth_info
        if auth_info is None or auth_info.revision < self._auth.revision:
            auth_info = call.auth_info = self.auth_info(call)
        return auth_info

    def check(self, call: Call, request: Any) -> None:
        """Checks the permissions for the keys of a request. `request`: the message that the client sent.

        Raises:
            NotAllowedError: or a subclass.
        """
        if self._auth.enabled:
            self._auth.check(self.current(call), request)

    def check_stream(self, call: Call, request: Any) -> None:
        """As `check`, for a request of a long stream. The caller is authenticated once; its permissions are checked each time. An
        expired token does not end a stream.
        """
        if self._auth.enabled:
            self._auth.check(self._stream_user(call), request)

    def check_root_stream(self, call: Call) -> None:
        """As `check_stream`, for a stream that needs the role root."""
        if self._auth.enabled:
            self._auth.check_root(self._stream_user(call))

    def _stream_user(self, call: Call) -> AuthInfo | None:
        if call.auth_info is None:
            call.auth_info = self.auth_info(call)
        elif call.auth_info.revision < self._auth.revision:
            call.auth_info = self._auth.refresh(call.auth_info)
        return call.auth_info


def _token(call: Call) -> str | None:
    metadata = call.metadata
    token = metadata.get(TOKEN)
    if token is None:
        token = metadata.get(AUTHORIZATION)
        if token is None:
            return None
    text = str(token)
    return text[len(BEARER) :] if text[: len(BEARER)].lower() == BEARER else text
