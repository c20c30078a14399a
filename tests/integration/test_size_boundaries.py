"""Values on both sides of each size at which an encoding changes travel to and from every oracle.

Collections are read from both ends, because only that uses a listpack's back-lengths.
"""

from __future__ import annotations

import asyncio

import pytest

from persistence.files.crc64 import checksum
from persistence.rdb import narrowing
from tests.support.durable import started
from tests.support.migrations import AT_ONCE, run, shardctl
from tests.support.patience import until
from tests.support.replicas import call, info, running
from tests.support.servers import Oracle

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

FORMATS = {"redis72": "redis-7.2", "redis8": "redis-8.8", "valkey9": "valkey-9.1"}
# LZF, a listpack's string headers and back-lengths, a list's plain nodes, and RDB lengths.
EDGES = (1, 20, 63, 125, 253, 4095, 8192, 2**14 - 6, 2**14 - 1, 2**16, 2**21 - 6)
SIZES = [edge + step for edge in EDGES for step in (-1, 0, 1)]
NUMBERS = [
    sign * 2**bits + step
    for bits in (0, 7, 12, 15, 23, 31, 63)
    for sign in (1, -1)
    for step in (-1, 0)
]
PACKED = (
    *(
        word
        for kind in ("hash", "set", "zset")
        for word in (f"--{kind}-max-listpack-value", "3000000")
    ),
    *("--list-max-listpack-size", "-5", "--sanitize-dump-payload", "yes"),
    *("--enable-debug-command", "yes", *AT_ONCE),
)


def fill(server, *, field_ttls):
    """Write the values, and return the commands that read them."""
    writes, reads = [], []
    for n, value in enumerate([*("x" * size for size in SIZES), *map(str, NUMBERS)]):
        writes += [
            ("SET", f"t{n}", value),
            ("RPUSH", f"l{n}", value, "a", value),
            ("SADD", f"s{n}", value),
            ("HSET", f"h{n}", "f", value, "g", "b"),
            ("ZADD", f"z{n}", "1", value, "2", "b"),
            ("XADD", f"x{n}", "1-1", "f", value),
            ("XADD", f"x{n}", "2-1", "f", "b"),
        ]
        reads += [f"GET t{n}", f"LINDEX l{n} -2", f"LRANGE l{n} 0 -1", f"SMEMBERS s{n}"]
        reads += [f"HMGET h{n} f g", f"ZREVRANGE z{n} 0 -1", f"XREVRANGE x{n} + -"]
        if field_ttls:
            writes += [("COPY", f"h{n}", f"e{n}"), ("HEXPIRE", f"e{n}", "9999", "FIELDS", "1", "f")]
            reads.append(f"HMGET e{n} f g")
    with server.client(60) as client:
        assert not [words[:2] for words in writes if client.call(*words).startswith(b"-")]
    return reads


def contents(server, reads):
    with server.client(60) as client:
        return {line: hash(client.call(*line.split())) for line in reads}


@pytest.mark.parametrize("release", FORMATS)
def test_every_size_arrives_by_full_sync_and_returns_by_export(release):
    with started(Oracle(*PACKED, release=release)) as theirs, running(*PACKED) as ours:
        reads = fill(theirs, field_ttls=release != "redis72")
        expected = contents(theirs, reads)
        run(ours, f"REPLICAOF 127.0.0.1 {theirs.port}")
        until(lambda: info(ours)["master_link_status"] == "up")
        run(ours, "REPLICAOF NO ONE")
        assert contents(ours, reads) == expected
        file = str(theirs.directory / "back.rdb")
        assert "--for redis-8.8" in shardctl(ours, "export", file).output
        shardctl(ours, "export", file, "--for", FORMATS[release])
        if release == "redis8":  # from 8.8.5 on, an older RDB version must have the wide form
            assert (theirs.directory / "back.rdb").read_bytes().startswith(b"REDIS0014")
        (theirs.directory / "back.rdb").rename(theirs.directory / "dump.rdb")
        assert run(theirs, "FLUSHDB") == run(theirs, "DEBUG RELOAD NOSAVE") == b"OK"
        assert contents(theirs, reads) == expected


def test_replicas_that_sync_together_each_get_their_own_form():
    with (
        running(*PACKED, "--repl-diskless-sync-delay", "1") as ours,
        started(Oracle(*PACKED, release="redis72")) as wide,
        started(Oracle(*PACKED, release="valkey9")) as narrow,
    ):
        expected = contents(ours, reads := fill(ours, field_ttls=False))
        for one in wide, narrow:
            run(one, f"REPLICAOF 127.0.0.1 {ours.port}")
        for one in wide, narrow:
            until(lambda one=one: info(one)["master_link_status"] == "up")
            assert contents(one, reads) == expected


@pytest.mark.parametrize("limit", [20, 1000])
@pytest.mark.parametrize("step", [1, 7, 1000])
def test_a_file_without_such_elements_passes_unchanged_in_any_chunks(monkeypatch, step, limit):
    monkeypatch.setattr(narrowing, "VALUE_BYTES_MAX", limit)
    data = b"REDIS0011\xfa\1a\1b\xfe\0\xfb\1\1\xfc12345678\0\1k\x30" + b"v" * 48 + b"\xff"
    data += checksum(data).to_bytes(8, "little")

    async def chunks():
        for at in range(0, len(data), step):
            yield data[at : at + step]

    async def converted():
        return b"".join([one async for one in narrowing.narrowing(chunks())])

    assert asyncio.run(converted()) == data


def test_only_the_two_real_forms_of_a_back_length_are_restored():
    def payload(*endings):
        element = b"\xf0" + (16378).to_bytes(4, "little") + b"x" * 16378
        body = b"".join(element + bytes.fromhex(one) for one in endings) + b"\xff"
        size = len(body) + 6
        pack = size.to_bytes(4, "little") + len(endings).to_bytes(2, "little") + body
        data = b"\x12\x01\x02\x80" + size.to_bytes(4, "big") + pack + b"\x0b\x00"
        return data + checksum(data).to_bytes(8, "little")

    with running(shards=1) as ours:
        assert call(ours, "RESTORE", "k", 0, payload("7fff", "00ffff", "7fff")) == b"+OK\r\n"
        assert run(ours, "RPOP k 3") == [b"x" * 16378] * 3
        for ending in "", "7f", "7ffe", "7fffff", "00ff", "007fff", "ffff":
            assert call(ours, "RESTORE", "k", 0, payload("7fff", ending)).startswith(b"-ERR")
