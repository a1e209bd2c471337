from random import Random
from typing import Any

import pytest

from raftkv.errors import AnswerNotKeptError, Code, PermissionDeniedError, RequestIdExpiredError
from raftkv.pb import rpc
from raftkv.pb.command import Command
from raftkv.server.raft.messages import Entry, EntryKind
from raftkv.server.state import ApplyResult
from raftkv.server.state.command import PUT, TXN, body
from raftkv.server.state.mvcc import finish
from raftkv.server.state.request_ids import MAX_RESPONSE_BYTES, WINDOW, RequestTable
from raftkv.server.storage.engine import Table
from tests.server.state.auth.making import AuthMachine, cluster_of_three_users
from tests.server.state.commands import Machine, command, put
from tests.server.state.mvcc.transactions import random_plain_txn

CLIENT = b"0123456789abcdef"


def put_as(machine: Machine, sequence: int, key: bytes = b"a", client: bytes = CLIENT, **options: Any) -> ApplyResult:
    return machine.apply(request_id=(client, sequence), **put(key, b"%d" % sequence, **options))


def table(machine: Machine) -> RequestTable:
    return machine.machine.requests


def rows(machine: Machine) -> list[tuple[bytes, int]]:
    """(client, sequence) of every row."""
    return [(row[:-8], int.from_bytes(row[-8:], "big")) for row, _ in machine.state.scan(Table.REQUESTS)]


@pytest.mark.parametrize("restart", [False, True])
def test_retry_is_answered_as_the_first_time_and_not_applied(*, restart: bool) -> None:
    machine = Machine()
    put_as(machine, 1)
    first = put_as(machine, 2, prev_kv=True)
    put_as(machine, 3)
    if restart:
        machine = machine.restarted()
    again = machine.apply(request_id=(CLIENT, 2), **put(b"a", b"2"))
    assert again.response == first.response
    assert again.events == ()
    assert machine.machine.store.revision == 4
    assert machine.machine.applied_index == 4


@pytest.mark.parametrize("restart", [False, True])
def test_an_acknowledgement_drops_only_the_responses_of_updates(*, restart: bool) -> None:
    machine = Machine()
    machine.apply(**put(b"a", bytes(MAX_RESPONSE_BYTES - 20)))
    first = put_as(machine, 1, prev_kv=True)
    assert table(machine).large_bytes > MAX_RESPONSE_BYTES
    if restart:
        machine = machine.restarted()
    table(machine).honor_acknowledgements()
    table(machine).acknowledge(CLIENT, 1)
    assert put_as(machine, 1, prev_kv=True).response == first.response


def test_rejection_is_recorded() -> None:
    machine = Machine()
    first = put_as(machine, 1, lease=9)
    again = put_as(machine.restarted(), 1)
    assert first.error is not None
    assert again.error is not None
    assert str(again.error) == str(first.error) == "etcdserver: requested lease not found"
    assert again.error.code == Code.NOT_FOUND


def test_every_kind_of_response_is_recorded() -> None:
    machine = Machine()
    bodies: list[dict[str, Any]] = [
        put(b"a"),
        {"txn": rpc.TxnRequest(success=[rpc.RequestOp(request_put=rpc.PutRequest(key=b"b"))])},
        {"delete_range": rpc.DeleteRangeRequest(key=b"a", prev_kv=True)},
        {"compact": rpc.CompactionRequest(revision=2)},
        {"alarm": rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, alarm=rpc.CORRUPT)},
    ]
    first = [machine.apply(request_id=(CLIENT, number), **body) for number, body in enumerate(bodies, start=1)]
    again = [machine.apply(request_id=(CLIENT, number), **body) for number, body in enumerate(bodies, start=1)]
    assert [outcome.response for outcome in again] == [outcome.build_response() for outcome in first]
    assert [type(outcome.response) for outcome in again] == [type(outcome.build_response()) for outcome in first]


