"""No field of the .proto files is dropped by a codec. The fields come from the descriptors, so a new one is tested at once."""

from copy import deepcopy
from random import Random

import pytest

from raftkv.pb import raft as pb
from raftkv.pb import rpc
from raftkv.pb.command import Command
from raftkv.server.encoding import txn
from raftkv.server.encoding.command import parse_head, plain_put_after, plain_txn_after
from raftkv.server.encoding.events import event_field
from raftkv.server.encoding.frames import decode_plain, encode_plain
from raftkv.server.encoding.kv import is_plain_get, plain_version
from raftkv.server.peer.codec import MalformedFrameError, decode_with_protobuf, encode_with_protobuf
from tests.campaigns import campaign
from tests.server.rpc.messages import message as random_message

HEAD = {"proposer": 1, "proposal": 2, "request_id": {"client": b"c", "sequence": 3}}
PUT, GET, DELETE = ({f"request_{name}": {"key": b"k"}} for name in ("put", "range", "delete_range"))
COMPARE = {"key": b"k", "version": 1}
IDS = {"source": 1, "target": 2, "term": 3}
PLAIN = [
    rpc.RangeRequest(key=b"k"),
    Command(**HEAD, put={"key": b"k"}),
    Command(**HEAD, txn={"success": [PUT]}),
    Command(**HEAD, txn={"compare": [COMPARE], "success": [PUT], "failure": [GET]}),
    Command(**HEAD, txn={"compare": [COMPARE], "success": [DELETE]}),
    pb.Frame(**IDS, append={"entries": {"first_index": 1, "terms": [1], "data": [b"d"]}}),
    *(
        pb.Frame(**IDS, **{name: {}})
        for name in ("append_reply", "heartbeat", "heartbeat_reply", "read_index", "read_index_reply", "propose")
    ),
]


def parts(message):
    """The message and all messages in it."""
    yield message
    for field, value in message.ListFields():
        if field.message_type is not None:
            for each in [value] if hasattr(value, "ListFields") else value:
                yield from parts(each)


def with_one_more_field(message, rng):
    """Copies of the message in which one field, at any depth, has a random value."""
    for place, part in enumerate(parts(message)):
        for field, value in random_message(part.DESCRIPTOR, rng, depth=2).ListFields():
            changed = deepcopy(message)
            list(parts(changed))[place].MergeFrom(type(part)(**{field.name: value}))
            yield changed


def operations(plain):
    if plain is None:
        return []
    if plain.kind == txn.PUT:
        return [{"request_put": {"key": plain.key, "value": plain.value, "lease": plain.lease}}]
    return [{"request_range" if plain.kind == txn.GET else "request_delete_range": {"key": plain.key}}]


def read_command(data):
    head = parse_head(data)
    plain = head and (plain_put_after(head, data) or plain_txn_after(head, data))
    if plain is None:
        return None
    request, *value = plain if isinstance(plain, tuple) else (plain,)
    if value:
        body = {"put": {"key": request, "value": value[0], "lease": value[1]}}
    elif isinstance(request, list):
        body = {"txn": {"success": [{"request_put": {"key": key, "value": value}} for key, value in request]}}
    else:
        number = {("version", "create_revision", "mod_revision")[request.target]: request.number}
        compare = rpc.Compare(key=request.key, target=request.target, result=request.result, **number)
        body = {"txn": {"compare": [compare], "success": operations(request.success), "failure": operations(request.failure)}}
    return Command(
        proposer=head.proposer,
        proposal=head.proposal,
        request_id={"client": head.client, "sequence": head.sequence},
        user=head.user,
        auth_revision=head.auth_revision,
        **body,
    )


def read_frame(data):
    """Also encodes what only protobuf decodes."""
    try:
        message = decode_with_protobuf(data)
    except MalformedFrameError:
        assert decode_plain(data) is None
        return None
    assert encode_plain(message) in {None, encode_with_protobuf(message)}
    plain = decode_plain(data)
    return plain and pb.Frame.FromString(encode_plain(plain))


def read(message):
    """What the codec makes of a message; None if it leaves it to protobuf."""
    data = message.SerializeToString()
    if isinstance(message, rpc.RangeRequest):
        return rpc.RangeRequest(key=message.key) if is_plain_get(data, message.key) else None
    return read_command(data) if isinstance(message, Command) else read_frame(data)


@pytest.mark.parametrize("plain", PLAIN, ids=range(len(PLAIN)))
def test_a_field_is_decoded_or_the_message_is_left_to_protobuf(plain):
    assert read(plain) == plain
    for seed in range(campaign(40, 1000)):
        for message in with_one_more_field(plain, Random(seed)):
            found = read(message)
            for part in parts(message):
                if isinstance(part, rpc.RangeRequest):
                    part.serializable = False  # decides when a read runs, not what it returns
            assert found is None or found == message


def test_stored_versions_and_events_have_every_field():
    stored = plain_version(b"k", b"v", 2, 3, 2, lease=4)
    (event,) = rpc.WatchResponse.FromString(event_field(b"k", 5, None, stored)).events
    for message in (event, event.prev_kv):
        assert [field.name for field, _ in message.ListFields()] == [field.name for field in message.DESCRIPTOR.fields]
