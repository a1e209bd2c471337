import random

import pytest

from raftkv.client.transport.channel import UnaryCall
from raftkv.client.transport.method import Repeat
from raftkv.client.transport.retry import MAX_BACKOFF_S, FailedAttempts, RetryDecision, backoff, retry_decision
from raftkv.errors import (
    AnswerNotKeptError,
    Code,
    CompactedError,
    ConnectError,
    ConnectionBrokenError,
    DeadlineExceededError,
    DuplicateKeyError,
    KeyNotFoundError,
    LeaderChangedError,
    LearnerError,
    LearnerNotReadyError,
    LeaseExistsError,
    LeaseNotFoundError,
    NoLeaderError,
    NoSpaceError,
    OutcomeUnknownError,
    RaftKVError,
    RequestIdExpiredError,
    RequestTimeoutError,
    RoundOverError,
    StoppedError,
    TooManyRequestsError,
    UnavailableError,
    UnhealthyClusterError,
    WriteTimeoutError,
)

UNSENT = ConnectionBrokenError("a:1", "connection refused", sent=False)
SENT = ConnectionBrokenError("a:1", "connection reset", sent=True)
WRITES = [Repeat.BY_ID, Repeat.NEVER]


@pytest.mark.parametrize("repeat", list(Repeat))
@pytest.mark.parametrize("failure", [UNSENT, NoLeaderError(), LearnerError(), TooManyRequestsError()])
def test_requests_that_the_server_has_not_begun_are_retried(failure: RaftKVError, repeat: Repeat) -> None:
    assert retry_decision(failure, repeat) is RetryDecision.RETRY


@pytest.mark.parametrize(
    "failure",
    [SENT, RequestTimeoutError(), StoppedError(), LeaderChangedError(), UnavailableError("proxy"), DeadlineExceededError()],
)
def test_after_an_unknown_outcome_reads_are_retried_and_writes_are_in_doubt(failure: RaftKVError) -> None:
    assert retry_decision(failure, Repeat.ALWAYS) is RetryDecision.RETRY
    assert [retry_decision(failure, repeat) for repeat in WRITES] == [RetryDecision.IN_DOUBT, RetryDecision.IN_DOUBT]


@pytest.mark.parametrize("repeat", list(Repeat))
@pytest.mark.parametrize("failure", [CompactedError(), NoSpaceError(), KeyNotFoundError(), RequestIdExpiredError()])
def test_rejection_is_final(failure: RaftKVError, repeat: Repeat) -> None:
    assert retry_decision(failure, repeat) is RetryDecision.FINAL


@pytest.mark.parametrize("failure", [UnhealthyClusterError(), LearnerNotReadyError()])
def test_a_rejected_membership_change_is_not_in_doubt(failure: RaftKVError) -> None:
    assert retry_decision(failure, Repeat.NEVER) is RetryDecision.FINAL


def test_rejection_of_the_first_attempt_is_the_error() -> None:
    refusal = NoSpaceError()
    assert FailedAttempts(Repeat.BY_ID, 5.0).rejected(refusal) is refusal


@pytest.mark.parametrize("refusal", [NoSpaceError(), RequestIdExpiredError(), KeyNotFoundError()])
def test_rejection_of_a_retry_leaves_the_outcome_unknown(refusal: RaftKVError) -> None:
    failures = FailedAttempts(Repeat.BY_ID, 5.0)
    failures.add(SENT, in_doubt=True)
    error = failures.rejected(refusal)
    assert isinstance(error, OutcomeUnknownError)
    assert str(refusal) in str(error)


@pytest.mark.parametrize(
    "refusal", [DuplicateKeyError(), AnswerNotKeptError(), RoundOverError(), LeaseExistsError(), LeaseNotFoundError()]
)
def test_rejection_that_also_covers_the_first_attempt_settles_the_outcome(refusal: RaftKVError) -> None:
    failures = FailedAttempts(Repeat.BY_ID, 5.0)
    failures.add(SENT, in_doubt=True)
    assert failures.rejected(refusal) is refusal


def test_unknown_outcome_names_its_cause_and_is_not_retryable() -> None:
    failures = FailedAttempts(Repeat.BY_ID, 5.0)
    failures.add(RequestTimeoutError(), in_doubt=True)
    error = failures.outcome_unknown()
    assert str(error) == "raftkv: the outcome of the write is unknown: etcdserver: request timed out"
    assert error.code is Code.UNAVAILABLE
    assert not error.retryable


