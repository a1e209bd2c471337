"""The parts of the replicated state, on which the commands of raftkv.server.state.command work."""

from collections.abc import Sequence

from google.protobuf.message import Message

from raftkv.errors import LeaseNotFoundError
from raftkv.pb.command import (
    ChangeMember,
    DropRecordedResponses,
    ExpireLeases,
    FinishRestore,
    IssueToken,
    LimitRecordedResponses,
    SetClusterVersion,
    SetDowngrade,
    SetMember,
)
from raftkv.pb.quota import SetQuotaRequest
from raftkv.pb.rpc import AlarmRequest, AuthRoleDeleteRequest, LeaseRevokeRequest, Member, TxnRequest
from raftkv.server.raft.messages import Membership
from raftkv.server.state.alarms import AlarmStore
from raftkv.server.state.auth.permissions import Keys
from raftkv.server.state.auth.store import AuthStore
from raftkv.server.state.jobs import JobStore
from raftkv.server.state.lease import LeaseApplier, Lessor
from raftkv.server.state.lighthouse import LighthouseQuorums
from raftkv.server.state.members import Members
from raftkv.server.state.mvcc import Event, MvccStore, SlicedWork
from raftkv.server.state.mvcc.checks import leases_of
from raftkv.server.state.mvcc.response_data import ResponseData
from raftkv.server.state.mvcc.sliced_work import begin
from raftkv.server.state.quotas import TenantQuotas
from raftkv.server.state.quotas.claims import claimed_item
from raftkv.server.state.restoration import Restoration
from raftkv.server.state.updates import UpdateApplier
from raftkv.server.storage.engine import Table
from raftkv.server.storage.overlay import Overlay

_VERSION_ROW = b"cluster_version"
_DOWNGRADE_ROW = b"downgrade"

Result = tuple[Message | None, Sequence[Event]]
"""The response of a command, and the changes of keys in their order."""


