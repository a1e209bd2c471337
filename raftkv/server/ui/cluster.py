"""The state of all members, including members that do not respond, and the findings about the cluster.

    query ---PeerMethod.OVERVIEW to all members---> response after RESPONSE_TIMEOUT_S at the latest; silent members have their
        last known values

Members are queried over their existing connections, only while a dashboard is open, and at most once in INTERVAL_S.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from raftkv._runtime.clock import Clock
from raftkv.errors import MalformedRequestError, PeerUnreachableError, RequestError
from raftkv.pb.rpc import AlarmType, Member
from raftkv.server.metrics.sources import Sources
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.reply import Reply
from raftkv.server.rpc.method import Call
from raftkv.server.ui.activity import Sample, charts
from raftkv.server.ui.api import Json, QueryParameters
from raftkv.server.ui.findings import findings
from raftkv.server.ui.overview import encoded_reply, overview, unpack
from raftkv.server.ui.rates import RecentRates

INTERVAL_S: Final = 0.9
RESPONSE_TIMEOUT_S: Final = 0.6
"""How long a response waits for silent members."""
REQUEST_TIMEOUT_S: Final = 3.0
SILENT_S: Final = 2.5
"""A member without a response for this time is shown as silent."""


class _Observation:
    """The last known values of a member."""

    def __init__(self, now_s: float) -> None:
        self.overview: Json = {}
        self.responded_at = now_s
        """Time of the last response; without one, of the first request."""
        self.requested = False
        """Whether a request is in progress."""
        self.error = ""
        self.recent = RecentRates()


class ClusterView:
    """This node's view of all members."""

    def __init__(self, sources: Sources, clock: Clock, activity: Sequence[Sample] = ()) -> None:
        self._activity = activity
        self._sources = sources
        self._clock = clock
        self._began_s = clock.now()
        self._seen: dict[int, _Observation] = {}
        self._refreshed_at = float("-inf")
        self._refreshing: asyncio.Future[None] | None = None

    def start(self) -> None:
        """Registers the handler for requests of other members."""
        self._sources.replica.peer_rpc.register(PeerMethod.OVERVIEW, self._serve_overview)

    async def page(self, call: Call, parameters: QueryParameters) -> Json:  # noqa: ARG002 (the signature of queries)
        """Returns all members."""
        await self._refresh()
        return self.snapshot()

    def snapshot(self) -> Json:
        """Returns the values of the last requests."""
        replica = self._sources.replica
        members = [self._member(member) for _, member in sorted(replica.members.items())]
        snapshot = {
            "cluster": f"{replica.settings.cluster_id:x}",
            "node": self._sources.own,
            "term": replica.term,
            "leader": f"{replica.leader:x}" if replica.leader else "",
            "revision": replica.store.revision,
            "version": replica.machine.cluster_version or "",
            "members": members,
            "alarms": [
                {"member": f"{member:x}", "alarm": AlarmType.Name(alarm)} for member, alarm in sorted(replica.machine.alarms)
            ],
        }
        others = [(self._clock.now() - seen.responded_at, seen.overview.get("activity", ())) for seen in self._seen.values()]
        return {**snapshot, "findings": findings(snapshot), "charts": charts(self._activity, others)}

    # --- polling ------------------------------------------------------------------------------------------------------

    async def _refresh(self) -> None:
        if self._refreshing is not None:
            await asyncio.shield(self._refreshing)
        elif self._clock.now() - self._refreshed_at >= INTERVAL_S:
            self._refreshing = asyncio.get_running_loop().create_future()
            try:
                self._refreshed_at = self._clock.now()
                await self._request_all()
            finally:
                self._refreshing.set_result(None)
                self._refreshing = None

    async def _request_all(self) -> None:
        """Returns when all members have responded, or after RESPONSE_TIMEOUT_S."""
        now_s, own = self._clock.now(), self._sources.replica.settings.node_id
        members = self._sources.replica.members
        self._seen = {member: self._seen.get(member) or _Observation(now_s) for member in members}
        if own in self._seen:
            self._update(self._seen[own], overview(self._sources, now_s - self._began_s))
        all_responded = asyncio.get_running_loop().create_future()
        waiting = {member for member in members if member != own and not self._seen[member].requested}
        for member in list(waiting):
            self._request(member, partial(_mark_done, waiting, member, all_responded))
        if waiting:
            await asyncio.wait([all_responded], timeout=RESPONSE_TIMEOUT_S)

    def _request(self, member: int, done: Callable[[], None]) -> None:
        seen = self._seen[member]
        seen.requested = True

        def on_reply(reply: Reply[bytes]) -> None:
            seen.requested = False
            self._on_response(seen, reply)
            done()

        self._sources.replica.peer_rpc.call(member, PeerMethod.OVERVIEW, b"", REQUEST_TIMEOUT_S).add_done_callback(on_reply)

    def _on_response(self, seen: _Observation, reply: Reply[bytes]) -> None:
        error = reply.exception()
        try:
            if error is not None:
                raise error
            self._update(seen, unpack(reply.result()))
        except PeerUnreachableError:
            seen.error = "is not connected"
        except MalformedRequestError:
            seen.error = "sent an invalid response"
        except RequestError:
            seen.error = "does not respond"

    def _update(self, seen: _Observation, response: Json) -> None:
        now_s = self._clock.now()
        seen.overview, seen.responded_at, seen.error = response, now_s, ""
        seen.recent.add(now_s, response)

    def _serve_overview(self, body: bytes, source: int) -> Reply[bytes]:  # noqa: ARG002 (all members may request it)
        if body:
            raise MalformedRequestError
        return encoded_reply(overview(self._sources, self._clock.now() - self._began_s) | {"activity": list(self._activity)})

    # --- responses ----------------------------------------------------------------------------------------------------

    def _member(self, member: Member) -> Json:
        seen = self._seen.get(member.ID) or _Observation(self._clock.now())
        heard_at = seen.responded_at
        if (probe := self._sources.probes.last.get(member.ID)) is not None:  # probes continue while no page is open
            heard_at = max(heard_at, probe.received_at) if seen.overview else probe.received_at
        silent_s = self._clock.now() - heard_at
        return {
            **{name: value for name, value in seen.overview.items() if name not in _RAW_SERIES},
            "id": f"{member.ID:x}",
            "name": member.name,
            "peer_urls": list(member.peerURLs),
            "client_urls": list(member.clientURLs),
            "learner": member.isLearner,
            "votes": member.ID in self._sources.replica.machine.membership.voters,
            "started": bool(member.name),
            "responds": bool(seen.overview) and silent_s < SILENT_S,
            "silent_s": round(silent_s) if silent_s >= SILENT_S or not seen.overview else 0,
            "error": seen.error or ("does not respond" if silent_s >= SILENT_S else ""),
            "now": {
                "writes_per_s": seen.recent.per_second("applied"),
                "reads_per_s": seen.recent.per_second("ranges"),
                "sync_p50_ms": seen.recent.quantile_ms("sync", 0.5),
                "sync_p99_ms": seen.recent.quantile_ms("sync", 0.99),
                "lag_p99_ms": seen.recent.quantile_ms("lag", 0.99),
            },
        }


_RAW_SERIES: Final = frozenset({"sync", "lag", "activity"})
"""Fields of an overview that the page does not need."""


def _mark_done(waiting: set[int], member: int, all_responded: asyncio.Future[None]) -> None:
    waiting.discard(member)
    if not waiting and not all_responded.done():
        all_responded.set_result(None)
