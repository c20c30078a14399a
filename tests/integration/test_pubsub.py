"""Subscribers receive the same messages as with redis-server, byte for byte."""

from __future__ import annotations

import contextlib
import os
import random
import re
import signal
import time
from collections.abc import Callable

import pytest

from tests.support.certificates import HAS_OPENSSL
from tests.support.conversation import Script, listen, repeat
from tests.support.patience import attempts, until
from tests.support.processes import stopped
from tests.support.resp_client import ReplySplitter, RespClient, encode, parse
from tests.support.servers import Configuration, Oracle, ServerPool, Shardis

pytestmark = pytest.mark.long


def alone(*calls: str) -> Script:
    return [(0, call) for call in calls]


SCRIPTS: dict[str, Script] = {
    "one channel": [
        (0, "SUBSCRIBE a"), (1, "PUBLISH a hello"), (1, "PUBLISH b hello"), (0, "UNSUBSCRIBE a"),
        (1, "PUBLISH a hello"),
    ],
    "several channels": [
        (0, "SUBSCRIBE a b c a"), (1, "SUBSCRIBE b"), (2, "PUBLISH a 1"), (2, "PUBLISH b 2"),
        (2, "PUBLISH c 3"), (0, "UNSUBSCRIBE b d"), (2, "PUBLISH b 4"), (0, "UNSUBSCRIBE c a"),
        (2, "PUBLISH a 5"), (0, "UNSUBSCRIBE"), (1, "UNSUBSCRIBE"), (1, "GET a"),
    ],
    "patterns": [
        (0, "PSUBSCRIBE n.*"), (1, "PSUBSCRIBE n.[ab]"), (1, "SUBSCRIBE n.a"), (2, "PUBLISH n.a 1"),
        (2, "PUBLISH n.c 2"), (2, "PUBLISH m 3"), (2, "PUBSUB NUMPAT"), (1, "PUNSUBSCRIBE n.[ab]"),
        (2, "PUBLISH n.a 4"), (1, "PUNSUBSCRIBE"), (0, "PUNSUBSCRIBE"), (0, "PUNSUBSCRIBE x y"),
    ],
    "shard channels": [
        (0, "SSUBSCRIBE a"), (0, "SSUBSCRIBE b a"), (1, "SPUBLISH a 1"), (1, "PUBLISH a 2"),
        (0, "PSUBSCRIBE *"), (1, "SPUBLISH b 3"), (1, "PUBLISH b 4"), (0, "SUNSUBSCRIBE a"),
        (1, "SPUBLISH a 5"), (1, "PUBSUB SHARDCHANNELS"), (1, "PUBSUB SHARDNUMSUB a b"),
        (0, "SUNSUBSCRIBE"), (0, "SUNSUBSCRIBE"),
    ],
    "figures": [
        (0, "SUBSCRIBE a"), (1, "SUBSCRIBE a"), (2, "PUBSUB CHANNELS"), (2, "PUBSUB CHANNELS b*"),
        (2, "PUBSUB CHANNELS a*"), (2, "PUBSUB NUMSUB a b"), (2, "PUBSUB NUMSUB"),
        (2, "PUBSUB NUMPAT"), (2, "PUBSUB NUMPAT x"), (2, "PUBSUB CHANNELS a b"), (2, "PUBSUB"),
        (2, "PUBSUB NOSUCH"), (2, "PUBSUB SHARDCHANNELS x y"), (2, "PUBSUB SHARDNUMSUB"),
    ],
    "what a subscriber may say": [
        (0, "SUBSCRIBE a"), (0, "PING"), (0, "PING hello"), (0, "PING hello there"), (0, "GET a"),
        (0, "CLIENT REPLY ON"), (0, "HELLO 2"), (0, "MULTI"), (0, "PUBLISH a 1"), (0, "NOSUCH"),
        (0, "SUBSCRIBE"), (0, "PSUBSCRIBE x"), (0, "SSUBSCRIBE x"), (0, "UNSUBSCRIBE"), (0, "PING"),
        (0, "PUNSUBSCRIBE"), (0, "PING"), (0, "SUNSUBSCRIBE"), (0, "PING"), (0, "GET a"),
    ],
    "reset": [
        (0, "SUBSCRIBE a b"), (0, "PSUBSCRIBE c"), (0, "SSUBSCRIBE d"), (0, "RESET"),
        (1, "PUBLISH a 1"), (1, "SPUBLISH d 1"), (1, "PUBSUB CHANNELS"), (1, "PUBSUB NUMPAT"),
        (0, "GET a"),
    ],
    # CLIENT LIST waits for every worker, so the connection is closed before PUBLISH counts
    # receivers.
    "quit": [
        (0, "SUBSCRIBE a"), (0, "QUIT"), (1, "CLIENT LIST TYPE master"), (1, "PUBLISH a 1"),
    ],
    "another protocol": [
        (0, "HELLO 3"), (0, "SUBSCRIBE a"), (1, "PUBLISH a 1"), (0, "GET k"), (0, "HELLO 2"),
        (0, "GET k"), (1, "PUBLISH a 2"), (0, "PING"),
    ],
    "inside of MULTI": [
        (0, "MULTI"), (0, "SUBSCRIBE a b"), (0, "PING"), (0, "SET k 1"), (0, "PSUBSCRIBE c*"),
        (0, "UNSUBSCRIBE b"), (0, "EXEC"), (1, "PUBLISH a 1"), (1, "PUBLISH b 1"),
        (1, "PUBLISH c 1"), (0, "UNSUBSCRIBE"),
    ],
    "published by EXEC": [
        (0, "SUBSCRIBE a"), (0, "PSUBSCRIBE *"), (1, "MULTI"), (1, "PUBLISH a 1"), (1, "SET k 1"),
        (1, "PUBLISH a 2"), (1, "EXEC"), (1, "MULTI"), (1, "PUBLISH a 3"), (1, "SET x 1"),
        (1, "SET y 1"), (1, "SET z 1"), (1, "SPUBLISH a 4"), (1, "PUBLISH a 5"), (1, "EXEC"),
        (1, "MULTI"), (1, "PUBLISH a 6"), (1, "EXEC"), (1, "MULTI"), (1, "PUBLISH a 7"),
        (1, "PING"), (1, "EXEC"), (1, "MULTI"), (1, "PUBLISH a 7"),
        (1, "PUBSUB NUMSUB a"), (1, "DBSIZE"), (1, "PUBLISH b 8"), (1, "EXEC"),
    ],
    "clients that go": [
        (0, "SUBSCRIBE a"), (1, "SUBSCRIBE a"), (2, "CLIENT KILL TYPE pubsub"), (2, "PUBLISH a 1"),
        (2, "PUBSUB CHANNELS"),
    ],
    "replies off": [
        (0, "CLIENT REPLY OFF"), (0, "SUBSCRIBE a"), (1, "PUBLISH a 1"), (0, "UNSUBSCRIBE"),
    ],
    "wrong": alone(
        "SUBSCRIBE", "PUBLISH a", "PUBLISH a b c", "SPUBLISH a", "PSUBSCRIBE", "SSUBSCRIBE",
        "UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE", "UNSUBSCRIBE a b", "PUNSUBSCRIBE a",
    ),
}  # fmt: skip

