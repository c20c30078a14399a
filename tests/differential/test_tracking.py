"""CLIENT TRACKING sends the same invalidation messages as Redis, byte for byte.

A script is a sequence of (client number, command) steps. After each step, the test waits for the
resulting replies and push messages, and compares what each client received, in order.
"""

from __future__ import annotations

import contextlib
import os
import re
import signal
import time
from collections.abc import Callable, Sequence

import pytest

from tests.support.patience import until
from tests.support.servers import ClusterOracle, Configuration, Oracle, Server, ServerPool, Shardis
from tests.support.slots import SLOTS, slot

pytestmark = pytest.mark.long

Script = Sequence[tuple[int, str]]


def alone(*calls: str) -> Script:
    return [(0, call) for call in calls]


def between(first: str, *calls: str) -> Script:
    """Return (client number, command) pairs for two clients, starting with `first` on client 0.

    A call that begins with ">" goes to client 1, without the ">". The others go to client 0.
    """
    return [(0, first), *((1, call[1:]) if call[0] == ">" else (0, call) for call in calls)]


ON = "CLIENT TRACKING ON"
SILENT = re.compile("BLMOVE|BLOCK|REPLY OFF")  # commands with no immediate reply
SCRIPTS: dict[str, Script] = {
    "reads": between(
        ON, "GET a", ">SET a 1", ">SET a 2", "GET a", ">DEL a", ">DEL a", "GET b", ">GET b",
        "STRLEN c", "TYPE c", "EXISTS c", ">APPEND c x", "SET d 1", ">SET d 2", "GETSET d 3",
        ">SET d 4",
    ),
    "own changes": between(ON, "GET a", "SET a 1", "GET a", "GET b", "SET a 2", "SET b 1"),
    "many keys": between(
        ON, "MGET a b c", ">MSET a 1 b 2 d 3", ">SET c 1", "EXISTS a b", "DEL b a", "SINTER s t",
        ">SADD t 1", ">SADD s 1", "SUNIONSTORE u s t", ">SADD s 2", "PFCOUNT h i", ">PFADD h 1",
    ),
    "several shards": between(
        ON, "MULTI", "GET a", "GET b", "SINTER s t", "COPY a c", "EXEC", ">SET c 1", ">SET a 1",
        ">SADD t 1", "RENAME a b", ">SET b 2", "MULTI", "GET c", "RENAME b c", "GET b", "EXEC",
        ">SET c 3", ">SET b 3", "GET a", "CLIENT TRACKING ON NOLOOP", "RENAME b a", ">SADD s 1",
    ),
    "several shards, opting in": between(
        f"{ON} OPTIN", "SINTER s t", ">SADD s 1", "CLIENT CACHING YES", "SINTER s t", "SINTER a b",
        ">SADD a 1", ">SADD t 1", ">SADD s 2",
    ),
    "types": between(
        ON, "HGETALL h", ">HSET h a 1", "HGET h a", ">HDEL h a", "LRANGE l 0 -1", ">RPUSH l 1",
        "ZRANGE z 0 -1", ">ZADD z 1 a", "XRANGE x - +", ">XADD x 1-1 a 1",
        "XREAD STREAMS x y 0 0", ">XADD x 2-1 a 1", ">XADD y 1-1 a 1", "SORT l", ">LPOP l",
    ),
    "no changes": between(
        ON, "GET a", ">EXPIRE a 10", ">SETNX b 1", ">GET a", ">SADD s 1", "SMEMBERS s",
        ">SADD s 1", ">SREM s 2", ">SADD s 2",
    ),
    "expiry": between(
        ON, "GET a", ">SET a 1", "GET a", ">PEXPIRE a 100000", "GET a", ">PERSIST a",
    ),
    "flush": [
        (0, ON), (1, f"{ON} BCAST"), (2, "SET a 1"), (0, "GET a"), (2, "FLUSHALL"), (2, "SET a 1"),
        (0, "FLUSHDB"), (1, "FLUSHALL ASYNC"), (0, "MULTI"), (0, "FLUSHDB"), (0, "SET a 2"),
        (0, "EXEC"), (2, "SELECT 1"), (2, "FLUSHDB"),
    ],
    "databases": between(ON, "GET a", ">SELECT 1", ">SET a 1", "SELECT 2", "GET b"),
    "transactions": between(
        ON, "GET a", "GET b", "MULTI", "SET a 1", "GET c", "SET b 1", "EXEC", ">SET c 1", "MULTI",
        "GET a", "SET a 2", "GET a", "EXEC", ">MULTI", ">SET a 3", ">SET a 4", ">EXEC",
        "MULTI", "GET a", "GET b", "GET c", "EXEC", ">MSET a 1 b 1 c 1",
    ),
    "noloop": between(
        f"{ON} NOLOOP", "MGET a b c", "SET a 1", "MSET a 1 b 1", ">SET a 1", ">SET c 1", "GET a",
        "RENAME a b", "GET b", "MULTI", "SET b 1", "EXEC", "GET b", ">SET b 1",
    ),
    "optin": between(
        f"{ON} OPTIN", "GET a", ">SET a 1", "CLIENT CACHING YES", "GET a", "GET b", ">MSET a 1 b 2",
        "CLIENT CACHING YES", "CLIENT GETNAME", "MGET a b", ">MSET a 1 b 2", "CLIENT CACHING YES",
        "MULTI", "GET a", "GET b", "EXEC", "GET c", ">MSET a 1 b 2 c 3", "CLIENT CACHING YES",
        "NOSUCH", "GET a", ">SET a 1", "CLIENT CACHING NO", "CLIENT CACHING MAYBE", "MULTI",
        "CLIENT CACHING YES", "GET a", "EXEC", "GET b", ">MSET a 1 b 2",
    ),
    "optout": between(
        f"{ON} OPTOUT", "GET a", ">SET a 1", "CLIENT CACHING NO", "GET a", "GET b", ">MSET a 1 b 2",
        "CLIENT CACHING YES", "CLIENT TRACKINGINFO", "CLIENT CACHING NO", "CLIENT TRACKINGINFO",
        "CLIENT TRACKINGINFO",
    ),
    "broadcast": between(
        f"{ON} BCAST", ">SET a 1", "SET b 1", "GET c", ">GET c", ">DEL a", ">INCR n",
    ),
    "prefixes": between(
        f"{ON} BCAST PREFIX a: PREFIX b:", ">SET a:1 1", ">SET b:1 1", ">SET c:1 1", "GET c:1",
        f"{ON} BCAST PREFIX c:", ">SET c:1 2", "CLIENT TRACKINGINFO", "CLIENT TRACKING OFF",
        ">SET a:1 2", "CLIENT TRACKINGINFO", f"{ON} BCAST NOLOOP PREFIX a:", "SET a:1 1",
        ">SET a:1 1",
    ),
    "off and on": between(
        ON, "GET a", "CLIENT TRACKING OFF", ">SET a 1", ON, "GET a", "CLIENT TRACKING OFF",
        f"{ON} BCAST", ">SET a 1", "GET b", "CLIENT TRACKING OFF", "GET c", ON, ">SET c 1",
        "GET a", "RESET", ">SET a 1", "CLIENT TRACKINGINFO",
    ),
    "mistakes": alone(
        "CLIENT CACHING YES", "CLIENT CACHING", "CLIENT TRACKING", "CLIENT TRACKING MAYBE",
        f"{ON} PREFIX a", f"{ON} BCAST OPTIN", f"{ON} OPTIN OPTOUT", f"{ON} WHAT", f"{ON} PREFIX",
        f"{ON} REDIRECT 123456789", f"{ON} REDIRECT x", f"{ON} REDIRECT", "CLIENT GETREDIR", ON,
        "CLIENT GETREDIR", f"{ON} BCAST", "CLIENT CACHING YES", f"{ON} OPTIN", f"{ON} OPTOUT",
        "CLIENT TRACKING OFF OPTIN", f"{ON} BCAST PREFIX foob PREFIX foo", "CLIENT TRACKINGINFO",
        f"{ON} BCAST PREFIX foo PREFIX bar", f"{ON} BCAST PREFIX fo", ON, f"{ON} BCAST PREFIX b",
        f"{ON} BCAST PREFIX bar", "CLIENT TRACKINGINFO", "MULTI", "CLIENT TRACKING OFF",
        "CLIENT TRACKINGINFO", f"{ON} OPTIN", "CLIENT GETREDIR", "EXEC",
    ),
    "replies off": between(
        ON, "GET a", "CLIENT REPLY OFF", "GET b", ">SET a 1", ">SET b 1", "CLIENT REPLY ON",
    ),
    "blocked": between(
        ON, "LRANGE l 0 -1", "GET a", "BLMOVE k l LEFT LEFT 0", ">SET a 1", ">RPUSH k x",
        "XREAD BLOCK 0 STREAMS s $", ">SET a 1", ">XADD s 1-1 f v", ">XADD s 2-1 f v",
    ),
    "scripts": between(
        ON, "EVAL redis.call('get',KEYS[1]) 1 a", ">SET a 1", ">SET a 2",
        "EVAL redis.call('set',KEYS[1],1) 1 a", ">SET a 1", "GET a",
        ">EVAL redis.call('set',KEYS[1],1) 1 a", "GET a", "EVAL redis.call('set',KEYS[1],1) 1 a",
        "EVAL redis.call('get',KEYS[1]);redis.call('get',KEYS[2]) 2 a b", ">SET b 1", ">SET a 1",
    ),
    "moved": between(
        ON, "MGET a b", ">SET a 1", "GET a", ">RENAME a b", "GET a", "GET b", ">COPY b a",
        "LRANGE l 0 -1", "LRANGE m 0 -1", ">RPUSH l 1 2", "LRANGE l 0 -1", ">LMOVE l m LEFT LEFT",
    ),
}  # fmt: skip


