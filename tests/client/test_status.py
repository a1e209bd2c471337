import pytest

from raftkv.client.transport.channel import CallResult, error_of
from raftkv.errors import (
    Code,
    CompactedError,
    InvalidArgumentError,
    LeaderChangedError,
    RequestError,
    UnavailableError,
)


def error(code: int, text: str) -> RequestError:
    return error_of(CallResult(code, text, b"", ()))


def test_known_text_is_converted_to_its_class() -> None:
    assert type(error(11, "etcdserver: mvcc: required revision has been compacted")) is CompactedError
    assert type(error(14, "etcdserver: leader changed")) is LeaderChangedError


@pytest.mark.parametrize(
    ("code", "kind"),
    [(14, UnavailableError), (3, InvalidArgumentError), (9, RequestError), (2, RequestError), (99, RequestError)],
)
def test_unknown_text_is_converted_by_its_code(code: int, kind: type[RequestError]) -> None:
    failure = error(code, "something new")
    assert type(failure) is kind
    assert str(failure) == "something new"
    assert failure.code == (code if code < 17 else Code.UNKNOWN)


def test_code_of_the_response_overrides_that_of_the_class() -> None:
    """etcd 3.5 and 3.6 do not agree on the code of every text."""
    assert error(2, "etcdserver: too many requests").code is Code.UNKNOWN


def test_status_without_text_has_a_readable_error() -> None:
    assert str(error(13, "")) == "the server returned INTERNAL without a text"
