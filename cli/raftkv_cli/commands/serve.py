"""`raftkv serve`: runs one node in the foreground.

Every setting of raftkv._cluster.config.ServerConfig is a flag, a variable RAFTKV_<NAME> or ETCD_<NAME>, and a key of the --config-file. They
take precedence in this order, but ETCD_<NAME> must not contradict the file.
"""

import os
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import Field, fields, replace
from difflib import get_close_matches
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

import raftkv_cli.server_imports  # before raftkv._cluster.config, which imports structlog
from raftkv import __version__
from raftkv._cluster.config import ServerConfig, parse_words
from raftkv._runtime.setting_text import clean_text, misplaced_data
from raftkv.errors import ConfigError, RaftKVError
from raftkv_cli.commands.version import VERSION_TEXT
from raftkv_cli.options.config_file import read_config_file
from raftkv_cli.options.etcd_flags import IGNORED, apply_feature_gates, read_feature_gates, unsupported_flags
from raftkv_cli.options.parameter_types import PathType, SizeType, WholeDuration, expand_home

EXAMPLES = """\b
Examples:
  # A single member with etcd's ports, data in ./default.raftkv
  raftkv serve
  # One of three
  raftkv serve --name a --data-dir /var/lib/raftkv \\
    --listen-client-urls http://10.0.0.1:2379 --listen-peer-urls http://10.0.0.1:2380 \\
    --initial-cluster a=http://10.0.0.1:2380,b=http://10.0.0.2:2380,c=http://10.0.0.3:2380
  # The same from a file
  raftkv serve --config-file raftkv.toml
"""


ETCD = "ETCD_"
NO_SETTING = re.compile(
    r"ETCD_(VERSION|VER|UNSUPPORTED_ARCH|ENDPOINTS|(LOCK|WATCH)_\w+"  # set by images, for clients, and by `raftkv lock` and `raftkv watch`
    r"|(\w+_)?SERVICE_(HOST|PORT)(_\w+)?"  # set by Kubernetes and Docker for services named etcd or etcd-...
    r"|(\w+_)?PORT(_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)?)"
)
"""Variables that start with ETCD_ but are not settings of a server."""
ONE_HYPHEN = re.compile(r"-[a-z][a-z0-9-]+(=|$)")
ALIKE = 0.9
"""Minimum similarity of a misspelt name."""
CONFIG_FILE = "raftkv_cli.options.config_file"
"""Key in the context's `meta`: the path of --config-file."""
MIN_BARE_INTERVAL_NS, MIN_BARE_THRESHOLD_NS = 100_000_000, 100_000
"""Smaller durations without a unit were not meant as nanoseconds. The second applies to the thresholds of warnings."""


class SettingOption(click.Option):
    """A setting of the node. Removes quotes, line ends and the like that files and editors add to its value."""

    def resolve_envvar_value(self, ctx: click.Context) -> str | None:
        """Returns the value of the variable; None: it is empty."""
        value = super().resolve_envvar_value(ctx)
        return value and (clean_text(value) or None)

    def check_against_file(self, ctx: click.Context) -> None:
        """Raises ConfigError if a variable of etcd overrides the file, which etcd itself would prefer."""
        name = self.name or ""
        if CONFIG_FILE not in ctx.meta or ctx.get_parameter_source(name) is not ParameterSource.ENVIRONMENT:
            return
        in_file = (ctx.default_map or {}).get(name)
        if in_file is None and not name.startswith(
            ("name", "data_dir", "listen_")
        ):  # their defaults locate and protect etcd's data
            return
        variable = next(each for each in self.envvar or () if os.environ.get(each))
        values = (self.type_cast_value(ctx, in_file or self.default), ctx.params[name])
        if variable.startswith(ETCD) and len({frozenset(str(each).split(",")) for each in values}) > 1:
            raise ConfigError(
                f"{variable}={os.environ[variable]!r} contradicts {ctx.meta[CONFIG_FILE]}, which has {repr(in_file) if in_file else 'the default'}. "
                f"If etcd has run with these settings, it has followed the file: unset the variable. If raftkv has, it has followed the "
                f"variable: rename that to RAFTKV_{name.upper()}"
            )

    def type_cast_value(self, ctx: click.Context, value: Any) -> Any:
        """Returns the value in the type of the option."""
        text = clean_text(value) if isinstance(value, str) else value
        if text == "" and isinstance(self.type, click.Path):
            return None  # not set, as in etcd; Path("") would be the working directory
        if self.name == "log_outputs":
            text = ",".join(map(expand_home, parse_words(text)))
        try:
            return super().type_cast_value(ctx, text)
        except click.BadParameter as error:
            if value != (ctx.default_map or {}).get(self.name or ""):
                raise
            raise ConfigError(f"{ctx.meta[CONFIG_FILE]}: {self.opts[0]}: {error.message}") from error


