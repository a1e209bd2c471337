"""The results of `raftkv export` and `raftkv import`."""

from base64 import b64encode
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from raftkv_cli.formats import go
from raftkv_cli.formats.printable import Field, OutputStyle, Printable
from raftkv_cli.formats.terminal import visible_bytes


@dataclass(frozen=True, slots=True)
class ExportResult(Printable):
    """`leased`: the number of skipped keys."""

    keys: int
    leased: int
    revision: int

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        skipped = f", skipped {self.leased} with a lease" if self.leased else ""
        yield f"Exported {self.keys} key{'' if self.keys == 1 else 's'} at revision {self.revision}{skipped}".encode()

    def fields(self) -> Iterator[Field]:
        yield from (("Keys", self.keys), ("Leased", self.leased), ("Revision", self.revision))

    def value(self) -> object:
        return {"keys": self.keys, "leased": self.leased, "revision": self.revision}


@dataclass(frozen=True, slots=True)
class ImportResult(Printable):
    """`changes`: the action and key of each change in a dry run, otherwise None."""

    counts: Mapping[str, int]
    changes: Sequence[tuple[str, bytes]] | None

    def lines(self, style: OutputStyle) -> Iterator[bytes]:
        for action, key in self.changes or ():
            yield action.encode().ljust(10) + (go.hex_escaped(key) if style.hex else visible_bytes(key))
        counts = self.counts
        text = "{created} created, {overwritten} overwritten, {unchanged} unchanged".format_map(counts)
        if counts["leased"]:
            text += f", {counts['leased']} skipped with a lease"
        if number := counts["transactions"]:
            text += f", in {number} transaction{'' if number == 1 else 's'}"
        yield f"{'Imported' if self.changes is None else 'Dry run'}: {text}".encode()

    def fields(self) -> Iterator[Field]:
        for action, key in self.changes or ():
            yield action.title(), go.quote(key)
        for name, count in self.counts.items():
            yield name.title(), count

    def value(self) -> object:
        if self.changes is None:
            return dict(self.counts)
        return {**self.counts, "changes": [{"action": action, **_key_field(key)} for action, key in self.changes]}


def _key_field(key: bytes) -> dict[str, str]:
    try:
        return {"key": key.decode()}
    except UnicodeDecodeError:
        return {"key_base64": b64encode(key).decode()}
