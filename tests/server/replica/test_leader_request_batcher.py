from collections.abc import Callable, Sequence

import pytest
from google.protobuf.message import DecodeError

from raftkv.errors import LeaseNotFoundError, NoLeaderError, RequestError, TooManyRequestsError, UnavailableError
from raftkv.server.peer.rpc import PeerMethod
from raftkv.server.replica.leader_request_batcher import BatchSettings, LeaderRequestBatcher
from raftkv.server.reply import Reply

MAX_BATCH, MAX_WAITING = 3, 5


class Leader:
    """Is asked about bytes, and answers each of them doubled; nothing is known of 13."""

    def __init__(self) -> None:
        self.asked: list[tuple[bytes, Reply[bytes]]] = []
        self.moments: list[Callable[[], None]] = []
        batching: BatchSettings[int, int] = BatchSettings(
            kind=PeerMethod.RENEW_LEASES,
            pack=bytes,
            unpack=doubled,
            schedule=self.moments.append,
            max_batch=MAX_BATCH,
            max_waiting=MAX_WAITING,
        )
        self.asks = LeaderRequestBatcher(self.request, batching)

    def request(self, kind: int, body: bytes) -> Reply[bytes]:
        assert kind == PeerMethod.RENEW_LEASES
        self.asked.append((body, Reply()))
        return self.asked[-1][1]

    def pass_time(self) -> None:
        while self.moments:
            self.moments.pop()()

    def answer(self) -> None:
        for body, reply in self.asked:
            reply.set_result(body)


def doubled(body: bytes) -> Sequence[int | RequestError]:
    if body == b"bad":
        raise DecodeError
    return [LeaseNotFoundError() if item == 13 else 2 * item for item in body]


def test_what_comes_within_a_moment_is_one_question() -> None:
    leader = Leader()
    replies = [leader.asks.request(item) for item in (4, 2)]
    assert not leader.asked
    leader.pass_time()
    assert [body for body, _ in leader.asked] == [b"\4\2"]
    leader.answer()
    assert [reply.result() for reply in replies] == [8, 4]


def test_many_are_asked_about_in_questions_of_bounded_size() -> None:
    leader = Leader()
    replies = [leader.asks.request(item) for item in range(5)]
    leader.pass_time()
    assert [len(body) for body, _ in leader.asked] == [3, 2]
    leader.answer()
    assert [reply.result() for reply in replies] == [0, 2, 4, 6, 8]


def test_no_more_may_wait_than_is_allowed_until_some_are_answered() -> None:
    leader = Leader()
    for item in range(MAX_WAITING):
        leader.asks.request(item)
    with pytest.raises(TooManyRequestsError):
        leader.asks.request(9)
    leader.pass_time()
    leader.answer()
    leader.asks.request(9)


def test_refused_item_refuses_no_other() -> None:
    leader = Leader()
    refused, other = leader.asks.request(13), leader.asks.request(1)
    leader.pass_time()
    leader.answer()
    assert isinstance(refused.exception(), LeaseNotFoundError)
    assert other.result() == 2


def test_failed_question_fails_all_who_still_wait() -> None:
    leader = Leader()
    gone, waits = leader.asks.request(1), leader.asks.request(2)
    gone.cancel()
    leader.pass_time()
    leader.asked[0][1].set_exception(NoLeaderError())
    assert isinstance(waits.exception(), NoLeaderError)
    assert gone.cancelled()


@pytest.mark.parametrize("answer", [b"", b"\1\2\3", b"bad"])
def test_a_malformed_answer_fails_the_items_and_nothing_else(answer: bytes) -> None:
    leader = Leader()
    replies = [leader.asks.request(item) for item in (1, 2)]
    leader.pass_time()
    leader.asked[0][1].set_result(answer)
    assert all(isinstance(reply.exception(), UnavailableError) for reply in replies)
