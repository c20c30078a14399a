"""Only a sustained rate of INFO calls gets cached stats."""

from router.worker.polls.polls import TokenBucket


def test_a_burst_and_the_refill_rate_pass():
    bucket = TokenBucket(size=10, refill_ns=100)
    assert all(bucket.take(1, now) for now in range(0, 10_000, 100))
    assert [bucket.take(1, 10_000) for _ in range(12)] == [True] * 11 + [False]
    assert sum(bucket.take(2, now) for now in range(10_000, 20_000, 10)) == 50