PLACES = {
    "1-shard": Configuration(shards=1),
    "3-shards": Configuration(shards=3),
    "2-workers": Configuration(shards=1, workers=2),
    "3-shards-2-workers": Configuration(shards=3, workers=2),
}


@pytest.fixture(params=PLACES)
def ours(request: pytest.FixtureRequest, server_pool: ServerPool) -> Shardis:
    return server_pool.get(PLACES[request.param])


@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("name", SCRIPTS)
def test_subscribers_hear_what_redis_lets_them_hear(
    ours: Shardis, oracle: Oracle, name: str, resp: int
) -> None:
    script = SCRIPTS[name]
    expected = listen(oracle, script, resp)
    heard = repeat(ours, script, resp, expected)
    for step, got, wanted in zip(script, heard, expected, strict=False):
        assert got == wanted, step


HEARS_ALL = [(0, "PSUBSCRIBE __key*"), (2, "SUBSCRIBE __keyspace@0__:a __keyevent@0__:expire")]
EVENTS: dict[str, tuple[str, Script]] = {
    "all": (
        "KEA",
        [
            (1, "SET a 1"), (1, "SET a 2 EX 100"), (1, "INCR a"), (1, "DEL a"), (1, "DEL a"),
            (1, "LPUSH l 1 2 3"), (1, "LPOP l"), (1, "RPOPLPUSH l m"), (1, "SADD s 1 2"),
            (1, "SMOVE s t 1"), (1, "HSET h f 1"), (1, "HDEL h f"), (1, "ZADD z 1 a 2 b"),
            (1, "ZPOPMIN z"), (1, "XADD x 1-1 f v"), (1, "XDEL x 1-1"), (1, "RENAME s u"),
            (1, "COPY u v"), (1, "EXPIRE u 100"), (1, "PERSIST u"), (1, "EXPIRE u -1"),
            (1, "MSET a 1 b 2 c 3"), (1, "DEL a b c nosuch"), (1, "SUNIONSTORE a v t"),
            (1, "SORT a STORE b"), (1, "SELECT 3"), (1, "SET a 1"), (1, "MOVE a 4"),
            (1, "GET nosuch"), (1, "FLUSHALL"), (1, "SETRANGE a 3 x"), (1, "GETDEL a"),
        ],
    ),
    "strings by key": ("K$", [(1, "SET a 1"), (1, "DEL a"), (1, "APPEND a 1"), (1, "LPUSH l 1")]),
    "lists by event": ("El", [(1, "SET a 1"), (1, "LPUSH l 1"), (1, "RPOP l")]),
    "new and missed": ("KEnm", [(1, "SET a 1"), (1, "SET a 2"), (1, "GET b"), (1, "LPUSH l 1")]),
    "new beside all": ("KEAn", [(1, "SET a 1"), (1, "SET a 2"), (1, "LPUSH l 1")]),
    "missed by nobody": (
        "KEm",
        [
            (1, "SET a 1"), (1, "RENAME a b"), (1, "RPUSH l 1"), (1, "RPOPLPUSH l n"),
            (1, "RPOPLPUSH l n"), (1, "SMOVE s t 1"), (1, "MSETNX c 1 d 2 e 2"), (1, "GET a"),
        ],
    ),
    "no channel": ("A", [(1, "SET a 1"), (1, "DEL a")]),
    "in a transaction": (
        "KEA",
        [
            (1, "MULTI"), (1, "SET a 1"), (1, "INCR a"), (1, "EXEC"), (1, "MULTI"), (1, "SET a 1"),
            (1, "SET b 1"), (1, "SET c 1"), (1, "DEL a"), (1, "EXEC"), (1, "MULTI"), (1, "SET a 1"),
            (1, "PUBLISH __key b"), (1, "DEL a"), (1, "EXEC"),
        ],
    ),
    "subscribers that go": (
        "KEA",
        [
            (1, "SET a 1"), (2, "UNSUBSCRIBE __keyspace@0__:a"), (1, "EXPIRE a 100"),
            (0, "PUNSUBSCRIBE"), (1, "SET a 1"), (0, "PSUBSCRIBE *"), (1, "SET a 1"),
            (0, "PSUBSCRIBE [_]?keyspace*:a"), (1, "SET a 1"),
        ],
    ),
}  # fmt: skip


