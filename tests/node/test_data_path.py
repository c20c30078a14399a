"""Tests that shardis, as a node in a Redis cluster, replies as a Redis node would.

Two clusters get the same commands, and their replies are compared. Each has three members:

    node     owns slots 0-8191, which include the keys b, c and f
    peer     owns the other slots, which include the keys a and d
    replica  replicates `node`

In one cluster, `node` and `replica` run shardis. All other members run Redis.
"""

from __future__ import annotations

import contextlib
import shlex
import socket
from collections.abc import Iterator
from dataclasses import dataclass

import pytest

from tests.node.clusters import HALVES, Nodes, address, id_of
from tests.sentinel.fleet import PATIENCE_SECONDS, Process
from tests.support.resp_client import RespClient, encode
from tests.support.shardctl import as_json, shardctl
from tests.support.slots import slot

pytestmark = pytest.mark.extended

A, B = slot(b"a"), slot(b"b")
GET = "return redis.call('GET', KEYS[1])"
GET_ARG = "return redis.call('GET', ARGV[1])"
HOSTED = "redis.call('DBSIZE') "  # needs all shards, so a worker runs the script
LIBRARY = (
    "#!lua name=lib\\n redis.register_function('w', function() return 1 end) "
    "redis.register_function{function_name='r', callback=function() return 2 end, "
    "flags={'no-writes'}}"
)


@dataclass
class Side:
    fleet: Nodes
    node: Process
    peer: Process
    replica: Process

    def run(self, script: str, where: str = "node") -> list[tuple[str, bytes]]:
        """Pipeline the commands in `script`, and return (command, reply) pairs.

        Semicolons or newlines separate the commands. `where` is "node", "peer" or "replica". In the
        replies, ports are replaced by "node" and "peer".
        """
        lines = [line.strip() for line in script.replace(";", "\n").splitlines() if line.strip()]
        commands = [shlex.split(line.replace("\\n", "\n")) for line in lines]
        with getattr(self, where).client(PATIENCE_SECONDS) as client:
            replies = client.pipeline(commands)
        for name in ("node", "peer"):
            port = b":%d" % getattr(self, name).port
            replies = [reply.replace(port, b":" + name.encode()) for reply in replies]
        return list(zip(lines, replies, strict=True))

    @contextlib.contextmanager
    def open_slots(self) -> Iterator[None]:
        peer = id_of(self.peer)
        assert self.node.ask(f"CLUSTER SETSLOT {B} MIGRATING {peer}") == "OK"
        assert self.node.ask(f"CLUSTER SETSLOT {A} IMPORTING {peer}") == "OK"
        try:
            yield
        finally:
            self.run(f"FLUSHALL; CLUSTER SETSLOT {A} STABLE; CLUSTER SETSLOT {B} STABLE")

    def settle(self) -> None:
        self.fleet.settle([self.node, self.peer, self.replica])

    def seize(self, taker: Process, number: int) -> None:
        """Make `taker` claim slot `number` with a higher epoch, without migrating its keys."""
        self.settle()
        taker.ask("CLUSTER BUMPEPOCH")
        assert taker.ask(f"CLUSTER SETSLOT {number} NODE {id_of(taker)}") == "OK"
        self.settle()


@pytest.fixture(scope="module")
def clusters() -> Iterator[list[Side]]:
    with Nodes() as fleet:
        stays = "cluster-allow-replica-migration no"
        both = [
            Side(fleet, fleet.node(kind, *like_redis), fleet.node("redis"), fleet.node(kind, stays))
            for kind, *like_redis in (("shardis", "redis-version 7.2.6"), ("redis",))
        ]
        for side in both:
            fleet.join([side.node, side.peer, side.replica], HALVES)
        for side in both:
            fleet.replicate(side.replica, side.node)
        yield both


@pytest.fixture
def sides(clusters: list[Side]) -> list[Side]:
    for side in clusters:
        side.settle()
        assert side.node.ask("FLUSHALL") == side.peer.ask("FLUSHALL") == "OK"
    return clusters


@pytest.fixture
def ours(sides: list[Side]) -> Side:
    return sides[0]


