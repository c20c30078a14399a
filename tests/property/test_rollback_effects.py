"""Tests that rollbacks and slot migrations leave no trace in the side effects of commands.

The side effects include WATCH failures, client tracking invalidations and AOF records. One shard
runs random transactions, and rolls some of them back. A second shard runs only the committed ones.
Both must end up with the same side effects.
"""

from __future__ import annotations

from random import Random

import pytest
from tests.probes.methods import take_invalidations, track

from protocol.reply import Reply
from shards.execution.undo.undo import Undo
from tests.differential.test_effects import Recorder
from tests.property.test_moving_values import TINY, Logged, digests
from tests.support.rollbacks import enable_scripts, new_shard, run_script
from tests.support.shard import Shard
from tests.support.sides import Pair

KEYS = [b"a", b"b", b"c", b"d", b"e"]
COMMANDS = (
    *("GET {}", "EXISTS {} {}", "INCR {}", "SETNX {} 2", "SET {} 5 PX 20", "APPEND {} 1", "DEL {}"),
    *("PEXPIRE {} 10", "PEXPIRE {} 40", "PERSIST {}", "RENAME {} {}", "RPUSH {} x y z", "LPOP {}"),
    *("SADD {} x y z", "SREM {} x", "ZADD {} 1 x 2 y 3 z", "ZPOPMIN {}", "HINCRBY {} f 1"),
)


def draw(rng: Random) -> list[list[str]]:
    return [
        template.format(*(key.decode() for key in rng.sample(KEYS, 2))).split()
        for template in rng.choices(COMMANDS, k=rng.randint(1, 5))
    ]


def execute(shard: Shard, *commands: list[str]) -> None:
    """Run commands directly on the shard, bypassing worker messages, and discard the replies."""
    shard.executor.runner.refresh_time()
    for command in commands:
        shard.executor.runner.run_arguments([word.encode() for word in command], Reply(2))


@pytest.mark.parametrize("seed", range(6))
def test_watches_invalidations_and_records_show_only_what_is_committed(seed: int) -> None:
    rng = Random(seed)
    tested, reference = shards = Shard(), Shard()
    recorders = Recorder(), Recorder()
    for shard, recorder in zip(shards, recorders, strict=True):
        shard.keyspace.set_limits(TINY if seed % 2 else {})
        shard.context.effects.attach(recorder)
        shard.executor.tracking.listen(0, True, [b"a"])
    undo = Undo(tested.keyspace)
    for _ in range(300):
        elapsed, client, commands = rng.randrange(10), rng.randrange(len(KEYS)), draw(rng)
        if rng.random() < 0.1:
            commands.insert(1, ["SWAPDB", "0", "1"])
        for shard in shards:
            shard.now_ms += elapsed
            execute(shard)
            shard.executor.watches.unwatch(client)
            shard.executor.watches.watch(client, 0, KEYS[client])
            track(shard.executor.tracking, client + 1, 0, [KEYS[client]])
        for command in commands:
            undo.begin()
            execute(tested, command)
            undo.end()
        if rng.random() < 0.5:
            undo.put_back()
        else:
            undo.forget()
            execute(reference, *commands)
        seen, expected = (
            (
                [shard.executor.watches.unchanged(one) for one in range(len(KEYS))],
                take_invalidations(shard.executor.tracking, 0),
                shard.executor.tracking.tracked(),
                [one for one in recorder.take()[1] if one[1][0] not in (b"MULTI", b"EXEC")],
                (shard.keyspace.size(0), shard.keyspace.expired, shard.keyspace.changes),
            )
            for shard, recorder in zip(shards, recorders, strict=True)
        )
        assert seen == expected, commands
    assert reference.keyspace.expired


@pytest.mark.parametrize("seed", range(4))
def test_the_aof_replays_after_rollbacks_expiry_and_slot_migrations(seed: int) -> None:
    rng = Random(seed)
    limits = TINY if seed % 2 else {}
    pair, reference = Pair(), Pair().source
    logs = {side: Logged() for side in (pair.source, pair.target, reference)}
    for side, log in logs.items():
        enable_scripts(side.shard).context.effects.attach(log)
        side.shard.keyspace.set_limits(limits)
        side.shard.keyspace.tune(inline_bytes_max=64)

    def work() -> None:
        for _ in range(rng.randrange(15)):
            elapsed, commands, commit = rng.randrange(10), draw(rng), rng.random() < 0.5
            for side in logs:
                side.shard.now_ms += elapsed
                execute(side.shard)
            run_script(pair.source.shard, commands, commit=commit)
            if commit:
                execute(reference.shard, *commands)
        replayed = logs[pair.source].loaded(pair.source, limits)
        execute(replayed.shard)
        assert digests(replayed) == digests(pair.source) == digests(reference)

    for _ in range(3):
        work()
        pair.begin()
        for _ in range(4):
            assert pair.copy_some(rng.randrange(30))
            work()
        pair.copy()
        pair.flip()
        pair.turn()
    work()


@pytest.mark.parametrize("size", [1, 100_000])
def test_an_expired_key_in_a_migrating_slot_is_announced_once(size: int) -> None:
    pair, recorder = Pair(), Recorder()
    pair.source.call("SET", "a", "x" * size, "PX", 10)
    for side in (pair.source, pair.target):
        side.shard.now_ms += 20
        side.shard.context.effects.attach(recorder)
    pair.begin()
    pair.copy()
    pair.flip()
    pair.turn()
    assert pair.source.call("DEL", "a") == b":0\r\n"
    assert recorder.events == [(0, b"expired", b"a")]


def test_expiry_is_logged_while_a_script_has_replication_off() -> None:
    shard, recorder = new_shard(), Recorder()
    shard.call("SET", "a", 5, "PX", 10)
    shard.now_ms += 20
    shard.context.effects.attach(recorder)
    shard.call("EVAL", "redis.set_repl(redis.REPL_NONE) redis.call('INCR', 'a')", 0)
    assert recorder.logged == [(0, (b"DEL", b"a"))]
