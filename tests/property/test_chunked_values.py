"""Long values load and validate in chunks, with the same outcome as in one piece."""

import contextlib
from functools import cache
from random import Random
from typing import NamedTuple

import pytest

from persistence.files.rdb_length import pack_length
from persistence.rdb.loader import RdbError, RdbLoader
from persistence.rdb.validation import validate
from replication.replica.rdb_splitter import RdbSplitter
from shards.replica.replica import ShardReplica
from tests.production.huge_values import BATCH, KINDS
from tests.support.rollbacks import enable_scripts
from tests.support.shard import Shard
from tests.support.snapshots import digest, load, save

pytestmark = pytest.mark.long

LONG_BYTES = 512 << 10
LONG_KINDS = [name for name in KINDS if name != "tdigest"]  # which is compressed when it is saved
HEAD, END = b"REDIS0011", b"\xff" + bytes(8)


def string(data):
    return pack_length(len(data)) + data


class Sample(NamedTuple):
    rdb: bytes
    dump: bytes  # only of a short value
    digest: object


@cache
def sample(name, size):
    """Return a dataset whose value takes at least `size` bytes in an uncompressed file."""
    shard, kind, count = enable_scripts(Shard()), KINDS[name], 0
    commands = [("SET", "before", 1), ("SET", "after", 2), *kind.create(size * 3 // 2)]
    while commands:
        for command in commands:
            assert not shard.call(*command).startswith(b"-")
        is_short = kind.grow and len(save(shard.keyspace, compress=False)) < size
        new = range(count, count := count + max(min(BATCH, size // 100), count // 4))
        commands = kind.grow(new) if is_short else []
    shard.call("PEXPIREAT", name, 2**42)
    dump = shard.call("DUMP", name) if size < LONG_BYTES else b""
    return Sample(save(shard.keyspace, compress=False), dump, digest(shard))


def cuts(data, rng, longest):
    at = 0
    while at < len(data):
        yield data[at : (at := at + rng.randint(1, longest))]


def is_accepted(read):
    with contextlib.suppress(RdbError):
        read()
        return True
    return False


def check_as_replica(data):
    splitter = RdbSplitter(16, checked=False)
    for piece in (*cuts(data, Random(0), 100_000), b""):
        splitter.feed(piece)


def loads_whole(data):
    loader = RdbLoader(Shard().keyspace, data, preamble=True, checked=False, replace=True)
    return is_accepted(lambda: loader.step(10**9)) and loader.position == len(data)


@pytest.mark.parametrize("name", LONG_KINDS)
def test_a_replica_passes_a_long_value_on_before_it_is_complete(name):
    source, shard = sample(name, 2 * LONG_BYTES), enable_scripts(Shard())
    data, sizes = source.rdb, []
    replica, splitter = ShardReplica(shard.executor.runner), RdbSplitter(16, [(0, 16383, 0)])
    replica.answer({"step": "begin"})
    for piece in (*cuts(data, Random(name), 50_000), b""):
        splitter.feed(piece)
        for _, file, is_last in splitter.take_pieces():
            sizes.append(len(file))
            is_paused = replica.stage(file, is_last=is_last)
            while is_paused:
                is_paused = replica.stage(b"", is_last=True)
    assert replica.answer({"step": "commit", "libraries": []}) == splitter.loaded == 3
    assert max(sizes) < 1.5 * LONG_BYTES < len(data)
    assert digest(shard) == source.digest
    shard.keyspace.check()


@pytest.mark.parametrize("name", KINDS)
def test_the_input_may_stop_at_any_byte_while_other_keys_change(name):
    source, shard = sample(name, 20_000), Shard()
    value = source.dump.partition(b"\r\n")[2][:-12]
    start = HEAD + value[:1] + string(b"k")
    loader = RdbLoader(shard.keyspace, start, chunked=True, partial=True)
    pieces = iter([*cuts(value[1:-1], Random(name), 40), value[-1:] + END])
    while not loader.step(0):
        shard.call("APPEND", "other", "x" * 5)
        if loader.needs_input:
            loader.extend(next(pieces))
    shard.call("DEL", "other")
    shard.keyspace.check()
    assert digest(shard) == digest(load(start + value[1:] + END))


@pytest.mark.parametrize("name", LONG_KINDS)
def test_an_abandoned_value_is_freed(name):
    data, shard = sample(name, 2 * LONG_BYTES).rdb, Shard()
    loader = RdbLoader(shard.keyspace, data, chunked=True)
    while loader.position < LONG_BYTES:
        assert not loader.step(0)
    assert loader.is_in_value
    del loader
    assert shard.call("EXISTS", name) == b":0\r\n"
    shard.keyspace.check()


@pytest.mark.parametrize("name", LONG_KINDS)
def test_validation_accepts_exactly_the_damaged_values_that_load(name):
    whole, rng = sample(name, 2 * LONG_BYTES).rdb, Random(name)
    check_as_replica(whole)
    assert validate(whole) == []
    for _ in range(8):
        at = rng.choice([rng.randrange(len(whole)), rng.randrange(80), -rng.randrange(9, 80)])
        data = whole[:at] + rng.randbytes(1) + whole[at + 1 :]
        assert is_accepted(lambda data=data: check_as_replica(data)) == loads_whole(data), at
    with pytest.raises(RdbError, match="Short read"):
        load(whole[:-1000], chunked=True)


@pytest.mark.parametrize(("kind", "rest"), [(2, b""), (4, b"\x01v"), (5, bytes(8))])
@pytest.mark.parametrize(("last", "is_valid"), [(b"\xc0\x07", False), (b"\xc0\x08", True)])
def test_validation_finds_a_distant_duplicate_in_another_form(kind, rest, last, is_valid):
    members = [string(b"7"), *(string(b"%060d" % n) for n in range(20_000)), last]
    value = pack_length(len(members)) + b"".join(member + rest for member in members)
    data = HEAD + bytes([kind]) + string(b"k") + value + END
    assert is_accepted(lambda: check_as_replica(data)) == loads_whole(data) == is_valid


@pytest.mark.parametrize("quantization", ["NOQUANT", "Q8", "BIN"])
@pytest.mark.parametrize("projection", [(), ("REDUCE", 70)])
def test_a_long_vector_set_is_validated_in_every_form(projection, quantization):
    shard, rng = Shard(), Random(1)
    for number in range(200):
        vector = "VALUES", 130, *(str(rng.random()) for _ in range(130))
        reply = shard.call("VADD", "k", *projection, *vector, f"{number:04000}", quantization)
        assert reply == b":1\r\n"
    whole = save(shard.keyspace, compress=False)
    assert len(whole) > LONG_BYTES
    check_as_replica(whole)
    for at in range(20, 50):  # the header
        data = whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :]
        assert is_accepted(lambda data=data: check_as_replica(data)) == loads_whole(data), at


def test_a_long_compressed_string_is_unpacked_as_it_arrives():
    shard, rng = Shard(), Random(1)
    shard.call("SET", "k", b"".join(rng.randbytes(50) * rng.randint(1, 8) for _ in range(15_000)))
    whole = save(shard.keyspace, frozen_bytes_min=1 << 30)
    assert LONG_BYTES < len(whole) < int(shard.call("STRLEN", "k")[1:]) // 2
    assert digest(load(whole, chunked=True)) == digest(shard)
    outcomes = set()
    for at in range(LONG_BYTES, LONG_BYTES + 60):
        data = whole[:at] + b"\xff" + whole[at + 1 :]
        outcomes.add(is_valid := loads_whole(data))
        assert is_accepted(lambda data=data: check_as_replica(data)) == is_valid
    assert outcomes == {False, True}


@pytest.mark.parametrize("excess", [0, 1])
@pytest.mark.parametrize("is_wanted", [False, True])
def test_only_a_value_above_the_threshold_takes_several_steps(excess, is_wanted):
    data, shard = (
        HEAD + b"\0" + string(b"k") + string(bytes(LONG_BYTES - 5 + excess)) + END,
        Shard(),
    )
    loader = RdbLoader(shard.keyspace, data, chunked=True, slots=bytes([is_wanted]) * 16384)
    assert loader.step(0) != excess
    assert loader.step(10**9)
    assert shard.keyspace.total_size == is_wanted
