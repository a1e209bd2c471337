"""`raftkv find`: searches the names and values of keys."""

import re
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

import click

from raftkv.errors import CompactedError, PermissionDeniedError, RaftKVError
from raftkv.pb import kv, rpc
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command
from raftkv_cli.formats import go
from raftkv_cli.formats.fields import pair_fields
from raftkv_cli.formats.printable import Field, OutputStyle, Printable, header_value
from raftkv_cli.formats.terminal import visible, visible_bytes
from raftkv_cli.options.parameter_types import BYTES, REVISION
from raftkv_cli.streamed_output import StreamedOutput

if TYPE_CHECKING:
    from raftkv.client import Client

CHARS_BEFORE = 30
EXCERPT_CHARS = 100


class SearchError(click.ClickException):
    """Exits with 2, as grep does, because 1 means that nothing matches."""

    exit_code = 2


@click.command(
    "find",
    cls=Command,
    examples=r"""
    raftkv find timeout
    raftkv find '\.json$' /config/
    raftkv find -F 10.0.0.7 /services/ --values -w json
    """,
)
@click.argument("pattern", type=BYTES)
@click.argument("prefix", type=BYTES, default="")
@click.option("--values", is_flag=True, help="Also search the values, and show the first matching line of each.")
@click.option("-i", "--ignore-case", is_flag=True, help="Ignore the case of letters.")
@click.option("-F", "--fixed-strings", is_flag=True, help="PATTERN is plain text.")
@click.option("--rev", type=REVISION, default=0, help="Search at this revision; 0: the current one.")
@with_cli_context
def find(
    cli: CliContext, /, *, pattern: bytes, prefix: bytes, values: bool, ignore_case: bool, fixed_strings: bool, rev: int
) -> None:
    """Search the names or values of keys.

    PATTERN is a regular expression of Python, and may match anywhere. Only keys that start with PREFIX are read, all at one revision.
    Exits with 1 if nothing matches, and with 2 on an error.
    """
    if cli.settings.write_out == "protobuf":
        raise click.UsageError("protobuf not supported as output format")
    try:
        text = re.escape(_text(pattern)) if fixed_strings else _text(pattern)
        expression = re.compile(text, re.MULTILINE | (re.IGNORECASE if ignore_case else re.NOFLAG))
    except (re.PatternError, OverflowError) as error:
        raise click.UsageError(f"PATTERN is no regular expression: {error}; write .* for any text, or use -F") from error

    try:
        with StreamedOutput(cli, "searching", "kvs") as output:
            cli.paging().call(
                lambda client: _search(_pages(client, prefix, rev, values=values), expression, output, values=values)
            )
    except BrokenPipeError:
        raise
    except PermissionDeniedError as error:
        raise SearchError(f"{error}; give a PREFIX whose keys you may all read") from error
    except CompactedError as error:
        raise SearchError(f"{error}; search {'a later revision' if rev else 'again'}") from error
    except (RaftKVError, OSError, click.ClickException) as error:
        raise SearchError(str(error) or type(error).__name__) from error
    if not output.count:
        raise click.exceptions.Exit(1)


async def _search(
    pages: AsyncIterator[rpc.RangeResponse], expression: re.Pattern[str], output: StreamedOutput, *, values: bool
) -> None:
    read = 0
    header: dict[str, int] = {}
    async for page in pages:
        header = header or header_value(page.header)
        for pair in page.kvs:
            in_value = expression.search(_text(pair.value)) if values else None
            if in_value or expression.search(_text(pair.key)):
                output.add(_Match(pair, in_value))
        output.progress(read + len(page.kvs), read + page.count)
        read += len(page.kvs)
    output.finish({"header": header, "count": output.count})


def _pages(client: Client, prefix: bytes, revision: int, *, values: bool) -> AsyncIterator[rpc.RangeResponse]:
    from raftkv.client.request import range_request
    from raftkv.client.transport.method import RANGE
    from raftkv_cli.transfer.pages import LARGE_PAGES, SMALL_PAGES, PagedReader

    reader = PagedReader(partial(client.call, RANGE), SMALL_PAGES if values else LARGE_PAGES)
    return reader.pages(range_request(prefix, prefix=True, revision=revision, keys_only=not values))


def _text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


@dataclass(frozen=True, slots=True)
class _Match(Printable):
    message: kv.KeyValue
    in_value: re.Match[str] | None

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        name = (go.hex_escaped if style.hex else visible_bytes)(self.message.key)
        yield name + b"\t" + visible(_excerpt(self.in_value)).encode() if self.in_value else name

    def fields(self) -> Iterator[Field]:
        yield from pair_fields([self.message], "")


def _excerpt(match: re.Match[str]) -> str:
    """Returns the line in which the match begins, or the part of a long line around that place."""
    before = match.string[: match.start()].rpartition("\n")[2]
    line = before + match.string[match.start() :].partition("\n")[0]
    start = max(0, min(len(before) - CHARS_BEFORE, len(line) - EXCERPT_CHARS))
    end = start + EXCERPT_CHARS
    return "..." * (start > 0) + line[start:end] + "..." * (end < len(line))