def compare(sides: list[Side], script: str, where: str = "node") -> None:
    found, expected = (side.run(script, where) for side in sides)
    assert [pair for pair in zip(found, expected, strict=True) if pair[0] != pair[1]] == []


def connect(stack: contextlib.ExitStack, process: Process) -> RespClient:
    return stack.enter_context(process.client(PATIENCE_SECONDS))


def test_commands(sides: list[Side]) -> None:
    many = " ".join(f"{{b}}{number}" for number in range(1100))
    compare(
        sides,
        f"""SET b 1; SET a 1; GET a; INCR b; MGET b c; MGET a b; MGET a {{a}}2; DEL b f
        MSET {{b}}1 x {{b}}2 y; RENAME {{b}}1 {{b}}3; RENAME b c; BLPOP a 0; BLPOP b c 0
        XREAD STREAMS a 0; ZUNIONSTORE {{b}}z 1 c; SINTERCARD 1100 {many}; OBJECT ENCODING a
        SINTERCARD 1101 {many} c; ZUNION x b; SET a {"x" * 70000}; ASKING; GET a; READONLY; GET a
        SELECT 0; SELECT 1; SWAPDB 0 0; MOVE b 1; COPY b {{b}}4 DB 1; CONFIG GET databases
        RPUSH c 2 1; SORT c LIMIT 0 1; SORT c BY w*; SORT c GET w*; SORT c STORE b; DBSIZE
        CLUSTER COUNTKEYSINSLOT {B}; CLUSTER GETKEYSINSLOT {slot(b"c")} 5; CLUSTER KEYSLOT a
        CLUSTER COUNTKEYSINSLOT {A}; SPUBLISH a x; SPUBLISH b x; SSUBSCRIBE a; SSUBSCRIBE b c
        MIGRATE 127.0.0.1 {sides[0].peer.port} a 0 1000""",
    )
    assert "cluster" in sides[0].node.ask("HELLO 2")
    assert "redis_mode:cluster" in sides[0].node.ask("INFO server")


def test_transactions(sides: list[Side]) -> None:
    compare(
        sides,
        """MULTI; SET b 1; INCR {b}2; EXEC; MULTI; SET b 2; SET c 2; EXEC; GET b; EXEC
        MULTI; SET b 3; SET a 3; EXEC; MULTI; MGET b c; EXEC; MULTI; PING; INCR b; DBSIZE; EXEC
        WATCH a; WATCH b c; WATCH c; WATCH f; MULTI; INCR b; EXEC
        WATCH f; SET f 1; MULTI; INCR b; EXEC; MULTI; WATCH c; INCR b; EXEC
        MULTI; SPUBLISH c x; GET b; EXEC; MULTI; SELECT 1; EXEC; MULTI; EXEC""",
    )


@pytest.mark.parametrize("prefix", ["", HOSTED])
def test_scripts(sides: list[Side], prefix: str) -> None:
    get, arg = prefix + GET, prefix + GET_ARG
    compare(
        sides,
        f"""SET b 1; SET f 2; EVAL "{get}" 1 b; EVAL "{get}" 1 a; EVAL "{get}" 2 b c
        EVAL "{arg}" 1 b f; EVAL "{arg}" 1 b c; EVAL "{arg}" 1 b a; EVAL "{arg}" 0 f
        EVAL "{arg}" 0 a; EVAL "#!lua\\n{arg}" 1 b f; EVAL "#!lua\\n{arg}" 1 b {{b}}2
        EVAL "#!lua flags=allow-cross-slot-keys\\n{arg}" 1 b f
        EVAL "#!lua flags=no-cluster\\n{get}" 1 b; EVALSHA {"0" * 40} 1 a; EVALSHA {"0" * 40} 1 b
        EVAL "{prefix}return redis.pcall('MGET', 'b', 'c')" 0
        EVAL "{prefix}return redis.pcall('SPUBLISH', 'a', 'x')" 0
        EVAL "{prefix}return redis.pcall('SELECT', 1)" 0
        EVAL "{prefix}return redis.call('CLUSTER', 'KEYSLOT', 'a')" 0
        MULTI; EVAL "{arg}" 1 b a; EVAL "{get}" 1 b; EXEC""",
    )


