"""Writes to a large value can be rolled back without copying the whole value."""

from __future__ import annotations

from random import Random

import pytest
from tests.probes.methods import kept_bytes

from persistence.snapshot.snapshot import Snapshot
from protocol.commands import F
from protocol.modules import module_of
from protocol.reply import Reply
from shards.execution.undo.undo import Undo
from shards.inspect.unseen import unseen
from shards.views.stream import StreamView
from tests.support.rollbacks import contents, new_shard, run_script
from tests.support.shard import TABLE, Shard
from tests.support.snapshots import digest, load

pytestmark = pytest.mark.extended

KEYS = ("zset", "hash", "set", "list", "other", "stream", "string")
# {n}, {m}: any element's number. {few}: a small count. {key}, {key2}: any key.
WRITES = """
ZADD zset 7.5 m{n} -0 new{m}; ZADD zset GT {m} m{n}; ZINCRBY zset -3 m{n}; ZREM zset m{n} m{m}
ZPOPMIN zset; ZPOPMAX zset {few}; BZPOPMIN zset 1; BZPOPMAX zset 1; ZMPOP 1 zset MIN COUNT {few}
BZMPOP 1 1 zset MAX; ZREMRANGEBYRANK zset 2 {few}; ZREMRANGEBYSCORE zset -inf {few}
ZREMRANGEBYLEX zset + +; GEOADD zset 1 2 m{n}
HSET hash m{n} {text} new{m} x; HMSET hash m{n} 1; HSETNX hash new{n} 1; HDEL hash m{n} new{m}
HINCRBY hash m{n} 5; HINCRBYFLOAT hash m{n} 0.5
HEXPIRE hash 999 FIELDS 1 m{n}; HPEXPIRE hash 0 FIELDS 1 m{n}; HPERSIST hash FIELDS 1 m{few}
HEXPIREAT hash 1900000000 FIELDS 1 m{few}; HPEXPIREAT hash 1900000000000 FIELDS 1 m{n}
HSETEX hash EX 999 FIELDS 1 new{m} 1; HGETEX hash EX 999 FIELDS 1 m{n}; HGETDEL hash FIELDS 1 m{n}
XDELEX stream DELREF IDS 2 {n} {few}; XACKDEL stream all IDS 1 {n}; XTRIM stream MINID {few} DELREF
SADD set m{n} new{m}; SREM set m{n} new{m}; SPOP set; SPOP set {few}; SMOVE set tiny m{n}
LPUSH list x 12 {text}; RPUSH list {text} 3; LPUSHX list x; RPUSHX other x; LPOP list; RPOP list
LPOP other {few}; RPOP other {few}; BLPOP list 1; BRPOP list 1; LMPOP 1 list LEFT COUNT {few}
BLMPOP 1 1 list RIGHT; RPOPLPUSH list list; BRPOPLPUSH list other 1; LMOVE other list LEFT RIGHT
LMOVEM list other LEFT RIGHT COUNT {few} OBO; BLMOVEM list list RIGHT LEFT 1 EXACTLY {few} BULK
ZMOVE zset new BYSCORE {n} {m} COUNT {few}; BZMOVE zset new MAX 1
ZMOVEMEMBER zset new MEMBERS 1 m{n}
BLMOVE list new LEFT LEFT 1; LSET list {n} {text}; LTRIM list {few} -{few}; LREM list 0 {item}
LREM list -2 x; LREM other -1 {item}; LINSERT list BEFORE {item} x; LINSERT list AFTER {item} {text}
XADD stream * f {text}; XADD stream MINID {few} * g y; XTRIM stream MINID ~ 15{few} LIMIT 100
XDEL stream {n} {m}; XSETID stream 1800000000000-{n} ENTRIESADDED 99999 MAXDELETEDID {m}
XGROUP CREATE stream new 0; XGROUP SETID stream all {n}; XGROUP DESTROY stream few
XGROUP CREATECONSUMER stream all c{few}; XGROUP DELCONSUMER stream few c; XACK stream all {n} {m}
XREADGROUP GROUP few c COUNT {few} STREAMS stream >; XAUTOCLAIM stream all d 0 {n} COUNT {few}
XREADGROUP GROUP all d COUNT {few} STREAMS stream >; XCLAIM stream few c 0 {n} FORCE LASTID {m}
XREADGROUP GROUP all c COUNT {few} STREAMS stream {n}; XCLAIM stream all e 0 {n} {m}
XNACK stream all FAIL IDS 1 {n}; XCFGSET stream IDMP-MAXSIZE 3; XIDMPRECORD stream p {few} {n}
XADD stream IDMP p {few} * f v; XREADGROUP GROUP few e COUNT 2 CLAIM 0 STREAMS stream >
APPEND string {text}; SETRANGE string {n} {text}; SETBIT string {n}1 1
BITFIELD string INCRBY u16 {n} 7
EXPIRE {key} 1000; PEXPIRE {key} 1000000; EXPIREAT {key} 1900000000; PERSIST {key}
"""
REPLACEMENTS = """
DEL {key}; UNLINK {key} {key2}; PEXPIREAT {key} 1; RENAME {key} {key2}; RENAMENX {key} new
MOVE {key} 1; SET {key} 1; SETNX {key} 1; SETEX {key} 99 1; PSETEX {key} 99999 1; MSET {key} 1
MSETNX {key} 1; COPY tiny {key} REPLACE; SORT tiny ALPHA STORE {key}; BITOP NOT {key} none
SUNIONSTORE {key} tiny; SINTERSTORE {key} tiny; SDIFFSTORE {key} tiny; ZUNIONSTORE {key} 1 tiny
ZINTERSTORE {key} 1 tiny; ZDIFFSTORE {key} 1 tiny; ZRANGESTORE {key} none 0 1
GEOSEARCHSTORE {key} none FROMLONLAT 0 0 BYRADIUS 1 m; GEORADIUS none 0 0 1 m STORE {key}
GEORADIUSBYMEMBER none m 1 m STORE {key}; GETDEL string; GETSET string 1; GETEX string EX 99
DELEX {key}; DELIFEQ string 1; MSETEX 1 {key} 1 EX 99
"""
BULK_WRITES = """
LTRIM list {n} {m}; LTRIM other 0 {few}; RPOP list {n}; SPOP set {n}; ZPOPMIN zset {n}
ZREMRANGEBYRANK zset {n} -1; ZREMRANGEBYLEX zset - +; XTRIM stream MAXLEN {n}
XGROUP DESTROY stream all; XGROUP DELCONSUMER stream all c; COPY {key} {key2} REPLACE
SETRANGE string {n}000 x
"""
DATABASE_WRITES = "FLUSHDB; FLUSHALL; SWAPDB 0 1"


