"""Reads the cluster's address and the user from the same environment variables as the command line.

RAFTKV_ENDPOINTS                           host:port, several with commas
RAFTKV_USER                                name, or name:password
RAFTKV_PASSWORD                            the password, if RAFTKV_USER is only the name
RAFTKV_PASSWORD_FILE                       or a file with it
RAFTKV_CACERT, RAFTKV_CERT, RAFTKV_KEY     PEM files
"""

import asyncio
import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from typing import Any, NamedTuple

from raftkv._runtime.log_line import log_line
from raftkv._runtime.setting_text import clean_text
from raftkv.client.key_methods import KeyMethods
from raftkv.client.transport.credentials import TLSConfig
from raftkv.client.transport.endpoint import DEFAULT_PORT, parse_endpoint, split_endpoints
from raftkv.errors import ConfigError, DeadlineExceededError, PermissionDeniedError, RaftKVError

DEFAULT_ENDPOINTS = "127.0.0.1:2379"
AMBIGUOUS_DEFAULT = (
    f"ETCDCTL_ENDPOINTS names another cluster than the client's default, {DEFAULT_ENDPOINTS}: "
    "set RAFTKV_ENDPOINTS to the cluster that this program should use"
)
_DEFAULT_HOSTS = frozenset({"127.0.0.1", "localhost", "::1", "0.0.0.0"})  # noqa: S104 (a destination, which means this host)


@dataclass(frozen=True, slots=True)
class Access:
    """The endpoints of a cluster, and the user and TLS files to connect with."""

    endpoints: str = DEFAULT_ENDPOINTS
    """`host:port`, several with commas."""
    user: str | None = None
    password: str = field(default="", repr=False)
    tls: TLSConfig | None = None
    password_file: str | None = None

    def arguments(self) -> dict[str, Any]:
        """The keyword arguments that pass these settings to a client."""
        return {each.name: getattr(self, each.name) for each in fields(self)}

    def environment(self) -> dict[str, str]:
        """The environment variables that pass these settings to child processes."""
        tls = self.tls or TLSConfig()
        values = {
            "RAFTKV_ENDPOINTS": self.endpoints,
            "RAFTKV_USER": self.user,
            "RAFTKV_PASSWORD": self.password,
            "RAFTKV_PASSWORD_FILE": self.password_file,
            "RAFTKV_CACERT": tls.ca_file,
            "RAFTKV_CERT": tls.cert_file,
            "RAFTKV_KEY": tls.key_file,
        }
        return {name: str(value) for name, value in values.items() if value}


class Arguments(NamedTuple):
    """The complete arguments for a client."""

    endpoints: Sequence[str]
    user: str | None
    password: str
    tls: TLSConfig | None
    password_file: str | None


def complete(
    endpoints: str | Iterable[str] | None = None,
    user: str | None = None,
    password: str = "",
    tls: TLSConfig | None = None,
    *,
    password_file: str | os.PathLike[str] | None = None,
    environment: Mapping[str, str] = os.environ,
) -> Arguments:
    """Completes the arguments of a client. Without `endpoints`, everything that is not given comes from the environment.

    With `endpoints` the environment is ignored, because it may belong to another cluster.

    Raises:
        ConfigError: RAFTKV_KEY is set without RAFTKV_CERT, or a password file has no user, or comes with a password.
    """
    file = os.fspath(password_file or "")
    given = [_text(environment, "ENDPOINTS") or DEFAULT_ENDPOINTS] if endpoints is None else split_endpoints(endpoints)
    if endpoints is None and tls is None:
        tls = tls_from(*(_path(_text(environment, name)) for name in ("CACERT", "CERT", "KEY")))
    if endpoints is None and user is None:
        if not (password or file):
            password, file = environment.get("RAFTKV_PASSWORD", "").strip("\r\n"), _text(environment, "PASSWORD_FILE")
        user, password = split_user(_text(environment, "USER"), password)
    if file and password:
        raise ConfigError(
            f"both a password and the password file {file} are given: remove one. A password may be in RAFTKV_PASSWORD, or after a colon in RAFTKV_USER"
        )
    if file and not user:
        raise ConfigError(f"the password file {file} needs a user: give its name, for example as RAFTKV_USER")
    return Arguments(given, user or None, password, tls, os.path.abspath(_path(file)) if file else None)  # noqa: PTH100   # pathlib loads slowly


