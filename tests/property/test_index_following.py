"""Checks that a shard's search indexes stay in sync with its keys under random writes.

The expected contents of an index are found by reading every key directly.
"""

import gc
import json
import sys
import tracemalloc
from itertools import count, pairwise
from random import Random

import pytest

from protocol.errors import CommandError
from shards.execution.undo.undo import Undo
from shards.modules.search.index import catalog, follower, scan
from shards.modules.search.index.access import open_index
from shards.modules.search.schema.parser import create_command, parse_create
from shards.modules.search.vectors import graph
from tests.support.resp_client import parse
from tests.support.rollbacks import OWNED, new_shard, run_script
from tests.support.slots import slot

pytestmark = pytest.mark.long

KEYS = [b"%b%d" % (prefix, n) for prefix in (b"a:", b"a:b:", b"c:") for n in range(8)]
DEFINITIONS = {
    b"wide": "PREFIX 2 a: c: SCHEMA n NUMERIC SORTABLE",
    b"narrow": "PREFIX 1 a:b: SCHEMA n NUMERIC SORTABLE",
    b"json": "ON JSON SCHEMA $.n AS n NUMERIC SORTABLE",
}
PREFIXES = {b"wide": (b"a:", b"c:"), b"narrow": (b"a:b:",), b"json": (b"",)}


def creation(name):
    return ["FT.CREATE", name, *DEFINITIONS[name].split()]


def random_write(rng, keys):
    key, other = rng.choice(keys), rng.choice(keys)
    number, ttl = rng.randrange(5), rng.randrange(1, 40)
    return rng.choice(
        [
            *[["HSET", key, "n", number, "t", number]] * 4,
            *[["JSON.SET", key, "$", json.dumps({"n": rng.choice([number, None, "bad"])})]] * 2,
            ["JSON.NUMINCRBY", key, "$.n", 1],
            ["HSET", key, "n", "bad"],
            ["HINCRBY", key, "n", 1],
            ["HDEL", key, rng.choice("nt")],
            ["HPEXPIRE", key, ttl, "FIELDS", 1, rng.choice("nt")],
            ["HPERSIST", key, "FIELDS", 1, "n"],
            ["PEXPIRE", key, ttl],
            ["PERSIST", key],
            ["DEL", key],
            ["DEL", key],
            ["SET", key, 1],
            ["RENAME", key, other],
            ["COPY", key, other, "REPLACE"],
            ["COPY", key, other, "DB", 1, "REPLACE"],
            ["MOVE", key, 1],
            ["SUNIONSTORE", key, other],
        ]
    )


def expected(shard, name, keys):
    """Return {key: value of its field "n"} for the `keys` that index `name` should contain.

    The values are read with HGET or JSON.GET, not through the index.
    """
    found = {}
    for key in keys:
        if not key.startswith(PREFIXES[name]):
            continue
        kind = shard.call("TYPE", key)
        if name == b"json" and kind == b"+ReJSON-RL\r\n":
            found[key] = json.loads(parse(shard.call("JSON.GET", key)).value)["n"]
        elif name != b"json" and kind == b"+hash\r\n" and shard.call("HLEN", key) != b":0\r\n":
            found[key] = parse(shard.call("HGET", key, "n")).value
    return {
        key: None if value is None else float(value)
        for key, value in found.items()
        if value not in ("bad", b"bad")
    }


def indexed(shard, name):
    shard.executor.runner.refresh_time()
    view = open_index(shard.context, name)
    index = view.index
    index.check()
    return {index.keys[doc_id]: index.fields[b"n"].sort_value(doc_id) for doc_id in view.visible}


def roll_back_everything(shard, rng, keys, name):
    """Run a random transaction, roll it back, and check that the index definitions are unchanged.

    The transaction writes to `keys`, and reads the search index `name`. It may then run a command
    that changes the definitions, such as FT.DROPINDEX or FLUSHALL.
    """
    before = shard.context.search.commands()
    undo = Undo(shard.keyspace)
    undo.begin()
    for _ in range(3):
        shard.call(*random_write(rng, keys))
    indexed(shard, name)  # makes the index process those writes
    changes = [["FLUSHALL"], ["FT.DROPINDEX", name, "DD"], ["FT.ALIASADD", "x", name]]
    shard.call(*rng.choice([*changes, ["DBSIZE"], ["SWAPDB", 0, 1]]))
    shard.context.search.run_slice(0)
    undo.put_back()
    assert shard.context.search.commands() == before


