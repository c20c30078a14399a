"""MONITOR shows the same lines as in Redis, in the same order.

Each step waits for its reply, so Redis's order is the only correct one, whichever worker, shard or
port ran a command.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import time
from collections.abc import Callable, Iterator, Sequence

import pytest

from tests.support.patience import until
from tests.support.resp_client import RespClient
from tests.support.servers import ClusterOracle, Configuration, Oracle, Server, ServerPool, Shardis

pytestmark = pytest.mark.long

Script = Sequence[tuple[int, str | tuple[bytes | str, ...]]]
HEAD = re.compile(rb"^\+(\d+\.\d{6}) \[(\d+) ([^]]*\]?:?[^]]*)\] ")
END = b"the end"


def alone(*calls: str | tuple[bytes | str, ...]) -> Script:
    return [(0, call) for call in calls]


SCRIPTS: dict[str, Script] = {
    "commands": alone("set a 1", "GET a", "MGET a b c", "DEL a b", "PING", "ECHO hi", "DBSIZE"),
    "bytes": alone(("SET", b'"\\\x00\xff\n\r\t\a\b\x7f ', "é"), ("SET", "", "")),
    "large": alone(("SET", "a", "x" * 70_000), "STRLEN a"),
    "administration": alone(
        "CONFIG GET maxmemory", "INFO server", "CLIENT LIST", "CLIENT ID", "SLOWLOG LEN",
        "COMMAND COUNT", "MEMORY USAGE a", "OBJECT ENCODING a", "DEBUG SLEEP 0", "LASTSAVE",
    ),
    "errors": alone("NOSUCH a", "GET", "SET a b c", "INCR a", "LPUSH s x", "SET s 1", "LPUSH s x"),
    "secrets": alone(
        "AUTH x", "AUTH default x", "HELLO 3 AUTH default x SETNAME me", "HELLO 2 SETNAME you",
    ),
    "databases": alone("SELECT 3", "SET a 1", "SELECT 99", "SWAPDB 0 3", "SELECT 0", "GET a"),
    "many clients": [(0, "SET a 1"), (1, "INCR a"), (2, "INCR a"), (1, "SELECT 1"), (0, "GET a")],
    "transactions": alone(
        "MULTI", "SET a 1", "SET b 1", "SET c 1", "EXEC", "MULTI", "GET a", "exec", "MULTI",
        "GET a", "DISCARD", "MULTI", "EXEC", "EXEC", "MULTI", "MULTI", "WATCH a", "EXEC",
    ),
    "transactions that end": alone(
        "MULTI", "NOSUCH", "GET a", "EXEC", "MULTI", "EXEC now", "MULTI", "GET", "EXEC",
    ),
    "transactions of all kinds": alone(
        "MULTI", "GET a", "SELECT 2", "GET a", "DBSIZE", "PING", "CONFIG GET maxmemory", "MONITOR",
        "MGET a b c", "SELECT 0", "EXEC",
    ),
    "watched": [
        (0, "WATCH a b"), (0, "MULTI"), (0, "GET a"), (0, "EXEC"), (0, "WATCH a b"), (1, "SET b 1"),
        (0, "MULTI"), (0, "GET a"), (0, "EXEC"), (0, "WATCH a"), (0, "UNWATCH"), (0, "WATCH a"),
        (1, "SET a 1"), (0, "MULTI"), (0, "GET a"), (0, "EXEC"), (0, "WATCH a"), (0, "MULTI"),
        (0, "GET a"), (0, "EXEC"),
    ],
    "scripts": alone(
        ("EVAL", "redis.call('set', KEYS[1], 'x') redis.pcall('incr', KEYS[1])", 1, "a"),
        ("EVAL", "redis.call('select', 2) redis.call('ping') redis.call('get', 'a')", 1, "a"),
        ("EVAL", "redis.call('set', KEYS[1], 1) redis.call('mget', unpack(KEYS))", 2, "a", "b"),
        ("EVAL", "return redis.call('config', 'get', 'port')", 0), "EVAL 1+ 0", "PING",
    ),
    "session": alone("CLIENT SETNAME me", "CLIENT GETNAME", "RESET", "PING", "FLUSHALL", "QUIT"),
}  # fmt: skip

NODE_SCRIPTS: dict[str, Script] = {
    "node": alone(
        "SET {x}a 1", "MGET {x}a {x}b", "MULTI", "GET {x}a", "EXEC", "MSET a 1 b 2", "MULTI",
        "SET a 1", "SET b 1", "EXEC", "CONFIG GET maxmemory", "MULTI", "INFO server", "GET a",
        "EXEC", "DBSIZE", "ASKING", "READONLY",
    ),
    "watched node": [
        (0, "WATCH a"), (0, "MULTI"), (0, "GET a"), (0, "EXEC"), (0, "WATCH a"), (1, "SET a 1"),
        (0, "MULTI"), (0, "GET a"), (0, "EXEC"),
    ],
}  # fmt: skip


def words(call: str | tuple[bytes | str, ...]) -> Sequence[bytes | str]:
    return call.split() if isinstance(call, str) else call


def line_of(line: bytes) -> bytes:
    """Check a MONITOR line's timestamp, then remove it and mask the client's port or socket."""
    head = HEAD.match(line)
    assert head, line
    assert abs(float(head[1]) - time.time()) < 60
    source = re.sub(rb"(?<=127.0.0.1:)\d+|(?<=unix:).*", b"x", head[3])
    return b"[%b %b] %b" % (head[2], source, line[head.end() :])


def lines_until(viewer: RespClient, end: bytes = END) -> Iterator[bytes]:
    while end not in (line := viewer.read_reply(10.0)):
        yield line


def watch(server: Server, script: Script, resp: int) -> list[bytes]:
    """Flush the server, send the commands in `script`, and return the lines that MONITOR shows.

    `script` lists (client number, command). `resp` is the MONITOR client's protocol version.
    """
    with server.client() as upkeep:
        upkeep.call("FLUSHALL")
        upkeep.call("CONFIG", "RESETSTAT")
    clients = [server.client() for _ in range(1 + max(client for client, _ in script))]
    with server.client(resp=resp) as viewer:
        assert viewer.call("MONITOR") == b"+OK\r\n"
        try:
            for client, call in script:
                clients[client].call(*words(call))
        finally:
            for client in clients:
                client.close()
        with server.client() as last:
            last.call("ECHO", END)
        return [line_of(line) for line in lines_until(viewer)]


@pytest.fixture(params=[(1, 1), (3, 2)], ids=["1-shard", "3-shards"])
def ours(request: pytest.FixtureRequest, server_pool: ServerPool) -> Shardis:
    shards, workers = request.param
    return server_pool.get(Configuration(shards=shards, workers=workers))


@pytest.mark.parametrize("name", SCRIPTS)
def test_commands_are_shown_as_redis_does(ours: Shardis, oracle: Oracle, name: str) -> None:
    resp = 2 + len(name) % 2
    assert watch(ours, SCRIPTS[name], resp) == watch(oracle, SCRIPTS[name], resp)


@pytest.mark.parametrize("name", NODE_SCRIPTS)
def test_a_shards_own_port_shows_what_a_node_does(server_pool: ServerPool, name: str) -> None:
    ours = server_pool.get(Configuration(shards=1, extra=("--cluster-enabled", "yes")))
    oracle = ClusterOracle()
    oracle.start()
    try:
        expected = watch(oracle, NODE_SCRIPTS[name], 2)
    finally:
        oracle.stop()
    assert watch(ours.node(), NODE_SCRIPTS[name], 2) == expected


@pytest.mark.usefixtures("ours_only")
def test_all_is_one_feed_in_the_order_of_time(server_pool: ServerPool) -> None:
    ours = server_pool.get(Configuration(shards=3, workers=2, extra=("--cluster-enabled", "yes")))
    clients = [ours.client() for _ in range(4)] + [ours.node(shard).client() for shard in range(3)]
    with ours.client() as viewer, ours.node(1).client() as other:
        for one in (viewer, other):
            assert one.call("MONITOR") == b"+OK\r\n"
        for step in range(1400):
            clients[step % len(clients)].call("ECHO", step)
        clients[0].call("ECHO", END)
        for one in (viewer, other):
            shown = list(lines_until(one))
            assert [int(line.split(b'"')[-2]) for line in shown] == list(range(1400))
            times = [line.split()[0] for line in shown]
            assert times == sorted(times)
    for client in clients:
        client.close()


def test_a_client_in_monitor_mode_may_do_what_redis_lets_it(ours: Shardis, oracle: Oracle) -> None:
    found = []
    for server in (ours, oracle):
        with server.client() as viewer, server.client() as other:
            replies = [viewer.call("MONITOR")]
            # A second MONITOR has no reply.
            viewer.send(b"MONITOR\r\nGET a\r\n")
            replies.append(viewer.read_reply())
            for call in ("SET a 1", "DBSIZE", "CLIENT ID", "CLIENT REPLY ON", "RESET"):
                replies.append(viewer.call(*call.split()))
                while replies[-1].startswith(b"+1") and b"[0 " in replies[-1]:
                    replies[-1] = viewer.read_reply()
            other.call("SET", "a", "2")
            time.sleep(0.01)
            while (reply := viewer.call("GET", "a")).startswith(b"+1"):
                pass  # skip MONITOR lines that were still in flight
            replies.append(reply)
        found.append([re.sub(rb"^:\d+", b":n", reply) for reply in replies])
    assert found[0] == found[1]


def test_client_list_shows_who_monitors(ours: Shardis, oracle: Oracle) -> None:
    for server in (ours, oracle):
        with server.client() as viewer, server.client() as other:
            viewer.call("MONITOR")
            clients = other.call("CLIENT", "LIST", "TYPE", "normal")
            assert b" flags=O " in clients


@pytest.mark.usefixtures("ours_only")
def test_who_does_not_read_is_closed_at_the_limit(ours: Shardis) -> None:
    with ours.client() as viewer, ours.client() as other:
        viewer.call("MONITOR")
        other.call("CONFIG", "SET", "client-output-buffer-limit", "normal 1mb 0 0")
        try:
            for _ in range(200):
                other.call("ECHO", "x" * 60_000)
            until(lambda: b" flags=O " not in other.call("CLIENT", "LIST"), 10, ignoring=())
        finally:
            other.call("CONFIG", "SET", "client-output-buffer-limit", "normal 0 0 0")


@pytest.mark.usefixtures("ours_only")
def test_the_feed_goes_on_when_a_worker_dies(own_server: Callable[..., Shardis]) -> None:
    ours = own_server(shards=2, workers=2)
    with contextlib.ExitStack() as opened:
        viewer = opened.enter_context(ours.client())
        viewer.call("MONITOR")
        for worker in range(2):
            old = ours.worker_pids()[worker]
            os.kill(old, signal.SIGKILL)
            until(lambda w=worker, p=old: ours.worker_pids().get(w, p) != p, 10, ignoring=())
            with contextlib.suppress(OSError):
                if viewer.call("PING") == b"+PONG\r\n":
                    assert b"PING" in viewer.read_reply()
                    continue
            viewer = opened.enter_context(ours.client())  # the old one was on the killed worker
            assert viewer.call("MONITOR") == b"+OK\r\n"
        for _ in range(4):
            with ours.client() as client:
                client.call("ECHO", "still here")
        with ours.client() as client:
            client.call("ECHO", END)
        assert sum(b"still here" in line for line in lines_until(viewer)) == 4
