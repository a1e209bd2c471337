"""Options of every command: endpoints, TLS, credentials, timeouts and output format.

They may precede or follow the command; the last one wins. Variables are read once, at the root: RAFTKV_* takes precedence over
ETCDCTL_*.
"""

from collections.abc import Iterable
from dataclasses import dataclass, fields
from math import inf
from typing import Any

import click
from click.core import ParameterSource

from raftkv_cli.options.parameter_types import DURATION, expand_home, is_unicode

WRITE_OUT = ("simple", "table", "json", "fields", "protobuf")
DEFAULT_ENDPOINTS = "127.0.0.1:2379"


@dataclass(frozen=True, slots=True)
class GlobalSettings:
    """Values of the global options. Durations are in seconds, files are in PEM format."""

    endpoints: str = DEFAULT_ENDPOINTS
    cacert: str = ""
    cert: str = ""
    key: str = ""
    insecure_skip_tls_verify: bool = False
    insecure_transport: bool = True
    """False: always use TLS. True: use TLS if a certificate option or an https:// endpoint requires it."""
    user: str = ""
    """Name or name:password; empty: the user of the client certificate, or none."""
    password: str = ""
    """Password of `user`, which then is only the name."""
    password_file: str = ""
    dial_timeout: float = 2.0
    command_timeout: float = 5.0
    work_timeout: float = inf
    """For requests whose time grows with the data: --command-timeout if it was given."""
    hex: bool = False
    debug: bool = False
    write_out: str = "simple"

    def endpoint_list(self) -> list[str]:
        """Returns the endpoints as they were written, at least one."""
        from raftkv.client.transport.endpoint import split_endpoints

        endpoints = split_endpoints(self.endpoints)
        if not endpoints:
            raise click.BadParameter("no endpoint given", param_hint="'--endpoints'")
        return endpoints

    def wants_tls(self) -> bool:
        """Whether an option requires TLS for every endpoint."""
        options = (self.cacert, self.cert, self.key, self.insecure_skip_tls_verify, not self.insecure_transport)
        return any(options)


class GlobalOption(click.Option):
    """An option of every command. Its value is stored in the context's `meta`, which all commands share."""

    def __init__(self, *declarations: str, setting: str, from_environment: bool, **kwargs: Any) -> None:
        self.setting = setting
        name = setting.upper()
        super().__init__(
            [*declarations, f"global_{setting}"],
            default=None,
            expose_value=False,
            callback=_store_value,
            envvar=[f"RAFTKV_{name}", f"ETCDCTL_{name}"] if from_environment else None,
            allow_from_autoenv=False,
            **kwargs,
        )

    def turn_off(self, ctx: click.Context) -> None:
        """Sets a flag to false before the command line is parsed, whatever its variable holds."""
        ctx.meta[_META + self.setting] = False

    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        """Returns the variable without line ends and quotes that environment files leave in it; None: empty or turned off."""
        if _META + self.setting in ctx.meta:
            return None
        value = super().resolve_envvar_value(ctx)
        if value is None or self.setting == "password":  # quotes and blanks may belong to a password
            return value and value.strip("\r\n")
        from raftkv._runtime.setting_text import clean_text

        return clean_text(value) or None


def global_options(*, from_environment: bool) -> Iterable[GlobalOption]:
    """Creates the global options for one command."""
    for declarations, setting, kwargs in (*_OPTIONS, *_IGNORED):
        yield GlobalOption(*declarations, setting=setting, from_environment=from_environment, **kwargs)


def global_settings(context: click.Context) -> GlobalSettings:
    """Returns the global options of this command line."""
    given: dict[str, Any] = {
        item.name: context.meta[_META + item.name] for item in fields(GlobalSettings) if _META + item.name in context.meta
    }
    typed = context.meta.get(_TYPED, ())
    if "password_file" not in typed and ("password" in typed or ("user" in typed and ":" in given["user"])):
        given.pop("password_file", None)
    if "password_file" in typed and "password" not in typed:
        given.pop("password", None)
    return GlobalSettings(**given, work_timeout=given.get("command_timeout", inf))


def output_format(context: click.Context) -> str:
    """Returns the value of --write-out."""
    return global_settings(context).write_out


_META = "raftkv_cli."
_TYPED = _META + "typed"
"""The settings from the command line. A password there overrides the variable of a password file, and vice versa."""

_FLAG = {"is_flag": True}
_FILE = {"metavar": "FILE", "type": expand_home}
_OPTIONS: tuple[tuple[tuple[str, ...], str, dict[str, Any]], ...] = (
    (
        ("--endpoints",),
        "endpoints",
        {"metavar": "HOST:PORT,...", "help": f"Endpoints of the cluster.  [default: {DEFAULT_ENDPOINTS}]"},
    ),
    (("--cacert",), "cacert", _FILE | {"help": "CA bundle that verifies the certificates of servers."}),
    (("--cert",), "cert", _FILE | {"help": "Client certificate; needs --key."}),
    (("--key",), "key", _FILE | {"help": "Private key of --cert."}),
    (
        ("--insecure-skip-tls-verify",),
        "insecure_skip_tls_verify",
        _FLAG | {"help": "Use TLS without verifying server certificates (for tests only)."},
    ),
    (
        ("--insecure-transport/--secure-transport",),
        "insecure_transport",
        _FLAG | {"help": "Allow plain text if no other option requires TLS, or always use TLS.  [default: allow]"},
    ),
    (
        ("--user",),
        "user",
        {"metavar": "NAME[:PASSWORD]", "help": "User name; prompts for the password if it is not given."},
    ),
    (("--password",), "password", {"help": "Password of --user, which then is only the name."}),
    (("--password-file",), "password_file", _FILE | {"help": "File with the password; read again after a rejected login."}),
    (("--dial-timeout",), "dial_timeout", {"type": DURATION, "help": "Timeout for connecting.  [default: 2s]"}),
    (
        ("--command-timeout",),
        "command_timeout",
        {"type": DURATION, "help": "Timeout for a request.  [default: 5s; none for maintenance]"},
    ),
    (("--hex",), "hex", _FLAG | {"help": "Print keys and values as \\x escapes, and member ids in hexadecimal."}),
    (("--debug",), "debug", _FLAG | {"help": "Print a traceback for errors."}),
    (
        ("-w", "--write-out"),
        "write_out",
        {"type": click.Choice(WRITE_OUT, case_sensitive=False), "help": "Output format.  [default: simple]"},
    ),
)


_IGNORED: tuple[tuple[tuple[str, ...], str, dict[str, Any]], ...] = (
    (("--keepalive-time",), "keepalive_time", {"type": DURATION, "hidden": True}),
    (("--keepalive-timeout",), "keepalive_timeout", {"type": DURATION, "hidden": True}),
    (("--insecure-discovery",), "insecure_discovery", _FLAG | {"hidden": True}),
)
"""Options of etcdctl that scripts may contain and that have no effect here."""


def _store_value(context: click.Context, option: click.Parameter, value: Any) -> None:
    assert isinstance(option, GlobalOption)
    if option.setting in {"user", "password"} and value is not None and not is_unicode(value):
        raise click.BadParameter("not valid UTF-8", context, option)
    if value is not None:
        context.meta[_META + option.setting] = value
        if context.get_parameter_source(f"global_{option.setting}") is ParameterSource.COMMANDLINE:
            context.meta.setdefault(_TYPED, set()).add(option.setting)