def access_from(environment: Mapping[str, str] = os.environ) -> Access:
    """Reads the variables. Empty ones count as unset.

    Raises:
        ConfigError: RAFTKV_KEY is set without RAFTKV_CERT.
    """
    _, user, password, tls, password_file = complete(environment=environment)
    return Access(_text(environment, "ENDPOINTS") or DEFAULT_ENDPOINTS, user, password, tls, password_file)


def is_default_ambiguous(environment: Mapping[str, str] = os.environ) -> bool:
    """Whether a client without endpoints would use the default address, while the command line uses only others."""
    of_etcdctl = split_endpoints(clean_text(environment.get("ETCDCTL_ENDPOINTS", "")))
    return bool(of_etcdctl) and not _text(environment, "ENDPOINTS") and not any(map(_is_default, of_etcdctl))


def _is_default(text: str) -> bool:
    try:
        endpoint = parse_endpoint(text, tls=False)
    except ConfigError:  # etcdctl has further forms, such as unix://
        return False
    return endpoint.host in _DEFAULT_HOSTS and endpoint.port == DEFAULT_PORT


def _text(environment: Mapping[str, str], name: str) -> str:
    return clean_text(environment.get(f"RAFTKV_{name}", ""))


def split_user(user: str, password: str) -> tuple[str, str]:
    """Returns name and password. Without a separate password, `user` may be `name:password`, as for etcdctl."""
    if password:
        return user, password
    name, _, inline = user.partition(":")
    return name, inline


def _path(text: str) -> str:
    """Expands `~`, which environment files keep, unless the path exists as it is written."""
    return text if os.path.lexists(text) else os.path.expanduser(text)  # noqa: PTH111   # pathlib loads slowly


def tls_from(ca_file: str, cert_file: str, key_file: str) -> TLSConfig | None:
    """The TLS settings for these files; None if all are empty. Raises ConfigError for a key without a certificate."""
    if not (ca_file or cert_file or key_file):
        return None
    return TLSConfig(ca_file=ca_file or None, cert_file=cert_file or None, key_file=key_file or None)


def embed_folder_name() -> str:
    """Of the user's folder for embedded members."""
    return f"raftkv-embed-{os.getuid()}"


def secret_files(directory: str = "") -> tuple[str, str]:
    """Returns the path of the user's secret, and its fallback without a writable home. `directory`: the option embed_dir."""
    configuration = os.environ.get("XDG_CONFIG_HOME") or os.path.expanduser("~/.config")  # noqa: PTH111   # pathlib loads slowly
    parent = directory.removesuffix(f"/{embed_folder_name()}") or os.environ.get("TMPDIR") or "/tmp"  # noqa: S108 (its owner is checked)
    return f"{configuration}/raftkv/embed-secret", f"{parent}/{embed_folder_name()}/embed-secret"


# --- start-up

ATTEMPT_TIMEOUT_S = 3.0
"""Seconds for one attempt. After that the reason of the failure is printed."""
MESSAGE_INTERVAL_S = 30.0
"""Seconds between the first two messages about the same problem. Each later interval is twice as long."""


async def wait_until_reached(client: KeyMethods, *, timeout: float) -> None:
    """Waits until the cluster responds. Until then prints the reason to stderr from time to time.

    For services that may start before the cluster.

    Args:
        client: Any client. Its own timeout is not used.
        timeout: Seconds; math.inf: no limit.

    Raises:
        ConnectError, DeadlineExceededError: The cluster did not respond within the timeout; with the reason.
        RaftKVError: The cluster rejects this client, so waiting is useless.
    """
    loop = asyncio.get_running_loop()
    deadline, quiet_until, interval_s = loop.time() + timeout, 0.0, MESSAGE_INTERVAL_S
    while True:
        attempt_s = min(ATTEMPT_TIMEOUT_S, deadline - loop.time())
        try:
            await client.get("\0", timeout=max(attempt_s, 0.01))
        except PermissionDeniedError:
            return  # the cluster knows this user, which may read other keys
        except RaftKVError as error:
            if not (error.retryable or isinstance(error, DeadlineExceededError)) or loop.time() >= deadline:
                raise
            if loop.time() >= quiet_until:
                log_line(f"{error}; trying again{_time_left(deadline - loop.time())}")
                quiet_until = loop.time() + interval_s
                interval_s *= 2
        else:
            return


def _time_left(seconds: float) -> str:
    return "" if seconds == float("inf") else f" for {seconds:.0f} s"