@pytest.mark.parametrize("seed", range(4))
def test_plain_requests_leave_the_same_rows_as_general_ones(seed: int) -> None:
    dice = Random(seed)
    plain, general = Machine(), Machine()
    for machine in (plain, general):
        machine.apply(lease_grant=rpc.LeaseGrantRequest(ID=1, TTL=60))
    for index in range(2, 300):
        request_id = (dice.choice([CLIENT, b"another client"]), dice.randrange(max(1, index - 9), index + 3))
        request: dict[str, Any] = put(dice.choice([b"a", b"b"]), b"v" * dice.choice([0, 1, 5000]), lease=dice.randrange(3))
        if dice.random() < 0.6:
            request = {"txn": random_plain_txn(dice)}
        data = command(request_id=request_id, **request)
        outcome = plain.apply_data(data)
        entry = Entry(index, 3, EntryKind.NORMAL, data)
        expected = finish(general.machine._apply_command(entry, Command.FromString(data)))
        assert (outcome.build_response(), str(outcome.error)) == (expected.build_response(), str(expected.error))
        assert tuple(outcome.events or ()) == (tuple(expected.events) or ())
    assert plain.rows() == general.rows()
    assert plain.rows()[Table.REQUESTS]


def test_response_without_a_message_is_recorded() -> None:
    machine = Machine()
    member = rpc.Member(ID=1)
    for _ in range(2):
        outcome = machine.apply(request_id=(CLIENT, 1), set_member={"member": member})
        assert (outcome.response, outcome.error) == (None, None)


def test_large_response_is_not_recorded_but_the_write_is_not_repeated() -> None:
    machine = Machine()
    machine.apply(**put(b"a", b"x" * 5000))
    first = put_as(machine, 1, prev_kv=True)
    assert first.error is None
    again = put_as(machine, 1, prev_kv=True)
    assert isinstance(again.error, Exception)
    assert str(again.error) == AnswerNotKeptError.text
    assert machine.machine.store.revision == 3


def test_overtaken_sequence_is_applied_once() -> None:
    machine = Machine()
    for sequence in (5, 3, 4, 3, 4):
        put_as(machine, sequence)
    assert machine.machine.store.revision == 4
    assert rows(machine) == [(CLIENT, 3), (CLIENT, 4), (CLIENT, 5)]


@pytest.mark.parametrize("restart", [False, True])
def test_sequence_below_the_window_is_expired(*, restart: bool) -> None:
    machine = Machine()
    put_as(machine, 1)
    put_as(machine, 1000)
    if restart:
        machine = machine.restarted()
    for sequence in (1, 2, 1000 - WINDOW):
        assert isinstance(put_as(machine, sequence).error, RequestIdExpiredError)
    assert put_as(machine, 1000 - WINDOW + 1).error is None
    assert machine.machine.store.revision == 4


@pytest.mark.parametrize("step", [1, 2, 50, WINDOW - 1, WINDOW, WINDOW + 1, 1 << 50])
def test_rows_are_those_of_the_window(step: int) -> None:
    machine = Machine()
    last = 0
    for number in range(300 if step < 50 else 10):
        last = 1 + number * step
        put_as(machine, last)
    expected = [(CLIENT, sequence) for sequence in range(1, last + 1, step) if sequence > last - WINDOW]
    assert rows(machine) == expected
    again = machine.restarted()
    for _, sequence in expected:
        put_as(again, sequence)
    assert again.machine.store.revision == machine.machine.store.revision


