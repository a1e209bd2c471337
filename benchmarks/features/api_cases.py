"""The cases of gRPC and of the gateway. They run on raftkv and on etcd."""

from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from typing import Any

from benchmarks.features.connections import Connection, Gateway, Grpc
from benchmarks.features.trial import DATA, TTL_S, Case, Trial, expect, values_of
from raftkv.pb import election, lock, rpc
from raftkv.recipes.requests import created_at, one, prefix_end, put, txn, under


def _get(trial: Trial, api: Connection) -> None:
    values = trial.written(trial.repeats, trial.size)
    with trial.timed(len(values)):
        found = [api.ask(one(key)).kvs[0] for key in values]
    expect(values_of(found), values)


def _list(trial: Trial, api: Connection) -> None:
    with trial.timed():
        response = api.ask(under(DATA))
    expect(values_of(response.kvs), trial.store.data)


def _count(trial: Trial, api: Connection) -> None:
    request = rpc.RangeRequest(key=DATA, range_end=prefix_end(DATA), count_only=True)
    with trial.timed(trial.repeats):
        counts = {api.ask(request).count for _ in range(trial.repeats)}
    expect(counts, {trial.size})


def _catch_up(trial: Trial, api: Connection) -> None:
    with trial.timed(), api.stream(_watch_request(DATA, trial.store.first_revision)) as responses:
        events = _events(responses, trial.size)
    expect(values_of(event.kv for event in events), trial.store.data)


def _checksum(trial: Trial, api: Connection) -> None:
    with trial.timed():
        found = api.ask(rpc.HashKVRequest()).hash
    expect(found, trial.store.ask(rpc.HashKVRequest()).hash)


def _snapshot(trial: Trial, api: Connection) -> None:
    with trial.timed(), api.stream(rpc.SnapshotRequest()) as responses:
        size = sum(len(response.blob) for response in responses)
    trial.store.expect_snapshot(size)


def _members(trial: Trial, api: Connection) -> None:
    with trial.timed(trial.repeats):
        names = {api.ask(rpc.MemberListRequest(linearizable=True)).members[0].name for _ in range(trial.repeats)}
    expect(names, {trial.store.cluster.nodes[0].name})


def _status(trial: Trial, api: Connection) -> None:
    with trial.timed(trial.repeats):
        revisions = {api.ask(rpc.StatusRequest()).header.revision for _ in range(trial.repeats)}
    expect(revisions, {trial.store.revision()})


def _compaction(trial: Trial, api: Connection) -> None:
    with trial.store.old_versions() as revision, trial.timed():
        api.ask(rpc.CompactionRequest(revision=revision, physical=True))


def _defragment(trial: Trial, api: Connection) -> None:
    with trial.store.fragmented(), trial.timed():
        api.ask(rpc.DefragmentRequest())


def _put(trial: Trial, api: Connection) -> None:
    values = trial.values(trial.repeats, trial.size)
    with trial.timed(len(values)):
        for key, value in values.items():
            api.ask(rpc.PutRequest(key=key, value=value))
    expect(trial.store.read(trial.prefix), values)


def _txn(trial: Trial, api: Connection) -> None:
    transactions = trial.transactions()
    with trial.timed(len(transactions)):
        for values in transactions:
            api.ask(txn([created_at(min(values), 0)], [put(key, value) for key, value in values.items()]))
    expect(trial.store.read(trial.prefix), {key: values[key] for values in transactions for key in values})


def _watch(trial: Trial, api: Connection) -> None:
    values, events = trial.values(trial.repeats, trial.size), []
    with api.stream(_watch_request(trial.prefix)) as responses:
        expect(next(responses).created, True)
        with trial.timed(len(values)):
            for key, value in values.items():
                api.ask(rpc.PutRequest(key=key, value=value))
                events += _events(responses, 1)
    expect(values_of(event.kv for event in events), values)


def _delete(trial: Trial, api: Connection) -> None:
    trial.written(trial.size)
    with trial.timed():
        deleted = api.ask(rpc.DeleteRangeRequest(key=trial.prefix, range_end=prefix_end(trial.prefix))).deleted
    expect((deleted, trial.store.read(trial.prefix)), (trial.size, {}))


