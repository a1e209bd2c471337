"""Base classes of the commands: global options, flags that accept `=true`, examples in the help."""

import os
import re
import sys
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from importlib import import_module
from inspect import cleandoc
from typing import Any

import click

from raftkv_cli.collector import restore_unless_short
from raftkv_cli.options.global_options import GlobalOption, global_options, output_format
from raftkv_cli.options.parameter_types import is_unicode

SYNONYMS = {"set": "put", "rm": "del", "delete": "del", "list": "ls"}
"""Commands of etcd's first API and of other stores, and what to use instead."""
_SHORT_OPTION = re.compile("-[a-zA-Z]")
BOOLEANS = {"true": True, "1": True, "t": True, "false": False, "0": False, "f": False}


class GoFlagCommand(click.Command):
    """A command whose flags accept a value as in Go: `--prefix=true`."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        options = [option for option in self.params if isinstance(option, click.Option) and option.is_flag]
        flags = {name: option for option in options for name in option.opts}
        try:
            rest = super().parse_args(ctx, _without_go_forms(ctx, flags, args))
        except click.NoSuchOption as error:
            arguments = [piece for parameter in self.params for piece in parameter.get_usage_pieces(ctx)]
            if not arguments or error.possibilities:
                raise
            hint = f"If it is not meant as one, write -- before it: {ctx.command_path} -- {' '.join(arguments)}"
            raise click.UsageError(f"{error.format_message()} {hint}", ctx) from error
        for parameter in self.params:
            _check_value(ctx, parameter)
        return rest


class _GlobalOptionsCommand(GoFlagCommand):
    """A command that accepts global options after its name, as etcdctl does."""

    def __init__(self, *args: Any, examples: str = "", **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.examples = cleandoc(examples)
        self.context_settings["help_option_names"] = ["-h", "--help"]  # not inherited: click keeps those of the first context
        self.params.extend(global_options(from_environment=False))

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        options = [parameter for parameter in self.get_params(ctx) if isinstance(parameter, click.Option)]
        sections = [("Options", False), ("Global options", True)] if ctx.parent is None else [("Options", False)]
        for title, is_global in sections:
            records = [option.get_help_record(ctx) for option in options if isinstance(option, GlobalOption) == is_global]
            if shown := [record for record in records if record is not None]:
                with formatter.section(title):
                    formatter.write_dl(shown)
        if ctx.parent is not None:  # in full they would push the command's own options off the screen
            formatter.write_paragraph()
            formatter.write_text("Global options, such as --endpoints, --user and -w: see `raftkv --help`.")

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        super().format_epilog(ctx, formatter)
        if self.examples:
            with formatter.section("Examples"):
                for line in self.examples.splitlines():
                    formatter.write(f"{'':{formatter.current_indent}}{line}\n")


class Command(_GlobalOptionsCommand):
    """A command without subcommands. `tabular`: it supports `--write-out table`."""

    def __init__(self, *args: Any, tabular: bool = False, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.tabular = tabular

    def invoke(self, ctx: click.Context) -> Any:
        # Before the request, unlike etcdctl: an error after it would leave open whether anything was written.
        if output_format(ctx) == "table" and not self.tabular:
            raise click.UsageError("table not supported as output format", ctx)
        return super().invoke(ctx)


class Group(_GlobalOptionsCommand, click.Group):
    """A group of commands."""

    command_class = Command

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Without arguments, prints the help and succeeds. From click 8.2 on that would be a usage error."""
        return super().parse_args(ctx, args if args or ctx.resilient_parsing or not self.no_args_is_help else ["--help"])

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Shows the first example of each command, unless the group has its own."""
        if not self.examples:
            commands = [self.get_command(ctx, name) for name in self.list_commands(ctx)]
            self.examples = "\n".join(
                command.examples.partition("\n")[0] for command in commands if isinstance(command, Command) and command.examples
            )
        super().format_epilog(ctx, formatter)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Wraps a long summary, which click would truncate."""
        commands = {name: self.get_command(ctx, name) for name in self.list_commands(ctx)}
        shown = [(name, command) for name, command in commands.items() if command is not None and not command.hidden]
        with formatter.section("Commands"):
            formatter.write_dl([(name, command.get_short_help_str(limit=sys.maxsize)) for name, command in shown])

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.format_commands(ctx, formatter)
        super().format_options(ctx, formatter)


