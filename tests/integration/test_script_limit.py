"""script-time-limit and SCRIPT KILL ROLLBACK: a script that is stopped leaves no trace."""

from __future__ import annotations

import hashlib
import socket
from collections.abc import Iterator
from random import Random
from unittest.mock import Mock

import pytest

from bench.macro.cases import PLACEHOLDER, wire
from bench.macro.every_command import COMMANDS
from protocol.commands import INSPECTIONS, F, allows_rollback
from router.table import full_table
from shards.execution.scripts.scripts import ShardScripts
from tests.support import durable, replicas
from tests.support.datasets import ask
from tests.support.patience import until
from tests.support.resp_client import RespClient, encode
from tests.support.servers import Configuration, ServerPool, Shardis
from tests.support.shard import Shard
from tests.support.slots import SLOTS, slot
from tests.support.type_samples import LARGE, SAMPLES, SMALL, expand

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]

OK = b"+OK\r\n"
LIMIT_MS = 30
ADVICE = " To let it finish, raise the limit with CONFIG SET, or send SCRIPT NO-LIMIT ON first."
FOREVER = " while true do end"
WRITE = "for _, key in ipairs(#KEYS > 0 and KEYS or ARGV) do redis.call('RPUSH', key, 'x') end "
SPIN = (
    " local function now() local t = redis.call('TIME') return t[1] * 1000 + t[2] / 1000 end"
    " local began = now() while now() < began + 150 do end"
)
"""Ends by itself, because TIME advances once a script is past busy-reply-threshold."""
A, B, C = (
    next(key for key in map(str, range(1000)) if slot(key.encode()) * 3 // SLOTS == shard)
    for shard in range(3)
)
PLACES = {
    "declared": (1, A),
    "declared on several shards": (3, A, B, C),
    "undeclared": (0, A, B, C),
}


@pytest.fixture(params=[1, 3], ids=["one-shard", "three-shards"])
def server(request: pytest.FixtureRequest, server_pool: ServerPool) -> Shardis:
    extra = ("--script-time-limit", str(LIMIT_MS))
    return server_pool.get(Configuration(shards=request.param, extra=extra))


@pytest.fixture
def client(server: Shardis) -> Iterator[RespClient]:
    with server.client() as client:
        yield client
    settings = "script-time-limit", LIMIT_MS, "busy-reply-threshold", 5000
    assert replicas.call(server, "CONFIG", "SET", *settings, "notify-keyspace-events", "") == OK


def stopped(script: str, cause: str = f"exceeded script-time-limit ({LIMIT_MS} ms)") -> bytes:
    name = hashlib.sha1(script.encode()).hexdigest()
    advice = ADVICE if "script-time-limit" in cause else ""
    error = f"-ERR Script {name} {cause} and was rolled back. Nothing was changed.{advice}\r\n"
    return error.encode()


def cpu_loop(seconds: float) -> str:
    return f" local began = os.clock() while os.clock() < began + {seconds} do end"


def await_unkillable(client: RespClient) -> bytes:
    until(lambda: client.call("SCRIPT", "KILL").startswith(b"-UNKILLABLE"))
    return client.call("SCRIPT", "KILL")


@pytest.mark.parametrize("place", PLACES)
def test_nobody_notices_the_writes_of_a_stopped_script(server, client, place):
    script = WRITE + "redis.call('PUBLISH', 'news', 'x')" + FOREVER
    client.call("RPUSH", B, "before")
    client.call("CONFIG", "SET", "notify-keyspace-events", "KEAn")
    with server.client() as listener, server.client() as waiter, server.client(resp=3) as cache:
        listener.call("PSUBSCRIBE", "*")
        cache.pipeline([("CLIENT", "TRACKING", "ON"), ("LLEN", A), ("LLEN", B), ("WATCH", A, B)])
        waiter.send(encode("BLPOP", A, 0))
        replicas.await_info(server, "clients", blocked_clients=1)
        before = durable.digest(server)

        assert client.call("EVAL", script, *PLACES[place]) == stopped(script)

        assert durable.digest(server) == before
        assert cache.pipeline([("MULTI",), ("EXEC",)]) == [OK, b"*0\r\n"]
        client.call("PUBLISH", "news", "last")
        assert listener.read_reply().endswith(b"last\r\n")
        client.call("RPUSH", A, "real")
        assert waiter.read_reply().endswith(b"real\r\n")


@pytest.mark.parametrize("place", PLACES)
def test_a_stopped_script_is_reported(server, client, place):
    script = f"-- {place}\n{WRITE}{FOREVER}"
    client.pipeline([("CONFIG", "RESETSTAT"), ("SLOWLOG", "RESET")])
    error = client.call("EVAL", script, *PLACES[place])
    replicas.await_info(server, "stats", stopped_scripts=1, total_error_replies=1)
    slow = [entry for entry in ask(client, "SLOWLOG", "GET") if entry[3][0] == b"EVAL"]
    assert [int(entry[2]) >= LIMIT_MS * 1000 for entry in slow] == [True]
    until(lambda: error[5:-2].decode() in server.log())


@pytest.mark.parametrize(
    "loop",
    [
        "while true do pcall(function() while true do end end) end",
        "while true do redis.pcall('INCR', KEYS[1]) end",
        "xpcall(error, function() while true do end end)",
        "while true do coroutine.resume(coroutine.create(function() while true do end end)) end",
        "while true do coroutine.wrap(function() end)() end",
        "local function again() return again() end again()",
        "string.find(string.rep('a', 50), string.rep('a*', 30) .. 'b')",
        "while true do string.rep('x', 1e6) end",
        "for n = 1, 1e12 do redis.call('SET', 'new:' .. n, n) end",
        "while true do redis.call('KEYS', '*') redis.call('SCAN', 0) redis.call('INFO') end",
        "while true do redis.call('SELECT', 1) redis.call('SET', 'a', 1) redis.call('PING') end",
        "redis.set_repl(redis.REPL_NONE) redis.call('DEL', KEYS[1])" + FOREVER,
    ],
)
def test_no_kind_of_loop_escapes(client, loop):
    script = WRITE + loop
    assert client.call("EVAL", script, 1, A) == stopped(script)
    assert b"db" not in client.call("INFO", "keyspace")


SHARED = "local t = {1} for i = 1, 15 do t = {t, t, t, t, t} end "


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize(
    "walk",
    [
        "local p = {'parent'} p[2] = {'a', p} p[3] = {'b', p} return p",
        "local t = {} t.map = {a = t, b = t} return t",
        SHARED + "return cjson.encode(t)",
        SHARED + "return pcall(cmsgpack.pack, t)",
    ],
)
def test_an_endless_walk_over_tables_is_stopped(client, walk, place):
    assert client.call("EVAL", WRITE + walk, *PLACES[place]) == stopped(WRITE + walk)
    assert client.call("DBSIZE") == b":0\r\n"


def test_script_kill_ends_the_conversion_of_a_result(server, client):
    client.call("CONFIG", "SET", "busy-reply-threshold", 10, "script-time-limit", 0)
    with server.client() as runaway:
        runaway.send(encode("EVAL", SHARED + "return t", 1, A))
        until(lambda: client.call("SCRIPT", "KILL") == OK)
        assert runaway.read_reply().startswith(b"-ERR Script killed by user")


@pytest.mark.parametrize(
    "change",
    [
        "c('FT.ALTER', 'ix', 'SCHEMA', 'ADD', 'm', 'TAG')",
        "c('FT.DROPINDEX', 'ix', 'DD')",
        "c('FLUSHDB')",
        "c('SWAPDB', 0, 1)",
        "for n = 0, 19 do c('HSET', 'd:' .. n, 'n', 7) end",
    ],
)
def test_a_stopped_script_leaves_a_search_index_as_it_was(client, change):
    client.pipeline([("HSET", f"d:{n}", "n", n) for n in range(20)])
    ask(client, "FT.CREATE", "ix", "SKIPINITIALSCAN", "SCHEMA", "n", "NUMERIC")
    client.pipeline([("HSET", f"d:new{n}", "n", n) for n in range(5)])
    _, cursor = ask(client, "FT.AGGREGATE", "ix", "*", "LOAD", 1, "n", "WITHCURSOR", "COUNT", 2)
    script = f"local c = redis.call {change} redis.pcall('FT.SEARCH', 'ix', '*')" + FOREVER
    assert client.call("EVAL", script, 0) == stopped(script)
    assert client.call("FT.SEARCH", "ix", "*", "LIMIT", 0, 0) == b"*1\r\n:5\r\n"
    assert len(ask(client, "FT.CURSOR", "READ", "ix", cursor)[0]) == 3
    write = "for _, key in ipairs(KEYS) do redis.call('HSET', key, 'n', 1) end"
    client.call("CONFIG", "SET", "script-time-limit", 5000)
    client.call("EVAL", write, 4, "d:0", "d:1", "d:2", "d:3")  # these do join the index
    assert client.call("FT.DROPINDEX", "ix", "DD") == OK
    assert client.call("DBSIZE") == b":16\r\n"


def test_a_function_is_stopped_and_loses_its_variables(client):
    library = """#!lua name=limited
        local runs = 0
        redis.register_function('work', function(keys, args)
            runs = runs + 1
            redis.call('SET', keys[1], runs)
            while args[1] do end
            return runs
        end)"""
    client.call("FUNCTION", "LOAD", "REPLACE", library)
    assert client.call("FCALL", "work", 1, A, "forever").startswith(b"-ERR Function work exceeded")
    assert client.call("EXISTS", A) == b":0\r\n"
    assert client.call("FCALL", "work", 1, A) == b":1\r\n"
    client.call("FUNCTION", "FLUSH")


def test_a_script_that_fails_keeps_its_writes(client):
    assert b"oops" in client.call("EVAL", WRITE + "error('oops')", 1, A)
    assert client.call("LLEN", A) == b":1\r\n"


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("first", [("INCR", f"{{{A}}}n"), ("PING",), ("SELECT", 1)])
def test_only_the_guilty_scripts_of_a_transaction_are_rolled_back(client, place, first):
    client.call("CONFIG", "SET", "script-time-limit", 100)
    good, bad = (("EVAL", script, *PLACES[place]) for script in (WRITE, WRITE + FOREVER))
    block = [("MULTI",), ("RPUSH", A, "a"), first, bad, good, bad, ("RPUSH", A, "z"), ("EXEC",)]
    error = stopped(bad[1], "exceeded script-time-limit (100 ms)")
    reply = client.pipeline(block)[-1]
    expected = [b"x", b"z"] if first[0] == "SELECT" else [b"a", b"x", b"z"]
    assert reply.endswith(b"%b$-1\r\n%b:%d\r\n" % (error, error, len(expected)))
    assert ask(client, "LRANGE", A, 0, -1) == expected
    assert ask(client, "GET", f"{{{A}}}n") == (b"1" if first[0] == "INCR" else None)
    client.call("SELECT", 0)
    assert ask(client, "LINDEX", A, 0) == b"a"


@pytest.mark.extended
@pytest.mark.parametrize("place", PLACES)
def test_the_scripts_around_a_runaway_one_succeed(server, client, place):
    """They share its pipeline or batch, or wait for its keys for longer than the limit."""
    client.call("CONFIG", "SET", "script-time-limit", 200)
    good, bad = (("EVAL", script, *PLACES[place]) for script in (WRITE, WRITE + FOREVER))
    with server.client() as other:
        other.send(encode(*bad) * 2)
        replies = client.pipeline([good, good, bad, good, good])
        assert all(b"rolled back" in reply for reply in [replies.pop(2), *other.read_replies(2)])
    assert replies == [b"$-1\r\n"] * 4
    assert client.call("LLEN", A) == b":4\r\n"


def test_queued_calls_of_a_runaway_script_get_less_and_less_time(client):
    client.call("CONFIG", "SET", "script-time-limit", 300)
    bad, good = (("EVAL", WRITE + rest, 1, A) for rest in (FOREVER, cpu_loop(0.002)))
    cuts = ["", "", *(f", cut to {ms} ms after repeated stops" for ms in (30, 3, 1, 1))]
    errors = [stopped(bad[1], f"exceeded script-time-limit (300 ms{cut})") for cut in cuts]
    reply = client.pipeline([("MULTI",), *[bad] * 6, good, ("EXEC",)])[-1]
    assert reply == b"*7\r\n%b$-1\r\n" % b"".join(errors)
    assert client.call("LLEN", A) == b":1\r\n"
    assert client.call(*bad) == errors[0]


@pytest.mark.parametrize("place", PLACES)
def test_a_connection_can_lift_the_limit(client, place):
    client.call("CONFIG", "SET", "busy-reply-threshold", 10)
    slow = "EVAL", WRITE + SPIN, *PLACES[place]
    assert client.call("SCRIPT", "NO-LIMIT", "maybe") == b"-ERR syntax error\r\n"
    lifted = [("SCRIPT", "NO-LIMIT", "ON"), slow, ("SCRIPT", "NO-LIMIT", "OFF")]
    assert client.pipeline(lifted) == [OK, b"$-1\r\n", OK]
    assert client.call(*slow) == stopped(slow[1])
    client.call("SCRIPT", "NO-LIMIT", "ON")
    assert client.pipeline([("MULTI",), ("DEL", A), slow, ("EXEC",)])[-1].endswith(b"$-1\r\n")
    client.call("RESET")
    assert client.call(*slow) == stopped(slow[1])
    assert client.call("LLEN", A) == b":1\r\n"


@pytest.mark.parametrize("place", PLACES)
@pytest.mark.parametrize("in_exec", [False, True])
def test_script_kill_rollback_stops_a_script_that_has_written(server, client, place, in_exec):
    assert client.call("SCRIPT", "KILL", "ROLLBACK").startswith(b"-NOTBUSY")
    assert client.call("SCRIPT", "KILL", "NOW").startswith(b"-ERR wrong number of arguments")
    client.call("CONFIG", "SET", "busy-reply-threshold", 10)
    script = WRITE + FOREVER
    call = "EVAL", script, *PLACES[place]
    with server.client() as runaway:
        runaway.call("SCRIPT", "NO-LIMIT", "ON")
        if in_exec:
            runaway.pipeline([("MULTI",), ("EXISTS", A), call])
        runaway.send(encode("EXEC") if in_exec else encode(*call))
        assert b"SCRIPT KILL ROLLBACK" in await_unkillable(client)
        assert client.call("SCRIPT", "KILL", "rollback") == OK
        assert runaway.read_reply().endswith(stopped(script, "was killed by user"))
    assert client.call("DBSIZE") == b":0\r\n"


@pytest.mark.extended
@pytest.mark.parametrize("shards", [1, 3])
def test_without_a_limit_only_several_shards_keep_an_undo_log(own_server, shards):
    options = "--busy-reply-threshold", "10", "--memory-protection", "no"  # on a small machine too
    server = own_server(shards=shards, extra=options)
    with server.client() as runaway, server.client() as client:
        runaway.send(encode("EVAL", WRITE + FOREVER, 1, A))
        assert (b"ROLLBACK" in await_unkillable(client)) == (shards > 1)
        reply = client.call("SCRIPT", "KILL", "ROLLBACK")
        assert reply.startswith(OK if shards > 1 else b"-UNKILLABLE The script cannot be rolled")


def test_a_script_that_has_called_migrate_runs_to_its_end(server, client):
    client.call("CONFIG", "SET", "busy-reply-threshold", 10, "script-time-limit", 100)
    with socket.create_server(("127.0.0.1", 0)) as target:
        migrate = f"redis.pcall('MIGRATE', '127.0.0.1', {target.getsockname()[1]}, 'none', 0, 1)"
        assert client.call("EVAL", WRITE + migrate + SPIN, 1, A) == b"$-1\r\n"
    assert client.call("LLEN", A) == b":1\r\n"
    until(lambda: "cannot be rolled back: MIGRATE cannot be undone" in server.log())


@pytest.mark.parametrize("call", ["WAIT 0 0", "LASTSAVE", "MEMORY STATS", "SLOWLOG LEN"])
def test_a_command_that_changes_nothing_leaves_a_script_stoppable(client, call):
    client.call("CONFIG", "SET", "script-time-limit", 200)
    script = WRITE + "redis.call(unpack(ARGV))" + cpu_loop(1)
    reply = client.call("EVAL", script, 1, A, *call.split())
    assert reply == stopped(script, "exceeded script-time-limit (200 ms)")
    assert client.call("EXISTS", A) == b":0\r\n"


@pytest.mark.parametrize("first", ["UNWATCH", "WAIT 0 0", "CLIENT ID", "CONFIG GET hz"])
def test_a_script_is_stoppable_after_a_command_of_its_exec_that_changes_nothing(client, first):
    script = WRITE + cpu_loop(1)
    block = [("WATCH", B), ("MULTI",), first.split(), ("INCR", B), ("EVAL", script, 1, A)]
    assert client.pipeline([*block, ("EXEC",)])[-1].endswith(b":1\r\n" + stopped(script))
    assert client.call("EXISTS", A) == b":0\r\n"


def test_only_commands_that_change_nothing_allow_a_rollback():
    table = full_table()
    assert all(allows_rollback(table[name]) for name in INSPECTIONS)
    changes = "MIGRATE", "SLOWLOG|RESET", "CLIENT|SETNAME", "CONFIG|SET", "ACL|LOG", "SCRIPT|FLUSH"
    assert not any(allows_rollback(table[name]) for name in changes)


@pytest.mark.parametrize(
    "call", ["cjson.decode(text)", "text:gsub('%d', 'x')", "pcall(cjson.decode, broken)"]
)
@pytest.mark.parametrize("body", ["work()", "coroutine.wrap(work)()"])
def test_the_limit_is_checked_after_a_library_call(call, body):
    """The script takes too few instructions for a periodic check to stop it."""
    shard = Shard()
    scripts = ShardScripts(shard.executor.runner, 1 << 28)
    scripts.join(shard.executor)
    scripts.limit_ms = 1
    script = f"""local text, broken = ARGV[1], ARGV[2]
        local function work() for n = 1, 15 do {call} end end {body}"""
    text = str(list(range(200_000)))
    assert b"exceeded script-time-limit" in shard.call("EVAL", script, 0, text, text[:-1])
    scripts.limit_ms = 0
    assert shard.call("EVAL", "return cjson.decode('7')", 0) == b":7\r\n"


def test_a_script_with_too_large_an_undo_log_runs_to_its_end(caplog):
    shard, log = Shard(), Mock(spec=["record"])
    shard.context.effects.attach(log)
    scripts = ShardScripts(shard.executor.runner, 1 << 24)
    scripts.join(shard.executor)
    scripts.limit_ms, scripts.undo_bytes_max = 20, 10_000
    script = """for n = 1, ARGV[1] do redis.call('SET', n, n) end
        local began = os.clock() while os.clock() < began + 0.05 do end"""
    assert b"rolled back" in shard.call("EVAL", script, 0, 10)
    assert shard.call("EVAL", script, 0, 300) == b"$-1\r\n"
    assert [call.args[-1].count(b"SET") for call in log.record.call_args_list] == [300]
    assert "its undo log has exceeded 10000 bytes" in caplog.text


@pytest.mark.extended
@pytest.mark.parametrize("shards", [1, 3])
def test_the_aof_and_a_replica_get_nothing_of_a_stopped_script(own_server, shards):
    primary = own_server(shards=shards, extra=("--script-time-limit", "100", "--appendonly", "yes"))
    replica = own_server(shards=2)
    replicas.follow(replica, primary)
    flush = "redis.call('FLUSHALL') redis.call('SWAPDB', 0, 1) "
    with primary.client() as client:
        for place in PLACES.values():
            good, bad = ("EVAL", WRITE, *place), ("EVAL", WRITE + FOREVER, *place)
            flushes = "EVAL", flush + WRITE + FOREVER, *place
            client.pipeline([good, bad, ("MULTI",), good, bad, good, ("EXEC",), flushes, good])
        assert client.call("LLEN", A) == b":12\r\n"
        digest = durable.digest(primary)
        replicas.await_sync(primary, replica)
        assert (durable.digest(replica), replicas.full_syncs(primary)) == (digest, 1)
        assert client.call("DEBUG", "LOADAOF") == OK
        assert durable.digest(primary) == digest


def test_a_script_is_stopped_at_a_shard_port(own_server):
    extra = ("--cluster-enabled", "yes", "--script-time-limit", str(LIMIT_MS))
    script = WRITE + "redis.call('FLUSHALL')" + FOREVER
    with own_server(shards=3, extra=extra).node(0).client() as client:
        client.call("RPUSH", A, "before")
        assert client.call("EVAL", script, 1, A) == stopped(script)
        block = [("MULTI",), ("RPUSH", A, "a"), ("EVAL", script, 1, A), ("LLEN", A), ("EXEC",)]
        assert client.pipeline(block)[-1] == b"*3\r\n:2\r\n%b:2\r\n" % stopped(script)


OTHER_WRITES = """
    FLUSHALL; FLUSHDB; SWAPDB 0 1; DELIFEQ text value; PFDEBUG TODENSE hll
    XCFGSET stream IDMP-DURATION 50; XIDMPRECORD stream producer id 5-0
    BF.RESERVE new 0.1 10; CF.RESERVE new 10; CMS.INITBYDIM new 9 2; CMS.INITBYPROB new 0.1 0.1
    CMS.MERGE cms 2 cms cms; TOPK.RESERVE new 3; TDIGEST.CREATE new; TDIGEST.RESET digest
    TDIGEST.MERGE new 1 digest; TS.CREATE new LABELS a b; TS.CREATERULE ts ts3 AGGREGATION sum 9
    TS.DELETERULE ts ts2; FT.CREATE new SCHEMA f TAG; FT._CREATEIFNX new SCHEMA f TAG
    FT.ALTER idx SCHEMA ADD g TAG; FT._ALTERIFNX idx SCHEMA ADD g TAG; FT.DROPINDEX idx DD
    FT._DROPINDEXIFX idx; FT.DROP idx; FT._DROPIFX idx; FT.ALIASADD new idx; FT.ALIASDEL alias
    FT._ALIASADDIFNX new idx; FT._ALIASDELIFX alias; FT.ALIASUPDATE new idx
    FT.SYNUPDATE idx group a b; HSET doc f other
"""
OTHER_DATA = """
    SET text value; PFADD hll a; XADD stream 5-0 f v; CMS.INITBYDIM cms 9 2; CMS.INCRBY cms a 1
    TDIGEST.CREATE digest; TDIGEST.ADD digest 1; TS.CREATE ts; TS.CREATE ts2; TS.CREATE ts3
    TS.CREATERULE ts ts2 AGGREGATION sum 9; FT.CREATE idx SCHEMA f TEXT; FT.ALIASADD alias idx
    HSET doc f word
"""
OTHER_READS = """
    FT._LIST; FT.SEARCH alias word; FT.SEARCH new *; FT.SEARCH idx @g:{a}; FT.SYNDUMP idx
    TS.QUERYINDEX a=b
"""


def commands(text: str) -> list[list[str]]:
    return [one.split() for line in text.strip().splitlines() for one in line.split(";")]


@pytest.mark.extended
def test_every_write_command_is_rolled_back(server, client):
    table, tested, failed = full_table(), set(), []
    script = "redis.call(unpack(ARGV))" + FOREVER

    def state():
        return durable.digest(server), client.pipeline(commands(OTHER_READS))

    def check(*words, script=script):
        before = state()
        reply = client.call("EVAL", script, 0, *words)
        if (reply, state()) != (stopped(script), before):
            failed.append((words, reply))
        names = [word.decode("latin-1") if isinstance(word, bytes) else word for word in words[:2]]
        tested.update({names[0], "|".join(names)})

    for case in COMMANDS:
        declared = table[case.name.partition(" ")[0]]
        if F.WRITE in declared.flags and F.NOSCRIPT not in declared.flags:
            client.call("FLUSHALL")
            for fill in case.fills:
                for data, count in wire(fill, min(fill.count or 200, 1000)):
                    client.send(data)
                    client.read_replies(count)
            check(*case.command.encode("latin-1").replace(PLACEHOLDER, b"%012d" % 1).split(b" "))
    for sample in SAMPLES.values():
        for size in SMALL, LARGE:
            client.pipeline([("FLUSHALL",), *sample.create("key", size)])
            for template in sample.templates:
                check(*expand(template, "key", Random(size)))
    assert [reply for reply in client.pipeline(commands(OTHER_DATA)) if reply[:1] == b"-"] == []
    for words in commands(OTHER_WRITES):
        check(*words)
    for kind in "BF", "CF":
        client.call(f"{kind}.ADD", kind, "item")
        check(f"{kind}.LOADCHUNK", "new", *ask(client, f"{kind}.SCANDUMP", kind, 0))
    prepare = "redis.call('HIMPORT', 'PREPARE', 'fields', 'f')"
    check("HIMPORT", "SET", "doc", "fields", "other", script=prepare + script)
    check("RESTORE-ASKING", "new", 0, ask(client, "DUMP", "text"))
    writes = {
        one.name for one in table if one.flags & (F.WRITE | F.NOSCRIPT | F.INTERNAL) == F.WRITE
    }
    assert failed == []
    # The second takes a binary definition, and then runs FT.CREATE.
    assert sorted(writes - tested) == ["FT._RESTOREIFNX", "MIGRATE"]
