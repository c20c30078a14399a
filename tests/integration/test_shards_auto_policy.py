"""Tests the decisions of `shards auto` on a real server under load.

The policy is the real one, except that its thresholds are lowered.
"""

from itertools import count

from tests.support.patience import attempts
from tests.support.shapes import restart, shape_of

KEYS = 3000
ADD = """local id = redis.call('incr', KEYS[1])
redis.call('hset', 'jobs.mail.' .. id, 'data', 1) return redis.call('lpush', KEYS[2], id)"""
TAKE = "return redis.call('del', 'jobs.mail.' .. redis.call('rpop', KEYS[1]))"
TRANSFER = "redis.call('decr', KEYS[1]) return redis.call('incr', KEYS[2])"


def info(client, section):
    lines = client.call("INFO", section).decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def cache_and_queue(client):
    replies = client.pipeline(
        [
            *(("GET", f"k:{number}") for number in range(100)),
            *[("EVAL", ADD, 2, "jobs.mail.id", "jobs.mail.wait")] * 3,
            *[("EVAL", TAKE, 1, "jobs.mail.wait")] * 3,
        ]
    )
    assert replies[-6:] == [b":1\r\n", b":2\r\n", b":3\r\n", *[b":1\r\n"] * 3]


def transfers(client, numbers):
    pairs = [(f"k:{next(numbers) % KEYS}", f"k:{next(numbers) * 7 % KEYS}") for _ in range(500)]
    replies = client.pipeline(("EVAL", TRANSFER, 2, *pair) for pair in pairs)
    assert all(reply.startswith(b":") for reply in replies)


def test_it_learns_a_queue_splits_and_merges_for_dependent_work(own_server, monkeypatch):
    monkeypatch.setenv("SHARDIS_KNOBS", f"shape-tick-ms=100,shape-large-keys={KEYS}")
    server = own_server(shards=0, workers=1, extra=("--appendonly", "yes"))
    numbers = count()
    with server.client(60) as client:

        def run_until(traffic, condition):
            for _ in attempts(what=lambda: shape_of(server), pause_seconds=0):
                traffic()
                if condition(found := shape_of(server)) and not found["obstacle"]:
                    return found

        client.call("MSET", *(word for n in range(KEYS) for word in (f"k:{n}", 0)))
        found = run_until(lambda: cache_and_queue(client), lambda found: found["shards"] > 1)
        assert "save and load faster" in found["reason"] or "more CPUs" in found["reason"]
        assert "," not in info(client, "shards")["shape_reason"]  # redis-py splits at commas
        assert b"jobs.mail. 2x." in client.call("CONFIG", "GET", "key-group")
        client.call("CONFIG", "RESETSTAT")
        cache_and_queue(client)
        assert info(client, "batching")["cross_shard_commands"] == "0"

        run_until(lambda: transfers(client, numbers), lambda found: found["shards"] == 1)
        run_until(lambda: transfers(client, numbers), lambda found: "would span" in found["reason"])
        assert (shape_of(server)["splits"], shape_of(server)["merges"]) == (0, 1)
        balances = client.pipeline(("INCRBY", f"k:{n}", 0) for n in range(KEYS))
        assert sum(int(reply[1:]) for reply in balances) == 0
        digest = client.call("DEBUG", "DIGEST")
    restart(server)
    with server.client() as client:
        assert b"jobs.mail. 2x." in client.call("CONFIG", "GET", "key-group")
        assert client.call("DEBUG", "DIGEST") == digest
