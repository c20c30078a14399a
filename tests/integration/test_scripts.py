"""Tests that Lua scripts get the same replies and errors as in Redis 7.2, byte for byte.

The scripts are in tests/data/scripts, one per line. Each runs on both shardis and Redis, in RESP2
and RESP3. `C` is short for redis.call, and an optional prefix gives the keys and arguments:

    % a b ; 1 % return C('GET', KEYS[1])    runs with KEYS = {a, b} and ARGV = {1}

The exception is functions.txt, which holds Redis commands.

The tests also work with Redis 7.0, because tests/data/scripts-7.2.json has the replies of 7.2
wherever the two differ. After changing the scripts, regenerate it with redis-server 7.0 in PATH:

    SHARDIS_ORACLE=/path/to/redis-server-7.2 python -m tests.integration.test_scripts
"""

from __future__ import annotations

import contextlib
import json
import re
import shlex
import socket
from collections.abc import Iterator
from random import Random

import pytest

from tests.support.patience import attempts
from tests.support.resp_client import encode, parse
from tests.support.servers import ROOT, Configuration, Oracle, Server, Shardis

# A script's changes to the interpreter must not affect the next script. In Redis 7.2, every script
# after the first of these fails with "error in error handling", and the third removes the string
# methods.
TRACES = (
    ("setfenv(0, {redis={}}) return 1", b":1\r\n"),
    ("return loadstring('return type(redis.call)')()", b"$8\r\nfunction\r\n"),
    ("return pcall(function() getmetatable('').__index = nil end)", b"$-1\r\n"),
    ("return ('x'):rep(3)", b"$3\r\nxxx\r\n"),
    ("collectgarbage('stop') return 1", b":1\r\n"),
    ("for i = 1, 3e6 do local t = {i} end return collectgarbage('count') < 1e5", b":1\r\n"),
)
GROUPS = ("values", "commands", "errors", "sandbox", "libraries", "over_shards")


RECORD = ROOT / "tests/data/scripts-7.2.json"


def lines(group: str) -> list[str]:
    return (ROOT / f"tests/data/scripts/{group}.txt").read_text().splitlines()


def scripts(group: str) -> Iterator[tuple[list[str], str]]:
    for line in lines(group):
        keys: list[str] = []
        arguments: list[str] = []
        script = line
        if line.startswith("%"):
            _, names, script = line.split("%", 2)
            first, _, second = names.partition(";")
            keys, arguments = first.split(), second.split()
        yield [str(len(keys)), *keys, *arguments], script.strip().replace("C(", "redis.call(")


@pytest.fixture(scope="module")
def oracle() -> Iterator[Server]:
    server = Oracle().start()
    yield server
    server.stop()


@pytest.fixture(scope="module", params=[1, 3], ids=["one-shard", "three-shards"])
def shardis(request: pytest.FixtureRequest) -> Iterator[Server]:
    like_the_oracle = ("--redis-version", "7.2.6")
    server = Shardis(Configuration(shards=request.param, extra=like_the_oracle)).start()
    yield server
    server.stop()


Answers = dict[str, bytes]


def play_scripts(server: Server, group: str, resp: int) -> Answers:
    """Run each script in tests/data/scripts/<group>.txt with both EVAL and EVAL_RO.

    Return a dict from the text of each command to its raw reply.
    """
    answers = {}
    with server.client(resp=resp) as client:
        client.call("FLUSHALL")
        client.call("SCRIPT", "FLUSH")
        for arguments, script in scripts(group):
            for name in ("EVAL", "EVAL_RO"):
                call = " ".join([name, script, *arguments])
                answers[call] = client.call(name, script, *arguments)
    return answers


def play_commands(server: Server, resp: int) -> Answers:
    """Run the commands in functions.txt, and return {"<number> <command>": raw reply}."""
    answers = {}
    with server.client(resp=resp) as client:
        client.call("FLUSHALL")
        client.call("SCRIPT", "FLUSH")
        client.call("FUNCTION", "FLUSH")
        for number, line in enumerate(lines("functions")):
            words = [word.replace("\\n", "\n") for word in shlex.split(line)]
            answers[f"{number} {line}"] = client.call(*words)
    return answers


