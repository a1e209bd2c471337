"""Simple tokens: `<16 letters>.<index>`, valid on every node until 300 seconds after their last use there.

    Authenticate -> password checked -> IssueToken in the log -> every node stores digest and user
                                        only the node that was called knows the letters; the index is that of the log entry

The log and the memory of the nodes have only a digest of the letters, so reading them reveals no token. The index shows a node
that lags that the token's entry is still to come. Tokens are not replicated state: each node measures their age itself. A node
that restarts or installs a snapshot forgets them, and clients authenticate again, as they do when a token expires.
"""

import secrets
import string
from collections import OrderedDict
from collections.abc import Callable
from hashlib import sha256
from typing import Protocol

from raftkv.errors import InvalidAuthTokenError
from raftkv.server.state.auth.store import AuthInfo

SECRET_LENGTH = 16
DEFAULT_TTL_S = 300
MAX_TOKENS = 100_000
"""Above this number the least recently used token is forgotten."""


class TokenNotAppliedError(InvalidAuthTokenError):
    """The token's entry is not applied on this node yet, so the token may become valid."""


class TokenProvider(Protocol):
    """Verifies tokens."""

    def auth_info(self, token: str, *, revision: int, applied: int) -> AuthInfo:
        """Returns the user of a token and its auth revision. `revision`: this node's auth revision; `applied`: its applied index.

        Raises:
            InvalidAuthTokenError: the token is unknown, expired or malformed.
        """
        ...

    def forget(self, token: str) -> bool:
        """Makes a token invalid on this node. Returns False if this kind of token can only expire."""
        ...


class SimpleTokenProvider:
    """The tokens that this node knows, by digest, least recently used first."""

    def __init__(self, now: Callable[[], float], ttl_s: float = DEFAULT_TTL_S, max_tokens: int = MAX_TOKENS) -> None:
        self._now = now
        self._ttl_s = ttl_s
        self._max_tokens = max_tokens
        self._known: OrderedDict[bytes, _Token] = OrderedDict()

    def __len__(self) -> int:
        return len(self._known)

    # --- called by the log --------------------------------------------------------------------------------------------

    def issue(self, digest: bytes, index: int, user: str) -> None:
        """Adds the token that the log entry at `index` issues."""
        self._forget_expired()
        self._known[digest] = _Token(user, index, self._now())
        if len(self._known) > self._max_tokens:
            self._known.popitem(last=False)

    def revoke(self, user: str) -> None:
        """Revokes all tokens of a user."""
        for digest in [digest for digest, token in self._known.items() if token.user == user]:
            del self._known[digest]

    def revoke_all(self) -> None:
        self._known.clear()

    # --- called by requests -------------------------------------------------------------------------------------------

    def auth_info(self, token: str, *, revision: int, applied: int) -> AuthInfo:
        """As TokenProvider. A simple token contains no auth revision, so the result has the node's. Renews the token's
        lifetime.
        """
        letters, _, digits = token.partition(".")
        index = int(digits) if digits.isascii() and digits.isdigit() and len(digits) < 20 else 0
        if len(letters) != SECRET_LENGTH or not index:
            raise InvalidAuthTokenError
        digest = token_digest(letters)
        found = self._known.get(digest)
        now = self._now()
        if found is None or found.index != index or now - found.used_at > self._ttl_s:
            raise TokenNotAppliedError if index > applied else InvalidAuthTokenError
        found.used_at = now
        self._known.move_to_end(digest)
        return AuthInfo(found.user, revision)

    def forget(self, token: str) -> bool:
        """As TokenProvider."""
        self._known.pop(token_digest(token.partition(".")[0]), None)
        return True

    def _forget_expired(self) -> None:
        end = self._now() - self._ttl_s
        while self._known and next(iter(self._known.values())).used_at < end:
            self._known.popitem(last=False)


class _Token:
    __slots__ = ("index", "used_at", "user")

    def __init__(self, user: str, index: int, used_at: float) -> None:
        self.user = user
        self.index = index
        self.used_at = used_at


def new_token_secret() -> str:
    """Returns the secret half of a token: 91 random bits."""
    return "".join(secrets.choice(string.ascii_letters) for _ in range(SECRET_LENGTH))


def token_digest(letters: str) -> bytes:
    """Returns the digest of a token's letters, for the log."""
    return sha256(letters.encode()).digest()