def test_migrating_and_importing_slots(sides: list[Side]) -> None:
    compare(sides, "MSET b 1 {b}2 2")
    with sides[0].open_slots(), sides[1].open_slots():
        compare(
            sides,
            f"""INCR b; GET {{b}}x; SET {{b}}x 1; MGET b {{b}}2; MGET b {{b}}x; MGET {{b}}x {{b}}y
            BLPOP {{b}}x 0; SPUBLISH {{b}}x m; EVAL "{GET}" 1 b; EVAL "{GET}" 1 {{b}}x
            EVAL "{GET_ARG}" 1 b {{b}}x; EVAL "{GET_ARG}" 1 f b; EVAL "{GET_ARG}" 1 f {{b}}x
            EVAL "{HOSTED}{GET_ARG}" 1 b {{b}}x; MULTI; INCR b; PING; EXEC
            WATCH b; MULTI; INCR b; EXEC; DEL {{b}}2; GET {{b}}2
            SET a 1; ASKING; SET a 1; GET a; ASKING; MGET a a; ASKING; MGET a {{a}}2
            ASKING; PING; GET a; ASKING; MULTI; INCR a; INCR a; EXEC; GET a
            ASKING; MULTI; INCR a; INCR {{a}}2; EXEC; ASKING; MULTI; INCR a; PING; GET {{a}}2; EXEC
            ASKING; EVAL "{GET}" 1 a; EVAL "{GET}" 1 a; RESTORE-ASKING {{a}}3 0 x""",
        )
        # Redis sends these errors while queueing. We send them from EXEC, because only a shard
        # knows which keys exist.
        for block, error in {
            "MULTI; SET {b}x 1; EXEC": b"-ASK %d 127.0.0.1:peer" % B,
            "MULTI; SET {b}x 1; PING; EXEC": b"-ASK %d 127.0.0.1:peer" % B,
            "MULTI; SET {b}x 1; GET b; EXEC": b"-TRYAGAIN",
            "WATCH {b}x; MULTI; INCR b; EXEC": b"-TRYAGAIN",
        }.items():
            assert sides[0].run(block)[-1][1].startswith(error), block
        assert "being migrated" in sides[0].node.ask(f"SHARDIS MOVE 1 {B}")


def test_a_write_that_waits_behind_migrate_does_not_recreate_the_key(ours: Side) -> None:
    ours.run("SET b old")
    writes = [
        [("SET", "b", "new")],
        [("MULTI",), ("SET", "b", "new"), ("EXEC",)],
        [("MULTI",), ("SET", "b", "new"), ("PING",), ("EXEC",)],
        [("EVAL", "redis.call('SET', KEYS[1], 'new')", 1, "b")],
    ]
    with ours.open_slots(), contextlib.ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.settimeout(PATIENCE_SECONDS)
        mover = connect(stack, ours.node)
        mover.send(encode("MIGRATE", *listener.getsockname(), "b", 0, 600_000))
        target = stack.enter_context(listener.accept()[0])
        assert target.recv(1)  # the key has been read, so it is locked
        writers = [connect(stack, ours.node) for _ in writes]
        for writer, commands in zip(writers, writes, strict=True):
            writer.pipeline(commands[:-1])
            writer.send(encode(*commands[-1]))
        ours.node.ask("CLIENT LIST")  # a round trip through every worker
        target.sendall(b"+OK\r\n+OK\r\n")
        assert mover.read_reply() == b"+OK\r\n"
        ask = f"-ASK {B} {address(ours.peer)}\r\n".encode()
        assert [writer.read_reply() for writer in writers] == [ask] * len(writes)
        assert ours.node.ask("DBSIZE") == "0"


def test_a_replica(sides: list[Side]) -> None:
    compare(sides, f'SET b 1; FUNCTION LOAD REPLACE "{LIBRARY}"; WAIT 1 0')
    compare(
        sides,
        f"""GET b; SET b 2; SPUBLISH b x; READONLY; GET b; MGET b {{b}}2; GET a; SET b 2
        MULTI; GET b; EXEC; MULTI; INCR b; EXEC; MULTI; GET b; PING; EXEC; EVAL "{GET}" 1 b
        EVAL "#!lua\\n{GET}" 1 b; EVAL "#!lua flags=no-writes\\n{GET}" 1 b; FCALL r 1 b; FCALL w 1 b
        FLUSHALL; READWRITE; GET b; READONLY; RESET; GET b""",
        "replica",
    )