def compare(ours: Answers, theirs: Answers, resp: int) -> None:
    """Assert that the replies in `ours` equal those of Redis 7.2, and list all that differ.

    `theirs` has the replies of Redis 7.0 or 7.2. `resp` is the protocol version.
    """
    # RECORD has the replies of 7.2 wherever those of 7.0 differ.
    recorded = json.loads(RECORD.read_text())[str(resp)]
    wanted = {call: recorded.get(call, answer.decode("latin-1")) for call, answer in theirs.items()}
    differences = [
        f"{call}\n    ours  {answer!r}\n    Redis {wanted[call].encode('latin-1')!r}"
        for call, answer in ours.items()
        if answer != wanted[call].encode("latin-1")
    ]
    assert not differences, "\n" + "\n".join(differences)


@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("group", GROUPS)
def test_scripts_answer_as_those_of_redis(
    shardis: Server, oracle: Server, group: str, resp: int
) -> None:
    compare(play_scripts(shardis, group, resp), play_scripts(oracle, group, resp), resp)


def test_what_a_script_does_to_the_interpreter_is_gone_after_it(shardis: Server) -> None:
    with shardis.client() as client:
        for script, answer in TRACES:
            assert client.call("EVAL", script, 0) == answer, script


def counted(server: Server, script: str) -> set[str]:
    """Run `script`, and return the resulting commandstats and errorstats lines, without times.

    With three shards, the keys a, b and c are on different shards.
    """
    with server.client() as client:
        client.call("FLUSHALL")
        client.call("MSET", "a", "x", "b", "y", "c", "1")
        client.call("CONFIG", "RESETSTAT")
        client.call("EVAL", script, 0)
        text = client.call("INFO", "commandstats", "errorstats").decode()
    found = {re.sub(r"usec.*?,(?=rej)", "", line) for line in text.split() if "stat_" in line}
    return {line for line in found if "config" not in line and "info" not in line}


@pytest.mark.parametrize(
    "script",
    [
        "redis.call('PING') redis.call('INCR', 'c') return redis.call('MGET', 'a', 'b', 'c')",
        "redis.pcall('INCR', 'a') redis.pcall('INCR', 'b') return redis.call('INCR', 'c')",
        "redis.pcall('LPOP', 'a') redis.pcall('INCR', 'b') return redis.call('INCR', 'a')",
        "redis.pcall('INCR', 'a') redis.pcall('INCR', 'b') return redis.error_reply('MY own')",
        "redis.call('DBSIZE') redis.pcall('GET') redis.pcall('NOSUCH') return 1",
        "redis.call('DBSIZE') redis.pcall('GET') return redis.call('GET')",
    ],
)
def test_what_a_script_calls_is_counted(shardis: Server, oracle: Server, script: str) -> None:
    assert counted(shardis, script) == counted(oracle, script)


def slow_calls(server: Server, script: str) -> list[bytes]:
    """Run `script` with every command logged, and return the command names in the slow log."""
    with server.client() as client:
        client.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
        client.call("SLOWLOG", "RESET")
        client.call("EVAL", script, 0)
        log = client.call("SLOWLOG", "GET", 100)
        client.call("CONFIG", "SET", "slowlog-log-slower-than", 10000)
    return re.findall(rb"\n(SET|STRLEN|DBSIZE|EVAL)\r", log)


@pytest.mark.parametrize("last", ["'STRLEN', 'a'", "'DBSIZE'"], ids=["in-a-batch", "in-a-worker"])
def test_a_rolled_back_run_leaves_nothing_in_the_slow_log(shardis, oracle, last):
    script = (
        f"for _, key in ipairs{{'a', 'b', 'c'}} do redis.call('SET', key, 1) end redis.call({last})"
    )
    assert slow_calls(shardis, script) == slow_calls(oracle, script)


def test_each_command_of_a_cross_shard_exec_is_timed_separately(shardis):
    slow = "for _ = 1, 300000 do end"
    block = [("MULTI",), ("PING",), ("EVAL", slow, 1, "a"), ("ECHO", "x"), ("GET", "b"), ("EXEC",)]
    with shardis.client() as client:
        client.call("CONFIG", "SET", "slowlog-log-slower-than", 0)
        client.pipeline(block)
        client.call("SLOWLOG", "RESET")
        client.pipeline(block)
        entries = parse(client.call("SLOWLOG", "GET", 100)).value
        client.call("CONFIG", "SET", "slowlog-log-slower-than", 10000)
    took = {entry.value[3].value[0].value: int(entry.value[2].value) for entry in entries}
    assert min(took[b"PING"], took[b"ECHO"], took[b"GET"]) < took[b"EVAL"]


