"""Compare vector sets with Redis 8.8: replies, payloads, replication both ways and migration."""

from __future__ import annotations

import os
from functools import partial
from random import Random

import pytest

from shardctl.migrate import vector_sets
from tests.support import migrations, replicas
from tests.support.datasets import ask
from tests.support.patience import until
from tests.support.servers import Oracle
from tests.support.shard import TABLE, Shard
from tests.support.vector_sets import ATTRIBUTES, blob, execute, expression, gaussian, plain, query

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]

COMMANDS = int(os.environ.get("SHARDIS_VECTOR_SET_COMMANDS", "3000"))
SETS = {  # the dimension, and VADD's args before and after the vector
    "int8": (19, [], []),
    "f32": (21, [], ["NOQUANT", "M", 4]),
    "bin": (70, [], ["BIN"]),
    "reduced": (13, ["REDUCE", 5], ["Q8"]),
}
ODD_WORDS = (
    *("", "x", 0, -1, 1, 5, "1.5", "nan", 5000, 10**7, "text", "missing", *SETS),
    *("EF", "M", "REDUCE", "BIN", "FP32", "VALUES", "ELE", "COUNT", "RAW", "+", "-", "[", "(3"),
)


def vector(rng, key):
    values = gaussian(rng, SETS[key][0])
    return ["FP32", blob(values)] if rng.random() < 0.5 else ["VALUES", len(values), *values]


def addition(rng, key, name):
    more = rng.choice([[], ["EF", 50], ["SETATTR", rng.choice(ATTRIBUTES)]])
    return ["VADD", key, *SETS[key][1], *vector(rng, key), name, *SETS[key][2], *more]


def random_command(rng):
    key, name = rng.choice(list(SETS)), rng.randrange(25)
    bounds = [rng.choice("[(") + str(rng.randrange(25)) for _ in range(2)]
    search = ["VSIM", key, *rng.choice([["ELE", name], vector(rng, key)]), "WITHSCORES", "TRUTH"]
    search += ["COUNT", 99, *rng.choice([[], ["WITHATTRIBS"], ["EPSILON", 0.37], ["NOTHREAD"]])]
    command = rng.choice(
        [
            *(addition(rng, key, name) for _ in range(3)),
            search,
            [*search, "FILTER", expression(rng)],
            [rng.choice(["VREM", "VGETATTR", "VISMEMBER", "VEMB", "VLINKS"]), key, name],
            ["VEMB", key, name, "RAW"],
            ["VSETATTR", key, name, rng.choice(["", *ATTRIBUTES])],
            [rng.choice(["VCARD", "VDIM", "VINFO", "VRANDMEMBER"]), key],
            ["VRANDMEMBER", key, rng.choice([0, 3, -3, 99])],
            ["VRANGE", key, rng.choice(["-", bounds[0]]), rng.choice(["+", bounds[1]]), name - 5],
        ]
    )
    if rng.random() < 0.2:
        at = rng.choice([1, 2, len(command) - 1, rng.randrange(1, len(command) + 1)])
        command[at : at + rng.choice([0, 1, 999])] = rng.choice([[], [rng.choice(ODD_WORDS)]])
    return command


def comparable(command, raw, resp, approximately=float):
    """Return the parts of a raw reply that must be equal on shardis and Redis.

    What depends on the HNSW graph, on randomness or on the order of ties is left out.
    `approximately` wraps each VSIM score, so that the caller can allow for rounding errors.
    """
    if raw.startswith(b"-"):
        return raw.lower()  # Redis spells these commands in upper case
    found = plain(raw)
    if command[0] == "VINFO" and found:
        return raw[:1], found[:10], found[12:14], found[::2]
    if command[0] == "VRANDMEMBER":
        return raw[:1], len(found) if isinstance(found, list) else found is None
    if command[0] == "VLINKS":
        return raw[:1], bool(found)
    if command[0] != "VSIM" or not found:
        return raw
    if "WITHSCORES" not in command:
        return raw[:1], len(found)
    width = 3 if resp == 2 and "WITHATTRIBS" in command else 2
    rows = [found[at : at + width] for at in range(0, len(found), width)]
    rows = [
        [name, *rest[0]] if isinstance(rest[0], list) else [name, *rest] for name, *rest in rows
    ]
    scores = [float(row[1]) for row in rows]
    assert scores == sorted(scores, reverse=True)
    if "TRUTH" not in command or 99 not in command:
        return raw[:1], len(rows)
    # The rounding of a score depends on the order of summation.
    return raw[:1], {name: [approximately(float(score)), rest] for name, score, *rest in rows}


