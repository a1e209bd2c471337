"""Reports this process as the owner of its keys of locks, and finds the owners of other keys (proto/raftkv/owners.proto).

Reports run in the background and are delayed, so acquiring a lock waits for none, and short holds usually cause none.
"""

import asyncio
import os
import socket
import sys
from collections.abc import Callable, Sequence
from datetime import UTC, datetime, timedelta
from itertools import islice
from math import inf

from raftkv.client.transport.dispatcher import CallDispatcher, ServerKind
from raftkv.client.transport.method import Method, Repeat
from raftkv.errors import Code, RaftKVError, RequestError
from raftkv.pb.owners import FindOwnersRequest, KeyOwner, KeyOwners, ReportOwnersResponse
from raftkv.recipes.contenders import Contender, Owners

REPORT = Method("/raftkv.v1.Owners/Report", ReportOwnersResponse, Repeat.ALWAYS)
FIND = Method("/raftkv.v1.Owners/Find", KeyOwners, Repeat.ALWAYS)
REPORT_AFTER_S = 0.1
REPORT_INTERVAL_S = 1.0
"""Between two reports, so that a contended lock causes few."""
FIND_ATTEMPTS = 8
"""Enough to outlast both."""
BATCH_KEYS = 250
MAX_WORK_CHARS = 255
"""The cluster keeps no more."""


class ReportedOwners(Owners):
    """The keys of one client."""

    def __init__(self, dispatcher: Callable[[], CallDispatcher], timeout_s: float) -> None:
        self._get_dispatcher = dispatcher
        self._timeout_s = timeout_s
        self._dispatcher: CallDispatcher | None = None
        self._keys: dict[bytes, tuple[bool, float]] = {}
        """Whether each is held, and since when."""
        self._stopping_for: dict[bytes, str] = {}
        self._unreported: dict[bytes, None] = {}
        self._reporting: asyncio.Task[None] | None = None
        self._term = 0
        self._reported_at = -inf
        self._supported = True

    def on_term(self, term: int) -> None:
        """Called with the Raft term of each grant and renewal of a lease. A new leader knows no owners."""
        if (dispatcher := self._get_dispatcher()) is not self._dispatcher:  # in a forked child, or on another event loop
            self._dispatcher, self._keys, self._unreported, self._reporting = dispatcher, {}, {}, None
            self._stopping_for = {}
        if term != self._term:
            self._term, self._supported, self._unreported = term, True, dict.fromkeys(self._keys)
            self._report_soon()

    def process(self) -> str:
        return _text(f"{socket.gethostname()} {_program()}, pid {os.getpid()}")

    def add(self, key: bytes, *, holds: bool) -> None:
        if key in self._keys and self._keys[key][0] == holds:
            return
        self._keys[key] = holds, asyncio.get_running_loop().time()
        self._unreported[key] = None
        self._report_soon()

    def remove(self, key: bytes) -> None:
        self._keys.pop(key, None)
        self._stopping_for.pop(key, None)
        self._unreported.pop(key, None)

    def set_stopping(self, key: bytes, work: str) -> None:
        work = _text(work[:MAX_WORK_CHARS])
        if key in self._keys and self._stopping_for.get(key) != work:
            self._stopping_for[key] = work
            self._unreported[key] = None
            self._report_soon()

    def _report_soon(self) -> None:
        dispatcher, idle = self._dispatcher, self._reporting is None or self._reporting.done()
        if idle and self._unreported and self._supported and dispatcher is not None and dispatcher.kind is ServerKind.RAFTKV:
            self._reporting = dispatcher.background.start(self._report(dispatcher), "report of owners")

    async def _report(self, dispatcher: CallDispatcher) -> None:
        host, program = _text(socket.gethostname()), _text(_program())
        while self._unreported and self._supported:
            if len(self._unreported) < BATCH_KEYS:
                await asyncio.sleep(max(REPORT_AFTER_S, self._reported_at + REPORT_INTERVAL_S - dispatcher.loop.time()))
            keys, request = list(islice(self._unreported, BATCH_KEYS)), KeyOwners()
            for key in keys:
                del self._unreported[key]
                holds, since = self._keys[key]
                age_ms = round(1000 * (dispatcher.loop.time() - since))
                owner = request.owners.add(key=key, host=host, pid=os.getpid(), program=program, holds=holds, age_ms=age_ms)
                owner.stopping_for = self._stopping_for.get(key, "")
            try:
                if keys:
                    self._reported_at = dispatcher.loop.time()
                    await dispatcher.call(REPORT, request, timeout=inf)
            except RaftKVError as error:
                self._supported = not _is_unimplemented(error)

    async def describe(self, contenders: Sequence[Contender]) -> list[Contender]:
        """Waits for reports that are due: briefly for an unknown process, which may never report, and longer for a known one."""
        found = {each.key: each for each in contenders}
        pending = list(found)
        for attempt in range(FIND_ATTEMPTS):
            owners = await self._find(pending)
            found.update({owner.key: _with_owner(found[owner.key], owner) for owner in owners})
            pending = [key for key in ([owner.key for owner in owners] if attempt else pending) if found[key].since is None]
            if not pending:
                break
            await asyncio.sleep(2 * REPORT_AFTER_S)
        return list(found.values())

    async def find_stopping(self, keys: Sequence[bytes]) -> dict[bytes, str]:
        return {owner.key: owner.stopping_for for owner in await self._find(keys) if owner.stopping_for}

    async def _find(self, keys: Sequence[bytes]) -> list[KeyOwner]:
        owners: list[KeyOwner] = []
        try:
            for first in range(0, len(keys), BATCH_KEYS):
                request = FindOwnersRequest(keys=keys[first : first + BATCH_KEYS])
                owners += (await self._get_dispatcher().call(FIND, request, timeout=self._timeout_s)).owners
        except RequestError as error:
            if not _is_unimplemented(error):
                raise
        return owners


def _with_owner(contender: Contender, owner: KeyOwner) -> Contender:
    is_current = owner.HasField("age_ms") and owner.holds == contender.holds
    since = datetime.now(UTC) - timedelta(milliseconds=owner.age_ms) if is_current else None
    return contender._replace(host=owner.host, pid=owner.pid, program=owner.program, since=since)


def _is_unimplemented(error: RaftKVError) -> bool:
    """Whether the server is etcd, or an earlier raftkv."""
    return isinstance(error, RequestError) and error.code == Code.UNIMPLEMENTED


def _program() -> str:
    """The name of the script or module, without arguments, which may contain secrets."""
    module = getattr(getattr(sys.modules.get("__main__"), "__spec__", None), "name", "").removesuffix(".__main__")
    script = sys.argv[0].rpartition(os.sep)[2] if sys.argv else ""
    return module or (script if script not in {"", "-", "-c"} else "python")


def _text(name: str) -> str:
    """Replaces bytes that are not UTF-8, which protobuf rejects."""
    return name.encode(errors="replace").decode()
