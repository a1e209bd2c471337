"""Frozen views of the state right after a given entry, for comparing members."""

from collections.abc import Callable
from typing import NamedTuple

from raftkv.errors import RequestError, RequestTimeoutError, UnavailableError
from raftkv.server.reply import Reply
from raftkv.server.state.machine import StateMachine
from raftkv.server.state.mvcc.read_view import ReadView


class _Request(NamedTuple):
    log_index: int
    deadline: float
    reply: Reply[ReadView]


class PendingViews:
    """The requests for entries that are not applied yet."""

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self.requests: list[_Request] = []

    def add(self, index: int, deadline: float) -> Reply[ReadView]:
        """The receiver of the view must release it."""
        reply: Reply[ReadView] = Reply()
        self.requests.append(_Request(index, deadline, reply))
        return reply

    def serve(self) -> None:
        """Call it between two entries."""
        applied = self._machine.applied_index
        for request in self._take(lambda request: request.log_index <= applied):
            if request.log_index < applied:
                request.reply.set_exception(UnavailableError("raftkv: later entries are applied already"))
                continue
            self._machine.record_progress()
            view = self._machine.store.read_view()
            view.pin()
            request.reply.set_result(view)

    def expire(self, now: float, error: Callable[[], RequestError] = RequestTimeoutError) -> None:
        """Fails the requests whose deadlines have passed."""
        for request in self._take(lambda request: request.deadline <= now):
            request.reply.set_exception(error())

    def _take(self, is_due: Callable[[_Request], bool]) -> list[_Request]:
        due = [request for request in self.requests if is_due(request)]
        self.requests = [request for request in self.requests if not is_due(request)]
        return due
