"""The performance goals, mostly as ratios to redis-server in the same benchmark round."""

from __future__ import annotations

from dataclasses import dataclass

BASELINE = "redis-server"
PROXY = "twemproxy"


@dataclass(frozen=True, slots=True)
class Goal:
    """A goal for a benchmark result: the required minimum (`must`), and a higher `target`."""

    must: float
    target: float

    def verdict(self, value: float) -> str:
        if value >= self.target:
            return "target"
        return "must" if value >= self.must else "missed"


# Row -> pipeline depth -> goal for the geometric mean of SET, GET and INCR.
THROUGHPUT: dict[str, dict[int, Goal]] = {
    "shardis-1+1": {1: Goal(0.85, 1.0), 16: Goal(1.3, 1.6), 50: Goal(1.5, 2.1)},
    "shardis-1+2": {1: Goal(0.80, 0.9), 16: Goal(1.0, 1.3), 50: Goal(1.2, 1.8)},
    "shardis-port": {1: Goal(0.90, 1.0), 16: Goal(1.5, 2.0), 50: Goal(2.2, 3.0)},
}

# Row -> pipeline depth -> target CPU time per command over all processes, as a ratio to
# redis-server's.
PROCESSOR_TIME: dict[str, dict[int, float]] = {"shardis-1+1": {1: 1.04, 16: 0.69, 50: 0.53}}
# Row -> target CPU time as a ratio to one worker and one shard, at P=16.
SHAPES: dict[str, float] = {"shardis-4+4": 1.5, "shardis-8+8": 2.5}

# Pipeline depth -> goal for each hot command on collections.
TYPES: dict[int, Goal] = {1: Goal(0.85, 1.0), 16: Goal(1.0, 1.3), 50: Goal(1.1, 1.6)}
# Pipeline depth -> goal for each command of ten keys over two shards.
SEVERAL_KEYS: dict[int, Goal] = {16: Goal(0.6, 0.8)}
# `appendfsync` -> pipeline depth -> goal for SET, LPUSH and HSET with the AOF on.
LOGGED: dict[str, dict[int, Goal]] = {
    "everysec": {1: Goal(0.95, 0.95), 16: Goal(1.4, 1.4), 50: Goal(2.0, 2.0)},
    "always": {1: Goal(1.0, 1.0)},
}
# Pipeline depth -> goal for a script of one call.
SCRIPTS: dict[int, Goal] = {1: Goal(0.9, 0.9), 16: Goal(1.2, 1.2), 50: Goal(1.3, 1.3)}
# The highest allowed ratio of memory growth for the same data.
MEMORY_RATIO_MAX = 1.02
# (Row, case) -> goal, for the scenarios `transactions` and `pubsub`.
TRANSACTIONS: dict[tuple[str, str], Goal] = {
    ("shardis-1+1", "EXEC of 4 INCR (one shard) P=16"): Goal(1.2, 1.2),
    ("shardis-1+2", "EXEC of 4 INCR (one shard) P=16"): Goal(1.2, 1.2),
    ("shardis-1+2", "EXEC of 4 INCR (two shards) P=16"): Goal(0.35, 0.35),
    ("shardis-1+1", "BLPOP/RPUSH in 50 pairs"): Goal(0.9, 0.9),
    ("shardis-1+1", "queue of 10 + 10"): Goal(1.0, 1.0),
    ("shardis-1+1", "PUBLISH to nobody P=16"): Goal(1.0, 1.0),
    ("shardis-1+1", "PUBLISH to 1 P=16"): Goal(1.0, 1.0),
    ("shardis-1+1", "PUBLISH to 10 P=16"): Goal(1.0, 1.0),
    ("shardis-1+1", "PUBLISH to 1000 by one P=16"): Goal(0.9, 0.9),
    ("shardis-1+1", "SET with events to 1 P=16"): Goal(0.7, 0.7),
    ("shardis-1+1", "GET with tracking P=16"): Goal(0.9, 0.9),
}
