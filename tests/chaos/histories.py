"""Short histories of puts."""

from typing import Any

from raftkv.pb import kv
from raftkv_jepsen.history import Event, History, freeze, pair


def put(key: str, value: str, revision: int, *, create: int | None = None, version: int = 1, lease: int = 0) -> kv.Event:
    row = kv.KeyValue(
        key=key.encode(), value=value.encode(), create_revision=create or revision, mod_revision=revision, version=version
    )
    row.lease = lease
    return kv.Event(type=kv.Event.PUT, kv=row)


def history(*events: tuple[str, str, str, Any]) -> History:
    """Creates a history. Each event is type, process, f, value."""
    return pair(
        Event(kind, process, f, freeze(value), time=float(place))  # type: ignore[arg-type]  # a type in words
        for place, (kind, process, f, value) in enumerate(events)
    )
