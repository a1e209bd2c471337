"""Writes audit lines to the member's log and to the file.

    line       log                   file
    notable    yes, unless a flood   yes
    denied     yes, unless a flood   the same
    other      no                    yes

A flood is counted by action, outcome, user and host, so that one client cannot hide the lines of others.
"""

import time
from asyncio import TimerHandle
from collections.abc import Callable, Iterable
from json.encoder import encode_basestring_ascii as quoted
from pathlib import Path
from typing import Any, Final

import structlog
from google.protobuf.message import DecodeError, Message

from raftkv.errors import NoPasswordUserError, NotAllowedError, RequestError
from raftkv.pb import rpc
from raftkv.server.replica.replica import Replica
from raftkv.server.rpc.audit.facts import MAX_TEXT, Facts, printable, target_of
from raftkv.server.rpc.audit.file import AuditFile
from raftkv.server.rpc.method import Call, RpcMethod

log = structlog.get_logger(__name__)

OK: Final = "ok"
DENIED: Final = "denied"
UNKNOWN: Final = "unknown"
WINDOW_S: Final = 10.0
CHANGES_PER_WINDOW: Final = 100
DENIALS_PER_WINDOW: Final = 10
MAX_SOURCES: Final = 100
"""Of each outcome, in one window. Further ones are counted together."""


def action_of(path: str) -> str:
    """Returns the name of a method. Outside etcd's API it needs its service, as in `Quotas.Set`. A page keeps its path."""
    service, _, name = path[1:].partition("/")
    if "." not in service:
        return path
    return name if service.startswith("etcdserverpb.") else f"{service.rpartition('.')[2]}.{name}"


