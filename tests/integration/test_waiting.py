"""Tests blocking commands in situations that the comparisons with Redis do not cover.

These include a shard's own cluster port, TLS and Unix sockets, shard crashes, CLIENT PAUSE and
shutdown. tests/differential/test_waiting.py compares the replies and the wake-up order with Redis.
"""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Callable

import pytest

from tests.integration.test_held_keys import keys_of
from tests.support.patience import until
from tests.support.resp_client import RespClient, encode, parse
from tests.support.servers import Configuration, ServerPool, Shardis
from tests.support.slots import slot
from tests.support.waiting import tell

pytestmark = pytest.mark.usefixtures("ours_only")
CLUSTER = Configuration(shards=2, extra=("--cluster-enabled", "yes"))


def steps(*lines: str) -> list[tuple[int, list[object]]]:
    return [(int(line[0]), [*line.split()[1:]]) for line in lines]


def port_of(server: Shardis, key: str) -> int:
    with server.client() as client:
        for node in parse(client.call("CLUSTER", "SLOTS")).value:
            first, last, (_, port, *_) = (item.value for item in node.value[:3])
            if int(first) <= slot(key.encode()) <= int(last):
                return int(port.value)
    raise AssertionError(key)


def blocked(client: RespClient) -> int:
    found = re.search(rb"blocked_clients:(\d+)", client.call("INFO", "clients"))
    assert found is not None
    return int(found[1])


def test_at_a_shard_s_port(server_pool: ServerPool) -> None:
    server = server_pool.get(CLUSTER)
    story = steps(
        "0 BLPOP {k}a {k}b 0", "1 BLMOVE {k}b {k}c LEFT RIGHT 0", "2 BLPOP {k}c 0",
        "3 RPUSH {k}b 1 2", "0 BLPOP {k}a 0.1", "3 NAP 200", "0 BLPOP {k}a 0",
        "3 CLIENT UNBLOCK {0} ERROR", "0 BLPOP {k}a 0", "0 CLOSE", "1 BLPOP {k}a 0", "1 END",
        "3 RPUSH {k}a x", "3 LLEN {k}a",
    )  # fmt: skip
    told = tell(server, 4, story, port=port_of(server, "{k}a"))
    assert told[3] == [
        (0, b"*2\r\n$4\r\n{k}b\r\n$1\r\n1\r\n"),
        (1, b"$1\r\n2\r\n"),
        (2, b"*2\r\n$4\r\n{k}c\r\n$1\r\n2\r\n"),
        (3, b":2\r\n"),
    ]
    assert told[5] == [(0, b"*-1\r\n")]
    assert [client for client, _ in told[7]] == [0, 3]
    assert told[13] == [(3, b":1\r\n")]


def test_replicas_are_waited_for_at_a_shard_s_port(server_pool: ServerPool) -> None:
    """WAIT works on a shard's own port, here with no replicas.

    It blocks until the timeout, a CLIENT UNBLOCK, or the client disconnects.
    """
    server = server_pool.get(CLUSTER)
    story = steps(
        "0 WAIT 0 0", "0 WAIT 1 10", "1 NAP 200", "0 WAIT 1 0", "1 CLIENT UNBLOCK {0}",
        "0 WAIT 1 0", "1 CLIENT UNBLOCK {0} ERROR", "0 WAIT 1 0", "0 CLOSE", "1 PING",
    )  # fmt: skip
    told = tell(server, 2, story, port=port_of(server, "k"))
    assert told[0] == told[1] + told[2] == [(0, b":0\r\n")]
    assert told[3] == []
    assert told[4] == [(0, b":0\r\n"), (1, b":1\r\n")]
    error = b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n"
    assert told[6] == [(0, error), (1, b":1\r\n")]
    assert told[9] == [(1, b"+PONG\r\n")]


def test_a_push_at_the_endpoint_wakes_a_client_at_a_port_and_the_reverse(
    server_pool: ServerPool,
) -> None:
    server = server_pool.get(CLUSTER)
    with server.client() as here, RespClient(port_of(server, "k")) as there:
        for waiting, pushing in ((here, there), (there, here)):
            waiting.send(encode("BLPOP", "k", 0) + encode("PING"))
            while not blocked(pushing):
                time.sleep(0.001)
            assert pushing.call("RPUSH", "k", "v") == b":1\r\n"
            assert waiting.read_reply() == b"*2\r\n$1\r\nk\r\n$1\r\nv\r\n"
            assert waiting.read_reply() == b"+PONG\r\n"


@pytest.mark.parametrize("keys", [("a",), ("a", "b", "c")], ids=["one", "several"])
@pytest.mark.parametrize("transport", ["tcp", "tls", "unix"])
def test_over_every_transport(
    server_pool: ServerPool, transport: str, keys: tuple[str, ...]
) -> None:
    server = server_pool.get(Configuration(shards=3, transport=transport))
    server.flush()
    with server.client() as first, server.client() as second, server.client() as other:
        first.send(encode("BLPOP", *keys, 0))
        second.send(encode("BLPOP", *keys, 0))
        while blocked(other) < 2:
            time.sleep(0.001)
        first.close()
        while blocked(other) > 1:
            time.sleep(0.001)
        assert other.call("RPUSH", keys[-1], "v") == b":1\r\n"
        assert second.read_reply() == b"*2\r\n$1\r\n%b\r\n$1\r\nv\r\n" % keys[-1].encode()
        assert other.call("EXISTS", *keys) == b":0\r\n"


