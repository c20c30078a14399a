"""Compares vector sets with a model, and feeds bad input to their decoders.

Some tests here also check that we do not have bugs that were reported in Redis's vector sets.
"""

from __future__ import annotations

import json
import math
from random import Random

import pytest

from persistence.aof.commands import commands_of
from persistence.rdb.dump import restore
from persistence.rdb.loader import RdbError, RdbLoader
from persistence.snapshot.snapshot import Snapshot
from protocol.client.requests import decode
from protocol.replies import replies
from shards.execution.undo.undo import Undo
from shards.migration.sizing import measure_slot
from shards.modules.vectorset.filters import FILTER_BYTES_MAX
from shards.replica import replica
from tests.property.test_moving_values import Logged, digests
from tests.support.rollbacks import new_shard
from tests.support.shard import Shard
from tests.support.sides import Pair
from tests.support.slots import slot
from tests.support.snapshots import digest, load, save
from tests.support.vector_sets import ATTRIBUTES, blob, execute, expression, gaussian, query

FOOTER = b"\x0b" + bytes(9)


@pytest.fixture
def shard():
    shard = Shard()
    yield shard
    shard.keyspace.check()


def fill(shard, rng, count, dimension, *options):
    for n in range(count):
        query(shard, "VADD", "k", "FP32", blob(gaussian(rng, dimension)), n, *options)


def cosine(a, b):
    return sum(x * y for x, y in zip(a, b, strict=True)) / math.hypot(*a) / math.hypot(*b)


def random_write(shard, rng, model, options, grows):
    name = b"%d" % rng.randrange(150) + b"\0" * rng.randrange(2)
    roll = rng.random()
    if roll < (0.7 if grows else 0.1):
        vector, attribute = gaussian(rng, 6), rng.choice([None, b"", b'{"n":%d}' % len(model)])
        more = () if attribute is None else ("SETATTR", attribute)
        added = query(shard, "VADD", "k", "FP32", blob(vector), name, *options, *more)
        assert added == b"%d" % (name not in model)
        model[name] = vector, model.get(name, (0, b""))[1] if attribute is None else attribute
    elif roll < 0.9:
        name = name if grows or not model else rng.choice(list(model))
        assert query(shard, "VREM", "k", name) == b"%d" % (model.pop(name, None) is not None)
    else:
        attribute = b"x" * rng.randrange(3)
        assert query(shard, "VSETATTR", "k", name, attribute) == b"%d" % (name in model)
        if name in model:
            model[name] = model[name][0], attribute


@pytest.mark.parametrize("m", [4, 16, 64])
def test_random_writes_and_rollbacks_agree_with_a_model(shard, m):
    rng, model, options = Random(m), {}, ("NOQUANT", "M", m)
    for phase in range(40):
        before, kept = query(shard, "DUMP", "k"), dict(model)
        undo = Undo(shard.keyspace)
        undo.begin()
        for _ in range(60):
            random_write(shard, rng, model, options, grows=phase % 20 < 12)
        if phase % 3 == 1:
            undo.put_back()
            model = kept
            assert query(shard, "DUMP", "k") == before  # including the graph
        else:
            undo.end()
            undo.forget()
        shard.keyspace.check()
        assert query(shard, "VRANGE", "k", "-", "+") == sorted(model)
        assert sorted(query(shard, "VRANDMEMBER", "k", 999)) == sorted(model)
        target = gaussian(rng, 6)
        found = query(shard, "VSIM", "k", "FP32", blob(target), "WITHSCORES", "WITHATTRIBS")
        wanted = sorted(model, key=lambda name: -cosine(model[name][0], target))[:10]
        assert found[::3] == wanted
        assert found[2::3] == [model[name][1] or None for name in wanted]
        scores = [(1 + cosine(model[name][0], target)) / 2 for name in wanted]
        assert list(map(float, found[1::3])) == pytest.approx(scores, abs=1e-6)


