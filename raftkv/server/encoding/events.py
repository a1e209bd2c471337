"""Encodes the fields of a WatchResponse, which raftkv.server.watch.encoding puts together."""

from typing import Final

from raftkv._net.wire import varint
from raftkv.pb.kv import Event, KeyValue
from raftkv.pb.rpc import WatchResponse
from raftkv.server.encoding.tags import TRUE, tag

WATCH_ID: Final = tag(WatchResponse, "watch_id")
FRAGMENT: Final = tag(WatchResponse, "fragment") + TRUE
_EVENTS: Final = tag(WatchResponse, "events")
_TYPE_DELETE: Final = tag(Event, "type") + varint(Event.DELETE)
_KV: Final = tag(Event, "kv")
_PREV_KV: Final = tag(Event, "prev_kv")
_KEY: Final = tag(KeyValue, "key")
_MOD_REVISION: Final = tag(KeyValue, "mod_revision")
_SMALL_BYTES: Final = 2048


def _put_head(size: int) -> bytes:
    head = _KV + varint(size)
    return _EVENTS + varint(len(head) + size) + head


_PUT_HEADS: Final = [_put_head(size) for size in range(_SMALL_BYTES)]
"""These bytes precede a small KeyValue of each size in an event that has nothing else."""


def event_field(key: bytes, revision: int, kv: bytes | None, prev_kv: bytes | None) -> bytes:
    """One of the `events`, from encoded KeyValues. Without `kv` it is a deletion."""
    if kv is None:
        kv = b"".join((_KEY, varint(len(key)), key, _MOD_REVISION, varint(revision)))
        head = _TYPE_DELETE + _KV + varint(len(kv))
    elif prev_kv is None and len(kv) < _SMALL_BYTES:
        return _PUT_HEADS[len(kv)] + kv
    else:
        head = _KV + varint(len(kv))
    size = len(head) + len(kv)
    if prev_kv is None:
        return b"".join((_EVENTS, varint(size), head, kv))
    prev_head = _PREV_KV + varint(len(prev_kv))
    return b"".join((_EVENTS, varint(size + len(prev_head) + len(prev_kv)), head, kv, prev_head, prev_kv))