def move_slot(shard, rng, key, keys):
    """Simulate migrating the slot of `key` away from the shard, or back if it is already away.

    `keys` lists the keys whose slots the shard owns, and is updated in place.
    """
    if key not in keys:
        keys.append(key)
        if rng.random() < 0.5:  # the key was deleted while away, so the index is not notified
            shard.keyspace.delete(0, key)
    elif len(keys) > 1:
        keys.remove(key)
    away = {slot(key) for key in KEYS if key not in keys}
    owned = bytearray(OWNED)
    for number in away:
        owned[number] = 0
    shard.executor.runner.set_slots(bytes(owned))


@pytest.mark.parametrize("seed", range(4))
def test_indexes_match_the_keys(seed, monkeypatch):
    rng, shard, keys = Random(seed), new_shard(), list(KEYS)
    clock = iter(range(1 << 60))
    # So that a time slice ends after a few steps.
    monkeypatch.setattr(follower, "monotonic", lambda: next(clock))
    monkeypatch.setattr(scan, "PAGE_KEYS", 2)
    if seed % 2:
        monkeypatch.setattr(scan, "PREFIXES_COMPARED_MAX", 1)
        monkeypatch.setattr(follower, "QUERY_SWEEP_DOCUMENTS_MAX", 0)
        monkeypatch.setattr(follower, "SEPARATE_SCANS_MAX", 1)
        monkeypatch.setattr(follower, "BURST_GAP_SECONDS", 100)
    shard.keyspace.replica = seed == 3  # expired keys stay
    for name in DEFINITIONS:
        assert shard.call(*creation(name)) == b"+OK\r\n"
    for _ in range(1200):
        chance, name = rng.random(), rng.choice([*DEFINITIONS])
        if chance < 0.5:
            shard.call(*random_write(rng, keys))
        elif chance < 0.6:
            writes = [random_write(rng, keys) for _ in range(4)]
            local = [one for one in writes if "DB" not in one and one[0] != "MOVE"]
            run_script(shard, local, commit=False)
        elif chance < 0.7:
            shard.now_ms += rng.randrange(10)
        elif chance < 0.82:
            shard.executor.runner.refresh_time()
            shard.context.search.follower.run_slice(rng.randrange(6))
        elif chance < 0.86:
            move_slot(shard, rng, rng.choice(KEYS), keys)
        elif chance < 0.87:
            shard.call("SWAPDB", 0, 1)
        elif chance < 0.88:
            assert shard.call("FT.DROPINDEX", name) == shard.call(*creation(name)) == b"+OK\r\n"
        elif chance < 0.90:
            roll_back_everything(shard, rng, keys, name)
        elif chance < 0.91:
            shard.call("FT.ALTER", name, "SCHEMA", "ADD", "$.t" if name == b"json" else "t", "TAG")
        else:
            assert indexed(shard, name) == expected(shard, name, keys)
    shard.keyspace.check()


def test_altering_an_index_does_not_keep_the_documents_of_a_lost_slot():
    shard, keys = new_shard(), list(KEYS)
    shard.call("HSET", "a:0", "n", 1)
    shard.call(*creation(b"wide"))
    assert indexed(shard, b"wide") == {b"a:0": 1}
    move_slot(shard, Random(0), b"a:0", keys)
    shard.keyspace.delete(0, b"a:0")
    assert shard.call("FT.ALTER", "wide", "SCHEMA", "ADD", "t", "TAG") == b"+OK\r\n"
    assert indexed(shard, b"wide") == {}