def messages(heard: dict[int, bytes]) -> dict[int, list[bytes]]:
    """Turn {client number: bytes received} into {client number: sorted list of messages}.

    The messages are sorted because keyspace events from different shards may arrive in any order.
    """
    found = {}
    for listener, data in heard.items():
        splitter = ReplySplitter()
        splitter.feed(data)
        found[listener] = sorted(iter(splitter.take, None))
    return found


@pytest.mark.parametrize("name", EVENTS)
def test_keyspace_events_are_those_of_redis(ours: Shardis, oracle: Oracle, name: str) -> None:
    classes, calls = EVENTS[name]
    script = [*HEARS_ALL, *calls]
    for server in (ours, oracle):
        with server.client() as client:
            client.call("CONFIG", "SET", "notify-keyspace-events", classes)
    try:
        expected = listen(oracle, script, 3)
        heard = repeat(ours, script, 3, expected, alike=messages)
    finally:
        for server in (ours, oracle):
            with server.client() as client:
                client.call("CONFIG", "SET", "notify-keyspace-events", "")
    for step, got, wanted in zip(script, heard, expected, strict=False):
        assert messages(got) == messages(wanted), step


@pytest.mark.usefixtures("ours_only")
def test_a_key_that_expires_is_told_when_it_goes(ours: Shardis) -> None:
    with ours.client() as client, ours.client() as listener:
        client.call("CONFIG", "SET", "notify-keyspace-events", "Ex")
        try:
            listener.call("SUBSCRIBE", "__keyevent@0__:expired")
            keys = {f"k{number}" for number in range(20)}
            for key in keys:
                client.call("SET", key, "1", "PX", "20")
            heard = {parse(listener.read_reply()).value[2].value.decode() for _ in keys}
            assert heard == keys
            assert listener.is_quiet(0.02)
        finally:
            client.call("CONFIG", "SET", "notify-keyspace-events", "")


