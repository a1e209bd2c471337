"""Random requests of any type, built from their protobuf descriptors.

A field's name selects a few values, so requests meet each other: the same keys, leases, users and jobs. Some values are invalid. Fields
that are not listed get values of their type, so a new field or method is used without a change here.
"""

from collections import deque
from collections.abc import Sequence
from random import Random
from typing import Any

from google.protobuf.message import Message

from raftkv.pb import rpc

_NEIGHBOURS = (b"a/2", b"a/2\0", b"a/2\0\0")
"""As keys and as ends, they give ranges that touch or leave a gap of one key."""
KEYS = (b"a", b"a/1", *_NEIGHBOURS, b"a/b/1", b"a/b/2", b"a/\0", b"b", b"b/1", b"a0", b"c", b"c\xff", b"d" * 130)
_LEASES = (1, 2, 3, 4)
_NAMES = ("x", "y", "z")
_MILLISECONDS = (0, 0, 100, 1000)
_VALUES = (b"", b"1", b"7", b"-3", b"text", b"v" * 300)
USUAL: dict[str, Sequence[Any]] = {
    "key": KEYS,
    "Change.key": KEYS[:2],
    "UpdateRequest.prefix": (b"a/",),
    "limit": (0, 0, 1, 1, 3),
    "range_end": (b"", b"", b"", b"\0", b"a0", b"c") * 2 + _NEIGHBOURS,
    "prefix": (b"", b"a/", b"a/", b"a/b/", b"b"),
    "value": _VALUES,
    "expected": _VALUES,
    "lease": _LEASES,
    "PutRequest.lease": (0,) * 12 + _LEASES,
    "UpdateRequest.lease": (0,) * 12 + _LEASES,
    "ID": _LEASES,
    "TTL": (1, 3, 8, 8),
    "ignore_value": (False,) * 15 + (True,),
    "ignore_lease": (False,) * 15 + (True,),
    "name": (*_NAMES * 2, "root"),
    "user": (*_NAMES, "root"),
    "role": (*_NAMES, "root"),
    "Quota.role": ("", "", "", "x", "y"),
    "GetQuotaRequest.role": ("", "", "x"),
    "RemoveQuotaRequest.role": ("", "", "x"),
    "password": ("secret",),
    "no_password": (False, False, True),
    "max_bytes": (100, 2000, 50_000),
    "max_keys": (2, 8, 100),
    "requests_per_second": (20, 1000),
    "job": ("j",) * 12 + ("k", "l"),
    "node": (*_NAMES, "w"),
    "nodes": _NAMES,
    "segments": _NAMES,
    "replica_id": _NAMES,
    "incarnation": ("first",) * 19 + ("second",),
    "step": (1, 2, 3),
    "worker": (0, 0, 0, 1),
    "workers": (1, 1, 2),
    "last_call_ms": (0, 50, 300),
    "gather_timeout_ms": (0, 0, 300, 2000),
    "hang_timeout_ms": (0, 100),
    "cool_down_ms": (0, 100, 1000),
    "timeout_ms": (0, 20, 1000),
    "machine": ("", "m", "m", "n.example"),
    "program": ("", *("train",) * 8, "other"),
    "failure": ("", "", "exit code 1"),
    "failed_at_ms": (0, 1, 2, 3),
    "stack": ("", "all_reduce", "sleep"),
    "max_rounds_without_progress": (0, 0, 0, 3),
    "ExcludeRequest.node": (*_NAMES, "m"),
    "ReadmitRequest.node": (*_NAMES, "m"),
    "PreemptRequest.node": ("", *_NAMES, "m"),
    "restart_hung": (False, True),
    "max_node_failures": (0, 0, 1, 3),
    "keep_checkpoints": (0, 1),
    "min_nodes": (1, 2),
    "max_nodes": (2, 3, 4),
    "max_restarts": (0, 2, 100, 100),
    "DowngradeRequest.version": ("3.5", "3.5.0", "3.4"),
    "memberID": (98, 99),
    "peerURLs": ("http://n1:2380", "http://n99:2380"),
}
"""By `Message.field` or `field`."""
_BY_TYPE: dict[type, Sequence[Any]] = {
    bool: (False, False, False, True),
    int: (0, 0, 0, 1, 2, 3),
    float: (0.0, 0.1, 2.0),
    str: ("", "", "", "text"),
    bytes: (b"", b"text"),
}
_ODD: dict[type, Sequence[Any]] = {
    bool: (True,),
    int: (0, -1, 2**31 - 1, 2**63 - 1, -(2**63), 2**64 - 1),
    float: (-1.0, 1e308, float("inf"), float("nan")),
    str: ("", "a/b", "\0", "ü" * 3000, "root"),
    bytes: (b"", b"\0", b"\xff", b"9" * 19, b"9" * 5000),
}
ODD_SHARE = 0.01
RELATED_SHARE = 0.25
"""Of the requests that take fields from an earlier one, and so repeat or undo it."""
MAX_DEPTH = 4


