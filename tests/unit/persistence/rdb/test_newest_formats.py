"""Loads the formats of Redis 8.10, Redis 8.12 and Valkey 9.2, intact and damaged."""

from __future__ import annotations

import contextlib
import io
from random import Random

import pytest

from persistence.rdb.filtering import UnsupportedRecords
from persistence.rdb.loader import RdbError, RdbLoader
from protocol.slots import SLOTS
from replication.replica.rdb_splitter import RdbSplitter
from shardctl.common.type_filter import TypeFilter
from shards.execution.batch.replay import Replay
from tests.property.test_dump_corruption import damaged
from tests.support.datasets import ask
from tests.support.newest_rdb import (
    DUMPS,
    EXPIRY,
    FIELDS,
    HASH,
    NO_EVICT,
    RECORDED,
    UNSUPPORTED,
    VALUES,
    file,
    hashes,
    payload,
    record,
    string,
    template,
    templated,
)
from tests.support.rdb_writer import END_MS, WORDS, Writer, sealed
from tests.support.resp_client import encode
from tests.support.shard import Shard
from tests.support.snapshots import digest
from tests.support.soak import scaled

HALVES = [(0, SLOTS // 2 - 1, 0), (SLOTS // 2, SLOTS - 1, 1)]


def load(data, shard=None, **options):
    shard = shard or Shard()
    assert RdbLoader(shard.keyspace, data, **options).step(10**9)
    return shard


def split(data, piece_bytes, shard=None):
    """Divide a file as a replica does, and load all parts into one shard."""
    splitter, shard = RdbSplitter(16, HALVES), shard or Shard()
    for piece in [*(data[at : at + piece_bytes] for at in range(0, len(data), piece_bytes)), b""]:
        splitter.feed(piece)
        for _, part, is_last in splitter.take_pieces():
            assert is_last
            load(part, shard)
    return shard


def fields_of(shard, key):
    words = ask(shard, "HGETALL", key)
    return dict(zip(words[::2], words[1::2], strict=True))


def filtered(data):
    reports, output = [], io.BytesIO()
    types = TypeFilter(lambda *report: reports.append(report))
    types.copy_snapshot(data, output)
    return types, reports, output.getvalue()


@pytest.mark.parametrize("version", ["recorded", 15, 16, 17])
def test_templated_hashes_load_as_ordinary_ones(version):
    recorded = (RECORDED / "templates.rdb").read_bytes()
    shard = load(data := recorded if version == "recorded" else hashes(version, 24))
    for n in range(24):
        assert fields_of(shard, f"h{n}") == HASH
        assert int(ask(shard, "PEXPIRETIME", f"h{n}")) == (END_MS if n % 2 else -1)
    in_halves = Shard()
    for wanted in (b"\0\1", b"\1\0"):
        load(data, in_halves, slots=wanted * (SLOTS // 2))
    for other in (in_halves, split(data, 1), split(data, 4096), load(filtered(data)[2])):
        assert digest(other) == digest(shard)


def test_an_expired_templated_hash_is_skipped():
    past = b"\xfc\1" + bytes(7)
    records = [past + record(b"h", *form) for form in templated(1)]
    shard = Shard()
    shard.keyspace.now_ms = shard.now_ms
    assert ask(load(file(15, template(1), *records, string(b"k")), shard), "KEYS", "*") == [b"k"]


def test_the_files_of_several_primaries_may_reuse_template_ids():
    one, other = record(b"a", 32, b"\0\1x"), record(b"b", 32, b"\0\1y")
    data = file(15, template(0, [b"f"]), one, template(0, [b"g"]), other)
    for shard in (load(data), split(data, 7)):
        assert (fields_of(shard, "a"), fields_of(shard, "b")) == ({b"f": b"x"}, {b"g": b"y"})


def test_a_template_may_have_more_fields_than_a_listpack_counts():
    names = [b"f%d" % n for n in range(70_000)]
    shard = load(file(15, template(2**40, names), record(b"h", *templated(2**40, names, [])[5])))
    assert (ask(shard, "HLEN", "h"), ask(shard, "HGET", "h", "f69999")) == (b"70000", b"f69999")


def test_dropping_the_protection_from_eviction_is_logged_once(caplog):
    split(hashes(16, 24), 50)
    assert ["BLESS" in line for line in caplog.messages] == [True]


@pytest.mark.parametrize("prefix", [b"", NO_EVICT])
def test_payloads_carry_their_own_template(prefix):
    shard = Shard()
    for kind, value in templated(0):
        reply = shard.call("RESTORE", "h", 0, payload(16, kind, value, prefix), "REPLACE")
        assert reply == (b"-ERR Bad data format\r\n" if kind in (30, 32) else b"+OK\r\n")
        assert fields_of(shard, "h") == HASH


@pytest.mark.parametrize("name", ["templated hash", "compact templated hash"])
def test_a_recorded_payload_with_a_template_is_restored(name):
    assert (shard := Shard()).call("RESTORE", "h", 0, DUMPS[name]) == b"+OK\r\n"
    assert fields_of(shard, "h") == HASH


@pytest.mark.parametrize(
    ("server", "keys"), [("redis", ["bitmap", "large", "small"]), ("valkey", ["paths"])]
)
def test_the_unsupported_keys_of_a_recorded_file_are_named_or_left_out(server, keys):
    data = (RECORDED / f"unsupported-{server}.rdb").read_bytes()
    with pytest.raises(RdbError, match=f"Key '({'|'.join(keys)})' holds"):
        load(data)
    _, reports, copy = filtered(data)
    assert sorted(key for _, key, _ in reports) == keys
    assert digest(load(copy)) == digest(load(file(11, string(b"a"), string(b"b"))))


def test_a_replicated_himport_has_no_checksum():
    shard, unsealed = Shard(), payload(15, *templated(0)[0])[:-8] + bytes(8)
    assert Replay(shard.executor.runner, encode("RESTORE", "h", 0, unsealed, "REPLACE")).step(0)
    assert fields_of(shard, "h") == HASH


@pytest.mark.parametrize(
    "records",
    [
        *([record(b"h", *form)] for form in templated(1)[4:]),
        [template(1), record(b"h", *templated(1, VALUES[1:])[4])],
        [template(1), record(b"h", *templated(1, [*VALUES, b"more"])[4])],
        [template(1, [b"same"] * len(FIELDS)), record(b"h", *templated(1)[5])],
        [template(1, []), record(b"h", 32, b"\1")],
        [record(b"h", 31, b"\2\1\1f\1v")],
    ],
)
def test_a_hash_that_does_not_fit_its_template_is_refused(records):
    data = file(15, *records)
    for read in (load, lambda data: split(data, 5), RdbSplitter(16).feed):
        with pytest.raises(RdbError):
            read(data)


@pytest.mark.parametrize(("version", "kind", "value", "what"), UNSUPPORTED)
def test_an_unsupported_type_is_named_or_left_out(version, kind, value, what):
    label = EXPIRY + NO_EVICT * (version == 17)
    data = file(version, string(b"a"), label + record(b"odd", kind, value), string(b"b"))
    message = f"Key 'odd' holds {what}, which shardis does not support"
    for read in (load, lambda data: load(data, slots=bytes(SLOTS)), lambda data: split(data, 3)):
        with pytest.raises(RdbError, match=message):
            read(data)
    assert message.encode() in Shard().call("RESTORE", "odd", 0, payload(version, kind, value))
    _, reports, copy = filtered(data)
    assert reports == [(0, "odd", what)]
    assert digest(load(copy)) == digest(load(file(11, string(b"a"), string(b"b"))))


@pytest.mark.parametrize(
    ("version", "byte"), [(9, 30), (14, 29), (14, 242), (15, 241), (16, 33), (17, 37), (80, 23)]
)
def test_a_number_means_nothing_before_its_version(version, byte):
    data = file(version, record(b"k", byte, b"\1\1\1f\1v"), string(b"more"))
    for read in (load, filtered):
        with pytest.raises(RdbError, match=f"Unknown RDB type.*{byte}"):
            read(data)


@pytest.mark.parametrize(
    ("data", "advice"),
    [
        ((RECORDED / "compressed-valkey.rdb").read_bytes(), "rdbcompression yes"),
        (file(81, b"\xf2" + encode("DEL", "k")), "forkless sync"),
    ],
)
def test_other_files_of_valkey_are_refused_with_advice(data, advice):
    with pytest.raises(RdbError, match=advice):
        load(data, relaxed=True)


@pytest.mark.parametrize("version", [18, 79, 82, 999])
def test_a_future_version_needs_the_relaxed_check(version):
    with pytest.raises(RdbError, match=f"version {version}.*rdb-version-check relaxed"):
        load(file(version, string(b"k")))
    assert ask(load(file(version, string(b"k")), relaxed=True), "GET", "k") == b"v"
    for byte in (37, 240):
        with pytest.raises(RdbError, match=f"type or opcode {byte} at offset 9"):
            load(file(version, bytes([byte]), string(b"k")), relaxed=True)


def test_a_future_payload_needs_the_relaxed_check_except_in_a_replay():
    shard, command = Shard(), ("RESTORE", "k", 0, payload(18, 0, b"\1v"), "REPLACE")
    assert b"rdb-version-check relaxed" in shard.call(*command)
    assert Replay(shard.executor.runner, encode(*command)).step(0)
    assert ask(shard, "GETDEL", "k") == b"v"
    shard.context.settings.update({"rdb-version-check": "relaxed"})
    assert shard.call(*command) == b"+OK\r\n"
    assert shard.call("RESTORE", "new", 0, payload(18, 37, b"\1v")).startswith(b"-ERR Bad data")


@pytest.mark.parametrize(
    ("lines", "kept"),
    [
        ("SADD odd a; PEXPIREAT odd 9; SREM odd a; SADD other a", "PEXPIREAT odd 9; SADD other a"),
        ("DEL odd; SADD odd a", None),
        ("FLUSHALL; SADD odd a", None),
        ("SELECT 1; SADD odd a", None),
        ("SUNIONSTORE odd a b; SADD odd a", None),
        ("SWAPDB 0 1; SADD odd a; SELECT 1; SADD odd b", "SWAPDB 0 1; SADD odd a; SELECT 1"),
        ("SPEXPIREAT new 9 MEMBERS 1 a; SADD new b", "DEL new"),
        ("BITCONVERT new; SETBIT new 1 1; SET new v", "DEL new; SET new v"),
        ("BITROAROP OR new a b; SETBIT new 1 1", "DEL new"),
        ("PHSET new p FIELDS 1 f v; GET k", "GET k"),
    ],
)
def test_later_writes_do_not_recreate_a_part_of_a_left_out_key(lines, kept):
    types, *_ = filtered(file(17, record(b"odd", *UNSUPPORTED[1][1:3])))
    results = [one for line in lines.split("; ") for one in types.translate(line.encode().split())]
    assert b"; ".join(map(b" ".join, results)).decode() == (kept or lines)


@pytest.mark.parametrize("line", ["SUNIONSTORE new odd", "SMOVE odd new a", "RENAME odd new"])
def test_a_write_that_needs_a_left_out_key_is_refused(line):
    types, *_ = filtered(file(17, record(b"odd", *UNSUPPORTED[1][1:3])))
    with pytest.raises(RdbError, match="needs the key 'odd'"):
        types.translate(line.encode().split())


def damaged_records(draw):
    """Return a template and a value, with wrong numbers or wrong bytes."""
    writer = Writer(draw, draw.choice([0, 0, 0.03]))
    fields = draw.sample(WORDS, draw.randint(1, 5))
    forms = templated(3, draw.choices(WORDS, k=len(fields)), fields, writer)
    kind, value = draw.choice([*forms, *forms, (0, b"\1v"), *(one[1:3] for one in UNSUPPORTED)])
    parts = [template(3, fields, writer), bytes([kind]) + value]
    if not writer.lies:
        at = int(draw.random() < 0.8)
        parts[at] = damaged(draw, [parts[at]])
    return parts


@pytest.mark.long
@pytest.mark.parametrize("version", [17, 81])
def test_all_readers_agree_on_a_damaged_file(version):
    draw, shard, accepted = Random(version), Shard(), 0
    for _ in range(rounds := scaled(500, 50_000)):
        head, body = damaged_records(draw)
        head = head * (version == 17) + draw.choice([b"", EXPIRY])
        data, results = file(version, head, body[:1], b"\1k", body[1:]), []
        for read in (load, lambda data, shard: split(data, draw.randint(1, 300), shard)):
            try:
                read(data, shard).keyspace.check()
                results.append(digest(shard))
            except RdbError:
                results.append(None)
            ask(shard, "FLUSHALL")
        assert results[0] == results[1], data
        if results[0] is not None:
            accepted += 1
            load(data, shard, slots=bytes(SLOTS))
        with contextlib.suppress(RdbError):
            RdbSplitter(16).feed(data)
        with contextlib.suppress(RdbError):
            UnsupportedRecords(16, data).step(10**9)
        shard.call("RESTORE", "k", 0, sealed(body + bytes([version, 0])))
        shard.keyspace.check()
        ask(shard, "FLUSHALL")
    assert 0 < accepted < rounds