AT_PORTS: dict[str, Script] = {
    "channels": [
        (0, "SUBSCRIBE a b"), (1, "SUBSCRIBE a"), (2, "PSUBSCRIBE ?"), (3, "PUBLISH a 1"),
        (3, "PUBLISH a 2"), (4, "PUBLISH b 3"), (5, "PUBLISH a 4"), (1, "UNSUBSCRIBE a"),
        (5, "PUBLISH a 5"), (5, "PUBSUB NUMSUB a b"), (3, "PUBSUB CHANNELS b"),
        (2, "PUNSUBSCRIBE ?"), (3, "PUBLISH c 6"), (5, "MULTI"), (5, "PUBLISH a 7"),
        (5, "SUBSCRIBE d"), (5, "EXEC"), (3, "PUBLISH d 8"),
    ],
}  # fmt: skip


@pytest.mark.usefixtures("ours_only")
@pytest.mark.parametrize("name", AT_PORTS)
def test_who_subscribes_at_a_shards_port_hears_the_same(
    server_pool: ServerPool, oracle: Oracle, name: str
) -> None:
    script = AT_PORTS[name]
    ours = server_pool.get(Configuration(shards=3, workers=2, extra=("--cluster-enabled", "yes")))
    places = {0: ours.node(0), 1: ours.node(1), 2: ours.node(2), 3: ours.node(0), 5: ours.node(2)}
    expected = listen(oracle, script, 3)
    heard = repeat(ours, script, 3, expected, places=places)
    for step, got, wanted in zip(script, heard, expected, strict=False):
        assert got == wanted, step


@pytest.mark.usefixtures("ours_only")
def test_shard_channels_follow_their_slots(server_pool: ServerPool) -> None:
    ours = server_pool.get(Configuration(shards=3, workers=2, extra=("--cluster-enabled", "yes")))
    homes = [ours.node(shard) for shard in range(3)]
    with homes[0].client() as first, homes[2].client() as last, ours.client() as client:
        for call in ("SSUBSCRIBE", "SPUBLISH"):
            more = ["m"] if call == "SPUBLISH" else []
            assert first.call(call, "foo", *more).startswith(b"-MOVED 12182 ")
        assert first.call("SSUBSCRIBE", "foo", "bar").startswith(b"-CROSSSLOT")
        assert last.call("SSUBSCRIBE", "foo") == b"*3\r\n$10\r\nssubscribe\r\n$3\r\nfoo\r\n:1\r\n"
        assert client.call("SPUBLISH", "foo", "hi") == b":1\r\n"
        assert last.read_reply() == b"*3\r\n$8\r\nsmessage\r\n$3\r\nfoo\r\n$2\r\nhi\r\n"
        assert first.call("PUBSUB", "SHARDCHANNELS") == b"*0\r\n"