def _with_file(context: click.Context, message: str) -> str:
    """Puts the name of the configuration file before a message that begins with one of its settings."""
    flag = re.match(r"--([\w-]+)", message)
    if flag and context.get_parameter_source(flag[1].replace("-", "_")) is ParameterSource.DEFAULT_MAP:
        return f"{context.meta[CONFIG_FILE]}: {message}"
    return message


def ignored_variables(environment: Mapping[str, str]) -> Iterator[str]:
    """Yields a warning for each variable that looks like a setting but is not one."""
    own = {f"RAFTKV_{field.name.upper()}" for field in fields(ServerConfig)}
    known = own.union(*(option.envvar or () for option in serve.params if isinstance(option, click.Option)))
    for name, value in sorted(environment.items()):
        if not value or name in known or NO_SETTING.fullmatch(name):
            continue
        if name.startswith(ETCD):
            meant = get_close_matches(name, known - own, n=1, cutoff=ALIKE)
        elif name.startswith("RAFTKV_"):
            meant = get_close_matches(name, own, n=1, cutoff=ALIKE)
            if not meant:  # clients and training jobs have variables RAFTKV_*, too
                continue
        else:
            continue
        yield f"{name} is ignored: raftkv has no such setting" + (f"; did you mean {meant[0]}?" if meant else "")


def _read_file(context: click.Context, _parameter: click.Parameter, path: Path | None) -> None:
    """Makes the keys of the file the defaults of the flags."""
    if path is None:
        return
    flags = {
        flag.lstrip("-"): option.name or "" for option in serve.params for flag in option.opts if option.name != "config_file"
    }
    settings: dict[str, str] = {}
    for flag, value in read_config_file(path):
        if flag not in flags:
            near = get_close_matches(flag.lower(), flags, n=1)
            shown = flag if flag.isprintable() else repr(flag)
            raise ConfigError(f"{path}: unknown setting {shown}" + (f"; did you mean {near[0]}?" if near else ""))
        name = flags[flag]
        text = _nanoseconds(path, flag, value) if name in ServerConfig.DURATIONS and value.isdecimal() else value
        if settings.setdefault(name, text) != text:
            raise ConfigError(f"{path}: {flag} is set twice, in two spellings: to {settings[name]!r} and to {text!r}")
    context.meta[CONFIG_FILE] = path
    context.default_map = {**(context.default_map or {}), **settings}


def _nanoseconds(path: Path, flag: str, number: str) -> str:
    """Returns a duration that has no unit in a file: etcd's files have nanoseconds."""
    minimum, meant = (MIN_BARE_THRESHOLD_NS, "ms") if "warning" in flag else (MIN_BARE_INTERVAL_NS, "s")
    if 0 < int(number) < minimum:
        raise ConfigError(
            f'{path}: {flag}: {number} means {number} nanoseconds, as in etcd; write a unit, such as "{number}{meant}"'
        )
    return f"{number}ns"


def _variables(field: Field[Any]) -> list[str]:
    """Returns the variables of a setting, in order of precedence."""
    name = field.name.upper()
    return [f"RAFTKV_{name}", ETCD + name, *(ETCD + alias.upper().replace("-", "_") for alias in field.metadata["aliases"])]


