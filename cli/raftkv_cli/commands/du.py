"""`raftkv du`: the space that keys and their old versions use, by directory."""

from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

import click

from raftkv.errors import Code, PermissionDeniedError, RequestError
from raftkv.pb.space import MeasureSpaceRequest, MeasureSpaceResponse, SpaceEntry
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command
from raftkv_cli.formats import go
from raftkv_cli.formats.printable import Field, Tabular
from raftkv_cli.formats.terminal import visible_bytes
from raftkv_cli.options.parameter_types import BYTES, Number
from raftkv_cli.progress import ProgressBar

if TYPE_CHECKING:
    from raftkv.client import Client

COUNTERS = ("keys", "live_bytes", "old_versions", "old_bytes")


@click.command(
    "du",
    cls=Command,
    tabular=True,
    examples="""
    raftkv du
    raftkv du /jobs/
    raftkv du /jobs/ --limit 0 -w json
    """,
)
@click.argument("prefix", type=BYTES, default="")
@click.option(
    "--limit", type=Number(0), default=50, show_default=True, help="List this many entries, and sum up the rest; 0: all."
)
@with_cli_context
def du(cli: CliContext, /, *, prefix: bytes, limit: int) -> None:
    """Show which keys use the space, including their old versions.

    Lists one level of keys, the largest first, in the bytes that count towards the space quota. PREFIX is a directory, with or without
    its slash, or else the beginning of names. Compaction frees old versions. etcd does not support this command.
    """
    if cli.settings.write_out == "protobuf":
        raise click.UsageError("protobuf not supported as output format")
    usage = _Usage(limit, in_hex=cli.settings.hex)
    cli.client()  # prompts for the password, which the bar would hide
    try:
        with ProgressBar("measuring") as bar:
            cli.call(lambda client: _measure(client, prefix, usage, bar))
    except PermissionDeniedError as error:
        raise click.ClickException(f"{error}; give a PREFIX whose keys you may all read") from error
    except RequestError as error:
        if error.code != Code.UNIMPLEMENTED:
            raise
        raise click.ClickException(
            "this member cannot measure its keys: it is etcd, or raftkv 0.9 or older. Use --endpoints with an upgraded member, "
            "or count the keys with `raftkv ls`"
        ) from error
    cli.show(usage)


async def _measure(client: Client, prefix: bytes, usage: _Usage, bar: ProgressBar) -> None:
    from raftkv.recipes.requests import ALL_KEYS, prefix_end

    async def add(key: bytes, range_end: bytes) -> None:
        async for entry in _entries(client, MeasureSpaceRequest(key=key, range_end=range_end), bar):
            usage.add(entry)

    if prefix and not prefix.endswith(b"/"):
        await add(prefix + b"/", prefix_end(prefix + b"/"))
    if not usage.entries:
        await add(prefix or ALL_KEYS, prefix_end(prefix))
    else:
        with suppress(PermissionDeniedError):  # a user may have rights to the directory, but not to the key of the same name
            await add(prefix, b"")
    usage.trim()


async def _entries(client: Client, request: MeasureSpaceRequest, bar: ProgressBar) -> AsyncIterator[SpaceEntry]:
    """Yields the entries of all pages, and joins those that span several."""
    from raftkv.client.transport.method import Method, Repeat
    from raftkv_cli.rate_quota import within_rate_quota

    method = Method("/raftkv.v1.Space/Measure", MeasureSpaceResponse, Repeat.ALWAYS)
    last, keys = SpaceEntry(), 0
    while True:
        page = await within_rate_quota(lambda: client.call(method, request))
        for entry in page.entries:
            if entry.name != last.name:
                if last.name:
                    yield last
                last = SpaceEntry(name=entry.name)  # a copy, because an entry keeps its whole page in memory
            _add_to(last, entry)
            keys += entry.keys
        if not page.cursor:
            break
        request.cursor = page.cursor
        bar.show("measuring", keys, page.count)
    if last.name:
        yield last


def _add_to(total: SpaceEntry, entry: SpaceEntry) -> None:
    total.keys += entry.keys
    total.live_bytes += entry.live_bytes
    total.old_versions += entry.old_versions
    total.old_bytes += entry.old_bytes


def _counters(entry: SpaceEntry) -> dict[str, int]:
    return {name: getattr(entry, name) for name in COUNTERS}


@dataclass(slots=True)
class _Usage(Tabular):
    """The `limit` largest entries, and the sum of the others."""

    limit: int
    in_hex: bool
    entries: list[SpaceEntry] = field(default_factory=list)
    others: SpaceEntry = field(default_factory=SpaceEntry)
    other_entries: int = 0

    def add(self, entry: SpaceEntry) -> None:
        self.entries.append(entry)
        if 0 < 4 * self.limit <= len(self.entries):
            self.trim()

    def trim(self) -> None:
        """Sorts the entries, and moves those beyond the limit to `others`."""
        self.entries.sort(key=lambda entry: (-entry.live_bytes - entry.old_bytes, entry.name))
        while 0 < self.limit < len(self.entries):
            _add_to(self.others, self.entries.pop())
            self.other_entries += 1

    def value(self) -> object:
        return {
            "entries": [{"name": each.name.decode(errors="backslashreplace"), **_counters(each)} for each in self.entries],
            "others": {"entries": self.other_entries, **_counters(self.others)},
            "total": _counters(self._total()),
        }

    def table(self) -> tuple[list[str], list[list[str]]]:
        return ["NAME", "SIZE", "KEYS", "LIVE", "OLD", "OLD VERSIONS"], [
            [
                name,
                go.size(each.live_bytes + each.old_bytes),
                str(each.keys),
                go.size(each.live_bytes),
                go.size(each.old_bytes),
                str(each.old_versions),
            ]
            for name, each in self._rows()
        ]

    def fields(self) -> Iterator[Field]:
        for name, each in self._rows():
            yield "Name", name
            yield from ((counter.title().replace("_", ""), number) for counter, number in _counters(each).items())
            yield "", ""

    def _rows(self) -> Iterator[tuple[str, SpaceEntry]]:
        for each in self.entries:
            yield (go.hex_escaped(each.name) if self.in_hex else visible_bytes(each.name)).decode(), each
        if self.other_entries:
            yield f"({self.other_entries} more)", self.others
        yield "(total)", self._total()

    def _total(self) -> SpaceEntry:
        total = SpaceEntry()
        for each in (*self.entries, self.others):
            _add_to(total, each)
        return total
