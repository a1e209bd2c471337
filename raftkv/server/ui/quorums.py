"""Quorums of torchft's lighthouse: ids, replica groups, addresses and steps.

Ids and groups are replicated state. Addresses and steps come from a key, which clients can change or delete: values that are
missing or belong to another quorum are left out.
"""

import json
from collections.abc import Mapping
from dataclasses import asdict
from datetime import datetime
from typing import Any, Final

from raftkv.errors import InvalidArgumentError
from raftkv.pb.rpc import RangeRequest
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.method import Call
from raftkv.server.state.lighthouse import FormedQuorum, QuorumOptions, options_key, parse_options, quorum_key
from raftkv.server.state.lighthouse.layout import job_range
from raftkv.server.state.mvcc.sliced_work import SLICE_ROWS, SlicedWork, finish
from raftkv.server.ui.api import Json, QueryAuthorizer, QueryParameters

MAX_VIEW_BYTES: Final = 2**20
"""Of larger keys only the names of the groups are shown, because decoding them would block the event loop."""
_FIELDS: Final[Mapping[str, type]] = {"address": str, "store_address": str, "step": int, "world_size": int}


class QuorumsView:
    """Queries about quorums."""

    def __init__(self, replica: Replica, authorizer: QueryAuthorizer) -> None:
        self._replica = replica
        self._authorizer = authorizer
        self._jobs = replica.machine.lighthouses.jobs

    async def page(self, call: Call, parameters: QueryParameters) -> Json:
        """Returns `limit` jobs from `offset` on, those whose groups changed last first; with `find`, only names that contain it."""
        limit, offset, find = parameters.limit(50), parameters.number("offset", 0, most=2**31), parameters.text("find")
        response: Json = await self._replica.read_local(lambda: self._select(call, find, offset, limit))
        return response

    async def details(self, call: Call, parameters: QueryParameters) -> Json:
        """Returns the last quorum of the job with this `name`, and `limit` of its groups from `offset` on."""
        name = parameters.text("name")
        self._authorizer.check_range(call, *job_range(name))
        limit, offset = parameters.limit(50), parameters.number("offset", 0, most=2**31)
        response: Json = await self._replica.read_local(lambda: self._describe(name, offset, limit))
        return response

    def id_of(self, call: Call, name: str) -> int | None:
        """Returns the id of the last quorum of a job, or None if there is none that the caller may read."""
        formed = self._jobs.get(name)
        return formed.quorum_id if formed is not None and self._authorizer.may_read(call, *job_range(name)) else None

    def _select(self, call: Call, find: str, offset: int, limit: int) -> SlicedWork[Json]:
        known: list[tuple[str, FormedQuorum]] = []
        for number, (name, formed) in enumerate(reversed(list(self._jobs.items())), start=1):
            if find in name and self._authorizer.may_read(call, *job_range(name)):
                known.append((name, formed))
            if number % SLICE_ROWS == 0:
                yield
        return {"found": len(known), "quorums": [_summary(*job) for job in known[offset : offset + limit]]}

    def _describe(self, name: str, offset: int, limit: int) -> Json:
        formed = self._jobs.get(name)
        if formed is None:
            return {"quorum": None}
        published = _published_quorum(self._value(quorum_key(name)), formed)
        rows = [_group(published, group) for group in formed.groups[offset : offset + limit]]
        settings = asdict(_options(self._value(options_key(name))))
        about = {"created": _timestamp(published.get("created")), "offset": offset, "members": rows, "settings": settings}
        return {"quorum": {**_summary(name, formed), **about}}

    def _value(self, key: str) -> bytes:
        response = finish(self._replica.store.range(RangeRequest(key=key.encode())))
        return response.kvs[0].value if response.kvs else b""


def _summary(name: str, formed: FormedQuorum) -> Json:
    """Returns a row of the list of quorums."""
    shown = {"name": name, "quorum_id": formed.quorum_id, "revision": formed.revision}
    return {**shown, "groups": len(formed.groups), "first": formed.groups[:3]}


def _published_quorum(view: bytes, formed: FormedQuorum) -> Json:
    """Returns what the key contains about this quorum."""
    try:
        found: Any = json.loads(view) if len(view) <= MAX_VIEW_BYTES else None
    except ValueError, RecursionError:
        found = None
    if not isinstance(found, dict) or found.get("quorum_id") != formed.quorum_id:
        return {}
    participants = found.get("participants")
    groups = [group for group in participants if isinstance(group, dict)] if isinstance(participants, list) else []
    return {"created": found.get("created"), "groups": {str(group.get("replica_id")): group for group in groups}}


def _group(published: Json, group: str) -> Json:
    known = published.get("groups", {}).get(group, {})
    fields = {name: known[name] if type(known.get(name)) is kind else None for name, kind in _FIELDS.items()}
    return {"group": group, **fields}


def _timestamp(created: object) -> float | None:
    try:
        return datetime.fromisoformat(created).timestamp() if isinstance(created, str) else None
    except ValueError, OverflowError:
        return None


def _options(text: bytes) -> QuorumOptions:
    """Returns the present options, or the defaults if they cannot be decoded."""
    try:
        return parse_options(text) if text else QuorumOptions()
    except InvalidArgumentError:
        return QuorumOptions()