@dataclass(frozen=True, slots=True)
class LazyCommand:
    """A command that is imported on use: `module:attribute`, and its line in the list of commands."""

    target: str
    summary: str
    hidden: bool = False

    def load(self) -> click.Command:
        module, _, attribute = self.target.partition(":")
        command: click.Command = getattr(import_module(module), attribute)
        return command


class LazyGroup(Group):
    """The root group: imports its commands on use, and reads the global options from the environment."""

    def __init__(
        self, *args: Any, table: dict[str, LazyCommand], sections: Mapping[str, Collection[str]], **kwargs: Any
    ) -> None:
        super().__init__(*args, **kwargs)
        self.table = table
        self.sections = sections
        """The names of the commands under each heading of the help."""
        self.params = [option for option in self.params if not isinstance(option, GlobalOption)]
        self.params.extend(global_options(from_environment=True))

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002 - click's signature
        return [name for name, lazy in self.table.items() if not lazy.hidden]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:  # noqa: ARG002 - click's signature
        lazy = self.table.get(cmd_name)
        return lazy.load() if lazy else None

    def resolve_command(self, ctx: click.Context, args: list[str]) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] == "help":
            args = [*args[1:], "--help"]
        if instead := SYNONYMS.get(args[0]):
            raise click.UsageError(f"no such command {args[0]!r}, use {instead!r}", ctx)
        if args[0] not in self.table and not args[0].startswith("-"):
            close = get_close_matches(args[0].lower(), self.list_commands(ctx), n=1)
            raise click.UsageError(f"no such command {args[0]!r}" + (f", did you mean {close[0]!r}?" if close else ""), ctx)
        restore_unless_short(args[0])
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.list_commands(ctx)))
        for title, names in self.sections.items():
            with formatter.section(title):
                formatter.write_dl(
                    [(name.ljust(width), self.table[name].summary) for name in names if not self.table[name].hidden]
                )


def _check_value(ctx: click.Context, parameter: click.Parameter) -> None:
    """Rejects values that protobuf cannot encode: text that is not UTF-8, and numbers out of range.

    Member ids are unsigned 64-bit integers, all other numbers signed ones. Keys and values are bytes without restrictions.
    """
    value = ctx.params.get(parameter.name or "")
    if isinstance(value, str) and not is_unicode(value):
        secret = "password" in f"{parameter.name} {parameter.metavar}".lower()
        raise click.BadParameter(f"{'the text' if secret else repr(os.fsencode(value))} is not UTF-8", ctx, parameter)
    lowest, end = (-1 << 63, 1 << 63) if isinstance(parameter.type, click.types.IntParamType) else (0, 1 << 64)
    if isinstance(value, int) and not lowest <= value < end:
        raise click.BadParameter("the number is too large" if value > 0 else "the number is too small", ctx, parameter)


def _without_go_forms(ctx: click.Context, flags: dict[str, click.Option], args: list[str]) -> list[str]:
    """Replaces what Go reads and click does not: `--prefix=true` by `--prefix`, `--prefix=false` by the opposite flag or nothing,
    and `-w=json` by `-wjson`. `--prefix=false` also overrides an earlier `--prefix`, and the variable of a global flag.
    """
    end = args.index("--") if "--" in args else len(args)
    plain: list[str] = []
    for argument in args[:end]:
        name, equals, value = argument.partition("=")
        if not equals or name not in flags or value.lower() not in BOOLEANS:
            plain.append(name + value if _SHORT_OPTION.fullmatch(name) else argument)
        elif BOOLEANS[value.lower()]:
            plain.append(name)
        else:
            flag = flags[name]
            plain = [each for each in plain if each not in flag.opts] + flag.secondary_opts
            if isinstance(flag, GlobalOption):
                flag.turn_off(ctx)
    return plain + args[end:]
