"""A rate limiter: a fixed number of requests per user and time window, across all web servers."""

import os

import redis

LIMIT = 3
WINDOW_SECONDS = 60

client = redis.Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost:6379"))


def allowed(user: str) -> bool:
    """Count a request, and return whether the user is still within the limit."""
    key = f"requests:{user}"
    with client.pipeline() as transaction:
        transaction.incr(key)
        transaction.expire(key, WINDOW_SECONDS, nx=True)  # the first request opens the window
        count, _ = transaction.execute()
    return count <= LIMIT


if __name__ == "__main__":
    client.delete("requests:ada", "requests:bob")
    for user in ("ada", "ada", "ada", "ada", "bob"):
        print(user, "may go on" if allowed(user) else "has to wait")
