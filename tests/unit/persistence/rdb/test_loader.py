"""The RDB loader: file structure, rejected input, and skipped content."""

from __future__ import annotations

from pathlib import Path
from random import Random
from struct import pack

import pytest

from persistence.files.crc64 import checksum
from persistence.files.snapshot_set import Source
from persistence.rdb.loader import RdbError, RdbLoader
from persistence.rdb.loading import Loading
from shards.keyspace.keyspace import Keyspace
from tests.support.rdb_writer import Writer
from tests.support.shard import START_MS, Shard
from tests.support.slots import slot
from tests.support.snapshots import digest, load, save

HEAD = b"REDIS0011"
SELECT_0 = b"\xfe\x00"


def sealed(body: bytes, head: bytes = HEAD) -> bytes:
    data = head + body + b"\xff"
    return data + pack("<Q", checksum(data))


def string(key: bytes, value: bytes) -> bytes:
    return b"\x00" + bytes([len(key)]) + key + bytes([len(value)]) + value


def filled() -> Shard:
    shard = Shard()
    shard.call("SET", "a", "1")
    shard.call("SET", "b", "x" * 100_000)
    shard.call("RPUSH", "list", *range(500))
    shard.call("SADD", "set", *range(300))
    shard.call("HSET", "hash", *range(2000))
    shard.call("ZADD", "zset", *range(600))
    shard.call("XADD", "stream", "1-1", "f", "v", database=3)
    shard.call("XGROUP", "CREATE", "stream", "g", "0", database=3)
    shard.call("XREADGROUP", "GROUP", "g", "c", "STREAMS", "stream", ">", database=3)
    return shard


def test_what_is_saved_is_loaded_with_its_encodings() -> None:
    shard = filled()
    loaded = load(save(shard.keyspace))
    assert digest(loaded) == digest(shard)
    for key in (b"a", b"b", b"list", b"set", b"hash", b"zset"):
        assert loaded.keyspace.encoding(0, key) == shard.keyspace.encoding(0, key)


def test_expired_keys_are_left_out_but_of_the_base_of_a_log() -> None:
    expired = b"\xfc" + pack("<Q", START_MS - 1) + string(b"gone", b"1")
    data = sealed(SELECT_0 + expired + string(b"here", b"1"))
    assert list(load(data).keyspace.keys(0)) == [b"here"]
    shard = load(data, preamble=True)
    assert shard.keyspace.size(0) == 2


def test_only_keys_of_the_wanted_slots_are_loaded() -> None:
    shard = filled()
    data = save(shard.keyspace)
    wanted = bytes(number % 2 for number in range(16384))
    other = bytes(1 - number % 2 for number in range(16384))
    for slots, rest in ((wanted, 1), (other, 0)):
        loaded = load(data, slots=slots)
        for database in (0, 3):
            assert set(loaded.keyspace.keys(database)) == {
                key for key in shard.keyspace.keys(database) if slot(key) % 2 == rest
            }


def test_the_use_of_keys_is_kept() -> None:
    data = sealed(SELECT_0 + b"\xf8\x0a" + string(b"idle", b"1") + string(b"new", b"1"))
    loaded = load(data)
    assert loaded.keyspace.idle_seconds(0, b"idle") == 10
    assert loaded.keyspace.idle_seconds(0, b"new") == 0


@pytest.mark.parametrize("trim", ["XTRIM s MINID 3", "XADD s MINID 3 4-0 f v"])
def test_a_stream_whose_first_node_has_only_deleted_entries_is_loaded(trim: str) -> None:
    """A stream can be saved and loaded even if its first node has only deleted entries.

    As in Redis, trimming can leave such a node if the node's last entry was deleted beforehand.
    """
    shard = Shard()
    shard.keyspace.set_limits({"stream-node-max-entries": 3})
    for id in ("1-0", "2-0", "3-0"):
        shard.call("XADD", "s", id, "f", "v")
    shard.call("XDEL", "s", "3-0")
    shard.call(*trim.split())
    assert digest(load(save(shard.keyspace))) == digest(shard)


def test_a_stream_with_wide_flags_can_be_trimmed() -> None:
    """The first entry's flags are an eight-byte integer, which is unusual but valid.

    XTRIM rewrites the flags in a shorter encoding, so the listpack shrinks.
    """
    writer = Writer(Random(0))
    entries = [each for ms in (b"0", b"1", b"2") for each in (b"2", ms, b"0", b"v", b"4")]
    packed = writer.listpack([b"3", b"0", b"1", b"f", b"0", *entries])
    flags = packed.index(b"\x00\x01\x02\x01") + 2
    wide = b"\xf4\x02" + bytes(7) + b"\x09"
    packed = pack("<I", len(packed) + 8) + packed[4:flags] + wide + packed[flags + 2 :]
    nodes = b"\x01\x10" + pack(">QQ", 1, 0) + bytes([len(packed)]) + packed
    shard = load(sealed(b"\x0f\x01s" + nodes + b"\x03\x03\x00\x00"))
    assert shard.call("XTRIM", "s", "MINID", "3") == b":2\r\n"
    assert digest(load(save(shard.keyspace))) == digest(shard)