@pytest.mark.usefixtures("ours_only")
def test_a_node_tells_of_its_own_keys_only(server_pool: ServerPool) -> None:
    """In cluster mode, a shard's own port delivers keyspace events for its own keys only.

    This matches a node of Redis Cluster. A subscriber on the main port gets the events for all
    keys.
    """
    ours = server_pool.get(Configuration(shards=3, workers=2, extra=("--cluster-enabled", "yes")))
    with ours.client() as client, ours.client() as everywhere, contextlib.ExitStack() as stack:
        client.call("CONFIG", "SET", "notify-keyspace-events", "E$")
        try:
            nodes = [stack.enter_context(ours.node(shard).client()) for shard in range(3)]
            for listener in (everywhere, *nodes):
                listener.call("SUBSCRIBE", "__keyevent@0__:set")
            keys = [b"k%d" % number for number in range(30)]
            for key in keys:
                client.call("SET", key, "1")
            assert len(everywhere.read_replies(30)) == 30
            heard = [listener.read_through(b"message") for listener in nodes]
            assert all(heard)

            def count_messages():
                for index, listener in enumerate(nodes):
                    heard[index] += listener.read_until_quiet(0.1)
                return b"".join(heard).count(b"message")

            until(lambda: count_messages() >= 30, 10)
            assert count_messages() == 30
        finally:
            client.call("CONFIG", "SET", "notify-keyspace-events", "")


def shout(client: RespClient, message: str) -> int:
    """Publish `message`, retrying while a shard is down, and return the number of receivers."""
    for _ in attempts(10):
        reply = client.call("PUBLISH", "a", message)
        if reply.startswith(b":"):
            return int(reply[1:])


def answers_ping(client):
    try:
        return b"pong" in client.call("PING")
    except ConnectionError:
        return False


@pytest.mark.usefixtures("ours_only")
def test_subscriptions_outlive_a_shard_and_end_with_their_worker(
    own_server: Callable[..., Shardis],
) -> None:
    ours = own_server(shards=2, workers=2)
    ours.let_shards_crash_alone()
    with contextlib.ExitStack() as stack:
        listeners = [stack.enter_context(ours.client()) for _ in range(12)]
        for listener in listeners:
            listener.call("SUBSCRIBE", "a")
        for shard, pid in ours.shard_pids().items():
            os.kill(pid, signal.SIGKILL)
            with ours.client() as client:
                client.call("DBSIZE")  # returns only once this worker has noticed the crash
                for number in range(3):
                    assert shout(client, f"{shard}.{number}") == 12
        sent = [f"{shard}.{number}".encode() for shard in range(2) for number in range(3)]
        for listener in listeners:
            assert [parse(listener.read_reply()).value[2].value for _ in sent] == sent
        os.kill(ours.worker_pids()[0], signal.SIGKILL)
        lost = sum(not answers_ping(listener) for listener in listeners)
        with ours.client() as client:
            for _ in attempts(10, pause_seconds=0):  # until the shards notice the crash
                if shout(client, "left") == 12 - lost:
                    break


def worker_of_two(ours: Shardis, clients: list[RespClient]) -> tuple[int, list[RespClient]]:
    """Find a worker that serves at least two of `clients`. Return its pid and those clients."""
    for pid in ours.worker_pids().values():
        with stopped(pid):
            for client in clients:
                client.send(encode("PING"))
            served = [client for client in clients if client.is_quiet(0.2)]
        for client in clients:
            client.read_reply()
        if len(served) >= 2:
            return pid, served
    raise AssertionError("no worker has two clients")


@pytest.mark.usefixtures("ours_only")
def test_a_message_is_not_missed_because_a_subscription_is_slow(
    own_server: Callable[..., Shardis],
) -> None:
    """As in Redis, a client gets exactly the messages published after it sent SUBSCRIBE."""
    ours = own_server(shards=3, workers=2)
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(ours.client(resp=2 + n % 2)) for n in range(12)]
        pid, slow = worker_of_two(ours, clients)
        with stopped(pid):
            quick = stack.enter_context(ours.client())  # served by the other worker
            for number, client in enumerate(slow):
                assert quick.call("PUBLISH", f"{number}.a", "early") == b":0\r\n"
                client.send(encode("PSUBSCRIBE", f"{number}.?", "other"))
                assert quick.call("PUBLISH", f"{number}.a", "late") == b":0\r\n"
        for number, client in enumerate(slow):
            heard = client.read_through(b"late\r\n") + client.read_until_quiet(0.2)
            pattern = b"$%d\r\n%d.?\r\n" % (len(f"{number}.?"), number)
            assert heard.endswith(
                b"4\r\n$8\r\npmessage\r\n"
                + pattern
                + pattern.replace(b"?", b"a")
                + b"$4\r\nlate\r\n"
            )
            assert heard.count(b"message") == 1