def templates(*texts: str) -> list[str]:
    return [one for text in texts for line in text.strip().splitlines() for one in line.split("; ")]


def expand(template: str, rng: Random, size: int) -> list[str]:
    key, key2 = rng.sample(KEYS, 2)
    n, m = rng.randrange(size), rng.randrange(size)
    text = "y" * rng.randint(1, 300)
    few = rng.randint(1, 9)
    return template.format(n=n, m=m, few=few, key=key, key2=key2, text=text, item=item(n)).split()


def item(number: int) -> str:
    return f"item{number:040}"


def fill(shard: Shard, size: int) -> None:
    numbers = range(size)
    shard.call("ZADD", "zset", *(word for n in numbers for word in (n, f"m{n}")))
    shard.call("HSET", "hash", "long", "x" * 99, *(word for n in numbers for word in (f"m{n}", n)))
    shard.call("SADD", "set", *(f"m{n}" for n in numbers))
    shard.call("RPUSH", "list", *map(item, numbers))
    shard.call("COPY", "list", "other")
    shard.call("SETRANGE", "string", 70_000, "x")
    shard.call("SADD", "tiny", "x")
    shard.call("EXPIRE", "hash", 10**6)
    for n in numbers:
        shard.call("XADD", "stream", n + 1, "f", n)
    for group, count in (("all", size), ("few", 5)):
        shard.call("XGROUP", "CREATE", "stream", group, 0)
        execute(shard, f"XREADGROUP GROUP {group} c COUNT {count} STREAMS stream >".split())


def execute(shard: Shard, command: list[str]) -> bytes:
    reply = Reply(2)
    shard.executor.runner.refresh_time()
    shard.context.database = 0
    shard.executor.runner.run_arguments([word.encode() for word in command], reply)
    return reply.take()