def test_a_snapshot_has_the_graph_as_it_was(shard):
    rng, pieces = Random(1), []
    fill(shard, rng, 500, 200, "EF", 16)
    before = query(shard, "DUMP", "k")
    snapshot = Snapshot(shard.keyspace, pieces.append, frozen_bytes_min=1)
    for n in rng.sample(range(500), 500):
        query(shard, "VREM", "k", n)
        if n % 5 == 0:
            query(shard, "VADD", "k", "FP32", blob(gaussian(rng, 200)), rng.randrange(500))
    assert snapshot.step(0)
    assert query(load(b"".join(pieces)), "DUMP", "k") == before


def recall(shard, rng, dimension, *options):
    found = 0
    for _ in range(50):
        search = ("VSIM", "k", "FP32", blob(gaussian(rng, dimension)), "EF", 40, *options)
        found += len({*query(shard, *search)} & {*query(shard, *search, "TRUTH")})
    return found / 500


def test_recall_survives_replacing_and_removing_most_elements(shard):
    rng = Random(2)
    fill(shard, rng, 2000, 12, "EF", 40)
    assert recall(shard, rng, 12) > 0.98
    for n in [*rng.sample(range(2000), 800), *rng.sample(range(2000), 800)]:
        query(shard, "VADD", "k", "FP32", blob(gaussian(rng, 12)), n, "EF", 40)
    for n in range(1500):
        query(shard, "VREM", "k", n)
    assert recall(shard, rng, 12) > 0.98
    for n in range(1500, 2000):
        assert b"%d" % n in query(shard, "VSIM", "k", "ELE", n, "EF", 20)
        query(shard, "VSETATTR", "k", n, f'{{"n":{n}}}')
    assert recall(shard, rng, 12, "FILTER", ".n % 20 == 0") > 0.98


def test_duplicates_do_not_cut_the_graph(shard):
    rng = Random(3)
    for n in range(1200):
        vector = gaussian(rng, 8) if n % 3 == 2 else [n % 3 * 2 - 1] * 8
        query(shard, "VADD", "k", "FP32", blob(vector), n, "M", 6, "EF", 40)
    names = range(2, 1200, 3)
    lost = [n for n in names if b"%d" % n not in query(shard, "VSIM", "k", "ELE", n)]
    assert len(lost) <= len(names) // 100
    reached, fresh = set(), {b"0"}
    while fresh:
        reached |= fresh
        fresh = {one for n in fresh for one in query(shard, "VLINKS", "k", n)[-1]} - reached
    assert len(reached) == 1200
    found = query(shard, "VSIM", "k", "ELE", 0, "COUNT", 50)
    assert [int(name) % 3 for name in found] == [0] * 50


def test_duplicates_of_one_vector_do_not_hide_those_of_a_nearer_one(shard):
    rng, found = Random(9), 0
    vectors = [blob(gaussian(rng, 16)) for _ in range(150)] * 12
    for n, vector in enumerate(rng.sample(vectors, len(vectors))):
        query(shard, "VADD", "k", "FP32", vector, n)
    for _ in range(50):
        search = ("VSIM", "k", "FP32", blob(gaussian(rng, 16)), "WITHSCORES")
        worst = float(query(shard, *search, "TRUTH")[-1])
        found += sum(float(score) >= worst for score in query(shard, *search)[1::2])
    assert found / 500 > 0.95


def test_a_large_set_moves_and_is_logged_in_pieces():
    rng, pair, log, sizes = Random(4), Pair(), Logged(), []
    record = log.record
    log.record = lambda *fields: (sizes.append(len(fields[-1])), record(*fields))
    pair.target.shard.context.effects.attach(log)
    for n in range(1000):
        vector = blob(gaussian(rng, 200))
        query(pair.source.shard, "VADD", "k", "REDUCE", 90, "FP32", vector, n, "NOQUANT", "EF", 9)
    wanted = query(pair.source.shard, "DUMP", "k")
    ((size, _, *indivisible, _, _),) = measure_slot(pair.source.shard.keyspace, slot(b"k"))
    assert max(indivisible) < size // 100  # or an automatic resize would give up
    pair.begin()
    pair.copy()
    pair.flip()
    assert max(sizes) < len(wanted) // 5
    assert query(pair.target.shard, "DUMP", "k") == wanted
    assert digests(log.loaded(pair.target, {})) == digests(pair.target)
    pair.target.shard.keyspace.check()