class AuditLog:
    """The audit lines of a member. Call `close` at the end."""

    def __init__(self, replica: Replica, unix_time: Callable[[], float], path: Path | None = None) -> None:
        """`path`: the file for all writes. Raises ConfigError if it cannot be opened."""
        self._replica = replica
        self._unix_time = unix_time
        self._member = f"{replica.settings.node_id:x}"
        self._requests: dict[str, type[Message]] = {}
        self._counts: dict[str, dict[tuple[str, str, str], int]] = {}
        """The lines of this window by outcome, and then by action, user and host."""
        self._window: TimerHandle | None = None
        self._last_start = (-1, "")
        """The millisecond of the last line, and how that line begins."""
        self._put_user = self._put_start = ""
        self._put_address = "none yet"
        """The last caller of a put, and its part of the line."""
        self._file = None if path is None else AuditFile(path, self._gap_line)
        self.has_file = path is not None

    @property
    def dropped(self) -> int:
        """The number of lines that the file has lost."""
        return 0 if self._file is None else self._file.dropped

    def learn(self, methods: Iterable[RpcMethod]) -> None:
        """Registers the request types, so that a call needs to keep only its encoded request."""
        self._requests.update({method.path: method.request for method in methods})

    def close(self) -> None:
        """Writes the pending summaries and lines. Idempotent."""
        self._end_window()
        if self._file is not None:
            self._file.close()
            self._file = None

    def changed(self, call: Call, action: str, facts: Facts, revision: int, *, notable: bool, outcome: str = OK) -> None:
        """Records a change. `revision` is 0 if the outcome is unknown."""
        user = _user(call)
        if self._file is not None:
            self._file.append(self._line(action, outcome, user, call.peer, facts, revision=revision))
        if notable and self._admits(action, outcome, user, call.peer):
            _log(action, outcome, user, call.peer, facts, revision=revision)

    def put_fields(self, call: Call, request: rpc.PutRequest) -> str:
        """Returns the middle of the line of a usual put, for `put`; empty for any other put."""
        key = request.key
        if request.lease or len(key) > MAX_TEXT or not key.isascii():
            return ""
        user = _user(call)
        if user != self._put_user or call.peer != self._put_address:
            self._put_user, self._put_address = user, call.peer
            self._put_start = f',"action":"Put","outcome":"ok","user":{quoted(user)},"address":"{call.peer}","key":'
        return self._put_start + quoted(key.decode())

    def put(self, fields: str, revision: int) -> None:
        """As `changed`, but faster."""
        if self._file is not None:
            self._file.append(f'{self._line_start()}{fields},"revision":{revision}}}\n')

    def failed(self, call: Call, error: RequestError, request: Message | None = None) -> None:
        """Records the error if it is a denial. `request`: the one of a stream that was denied."""
        cause = error.__cause__ if type(error) is RequestError else error  # Lock and Election wrap their errors
        if not isinstance(cause, NotAllowedError | NoPasswordUserError):
            return
        action, user, revision = action_of(call.path), _user(call), self._replica.store.revision
        if self._admits(action, DENIED, user, call.peer):
            facts = {**(self._target(call) if request is None else target_of(request)), "reason": str(error)}
            _log(action, DENIED, user, call.peer, facts, revision=revision)
            if self._file is not None:
                self._file.append(self._line(action, DENIED, user, call.peer, facts, revision=revision))

    def describe(self, call: Any) -> Facts:
        """Returns the user, address and key of a Call, for the line of a slow request."""
        return printable({"user": _user(call), "address": call.peer, **self._target(call)})

    def _target(self, call: Call) -> Facts:
        kind = self._requests.get(call.path)
        if kind is None or not call.body:
            return {}
        try:
            request = kind.FromString(call.body)
        except DecodeError:
            return {}
        if isinstance(request, rpc.AuthenticateRequest) and request.name not in self._replica.machine.auth.users:
            return {}  # it may be a password in the wrong field
        return target_of(request)

    # --- floods -----------------------------------------------------------------------------------------------------

    def _admits(self, action: str, outcome: str, user: str, address: str) -> bool:
        """Counts a line. Returns False if it is left to the summary."""
        if self._window is None:
            self._window = self._replica.watches.loop.call_later(WINDOW_S, self._end_window)
        counts = self._counts.setdefault(outcome, {})
        source = (action, user, address.rpartition(":")[0])
        if source not in counts and len(counts) >= MAX_SOURCES:
            source = ("*", "*", "*")
        counts[source] = counts.get(source, 0) + 1
        return counts[source] <= _limit(outcome)

    def _end_window(self) -> None:
        if self._window is not None:
            self._window.cancel()
            self._window = None
        for outcome, counts in self._counts.items():
            for (action, user, host), count in counts.items():
                if count > _limit(outcome):
                    facts: Facts = {"omitted": count - _limit(outcome)}
                    _log(action, outcome, user, host, facts)
                    if outcome == DENIED and self._file is not None:
                        self._file.append(self._line(action, outcome, user, host, facts))
        self._counts.clear()

    # --- JSON Lines -------------------------------------------------------------------------------------------------

    def _line(self, action: str, outcome: str, user: str, address: str, facts: Facts, *, revision: int = 0) -> str:
        """Formats the object itself, because json.dumps would take a tenth of a put's time."""
        rest = ""
        for name, fact in facts.items():
            rest += f',"{name}":{quoted(fact) if isinstance(fact, str) else str(fact).lower()}'
        if revision:
            rest += f',"{_revision_field(action, outcome, facts)}":{revision}'
        return f'{self._line_start()},"action":{quoted(action)},"outcome":"{outcome}","user":{quoted(user)},"address":"{address}"{rest}}}\n'

    def _line_start(self) -> str:
        """Returns the time and the member. Lines of the same millisecond share the text, and those of a second most of it."""
        now = int(self._unix_time() * 1000)
        before, text = self._last_start
        if now != before:
            if now // 1000 == before // 1000:
                second = text[: text.index(".")]
            else:
                second = time.strftime('{"time":"%Y-%m-%dT%H:%M:%S', time.gmtime(now // 1000))
            text = f'{second}.{str(1000 + now % 1000)[1:]}Z","member":"{self._member}"'
            self._last_start = (now, text)
        return text

    def _gap_line(self, lines: int) -> str:
        """Called by the file's thread."""
        return self._line("*", "dropped", "*", "*", {"omitted": lines})


def _revision_field(action: str, outcome: str, facts: Facts) -> str:
    """The response to a request that has changed no key has the revision of an earlier write, which may be another user's."""
    return "revision" if outcome == OK and (action == "Put" or facts.get("deleted")) else "current_revision"


def _limit(outcome: str) -> int:
    return DENIALS_PER_WINDOW if outcome == DENIED else CHANGES_PER_WINDOW


def _user(call: Call) -> str:
    """While authentication is disabled, only a certificate names a user."""
    auth_info = call.auth_info
    return (call.identity if auth_info is None else auth_info.user)[:MAX_TEXT]


def _log(action: str, outcome: str, user: str, address: str, facts: Facts, *, revision: int = 0) -> None:
    line: Facts = {"action": action, "outcome": outcome, "user": user, "address": address, **facts}
    if revision:
        line[_revision_field(action, outcome, facts)] = revision
    (log.info if outcome == OK else log.warning)("audit", **printable(line))