def _grant(trial: Trial, api: Connection) -> None:
    with trial.timed(trial.repeats):
        leases = {api.ask(rpc.LeaseGrantRequest(TTL=TTL_S)).ID for _ in range(trial.repeats)}
    expect([trial.store.granted_ttl(lease) for lease in leases], [TTL_S] * trial.repeats)


def _renew(trial: Trial, api: Connection) -> None:
    lease, ttls = trial.store.lease(trial.values(trial.size)), set()
    with trial.timed(trial.repeats):
        for _ in range(trial.repeats):
            with api.stream(rpc.LeaseKeepAliveRequest(ID=lease)) as responses:
                ttls.add(next(responses).TTL)
    expect(ttls, {TTL_S})


def _revoke(trial: Trial, api: Connection) -> None:
    lease = trial.store.lease(trial.values(trial.size))
    with trial.timed():
        api.ask(rpc.LeaseRevokeRequest(ID=lease))
    expect(trial.store.read(trial.prefix), {})


def _lock(trial: Trial, api: Connection) -> None:
    request, revisions = lock.LockRequest(name=trial.name.encode(), lease=trial.store.lease()), set()
    with trial.timed(trial.repeats):
        for _ in range(trial.repeats):
            key = api.ask(request).key
            revisions.add(api.ask(lock.UnlockRequest(key=key)).header.revision)
    expect((len(revisions), trial.store.read(trial.prefix)), (trial.repeats, {}))


def _election(trial: Trial, api: Connection) -> None:
    name, lease, proposals, seen = trial.name.encode(), trial.store.lease(), [*trial.values(trial.repeats).values()], []
    with trial.timed(trial.repeats):
        for value in proposals:
            won = api.ask(election.CampaignRequest(name=name, lease=lease, value=value)).leader
            seen.append(api.ask(election.LeaderRequest(name=name)).kv.value)
            api.ask(election.ResignRequest(leader=election.LeaderKey(name=name, key=won.key, rev=won.rev, lease=lease)))
    expect((seen, trial.store.read(trial.prefix)), (proposals, {}))


def _user(trial: Trial, api: Connection) -> None:
    with trial.timed():
        api.ask(rpc.AuthRoleAddRequest(name=trial.name))
        api.ask(rpc.AuthUserAddRequest(name=trial.name, password=trial.name))
        api.ask(rpc.AuthUserGrantRoleRequest(user=trial.name, role=trial.name))
    expect(trial.store.roles(trial.name), [trial.name])


def _watch_request(prefix: bytes, revision: int = 0) -> rpc.WatchRequest:
    return rpc.WatchRequest(
        create_request=rpc.WatchCreateRequest(key=prefix, range_end=prefix_end(prefix), start_revision=revision)
    )


def _events(responses: Iterator[Any], count: int) -> list[Any]:
    events: list[Any] = []
    while len(events) < count and not (response := next(responses)).canceled:
        events += response.events
    return events


def _run(connect: Callable[[str], Connection], case: Callable[[Trial, Connection], None], trial: Trial) -> None:
    with closing(connect(trial.endpoint)) as api:
        api.ask(one(DATA))  # connects
        case(trial, api)


_CASES = {
    "list": _list,
    "count": _count,
    "catch-up": _catch_up,
    "checksum": _checksum,
    "snapshot-save": _snapshot,
    "member-list": _members,
    "status": _status,
    "compaction": _compaction,
    "defragment": _defragment,
    "get": _get,
    "put": _put,
    "txn": _txn,
    "watch": _watch,
    "delete": _delete,
    "lease-grant": _grant,
    "lease-renew": _renew,
    "lease-revoke": _revoke,
    "lock": _lock,
    "election": _election,
    "user": _user,
}
GRPC: dict[str, Case] = {feature: partial(_run, Grpc, case) for feature, case in _CASES.items()}
GATEWAY: dict[str, Case] = {feature: partial(_run, Gateway, case) for feature, case in _CASES.items()}
