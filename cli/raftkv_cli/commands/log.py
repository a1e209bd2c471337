"""`raftkv log`: prints the Raft log of a stopped node."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from raftkv.errors import ConfigError
from raftkv_cli.command import Group
from raftkv_cli.formats.terminal import echo
from raftkv_cli.options.parameter_types import Number, PathType

if TYPE_CHECKING:
    from raftkv.server.raft.messages import Entry
    from raftkv.server.storage.engine import Engine

MAX_SHOWN_BYTES = 80


@click.group("log", cls=Group)
def log() -> None:
    """Print the Raft log of a stopped member."""


@log.command(
    "dump",
    examples="""
    raftkv log dump /var/lib/raftkv
    raftkv log dump /var/lib/raftkv --first 120000 --limit 50 -w json
    """,
)
@click.argument("directory", type=PathType(file_okay=False, exists=True))
@click.option("--first", type=Number(1), help="First index.  [default: the oldest in the log]")
@click.option("--limit", type=Number(1), help="Maximum number of entries.")
@click.pass_context
def dump(context: click.Context, *, directory: Path, first: int | None, limit: int | None) -> None:
    """Print the log entries and the hard state of a data directory.

    The member must be stopped. Entries after the commit index may still be replaced. Passwords are never shown.
    """
    from raftkv.server.storage.rocks import RocksEngine
    from raftkv_cli.options.global_options import output_format

    if not (directory / "CURRENT").exists():
        raise ConfigError(f"{directory} is not a data directory of raftkv")
    style = output_format(context)
    if style not in {"simple", "json"}:
        raise click.UsageError("log dump supports the formats simple and json")
    engine = RocksEngine(directory)
    try:
        for row in rows(engine, first, limit):
            echo(json.dumps(row) if style == "json" else _line(row))
    finally:
        engine.close()


def rows(engine: Engine, first: int | None, limit: int | None) -> Iterator[dict[str, Any]]:
    """Yields a row for the node, then one for each entry."""
    from raftkv.server.state.machine import APPLIED_ROW, decode_applied
    from raftkv.server.storage.engine import Table
    from raftkv.server.storage.identity import read_identity
    from raftkv.server.storage.log import LogStore

    identity = read_identity(engine)
    store = LogStore.open(engine)
    hard_state = store.hard_state
    applied, _ = decode_applied(engine.get(Table.STATE, APPLIED_ROW))
    yield {
        "member": f"{identity.node_id:x}" if identity else "",
        "name": identity.name if identity else "",
        "term": hard_state.term,
        "vote": f"{hard_state.vote:x}",
        "commit": hard_state.commit,
        "applied": applied,
        "first_index": store.first_index(),
        "last_index": store.last_index(),
    }
    begin = max(first or 1, store.first_index())
    end = store.last_index() + 1 if limit is None else min(begin + limit, store.last_index() + 1)
    for index in range(begin, end):
        (entry,) = store.entries(index, index + 1, 1 << 62)
        yield entry_row(entry)


def entry_row(entry: Entry) -> dict[str, Any]:
    """Returns one entry, decoded."""
    from google.protobuf.json_format import MessageToDict

    from raftkv.pb.command import Command
    from raftkv.pb.raft import MembershipChange
    from raftkv.server.raft.messages import ChangeKind, EntryKind

    row: dict[str, Any] = {"index": entry.index, "term": entry.term, "kind": entry.kind.name.lower()}
    data = entry.data
    if entry.kind == EntryKind.MEMBERSHIP:
        change = MembershipChange.FromString(data)
        row["change"] = f"{ChangeKind(change.kind).name.lower()} {change.node_id:x}"
        data = change.context
    if not data:
        return row
    command = Command.FromString(data)
    body = command.WhichOneof("body") or "unknown"
    row |= {"command": body, "proposer": f"{command.proposer:x}"}
    if command.HasField("request_id"):
        row["request_id"] = f"{command.request_id.client.hex()}-{command.request_id.sequence}"
    if command.user:
        row["user"] = command.user
    if body != "unknown":
        shown = MessageToDict(getattr(command, body), preserving_proto_field_name=True)
        row["body"] = {key: "..." if "assword" in key else value for key, value in shown.items()}
    return row


def _line(row: dict[str, Any]) -> str:
    if "index" not in row:
        return "# " + ", ".join(f"{key} {value}" for key, value in row.items())
    fixed = f"{row['index']} term {row['term']} {row['kind']}"
    parts = [row.get("change", ""), row.get("command", "") and f"{row['command']} by {row['proposer']}"]
    if "body" in row:
        text = json.dumps(row["body"])
        parts.append(text if len(text) <= MAX_SHOWN_BYTES else text[:MAX_SHOWN_BYTES] + "...")
    return " ".join([fixed, *[part for part in parts if part]])