@pytest.mark.usefixtures("ours_only")
def test_a_client_does_not_hear_what_it_said_before_it_subscribed(
    own_server: Callable[..., Shardis],
) -> None:
    ours = own_server(shards=2, workers=2)
    with ours.client() as client:
        for number in range(20):
            name = f"name:{number}"
            queued = [("MULTI",), ("PUBLISH", name, "x"), ("EXEC",)] if number % 2 else []
            calls = [("PUBLISH", name, "x"), *queued, ("SUBSCRIBE", name), ("UNSUBSCRIBE", name)]
            client.send(b"".join(encode(*call) for call in calls))
            heard = client.read_through(b"$11\r\nunsubscribe") + client.read_until_quiet(0.02)
            assert b"$11\r\nunsubscribe" in heard
            assert b"message" not in heard


@pytest.mark.usefixtures("ours_only")
@pytest.mark.parametrize("transport", ["tcp", *["tls"] * HAS_OPENSSL])
def test_each_of_several_subscriptions_counts_from_its_own_time(
    own_server: Callable[..., Shardis], transport: str
) -> None:
    """A subscription starts when its SUBSCRIBE reaches the server's socket, not when it is read.

    A client sends three SUBSCRIBEs while its worker is suspended. Each channel must deliver exactly
    the messages that were published after its own SUBSCRIBE was sent.
    """
    ours = own_server(shards=2, workers=2, transport=transport)
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(ours.client()) for _ in range(4)]
        for client in clients:
            client.call("SUBSCRIBE", "first")
        pid, (mine, *_) = worker_of_two(ours, clients)
        with stopped(pid):
            quick = stack.enter_context(ours.client())
        for attempt in range(50):
            names = [f"{attempt}.{letter}" for letter in "abc"]
            with stopped(pid):
                begun = time.monotonic()
                for name in names:
                    mine.send(encode("SUBSCRIBE", name))
                    quick.send(encode("PUBLISH", name, "late") + encode("PUBLISH", names[-1], "x"))
                    assert quick.read_replies(2) == [b":0\r\n"] * 2
                seconds = time.monotonic() - begun
            heard = mine.read_through(names[-1].encode()) + mine.read_until_quiet(0.1)
            # The worker relies on the kernel's arrival timestamps, which get merged after about
            # 40 ms. Try again if sending took nearly that long.
            if seconds < 0.03:
                break
        assert heard.count(b"late") == 3
        assert heard.count(b"x\r\n") == 1


@pytest.mark.usefixtures("ours_only")
def test_a_subscriber_that_does_not_read_is_closed_and_holds_up_nobody(ours: Shardis) -> None:
    with ours.client() as client, ours.client() as slow, ours.client() as reader:
        client.call("CONFIG", "SET", "client-output-buffer-limit", "pubsub 1mb 0 0")
        try:
            slow.call("SUBSCRIBE", "a")
            reader.call("SUBSCRIBE", "a")
            message = "x" * 50_000
            for _ in range(400):
                reply = client.call("PUBLISH", "a", message)
                assert len(reader.read_reply()) > 50_000
                if reply == b":1\r\n":
                    break
            assert reply == b":1\r\n"
            slow.read_to_end()
            assert slow.closed
        finally:
            client.call("CONFIG", "SET", "client-output-buffer-limit", "pubsub 32mb 8mb 60")


@pytest.mark.usefixtures("ours_only")
def test_the_publisher_hears_itself_after_its_reply(ours: Shardis) -> None:
    """A client that publishes to its own subscription gets the reply first, then the message.

    Redis 7.2 does the same. Redis 7.0 sends the message first.
    """
    message = b">3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\n%d\r\n"
    with ours.client(resp=3) as client:
        client.call("SUBSCRIBE", "a")
        assert client.pipeline([["PUBLISH", "a", 1]]) == [b":1\r\n"]
        assert client.read_reply() == message % 1
        for call in ("MULTI", "PUBLISH a 2", "SET k 1"):
            client.call(*call.split())
        assert client.call("EXEC") == b"*2\r\n:1\r\n+OK\r\n"
        assert client.read_reply() == message % 2
        for call in ("MULTI", "PING", "PUBLISH a 3", "PING"):
            client.call(*call.split())
        assert client.call("EXEC") == b"*3\r\n+PONG\r\n:1\r\n+PONG\r\n"
        assert client.read_reply() == message % 3