def test_keys_without_elements_are_left_out() -> None:
    empty = b"\x02\x01s\x00" + b"\x04\x01h\x00" + b"\x12\x01l\x00"
    shard = Shard()
    loader = RdbLoader(shard.keyspace, sealed(SELECT_0 + empty + string(b"a", b"1")))
    assert loader.step(10**6)
    assert loader.empty == [b"s", b"h", b"l"]
    assert loader.loaded == 1


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"", "Short read"),
        (b"REDIS", "Short read"),
        (b"NOREDIS11", "Wrong signature"),
        (b"REDIS0018", "Can't handle RDB format version 18"),
        (b"REDIS0080", "Can't handle RDB format version 80"),
        (b"VALKEY011", "Can't handle RDB format version 11"),
        (b"VALKEY082", "Can't handle RDB format version 82"),
        (b"VALKEY080\xf3\x01j\x01\x00\x05", "during a slot import"),
        (b"VALKEY080\x1b\x01a\x00", "type 27"),
        (b"REDIS0014\x96\x01a\x00", "type 150"),
        (b"REDIS0014\x1c\x02a\n\x00", r"Key 'a\\n' holds an array"),
        (b"REDIS0013\xf3\x01meta\x02\x07\x05\x01x\x00\x00\x01a", "Key 'a' holds module metadata"),
        (b"REDIS0000", "Can't handle RDB format version 0"),
        (b"REDISabcd", "Can't handle RDB format version 0"),
        (HEAD, "Short read"),
        (HEAD + SELECT_0 + string(b"a", b"1"), "Short read"),
        (sealed(SELECT_0)[:-1], "Short read"),
        (sealed(SELECT_0)[:-8] + b"foobar00", "CRC error"),
        (sealed(b"\xfe\x10"), "more than 16 databases"),
        (sealed(string(b"a", b"1") + string(b"a", b"2")), "duplicated key 'a'"),
        (sealed(b"\x07\x01a\x81" + bytes(8)), "Key 'a' holds .* module type 'AAAAAAAAA'"),
        (sealed(b"\x06\x01a\x00"), "Key 'a' holds .* module type"),
        (sealed(b"\xf7\x81" + bytes(8) + b"\x09"), "Corrupt AUX module data"),
        (HEAD + b"\xf7\x81" + bytes(8) + b"\x02\x01\x05\x09ab", "Short read"),
        (sealed(b"\xf6\x00"), "Pre-release function"),
        (sealed(b"\x63\x01a\x00"), "type 99"),
        (sealed(b"\x02\x01s\x80\xff\xff\xff\xff"), "corrupt|Short read"),
    ],
)
def test_what_is_damaged_is_refused_by_name(data: bytes, reason: str) -> None:
    with pytest.raises(RdbError, match=reason):
        load(data)


@pytest.mark.parametrize("digits", [400, 5000])
def test_nonsense_that_a_file_says_of_itself_is_passed_over(tmp_path: Path, digits: int) -> None:
    """A `used-mem` field with an absurdly large number is ignored, and the RDB file still loads.

    400 digits are too many for a float, and 5000 are too many for Python's int().
    """
    path = tmp_path / "dump.rdb"
    path.write_bytes(save(filled().keyspace, aux=[(b"used-mem", b"9" * digits)]))
    keyspace = Keyspace(16, bytes(16), 1)
    loading = Loading(keyspace, [Source(path, whole=True)])
    while not loading.step(10**6):
        pass
    assert loading.used_memory == 0
    assert keyspace.size(0) == 6


def test_a_file_without_a_checksum_is_taken_as_it_is() -> None:
    shard = Shard()
    loader = RdbLoader(shard.keyspace, sealed(string(b"a", b"1"))[:-8] + bytes(8))
    assert loader.step(10**6)
    assert loader.remarks
    unchecked = sealed(string(b"a", b"1"))[:-8] + b"foobar00"
    assert load(unchecked, checked=False).keyspace.size(0) == 1


def test_oldest_versions_have_no_checksum() -> None:
    assert load(b"REDIS0001" + SELECT_0 + string(b"a", b"1") + b"\xff").keyspace.size(0) == 1


@pytest.mark.parametrize("kind", [12, 17], ids=["ziplist", "listpack"])
# Regression: a set with -inf or equal scores looked unsorted, and rebuilding it turned -0 into 0.
@pytest.mark.parametrize("first", [b"-inf", b"0", b"-1"])
def test_a_packed_score_of_minus_zero_keeps_its_sign(kind: int, first: bytes) -> None:
    """A score of -0 stays -0 when a ziplist or listpack sorted set is loaded."""
    writer = Writer(Random(1))
    packed = (writer.ziplist if kind == 12 else writer.listpack)([b"a", first, b"b", b"-0"])
    shard = load(sealed(bytes([kind]) + b"\x01z" + writer.string(packed)))
    assert shard.call("ZSCORE", "z", "b") == b"$2\r\n-0\r\n"