@pytest.mark.parametrize("resp", [2, 3])
def test_random_commands(redis8, resp):
    rng, shard = Random(resp), Shard()
    with redis8.client() as client:
        ask(client, "HELLO", resp)
        client.call("SET", "text", 1)
        shard.call("SET", "text", 1)
        for _ in range(COMMANDS):
            command = random_command(rng)
            if command[0] == "VADD" and command[-2:] == ["SETATTR", ""]:
                continue  # Redis keeps an empty attribute until its next restart
            arity = TABLE.table[command[0]].arity
            # Workers check the arity, so a shard never sees such a call.
            if len(command) < abs(arity) or 0 < arity < len(command):
                assert b"wrong number of arguments" in client.call(*command)
                continue
            theirs, ours = client.call(*command), execute(shard, *command, resp=resp)
            wanted = comparable(command, theirs, resp, partial(pytest.approx, abs=1e-6))
            assert comparable(command, ours, resp) == wanted, command
    shard.keyspace.check()


def test_random_filters(redis8):
    rng, shard = Random(1), Shard()
    with redis8.client() as client:
        for n, attribute in enumerate(ATTRIBUTES):
            command = ["VADD", "k", "VALUES", 2, 1, n, n, "SETATTR", attribute]
            assert execute(shard, *command) == client.call(*command)
        for _ in range(COMMANDS):
            words = expression(rng).split(" ")
            if rng.random() < 0.2:
                words.insert(rng.randrange(len(words)), rng.choice([*"()[$+1", "1.2.3", "word"]))
            command = ["VSIM", "k", "ELE", 0, "NOTHREAD", "TRUTH", "FILTER", " ".join(words)]
            assert execute(shard, *command) == client.call(*command), command


def test_filters_with_long_lists(redis8):
    """A list of about twenty members or more is indexed instead of searched."""
    rng, shard = Random(1), Shard()
    scalars = [*map(str, range(-9, 30)), "-0", "1.5", "1e1", '""', '"x"', '"1.5"', '"07"', '"0"']
    scalars += [f'"{word}"' for word in [*range(20), *"abcdefgh"]]

    def members():
        return f"[{', '.join(rng.choices(scalars, k=rng.choice([15, 19, 20, 40])))}]"

    with redis8.client() as client:
        for n, value in enumerate([*scalars, "null", "true", "false", "[1]"]):
            command = ["VADD", "k", "VALUES", 2, 1, n, n, "SETATTR", f'{{"a":{value}}}']
            assert execute(shard, *command) == client.call(*command)
        for _ in range(100):
            text = f".a in {members()}" + rng.choice(["", f" and !(.a in {members()})"])
            command = ["VSIM", "k", "ELE", 0, "COUNT", 99, "NOTHREAD", "TRUTH", "FILTER", text]
            ours, theirs = execute(shard, *command), client.call(*command)
            assert ours.startswith(b"*")
            assert sorted(ours.split()) == sorted(theirs.split()), text


def state(call):
    def describe(key, name):
        return name, call("VEMB", key, name, "RAW"), call("VGETATTR", key, name)

    return [[describe(key, name) for name in call("VRANGE", key, "-", "+")] for key in SETS]


def state_of(server):
    with server.client() as client:
        return state(lambda *words: ask(client, *words))


def writes(rng, names):
    for key in SETS:
        yield from (addition(rng, key, name) for name in names)
        yield from (["VREM", key, name] for name in names[::5])
        yield ["VSETATTR", key, names[1], "{}"]


def test_payloads_carry_the_graph_both_ways(redis8):
    rng, shard = Random(2), Shard()
    with redis8.client() as client:
        sides = [lambda *words: ask(client, *words), lambda *words: query(shard, *words)]
        for turn in range(4):
            source, target = sides[turn % 2], sides[1 - turn % 2]
            for command in writes(rng, range(turn * 60, turn * 60 + 100)):
                source(*command)
            for key in SETS:
                target("RESTORE", key, 0, source("DUMP", key), "REPLACE")
                for name in source("VRANGE", key, "-", "+", 30):
                    links = [side("VLINKS", key, name) for side in sides]
                    assert list(map(sorted, links[0])) == list(map(sorted, links[1]))
            assert state(target) == state(source)
            shard.keyspace.check()