# Payloads


def field(value):
    if isinstance(value, bytes):
        return b"\5\x81" + len(value).to_bytes(8) + value
    return b"\2\x81" + value.to_bytes(8)


def payload(fields):
    return bytes.fromhex("0781bde72da2bb1eb400") + b"".join(map(field, fields)) + b"\0" + FOOTER


def element(name, number, *layers):
    numbers = [number, len(layers) - 1]
    for links in layers:
        numbers += [len(links), 32, *links]
    return [name, b"\x7f\0", len(numbers) + 1, *numbers, 0x3F8000003F800000]


def two(first, second):
    return [2, 2, 16 << 8 | 1, 0, *first, *second]


VALID = two(element(b"a", 7, [1 << 40], []), element(b"b", 1 << 40, [7]))
INVALID = {
    "no elements": [2, 0, 1, 0],
    "more elements than there are": [2, 1 << 30, 1, 0, *element(b"a", 1, [])],
    "no dimensions": [0, 1, 1, 0, b"a", b"", 5, 1, 0, 0, 32, 0],
    "a dimension that wraps": [(1 << 32) + 2, 1, 1, 0, *element(b"a", 1, [])],
    "an unknown quantization": [2, 1, 3, 0, *element(b"a", 1, [])],
    "a short projection": [2, 1, 1, 1, 65536, b"x" * 8, *element(b"a", 1, [])],
    "too many parameters": [2, 1, 1, 0, b"a", b"\1\1", 1 << 40, 1, 0, 0, 32, 0],
    "too many links": [2, 1, 1, 0, b"a", b"\1\1", 5, 1, 0, 1 << 32, 1 << 32, 0],
    "a repeated ID": two(element(b"a", 1, []), element(b"b", 1, [])),
    "a repeated name": two(element(b"a", 1, []), element(b"a", 2, [])),
    "a repeated link": two(element(b"a", 1, [2, 2]), element(b"b", 2, [1, 1])),
    "a link to itself": two(element(b"a", 1, [1]), element(b"b", 2, [])),
    "a link to nothing": two(element(b"a", 1, [3]), element(b"b", 2, [])),
    "a forward link alone": two(element(b"a", 1, [2]), element(b"b", 2, [])),
    "a backward link alone": two(element(b"a", 1, []), element(b"b", 2, [1])),
    "a link above the level": two(element(b"a", 1, [], [2]), element(b"b", 2, [1])),
}


@pytest.mark.parametrize("fault", INVALID)
def test_a_payload_is_refused_for(shard, fault):
    assert restore(shard.context, b"k", payload(VALID)) is not None
    used = shard.keyspace.used_memory
    assert restore(shard.context, b"k", payload(INVALID[fault])) is None
    assert shard.keyspace.used_memory == used


def test_fuzzed_payloads_are_refused_or_usable(shard):
    rng, seeds, accepted = Random(5), [], 0
    for options in (["Q8"], ["BIN"], ["NOQUANT"]):
        for n in range(12):
            words = ["FP32", blob(gaussian(rng, 3)), n, *options, "M", 4, "SETATTR", '{"a":1}']
            query(shard, "VADD", "k", "REDUCE", 2, *words)
        seeds.append(query(shard, "DUMP", "k"))
        query(shard, "DEL", "k")
    for _ in range(6000):
        if rng.random() < 0.3:
            fields = list(VALID)
            fields[rng.randrange(len(fields))] = rng.choice([0, 1, 2, 7, 17, 1 << 24, 2**64 - 1])
            data = payload(fields)
        else:
            data = bytearray(rng.choice(seeds))
            for _ in range(rng.randint(1, 3)):
                at = rng.randrange(10, len(data) - 10)
                data[at : at + rng.choice([0, 1, 1, 1, 2])] = [rng.choice([at % 14, at % 256])]
        if restored := restore(shard.context, b"k", bytes(data)):
            restored.put()
            accepted += 1
            for name in query(shard, "VRANGE", "k", "-", "+"):
                query(shard, "VSIM", "k", "ELE", name, "EF", 1, "COUNT", 1, "FILTER", ".a")
                execute(shard, "VADD", "k", "REDUCE", 2, "VALUES", 3, 1, 2, 3, name, "M", 4)
                query(shard, "VREM", "k", name)
            shard.keyspace.check()
    assert 100 < accepted < 3000