def test_a_cluster_that_is_down(sides: list[Side]) -> None:
    script = f"""GET b; SET b 1; GET a; GET c; MGET b f; SPUBLISH b x; PUBLISH b x; DBSIZE
        MULTI; GET b; EXEC; EVAL "{GET}" 1 b; EVAL "{GET_ARG}" 0 b
        EVAL "redis.call('DEL', 'b')" 0"""
    allow = "CONFIG SET cluster-allow-reads-when-down {} cluster-allow-pubsubshard-when-down {}"
    with contextlib.ExitStack() as stack:
        for side in sides:
            blocked = connect(stack, side.node)
            blocked.send(encode("BLPOP", "b", 0))
            side.fleet.until(lambda side=side: "blocked_clients:1" in side.node.ask("INFO clients"))
            stack.callback(side.run, f"CLUSTER ADDSLOTS {slot(b'c')}; {allow.format('no', 'yes')}")
            side.run(f"CLUSTER DELSLOTS {slot(b'c')}")
            assert blocked.read_reply() == b"-CLUSTERDOWN The cluster is down\r\n"
        compare(sides, f"{script}; {allow.format('yes', 'no')}; {script}")


def test_losing_a_slot(ours: Side) -> None:
    pairs = " ".join(f"{{b}}{number} x" for number in range(600))
    ours.run(f"MSET {pairs}; SET c stays; WAIT 1 0")
    with contextlib.ExitStack() as stack:
        blocked, other = connect(stack, ours.node), connect(stack, ours.node)
        blocked.send(encode("BLPOP", "b", 0))
        other.send(encode("BLPOP", "f", 0))
        ours.fleet.until(lambda: "blocked_clients:2" in ours.node.ask("INFO clients"))
        subscribers = [connect(stack, one) for one in (ours.node, ours.replica)]
        for subscriber in subscribers:
            assert b"ssubscribe" in subscriber.call("SSUBSCRIBE", "b")
        stack.callback(ours.seize, ours.node, B)
        ours.seize(ours.peer, B)
        assert blocked.read_reply() == f"-MOVED {B} {address(ours.peer)}\r\n".encode()
        for subscriber in subscribers:
            assert b"sunsubscribe" in subscriber.read_reply()
        ours.fleet.until(lambda: ours.node.ask("KEYS *") == ours.replica.ask("KEYS *") == ["c"])
        ours.run("RPUSH f x")
        assert other.read_reply() == encode("f", "x")


def test_messages_reach_every_node_once(ours: Side) -> None:
    with contextlib.ExitStack() as stack:
        subscribers = [connect(stack, one) for one in (ours.node, ours.replica, ours.peer)]
        for subscriber in subscribers:
            subscriber.call("SUBSCRIBE", "news")
        for where in ("node", "peer", "replica"):
            rerun = f"redis.call('PUBLISH', 'news', 3) {HOSTED}"
            scripts = "PUBLISH news 1", "MULTI; PUBLISH news 2; EXEC", f'EVAL "{rerun}" 0'
            for number, script in enumerate(scripts, 1):
                ours.run(script, where)
                for subscriber in subscribers:
                    assert subscriber.read_reply() == encode("message", "news", number)
        for subscriber in subscribers[:2]:
            assert b"ssubscribe" in subscriber.call("SSUBSCRIBE", "f")
        assert ours.node.ask("PUBSUB SHARDCHANNELS") == ["f"]
        ours.run("SPUBLISH f last; SET b 1; WAIT 1 0")
        for subscriber in subscribers[:2]:
            assert subscriber.read_reply() == encode("smessage", "f", "last")
            assert subscriber.call("PING") == encode("pong", "")


