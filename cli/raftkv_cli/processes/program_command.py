"""Commands that run another program: `raftkv watch KEY -- PROGRAM ARGUMENTS`."""

import asyncio
import errno
import os
from asyncio.subprocess import Process
from collections.abc import Mapping, Sequence
from typing import Any

import click

from raftkv_cli.command import Command

_PROGRAM = "raftkv_cli.program"


class ProgramCommand(Command):
    """A command that takes all words after `--` as a program and its arguments."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        own, program = split_program(args)
        ctx.meta[_PROGRAM] = program
        return super().parse_args(ctx, own)

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        return [*super().collect_usage_pieces(ctx), "[-- PROGRAM [ARGUMENTS]...]"]


def split_program(words: list[Any]) -> tuple[list[Any], list[Any]]:
    """Returns the words before the first `--`, and those after it."""
    for end, word in enumerate(words):
        if word in {"--", b"--"}:
            return words[:end], words[end + 1 :]
    return words, []


def program_arguments(context: click.Context) -> list[str]:
    """Returns the program and its arguments; empty: none is given."""
    program: list[str] = context.meta[_PROGRAM]
    return program


async def start_program(words: Sequence[str], variables: Mapping[str, bytes], *, process_group: int | None = None) -> Process:
    """Starts a program with the environment of this process and `variables`.

    The system limits the environment: Linux allows 128 KiB for one variable, and a few MiB in total. If it is exceeded, the longest
    variables are omitted and reported on stderr.

    Raises:
        click.ClickException: the program cannot be started.
    """
    own = {name.encode(): value for name, value in variables.items()}
    inherited = {name: value for name, value in os.environb.items() if name not in own}
    while True:
        try:
            return await asyncio.create_subprocess_exec(*words, env={**inherited, **own}, process_group=process_group)
        except FileNotFoundError as error:
            raise click.ClickException(f'exec: "{words[0]}": executable file not found in $PATH') from error
        except OSError as error:
            if error.errno != errno.E2BIG or not own:
                raise click.ClickException(f'exec: "{words[0]}": {os.strerror(error.errno or 0)}') from error
        longest = max(own, key=lambda name: len(own[name]))
        length = len(own.pop(longest))
        click.echo(f"{longest.decode()} is omitted: its {length} bytes are too long for the environment of a program", err=True)
