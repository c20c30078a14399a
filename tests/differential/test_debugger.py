"""The Lua debugger replies as Redis's does, byte for byte, until the connection closes.

SCRIPT DEBUG YES rolls back the script's writes, and SCRIPT DEBUG SYNC keeps them.
"""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.support.resp_client import RespClient, encode
from tests.support.servers import Configuration, Oracle, Server, ServerPool

pytestmark = pytest.mark.long

ADDRESS = re.compile(rb"@0x[0-9a-f]+")
SCRIPT = """local sum, list = 0, {1, 'two', {x = true}}
local function add(n)
  sum = sum + n
  return redis.call('INCRBY', KEYS[1], n)
end
for i = 1, 3 do
  add(i)
end
redis.debug('all', list, nil, 1.5)
local failed = redis.pcall('LPUSH', KEYS[1], 'x')
redis.breakpoint()
redis.call('RPUSH', KEYS[2], 'a\\n\\"b', sum, string.rep('x', 400))
return redis.call('LRANGE', KEYS[2], 0, -1)
"""
BREAKS = ("b", "b 3 99 x -4 12", "b", "c", "t", "p", "p n", "p sum", "c", "b -3", "b -3", "c", "c")
CONVERSATIONS: dict[str, Sequence[str]] = {
    "steps": ("s",) * 40,
    "breakpoints": (*BREAKS, "c"),
    "the source": ("l", "l 5", "l 5 1", "list 0 2", "l x", "w", "whole", "help", "c", "c"),
    "variables": (
        "n",
        "p",
        "print list",
        "p KEYS",
        "p ARGV",
        "p none",
        "p a b",
        "n",
        "p add x",
        "c",
        "c",
    ),
    "code": (
        *("e 1 + 1", "e {1, 2, {a = 1}}", "eval x = ", "e local a = 5 return a", "e error('no')"),
        *("e #KEYS", "e redis.call('GET', KEYS[1])", "e", "e string.rep('x', 300)", "maxlen 70"),
        *("e string.rep('x', 300)", "m", "m 0", "e string.rep('x', 300)", "m 5", "c", "c"),
    ),
    "commands": (
        *("r SET a 1", "redis get a", "r LPUSH a 1", "r nosuch", "r", "r get", "r MSET a 1 b 2"),
        *("r MGET a b none", "r ping", "r ECHO 1 2", "r DEL a b", "nosuch", "c", "c"),
    ),
    "an end": ("s", "s", "abort"),
}


def talk(server: Server, mode: str, lines: Sequence[str], script: str = SCRIPT) -> list[bytes]:
    """Debug a script with the commands in `lines`. Return all replies, then the keys' values.

    `mode` is the argument of SCRIPT DEBUG: YES or SYNC.
    """
    with server.client() as other, server.client() as client:
        other.call("FLUSHALL")
        answers = [client.call("SCRIPT", "DEBUG", mode)]
        client.send(encode("EVAL", script, 2, "count", "list", "argument"))
        answers.append(client.read_reply())
        for line in lines:
            if b"<endsession>" in answers[-1]:
                break
            answers.append(client.call(*line.split(" ")))
        assert b"<endsession>" in answers[-1], answers[-1]
        answers.append(client.read_to_end())
        # Other clients wait until the script's transaction has ended.
        left = [other.call("GET", "count"), other.call("LRANGE", "list", 0, -1)]
    return [ADDRESS.sub(b"@", answer) for answer in answers + left]


@pytest.mark.parametrize("shards", [1, 3])
@pytest.mark.parametrize("lines", CONVERSATIONS.values(), ids=CONVERSATIONS)
def test_a_debugger_answers_as_that_of_redis(
    lines: Sequence[str], shards: int, server_pool: ServerPool, oracle_server: Oracle
) -> None:
    for mode in ("YES", "SYNC"):
        ours = talk(server_pool.get(Configuration(shards=shards)), mode, lines)
        theirs = talk(oracle_server, mode, lines)
        for number, (own, redis) in enumerate(zip(ours, theirs, strict=True)):
            assert own == redis, f"{mode}, answer {number} to {['', '', *lines][number:][:1]}"


def refused(client: RespClient) -> list[bytes]:
    return [
        client.call("SCRIPT", "DEBUG", "MAYBE"),
        *client.pipeline([("PING",), ("SCRIPT", "DEBUG", "YES")]),
        client.call("SCRIPT", "DEBUG", "SYNC"),
        client.call("EVALSHA", "x" * 40, 0),
        client.call("EVALSHA", "x", 0),
        client.call("SCRIPT", "DEBUG", "NO"),
        client.call("EVAL", "return {redis.breakpoint(), redis.debug(1)}", 0),
        client.call("SCRIPT", "DEBUG", "YES"),
        client.call("EVAL", "this is no script", 0),
        client.read_to_end(),
    ]


def test_what_can_not_be_debugged_is_refused(
    server_pool: ServerPool, oracle_server: Oracle
) -> None:
    with server_pool.get(Configuration(shards=3)).client() as own, oracle_server.client() as redis:
        assert refused(own) == refused(redis)


def test_a_script_goes_on_when_its_debugger_leaves(server_pool: ServerPool) -> None:
    """A script that is being debugged runs to its end if the debugging client disconnects.

    Other clients are served once the script has finished.
    """
    server = server_pool.get(Configuration(shards=3))
    for mode, left in (("SYNC", b"$1\r\n6\r\n"), ("YES", b"$-1\r\n")):
        with server.client() as other:
            other.call("FLUSHALL")
            with server.client() as client:
                client.call("SCRIPT", "DEBUG", mode)
                client.send(encode("EVAL", SCRIPT, 2, "count", "list"))
                assert b"Stopped at 1" in client.read_reply()
            assert other.call("GET", "count") == left


@pytest.mark.skipif(shutil.which("redis-cli") is None, reason="no redis-cli in PATH")
def test_redis_cli_debugs(server_pool: ServerPool, oracle_server: Oracle, tmp_path: Path) -> None:
    """A `redis-cli --ldb` session prints the same output with shardis as with Redis.

    Ports and memory addresses are ignored.
    """
    path = tmp_path / "script.lua"
    path.write_text(SCRIPT)
    shown = []
    for server in (server_pool.get(Configuration(shards=3)), oracle_server):
        done = subprocess.run(
            ["redis-cli", "-p", str(server.port), "--ldb", "--eval", path, "a", "b", ",", "c"],
            input="s\nb 9\nc\np\nc\nc\nquit\n",
            capture_output=True,
            text=True,
            timeout=30,
            check=False,
        )
        output = re.sub(rf"\b{server.port}\b", "port", done.stdout + done.stderr)
        shown.append(re.sub("@0x[0-9a-f]+", "@", output))
    assert shown[0] == shown[1]
    assert "Stopped at 9, stop reason = break point" in shown[0]
