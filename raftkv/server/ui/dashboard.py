"""The dashboard of a node: its components and their paths."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress

from aiohttp.web import BaseRequest, Response

from raftkv._runtime.clock import Clock
from raftkv.errors import RequestError
from raftkv.pb.auth import Permission, Role
from raftkv.recipes.requests import ALL_KEYS
from raftkv.server.gateway.call import new_call
from raftkv.server.gateway.gateway import Page
from raftkv.server.metrics.sources import Sources
from raftkv.server.rpc.authorizer import Authorizer
from raftkv.server.rpc.method import Call, RpcMethod
from raftkv.server.ui.activity import Activity
from raftkv.server.ui.api import (
    MAX_PAGE,
    Json,
    Methods,
    QueryAuthorizer,
    QueryHandler,
    QueryParameters,
    audit_denial,
    encoded,
    error_response,
    json_response,
)
from raftkv.server.ui.assets import ROOT, asset_pages
from raftkv.server.ui.cluster import ClusterView
from raftkv.server.ui.event_log import EventLog
from raftkv.server.ui.freshness import Freshness
from raftkv.server.ui.jobs import JobsView
from raftkv.server.ui.keys import KeysView
from raftkv.server.ui.leases import LeasesView
from raftkv.server.ui.live import EventStreams
from raftkv.server.ui.locks import LocksView
from raftkv.server.ui.quorums import QuorumsView
from raftkv.server.ui.round_history import RoundHistory
from raftkv.server.ui.usage import UsageView

API = f"{ROOT}/api"


class Dashboard:
    """Created on a running event loop. Order: construct, `start`, `stop`."""

    def __init__(
        self,
        sources: Sources,
        rpc_authorizer: Authorizer,
        methods: Iterable[RpcMethod],
        *,
        clock: Clock,
        unix_time: Callable[[], float],
    ) -> None:
        replica = sources.replica
        self._sources = sources
        self._unix_time = unix_time
        self._authorizer = authorizer = QueryAuthorizer(replica, rpc_authorizer)
        self._forget_token = rpc_authorizer.forget_token
        self._freshness = Freshness(replica, clock.now)
        self._activity = Activity(sources)
        self._cluster = ClusterView(sources, clock, self._activity.samples)
        self._event_log = EventLog(sources, authorizer, unix_time)
        self._rounds = RoundHistory(replica.machine.rendezvous, self._event_log, unix_time)
        keys, leases = KeysView(replica, authorizer), LeasesView(replica, authorizer)
        locks = LocksView(replica, authorizer, leases, clock.now)
        quorums = QuorumsView(replica, authorizer)
        for_clients = Methods(replica, methods)
        usage = UsageView(for_clients)
        self._jobs = jobs = JobsView(replica, authorizer, self._rounds, quorums, for_clients)
        self._queries: Mapping[str, QueryHandler] = {
            "session": self._session,
            "cluster": self._front_page,
            "keys": keys.children,
            "find": keys.find,
            "history": keys.history,
            "leases": leases.page,
            "lease": leases.details,
            "locks": locks.page,
            "lock": locks.details,
            "jobs": jobs.page,
            "job": jobs.details,
            "machines": jobs.machines,
            "quorums": quorums.page,
            "quorum": quorums.details,
            "clients": usage.clients,
            "space": usage.space,
            "events": self._event_log.page,
        }
        self._event_streams = EventStreams(authorizer, self._queries, self._confirmed_status, sources.audit)

    def pages(self) -> Mapping[str, Page]:
        """Returns all paths below /ui."""
        queries = {f"{API}/{name}": self._page(query) for name, query in self._queries.items()}
        return {**asset_pages(), **queries, f"{API}/live": self._event_streams.page}

    def actions(self) -> Mapping[str, Page]:
        """Returns the paths that take POST."""
        return {f"{API}/sign-out": self._page(self._sign_out)}

    def start(self) -> None:
        """Starts to record events and to respond to other members."""
        self._activity.start()
        self._sources.growth.start()
        self._sources.queues.start()
        self._cluster.start()
        self._rounds.start()
        self._event_log.start()

    def stop(self) -> None:
        """Ends all streams, so that the node does not wait for open pages."""
        self._activity.stop()
        self._sources.growth.stop()
        self._sources.queues.stop()
        self._event_log.stop()
        self._event_streams.stop()
        self._freshness.stop()

    def _page(self, query: QueryHandler) -> Page:
        async def respond(request: BaseRequest) -> Response:
            call = new_call(request.path, request)
            try:
                await self._authorizer.admit(request, call)
                return json_response(await query(call, QueryParameters(request.query)))
            except RequestError as error:
                audit_denial(self._sources.audit, call, error, QueryParameters(request.query))
                return error_response(error)

        return respond

    async def _front_page(self, call: Call, parameters: QueryParameters) -> Json:
        page = await self._cluster.page(call, parameters)
        with suppress(RequestError):  # a member that refuses reads must still show the others
            page["urgent"] = await self._jobs.urgent(call)
        return page

    async def _session(self, call: Call, parameters: QueryParameters) -> Json:  # noqa: ARG002 (the signature of queries)
        """Returns the user and the node, which the page needs first."""
        auth = self._sources.replica.machine.auth
        user = call.auth_info.user if call.auth_info is not None else ""
        roles = list(auth.user(user).roles) if user else []
        return {
            "auth": auth.enabled,
            "user": user,
            "roles": roles,
            "reads_all": self._authorizer.may_read(call, ALL_KEYS, ALL_KEYS),
            "readable": _readable(auth.roles[role] for role in roles if role in auth.roles),
            **self._node_status(),
        }

    async def _sign_out(self, call: Call, parameters: QueryParameters) -> Json:  # noqa: ARG002 (the signature of queries)
        return {"ended": self._forget_token(call)}

    async def _confirmed_status(self) -> Json:
        return {"stale_s": await self._freshness.stale_s(), **self._node_status()}

    def _node_status(self) -> Json:
        replica = self._sources.replica
        own = replica.members.get(replica.settings.node_id)
        leader = replica.members.get(replica.leader)
        others = [member for member in replica.members.values() if member is not own]
        connected = set(self._sources.peers.connected)
        return {
            "at": self._unix_time(),
            "cluster": f"{replica.settings.cluster_id:x}",
            "member": f"{replica.settings.node_id:x}",
            "name": own.name if own is not None else "",
            "version": self._sources.version,
            "leader": f"{replica.leader:x}" if replica.leader else "",
            "leader_name": leader.name if leader is not None else "",
            "term": replica.term,
            "revision": replica.store.revision,
            "behind": max(0, replica.commit_index - replica.machine.applied_index),
            "alarms": len(replica.machine.alarms),
            "has_quorums": bool(replica.machine.lighthouses.jobs),
            "peers": [url for member in others if member.ID in connected for url in member.clientURLs],
            "lost": sorted(member.name or f"{member.ID:x}" for member in others if member.ID not in connected),
        }


def _readable(roles: Iterable[Role]) -> list[Json]:
    """Returns the ranges that the roles may read, as starting points for users without access to all keys."""
    grants = (grant for role in roles for grant in role.keyPermission if grant.permType != Permission.WRITE)
    ranges = sorted({(grant.key, grant.range_end) for grant in grants})
    return [{"key": encoded(key), "range_end": encoded(range_end)} for key, range_end in ranges[:MAX_PAGE]]
