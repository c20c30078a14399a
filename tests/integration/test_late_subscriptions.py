"""As in Redis, a subscription takes effect when SUBSCRIBE is sent, even before its reply."""

from __future__ import annotations

import contextlib

import pytest

from tests.integration.test_one_clock import key_on
from tests.support.certificates import HAS_OPENSSL
from tests.support.processes import stopped
from tests.support.resp_client import RespClient, encode
from tests.support.servers import Configuration

pytestmark = [pytest.mark.long, pytest.mark.skipif(not HAS_OPENSSL, reason="no openssl command")]
ROUNDS = 8
A, B, C = (key_on(shard, 3).encode() for shard in range(3))


@pytest.fixture(params=[1, 3], ids=["1-shard", "3-shards"])
def shardis(request, server_pool):
    return server_pool.get(Configuration(shards=request.param, workers=3, transport="tls"))


def messages(subscriber, publisher, channel):
    """Return the payloads that `subscriber` has received since its subscription was confirmed.

    `publisher` sends an "end" marker to `channel`, to show where to stop reading.
    """
    while b"subscribe" not in subscriber.read_reply():
        pass
    publisher.call("PUBLISH", channel, "end")
    found = []
    while (text := subscriber.read_reply().split()[-1]) != b"end":
        found.append(text)
    return found


@pytest.mark.parametrize("is_tls", [False, True], ids=["tcp", "tls"])
@pytest.mark.parametrize(
    "first", ["", "GET k", "MSET a 1 b 2 c 3", "CLIENT SETNAME x", "HELLO 3", "PUBLISH other x"]
)
def test_a_subscription_counts_from_the_arrival_of_its_pipeline(shardis, first, is_tls):
    with RespClient(shardis.port) as publisher:
        for number in range(ROUNDS):
            channel = f"channel:{number}"
            with shardis.client() if is_tls else RespClient(shardis.port) as subscriber:
                publisher.call("PUBLISH", channel, "before")
                before = encode(*first.split()) if first else b""
                subscriber.send(before + encode("SUBSCRIBE", channel))
                publisher.call("PUBLISH", channel, "after")
                assert messages(subscriber, publisher, channel) == [b"after"]


def test_a_late_subscription_gets_the_withheld_message_of_a_transaction(server_pool):
    server = server_pool.get(Configuration(shards=3, workers=3, extra=("--appendonly", "yes")))
    with server.client() as publisher:
        for number in range(5 * ROUNDS):
            channel = f"channel:{number}"
            block = ("MULTI",), ("INCR", A), ("INCR", B), ("PUBLISH", channel, "after"), ("EXEC",)
            with server.client() as subscriber:
                subscriber.send(encode("GET", C) * (number % 2) + encode("SUBSCRIBE", channel))
                publisher.pipeline(block)
                assert messages(subscriber, publisher, channel) == [b"after"]


EVENTS = "__keyspace@0__:k"
OWN_MESSAGES = {
    "pattern": ("mine", b"PUBLISH mine x\r\nGET k\r\npSubscribe m?ne\r\n"),
    "escapes": ("mine", b'PUBLISH mine x\r\nSUBSCRIBE "\\x6dine"\r\n'),
    "far behind": ("mine", b"PUBLISH mine x\r\n" + b"GET k\r\n" * 100 + b"SUBSCRIBE mine\r\n"),
    "script": ("mine", b"EVAL \"redis.call('PUBLISH', 'mine', 1)\" 2 a b\r\nSUBSCRIBE mine\r\n"),
    "batched script": (
        "mine",
        b"SUNIONSTORE %b %b\r\n" % (A, B)
        + encode("EVAL", "redis.call('PUBLISH', 'mine', 1)", 2, A, B)
        + b"SUBSCRIBE mine\r\n",
    ),
    "event": (EVENTS, b"SET k 1\r\nSUBSCRIBE %b\r\n" % EVENTS.encode()),
}


@pytest.mark.parametrize("case", OWN_MESSAGES)
def test_a_subscription_gets_nothing_from_earlier_in_its_pipeline(shardis, case):
    channel, pipeline = OWN_MESSAGES[case]
    with RespClient(shardis.port) as publisher, RespClient(shardis.port) as subscriber:
        publisher.call("CONFIG", "SET", "notify-keyspace-events", "KA" if case == "event" else "")
        try:
            subscriber.send(pipeline)
            assert messages(subscriber, publisher, channel) == []
        finally:
            publisher.call("CONFIG", "SET", "notify-keyspace-events", "")


@contextlib.contextmanager
def all_stopped(pids):
    with contextlib.ExitStack() as stack:
        for pid in pids.values():
            stack.enter_context(stopped(pid))
        yield