class StateParts:
    """All parts, and the commands that need more than one of them."""

    def __init__(self, state: Overlay, store: MvccStore | None = None) -> None:
        self._state = state
        self.lessor = Lessor(state)
        self.store: MvccStore = store if store is not None else MvccStore(state, self.lessor.is_usable, self.lessor)
        self.leases: LeaseApplier = LeaseApplier(self.lessor, self.store)
        self.updates: UpdateApplier = UpdateApplier(self.store)
        self.rendezvous: JobStore = JobStore(state, self.store, self.lessor)
        self.lighthouses: LighthouseQuorums = LighthouseQuorums(state, self.store)
        self.restoration: Restoration = Restoration(state, self.store, self.lessor, self.rendezvous)
        self.applied_index = 0
        self.applied_term = 0
        self.entry_term: int = 0
        """Term of the entry that is being applied."""
        self.response_data: ResponseData | None = None
        """Limits the response to the entry that is being applied; None between entries, and for a put."""
        self.cluster_version = ""
        """Set by SetClusterVersion; empty before the first one."""
        self.downgrade_target = ""
        """The version to which the cluster is being downgraded; empty: none."""
        self._members = Members(state)
        self._alarms = AlarmStore(state)
        self.auth: AuthStore = AuthStore(state, self._lease_keys)
        self.quotas: TenantQuotas = TenantQuotas(state, self.store, self.auth)

    @property
    def membership(self) -> Membership:
        """Voters and learners as of the applied index."""
        return self._members.membership

    @property
    def members(self) -> dict[int, Member]:
        """All members by id. Read-only; a change replaces the dict."""
        return self._members.by_id

    @property
    def removed(self) -> frozenset[int]:
        """Ids of removed members, which are never used again."""
        return self._members.removed

    @property
    def alarms(self) -> set[tuple[int, int]]:
        """The active alarms as (member id, type). Read-only."""
        return self._alarms.raised

    def _load_parts(self) -> SlicedWork[None]:
        self.cluster_version = (self._state.get(Table.STATE, _VERSION_ROW) or b"").decode()
        self.downgrade_target = (self._state.get(Table.STATE, _DOWNGRADE_ROW) or b"").decode()
        self._members.load()
        self._alarms.load()
        self.auth.load()
        self.quotas.load()
        yield from self.lessor.load()
        yield from self.store.load()
        yield from self.rendezvous.load()
        yield from self.lighthouses.load()

    # --- commands --------------------------------------------------------------------------------------------------------

    def txn(self, request: TxnRequest) -> Result | SlicedWork[Result]:
        """A frozen lease fails it in either branch. Otherwise "put my key unless it exists" would take over a restored hold."""
        if self.lessor.frozen and not self.lessor.frozen.isdisjoint(leases_of(request)):
            raise LeaseNotFoundError
        return self.store.txn(request, self.response_data)

    def claim(self, request: TxnRequest) -> Result | SlicedWork[Result]:
        self.quotas.admit_claim(claimed_item(request))
        return self.txn(request)

    def apply_alarm(self, request: AlarmRequest) -> Result:
        return self._alarms.apply(request, self.store.revision), ()

    def publish_member(self, request: SetMember) -> Result:
        self._members.publish(request.member)
        return None, ()

    def change_member(self, request: ChangeMember) -> Result:
        return self._members.apply(request), ()

    def set_cluster_version(self, request: SetClusterVersion) -> Result:
        self.cluster_version = request.version
        self._state.put(Table.STATE, _VERSION_ROW, request.version.encode())
        return None, ()

    def finish_restore(self, request: FinishRestore) -> Result:
        self.restoration.finish(self.applied_index, request.revision)
        return None, ()

    def set_downgrade(self, request: SetDowngrade) -> Result:
        self.downgrade_target = request.target_version
        self._state.put(Table.STATE, _DOWNGRADE_ROW, request.target_version.encode())
        return None, ()

    def limit_recorded_responses(self, request: LimitRecordedResponses) -> Result | SlicedWork[Result]:
        """StateMachine has the recorded responses, because their types are those of all commands."""
        raise NotImplementedError

    def drop_recorded_responses(self, request: DropRecordedResponses) -> Result:
        """As `limit_recorded_responses`."""
        raise NotImplementedError

    def honor_acknowledgements(self) -> Result:
        """As `limit_recorded_responses`."""
        raise NotImplementedError

    def delete_role(self, request: AuthRoleDeleteRequest) -> Result | SlicedWork[Result]:
        return begin(self._delete_role(request))

    def _delete_role(self, request: AuthRoleDeleteRequest) -> SlicedWork[Result]:
        response = yield from self.auth.delete_role(request)
        response.header.revision = self.store.revision
        return response, ()

    def issue_token(self, request: IssueToken) -> Result:
        response = self.auth.issue_token(request, self.applied_index + 1)
        response.header.revision = self.store.revision
        return response, ()

    def set_quota(self, request: SetQuotaRequest) -> Result | SlicedWork[Result]:
        return begin(self.quotas.set(request))

    def revoke_lease(self, request: LeaseRevokeRequest) -> Result | SlicedWork[Result]:
        return begin(self._with_job_nodes(self.leases.revoke(request), (request.ID,)))

    def expire_leases(self, request: ExpireLeases) -> Result | SlicedWork[Result]:
        return begin(self._with_job_nodes(self.leases.expire(request, self.entry_term), request.ids))

    def _with_job_nodes(self, ending: SlicedWork[Result], lease_ids: Sequence[int]) -> SlicedWork[Result]:
        """Ends leases and removes the job nodes that depend on them, in one entry."""
        holds_nodes = self.rendezvous.holds(lease_ids)
        if holds_nodes:
            self.rendezvous.check_marker()
        response, events = yield from ending
        if holds_nodes:
            events = [*events, *self.rendezvous.leases_ended(lease_ids)]
        return response, events

    def _lease_keys(self, lease_id: int) -> Keys:
        lease = self.lessor.leases.get(lease_id)
        return () if lease is None else lease.ordered or lease.keys