class RequestMaker:
    """Shared by the clients of a run."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._learned = {"revision": 1, "token": 0, "round": 0}
        """The last values in responses."""
        self._earlier: deque[Message] = deque(maxlen=30)

    def learn(self, response: Message) -> None:
        """Remembers the numbers that later requests must repeat."""
        for field, value in response.ListFields():
            if isinstance(value, Message):
                self.learn(value)
            elif field.name in self._learned and isinstance(value, int):
                self._learned[field.name] = value

    def make(self, kind: type[Message]) -> Any:
        """Returns a request."""
        request: Any = kind()
        self._fill(request, self._rng.choice((0.15, 1.0)), 0)
        if self._earlier and self._rng.random() < RELATED_SHARE:
            self._relate(request)
        self._earlier.append(request)
        return request

    def _relate(self, request: Message) -> None:
        """Copies most fields of the same name and type from a recent request that has any."""
        own = {(field.name, field.type, field.message_type, field.enum_type) for field in request.DESCRIPTOR.fields}
        for earlier in self._rng.sample(self._earlier, len(self._earlier)):
            shared = [
                each
                for each in earlier.ListFields()
                if (each[0].name, each[0].type, each[0].message_type, each[0].enum_type) in own
            ]
            for field, value in shared:
                current = getattr(request, field.name)
                if type(current) is not type(value) or self._rng.random() < 0.2:
                    continue
                if type(value) in _BY_TYPE:
                    setattr(request, field.name, value)
                else:
                    request.ClearField(field.name)
                    getattr(request, field.name).MergeFrom(value)
            if shared:
                return

    def _fill(self, message: Any, options: float, depth: int) -> None:
        """`options`: the share of unlisted fields that are drawn, because requests without options take other paths."""
        rng, descriptor = self._rng, message.DESCRIPTOR
        message.SetInParent()
        chosen = [rng.choice(list(oneof.fields)) for oneof in descriptor.oneofs if len(oneof.fields) > 1 or rng.random() < 0.5]
        for field in [field for field in descriptor.fields if field.containing_oneof is None] + chosen:
            current = getattr(message, field.name)
            if isinstance(current, Message):
                self._fill(current, options, depth + 1)
            elif type(current) in _BY_TYPE:
                try:
                    setattr(message, field.name, self._value(field, type(current), options))
                except ValueError:  # outside the range of the field
                    continue
            elif hasattr(current, "append") and depth < MAX_DEPTH:
                self._extend(current, field, options, depth)
        if descriptor is rpc.Compare.DESCRIPTOR and rng.random() < 0.9:
            message.target = rpc.Compare.CompareTarget.Value(chosen[0].name.partition("_")[0].upper())

    def _extend(self, items: Any, field: Any, options: float, depth: int) -> None:
        for _ in range(self._rng.choice((0, 1, 1, 1, 2, 3, 4) if field.message_type else (0, 0, 0, 0, 1, 2, 2, 9))):
            if field.message_type is not None and items and self._rng.random() < 0.1:
                items.append(self._rng.choice(items))
            elif field.message_type is not None:
                self._fill(items.add(), options, depth + 1)
            elif field.enum_type is not None or field.type in {field.TYPE_STRING, field.TYPE_BYTES}:
                items.append(self._value(field, bytes if field.type == field.TYPE_BYTES else str, options))

    def _value(self, field: Any, kind: type, options: float) -> Any:
        rng, name = self._rng, field.name
        odd = rng.random() < ODD_SHARE and name != "memberID"  # an alarm that names a real member stops it
        if field.enum_type is not None:
            return (
                77 if odd else rng.choice(list(field.enum_type.values)).number * ("sort" not in name or rng.random() < options)
            )
        if odd:
            return rng.choice(_ODD[kind])
        if usual := USUAL.get(f"{field.containing_type.name}.{name}") or USUAL.get(name):
            value = rng.choice(usual)
            return value if isinstance(value, kind) else value.encode() if kind is bytes else kind()
        learned = self._learned.get(name.rpartition("_")[2]) if kind is int else None
        if learned is not None and (
            field.containing_type.name != "RangeRequest" or rng.random() < options / (2 if name == "revision" else 8)
        ):
            return max(0, learned - rng.choice((0, 0, 1, 3, 10, -2, learned) if "revision" in name else (0,) * 9 + (1,)))
        if learned is not None or rng.random() > options:
            return kind()
        return rng.choice(_MILLISECONDS if name.endswith("_ms") else _BY_TYPE[kind])