@pytest.mark.parametrize("seed", range(3))
def test_the_parser_refuses_or_round_trips_any_arguments(seed):
    rng, accepted, errors = Random(seed), 0, []
    options = b"ON JSON|ON HASH|PREFIX 1 a|PREFIX 0|STOPWORDS 0|STOPWORDS 1 x|SCORE 0.1|"
    options += b"NOHL|LANGUAGE german|SCORE_FIELD $.s|FILTER|7"
    fields = b"TEXT|TEXT WEIGHT 0.3 NOSTEM|TAG|TAG SEPARATOR ; CASESENSITIVE|"
    fields += b"NUMERIC SORTABLE UNF|GEO INDEXMISSING|"
    fields += b"VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC IP"
    for _ in range(500):
        words = b" ".join(rng.choices(options.split(b"|"), k=rng.randrange(4))).split()
        words.append(b"SCHEMA")
        for number in range(rng.randrange(1, 4)):
            words += [b"$.f%d" % number, *rng.choice(fields.split(b"|")).split()]
        for _ in range(rng.randrange(3)):
            at = rng.randrange(len(words))
            words[at : at + 1] = rng.choice([[], [b""], [b"\xff\r\n"], [rng.choice(words)]])
        try:
            definition = parse_create([b"FT.CREATE", b"index", *words])
        except CommandError as error:
            errors.append(error.message)
        else:
            accepted += 1
            assert parse_create(create_command(definition)) == definition
    assert accepted > 100
    assert b"\n" not in b"".join(errors)


@pytest.fixture
def start_counting():
    """A function that starts counting Python's allocated memory blocks.

    After `count = start_counting()`, each call of `count()` returns the current number.
    """

    def start():
        gc.collect()  # or the garbage of earlier tests could count as freed
        if sys.getallocatedblocks():
            return sys.getallocatedblocks
        # With PYTHONMALLOC=malloc, as under ASAN, getallocatedblocks always returns 0. Fall back on
        # the much slower tracemalloc.
        tracemalloc.start()
        return lambda: len(tracemalloc.take_snapshot().traces)

    yield start
    tracemalloc.stop()


@pytest.mark.parametrize("command", ["FT.DROPINDEX words", "FLUSHALL", "SWAPDB 0 1"])
def test_a_discarded_index_is_freed_in_steps(command, monkeypatch, start_counting):
    shard = new_shard()
    # So that a time slice ends after a step or two.
    monkeypatch.setattr(catalog, "monotonic", count().__next__)
    for number in range(9000):
        shard.call("HSET", f"a:{number}", "t", f"w{number}")
    count_blocks = start_counting()
    shard.call(
        "FT.CREATE", "words", "SCHEMA", "t", "TEXT", "SORTABLE", "t", "AS", "g", "TAG", "SORTABLE"
    )
    native = open_index(shard.context, b"words").index.fields[b"t"].vocabulary
    blocks, sizes = [count_blocks()], [native.memory()]
    shard.call(*command.split())
    blocks.append(count_blocks())
    while shard.context.search.run_slice(3):
        blocks.append(count_blocks())
        sizes.append(native.memory())
    assert native.memory() < sizes[0] / 2
    assert max(before - after for before, after in pairwise(sizes)) < sizes[0] / 3
    assert blocks[0] - count_blocks() > 25_000
    assert max(before - after for before, after in pairwise(blocks)) < 8000


@pytest.mark.parametrize("kind", ["TEXT", "TAG"])
def test_a_value_beyond_the_limit_is_an_indexing_failure(kind):
    shard = new_shard()
    shard.call("FT.CREATE", "large", "SCHEMA", "t", kind)
    for key, size in (("a:0", 16 << 20), ("a:1", (16 << 20) + 1)):
        shard.call("HSET", key, "t", b"x" * size)
    index = open_index(shard.context, b"large").index
    assert ([*index.ids], index.failures) == ([b"a:0"], 1)


def test_a_build_goes_before_linking_vectors(monkeypatch):
    """A new index adds no vector to its HNSW graph until it has indexed all existing keys.

    The keys come first because queries have to wait for them. Queries do not need the graph, since
    they can scan the vectors that it lacks.
    """
    monkeypatch.setattr(graph, "WIDTH_MIN", 1)
    shard, clock = new_shard(), iter(range(1 << 60))
    for module in (follower, catalog):
        monkeypatch.setattr(module, "monotonic", lambda: next(clock))
    for number in range(100):
        shard.call("HSET", number, "v", bytes([number + 1]))
    schema = "v VECTOR HNSW 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2"
    assert shard.call("FT.CREATE", "i", "SCHEMA", *schema.split()) == b"+OK\r\n"
    search = shard.context.search
    index = search.find(b"i")
    while search.run_slice(10):
        if search.follower.building():
            assert index.fields[b"v"].backlog == len(index.ids)
    assert (len(index.ids), index.fields[b"v"].backlog) == (100, 0)
