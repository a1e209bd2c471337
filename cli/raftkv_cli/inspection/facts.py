"""Facts about a cluster at one time, as plain values for the checks."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from raftkv._cluster.health_rules import Issuer
from raftkv.pb import rpc
from raftkv_cli.inspection.scrape import Scrape

EXPIRED_CHAIN = "TLS: certificate has expired"
"""OpenSSL's error for any certificate of a member's chain."""


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberFacts:
    """One member, or an endpoint that could not be matched to a member."""

    name: str
    """Name of the member, or its endpoint if it has none."""
    endpoint: str = ""
    """Endpoint that was queried; empty: its client URLs are unknown."""
    member: rpc.Member | None = None
    """Entry in the member list; None: the list could not be read."""
    status: rpc.StatusResponse | None = None
    error: str = ""
    """Why `status` is missing."""
    denied: bool = False
    """Whether it responds, but rejects the user of this command."""
    other_cluster: int = 0
    """The id of its cluster, if that is not the inspected one. It then has no `status`."""
    metrics: Scrape | None = None
    clock_ahead_s: float | None = None
    """Seconds by which its clock is ahead of the local one. The HTTP `Date` header has a resolution of one second."""
    certificate_ends: float | None = None
    """Expiry of its certificate for clients, in seconds since 1970."""
    issuer: Issuer | None = None
    """The CA of that certificate that expires first, from its chain and --cacert."""
    unused_issuers: Sequence[Issuer] = ()
    """Those in its chain that --cacert makes unnecessary, which the member cannot know."""
    hashed: rpc.HashKVResponse | None = None
    """Checksum at a revision that all members have."""
    unread: Mapping[str, str] = field(default_factory=dict)
    """The facts that could not be read although the member responds, each with the error."""

    @property
    def id(self) -> int:
        """The member's id, or 0."""
        if self.member is not None:
            return self.member.ID
        return self.status.header.member_id if self.status is not None else 0

    @property
    def is_learner(self) -> bool:
        """Whether it has no vote."""
        return self.member.isLearner if self.member is not None else self.status is not None and self.status.isLearner

    @property
    def never_started(self) -> bool:
        """Whether it was added and has not started yet."""
        return self.status is None and self.member is not None and not self.member.clientURLs

    @property
    def leads(self) -> bool:
        """Whether it considers itself the leader."""
        return self.status is not None and self.status.leader == self.status.header.member_id != 0


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterFacts:
    """All members at about the same time."""

    members: Sequence[MemberFacts]
    dead_endpoints: Sequence[MemberFacts] = ()
    """Given endpoints that do not respond, and that no finding about a member names."""
    alarms: Sequence[rpc.AlarmMember] = ()
    unread: Mapping[str, str] = field(default_factory=dict)
    """The facts about the cluster that could not be read although members respond, each with the error."""
    now_s: float = 0.0
    """Local time in seconds since 1970."""

    @property
    def responding(self) -> list[MemberFacts]:
        """Members that returned their status."""
        return [member for member in self.members if member.status is not None]

    @property
    def voters(self) -> list[MemberFacts]:
        """Members that count in the quorum. etcd counts a new member from the start, raftkv once it has caught up."""
        votes = [member.metrics.value("raftkv_is_voter", default=-1.0) for member in self.members if member.metrics is not None]
        is_raftkv = any(vote >= 0 for vote in votes)
        return [
            member
            for member in self.members
            if member.member is not None
            and not member.is_learner
            and (member.metrics is None or member.metrics.value("raftkv_is_voter", default=1.0))
            and not (is_raftkv and member.never_started)
        ]

    @property
    def leader(self) -> MemberFacts | None:
        """The leader of the latest term."""
        leaders = [member for member in self.responding if member.leads]
        return max(leaders, key=lambda member: member.status.raftTerm if member.status else 0, default=None)

    def name_of(self, member_id: int) -> str:
        """Returns the name of a member, or its id."""
        return next((member.name for member in self.members if member.id == member_id), f"{member_id:x}")