ALIKE_IN_7_0 = {"blocked": 8}
"""For scripts that differ in Redis 7.0, the number of leading steps that can be compared.

Redis 7.2 runs a blocked command again when it wakes, and so tracks its keys again.
"""


def play(
    server: Server, script: Script, resp: int, expected: list[list[bytes]] | None = None
) -> list[list[bytes]]:
    """Run the (client number, command) steps in `script`, and return what the clients received.

    `result[step][client]` holds the raw bytes. When testing shardis, pass Redis's result as
    `expected`, so that each step knows how many bytes to wait for.
    """
    server.flush()
    clients = [server.client(resp=resp) for _ in range(1 + max(client for client, _ in script))]
    steps = []
    target = ""
    try:
        for at, (number, call) in enumerate(script):
            if call == "CLIENT ID":  # % in later commands stands for this ID
                target = clients[number].call("CLIENT", "ID")[1:-2].decode()
                steps.append([b""] * len(clients))
                continue
            clients[number].send(f"{call.replace('%', target)}\r\n".encode())
            reply = b""
            if expected is None and not SILENT.search(call):
                # Wait for the reply first. On a slow machine, the command and its invalidations may
                # be delayed.
                deadline = time.monotonic() + 0.3
                while not reply and time.monotonic() < deadline:
                    reply = clients[number].read_until_quiet(0.001)
            got = [client.read_until_quiet(0.001 if expected else 0.01) for client in clients]
            got[number] = reply + got[number]
            if expected is not None:
                # Any extra bytes that arrive late show up in a later step.
                for client, theirs in enumerate(expected[at]):
                    deadline = time.monotonic() + 2
                    while len(got[client]) < len(theirs) and time.monotonic() < deadline:
                        got[client] += clients[client].read_until_quiet(0.001)
            steps.append(got)
        if expected is not None:
            for client, stream in enumerate(clients):
                steps[-1][client] += stream.read_until_quiet(0.01)
    finally:
        for stream in clients:
            stream.close()
    return [
        [got.replace(b":%b\r\n" % target.encode(), b":n\r\n") for got in step] for step in steps
    ]