def test_deadline_that_the_server_reports_is_a_write_timeout() -> None:
    failures = FailedAttempts(Repeat.BY_ID, 5.0)
    failures.add(DeadlineExceededError(), in_doubt=True)
    assert isinstance(failures.outcome_unknown(), WriteTimeoutError)


def attempt(*, connected: bool, sent: bool) -> UnaryCall:
    call = UnaryCall("/p", b"")
    call.connected, call.sent = connected, sent
    return call


def test_deadline_during_a_write_leaves_its_outcome_unknown() -> None:
    error = FailedAttempts(Repeat.BY_ID, 5.0).timed_out(attempt(connected=True, sent=True), "a:1")
    assert isinstance(error, WriteTimeoutError)
    assert isinstance(error, DeadlineExceededError)
    assert isinstance(error, OutcomeUnknownError)
    assert "no response from a:1 within 5 s" in str(error)


def test_deadline_of_a_read_or_an_unsent_write_has_a_known_outcome() -> None:
    read = FailedAttempts(Repeat.ALWAYS, 5.0).timed_out(attempt(connected=True, sent=True), "a:1")
    unsent = FailedAttempts(Repeat.BY_ID, 5.0).timed_out(attempt(connected=True, sent=False), "a:1")
    waiting = FailedAttempts(Repeat.BY_ID, 5.0).timed_out(None, "None")
    queued = FailedAttempts(Repeat.BY_ID, 5.0).timed_out(None, "None", queued=True)
    assert (
        str(queued) == f"{waiting}, because this client sends 128 writes at a time: begin fewer at once, or raise the timeout"
    )
    assert [type(error) for error in (read, unsent, waiting)] == [DeadlineExceededError] * 3


def test_deadline_without_a_connection_names_each_endpoint_and_why() -> None:
    failures = FailedAttempts(Repeat.ALWAYS, 5.0)
    failures.add(UNSENT, in_doubt=False)
    error = failures.timed_out(attempt(connected=False, sent=False), "b:2")
    assert isinstance(error, ConnectError)
    assert error.reasons == {"a:1": "connection refused", "b:2": "no connection within 5 s"}


def test_deadline_after_an_error_response_names_that_error() -> None:
    failures = FailedAttempts(Repeat.ALWAYS, 5.0)
    failures.add(UNSENT, in_doubt=False)
    failures.add(NoLeaderError(), in_doubt=False)
    error = failures.timed_out(None, "a:1")
    assert type(error) is DeadlineExceededError
    assert "after 2 failed attempts, the last: etcdserver: no leader" in str(error)


def test_endpoints_count_as_unreachable_only_while_none_has_responded() -> None:
    failures = FailedAttempts(Repeat.ALWAYS, 5.0)
    failures.add(UNSENT, in_doubt=False)
    assert failures.unreachable(2) is None
    failures.add(NoLeaderError(), in_doubt=False)
    failures.add(ConnectionBrokenError("b:2", "connection refused", sent=False), in_doubt=False)
    assert failures.unreachable(2) is None
    failures.add(UNSENT, in_doubt=False)
    error = failures.unreachable(2)
    assert isinstance(error, ConnectError)
    assert set(error.reasons) == {"a:1", "b:2"}


def test_backoff_doubles_up_to_a_bound_with_full_jitter() -> None:
    rng = random.Random(1)
    for failures in range(50):
        bound = min(MAX_BACKOFF_S, 0.05 * 2.0**failures)
        pauses = [backoff(failures, rng) for _ in range(100)]
        assert 0 <= min(pauses) < bound / 4
        assert bound * 3 / 4 < max(pauses) <= bound


def test_write_in_doubt_stays_in_doubt_if_all_endpoints_become_unreachable() -> None:
    failures = FailedAttempts(Repeat.BY_ID, 5.0)
    failures.add(ConnectionBrokenError("a:1", "reset", sent=True), in_doubt=True)
    failures.add(ConnectionBrokenError("a:1", "refused", sent=False), in_doubt=False)
    assert isinstance(failures.unreachable(1), OutcomeUnknownError)
