"""Replaying a JSON write gives its original result, even if version 0.2.0 logged it.

That version evaluated some paths by different rules.
"""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path
from random import Random

import pytest

from protocol.settings.json_rules import CLAMPS_INDEXES, OLD_FILTERS, rules_of_redis
from replication.replica.errors import LinkError
from replication.replica.handshake import greet
from shards.execution.batch.replay import run_replicated
from tests.property.test_moving_values import Logged
from tests.property.test_sketches import replay
from tests.property.test_stream_splitter import new_splitter
from tests.support.datasets import ask
from tests.support.json_calls import WRITES, random_operands
from tests.support.json_model import dumps
from tests.support.resp_client import encode
from tests.support.rollbacks import new_shard
from tests.support.snapshots import digest

UNRECOGNIZED = b"-ERR Unrecognized REPLCONF option: version"
HELLO = b"*2", b"$7", b"modules", b"*0"
OLD_AOF = (Path(__file__).parents[1] / "data" / "json-paths-0.2.0.aof").read_bytes()
# The document that version 0.2.0 had after running the logged commands.
IN_0_2_0 = b'{"a":[{"id":2,"done":true,"t":[1,2]},{"id":2,"t":0},{"id":13,"done":false,"m":1}]}'
IN_REDIS = b'{"a":[{"id":3,"done":true,"t":[1,2,2]},{"id":12,"m":1},{"id":13,"done":false,"m":1}]}'


def logged(shard):
    shard.context.effects.attach(log := Logged())
    return shard, log


def test_an_old_aof_keeps_its_meaning_when_this_version_appends_to_it():
    shard, log = logged(replay(new_shard(), OLD_AOF))
    assert ask(shard, "JSON.GET", "old") == IN_0_2_0
    assert ask(shard, "JSON.NUMINCRBY", "old", "$.a[?(@.done!=true)].id", 1) == b"[3,14]"
    assert ask(shard, "JSON.NUMINCRBY", "old", "$.a[0,0].id", 1) == b"[3,4]"
    assert digest(replay(new_shard(), OLD_AOF + log.text)) == digest(shard)


def test_a_replica_and_its_aof_follow_the_rules_of_redis():
    shard, log = logged(new_shard())
    run_replicated(shard.executor.runner, OLD_AOF, False)
    assert ask(shard, "JSON.GET", "old") == IN_REDIS
    assert digest(replay(new_shard(), log.text)) == digest(shard)


def test_a_replica_of_the_old_version_follows_its_rules():
    (shard, log), splitter = logged(new_shard()), new_splitter()
    splitter.old_json_rules = True
    splitter.feed(OLD_AOF)
    while round := splitter.split():
        for part in round.parts(0).values():
            run_replicated(shard.executor.runner, part, False)
        splitter.consume(round)
    assert ask(shard, "JSON.GET", "old") == IN_0_2_0
    assert ask(shard, "JSON.NUMINCRBY", "old", "$.a[0,0].id", 1) == b"[3,4]"
    assert digest(replay(new_shard(), log.text)) == digest(shard)


KNOWS_SHARDIS = b"-ERR wrong number of arguments for 'shardis' command"


def shake_hands(version, probe):
    """Return the rules that a replica adopts after these replies to REPLCONF and SHARDIS."""
    dialog = greet(defaultdict(int))
    try:
        for reply in None, b"+PONG", b"+OK", b"+OK", version, *HELLO, probe:
            dialog.send(reply)
    except StopIteration as end:
        return end.value
    return None


def test_the_handshake_refuses_the_old_version():
    with pytest.raises(LinkError, match="The master is older than shardis"):
        shake_hands(UNRECOGNIZED, KNOWS_SHARDIS)
    assert shake_hands(UNRECOGNIZED, b"-ERR unknown command 'SHARDIS'") == 0
    assert shake_hands(b"+OK", KNOWS_SHARDIS) == 0


@pytest.mark.parametrize(
    ("hello", "rules"),
    [
        (
            b"*4 $4 name $6 ReJSON $3 ver :80600 $4 path $0 $4 args *1 $2 -1",
            CLAMPS_INDEXES | OLD_FILTERS,
        ),
        (b"*4 $4 name $6 ReJSON $3 ver :80403 $4 path", CLAMPS_INDEXES),
        (b"*4 $4 name $6 ReJSON $3 ver :80800 $4 path", CLAMPS_INDEXES),
        (b"-ERR", 0),
    ],
)
def test_the_handshake_finds_the_rules_of_redis(hello, rules):
    dialog = greet(defaultdict(int))
    for reply in None, b"+PONG", b"+OK", b"+OK", UNRECOGNIZED, *hello.split():
        dialog.send(reply)
    with pytest.raises(StopIteration) as end:
        dialog.send(b"-ERR unknown command 'SHARDIS'")
    assert end.value.value == rules


