"""Creates the components that verify passwords and tokens, from the settings."""

from collections.abc import Callable
from dataclasses import dataclass

from raftkv._runtime.clock import Clock, unix_time
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.auth import Issuer, LogIssuer, SigningIssuer
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.state.auth.passwords import DEFAULT_COST, PasswordHasher
from raftkv.server.state.auth.tokens import DEFAULT_TTL_S, SimpleTokenProvider

SIMPLE, JWT = "simple", "jwt"


@dataclass(frozen=True, slots=True, kw_only=True)
class AuthOptions:
    """The flags for authentication."""

    token: str = SIMPLE
    """`simple` or `jwt,sign-method=...,...`."""
    token_ttl_s: float = DEFAULT_TTL_S
    """Seconds until a simple token expires after its last use."""
    bcrypt_cost: int = DEFAULT_COST


@dataclass(frozen=True, slots=True)
class Authentication:
    """Authorizes calls, verifies passwords and issues tokens."""

    authorizer: Authorizer
    passwords: PasswordHasher
    issuer: Issuer


def authentication(
    replica: Replica, clock: Clock, options: AuthOptions, *, time_of_day: Callable[[], float] = unix_time
) -> Authentication:
    """Raises ConfigError if --auth-token is invalid or its keys cannot be read."""
    passwords = PasswordHasher(options.bcrypt_cost)
    kind, _, details = options.token.partition(",")
    if kind == JWT:
        from raftkv.server.state.auth.jwt_tokens import JwtTokenProvider, jwt_options  # noqa: PLC0415 (slow to import, rarely needed)

        signed = JwtTokenProvider(jwt_options(details), time_of_day)
        return Authentication(Authorizer(replica, signed), passwords, SigningIssuer(replica, signed))
    assert options.token == SIMPLE, "checked with the other settings"
    simple = SimpleTokenProvider(clock.now, options.token_ttl_s)
    replica.machine.auth.tokens = simple
    return Authentication(Authorizer(replica, simple), passwords, LogIssuer(replica))
