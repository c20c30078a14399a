"""Cache-aside: read from the cache, and on a miss query the database and cache the result."""

import json
import os
import random

import redis

SECONDS = 300

cache = redis.Redis.from_url(os.environ.get("REDIS_URL", "redis://localhost:6379"))
database = {1: {"name": "Ada", "city": "London"}}


def get_user(number: int) -> dict[str, str]:
    """Return the user with ID `number`, from the cache if possible."""
    key = f"user:{number}"
    cached = cache.get(key)
    if cached is not None:
        print("from the cache")
        return json.loads(cached)
    print("from the database")
    user = database[number]
    # Add jitter to the TTL, so that keys cached together do not all expire together.
    cache.set(key, json.dumps(user), ex=SECONDS + random.randrange(60))
    return user


def save_user(number: int, user: dict[str, str]) -> None:
    """Update a user in the database, and invalidate the cached copy."""
    database[number] = user
    cache.delete(f"user:{number}")


if __name__ == "__main__":
    cache.delete("user:1")
    print(get_user(1))
    print(get_user(1))
    save_user(1, {"name": "Ada", "city": "Paris"})
    print(get_user(1))