@pytest.mark.parametrize("first", ["'PING'", "'DBSIZE'"], ids=["in-a-batch", "in-a-worker"])
def test_only_a_script_gets_an_unsorted_set_in_alphabetical_order(shardis, oracle, first):
    sort = "SORT_RO", "ids", "BY", "nosort", "GET", "#", "GET", "w*"
    script = f"redis.call({first}) return redis.call(unpack(ARGV))"
    calls = [("DEL", "ids"), ("SADD", "ids", 2, 10, 1), ("EVAL", script, 0, *sort), sort]
    calls += [("MULTI",), ("CLIENT", "NO-EVICT", "OFF"), sort, ("EXEC",)]
    with shardis.client() as ours, oracle.client() as theirs:
        assert ours.pipeline(calls)[1:] == theirs.pipeline(calls)[1:]


EVERYWHERE = "return redis.call('DBSIZE') * 0"


@pytest.mark.long
def test_a_script_that_needs_another_shard_is_one_command_all_the_same(shardis: Server) -> None:
    """Clients cannot tell when the server has to run a script twice.

    A script first runs on the shard of its declared keys. If it turns out to need another shard, it
    is rolled back and run again across shards.
    """
    with shardis.client(resp=3) as client, shardis.client(resp=3) as other:
        client.call("FLUSHALL")
        client.call("MSET", *[word for number in range(20) for word in (f"key:{number}", 1)])
        scan = "local n, at = 0, '0' repeat local found = redis.call('SCAN', at)"
        scan += " n, at = n + #found[2], found[1] until at == '0' return n"
        assert client.call("EVAL", scan, 0) == b":20\r\n"
        # The first attempt's write is rolled back, also when another client tracks the key.
        other.call("CLIENT", "TRACKING", "ON")
        other.call("GET", "a")
        for turn in range(2):
            changed = f"--{turn}\nredis.call('INCR', KEYS[1]) {EVERYWHERE}"
            assert client.call("EVAL", changed, 1, "a") == b":0\r\n"
        assert client.call("GET", "a") == b"$1\r\n2\r\n"
        # CLIENT REPLY SKIP still applies to the script when it is rerun.
        for turn in range(3):
            words = [["CLIENT", "REPLY", "SKIP"], ["EVAL", f"--{turn}\n{EVERYWHERE}", 1, "b"]]
            client.send(b"".join(encode(*command) for command in [*words, ["PING"]]))
            assert client.read_reply() == b"+PONG\r\n"


def test_scripts_over_shards_keep_to_maxmemory(shardis: Server) -> None:
    script = "redis.call('SET', KEYS[1], 1) return redis.call('SET', KEYS[2], 1)"
    with shardis.client() as client:
        client.call("CONFIG", "SET", "maxmemory", 1)
        try:
            for _ in range(3):
                assert client.call("EVAL", script, 2, "x", "y").startswith(b"-OOM command not")
            flagged = client.call("EVAL", "#!lua\nreturn 1", 0)
            assert flagged == b"-OOM command not allowed when used memory > 'maxmemory'.\r\n"
        finally:
            client.call("CONFIG", "SET", "maxmemory", 0)


@pytest.mark.parametrize("resp", [2, 3])
def test_commands_on_scripts_and_functions_answer_as_those_of_redis(
    shardis: Server, oracle: Server, resp: int
) -> None:
    compare(play_commands(shardis, resp), play_commands(oracle, resp), resp)


# With several shards, most of these run speculatively to discover their keys. Some cannot.
PIPELINED = (
    "return redis.call('INCR', KEYS[1])",
    "return redis.call('INCR', KEYS[1])",
    "redis.call('INCR', KEYS[2]) return redis.call('INCR', KEYS[1])",
    "return redis.call('INCR', ARGV[1])",
    "local n = redis.call('INCR', KEYS[1]) return redis.call('RPUSH', 'list' .. n % 5, n, KEYS[2])",
    "local n = redis.call('LLEN', 'list1') return redis.call('LRANGE', 'list' .. n % 5, 0, 3)",
    "redis.call('SADD', 'set' .. KEYS[1], 'x') return redis.call('SPOP', 'set' .. KEYS[1])",
    "return redis.call('STRLEN', 'large' .. ARGV[2]) + redis.call('INCR', KEYS[1])",
    "redis.call('SET', KEYS[1], 1, 'PX', 100000) return redis.call('MGET', KEYS[2], ARGV[1])",
    "redis.call('DEL', KEYS[1], KEYS[2]) return redis.call('EXISTS', KEYS[1], ARGV[1])",
    "redis.call('INCR', KEYS[2]) return redis.call('LPOP', KEYS[2])",
    "redis.call('MSET', KEYS[1], 3, KEYS[2], 4) return redis.call('MGET', KEYS[2], ARGV[1])",
    "redis.call('RENAME', KEYS[1], KEYS[2]) return redis.call('GET', KEYS[2])",
    "redis.call('INCR', KEYS[1]) redis.call('INCR', ARGV[1]) error('at the end')",
    "for i = 1, 20 do redis.call('INCR', 'many' .. i) end return redis.call('DBSIZE')",
    "return redis.call('RPOPLPUSH', 'list' .. ARGV[2], 'list3')",
    "return redis.call('LMOVE', 'list3', 'list' .. ARGV[2], 'left', 'RIGHT')",
    "return redis.call('UNLINK', KEYS[1], 'list4', KEYS[2]) + redis.call('LLEN', 'list3')",
    "redis.call('SADD', 's1', KEYS[1]) return redis.call('SMOVE', 's1', 's2', ARGV[1])",
    "return redis.call('SORT', 's2', 'ALPHA')",
)


