"""`raftkv watch -i`: reads watches and progress requests from stdin; all share one stream."""

import asyncio
import os
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import click

from raftkv.errors import RequestError
from raftkv_cli.cli_context import CliContext
from raftkv_cli.commands.watch_events import follow
from raftkv_cli.files import too_long
from raftkv_cli.options.transaction_text import TransactionTextError, split_words
from raftkv_cli.processes.program_command import split_program

if TYPE_CHECKING:
    from raftkv.client import Client, Watch

CHUNK_BYTES = 64 * 1024
MAX_LINE_BYTES = 4 * 1024 * 1024
LINES = 256
"""Maximum number of lines that are read in advance."""

LineParser = Callable[[Sequence[bytes]], dict[str, Any]]
"""Returns the arguments of Client.watch for the words of a line. Raises click.UsageError."""


async def watch_interactively(cli: CliContext, parse: LineParser) -> None:
    """Handles lines until Ctrl-C. The end of the input is an error, as in etcdctl."""
    lines: asyncio.Queue[bytes | Exception] = asyncio.Queue(LINES)
    threading.Thread(target=_read_lines, args=(asyncio.get_running_loop(), lines), daemon=True).start()
    try:
        async with cli.client() as client, asyncio.TaskGroup() as tasks:
            watches = _InteractiveWatches(cli, client, tasks, parse)
            while isinstance(line := await lines.get(), bytes):
                await watches.handle(line)
            raise line
    except BaseExceptionGroup as group:
        raise group.exceptions[0] from None  # the first task that failed has cancelled the others


class _InteractiveWatches:
    """The open watches."""

    def __init__(self, cli: CliContext, client: Client, tasks: asyncio.TaskGroup, parse: LineParser) -> None:
        self._cli = cli
        self._client = client
        self._tasks = tasks
        self._parse = parse
        self._streams: dict[Watch, None] = {}

    async def handle(self, line: bytes) -> None:
        """Executes a line; prints errors to stderr."""
        try:
            await self._execute(line)
        except click.UsageError as error:
            _print_error(f"Invalid command {os.fsdecode(line)} ({error.format_message()})")
        except (TransactionTextError, RequestError) as error:
            _print_error(f"Invalid command {os.fsdecode(line)} ({error})")

    async def _execute(self, line: bytes) -> None:
        """Executes a line. Raises click.UsageError, TransactionTextError, RequestError."""
        match split_words(line):
            case []:
                _print_error("Invalid command:  (watch and progress supported)")
            case [b"watch", *words]:
                own, program = split_program(words)
                stream = self._client.watch(**self._parse(own))
                await stream.open()
                self._streams[stream] = None
                self._tasks.create_task(self._follow(stream, [os.fsdecode(word) for word in program]))
            case [b"progress"]:
                for stream in list(self._streams)[:1]:  # the response concerns all watches of the stream
                    stream.request_progress()
            case _:
                _print_error(f"Invalid command {os.fsdecode(line)} (only support watch)")

    async def _follow(self, stream: Watch, program: Sequence[str]) -> None:
        try:
            await follow(self._cli, stream, program)
        except RequestError as error:
            _print_error(f"watch was canceled ({error})")
        finally:
            del self._streams[stream]
            stream.close()


def _print_error(text: str) -> None:
    sys.stderr.write(f"{text}\n")
    sys.stderr.flush()


def _read_lines(loop: asyncio.AbstractEventLoop, lines: asyncio.Queue[bytes | Exception]) -> None:
    """Runs in a thread that may still be blocked in a read when the program ends, so it must hold no lock."""
    descriptor = sys.stdin.fileno()
    rest = b""
    end: Exception = click.ClickException("error reading watch request line: EOF")
    with suppress(RuntimeError):  # the event loop is closed: the program ends
        while chunk := os.read(descriptor, CHUNK_BYTES):
            *whole, rest = (rest + chunk).split(b"\n")
            for line in whole:
                asyncio.run_coroutine_threadsafe(lines.put(line), loop).result()
            if len(rest) > MAX_LINE_BYTES:
                end = too_long("a line on stdin", MAX_LINE_BYTES)
                break
        asyncio.run_coroutine_threadsafe(lines.put(end), loop).result()