@pytest.mark.usefixtures("ours_only")
def test_who_is_told_of_a_change_finds_it(ours: Shardis) -> None:
    """A subscriber must see the writes, on any shard, that were pipelined before the PUBLISH."""
    with ours.client() as client, ours.client() as listener, ours.client() as reader:
        listener.call("SUBSCRIBE", "a")
        for number in range(100):
            keys = [f"k{number}.{part}" for part in range(5)]
            client.send(
                b"".join(encode("SET", key, number) for key in keys)
                + encode("PUBLISH", "a", number)
            )
            listener.read_reply()
            assert reader.call("EXISTS", *keys) == b":5\r\n"
            client.read_replies(6)


@pytest.mark.usefixtures("ours_only")
def test_figures_of_subscriptions_are_those_of_redis(ours: Shardis, oracle: Oracle) -> None:
    found = []
    for server in (ours, oracle):
        with server.client() as client, server.client() as other:
            client.call("CLIENT", "SETNAME", "me")
            for call in ("SUBSCRIBE a", "PSUBSCRIBE x*", "SSUBSCRIBE s"):
                client.call(*call.split())
            other.call("SUBSCRIBE", "b")
            with server.client() as looks:
                stats = looks.call("INFO", "stats").split(b"\r\n")
                lines = looks.call("CLIENT", "LIST", "TYPE", "pubsub").split(b"\n")
            (line,) = [line for line in lines if b" name=me " in line]
            fields = dict(word.split(b"=", 1) for word in line.split())
            found.append([
                [line for line in stats if line.startswith(b"pubsub")],
                [fields[name] for name in (b"flags", b"sub", b"psub", b"ssub")],
                len([line for line in lines if b"id=" in line]),
            ])  # fmt: skip
    assert found[0] == found[1]


@pytest.mark.usefixtures("ours_only")
@pytest.mark.parametrize("resp", [2, 3])
def test_a_pipeline_of_subscriptions_is_answered_and_counted_as_in_redis(
    ours: Shardis, oracle: Oracle, resp: int
) -> None:
    draws = random.Random(resp)
    names = [kind + verb for kind in ("", "P", "S") for verb in ("SUBSCRIBE", "UNSUBSCRIBE")]
    others = [b"PING\r\n", b"SUBSCRIBE\r\n", b"subscribe {a}1\r\n", b"PSUBSCRIBE denied\r\n", b"\n"]
    channels = [f"{{a}}{number}" for number in range(5)]
    request = b"".join(
        encode(name, *draws.choices(channels, k=draws.randint(1, 2)))
        + (draws.choice(others) if draws.random() < 0.1 else b"")
        for name in draws.choices(names, k=150)
        for _ in range(draws.randint(1, 4))
    )
    found = []
    for server in (ours, oracle):
        with server.client() as admin, server.client(resp=resp) as client:
            admin.call("ACL", "SETUSER", "u", "on", "nopass", "+@all", *(f"&{c}" for c in channels))
            admin.call("CONFIG", "RESETSTAT")
            client.call("AUTH", "u", "")
            client.call("SUBSCRIBE", channels[0])
            client.send(request + encode("RESET"))
            answers = re.sub(rb"-NOPERM.*", b"-NOPERM", client.read_through(b"+RESET\r\n"))
            stats = admin.call("INFO", "commandstats")
            found.append((answers, sorted(re.findall(rb"\w+subscribe:calls=\d+", stats))))
            admin.call("ACL", "DELUSER", "u")
    assert found[0] == found[1]


@pytest.mark.usefixtures("ours_only")
def test_monitor_and_info_show_pipelined_subscriptions(ours: Shardis) -> None:
    with ours.client() as admin, ours.client() as monitor, ours.client() as client:

        def memory() -> int:
            return int(admin.call("INFO", "memory").split(b"mem_pubsub:")[1].split()[0])

        monitor.call("MONITOR")
        names = [b"channel:%d" % number for number in range(1000)]
        client.pipeline([["SUBSCRIBE", name] for name in names])
        assert re.findall(rb"channel:\d+", monitor.read_through(names[-1])) == names
        until(lambda: 100_000 < memory() < 400_000, 10)
        client.close()
        until(lambda: memory() == 0, 10)