# Filters


def matching(shard, text):
    return query(shard, "VSIM", "k", "VALUES", 1, 1, "COUNT", 99, "FILTER", text)


def test_fuzzed_filters_and_attributes_get_a_result_or_a_syntax_error(shard):
    def damaged(text):
        data = bytearray(text.encode())
        for _ in range(rng.randrange(3)):
            at = rng.randrange(len(data) + 1)
            data[at : at + rng.choice([0, 1, 99])] = rng.choice(pieces)
        return bytes(data)

    rng, outcomes = Random(6), set()
    pieces = [*(bytes([one]) for one in b"\\\"'()[]{},.-!e\0\xff"), b"\\ud83d", b"\\u00", b""]
    for _ in range(4000):
        attribute = damaged(rng.choice(ATTRIBUTES))
        query(shard, "VADD", "k", "VALUES", 1, 1, rng.randrange(20), "SETATTR", attribute)
        reply = execute(shard, "VSIM", "k", "VALUES", 1, 1, "FILTER", damaged(expression(rng)))
        assert reply.startswith((b"*", b"-ERR syntax error in FILTER expression near: "))
        outcomes.add(reply[:2])
    assert {b"*0", b"*1", b"-E"} <= outcomes


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("!!.v and not not .v", 1),
        (".v == true and !false", True),
        ("(.v == null)", None),
        (".v < 1e-3", 0.0001),
        (r'.v == "a\"b\\"', 'a"b\\'),
        (".v == 'café 😀'", "café 😀"),
        ("'é' in .v", ["é"]),
        ("(" * 5000 + ".v" + ")" * 5000, 1),
    ],
    ids=lambda one: str(one)[:20].encode("ascii", "ignore").decode(),
)
def test_filters_that_redis_8_8_gets_wrong(shard, text, value):
    query(shard, "VADD", "k", "VALUES", 1, 1, "e", "SETATTR", json.dumps({"v": value}))
    query(shard, "VADD", "k", "VALUES", 1, 1, "f", "SETATTR", json.dumps({"w": value}))
    assert matching(shard, text) == [b"e"]


def test_the_limits_of_filters(shard):
    query(shard, "VADD", "k", "VALUES", 1, 1, "e", "SETATTR", '{"v":1,"w":' + "[" * 10**6)
    assert matching(shard, ".w") == matching(shard, ".x") == []
    assert matching(shard, ".v".ljust(FILTER_BYTES_MAX)) == [b"e"]
    longer = ".v".ljust(FILTER_BYTES_MAX + 1)
    assert b"is longer than" in execute(shard, "VSIM", "k", "ELE", "e", "FILTER", longer)


# Reported against Redis


def test_an_attribute_added_with_cas_is_counted_and_saved(shard):
    query(shard, "VADD", "k", "VALUES", 2, 1, 0, "a")
    query(shard, "VADD", "k", "VALUES", 2, 0, 1, "b", "CAS", "SETATTR", "{}")
    query(shard, "RESTORE", "k", 0, query(shard, "DUMP", "k"), "REPLACE")
    assert query(shard, "VGETATTR", "k", "b") == b"{}"
    assert query(shard, "VINFO", "k")[12:14] == [b"attributes-count", b"1"]


def test_an_update_is_propagated(shard):
    query(shard, "VADD", "k", "VALUES", 2, 1, 0, "a")
    shard.context.effects.attach(log := Logged())
    assert shard.call("VADD", "k", "VALUES", 2, 0, 1, "a") == b":0\r\n"
    assert "VADD" in log.text.decode()