def test_every_write_command_is_covered() -> None:
    covered = {one.split()[0] for one in templates(WRITES, REPLACEMENTS, DATABASE_WRITES)}
    small_values = {
        "INCR",
        "INCRBY",
        "INCRBYFLOAT",
        "INCREX",
        "DECR",
        "DECRBY",
        "PFADD",
        "PFMERGE",
        "PFDEBUG",
    }
    whole_values = {"RESTORE", "RESTORE-ASKING", "MIGRATE", "FUNCTION", "HIMPORT"}
    writes = {
        command.name.split("|")[0]
        for command in TABLE.table
        if F.WRITE in command.flags and F.INTERNAL not in command.flags
        if module_of(command.name) is None  # test_type_contract.py covers the module types
    }
    assert writes - covered - small_values - whole_values == set()


def test_no_write_copies_a_large_value() -> None:
    size, allowance = 8000, 24 << 10
    rng = Random(1)
    shard = new_shard()
    fill(shard, size)
    execute(shard, ["APPEND", "string", "x" * 5000])  # the first one reserves spare capacity
    assert all(shard.keyspace.memory_usage(0, key.encode()) > 2 * allowance for key in KEYS)
    shard.call("SET", "x", 1, "EX", 999, database=1)  # allocates the database's indexes
    before = contents(shard)
    undo = Undo(shard.keyspace)
    for template in templates(WRITES, REPLACEMENTS):
        used = shard.keyspace.used_memory
        undo.begin()
        assert not execute(shard, expand(template, rng, size)).startswith(b"-"), template
        assert shard.keyspace.used_memory - used < allowance, template
        undo.put_back()
    assert contents(shard) == before
    shard.keyspace.check()


def test_undo_memory_is_bounded_by_the_size_of_the_value() -> None:
    shard = new_shard()
    fill(shard, 300)
    before = contents(shard)
    undo = Undo(shard.keyspace)
    undo.begin()
    for _ in range(5000):
        execute(shard, ["ZINCRBY", "zset", "1", "m1"])
    assert kept_bytes(undo) < 3 * shard.keyspace.memory_usage(0, b"zset")
    undo.put_back()
    assert contents(shard) == before


@pytest.mark.parametrize("seed", range(12))
def test_random_transactions_during_a_snapshot(seed: int) -> None:
    size = 300
    rng = Random(seed)
    choices = templates(*[WRITES] * 3, REPLACEMENTS, BULK_WRITES, BULK_WRITES, DATABASE_WRITES)
    shard = new_shard()
    shard.keyspace.set_limits(
        {"list-max-listpack-size": rng.choice((4, 30, -1)), "list-compress-depth": seed % 2}
    )
    fill(shard, size)
    at_snapshot = digest(shard)
    pieces: list[bytes] = []
    snapshot = Snapshot(shard.keyspace, pieces.append, frozen_bytes_min=1)
    undo = Undo(shard.keyspace)
    before = contents(shard)
    for _ in range(25):
        shard.now_ms += 10
        commands = [expand(one, rng, size) for one in rng.choices(choices, k=rng.randint(1, 60))]
        for command in commands:
            undo.begin()
            execute(shard, command)
            undo.end()
            if rng.random() < 0.02:
                snapshot.step(1)
        if rng.random() < 0.1:
            undo.forget()
            before = contents(shard)
        else:
            undo.put_back()
            assert contents(shard) == before, commands
        assert kept_bytes(undo) == 0
        if shard.call("TYPE", "stream") == b"+stream\r\n":
            with unseen(shard.context):
                StreamView.open(shard.context, b"stream").check()
    assert snapshot.step(0)
    shard.keyspace.check()
    assert digest(load(b"".join(pieces))) == at_snapshot


def test_a_script_that_needs_another_shard_is_rolled_back() -> None:
    rng = Random(1)
    shard = new_shard()
    fill(shard, 300)
    before = contents(shard)
    choices = templates(WRITES, REPLACEMENTS, BULK_WRITES)
    for _ in range(30):
        commands = [expand(one, rng, 300) for one in rng.choices(choices, k=10)]
        run_script(shard, commands, commit=False)
        assert contents(shard) == before, commands
