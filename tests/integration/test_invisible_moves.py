"""Clients cannot tell that a slot has moved to another shard."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence

import pytest

from tests.support import moving
from tests.support.durable import started
from tests.support.patience import until
from tests.support.replicas import OK, await_info, call, follow, info, running
from tests.support.resp_client import RespClient, encode
from tests.support.servers import Configuration, Oracle, Server, Shardis, free_port
from tests.support.slots import slot

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

# Of three shards, b and f start on the first, c on the second, and a on the third.
WAITERS = 8
PAUSE = ["CLIENT", "PAUSE", 60000, "WRITE"]


@pytest.fixture(scope="module")
def shared() -> Iterator[Shardis]:
    options = "--auto-unite", "no", "--save", "", "--busy-reply-threshold", "60000"
    with running(*options, shards=3) as server:
        yield server


@pytest.fixture
def server(shared: Shardis) -> Iterator[Shardis]:
    shared.flush()
    yield shared
    await_info(shared, "clients", blocked_clients=0)
    move(shared, "b", 0)


def move(server: Server, key: str, shard: int) -> None:
    assert moving.move(server, str(slot(key.encode())), shard)["state"] == "done"


@contextlib.contextmanager
def blocked(server: Server, commands: Sequence[str]) -> Iterator[list[RespClient]]:
    """Yield one blocked client for each of `commands`. They block in the order given."""
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(server.client(60)) for _ in commands]
        for count, (client, command) in enumerate(zip(clients, commands, strict=True), 1):
            client.send(encode(*command.split()))
            await_info(server, "clients", blocked_clients=count)
        yield clients


def elements(count: int) -> list[str]:
    return [f"element-{number}." for number in range(count)]


def assert_served_in_order(clients: Sequence[RespClient]) -> None:
    replies = [client.read_reply() for client in clients]
    assert all(
        map(bytes.__contains__, replies, map(str.encode, elements(len(replies))), strict=False)
    ), replies


FILL = {
    "list": "RPUSH b {element}",
    "zset": "ZADD b 0 {element}",
    "stream": "XADD b * field {element}",
}


@pytest.mark.parametrize(
    ("kind", "commands"),
    [
        ("list", ["BLPOP b 0", "BRPOP b {b}2 600", "BLMPOP 0 1 b LEFT", "BRPOPLPUSH b {b}2x 0"]),
        ("list", ["BLPOP b 0", "BLPOP a b 0", "BLPOP f b 0", "BLMOVE b {c}2 LEFT LEFT 0"]),
        ("zset", ["BZPOPMIN b 0", "BZPOPMAX b c 0", "BZMPOP 0 1 b MIN", "BZPOPMIN f b 0"]),
        ("stream", ["XREADGROUP GROUP block me COUNT 1 BLOCK 0 STREAMS b >"] * 4),
    ],
)
def test_blocked_clients_keep_their_order(server: Shardis, kind: str, commands: list[str]) -> None:
    if kind == "stream":
        assert call(server, "XGROUP", "CREATE", "b", "block", "$", "MKSTREAM") == OK
    with blocked(server, commands * 2) as clients:
        for shard in (1, 2, 0, 2):
            move(server, "b", shard)
        for element, client in zip(elements(WAITERS), clients, strict=True):
            call(server, *FILL[kind].format(element=element).split())
            assert element.encode() in client.read_reply()


def test_blocked_clients_keep_their_order_on_a_key_that_stays(server: Shardis) -> None:
    commands = ["BLPOP b f 0", "BLPOP f 0", "BLMOVE f b2{b} LEFT LEFT 0", "BLPOP a f 0"]
    with blocked(server, commands * 2) as clients:
        move(server, "b", 1)
        for element, client in zip(elements(WAITERS), clients, strict=True):
            call(server, "RPUSH", "f", element)
            assert element.encode() in client.read_reply()


@pytest.mark.parametrize("key", ["b", "f"])
def test_pushes_during_moves_go_to_the_longest_waiting_client(server: Shardis, key: str) -> None:
    commands = [f"BLPOP {key} 0", "BLPOP b f 0", f"BLPOP {key} a 0"] * 16
    with blocked(server, commands) as clients, server.client(60) as pusher:
        left, shard = elements(len(clients)), 0
        while left:
            shard = (shard + 1) % 3
            job = int(pusher.call("SHARDIS", "MOVE", shard, slot(b"b"))[1:])
            while left and moving.job_of(pusher, job)["state"] != "done":
                pusher.call("RPUSH", key, left.pop(0))
            moving.finished(pusher, job)
        assert_served_in_order(clients)


SLOW_PUSH = "for _ = 1, 1e8 do end return redis.call('RPUSH', KEYS[1], 'element')"


def test_a_pop_that_a_move_resumes_waits_for_the_end_of_a_pause(server: Shardis) -> None:
    """A blocked BLPOP does not pop during CLIENT PAUSE, even if one of its keys migrates.

    The server runs the BLPOP again after the migration. By then a slow script has pushed an
    element, and the pause has begun.
    """
    for shard in (1, 0, 1):
        with blocked(server, ["BLPOP a b 0"]) as (popper,), server.client(60) as admin:
            with server.client(60) as pusher:
                pusher.send(encode("EVAL", SLOW_PUSH, 1, "a"))
                pusher.is_quiet(0.02)
                job = int(admin.call("SHARDIS", "MOVE", shard, slot(b"b"))[1:])
                pusher.is_quiet(0.04)
                try:
                    paused, length = admin.pipeline([PAUSE, ["LLEN", "a"]])
                    assert paused == OK
                    moving.finished(admin, job)
                    popper.is_quiet(0.1)
                    assert admin.call("LLEN", "a") == length
                finally:
                    admin.call("CLIENT", "UNPAUSE")
                assert pusher.read_reply() == b":1\r\n"
            assert b"element" in popper.read_reply()


def test_pops_that_a_pause_postpones_keep_their_order(server: Shardis) -> None:
    commands = ["BLPOP a b 0", "BLPOP a b 0", "BLPOP b 0", "BLMOVE b c LEFT LEFT 0"]
    with blocked(server, commands) as (gone, *clients), server.client(60) as admin:
        block = ["RPUSH", "b", *elements(3)], PAUSE
        admin.pipeline([["MULTI"], *block, ["EXEC"]])
        try:
            assert admin.call("LLEN", "b") == b":3\r\n"
            move(server, "b", 1)
            gone.close()
            await_info(server, "clients", blocked_clients=3)
            assert admin.call("LLEN", "b") == b":3\r\n"
        finally:
            admin.call("CLIENT", "UNPAUSE")
        assert_served_in_order(clients)


def test_a_pop_that_a_pause_postpones_is_not_lost_in_a_demotion() -> None:
    """An element stays in its list if REPLICAOF unblocks the clients that were about to pop it.

    One transaction pushes the element and starts CLIENT PAUSE, so the blocked clients cannot pop it
    yet. During the pause, the first of them disconnects, and the server becomes a replica.
    """
    with (
        running("--auto-unite", "no", shards=3) as server,
        blocked(server, ["BLPOP a b 0", "BLPOP b 0", "BLPOP a b 0"]) as (gone, *clients),
        server.client(60) as admin,
    ):
        block = ["RPUSH", "b", "element"], PAUSE
        admin.pipeline([["MULTI"], *block, ["EXEC"]])
        gone.close()
        until(lambda: int(info(server, "clients")["blocked_clients"]) < 3)
        assert admin.call("REPLICAOF", "127.0.0.1", free_port()) == OK
        assert admin.call("CLIENT", "UNPAUSE") == OK
        assert [client.read_reply()[:10] for client in clients] == [b"-UNBLOCKED"] * 2
        assert admin.call("LLEN", "b") == b":1\r\n"


class Node(Shardis):
    in_cluster_mode = False  # its shards have no ports to wait for


def test_a_cluster_node_keeps_the_order_and_still_redirects() -> None:
    options = "--cluster-enabled", "yes", "--cluster-member", "server"
    with started(Node(Configuration(extra=(*options, "--cluster-port", str(free_port()))))) as node:
        assert call(node, "CLUSTER", "ADDSLOTSRANGE", 0, 16383) == OK
        until(lambda: b"cluster_state:ok" in call(node, "CLUSTER", "INFO"))
        with blocked(node, ["BLPOP b 0"] * (WAITERS + 1)) as (*clients, last):
            move(node, "b", 1)
            call(node, "RPUSH", "b", *elements(WAITERS))
            assert_served_in_order(clients)
            assert call(node, "CLUSTER", "DELSLOTS", slot(b"b")) == OK
            assert last.read_reply().startswith(b"-CLUSTERDOWN")


def test_a_large_blocked_command_survives_a_move(server: Shardis) -> None:
    keys = " ".join(f"{{b}}{number:01000}" for number in range(1000))
    with blocked(server, [f"BLPOP {keys} b 0", "BLPOP b 0"]) as clients:
        move(server, "b", 1)
        call(server, "RPUSH", "b", *elements(2))
        assert_served_in_order(clients)


def test_a_moved_client_still_times_out_and_can_be_unblocked(server: Shardis) -> None:
    with blocked(server, ["BLPOP b 0", "XREAD BLOCK 0 STREAMS {b}s $"]) as (popper, reader):
        with server.client(60) as timed:
            timed.send(encode("BLPOP", "b", 0.5))
            shard = 0
            while timed.is_quiet(0.05):  # moves must not restart its timeout
                shard = (shard + 1) % 3
                move(server, "b", shard)
            assert timed.read_reply() == b"*-1\r\n"
        (line,) = (
            line
            for line in call(server, "CLIENT", "LIST").split(b"\n")
            if b"flags=b" in line
            if b"cmd=blpop" in line
        )
        id = line.split()[0].removeprefix(b"id=")
        assert call(server, "CLIENT", "UNBLOCK", id) == b":1\r\n"
        assert popper.read_reply() == b"*-1\r\n"
        call(server, "XADD", "{b}s", "1-1", "field", "value")
        assert b"1-1" in reader.read_reply()


@pytest.mark.parametrize("changed_after", [None, 0, 1, 2, 3])
def test_watch_reports_changes_and_no_moves(server: Shardis, changed_after: int | None) -> None:
    with server.client(60) as watcher, server.client(60) as writer:
        for client in (watcher, writer):
            assert client.call("SELECT", 3) == OK
        assert writer.call("SET", "b", 1) == OK
        assert watcher.call("WATCH", "b", "{b}absent", "c") == OK
        for moves, shard in enumerate((1, 2, 0, 1)):
            if moves == changed_after:
                assert writer.call("SET", "b", 1) == OK
            move(server, "b", shard)
        assert watcher.call("WATCH", "b") == OK
        block = [("MULTI",), ("INCR", "b"), ("EXEC",)]
        wanted = b"*1\r\n:2\r\n" if changed_after is None else b"*-1\r\n"
        assert watcher.pipeline(block)[-1] == wanted

        assert writer.call("SET", "b", 5) == OK  # no shard may still have a stale watch
        move(server, "b", 2)
        assert watcher.pipeline([("WATCH", "b"), *block])[-1] == b"*1\r\n:6\r\n"


def test_a_watched_key_that_expires_around_a_move_has_changed(server: Shardis) -> None:
    with server.client(60) as client:
        assert client.pipeline([("SET", "b", 1, "PX", 300), ("WATCH", "b")]) == [OK, OK]
        move(server, "b", 1)
        until(lambda: call(server, "EXISTS", "b") == b":0\r\n")
        assert client.pipeline([("MULTI",), ("INCR", "b"), ("EXEC",)])[-1] == b"*-1\r\n"


def test_a_move_publishes_nothing_and_keeps_what_a_key_has(server: Shardis) -> None:
    with server.client(60) as client, server.client(60) as listener:
        client.pipeline(
            [
                ("SET", "{b}s", 1),
                ("RPUSH", "{b}large", *["x" * 1000] * 200),
                ("HSET", "{b}h", "field", 1),
                ("RESTORE", "{b}idle", 0, call_dump(server), "IDLETIME", 5000),
            ]
        )
        assert client.call("CONFIG", "SET", "notify-keyspace-events", "KEAnm") == OK
        listener.call("PSUBSCRIBE", "*")
        move(server, "b", 1)
        assert int(client.call("OBJECT", "IDLETIME", "{b}idle")[1:]) >= 5000
        assert client.call("CONFIG", "SET", "notify-keyspace-events", "") == OK
        client.call("PUBLISH", "end", "")
        assert b"end" in listener.read_reply()


def call_dump(server: Server) -> bytes:
    call(server, "SET", "dumped", 1)
    return call(server, "DUMP", "dumped").partition(b"\r\n")[2][:-2]


def test_keys_written_on_a_replica_expire_after_a_move() -> None:
    options = "--replica-read-only", "no", "--enable-debug-command", "yes"
    with started(Oracle()) as primary, running(*options, shards=3) as replica:
        assert call(primary, "DEBUG", "SET-ACTIVE-EXPIRE", 0) == OK
        assert call(primary, "CONFIG", "SET", "repl-diskless-sync-delay", 0) == OK
        assert call(primary, "SET", "{b}theirs", 1, "PX", 1) == OK
        follow(replica, primary)
        assert call(replica, "DEBUG", "SET-ACTIVE-EXPIRE", 0) == OK
        with replica.client(60) as client:
            client.pipeline(
                [
                    ("SET", "b", 1, "PX", 100),
                    ("SET", "{b}large", "x" * 200_000, "PX", 100),
                    ("HSET", "{b}h", "field", 1),
                    ("HPEXPIRE", "{b}h", 100, "FIELDS", 1, "field"),
                    ("SELECT", 5),
                    ("SET", "b", 1, "PX", 100),
                ]
            )
            move(replica, "b", 1)
            move(replica, "b", 2)
            assert call(replica, "DEBUG", "SET-ACTIVE-EXPIRE", 1) == OK
            until(lambda: client.call("DBSIZE") == b":0\r\n")
        until(lambda: call(replica, "DBSIZE") == b":1\r\n")  # only the primary deletes its key
