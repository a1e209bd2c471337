"""JSON Web Tokens (RFC 7519), which every node that has the key can verify: user, auth revision, expiry.

    --auth-token jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m

The signing methods are etcd's. With HS* the shared secret is `priv-key`. With the others a node may have only `pub-key`: it
verifies tokens and signs none. `pub-key` may be a certificate. The algorithm is the configured one, whatever the token's header
names (RFC 8725, 3.1).
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import jwt
from cryptography.hazmat.primitives.serialization import load_pem_private_key, load_pem_public_key
from cryptography.x509 import load_pem_x509_certificate
from jwt.algorithms import Algorithm, get_default_algorithms

from raftkv._cluster.config import parse_duration
from raftkv.errors import ConfigError, InvalidAuthTokenError, VerifyOnlyError
from raftkv.server.state.auth.store import AuthInfo

FLAG = "auth-token"
DEFAULT_TTL_S = 300.0
METHODS = (
    *("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    *("ES256", "ES384", "ES512", "HS256", "HS384", "HS512", "EdDSA"),
)
_OPTIONS = {"pub-key", "priv-key", "sign-method", "ttl"}
_USER, _REVISION, _END = "username", "revision", "exp"
_OWN_CLAIMS_ONLY: Any = {f"verify_{claim}": False for claim in ("exp", "nbf", "iat", "aud", "iss", "sub", "jti")}
"""PyJWT checks the signature only. The expiry is checked here, with the clock that was passed in."""


@dataclass(frozen=True, slots=True)
class JwtOptions:
    """The value of --auth-token, with the keys loaded."""

    method: str
    sign_key: Any
    """None: this node signs no tokens."""
    verify_key: Any
    ttl_s: float = DEFAULT_TTL_S


class JwtTokenProvider:
    """Signs and verifies tokens. `now` is the time of day, because a token outlives the process that signed it."""

    def __init__(self, options: JwtOptions, now: Callable[[], float]) -> None:
        self._options = options
        self._now = now

    def sign(self, auth_info: AuthInfo) -> str:
        """Returns a token for a user.

        Raises:
            VerifyOnlyError: this node has no private key.
        """
        options = self._options
        if options.sign_key is None:
            raise VerifyOnlyError
        claims = {_USER: auth_info.user, _REVISION: auth_info.revision, _END: self._now() + options.ttl_s}
        return jwt.encode(claims, options.sign_key, algorithm=options.method)

    def forget(self, token: str) -> bool:  # noqa: ARG002 - TokenProvider's signature
        """As TokenProvider. No node stores signed tokens."""
        return False

    def auth_info(self, token: str, *, revision: int, applied: int) -> AuthInfo:  # noqa: ARG002 - TokenProvider's signature
        """As TokenProvider. The auth revision is the token's own, so any change of users or roles invalidates it."""
        options = self._options
        try:
            claims = jwt.decode(token, options.verify_key, algorithms=[options.method], options=_OWN_CLAIMS_ONLY)
        except jwt.InvalidTokenError:
            raise InvalidAuthTokenError from None
        user, known, end = (claims.get(name) for name in (_USER, _REVISION, _END))
        if not isinstance(user, str) or not isinstance(known, int) or not isinstance(end, int | float):
            raise InvalidAuthTokenError
        if not user or known < 1 or end <= self._now():
            raise InvalidAuthTokenError
        return AuthInfo(user, int(known))


def jwt_options(text: str) -> JwtOptions:
    """Parses `sign-method=...,pub-key=...,...`, which follows `jwt,` in --auth-token.

    Raises:
        ConfigError: an option is unknown, missing or invalid, or a file has no key for the method.
    """
    options = _parse(text)
    method = options.get("sign-method", "")
    if method not in METHODS:
        raise ConfigError(f"--{FLAG}: sign-method {method!r} is not one of {', '.join(METHODS)}")
    algorithm = get_default_algorithms()[method]
    private = _read(options, "priv-key")
    public = _read(options, "pub-key")
    ttl_s = parse_duration(options["ttl"], FLAG) if "ttl" in options else DEFAULT_TTL_S
    if method.startswith("HS"):
        if private is None:
            raise ConfigError(f"--{FLAG}: {method} needs the shared secret as priv-key")
        return JwtOptions(method, private, private, ttl_s)
    try:
        return _with_pair(method, algorithm, private, public, ttl_s)
    except (ValueError, TypeError, jwt.InvalidKeyError) as error:
        raise ConfigError(f"--{FLAG}: a file has no PEM key for {method}") from error


def _with_pair(method: str, algorithm: Algorithm, private: bytes | None, public: bytes | None, ttl_s: float) -> JwtOptions:
    """Loads the keys once. If both are given, checks that they match: a mismatch would invalidate every token."""
    sign: Any = None if private is None else load_pem_private_key(private, None)
    if public is not None:
        is_certificate = b"-----BEGIN CERTIFICATE" in public
        verify: Any = load_pem_x509_certificate(public).public_key() if is_certificate else load_pem_public_key(public)
    elif sign is not None:
        verify = sign.public_key()
    else:
        raise ConfigError(f"--{FLAG}: {method} needs pub-key or priv-key")
    algorithm.prepare_key(verify)
    if sign is not None:
        signature = algorithm.sign(b"probe", algorithm.prepare_key(sign))
        if not algorithm.verify(b"probe", algorithm.prepare_key(verify), signature):
            raise ConfigError(f"--{FLAG}: pub-key does not match priv-key")
    return JwtOptions(method, sign, verify, ttl_s)


def _parse(text: str) -> dict[str, str]:
    options: dict[str, str] = {}
    for item in text.split(","):
        name, equals, value = item.partition("=")
        if not equals or name not in _OPTIONS or name in options:
            raise ConfigError(
                f"--{FLAG}: {item!r}: expected name=value, each name once, with one of the names {', '.join(sorted(_OPTIONS))}"
            )
        options[name] = value
    return options


def _read(options: dict[str, str], name: str) -> bytes | None:
    if name not in options:
        return None
    try:
        return Path(options[name]).read_bytes()
    except OSError as error:
        raise ConfigError(f"--{FLAG}: {name}: {error}") from error