def replicate(shard, rules, command):
    splitter, failures = new_splitter(), []
    splitter.old_json_rules = rules
    splitter.feed(encode(*command.split()))
    for part in splitter.split().parts(0).values():
        failures += run_replicated(shard.executor.runner, part, False)[2]
    return failures


@pytest.mark.parametrize(
    ("version", "before", "command", "after"),
    [  # version 0: the primary's is unknown, as behind another replica
        (0, '{"stock":5}', "JSON.NUMINCRBY k $.stock[?(@>0)] -1", '{"stock":4}'),
        (80600, '{"stock":5}', "JSON.SET k $.stock[?(@>0)] 0", '{"stock":0}'),
        (80600, '{"stock":5}', "JSON.MSET k $.stock[?(@>0)] 0", '{"stock":0}'),
        (80600, '{"a":[1,2,3]}', "JSON.DEL k $.a[1][?(@>0)]", '{"a":[1,3]}'),
        (80600, '{"a":1,"b":[1]}', "JSON.NUMINCRBY k $.*[?(@>0)] 1", '{"a":2,"b":[2]}'),
        (80800, '{"a":1,"b":[1]}', "JSON.NUMINCRBY k $.*[?(@>0)] 1", '{"a":1,"b":[2]}'),
        (80600, '{"a":[1]}', "JSON.NUMINCRBY k $..[?(@>0)] 1", '{"a":[3]}'),
        (80600, "[[1],[1,2]]", "JSON.DEL k $[?(@.*==1)]", "[[1,2]]"),
        (80800, '{"a":[1,2]}', "JSON.SET k $.a[-5] 0", '{"a":[0,2]}'),
        (80800, '{"a":[{}]}', "JSON.SET k $.a[-5].b 0", '{"a":[{"b":0}]}'),
        (20803, '{"a":{"b":1},"c":[1]}', "JSON.DEL k $.*[?(@>0)]", '{"a":{"b":1},"c":[]}'),
        (20803, '{"a":1}', "JSON.DEL k $.a", "{}"),
    ],
)
def test_a_replica_and_its_aof_follow_the_version_of_redis(version, before, command, after):
    shard, log = logged(new_shard())
    ask(shard, "JSON.SET", "k", "$", before)
    assert not replicate(shard, version and rules_of_redis(version), command)
    assert ask(shard, "JSON.GET", "k") == after.encode()
    assert digest(replay(new_shard(), log.text)) == digest(shard)


def test_a_deletion_that_matches_twice_stops_a_replica_of_redis():
    ask(shard := new_shard(), "JSON.SET", "k", "$", "[1,2,3]")
    assert (
        b"matches a value twice" in replicate(shard, rules_of_redis(20803), "JSON.DEL k $[0,0]")[1]
    )
    assert ask(shard, "JSON.GET", "k") == b"[1,2,3]"


def test_only_a_write_that_depends_on_the_rules_is_logged_as_its_result():
    shard, log = logged(new_shard())
    ask(shard, "JSON.SET", "k", "$", '{"a":[{"n":1},{"n":2}],"b":0}')
    for effect in ("JSON.DEL k a[?(@.n!=1)].n", 'JSON.SET k $.a [{"n":1}]'):
        ask(shard, "JSON.DEL", "k", "a[?(@.n!=1)]" + ".n" * effect.startswith("JSON.DEL"))
        assert log.text.endswith(encode(*effect.split()))


def test_every_write_replays_alike():
    rng, (shard, log) = Random(0), logged(new_shard())
    values = [1, "s", True, [1, 2, 3, 4], {"x": 1}, {"x": 2}]
    paths = ["$[?(@.x!=1)]", "[0].a[?(@.x!=1)]", "$[-1]['a'][*,*]", "$..*..*", "$..[?(@.*!=1)]"]
    for name in (*WRITES, "MSET"):
        for path in paths:
            ask(shard, "JSON.SET", key := name + path, "$", dumps([{"a": values}]))
            ask(shard, "EXPIRE", key, 1000)
            operands = random_operands(rng, name.replace("MSET", "SET"))
            shard.call(f"JSON.{name}", key, path, *map(dumps, operands))
    assert digest(replay(new_shard(), log.text)) == digest(shard)