def _option(field: Field[Any]) -> Callable[[Any], Any]:
    names = (field.name.replace("_", "-"), *field.metadata["aliases"])
    return click.option(
        *(f"--{name}" for name in names),
        field.name,
        cls=SettingOption,
        **_kind(field),
        default=field.default,
        show_default=field.default not in {"", None, False},
        envvar=_variables(field),
        help=field.metadata["help"],
    )


def _kind(field: Field[Any]) -> dict[str, Any]:
    """Returns the click arguments for the type of a setting. The value of a boolean flag is optional, as in Go."""
    if field.type is bool:
        return {"type": bool, "is_flag": False, "flag_value": True, "metavar": "[BOOLEAN]"}
    if unit := ServerConfig.UNITS.get(field.name):
        return {"type": SizeType(signed=True) if unit == "B" else WholeDuration(unit)}
    if field.type in {int, float, str}:
        return {"type": field.type}
    directory = field.name.endswith("_dir")
    return {"type": PathType(file_okay=not directory, dir_okay=directory, readable=not directory)}


class ServeCommand(click.Command):
    """Accepts flags in etcd's forms."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Accepts flags with one hyphen, as Go does."""
        rest = super().parse_args(ctx, [f"-{arg}" if ONE_HYPHEN.match(arg) else arg for arg in args])
        for option in self.params:
            if isinstance(option, SettingOption) and option.expose_value:
                option.check_against_file(ctx)
        apply_feature_gates(ctx)
        return rest


@click.command(name="serve", cls=ServeCommand, epilog=EXAMPLES)
@click.option(
    "--config-file",
    cls=SettingOption,
    type=PathType(dir_okay=False),
    envvar=["RAFTKV_CONFIG_FILE", "ETCD_CONFIG_FILE"],
    is_eager=True,
    expose_value=False,
    callback=_read_file,
    help="File with the same settings, in TOML or in etcd's YAML; flags and RAFTKV_ variables take precedence.",
)
@click.option(
    "--feature-gates",
    cls=SettingOption,
    envvar=["RAFTKV_FEATURE_GATES", "ETCD_FEATURE_GATES"],
    expose_value=False,
    callback=read_feature_gates,
    help="etcd's feature gates, as NAME=true|false,...: InitialCorruptCheck and CompactHashCheck; the others have no effect.",
)
@click.version_option(__version__, message=VERSION_TEXT)
@click.pass_context
def serve(context: click.Context, /, **settings: Any) -> None:
    """Run one member of a cluster."""
    with raftkv_cli.server_imports.quick_imports():
        from raftkv.server.node import run
        from raftkv.server.storage.data_dir import hide_new_files
        from raftkv.server.storage.files import CURRENT

    for line in ignored_variables(os.environ):
        click.echo(f"Warning: {line}", err=True)
    if ignored := context.meta.get(IGNORED):
        click.echo(f"Warning: these flags of etcd have no effect in raftkv: {', '.join(ignored)}", err=True)
    interval = "compact_hash_check_time"
    if context.get_parameter_source(interval) is not ParameterSource.DEFAULT and settings[interval] == "1m":
        settings[interval] = "60s"  # the server prolongs only the default, which it knows by its text
    try:
        config = ServerConfig(**settings)
        of_etcd = Path(f"{config.name}.etcd")
        if config.data_dir is None and not (config.directory / CURRENT).exists() and (of_etcd / "member").exists():
            config = replace(config, data_dir=of_etcd)
        if not (config.directory / CURRENT).exists() and (problem := misplaced_data(str(config.directory))):
            raise click.UsageError(f"--{'data-dir' if config.data_dir else 'name'}: {problem}")
        for line in config.unlikely_values():
            click.echo(f"Warning: {_with_file(context, line)}", err=True)
        hide_new_files()
        run(config)
    except ConfigError as error:
        raise click.UsageError(_with_file(context, str(error))) from error
    except RaftKVError as error:
        raise click.ClickException(str(error)) from error


for _field in fields(ServerConfig):
    serve = _option(_field)(serve)
serve.params.extend(unsupported_flags())
