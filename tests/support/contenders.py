"""Helpers that use the rate limiters of `limits` and the locks of redis-py.

They let a test check that a rate limit holds, and that no lock has two holders at once.
"""

from __future__ import annotations

import threading
import time

import limits
import redis
from limits.storage import RedisStorage
from limits.strategies import STRATEGIES

LIMIT = 10
SPIN = "local stop = os.clock() + ARGV[1] / 1000 while os.clock() < stop do end"


def limiter(strategy: str, client: redis.Redis) -> limits.strategies.RateLimiter:
    storage = RedisStorage("redis://", connection_pool=client.connection_pool)
    return STRATEGIES[strategy](storage)


def admitted(strategy: str, client: redis.Redis, user: str, hits: int) -> int:
    """Make `hits` rate-limited requests as `user`, and return how many are allowed.

    `strategy` names an algorithm of the `limits` library. The rate limit is LIMIT requests per
    year.
    """
    hit = limiter(strategy, client).hit
    return sum(hit(limits.RateLimitItemPerYear(LIMIT), user) for _ in range(hits))


class Leases:
    """Takes locks that expire after `seconds`, and checks that none has two holders.

    A lock may be granted again only after it was released or could have expired.
    """

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.count = 0
        self._guard = threading.Lock()
        self._held_until: dict[str, float] = {}

    def hold(self, client: redis.Redis, name: str) -> bool:
        """Try to take the lock `name`, keep it briefly and release it.

        Return whether the lock was acquired. Errors from `client` propagate.
        """
        lock = client.lock(name, timeout=self.seconds)
        asked = time.monotonic()
        if not lock.acquire(blocking=False):
            return False
        with self._guard:
            assert time.monotonic() > self._held_until.get(name, 0), f"{name} was granted twice"
            self._held_until[name] = asked + self.seconds
            self.count += 1
        time.sleep(0.01)
        with self._guard:
            if self._held_until.get(name) == asked + self.seconds:
                del self._held_until[name]
        try:
            lock.release()
        except redis.exceptions.LockNotOwnedError:
            assert time.monotonic() > asked + self.seconds, f"{name} was lost early"
        return True
