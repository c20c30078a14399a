"""A leaderboard: look up the top scores or any player's rank, even among millions of players."""

import os

import redis

BOARD = "scores"

client = redis.Redis.from_url(
    os.environ.get("REDIS_URL", "redis://localhost:6379"), decode_responses=True
)


def around(player: str, neighbours: int = 1) -> list[str]:
    """Return the leaderboard lines of `player` and up to `neighbours` players on either side."""
    rank = client.zrevrank(BOARD, player)
    first = max(0, rank - neighbours)
    found = client.zrange(BOARD, first, rank + neighbours, desc=True, withscores=True)
    return [f"{place}. {name} {score:g}" for place, (name, score) in enumerate(found, first + 1)]


if __name__ == "__main__":
    client.delete(BOARD)
    client.zadd(BOARD, {"ada": 310, "bob": 120, "cy": 250, "dee": 90, "eve": 200})
    client.zincrby(BOARD, 100, "bob")

    best = client.zrange(BOARD, 0, 2, desc=True, withscores=True)
    print("the best:", *(f"{name} {score:g}" for name, score in best))
    print("around bob:", *around("bob"))
    print("above 200:", client.zcount(BOARD, "(200", "+inf"))