@pytest.mark.parametrize("keys", [("k1",), ("k1", "k2", "k3", "k4")], ids=["one", "several"])
def test_a_shard_that_dies_costs_its_clients_the_connection(
    own_server: Callable[..., Shardis], keys: tuple[str, ...]
) -> None:
    server = own_server(shards=2)
    server.let_shards_crash_alone()
    with server.client() as other, server.client() as waiting:
        waiting.send(encode("BLPOP", *keys, 0))
        while not blocked(other):
            time.sleep(0.001)
        os.kill(server.shard_pids()[slot(b"k1") * 2 // 16384], signal.SIGKILL)
        with pytest.raises(ConnectionError):
            waiting.read_reply()
        server.wait_until_loaded()  # a write in flight to the dead shard would disconnect `other`
        assert other.call("RPUSH", "k1", "v") == b":1\r\n"
        assert other.call("LPOP", "k1") == b"$1\r\nv\r\n"
        assert blocked(other) == 0


@pytest.mark.parametrize("keys", [("k1",), ("k1", "k2", "k3", "k4")], ids=["one", "several"])
def test_who_waits_is_listed_and_does_not_keep_a_pause_or_the_end_waiting(
    own_server: Callable[..., Shardis], keys: tuple[str, ...]
) -> None:
    server = own_server(shards=2)
    with server.client() as other, server.client() as waiting:
        number = waiting.call("CLIENT", "ID")[1:-2].decode()
        waiting.send(encode("BLPOP", *keys, 0))
        while not blocked(other):
            time.sleep(0.001)
        assert b" flags=b " in other.call("CLIENT", "LIST", "ID", number)
        assert b"total_blocking_keys:%d\r\n" % len(keys) in other.call("INFO", "clients")
        assert other.call("CLIENT", "PAUSE", "5", "WRITE") == b"+OK\r\n"
        assert other.call("CLIENT", "UNBLOCK", number) == b":1\r\n"
        assert waiting.read_reply() == b"*-1\r\n"
        waiting.send(encode("BLPOP", *keys, 0))
        while not blocked(other):
            time.sleep(0.001)
        other.send(encode("SHUTDOWN", "NOSAVE"))
        with pytest.raises(ConnectionError):
            other.read_reply()


def test_a_turn_that_comes_at_the_end_of_a_transaction_that_has_none_of_its_keys(
    server_pool: ServerPool,
) -> None:
    """A transaction can wake a blocked client indirectly, through another client's BLMOVE.

    1. Client 0 blocks in BLPOP on list b and on a list on another shard.
    2. Client 1 blocks in BLMOVE from list a to list b.
    3. A transaction pushes to list a. This must wake client 1, whose move then wakes client 0.

    Regression: client 0 was never woken, and its keys stayed locked.
    """
    server = server_pool.get(Configuration(shards=2))
    here, there = (key.decode() for key in keys_of(2, 2))
    story = steps(
        f"0 BLPOP {{{here}}}b {{{there}}}c 0", f"1 BLMOVE {{{here}}}a {{{here}}}b LEFT RIGHT 0",
        "2 MULTI", f"2 RPUSH {{{here}}}a x", f"2 SET {{{there}}}d 1", "2 EXEC",
        f"2 LLEN {{{here}}}b",
    )  # fmt: skip
    told = tell(server, 3, story)
    pair = encode(f"{{{here}}}b", "x")
    assert told[5:] == [
        [(0, pair), (1, b"$1\r\nx\r\n"), (2, b"*2\r\n:1\r\n+OK\r\n")],
        [(2, b":0\r\n")],
    ]


def test_a_target_that_is_loaded_as_a_string_leaves_the_element_in_the_source(
    server_pool: ServerPool,
) -> None:
    server = server_pool.get(Configuration(shards=3, extra=("--auto-unite", "no")))
    with server.client() as mover, server.client() as pusher:
        pusher.call("FLUSHALL")
        # Warm up, so that the next BLMOVE blocks without locking its target.
        mover.call("BLMOVE", "b", "a", "LEFT", "LEFT", "0.001")
        for command in ("SET", "a", 1), ("SAVE",), ("DEL", "a"):
            pusher.call(*command)
        mover.send(encode("BLMOVE", "b", "a", "LEFT", "LEFT", 0))
        until(lambda: blocked(pusher) == 1)
        assert pusher.call("DEBUG", "RELOAD", "NOSAVE") == b"+OK\r\n"
        assert pusher.call("TYPE", "a") == b"+string\r\n"
        pusher.call("RPUSH", "b", "job")
        assert mover.read_reply().startswith(b"-WRONGTYPE")
        assert pusher.call("LLEN", "b") == b":1\r\n"


def test_info_counts_the_target_as_soon_as_a_woken_move_is_answered(
    server_pool: ServerPool,
) -> None:
    server = server_pool.get(Configuration(shards=3, extra=("--auto-unite", "no")))
    with server.client() as mover, server.client() as pusher:
        pusher.call("FLUSHALL")
        for count in range(1, 21):
            mover.send(encode("BLMOVE", "b", f"{{a}}{count}", "LEFT", "LEFT", 0))
            until(lambda: blocked(pusher) == 1)
            pusher.call("RPUSH", "b", "job")
            assert mover.read_reply() == b"$3\r\njob\r\n"
            assert b"db0:keys=%d," % count in mover.call("INFO", "keyspace")


def test_no_key_counts_as_blocked_once_another_shard_has_served_its_client(server_pool):
    server = server_pool.get(Configuration(shards=3))
    a, b = keys_of(3, 2)
    with server.client() as other, server.client() as waiting:
        for _ in range(20):
            waiting.send(encode("BZMPOP", 0, 3, b, b, a, "MIN"))
            until(lambda: blocked(other))
            other.call("ZADD", a, 3, "x")
            assert b"x" in waiting.read_reply()
            assert b"total_blocking_keys:0\r\n" in other.call("INFO", "clients")
