"""Sentinel's parsers handle malformed input from servers and other sentinels."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from random import Random

import pytest

from protocol.settings.words import text_of
from sentinel.core import gossip
from sentinel.core.environment import ErrorReply
from sentinel.core.messages import Report
from sentinel.runtime.outbound import REPLY_BYTES_MAX, reply_reader
from tests.sentinel.world import World

REPLIES = b"+PONG\r\n-ERR no\r\n*3\r\n:1\r\n$2\r\n\r\n\r\n$-1\r\n$0\r\n\r\n"


def mutations(data: bytes) -> Iterator[bytes]:
    rng = Random(1)
    for _ in range(1000):
        at = rng.randrange(len(data))
        noise = rng.choice((b"", b"-", b"9" * 20, b"99999", b",", b"\r\n", rng.randbytes(1)))
        yield data[:at] + noise + data[at + rng.randrange(3) :]


def test_replies_may_be_split_anywhere() -> None:
    for at in range(len(REPLIES)):
        reader = reply_reader()
        values = reader.feed(REPLIES[:at]) + reader.feed(REPLIES[at:])
        assert values == ["PONG", ErrorReply("ERR no"), [1, "\r\n", None], ""]
        assert reader.feed(b"*0\r\n") == [[]]


def test_bad_replies_raise_only_value_errors() -> None:
    for data in (b"HTTP/1.1", b"*1\r\n" * 5000 + b":1\r\n", b"+" * (REPLY_BYTES_MAX + 1)):
        with pytest.raises(ValueError, match="the reply is"):
            reply_reader().feed(data)
    for data in mutations(REPLIES):
        with contextlib.suppress(ValueError):
            reader, whole = reply_reader(), reply_reader().feed(data)
            assert [value for byte in data for value in reader.feed(bytes([byte]))] == whole


def test_the_size_limit_applies_to_each_whole_reply() -> None:
    half = b"$%d\r\n%b\r\n" % (REPLY_BYTES_MAX // 2, bytes(REPLY_BYTES_MAX // 2))
    assert len(reply_reader().feed(3 * half)) == 3
    with pytest.raises(ValueError, match="too large"):
        reply_reader().feed(b"*2\r\n" + 2 * half)


def test_a_damaged_info_reply_yields_only_valid_ports() -> None:
    for data in mutations(b"role:master\r\nslave0:ip=::1,port=7\r\nslave_priority:1\r\n"):
        assert all(0 < port < 65536 for _, port in Report.parse(text_of(data)).replicas)


def test_no_hello_makes_the_saved_state_unloadable() -> None:
    sentinel = World(sentinels=1).sentinels[0]
    clean = sentinel.disk
    for data in mutations(b"127.0.0.1,9,%b,5,main,127.0.0.1,2,5" % (b"a" * 40)):
        gossip.receive(sentinel.state, text_of(data))
        sentinel.save()
        saved = sentinel.disk
        sentinel.start()
        assert sentinel.disk == saved
        sentinel.disk = clean
        sentinel.start()