def in_any_order(got: bytes) -> list[bytes]:
    """Split the received bytes into parts, sorting each run of consecutive invalidations.

    Their order cannot be compared, because each shard sends its own independently.
    """
    return [
        b"".join(sorted(re.split(rb"(?=>2\r\n)", part)))
        for part in re.split(rb"((?:>2\r\n\$10\r\ninvalidate\r\n\*1\r\n\$\d+\r\n.*?\r\n)+)", got)
    ]


@pytest.fixture(params=[(1, 1), (3, 2)], ids=["1-shard", "3-shards"])
def ours(request: pytest.FixtureRequest, server_pool: ServerPool) -> Shardis:
    shards, workers = request.param
    return server_pool.get(Configuration(shards=shards, workers=workers))


@pytest.mark.parametrize("name", SCRIPTS)
def test_clients_hear_of_changes_as_from_redis(ours: Shardis, oracle: Oracle, name: str) -> None:
    script = SCRIPTS[name]
    if "redis_version:7.0" in oracle.info("server"):
        script = script[: ALIKE_IN_7_0.get(name)]
    expected = play(oracle, script, 3)
    got = play(ours, script, 3, expected)
    for step, mine, theirs in zip(script, got, expected, strict=True):
        if ours.configuration.shards > 1:
            assert list(map(in_any_order, mine)) == list(map(in_any_order, theirs)), step
        else:
            assert mine == theirs, step


