"""Queries every member over gRPC and HTTP, and reads its certificate.

    endpoints of the command line -> member list -> each member, at the endpoint given for it or else at its client URLs

If a given endpoint may be a proxy, the member's own client URL is preferred, provided that the member responds there.

The timeouts of the command line limit how long a missing member delays the result. If a member responds but some of its facts cannot
be read, `unread` has the reasons, so that unchecked parts do not count as healthy.
"""

import asyncio
import socket
import ssl
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from email.utils import parsedate_to_datetime
from pathlib import Path

from raftkv._cluster.health_rules import Finding, check_issuer, check_own_certificate
from raftkv._runtime.clock import unix_time
from raftkv.client.transport.endpoint import parse_endpoint
from raftkv.errors import NotAllowedError, RaftKVError
from raftkv.pb import rpc
from raftkv_cli.cli_context import CliContext
from raftkv_cli.http_get import http_get, http_url
from raftkv_cli.inspection.facts import EXPIRED_CHAIN, ClusterFacts, MemberFacts
from raftkv_cli.inspection.scrape import Scrape

METRICS_TIMEOUT_S = 5.0


async def inspect_cluster(cli: CliContext, *, hashes: bool = True) -> ClusterFacts:
    """Gathers all facts. `hashes`: also compute checksums of the data, which causes some load on the members."""
    # at the same time, because without a quorum each of them may take until its timeout
    given, (members, unread), (alarms, silent) = await asyncio.gather(
        _query_each(cli, dict.fromkeys(cli.settings.endpoint_list())), _members(cli), _alarms(cli)
    )
    cluster_id = await _main_cluster(cli, given)
    given = [_within(cluster_id, facts) for facts in given]
    if any(facts.other_cluster for facts in given):  # members and alarms may have come from the other cluster
        own = [facts.endpoint for facts in given if facts.status is not None]
        (members, unread), (alarms, silent) = await asyncio.gather(_members(cli, *own), _alarms(cli, *own))
    by_id = {facts.id: facts for facts in given if facts.status is not None}
    known = [replace(by_id[member.ID], member=member, name=_name(member)) for member in members if member.ID in by_id]
    missing = [member for member in members if member.ID not in by_id]
    shared = [
        facts.member for facts in known if facts.member is not None and _may_be_shared(facts, others_missing=bool(missing))
    ]
    elsewhere = {url: member for member in (*shared, *missing) for url in list(member.clientURLs)[:1]}
    direct = [_within(cluster_id, facts) for facts in await _query_each(cli, elsewhere)]
    reached = {
        facts.status.header.member_id: facts for facts in direct if facts.status and facts.status.header.member_id == facts.id
    }
    found = [reached.get(facts.id, facts) for facts in known] + [facts for facts in direct if facts.id not in by_id]
    reported = {0, *(facts.other_cluster for facts in found)}
    found += [facts for facts in given if facts.other_cluster not in reported]
    found += [_unstarted_member(member) for member in missing if not member.clientURLs]
    if not members:
        found = list(given)
    found.sort(key=lambda facts: (facts.name, facts.endpoint))
    if hashes:
        found = await _with_hashes(cli, found)
    answered = any(facts.status is not None for facts in found)
    named = {_address(facts.endpoint) for facts in found}
    dead = [
        facts for facts in given if facts.status is None and not facts.other_cluster and _address(facts.endpoint) not in named
    ]
    return ClusterFacts(
        members=found, dead_endpoints=dead, alarms=alarms, unread=unread | silent if answered else {}, now_s=unix_time()
    )


def _address(endpoint: str) -> str:
    return endpoint.rpartition("://")[2]


def _may_be_shared(facts: MemberFacts, *, others_missing: bool) -> bool:
    """Whether the given endpoint may be a proxy, or a name of several members, where each request can reach another member."""
    assert facts.member is not None
    advertised = {url.partition("://")[2] for url in facts.member.clientURLs}
    return facts.endpoint.rpartition("://")[2] not in advertised and (others_missing or bool(facts.unread))


