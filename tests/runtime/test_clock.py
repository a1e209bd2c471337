from raftkv._runtime.clock import TokenBucket


def test_token_bucket_allows_a_burst_and_then_its_rate() -> None:
    bucket = TokenBucket(burst=3, per_second=2, now=0.0)
    assert [bucket.take(0.0) for _ in range(4)] == [True, True, True, False]
    assert [bucket.take(0.5) for _ in range(2)] == [True, False]
    assert [bucket.take(1000.0) for _ in range(4)] == [True, True, True, False]


def test_token_bucket_of_burst_zero_allows_nothing() -> None:
    bucket = TokenBucket(burst=0, per_second=0, now=0.0)
    assert not bucket.has_token(1000.0)
    assert not bucket.take(1000.0)