def test_a_score_does_not_depend_on_other_elements(shard):
    rng = Random(7)
    fill(shard, rng, 2, 30)
    search = ("VSIM", "k", "ELE", 0, "WITHSCORES", "COUNT", 999)
    *_, name, score = query(shard, *search)
    for n in range(2, 200):
        query(shard, "VADD", "k", "FP32", blob(gaussian(rng, 30)), n)
    found = query(shard, *search)
    assert found[found.index(name) + 1] == score


@pytest.mark.parametrize(
    ("command", "error"),
    [
        (("VADD", "new", "REDUCE", 2**32 + 1, "VALUES", 1, 1, "e"), b"invalid vector"),
        (("VADD", "new", "REDUCE", 65536, "FP32", bytes(4 << 16), "e"), b"larger than 1 GiB"),
        (("VADD", "new", "FP32", bytes(4 * 65537), "e"), b"invalid vector"),
        (("VADD", "new", "VALUES", 2**63 - 1, 1, "e"), b"invalid vector"),
        (("VADD", "k", "VALUES", 2, 9, 9, 0, "SETATTR", "x", "M", 5), b"M value mismatch"),
        (("VSIM", "k", "ELE", 0, "EF", 2**62), b"invalid EF"),
        (("VSIM", "k", "ELE", 0, "FILTER", "1", "FILTER", "1 +"), b"syntax error"),
        (("VRANDMEMBER", "k", -(2**63)), b"out of range"),
    ],
    ids=lambda one: one.decode() if isinstance(one, bytes) else one[0],
)
def test_bad_input_changes_nothing(shard, command, error):
    fill(shard, Random(8), 3, 2)
    before = query(shard, "DUMP", "k"), shard.keyspace.used_memory
    assert error in execute(shard, *command)
    assert (query(shard, "DUMP", "k"), shard.keyspace.used_memory) == before
    assert len(query(shard, "VSIM", "k", "ELE", 0, "COUNT", 2**63 - 1, "FILTER-EF", 2**63 - 1)) == 3


@pytest.fixture(scope="module")
def large():
    """A pair: the digest of a dataset with two large vector sets, and its RDB file as bytes.

    The sets are large enough that the incremental RDB loader pauses partway through them.
    """
    shard = Shard()
    fill(shard, Random(0), 200, 1024, "NOQUANT", "EF", 4)
    for command in (("COPY", "k", "j"), ("PEXPIREAT", "k", 2**42), ("SET", "other", 1)):
        query(shard, *command)
    return digest(shard), save(shard.keyspace)


def test_a_full_sync_pauses_in_a_large_set_and_may_end_there(large, monkeypatch):
    monkeypatch.setattr(replica, "LOAD_STEP_US", 0)
    follower = replica.ShardReplica((shard := new_shard()).executor.runner)
    for _ in range(2):
        follower.answer({"step": "begin"})
        assert follower.stage(large[1], is_last=True)
    pauses = sum(iter(lambda: follower.stage(b"", is_last=True), False))
    assert follower.answer({"step": "commit", "libraries": []}) == 3
    assert pauses > 20
    assert digest(shard) == large[0]
    shard.keyspace.check()


def test_an_aof_rewrite_converts_a_large_set_in_pieces(large, shard):
    pieces = list(commands_of(large[1], 16))
    assert max(map(len, pieces)) < len(large[1]) / 4
    for command in replies(b"".join(pieces)):
        if (words := decode(command))[0] != b"SELECT":
            assert shard.call(*words) == b"+OK\r\n"
    assert digest(shard) == large[0]
    assert shard.call("PEXPIRETIME", "k") == b":%d\r\n" % 2**42


@pytest.mark.parametrize("share", [0.4, 0.9])
def test_a_large_set_that_is_cut_short_is_refused(large, shard, share):
    loader = RdbLoader(shard.keyspace, large[1][: int(len(large[1]) * share)])
    with pytest.raises(RdbError):
        loader.step(10**9)
