"""`raftkv du`: the space that keys and their old versions use, by directory."""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING

import click

from raftkv.errors import Code, PermissionDeniedError, RequestError
from raftkv.pb.space import MeasureSpaceRequest, MeasureSpaceResponse, SpaceEntry
from raftkv.recipes.space_usage import SpaceUsage, counters
from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command
from raftkv_cli.formats import go
from raftkv_cli.formats.printable import Field, Tabular
from raftkv_cli.formats.terminal import visible_bytes
from raftkv_cli.options.parameter_types import BYTES, Number
from raftkv_cli.progress import ProgressBar

if TYPE_CHECKING:
    from raftkv.client import Client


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
    usage = SpaceUsage(limit)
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
    cli.show(_UsageTable(usage, in_hex=cli.settings.hex))


async def _measure(client: Client, prefix: bytes, usage: SpaceUsage, bar: ProgressBar) -> None:
    from raftkv.client.transport.method import Method, Repeat
    from raftkv_cli.rate_quota import within_rate_quota

    method = Method("/raftkv.v1.Space/Measure", MeasureSpaceResponse, Repeat.ALWAYS)
    keys = 0

    async def read_page(request: MeasureSpaceRequest) -> MeasureSpaceResponse:
        nonlocal keys
        page = await within_rate_quota(lambda: client.call(method, request))
        if page.cursor:
            keys += sum(entry.keys for entry in page.entries)
            bar.show("measuring", keys, page.count)
        return page

    await usage.measure(read_page, prefix)


@dataclass(frozen=True, slots=True)
class _UsageTable(Tabular):
    usage: SpaceUsage
    in_hex: bool

    def value(self) -> object:
        usage = self.usage
        return {
            "entries": [{"name": each.name.decode(errors="backslashreplace"), **counters(each)} for each in usage.entries],
            "others": {"entries": usage.other_entries, **counters(usage.others)},
            "total": counters(usage.total()),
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
            yield from ((counter.title().replace("_", ""), number) for counter, number in counters(each).items())
            yield "", ""

    def _rows(self) -> Iterator[tuple[str, SpaceEntry]]:
        for each in self.usage.entries:
            yield (go.hex_escaped(each.name) if self.in_hex else visible_bytes(each.name)).decode(), each
        if self.usage.other_entries:
            yield f"({self.usage.other_entries} more)", self.usage.others
        yield "(total)", self.usage.total()
