"""Tests the unmodified rate limiting package `limits` against a server with three shards.

Flask-Limiter and slowapi are built on it. Each of its strategies is a Lua script. The test also
calls `reset`, whose script deletes keys that are not declared in KEYS.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest
from limits import parse
from limits.storage import RedisStorage
from limits.strategies import (
    FixedWindowRateLimiter,
    MovingWindowRateLimiter,
    RateLimiter,
    SlidingWindowCounterRateLimiter,
)

from tests.support.servers import Configuration, ServerPool

pytestmark = pytest.mark.extended

THREADS = 4
USERS = 6
ALLOWED = 20
STRATEGIES = (FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter)


@pytest.mark.parametrize("strategy", STRATEGIES)
def test_as_many_pass_as_a_limit_says(strategy: type[RateLimiter], server_pool: ServerPool) -> None:
    server = server_pool.get(Configuration(shards=3, workers=2))
    limit = parse(f"{ALLOWED}/day")
    users = [f"user{number}" for number in range(USERS)]

    def limiter() -> RateLimiter:
        return strategy(RedisStorage(f"redis://127.0.0.1:{server.port}"))

    def knock(own: RateLimiter) -> list[int]:
        """Hit the limiter ALLOWED times per user, and return each user's accepted count."""
        passed = [0] * USERS
        for _ in range(ALLOWED):
            for number, user in enumerate(users):
                passed[number] += own.hit(limit, user)
        return passed

    with ThreadPoolExecutor(THREADS) as threads:
        found = list(threads.map(knock, [limiter() for _ in range(THREADS)]))
    assert [sum(passed) for passed in zip(*found, strict=True)] == [ALLOWED] * USERS
    one = limiter()
    assert all(one.get_window_stats(limit, user).remaining == 0 for user in users)
    assert not one.test(limit, users[0])
    assert one.storage.reset() >= USERS
    assert one.hit(limit, users[0])