def test_a_clients_messages_reach_other_nodes_in_order(ours: Side) -> None:
    keys = [key for key in map(str, range(200)) if slot(key.encode()) < 8192]
    script = "; ".join(
        f"MULTI; SET {key} v; PUBLISH news {key}; EXEC; SPUBLISH f {key}" for key in keys
    )
    with ours.replica.client(PATIENCE_SECONDS) as subscriber:
        subscriber.pipeline([("SUBSCRIBE", "news"), ("SSUBSCRIBE", "f")])
        ours.run(script)
        for key in keys:
            assert subscriber.read_reply() == encode("message", "news", key)
            assert subscriber.read_reply() == encode("smessage", "f", key)


def test_status_lists_the_nodes_and_all_shards_have_keys(ours: Side) -> None:
    ours.run(";".join(f"SET key:{number} x" for number in range(200)))
    status = as_json(ours.node, "status", "--sample", 0)
    assert min(shard["keys"] for shard in status["shards"]) > 30
    assert [(one["port"], one["role"], one["slots"]) for one in status["cluster"]["nodes"]] == [
        (ours.node.port, "primary", [[0, 8191]]),
        (ours.replica.port, "replica", []),
        (ours.peer.port, "primary", [[8192, 16383]]),
    ]


def test_rebalance_moves_keys_to_another_node(ours: Side) -> None:
    keys = [key for n in range(20_000) if 8184 <= slot(key := b"\xff%d" % n) <= 8191]
    with ours.node.client(PATIENCE_SECONDS) as client:
        client.pipeline([("SET", key, "x") for key in keys])
    done = shardctl(ours.node, "rebalance", "--cluster", "--yes", "--pipeline", 1)
    assert done.returncode == 0, done
    kept, moved = (int(one.ask("DBSIZE")) for one in (ours.node, ours.peer))
    assert kept + moved == len(keys) > moved > 0
    assert f"with {moved} keys" in done.stdout
    as_json(ours.peer, "rebalance", "--cluster", "--by", "slots", "--threshold", 0, "--yes")
    ours.settle()
    assert len(ours.node.ask("CLUSTER SLOT-STATS SLOTSRANGE 0 16383")) == 8192
    assert sum(int(one.ask("DBSIZE")) for one in (ours.node, ours.peer)) == len(keys)


def test_a_replica_that_reports_74_follows_its_rules(ours: Side) -> None:
    assert ours.run("MULTI; SPUBLISH b x; EXEC", "replica")[-1][1] == b"*1\r\n:0\r\n"
    for prefix in ("", HOSTED):
        script = f"""READONLY; EVAL "{prefix}return redis.call('MGET', 'b', 'f')" 0"""
        assert ours.run(script, "replica")[-1][1].startswith(b"-ERR Command 'mget' in script")


def test_a_query_is_refused_unless_one_node_is_asked_for(ours: Side) -> None:
    queries = "FT.SEARCH i * NOCONTENT; FT.AGGREGATE i * WITHCURSOR; FT.TAGVALS i g"
    ours.run("FT.CREATE i SCHEMA g TAG; HSET b g x")
    try:
        assert all(b"search-cluster-queries" in reply for _, reply in ours.run(queries))
        ours.run("CONFIG SET search-cluster-queries local")
        assert [reply[:1] for _, reply in ours.run(queries)] == [b"*"] * 3
    finally:
        ours.run("CONFIG SET search-cluster-queries refuse; FLUSHALL")


def test_a_rule_waits_while_a_migration_separates_its_series(ours: Side) -> None:
    ours.run("TS.CREATE b; TS.CREATE {b}sum; TS.CREATERULE b {b}sum AGGREGATION sum 10")
    ours.run("TS.ADD b 1 1")
    with ours.open_slots():
        assert ours.run("TS.ADD b 11 1")[0][1] == b":11\r\n"
        ours.run("DEL {b}sum")  # as MIGRATE does
        for line, reply in ours.run("TS.ADD b 21 1; TS.DEL b 0 5; TS.INFO b"):
            assert reply.startswith(b"-TRYAGAIN"), line
        assert ours.run("TS.ADD b 12 1")[0][1] == b":12\r\n"
        assert ours.run("TS.RANGE b - +")[0][1].startswith(b"*3\r\n")
        assert ours.run(f"CLUSTER SETSLOT {B} STABLE; TS.ADD b 21 1")[1][1] == b":21\r\n"