@pytest.mark.interpreted
def test_each_write_adds_one_row_and_deletes_one(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = Machine()
    for sequence in range(1, 200):
        put_as(machine, sequence)
    calls = {"put": 0, "delete": 0, "get": 0}

    def counted(name: str) -> Any:
        original = getattr(machine.state, name)

        def call(of: Table, *arguments: Any) -> Any:
            calls[name] += of is Table.REQUESTS
            return original(of, *arguments)

        return call

    for name in calls:
        monkeypatch.setattr(machine.state, name, counted(name))
    put_as(machine, 200)
    assert calls == {"put": 1, "delete": 1, "get": 0}


@pytest.mark.parametrize("restart", [False, True])
def test_clients_that_wrote_last_are_remembered(monkeypatch: pytest.MonkeyPatch, *, restart: bool) -> None:
    machine = Machine()
    table(machine)._max_clients = 3
    for client in (b"a", b"b", b"c"):
        put_as(machine, 1, client=client)
    put_as(machine, 2, client=b"a")
    put_as(machine, 1, client=b"b")  # a retry is not a write
    if restart:
        machine = machine.restarted()
        table(machine)._max_clients = 3
    put_as(machine, 1, client=b"d")
    assert list(table(machine)._clients) == [b"c", b"a", b"d"]
    assert rows(machine) == [(b"a", 1), (b"a", 2), (b"c", 1), (b"d", 1)]
    put_as(machine, 1, client=b"e")
    assert list(table(machine)._clients) == [b"a", b"d", b"e"]


def test_client_that_wrote_last_an_old_sequence_is_remembered_after_a_restart() -> None:
    machine = Machine()
    put_as(machine, 5, client=b"a")
    put_as(machine, 1, client=b"b")
    put_as(machine, 3, client=b"a")
    assert list(table(machine.restarted())._clients) == list(table(machine)._clients) == [b"b", b"a"]


def test_clients_whose_ids_share_a_prefix_are_distinguished() -> None:
    machine = Machine()
    clients = [b"a", b"a\0\0\0\0\0\0\0\1", b"a\0"]
    for client in clients:
        for sequence in (1, 2):
            put_as(machine, sequence, client=client)
    again = machine.restarted()
    for client in clients:
        put_as(again, 2, client=client)
    assert again.machine.store.revision == machine.machine.store.revision
    assert len(table(again)) == 3


@pytest.mark.parametrize("restart", [False, True])
def test_recorded_response_is_only_for_the_same_user(*, restart: bool) -> None:
    machine = cluster_of_three_users()
    machine.must(machine.as_("rw"), **put(b"k", b"secret"))
    first = machine.do(machine.as_("rw"), request_id=(CLIENT, 1), **put(b"k", b"new", prev_kv=True))
    if restart:
        machine.write()
        machine = AuthMachine(machine.engine)
    other = machine.do(machine.as_("nobody"), request_id=(CLIENT, 1), **put(b"k"))
    assert isinstance(other.error, PermissionDeniedError)
    again = machine.do(machine.as_("rw"), request_id=(CLIENT, 1), **put(b"k", b"new", prev_kv=True))
    assert again.response == first.response
    assert again.events == ()


def test_row_with_a_user_can_be_read_by_earlier_versions() -> None:
    machine = cluster_of_three_users()
    first = machine.do(machine.as_("rw"), request_id=(CLIENT, 1), **put(b"k"))
    ((_, row),) = machine.state.scan(Table.REQUESTS)
    response = rpc.PutResponse.FromString(row[9:])
    assert response.header == first.build_response().header


def test_a_sequence_of_more_than_64_bits_does_not_stop_the_state_machine() -> None:
    """Only a broken member sends one, and what it gets into the log is applied at every start."""
    request_id = b"\x0a\x01c\x10" + b"\xff" * 9 + b"\x7f"
    head = b"\x08\x01\x10\x01\x1a" + bytes([len(request_id)]) + request_id
    for request in (
        body(PUT, rpc.PutRequest(key=b"k").SerializeToString()),
        body(TXN, random_plain_txn(Random(1)).SerializeToString()),
    ):
        machine = Machine()
        machine.apply_data(head + request)
        assert rows(machine) == [(b"c", (1 << 64) - 1)]


def test_a_retry_reads_only_what_its_user_may_read() -> None:
    machine = cluster_of_three_users()
    for key in (b"k", b"secret"):
        machine.must(machine.as_("root"), **put(key, bytes(5000)))

    def read(key: bytes) -> ApplyResult:
        return machine.do(machine.as_("rw"), (CLIENT, 1), txn={"success": [{"request_range": {"key": key}}]})

    assert read(b"k").response == read(b"k").response
    assert isinstance(read(b"secret").error, AnswerNotKeptError)