REDIRECTED: dict[str, Script] = {
    "reads": [
        (2, "CLIENT ID"), (2, "SUBSCRIBE __redis__:invalidate"), (0, f"{ON} REDIRECT %"),
        (0, "GET a"), (1, "SET a 1"), (0, "MGET a b"), (1, "MSET a 1 b 2"), (0, "SET a 2"),
        (0, "GET a"), (0, "SET a 3"), (0, "CLIENT TRACKINGINFO"), (1, "FLUSHALL"),
    ],
    "broadcasts": [
        (2, "CLIENT ID"), (2, "SUBSCRIBE __redis__:invalidate"),
        (0, f"{ON} BCAST PREFIX a REDIRECT % NOLOOP"), (1, "SET a 1"), (0, "SET a 2"),
        (1, "SET b 1"), (1, "FLUSHDB"),
    ],
    "nobody listens": [
        (2, "CLIENT ID"), (0, f"{ON} REDIRECT %"), (0, "GET a"), (1, "SET a 1"), (2, "PING"),
        (2, "SUBSCRIBE x"), (0, "GET a"), (1, "SET a 2"), (2, "UNSUBSCRIBE"), (0, "GET a"),
        (1, "SET a 3"), (2, "PING"),
    ],
    "gone": [
        (2, "CLIENT ID"), (2, "SUBSCRIBE __redis__:invalidate"), (0, f"{ON} REDIRECT %"),
        (0, "GET a"), (2, "QUIT"), (1, "SET a 1"), (0, "CLIENT TRACKINGINFO"), (0, "GET a"),
        (1, "SET a 1"), (0, f"{ON} REDIRECT %"), (0, "CLIENT TRACKING OFF"),
        (0, "CLIENT TRACKINGINFO"),
    ],
    "itself": [
        (0, "CLIENT ID"), (0, f"{ON} REDIRECT %"), (0, "GET a"), (1, "SET a 1"), (0, "GET a"),
        (0, "SET a 1"),
    ],
}  # fmt: skip


@pytest.mark.parametrize("resp", [2, 3])
@pytest.mark.parametrize("name", REDIRECTED)
def test_messages_go_where_they_are_redirected(
    ours: Shardis, oracle: Oracle, name: str, resp: int
) -> None:
    script = REDIRECTED[name]
    expected = play(oracle, script, resp)
    for step, mine, theirs in zip(
        script, play(ours, script, resp, expected), expected, strict=True
    ):
        if "MSET" in step[1] and ours.configuration.shards > 1:
            mine, theirs = ([bytes(sorted(got)) for got in one] for one in (mine, theirs))
        assert mine == theirs, step


def test_clients_at_a_shards_port_hear_what_those_of_a_node_do(server_pool: ServerPool) -> None:
    ours = server_pool.get(Configuration(shards=1, extra=("--cluster-enabled", "yes")))
    oracle = ClusterOracle()
    oracle.start()
    scripts = [
        *(SCRIPTS[name] for name in ("own changes", "types", "noloop", "optin", "broadcast")),
        between(ON, "MGET {x}a {x}b", "MULTI", "SET {x}a 1", "GET {x}b", "EXEC", ">SET {x}b 1"),
        [(0, ON), (0, "GET a"), (1, "FLUSHALL"), (1, "SET a 1"), (0, "GET a"), (0, "FLUSHALL")],
    ]
    try:
        for script in scripts:
            one_slot = [
                (client, re.sub(r"\bMSET|MGET a.*", "PING", call)) for client, call in script
            ]
            expected = play(oracle, one_slot, 3)
            assert play(ours.node(), one_slot, 3, expected) == expected
    finally:
        oracle.stop()


@pytest.mark.usefixtures("ours_only")
def test_of_a_scripts_keys_those_are_remembered_that_it_has_read(ours: Shardis) -> None:
    """CLIENT TRACKING tracks the keys that a script has read, as in Redis 7.2.

    Redis 7.0 tracks the script's declared keys instead.
    """
    reads, asks = "redis.call('get', ARGV[1])", "redis.call('ping')"
    with ours.client(resp=3) as client, ours.client() as other:
        client.call("CLIENT", "TRACKING", "ON")
        for name in ("EVAL", "EVAL_RO"):
            client.call(name, asks, 2, "a", "b")
            client.call(name, reads, 1, "a", "b")
            other.call("SET", "a", 1)
            other.call("SET", "b", 1)
            assert client.read_reply() == b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nb\r\n"
            assert client.call("PING") == b"+PONG\r\n"