async def _main_cluster(cli: CliContext, given: Sequence[MemberFacts]) -> int:
    """Returns the id of the cluster to inspect: of several, the one with the most members; 0: no endpoint responds."""
    endpoints = {facts.status.header.cluster_id: facts.endpoint for facts in given if facts.status is not None}
    if len(endpoints) < 2:
        return next(iter(endpoints), 0)
    sizes = {cluster_id: len((await _members(cli, endpoint))[0]) for cluster_id, endpoint in endpoints.items()}
    return max(sizes, key=sizes.__getitem__)


def _within(cluster_id: int, facts: MemberFacts) -> MemberFacts:
    """Drops the facts of an endpoint of another cluster, so that it counts neither in the quorum nor as a leader."""
    if facts.status is None or cluster_id in {0, other := facts.status.header.cluster_id}:
        return facts
    error = f"{facts.endpoint} belongs to cluster {other:x}, not to {cluster_id:x}"
    return MemberFacts(name=facts.name, endpoint=facts.endpoint, member=facts.member, error=error, other_cluster=other)


def _name(member: rpc.Member) -> str:
    return member.name or f"{member.ID:x}"


def _unstarted_member(member: rpc.Member) -> MemberFacts:
    return MemberFacts(name=_name(member), member=member, error="it has not started: its client URLs are unknown")


async def _members(cli: CliContext, *endpoints: str) -> tuple[Sequence[rpc.Member], dict[str, str]]:
    """Returns the members as one endpoint knows them, because that needs no quorum, and the errors."""
    try:
        async with cli.client(*endpoints) as client:
            return (await client.members(linearizable=False)).members, {}
    except RaftKVError as error:
        return (), {"the list of members": str(error)}


async def _alarms(cli: CliContext, *endpoints: str) -> tuple[Sequence[rpc.AlarmMember], dict[str, str]]:
    """Returns the alarms, and the errors."""
    try:
        async with cli.client(*endpoints) as client:
            return (await client.alarms()).alarms, {}
    except RaftKVError as error:
        return (), {"the alarms": str(error)}


async def _query_each(cli: CliContext, endpoints: Mapping[str, rpc.Member | None]) -> list[MemberFacts]:
    async with asyncio.TaskGroup() as tasks:
        queries = [tasks.create_task(_query_member(cli, endpoint, member)) for endpoint, member in endpoints.items()]
    return [task.result() for task in queries]


async def _query_member(cli: CliContext, endpoint: str, member: rpc.Member | None) -> MemberFacts:
    name = _name(member) if member is not None else endpoint
    facts = MemberFacts(name=name, endpoint=endpoint, member=member)
    try:
        async with cli.client(endpoint) as client:
            facts = replace(facts, status=await client.status(endpoint))
    except RaftKVError as error:
        facts = replace(facts, error=str(error), denied=isinstance(error, NotAllowedError))
        if EXPIRED_CHAIN in facts.error:
            return await asyncio.to_thread(_with_certificate, cli, facts)
        return facts
    facts = await asyncio.to_thread(_with_metrics, cli, facts)
    if http_url(cli, endpoint).startswith("https:"):
        facts = await asyncio.to_thread(_with_certificate, cli, facts)
    return facts


async def _with_hashes(cli: CliContext, members: list[MemberFacts]) -> list[MemberFacts]:
    """Adds checksums at the newest revision that all members have."""
    revisions = [facts.status.header.revision for facts in members if facts.status is not None]
    if len(revisions) < 2:
        return members
    revision = min(revisions)

    async def hashed(facts: MemberFacts) -> MemberFacts:
        if facts.status is None or not _serves_hashes(facts):
            return facts
        try:
            async with cli.client(facts.endpoint) as client:
                await client.status(facts.endpoint)  # connects and authenticates within the usual timeout
                response = await client.hash_kv(facts.endpoint, revision=revision, timeout=cli.settings.work_timeout)
            if response.header.member_id != facts.id:
                return _without(facts, "the checksum of its data", _another_member(facts))
            return replace(facts, hashed=response)
        except RaftKVError as error:
            return _without(facts, "the checksum of its data", error)

    async with asyncio.TaskGroup() as tasks:
        queries = [tasks.create_task(hashed(facts)) for facts in members]
    return [task.result() for task in queries]


