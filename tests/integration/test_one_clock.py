"""Time stands still during a request as far as key expiry goes, but advances between requests."""

from __future__ import annotations

import contextlib
import itertools
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from tests.support.moving import move
from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.replicas import await_sync, call, follow
from tests.support.resp_client import encode, parse
from tests.support.servers import Configuration, Oracle
from tests.support.slots import SLOTS, slot
from tests.support.soak import scaled

pytestmark = pytest.mark.long

SPIN = "local stop = os.clock() + ARGV[1] / 1000 while os.clock() < stop do end"
NULL = b"$-1\r\n"


def key_on(shard, shards=2, prefix="k"):
    names = (f"{prefix}{number}" for number in itertools.count())
    return next(name for name in names if slot(name.encode()) * shards // SLOTS == shard)


A, B = key_on(0), key_on(1)


def while_a_is_held_up(server, client, seconds, *commands):
    with stopped(server.shard_pids()[0]):
        client.send(b"".join(encode(*command) for command in commands))
        time.sleep(seconds)
    return client.read_replies(len(commands))


@contextlib.contextmanager
def repeating(*steps):
    """During the `with` block, call each of `steps` in a loop, each in its own thread."""
    done = threading.Event()

    def repeat(step):
        while not done.wait(0.001):
            step()

    with ThreadPoolExecutor(len(steps)) as pool:
        futures = [pool.submit(repeat, step) for step in steps]
        try:
            yield
        finally:
            done.set()
    for future in futures:
        future.result()


def test_a_watched_key_that_expires_before_the_commit_does_not_lose_its_ttl(shardis, connect):
    client = connect()
    client.pipeline([("SET", B, 5, "PX", 2000), ("WATCH", B)])  # WATCH must find it alive
    block = ("MULTI",), ("INCR", B), ("INCR", A), ("EXEC",)
    time.sleep(1.7)  # wait here, as a shard stopped for this long would count as stuck
    while_a_is_held_up(shardis, client, 0.4, *block)
    assert client.call("GET", B) == NULL


def test_a_lock_from_a_delayed_exec_is_not_granted_again(shardis, connect):
    lock = "SET", A, 1, "NX", "PX", 20_000
    commands = ("MULTI",), lock, ("INCR", B), ("EXEC",), lock
    earliest_commit = time.time_ns() // 1_000_000 + 300
    replies = while_a_is_held_up(shardis, connect(), 0.3, *commands)
    assert replies[-2:] == [b"*2\r\n+OK\r\n:1\r\n", NULL]
    assert int(call(shardis, "PEXPIRETIME", A)[1:]) >= earliest_commit + 20_000


def test_a_delayed_read_finds_both_keys_or_neither(shardis, connect):
    client = connect()
    client.call("MSETEX", 2, A, 1, B, 1, "PX", 300)
    (reply,) = while_a_is_held_up(shardis, client, 0.4, ("MGET", A, B))
    first, second = parse(reply).value
    assert first == second


def test_a_delayed_search_finds_both_documents_or_neither(own_server):
    server = own_server()
    with server.client() as client:
        client.call("FT.CREATE", "index", "SCHEMA", "n", "NUMERIC")
        deadline = time.time_ns() // 1_000_000 + 400
        for key in (A, B):
            client.pipeline([("HSET", key, "n", 1), ("PEXPIREAT", key, deadline)])
        (reply,) = while_a_is_held_up(server, client, 0.5, ("FT.SEARCH", "index", "@n:[0 2]"))
        assert int(parse(reply).value[0].value) in (0, 2)


@pytest.mark.parametrize(
    "slow",
    [("EVAL", SPIN, 1, A, 10), ("LCS", f"{{{A}}}text", f"{{{A}}}text", "LEN")],
    ids=["scripts", "commands"],
)
def test_time_passes_in_a_slow_pipeline_while_cross_shard_reads_wait_behind_it(connect, slow):
    client, other = connect(), connect()
    client.pipeline([("SET", f"{{{A}}}text", "ab" * 1000), slow])
    with repeating(lambda: other.call("MGET", A, B)):
        replies = client.pipeline([("SET", A, 1, "PX", 100_000), *[slow, ("PTTL", A)] * 20])
    left = [int(reply[1:]) for reply in replies[2::2]]
    assert left == sorted(left, reverse=True)
    assert left[-1] < left[10] < left[0]


def test_keys_expire_while_the_only_worker_is_stopped(own_server):
    server = own_server(workers=1, extra=("--appendonly", "yes"))
    with server.client() as client:
        client.pipeline([("SET", A, 1, "PX", 300), ("SET", B, 1, "PX", 300), ("MGET", A, B)])

    def logs():
        return b"".join(path.read_bytes() for path in server.directory.rglob("*.aof"))

    with stopped(server.worker_pids()[0]):
        until(lambda: encode("DEL", A) in logs() and encode("DEL", B) in logs())


def assert_one_instant(client, keys, between):
    """Assert that the clock stands still within a MULTI block.

    The block reads TIME and the TTLs of `keys` before and after running the command `between`. All
    readings must show the same millisecond. `keys` are overwritten.
    """
    deadline = time.time_ns() // 1_000_000 + 10**6
    client.pipeline([("SET", key, "ab" * 700, "PXAT", deadline) for key in keys])
    readings = [("TIME",), *[("PTTL", key) for key in keys]]
    slow = "LCS", keys[0], keys[0], "LEN"  # lets real time pass
    block = ("MULTI",), *readings, slow, between, *readings, ("EXEC",)
    replies = parse(client.pipeline(block)[-1]).value
    instants = set()
    for now, *ttls in replies[: len(readings)], replies[-len(readings) :]:
        instants.add(int(now.value[0].value) * 1000 + int(now.value[1].value) // 1000)
        instants.update(deadline - int(ttl.value) for ttl in ttls)
    assert len(instants) == 1


IN_EXEC = [("PING",), ("INCR", f"{{{A}}}n"), ("EVAL", SPIN, 1, A, 3), ("CONFIG", "GET", "port")]


@pytest.mark.parametrize("keys", [[A], [A, B]], ids=["one shard", "two shards"])
@pytest.mark.parametrize("between", [*IN_EXEC, ("SUNION", "x", "y", "z")], ids=lambda one: one[0])
def test_an_exec_reports_the_time_that_its_keys_see(connect, keys, between):
    assert_one_instant(connect(), keys, between)


@pytest.mark.parametrize("between", IN_EXEC, ids=lambda one: one[0])
def test_an_exec_at_a_shard_port_sees_one_instant(server_pool, between):
    server = server_pool.get(Configuration(shards=3, extra=("--cluster-enabled", "yes")))
    with server.node(slot(A.encode()) * 3 // SLOTS).client() as client:
        assert_one_instant(client, [A], between)
        client.call("PEXPIRE", A, 1)
        until(lambda: client.call("GET", A) == NULL)


@pytest.mark.parametrize("read", [("TIME",), ("EVAL", "return redis.call('TIME')", 0)], ids=len)
def test_a_shard_s_cron_does_not_change_the_time_of_a_waiting_exec(server_pool, read):
    server = server_pool.get(Configuration(shards=3, extra=("--cluster-enabled", "yes")))
    block = ("MULTI",), read, ("CONFIG", "GET", "port"), read, ("EXEC",)
    with server.node(0).client() as client:
        client.pipeline(block)  # so that the next one needs the router only for its CONFIG
        with stopped(server.process.pid):
            client.send(b"".join(encode(*command) for command in block))
            time.sleep(0.3)
        before, _, after = parse(client.read_replies(len(block))[-1]).value
    assert before == after


def test_deadlines_survive_slot_moves_on_the_primary_its_replica_and_its_aof(own_server):
    server, replica = own_server(extra=("--appendonly", "yes")), own_server(shards=1, workers=1)
    follow(replica, server)
    deadline, lasting = time.time_ns() // 1_000_000 + 10**6, f"{{{A}}}hash"
    with server.client() as client:
        client.call("HSETEX", lasting, "PXAT", deadline, "FIELDS", 1, "f", 1)
        client.call("PEXPIREAT", lasting, deadline + 1)

        def read_pair():
            first, second = parse(client.call("MGET", A, B)).value
            assert first == second
            if first.value is None:
                client.call("MSETEX", 2, A, 1, B, 1, "PX", 5)
                client.call("HSETEX", lasting, "PX", 5, "FIELDS", 1, "brief", 1)

        with repeating(read_pair):
            for turn in range(1, scaled(6, 200)):
                assert move(server, str(slot(A.encode())), turn % 2)["state"] == "done"
        until(lambda: client.pipeline([("DBSIZE",), ("HLEN", lasting)]) == [b":1\r\n"] * 2)
    await_sync(server, replica)
    server.process.terminate()
    server.process.wait(60)
    for one in replica, server:
        if one is server:
            server.start()
        assert call(one, "DBSIZE") == b":1\r\n"
        assert call(one, "PEXPIRETIME", lasting) == b":%d\r\n" % (deadline + 1)
        fields = call(one, "HPEXPIRETIME", lasting, "FIELDS", 2, "f", "brief")
        assert fields == b"*2\r\n:%d\r\n:-2\r\n" % deadline


class Application:
    """A workload for four shards, which uses locks, rate limits and queues with short TTLs."""

    TTL_MS = 40

    def __init__(self, client):
        self.client = client
        self.grants = {key_on(shard, 4, "lock"): [] for shard in range(4)}
        self.limits, self.queues, self.pairs = (
            [key_on(shard, 4, prefix) for shard in range(4)] for prefix in ("limit", "jobs", "pair")
        )
        self.admitted = 0

    def lock(self):
        """Try to take a lock. If it is granted, record the interval for which it is valid."""
        name = random.choice(list(self.grants))
        lock = self.client.lock(name, timeout=self.TTL_MS / 1000)
        sent = time.time()
        if in_exec := random.random() < 0.3:
            block = self.client.pipeline().set(name, 1, nx=True, px=self.TTL_MS).incr("attempts")
            is_granted = block.execute()[0]
        else:
            is_granted = lock.acquire(blocking=False)
        granted, held_until = time.time(), sent + self.TTL_MS / 1000
        if is_granted and not in_exec and random.random() < 0.5:
            time.sleep(0.01)
            held_until = min(held_until, time.time())
            with contextlib.suppress(redis.exceptions.LockNotOwnedError):
                lock.release()
        if is_granted:
            self.grants[name].append((granted, held_until))

    def limit(self):
        name = random.choice(self.limits)
        with self.client.pipeline() as block, contextlib.suppress(redis.WatchError):
            block.watch(name)
            count = int(block.get(name) or 0)
            block.multi()
            block.incr(name).incr("requests")
            if count == 0:
                block.pexpire(name, self.TTL_MS)
            assert block.execute()[0] == count + 1
            self.admitted += 1
        assert self.client.pttl(name) != -1

    def move(self):
        source = random.choice(self.queues)
        self.client.pipeline().rpush(source, 1).pexpire(source, random.randint(1, 3)).execute()
        self.client.blmove(source, "done", 0.005)

    def read_pairs(self):
        values = set(self.client.mget(self.pairs))
        assert len(values) == 1
        if values == {None}:
            items = [word for key in self.pairs for word in (key, 1)]
            self.client.execute_command("MSETEX", 4, *items, "PX", self.TTL_MS)

    def run_slow_script(self):
        keys = random.sample(self.limits, random.randint(1, 2))
        self.client.eval(SPIN, len(keys), *keys, random.randrange(2 * self.TTL_MS))
        time.sleep(0.2)


def test_locks_and_rate_limits_hold_with_slow_scripts_and_a_redis_replica(own_server, request):
    server, replica = own_server(workers=3, shards=4), Oracle().start()
    request.addfinalizer(replica.stop)
    follow(replica, server)
    # The scripts spin for CPU time, which an overloaded machine can stretch beyond five seconds.
    call(server, "CONFIG", "SET", "busy-reply-threshold", 60_000)
    with redis.Redis(port=server.port, socket_timeout=60, retry=Retry(NoBackoff(), 0)) as client:
        app = Application(client)
        with repeating(*[app.lock, app.limit] * 3, app.move, app.read_pairs, app.run_slow_script):
            time.sleep(scaled(3, 600))
            until(lambda: app.admitted and all(app.grants.values()))
        assert int(client.get("requests")) == app.admitted > 0
        until(lambda: client.info("keyspace")["db0"]["expires"] == 0)
        assert set(client.keys()) <= {b"attempts", b"requests", b"done"}
    for grants in app.grants.values():
        assert grants
        held = sorted((start, end) for start, end in grants if start < end)
        assert all(first[1] <= second[0] for first, second in itertools.pairwise(held))
    await_sync(server, replica)
    assert call(server, "DEBUG", "DIGEST") == call(replica, "DEBUG", "DIGEST")
