"""Scripts and functions that run for a long time, or whose process dies or stalls."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Iterator
from dataclasses import replace

import pytest

from lua.held_log import LINES_MAX
from tests.support.patience import until
from tests.support.resp_client import RespClient, encode
from tests.support.servers import Configuration, Server, ServerPool, Shardis
from tests.support.slots import SLOTS, slot

SHARDS = 3
SECONDS_MAX = 30.0
LIBRARY = "#!lua name={0}\nredis.register_function('{0}', function(keys) return '{0}' end)"

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]


def key_in(shard: int) -> str:
    return next(
        key for key in map(str, range(1000)) if slot(key.encode()) * SHARDS // SLOTS == shard
    )


def await_reply(server: Server, answer: bytes, *call: str | int) -> None:
    """Repeat `call`, on a new connection each time, until its reply starts with `answer`."""
    replies = []

    def has_answered() -> bool:
        # A command that arrives before the busy threshold waits for the script, so time out.
        with server.client(timeout=1.0) as client:
            replies.append(client.call(*call))
        return replies[-1].startswith(answer)

    until(has_answered, SECONDS_MAX, lambda: replies[-1:])


@pytest.fixture
def lone() -> Iterator[Shardis]:
    """A private server, for tests that kill its processes."""
    options = ("--busy-reply-threshold", "50", "--save", "", "--shutdown-timeout", "60")
    server = Shardis(Configuration(shards=SHARDS, extra=options))
    server.start()
    yield server
    server.kill()


@pytest.mark.parametrize("declared", [True, False], ids=["declared", "undeclared"])
def test_what_a_script_has_done_is_undone_when_its_worker_dies(
    lone: Shardis, declared: bool
) -> None:
    """A script's writes are rolled back on every shard if its worker is killed while it runs.

    With `declared`, the script gets its keys in KEYS. Otherwise it gets them in ARGV.
    """
    keys = [key_in(shard) for shard in range(SHARDS)]
    workers = lone.worker_pids()
    with lone.client() as client:
        for key in keys:
            client.call("RPUSH", key, "before")
    script = (
        "local keys = #KEYS > 0 and KEYS or ARGV "
        "for _, key in ipairs(keys) do redis.call('RPUSH', key, 'half') end "
        "redis.call('SET', keys[1], 'done') while true do end"
    )
    with lone.client() as client:
        client.send(encode("EVAL", script, len(keys) if declared else 0, *keys))
        await_reply(lone, b"-UNKILLABLE", "SCRIPT", "KILL")
        time.sleep(0.1)  # it may still be at its first key; any moment will do
        for pid in workers.values():  # either may be running the script
            os.kill(pid, signal.SIGKILL)
    for key in keys:
        await_reply(lone, b"*1\r\n$6\r\nbefore\r\n", "LRANGE", key, 0, -1)


def test_a_shard_that_starts_again_has_the_functions_of_the_others(lone: Shardis) -> None:
    lone.let_shards_crash_alone()
    with lone.client() as client:
        for name in ("gone", "kept"):
            assert client.call("FUNCTION", "LOAD", LIBRARY.format(name)).startswith(b"$")
        assert client.call("SAVE") == b"+OK\r\n"
        assert client.call("FUNCTION", "DELETE", "gone") == b"+OK\r\n"
        assert client.call("FUNCTION", "LOAD", LIBRARY.format("late")).startswith(b"$")
    key = key_in(1)
    os.kill(lone.shard_pids()[1], signal.SIGKILL)
    await_reply(lone, b"$4\r\nlate", "FCALL", "late", 1, key)
    with lone.client() as client:
        assert client.call("FCALL", "kept", 1, key) == b"$4\r\nkept\r\n"
        assert client.call("FCALL", "gone", 1, key) == b"-ERR Function not found\r\n"


@pytest.mark.parametrize("during_startup", [False, True])
def test_shutdown_nosave_ends_a_script_that_can_not_be_killed(
    lone: Shardis, during_startup: bool
) -> None:
    if during_startup:  # the first worker accepts the script before the last one is ready
        lone.stop()
        lone.directory.mkdir()
        lone.configuration = replace(lone.configuration, workers=8)
        lone.start(wait=False).wait_until_loaded()
    with lone.client() as client:
        client.send(encode("EVAL", "redis.call('SET', KEYS[1], 1) while true do end", 1, "a"))
        await_reply(lone, b"-UNKILLABLE", "SCRIPT", "KILL")
        with lone.client() as other:
            other.send(encode("SHUTDOWN", "NOSAVE"))
            # If the script were not aborted, shutdown would take a minute.
            until(lambda: lone.ended, SECONDS_MAX, ignoring=())


@pytest.fixture(params=[1, SHARDS], ids=["one-shard", "three-shards"])
def server(request: pytest.FixtureRequest, server_pool: ServerPool) -> Shardis:
    options = ("--busy-reply-threshold", "50")
    return server_pool.get(Configuration(shards=request.param, extra=options))


def test_a_write_after_a_wrong_guess_leaves_a_script_killable(server: Shardis) -> None:
    script = """redis.call('DBSIZE')
        while true do
            redis.call('EXISTS', 'a')
            if redis.call('EXISTS', 'b') == 1 then redis.call('SET', 'c', 1) end
        end"""
    with server.client(SECONDS_MAX) as client:
        client.pipeline([("SET", "a", 1), ("DEL", "b", "c")])
        client.send(encode("EVAL", script, 0))
        await_reply(server, b"+OK", "SCRIPT", "KILL")
        assert b"killed by user" in client.read_reply()
        assert client.call("DEL", "a", "c") == b":1\r\n"


def figures(client: RespClient) -> dict[str, str]:
    text = client.call("INFO", "memory").decode()
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)


def test_info_counts_scripts_and_functions(server: Shardis) -> None:
    with server.client() as client:
        client.call("SCRIPT", "FLUSH")
        client.call("FUNCTION", "FLUSH")
        for number in range(20):
            client.call("SCRIPT", "LOAD", f"return {number}")
        client.call("FUNCTION", "LOAD", LIBRARY.format("one"))
        found = figures(client)
        assert found["number_of_cached_scripts"] == "20"
        assert found["number_of_libraries"] == found["number_of_functions"] == "1"
        for name in ("lua", "vm_eval", "scripts_eval", "vm_functions", "functions", "scripts"):
            assert int(found[f"used_memory_{name}"]) > 0
        client.call("SCRIPT", "FLUSH")
        client.call("FUNCTION", "FLUSH")
        found = figures(client)
        assert found["number_of_cached_scripts"] == found["number_of_functions"] == "0"
        assert found["used_memory_scripts"] == "0"


def test_scripts_call_what_the_router_answers(server: Shardis) -> None:
    with server.client() as client:
        for call, wanted in (
            ("'INFO', 'server'", b"redis_version"),
            ("'INFO', 'memory'", b"used_memory:"),
            ("'SLOWLOG', 'LEN'", b":"),
            ("'MEMORY', 'DOCTOR'", b"$"),
        ):
            script = f"redis.call('SET', KEYS[1], 1) return redis.call({call})"
            for _ in range(2):
                assert wanted in client.call("EVAL", script, 1, "a"), call
        assert client.call("GET", "a") == b"$1\r\n1\r\n"


def test_a_pipeline_of_scripts_is_answered_to_its_end(server: Shardis) -> None:
    """All replies arrive, even if a script needs another shard and the client has half-closed."""
    here, there = key_in(0), key_in(SHARDS - 1)
    declared = "return redis.call('INCR', KEYS[1])"
    undeclared = "redis.call('SET', ARGV[1], 'x') return redis.call('INCR', KEYS[1])"
    over_both = "redis.call('SET', KEYS[2], 'y') return redis.call('INCR', KEYS[1])"
    by_chance = "redis.call('SADD', KEYS[2], 1) redis.call('SPOP', KEYS[2]) return 'popped'"
    with server.client() as client:
        client.call("FLUSHALL")
        calls = [
            ("EVAL", declared, 1, here),
            ("EVAL", undeclared, 1, here, there),
            ("GET", here),
            ("GET", there),
            ("NOSUCH",),
            *[("EVAL", over_both, 2, here, there)] * 3,
            ("DEL", there),
            ("EVAL", by_chance, 2, here, there),
            ("EVAL", over_both, 2, here, there),
            ("EVAL", declared, 1, here),
        ]
        client.send(b"".join(encode(*call) for call in calls))
        client.end_sending()
        assert client.read_to_end() == (
            b":1\r\n:2\r\n$1\r\n2\r\n$1\r\nx\r\n"
            b"-ERR unknown command 'NOSUCH', with args beginning with: \r\n"
            b":3\r\n:4\r\n:5\r\n:1\r\n$6\r\npopped\r\n:6\r\n:7\r\n"
        )


ALL_SHARDS = (  # commands that lock or notify every shard
    ("DBSIZE",),
    ("FLUSHALL",),
    ("KEYS", "*"),
    ("SCRIPT", "LOAD", "return 1"),
    ("SUBSCRIBE", "channel"),
    ("CLIENT", "TRACKING", "ON"),
    ("CLIENT", "PAUSE", 1),
)
NO_SHARD = (
    ("ACL", "SETUSER", "somebody"),
    ("CONFIG", "SET", "hz", 20),
    ("CONFIG", "RESETSTAT"),
)


def end_script(server: Server) -> None:
    with server.client() as client:
        client.call("SCRIPT", "KILL")


@pytest.mark.parametrize("workers", [1, 2])
def test_nobody_waits_for_a_shard_whose_script_runs_for_too_long(
    server_pool: ServerPool, workers: int
) -> None:
    """Commands that need a shard that is stuck in a script get BUSY, and other shards keep serving.

    Regression: a command that waited for the busy shard kept all other shards locked, even after
    its client had disconnected.
    """
    options = ("--busy-reply-threshold", "1500")
    server = server_pool.get(Configuration(shards=SHARDS, workers=workers, extra=options))
    stuck_key, key = key_in(0), key_in(1)
    several = (
        ("MGET", stuck_key, key),
        ("MSET", stuck_key, 1, key, 1),
        ("RENAME", key, stuck_key),
        ("WATCH", key, stuck_key),
        ("BLPOP", stuck_key, 0),
        ("EVAL", "return 1", 2, stuck_key, key),
    )
    early = (("DBSIZE",), ("FLUSHALL",), ("SINTER", stuck_key, key), ("MGET", stuck_key, key))
    with contextlib.ExitStack() as stack:
        stuck, multi, patient, *waiting = (stack.enter_context(server.client()) for _ in range(7))
        queue = f"{{{key}}}queue"
        patient.send(encode("BLPOP", queue, stuck_key, 0))
        until(lambda: "blocked_clients:1" in server.info(), 10)
        endless = f"""redis.log(redis.LOG_WARNING, 'it has begun')
            for i = 1, {LINES_MAX} do redis.log(redis.LOG_DEBUG, i) end  -- flushes the held lines
            while true do end"""
        stack.callback(end_script, server)  # the next test may get this server
        stuck.send(encode("EVAL", endless, 1, stuck_key))
        until(lambda: "it has begun" in server.log(), SECONDS_MAX, ignoring=())
        assert multi.call("MULTI") == b"+OK\r\n"
        assert multi.call("SET", stuck_key, 1) == b"+QUEUED\r\n"
        for client, call in zip(waiting, early, strict=True):
            client.send(encode(*call))
        for client in waiting:  # these arrived before the busy threshold
            assert client.read_reply().startswith(b"-BUSY")
        assert multi.call("EXEC").startswith(b"-EXECABORT Transaction discarded because of: BUSY")
        for call in (*several, *ALL_SHARDS):
            with server.client() as client, server.client() as other:
                assert client.call(*call).startswith(b"-BUSY"), call
                assert other.call("SET", key, 1) == b"+OK\r\n", call
                assert client.call("GET", key) == b"$1\r\n1\r\n", call
        with server.client() as client:
            assert client.call("WATCH", key) == b"+OK\r\n"
            assert client.call("RPUSH", queue, "element") == b":1\r\n"
            for call in NO_SHARD:
                assert client.call(*call) == b"+OK\r\n", call
            assert b"redis_version" in client.call("INFO")
            assert client.call("MONITOR") == b"+OK\r\n"
        with server.client() as client:
            assert client.call("SCRIPT", "KILL") == b"+OK\r\n"
            assert stuck.read_reply().startswith(b"-ERR Script killed")
            assert patient.read_reply().endswith(b"$7\r\nelement\r\n")  # it stayed blocked
            assert client.call("DBSIZE") == b":1\r\n"
            assert client.call("MSET", stuck_key, 1, key, 1) == b"+OK\r\n"


def test_a_long_script_over_several_shards_keeps_nobody_from_other_keys(
    server_pool: ServerPool,
) -> None:
    """An endless script on several shards does not block writes to keys that it does not use.

    Regression: a command such as FLUSHALL kept all other keys locked while it waited for the
    script's keys.
    """
    options = ("--busy-reply-threshold", "1500")
    server = server_pool.get(Configuration(shards=SHARDS, extra=options))
    names = (f"{{{key_in(shard)}}}other" for shard in range(SHARDS))
    with server.client() as stuck, server.client() as early, server.client() as client:
        stuck.send(encode("EVAL", "while true do end", 2, key_in(0), key_in(1)))
        await_reply(server, b"-BUSY", "DBSIZE")
        early.send(encode("FLUSHALL"))
        assert early.read_reply().startswith(b"-BUSY")
        assert early.call("WATCH", key_in(0)) == b"+OK\r\n"
        for name in names:
            assert client.call("SET", name, 1) == b"+OK\r\n"
        assert client.call("SCRIPT", "KILL") == b"+OK\r\n"
        assert stuck.read_reply().startswith(b"-ERR Script killed")
        assert client.call("DBSIZE") == b":3\r\n"


@pytest.mark.parametrize("shards", [1, SHARDS])
def test_a_client_waits_for_its_own_slow_script(own_server, shards: int) -> None:
    server = own_server(shards=shards, workers=1, extra=("--busy-reply-threshold", "20"))
    script = "EVAL", "while ARGV[1] do end", 1, "a"
    with server.client() as client:
        # Teach the server that the script uses only its declared keys.
        client.pipeline([script] * 3)
        client.send(encode(*script, "forever") + encode("INCR", "a"))
        await_reply(server, b"-BUSY", "GET", "a")
        client.send(encode("INCR", "a") + encode("PING"))
        with server.client() as other:
            assert other.call("PING").startswith(b"-BUSY")
            assert other.call("SCRIPT", "KILL") == b"+OK\r\n"
        assert client.read_reply().startswith(b"-ERR Script killed")
        assert [client.read_reply() for _ in range(3)] == [b":1\r\n", b":2\r\n", b"+PONG\r\n"]


def test_a_function_that_runs_for_long_is_shown(server: Shardis) -> None:
    """FUNCTION STATS shows a long-running function.

    While it runs, PING and EXEC are refused, as in redis-server.
    """
    code = (
        "#!lua name=endless\nredis.register_function('endless', function() while true do end end)"
    )
    with server.client() as client, server.client() as stuck:
        client.call("FUNCTION", "FLUSH")
        client.call("FUNCTION", "LOAD", code)
        nothing = client.call("FUNCTION", "STATS")
        assert b"running_script\r\n$-1\r\n" in nothing
        assert b"libraries_count\r\n:1\r\n$15\r\nfunctions_count\r\n:1\r\n" in nothing
        client.call("MULTI")
        client.call("SET", "a", 1)
        stuck.send(encode("FCALL", "endless", 1, "a", "x" * 1000))
        await_reply(server, b"-BUSY", "GET", "a")
        with server.client() as other:
            shown = other.call("FUNCTION", "STATS")
            assert b"$4\r\nname\r\n$7\r\nendless\r\n$7\r\ncommand\r\n*5\r\n$5\r\nFCALL\r\n" in shown
            assert b"x... (872 more bytes)" in shown
            assert other.call("PING").startswith(b"-BUSY")
            assert client.call("EXEC").startswith(b"-EXECABORT Transaction discarded because")
            assert other.call("FUNCTION", "KILL") == b"+OK\r\n"
        assert stuck.read_reply().startswith(b"-ERR Script killed")
        assert client.call("PING") == b"+PONG\r\n"
        client.call("FUNCTION", "FLUSH")