def test_pipelines_of_scripts_answer_as_by_redis(shardis: Server, oracle: Server) -> None:
    chance = Random(7)
    with shardis.client() as own, oracle.client() as theirs:
        for client in (own, theirs):
            client.call("FLUSHALL")
            for number in range(3):
                client.call("SET", f"large{number}", "x" * 100_000)
        for _ in range(30):
            calls = [
                encode(
                    "EVAL", chance.choice(PIPELINED), 2, *chance.sample("abcdefgh", 3), number % 3
                )
                for number in range(chance.randint(2, 60))
            ]
            for client in (own, theirs):
                client.send(b"".join(calls))
            assert own.read_replies(len(calls)) == theirs.read_replies(len(calls))


COUNTED = (
    ("EVAL", "return redis.call('SET', KEYS[1])", 1, "a"),
    ("EVAL", "return redis.pcall('SET', KEYS[1])", 1, "a"),
    ("EVAL", "redis.pcall('SET', KEYS[1]) return 1", 1, "a"),
    ("EVAL_RO", "return redis.call('SET', KEYS[1], 1)", 1, "a"),
    ("EVAL_RO", "redis.pcall('SET', KEYS[1], 1) return 1", 1, "a"),
    ("EVAL", "redis.call('SET', KEYS[1], 1) return redis.call('LPUSH', KEYS[1], 1)", 1, "a"),
    ("EVAL", "return redis.call('SELECT', 99)", 0),
    ("EVAL", "redis.pcall('SELECT', 99) redis.call('PING') return 1", 0),
    ("EVAL", "return redis.call('NOSUCH')", 0),
    ("EVAL", "return redis.call('SUBSCRIBE', 'a')", 0),
)


@pytest.mark.parametrize("call", COUNTED, ids=lambda call: str(call[1]))
def test_what_scripts_call_is_counted_as_by_redis(
    shardis: Server, oracle: Server, call: tuple[str, ...]
) -> None:
    found = []
    for server in (shardis, oracle):
        with server.client() as client:
            client.call("CONFIG", "RESETSTAT")
            client.call(*call)
            lines = client.call("INFO", "commandstats", "errorstats").decode().splitlines()
            counts = [re.sub(r"usec.*?,(?=rej)", "", line) for line in lines if "stat_" in line]
            found.append(sorted(line for line in counts if "config" not in line))
    assert found[0] == found[1]


def until_busy(server: Server) -> None:
    """Wait until the server replies BUSY.

    A command that is sent too early blocks behind the script, so each attempt has a short timeout.
    """
    answer = b""
    for _ in attempts(30, "no BUSY", pause_seconds=0):
        if answer.startswith(b"-BUSY"):
            break
        with server.client(timeout=0.3) as client, contextlib.suppress(TimeoutError):
            answer = client.call("GET", "a")


@pytest.fixture(params=[1, 3], ids=["one-shard", "three-shards"])
def impatient(request: pytest.FixtureRequest) -> Iterator[Server]:
    """A server with a `busy-reply-threshold` of 100 ms, which is killed after the test.

    It is not shared, so the test may leave a script running that SCRIPT KILL cannot stop.
    """
    options = ("--busy-reply-threshold", "100")
    server = Shardis(Configuration(shards=request.param, extra=options)).start()
    yield server
    server.kill()