@pytest.mark.usefixtures("ours_only")
def test_the_endpoint_and_the_ports_of_shards_tell_each_others_clients(
    server_pool: ServerPool,
) -> None:
    ours = server_pool.get(Configuration(shards=3, workers=2, extra=("--cluster-enabled", "yes")))
    home = slot(b"a") * 3 // SLOTS
    places = [ours, ours, ours.node(home)]
    with contextlib.ExitStack() as opened:
        clients = [opened.enter_context(place.client(resp=3)) for place in places]
        broadcasts = opened.enter_context(ours.node((home + 1) % 3).client(resp=3))
        assert broadcasts.call("CLIENT", "TRACKING", "ON", "BCAST") == b"+OK\r\n"
        for client in clients:
            assert client.call("CLIENT", "TRACKING", "ON") == b"+OK\r\n"
        for writer in clients:
            for client in clients:
                client.call("GET", "a")
            writer.call("SET", "a", "1")
            for client in clients:
                assert client.read_reply(5) == b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\na\r\n"


@pytest.mark.usefixtures("ours_only")
def test_clients_of_a_shard_that_has_died_forget_everything(
    own_server: Callable[..., Shardis],
) -> None:
    ours = own_server(shards=2, workers=1)
    ours.let_shards_crash_alone()
    with ours.client(resp=3) as client, ours.client(resp=3) as broadcasts:
        client.call("CLIENT", "TRACKING", "ON")
        broadcasts.call("CLIENT", "TRACKING", "ON", "BCAST")
        client.call("GET", "a")
        os.kill(ours.shard_pids()[0], signal.SIGKILL)
        for one in (client, broadcasts):
            assert one.read_reply(5) == b">2\r\n$10\r\ninvalidate\r\n_\r\n"
        with ours.client() as other:
            until(lambda: not other.call("DBSIZE").startswith(b"-"), 10, ignoring=())
            # A second flush message comes when the restarted shard learns the BCAST subscriptions.
            # After that, it reports each key.
            assert broadcasts.read_reply(5) == b">2\r\n$10\r\ninvalidate\r\n_\r\n"
            other.call("MSET", "a", 1, "b", 1, "c", 1)
            heard = b"".join(broadcasts.read_reply(5) for _ in range(2))
            assert all(b"$1\r\n%b\r\n" % key in heard for key in (b"a", b"b", b"c"))


def test_keys_beyond_the_limit_are_given_up(ours: Shardis) -> None:
    with ours.client(resp=3) as client, ours.client() as other:
        client.call("CLIENT", "TRACKING", "ON")
        for number in range(300):
            client.call("GET", f"key{number}")
        assert "tracking_total_keys:300" in ours.info()
        assert "tracking_total_items:300" in ours.info()
        assert "tracking_clients:1" in ours.info()
        other.call("CONFIG", "SET", "tracking-table-max-keys", "3")
        try:
            forgotten = {client.read_reply(5).split(b"\r\n")[-2] for _ in range(297)}
            assert len(forgotten) == 297
        finally:
            other.call("CONFIG", "SET", "tracking-table-max-keys", "1000000")


@pytest.mark.usefixtures("ours_only")
def test_redirected_invalidations_reach_another_worker_without_the_router(
    own_server: Callable[..., Shardis],
) -> None:
    ours = own_server(shards=2, workers=2)
    with contextlib.ExitStack() as opened:
        origin = opened.enter_context(ours.client(resp=3))
        here = ours.worker_of(origin)
        others = (opened.enter_context(ours.client(resp=3)) for _ in range(100))
        target = next(client for client in others if ours.worker_of(client) != here)
        target_id = int(target.call("CLIENT", "ID")[1:])
        assert origin.call("CLIENT", "TRACKING", "ON", "REDIRECT", target_id) == b"+OK\r\n"
        os.kill(ours.pid, signal.SIGSTOP)
        try:
            origin.call("MGET", "a", "b")
            origin.call("SET", "a", 1)
            assert target.read_reply(5) == b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\na\r\n"
        finally:
            os.kill(ours.pid, signal.SIGCONT)
        os.kill(ours.worker_pids()[1 - here], signal.SIGKILL)
        origin.call("SET", "b", 1)
        assert origin.read_reply(5) == b">2\r\n$21\r\ntracking-redir-broken\r\n:%d\r\n" % target_id