def _serves_hashes(facts: MemberFacts) -> bool:
    """Learners of etcd reject the call."""
    return not facts.is_learner or (facts.metrics is not None and bool(facts.metrics.label("raftkv_version", "version")))


def _without(facts: MemberFacts, what: str, error: Exception) -> MemberFacts:
    return replace(facts, unread={**facts.unread, what: str(error) or type(error).__name__})


def _another_member(facts: MemberFacts) -> OSError:
    return OSError(f"{facts.endpoint} leads to several members; name each member in --endpoints")


def _with_metrics(cli: CliContext, facts: MemberFacts) -> MemberFacts:
    """Adds the metrics, and the clock difference from the `Date` header."""
    began = unix_time()
    try:
        page = http_get(cli, facts.endpoint, "/metrics", timeout=min(cli.settings.command_timeout, METRICS_TIMEOUT_S))
    except OSError as error:
        return _without(facts, "its metrics", error)
    metrics = Scrape.parse(page.text)
    if not metrics.samples:
        return _without(facts, "its metrics", OSError(f"{facts.endpoint}/metrics is another page"))
    assert facts.status is not None
    if metrics.label("etcd_server_id", "server_id") not in {"", f"{facts.status.header.member_id:x}"}:
        return _without(facts, "its metrics", _another_member(facts))
    return replace(facts, metrics=metrics, clock_ahead_s=_clock_ahead(page.date, began, unix_time()))


def _clock_ahead(date: str | None, began: float, ended: float) -> float | None:
    """Returns the distance of the `Date` header from the interval of the request; zero if it can be within."""
    if date is None:
        return None
    theirs = parsedate_to_datetime(date).timestamp()
    if theirs > ended:
        return theirs - ended
    return min(0.0, theirs + 1.0 - began)


def _with_certificate(cli: CliContext, facts: MemberFacts) -> MemberFacts:
    """Adds the expiry of the certificate. The certificate is not verified, so that expired ones can be reported."""
    address = parse_endpoint(facts.endpoint, tls=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    try:
        if cli.settings.cert and cli.settings.key:
            context.load_cert_chain(cli.settings.cert, cli.settings.key)
        with (
            socket.create_connection((address.host, address.port), cli.settings.dial_timeout) as plain,
            context.wrap_socket(plain, server_hostname=address.host) as encrypted,
        ):
            shown = encrypted.getpeercert(binary_form=True)
            chain = encrypted.get_unverified_chain()
    except OSError as error:
        return _without(facts, "its certificate", error)
    assert shown is not None  # a TLS server always presents one
    from cryptography import x509

    from raftkv._cluster.tls.issuers import certificates_in, first_to_expire, unused

    presented = certificates_in("".join(map(ssl.DER_cert_to_PEM_cert, chain)).encode())
    trusted = certificates_in(_trusted(cli))
    facts = replace(facts, issuer=first_to_expire(presented, trusted), unused_issuers=unused(presented, trusted))
    return replace(facts, certificate_ends=x509.load_der_x509_certificate(shown).not_valid_after_utc.timestamp())


def inspect_own_certificate(cli: CliContext, now_s: float) -> Iterator[Finding]:
    """Checks --cert and its CAs, which needs no member."""
    file = cli.settings.cert
    if not file:
        return
    from raftkv._cluster.tls.issuers import certificates_in, first_to_expire

    presented = certificates_in(_read(file))
    if not presented:
        return
    ends = presented[0].not_valid_after_utc.timestamp()
    yield from check_own_certificate(file, left_s=ends - now_s, lifetime_s=ends - presented[0].not_valid_before_utc.timestamp())
    if issuer := first_to_expire(presented, certificates_in(_trusted(cli))):
        yield from check_issuer(file, "client", issuer.name, issuer.ends - now_s)


def _trusted(cli: CliContext) -> bytes:
    return _read(cli.settings.cacert) if cli.settings.cacert and not cli.settings.insecure_skip_tls_verify else b""


def _read(file: str) -> bytes:
    try:
        return Path(file).read_bytes()
    except OSError:  # the client reports it
        return b""