@pytest.mark.long
def test_a_script_that_does_not_end_is_killed(impatient: Server) -> None:
    loops = (
        "while true do end",
        "while true do pcall(function() while true do end end) end",
        "local f = coroutine.wrap(function() while true do end end) f()",
        "while true do redis.call('GET', KEYS[1]) end",
        "return string.find(string.rep('a', 40), string.rep('a?', 40) .. string.rep('a', 40))",
    )
    with impatient.client() as stuck, impatient.client() as other:
        assert other.call("SCRIPT", "KILL").startswith(b"-NOTBUSY")
        for script in loops:
            stuck.send(encode("EVAL", script, 1, "a"))
            until_busy(impatient)
            assert other.call("FUNCTION", "KILL").startswith(b"-BUSY")
            assert other.call("SCRIPT", "KILL") == b"+OK\r\n"
            assert stuck.read_reply().startswith(b"-ERR Script killed by user with SCRIPT KILL")
            assert other.call("GET", "a") == b"$-1\r\n"
        stuck.send(encode("EVAL", "redis.call('SET', KEYS[1], 1) while not nil do end", 1, "a"))
        until_busy(impatient)
        assert other.call("SCRIPT", "KILL").startswith(b"-UNKILLABLE")


@pytest.mark.long
@pytest.mark.parametrize("keys", [("a",), ("a", "b", "c")], ids=["one-key", "three-keys"])
def test_a_script_that_sleeps_on_the_clock_ends_once_it_is_busy(impatient, keys):
    script = """
        for _, key in ipairs(KEYS) do redis.call('SET', key, 1) end
        local started = redis.call('TIME')
        repeat local now = redis.call('TIME') until now[1] ~= started[1] or now[2] ~= started[2]
        return 7"""
    with impatient.client() as client:
        assert client.call("EVAL", script, len(keys), *keys) == b":7\r\n"


@pytest.mark.long
@pytest.mark.parametrize("keys", [("a",), ("a", "b", "c")], ids=["one-key", "three-keys"])
def test_a_script_that_is_busy_after_a_slow_command_goes_on_with_the_same_time(impatient, keys):
    script = """
        local started = redis.call('TIME')
        for _ = 1, 2 do redis.call('DEBUG', 'SLEEP', 0.06) end
        local now = redis.call('TIME')
        return now[1] == started[1] and now[2] == started[2]"""
    with impatient.client() as client:
        client.call("CONFIG", "SET", "busy-reply-threshold", 10)
        client.call("DEBUG", "SET-DISABLE-DENY-SCRIPTS", 1)
        assert client.call("EVAL", script, len(keys), *keys) == b":1\r\n"


def test_scripts_in_an_old_aof_write_on_a_read_only_replica() -> None:
    with socket.socket() as absent_primary:
        absent_primary.bind(("127.0.0.1", 0))
        replica_of = ("--replicaof", "127.0.0.1", str(absent_primary.getsockname()[1]))
        server = Shardis(Configuration(extra=("--appendonly", "yes", *replica_of)))
        script = encode("EVAL", "redis.call('INCR', KEYS[1])", 1, "a")
        (server.directory / "appendonly.aof").write_bytes(script * 2)
        try:
            with server.start().client() as client:
                assert client.call("GET", "a") == b"$1\r\n2\r\n"
                assert client.call("EVAL", "redis.call('INCR', 'a')", 0).startswith(b"-READONLY")
        finally:
            server.kill()


def test_a_transaction_can_ask_all_shards_for_a_script_and_a_digest(shardis: Server) -> None:
    with shardis.client() as client:
        digest = client.call("SCRIPT", "LOAD", "return #KEYS").split()[1]
        block = [["MULTI"], ["EVALSHA", digest, 3, "a", "b", "c"], ["DEBUG", "DIGEST"], ["EXEC"]]
        assert client.pipeline(block)[-1].startswith(b"*2\r\n:3\r\n+")


def record() -> None:
    """Record the replies in which Redis 7.2 differs from 7.0 for this module's test cases.

    The replies of 7.2 are written to the JSON file at RECORD.
    """
    newer = Oracle()
    older = Oracle()
    older.binary = "redis-server"
    found: dict[str, dict[str, str]] = {}
    for server in (newer, older):
        server.start()
    try:
        for resp in (2, 3):
            answers: list[Answers] = [{}, {}]
            for each, server in zip(answers, (newer, older), strict=True):
                for group in GROUPS:
                    each.update(play_scripts(server, group, resp))
                each.update(play_commands(server, resp))
            found[str(resp)] = {
                call: answer.decode("latin-1")
                for call, answer in answers[0].items()
                if answer != answers[1][call]
            }
    finally:
        newer.stop()
        older.stop()
    RECORD.write_text(json.dumps(found, indent=1, sort_keys=True) + "\n")


if __name__ == "__main__":
    record()
