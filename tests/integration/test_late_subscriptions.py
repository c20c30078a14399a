"""An unconfirmed SUBSCRIBE gets what others publish after it was sent, as in Redis."""

from __future__ import annotations

import pytest

from tests.support.certificates import HAS_OPENSSL
from tests.support.resp_client import RespClient, encode
from tests.support.servers import Configuration

pytestmark = pytest.mark.skipif(not HAS_OPENSSL, reason="no openssl command")
ROUNDS = 8


@pytest.fixture
def shardis(server_pool):
    return server_pool.get(Configuration(shards=3, workers=3, transport="tls"))


def messages(subscriber, publisher, channel):
    """All that is delivered from the confirmation on."""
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


EVENTS = "__keyspace@0__:k"
OWN_MESSAGES = {
    "pattern": ("mine", b"PUBLISH mine x\r\nGET k\r\npSubscribe m?ne\r\n"),
    "escapes": ("mine", b'PUBLISH mine x\r\nSUBSCRIBE "\\x6dine"\r\n'),
    "far behind": ("mine", b"PUBLISH mine x\r\n" + b"GET k\r\n" * 100 + b"SUBSCRIBE mine\r\n"),
    "script": ("mine", b"EVAL \"redis.call('PUBLISH', 'mine', 1)\" 2 a b\r\nSUBSCRIBE mine\r\n"),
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