@pytest.fixture
def source():
    server = Oracle("--repl-diskless-sync-delay", "0", release="redis8")
    server.start()
    yield server
    server.kill()


TRUST = "--trust-command=VADD"


def write(server, rng, names):
    with server.client() as client:
        for command in writes(rng, names):
            ask(client, *command)


def test_replication_in_both_directions_and_migration(source):
    rng = Random(3)
    write(source, rng, range(20))
    with replicas.running() as ours:
        for primary, replica, first in (source, ours, 100), (ours, source, 200):
            replicas.call(replica, "REPLICAOF", "127.0.0.1", primary.port)
            replicas.await_info(replica, master_link_status="up")
            write(primary, rng, range(first, first + 20))
            replicas.call(primary, "SET", "done", first)
            until(lambda: replicas.call(replica, "GET", "done").endswith(b"%d\r\n" % first))  # noqa: B023
            assert state_of(replica) == state_of(primary)
            replicas.call(replica, "REPLICAOF", "NO", "ONE")
        ours.flush()
        assert "does not replicate a VADD" in migrations.migrate(source, ours, "--check")
        migrations.migrate(source, ours, "--json")
        write(source, rng, range(300, 320))  # each server builds its own graph links
        migrations.migrate(source, ours, "--yes", TRUST)
        assert state_of(ours) == state_of(source)


def test_migrate_notices_an_update_that_redis_did_not_replicate(source, monkeypatch):
    def add(client, name, *options):
        vector = blob(gaussian(rng, 8000))
        ask(client, "VADD", "k", "FP32", vector, name, "NOQUANT", "EF", 4, *options)

    rng = Random(4)
    monkeypatch.setattr(vector_sets, "PAGE_ELEMENTS", 7)
    with replicas.running(shards=1) as ours, source.client() as client:
        for name in [b"", b"\xff\0", *range(40)]:
            add(client, name)
        assert int(ask(client, "MEMORY", "USAGE", "k")) > 1 << 20
        migrations.migrate(source, ours, "--json")
        add(client, 9)
        assert "element '9' of key 'k'" in migrations.migrate(source, ours, "--yes", TRUST, code=1)
        ask(client, "VREM", "k", 9)
        add(client, 9)
        add(client, "new", "SETATTR", "")
        migrations.migrate(source, ours, "--yes", TRUST)


@pytest.mark.parametrize(("update", "code"), [("1.0000002", 0), ("1.01", 1)])
def test_migrate_allows_a_small_set_only_a_rounding_error(source, update, code):
    """Redis does not replicate the update, so it stands in for a source that rounds differently."""
    with replicas.running(shards=1) as ours, source.client() as client:
        ask(client, "VADD", "k", "VALUES", 3, 1, -2, 3, "a", "NOQUANT")
        migrations.migrate(source, ours, "--json")
        ask(client, "VADD", "k", "VALUES", 3, update, -2, 3, "a", "NOQUANT")
        stored = ("VEMB", "k", "a", "RAW")
        assert replicas.call(ours, *stored) != replicas.call(source, *stored)
        migrations.migrate(source, ours, "--yes", TRUST, code=code)


@pytest.mark.parametrize("dimension", [2, 40_000])
def test_a_copy_reaches_a_redis_replica(source, dimension):
    with replicas.running() as ours, ours.client() as client:
        replicas.call(source, "REPLICAOF", "127.0.0.1", ours.port)
        replicas.await_info(source, master_link_status="up")
        ask(client, "VADD", "k", "FP32", blob([1] * dimension), "a", "NOQUANT")
        for target in "abcd":  # on both shards
            ask(client, "copy", "k", target)
            ask(client, "COPY", "k", target, "DB", 1)
        for command in ["MULTI"], *(["COPY", "k", one, "REPLACE"] for one in "efgh"), ["EXEC"]:
            ask(client, *command)
        ask(client, "SET", "done", 1)
        until(lambda: replicas.call(source, "EXISTS", "done") == b":1\r\n")
        assert [replicas.call(source, "VCARD", key) for key in "abcdefgh"] == [b":1\r\n"] * 8
        assert replicas.info(source, "keyspace")["db1"].startswith("keys=4,")