@pytest.mark.parametrize("is_tls", [False, True], ids=["tcp", "tls"])
def test_a_subscription_in_a_later_read_does_not_get_its_own_message(shardis, is_tls):
    """A client that pipelines PUBLISH and then SUBSCRIBE does not receive its own message.

    The SUBSCRIBE reaches the socket before the PUBLISH runs, but the worker may read it only after
    the PUBLISH has been answered.
    """
    calls = [("PUBLISH", "mine", "x"), ("CLIENT", "UNBLOCK", 0), *[("ECHO", "x" * 4000)] * 50]
    workers = shardis.worker_pids()
    with RespClient(shardis.port) as publisher:
        for _ in range(ROUNDS):
            with shardis.client() if is_tls else RespClient(shardis.port) as subscriber:
                subscriber.pipeline([("SET", A, "x" * 1_000_000)] * 2)  # widens the TCP window
                with all_stopped(workers):
                    subscriber.send(b"".join(encode(*call) for call in calls))
                    subscriber.send(encode("SUBSCRIBE", "mine"))
                assert messages(subscriber, publisher, "mine") == []


@pytest.mark.parametrize("first", [("PUBLISH", "c", "own"), ("EVAL", "return 1", 2, A, B)])
def test_a_client_that_has_published_before_gets_what_it_missed(shardis, first):
    workers = shardis.worker_pids()
    with RespClient(shardis.port) as publisher, RespClient(shardis.port) as subscriber:
        for _ in range(ROUNDS):
            subscriber.call(*first)
            with all_stopped(workers):
                subscriber.send(encode("HELLO", 2) + encode("SUBSCRIBE", "c"))
                publisher.send(encode("PUBLISH", "c", "after"))
            assert publisher.read_reply().startswith(b":")
            assert messages(subscriber, publisher, "c") == [b"after"]
            subscriber.call("UNSUBSCRIBE")


@pytest.mark.parametrize("events", ["", "KA"])
@pytest.mark.parametrize("transport", ["tls", "unix"])
def test_a_subscription_behind_a_slow_read_gets_what_it_missed(server_pool, transport, events):
    server = server_pool.get(Configuration(shards=3, workers=3, transport=transport))
    with server.client() as publisher, server.client() as subscriber:
        publisher.call("CONFIG", "SET", "notify-keyspace-events", events)
        try:
            publisher.call("PUBLISH", B, "before")
            with stopped(server.shard_pids()[0]):
                subscriber.send(encode("PING") + encode("GET", A) + encode("SUBSCRIBE", B))
                assert subscriber.read_reply() == b"+PONG\r\n"
                publisher.call("PUBLISH", B, "after")
            assert messages(subscriber, publisher, B) == [b"after"]
        finally:
            publisher.call("CONFIG", "SET", "notify-keyspace-events", "")


@pytest.mark.parametrize("is_tls", [False, True], ids=["tcp", "tls"])
def test_a_former_subscriber_gets_nothing_from_before_its_next_subscription(shardis, is_tls):
    """Its SUBSCRIBE waited in the input, and took the time of a read from its earlier life."""
    with (
        RespClient(shardis.port) as publisher,
        shardis.client() if is_tls else RespClient(shardis.port) as subscriber,
    ):
        subscriber.call("SUBSCRIBE", "a")
        subscriber.call("UNSUBSCRIBE", "a")
        publisher.call("PUBLISH", "b", "before")
        subscriber.send(encode("CLIENT", "UNBLOCK", 0) + encode("SUBSCRIBE", "b"))
        assert messages(subscriber, publisher, "b") == []


@pytest.mark.parametrize("shardis", [3], indirect=True)
@pytest.mark.parametrize("is_tls", [False, True], ids=["tcp", "tls"])
def test_a_message_from_before_a_reset_is_not_delivered_again(shardis, is_tls):
    with (
        RespClient(shardis.port) as publisher,
        shardis.client() if is_tls else RespClient(shardis.port) as subscriber,
    ):
        subscriber.pipeline([("HELLO", 3), ("SUBSCRIBE", B)])
        with stopped(shardis.shard_pids()[0]):
            calls = [("GET", A), ("UNSUBSCRIBE", "other"), ("RESET",), ("SUBSCRIBE", B)]
            subscriber.send(b"".join(encode(*call) for call in calls))
            assert publisher.call("PUBLISH", B, "once") == b":1\r\n"
        heard = []
        while (reply := subscriber.read_reply()) != b"+RESET\r\n":
            heard.append(reply.split()[-1])
        assert (heard + messages(subscriber, publisher, B)).count(b"once") == 1
