"""Reports of nodes that share a log entry. All nodes of a job report a failure, a stop or a checkpoint at the same time.

A report has a sequence number in place of a request id, so the replicas record no response for it.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from raftkv.errors import RequestError, error_of_status
from raftkv.pb.rendezvous import NodeReports, NodeReportsResult
from raftkv.server.replica.replica import Replica
from raftkv.server.reply import Reply
from raftkv.server.rpc.method import Call
from raftkv.server.state.auth.store import AuthInfo
from raftkv.server.state.command import NODE_REPORTS, body
from raftkv.server.threshold import Threshold

MAX_ENTRY_BYTES: Threshold = 16 * 1024
"""An entry ends with the report that reaches this size. It then has about 200, and is applied in one turn."""


@dataclass(slots=True)
class _Batch:
    entry: NodeReports
    size: int = 0
    replies: list[tuple[str, Reply[bytes]]] = field(default_factory=list)
    """The node of each report, and the reply to it."""


class NodeReportBatcher:
    """Proposes the reports that this member receives in one turn."""

    def __init__(self, replica: Replica, respond: Callable[[str, str], bytes]) -> None:
        """`respond` returns the encoded response with the current status of a job for a node."""
        self._replica = replica
        self._respond = respond
        self._batches: dict[tuple[str, AuthInfo | None], _Batch] = {}

    def add(self, job: str, node: str, call: Call, *, first: bool = False) -> Reply[bytes]:
        """Adds the request of a call, which has been checked. `first`: it begins an entry, so it can be applied in slices."""
        if first and (job, call.auth_info) in self._batches:
            self._propose(job, call.auth_info)
        if not self._batches:
            self._replica.at_next_turn(self._propose_all)
        batch = self._batches.get((job, call.auth_info))
        if batch is None:
            batch = self._batches[job, call.auth_info] = _Batch(NodeReports(job=job))
        reply: Reply[bytes] = Reply()
        batch.entry.each.add().MergeFromString(call.body)
        batch.replies.append((node, reply))
        batch.size += len(call.body)
        if batch.size >= MAX_ENTRY_BYTES:
            self._propose(job, call.auth_info)
        return reply

    def _propose_all(self) -> None:
        while self._batches:
            self._propose(*next(iter(self._batches)))

    def _propose(self, job: str, auth_info: AuthInfo | None) -> None:
        batch = self._batches.pop((job, auth_info))
        try:
            applied = self._replica.propose(body(NODE_REPORTS, batch.entry.SerializeToString()), auth_info=auth_info)
        except RequestError as error:
            applied = Reply()
            applied.set_exception(error.with_traceback(None))  # its frames refer to the reply
        applied.add_done_callback(partial(self._applied, job, batch))

    def _applied(self, job: str, batch: _Batch, applied: Reply[NodeReportsResult]) -> None:
        failure = applied.exception()
        rejections = applied.result().rejections if failure is None else ()
        errors = {each.position: error_of_status(each.code, each.error) for each in rejections}
        for position, (node, reply) in enumerate(batch.replies):
            if reply.done():
                continue
            if (error := errors.get(position, failure)) is None:
                reply.set_result(self._respond(job, node))
            else:
                reply.set_exception(error)
