"""A shard that is the first to start evicting leaves the others' share of the excess to them."""

import time

import pytest

from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.replicas import follow, info, restart
from tests.support.resp_client import encode

pytestmark = pytest.mark.long

OK = b"+OK\r\n"
LIMIT = "maxmemory", "6mb"
POLICY = "maxmemory-policy", "volatile-ttl"
LASTING = [f"{{b}}{number}" for number in range(500)]  # on the first of two shards


def flags(*pairs):
    return tuple(word for name, value in pairs for word in (f"--{name}", value))


def fill(server, brief_keys, size):
    """Give the second shard all the keys that `volatile-ttl` should evict."""
    with server.client(60) as client:
        client.pipeline(("SET", key, bytes(4000), "EX", 100_000) for key in LASTING)
        for first in range(0, brief_keys, 1000):
            numbers = range(first, first + 1000)
            client.pipeline(("SET", f"{{a}}{n}", bytes(size), "EX", 1000) for n in numbers)
    until(lambda: f"keys={len(LASTING)}," in info(server, "shards")["shard0"])


def assert_only_brief_keys_go(server):
    until(lambda: int(info(server, "memory")["used_memory"]) < 7 << 20)
    with server.client() as client:
        assert client.call("EXISTS", *LASTING) == b":%d\r\n" % len(LASTING)


def send_while_a_shard_lags(server, *command):
    with server.client(60) as client:
        with stopped(server.shard_pids()[1]):
            client.send(encode(*command))
            time.sleep(0.3)
        assert client.read_reply() == OK


@pytest.mark.parametrize(
    ("before", "change"),
    [
        ([POLICY], LIMIT),
        ([], (*POLICY, *LIMIT)),
        ([], ("cache-databases", "volatile-ttl 0", *LIMIT)),
        ([("cache-databases", "volatile-ttl 1"), ("maxmemory", "1gb")],
         ("cache-databases", "volatile-ttl 0", *LIMIT)),
        ([("maxmemory-policy", "allkeys-lfu"), ("maxmemory", "1gb")], (*POLICY, *LIMIT)),
    ],
    ids=["limit", "policy", "cache", "other-cache", "other-policy"],
)  # fmt: skip
def test_a_setting_that_reaches_one_shard_late(own_server, before, change):
    server = own_server(shards=2, workers=1, extra=flags(*before))
    fill(server, 3000, 4000)
    send_while_a_shard_lags(server, "CONFIG", "SET", *change)
    assert_only_brief_keys_go(server)


def test_the_promotion_of_a_replica_above_its_limit(own_server):
    primary = own_server(shards=2, workers=1, extra=("--repl-diskless-sync-delay", "0"))
    replica = own_server(shards=2, workers=1, extra=flags(LIMIT, POLICY))
    fill(primary, 3000, 4000)
    follow(replica, primary)
    send_while_a_shard_lags(replica, "REPLICAOF", "NO", "ONE")
    assert_only_brief_keys_go(replica)


@pytest.mark.parametrize("aof", ["no", "yes"])
def test_a_start_with_more_data_than_fits(own_server, aof):
    server = own_server(shards=2, workers=1, extra=flags(LIMIT, POLICY, ("appendonly", aof)))
    with server.client() as client:
        assert client.call("CONFIG", "SET", "maxmemory", 0) == OK
    fill(server, 300_000, 100)
    restart(server, "SAVE")
    assert_only_brief_keys_go(server)
