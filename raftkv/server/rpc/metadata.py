"""gRPC metadata of requests as typed values.

hasleader                   "true": reject the request if there is no leader (set by etcd's clients)
raftkv-request-id           <client id, hex>-<sequence>: a write with the same id is applied once
raftkv-acknowledged         for an update with a request id: its client retries no write up to this sequence
raftkv-max-staleness-ms     a range may be read from local state of at most this age
raftkv-disconnect-grace-ms  for LeaseKeepAlive: when the client's connection closes, the stream's leases end after this time
raftkv-snapshot-format      "raftkv": send a snapshot in raftkv's own format; without it, in etcd's
"""

from collections.abc import Mapping

from raftkv.errors import InvalidArgumentError, InvalidRequestIdError, InvalidStalenessError
from raftkv.pb.command import RequestId

HAS_LEADER = "hasleader"
REQUEST_ID = "raftkv-request-id"
ACKNOWLEDGED = "raftkv-acknowledged"
MAX_STALENESS = "raftkv-max-staleness-ms"
DISCONNECT_GRACE = "raftkv-disconnect-grace-ms"
MAX_DISCONNECT_GRACE_MS = 2**32 - 1
SNAPSHOT_FORMAT = "raftkv-snapshot-format"
OUR_CLIENT = "raftkv-python"
"""The user agent of raftkv's own client."""
MAX_CLIENT_ID_BYTES = 64
MAX_SEQUENCE = 2**63 - 1

Metadata = Mapping[str, str | bytes]


def needs_leader(metadata: Metadata) -> bool:
    """Returns whether to reject the request if there is no leader."""
    return metadata.get(HAS_LEADER) == "true"


def request_id(metadata: Metadata) -> RequestId | None:
    """Returns the request id, or None without one.

    Raises:
        InvalidRequestIdError: the value is malformed.
    """
    text = metadata.get(REQUEST_ID)
    if text is None:
        return None
    client, dash, sequence = str(text).rpartition("-")
    try:
        identifier, number = bytes.fromhex(client), int(sequence)
    except ValueError:
        identifier, number = b"", 0
    if not dash or not 1 <= len(identifier) <= MAX_CLIENT_ID_BYTES or not 1 <= number <= MAX_SEQUENCE:
        raise InvalidRequestIdError
    return RequestId(client=identifier, sequence=number)


def acknowledging_request_id(metadata: Metadata) -> RequestId | None:
    """As `request_id`, with the sequence that the client acknowledges, which must be an earlier one."""
    identifier = request_id(metadata)
    text = str(metadata.get(ACKNOWLEDGED, "0"))
    if identifier is not None:
        if not text.isascii() or not text.isdigit() or len(text) > 19 or int(text) >= identifier.sequence:
            raise InvalidArgumentError(f"raftkv: {ACKNOWLEDGED} must be a number below the sequence of the request id")
        identifier.acknowledged = int(text)
    return identifier


def max_staleness_s(metadata: Metadata) -> float | None:
    """Returns the allowed staleness in seconds, or None without one.

    Raises:
        InvalidStalenessError: the value is malformed.
    """
    text = metadata.get(MAX_STALENESS)
    if text is None:
        return None
    if not str(text).isascii() or not str(text).isdigit():
        raise InvalidStalenessError
    return int(text) / 1000.0


def disconnect_grace_ms(metadata: Metadata) -> int | None:
    """Returns how long leases live after the connection of their keepalive stream has closed, or None for their TTL.

    Raises:
        InvalidArgumentError: the value is not a number of milliseconds.
    """
    text = metadata.get(DISCONNECT_GRACE)
    if text is None:
        return None
    if not str(text).isascii() or not str(text).isdigit() or len(text) > 10 or int(text) > MAX_DISCONNECT_GRACE_MS:
        raise InvalidArgumentError(f"raftkv: invalid {DISCONNECT_GRACE}")
    return int(text)


def snapshot_format(metadata: Metadata) -> str:
    """Returns "raftkv" or "etcd". Early clients of raftkv request no format and can read only its own."""
    ours = str(metadata.get("user-agent", "")).startswith(OUR_CLIENT)
    return str(metadata.get(SNAPSHOT_FORMAT, "raftkv" if ours else "etcd"))
