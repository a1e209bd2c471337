"""`raftkv ls`: one level of the keys, as if slashes separated folders."""

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

import click

from raftkv_cli.cli_context import CliContext, with_cli_context
from raftkv_cli.command import Command
from raftkv_cli.formats.printable import Field, Tabular
from raftkv_cli.formats.terminal import visible_bytes
from raftkv_cli.options.parameter_types import BYTES, REVISION

if TYPE_CHECKING:
    from raftkv.client import Client

PAGE_KEYS = 1000


@click.command(
    "ls",
    cls=Command,
    tabular=True,
    examples="""
    raftkv ls
    raftkv ls /jobs
    raftkv ls /jobs/7/ -w json
    """,
)
@click.argument("prefix", type=BYTES, default="")
@click.option("--rev", type=REVISION, default=0, help="List at this revision; 0: the current one.")
@with_cli_context
def ls(cli: CliContext, /, *, prefix: bytes, rev: int) -> None:
    """List one level of keys, with the number of keys in each directory.

    A directory is the part of a key up to a slash. PREFIX is a directory, with or without its slash, or else the beginning of names.
    """
    if cli.settings.write_out == "protobuf":
        raise click.UsageError("protobuf not supported as output format")
    with cli.working_on("listing"):
        counts = cli.call(lambda client: _count_children(client, prefix, rev))
    cli.show(_Listing(counts, in_hex=cli.settings.hex))


async def _count_children(client: Client, prefix: bytes, revision: int) -> Counter[bytes]:
    """Reads at most one page of each folder, and lets the cluster count the rest. All reads are at one revision."""
    from raftkv.recipes.requests import ALL_KEYS, prefix_end

    counts: Counter[bytes] = Counter()
    if prefix and not prefix.endswith(b"/"):
        folder = await client.range(prefix + b"/", prefix=True, count_only=True, revision=revision)
        revision = revision or folder.header.revision
        if folder.count:
            if (await client.range(prefix, count_only=True, revision=revision)).count:
                counts[prefix] = 1
            prefix += b"/"
    first, end = prefix or ALL_KEYS, prefix_end(prefix)
    while True:
        page = await client.range(first, end, limit=PAGE_KEYS, revision=revision, keys_only=True)
        revision = revision or page.header.revision
        counts.update(_folder_of(each.key, prefix) or each.key for each in page.kvs)
        if not page.more:
            return counts
        first = page.kvs[-1].key + b"\0"
        if last := _folder_of(page.kvs[-1].key, prefix):
            counts[last] = (await client.range(last, prefix=True, count_only=True, revision=revision)).count
            first = prefix_end(last)


def _folder_of(key: bytes, prefix: bytes) -> bytes:
    """Returns the key up to the first slash after the prefix; empty if there is none."""
    return key[: key.find(b"/", len(prefix)) + 1]


@dataclass(frozen=True, slots=True)
class _Listing(Tabular):
    counts: Mapping[bytes, int]
    in_hex: bool

    def value(self) -> object:
        return [{"name": name.decode(errors="backslashreplace"), "keys": keys} for name, keys in self.counts.items()]

    def table(self) -> tuple[list[str], list[list[str]]]:
        return ["NAME", "KEYS"], [[self._cell(name), str(keys)] for name, keys in self.counts.items()]

    def fields(self) -> Iterator[Field]:
        for name, keys in self.counts.items():
            yield from (("Name", self._cell(name)), ("Keys", keys), ("", ""))

    def _cell(self, name: bytes) -> str:
        return "".join(f"\\x{byte:02x}" for byte in name) if self.in_hex else visible_bytes(name).decode()
