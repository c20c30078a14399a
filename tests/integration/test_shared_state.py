"""Clients cannot tell that state which Redis holds once is spread over several processes.

Examples are the current time, memory usage and subscriptions. See "Design rules" in
docs/internals/architecture.md.
"""

from __future__ import annotations

import contextlib
import hashlib
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from limits.strategies import STRATEGIES

from tests.integration.test_one_clock import key_on, repeating
from tests.support import contenders
from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.resp_client import RespClient, encode, parse
from tests.support.servers import Configuration, free_port

pytestmark = pytest.mark.long

A, B, C = (key_on(shard, 3) for shard in range(3))
ROUNDS = 60


@pytest.fixture
def shardis(server_pool):
    return server_pool.get(Configuration(shards=3, workers=3, transport="unix"))


@contextlib.contextmanager
def bystanders(connect):
    reader, spinner = connect(), connect()
    with repeating(
        lambda: reader.pipeline([("MGET", B, C), ("DBSIZE",)]),
        lambda: [spinner.call("EVAL", contenders.SPIN, 1, key, 25) for key in (A, B, C)],
    ):
        yield


def in_threads(function, count):
    with ThreadPoolExecutor(count) as pool:
        return list(pool.map(function, range(count)))


# Rate limiters and locks

SLIDING_LOG = """
local now = redis.call('TIME')
local micros = now[1] .. string.format('%06d', now[2])
if redis.call('ZCARD', KEYS[1]) >= 100 then return 0 end
redis.call('ZADD', KEYS[1], micros, micros)
return 1"""


def test_a_sliding_log_of_times_admits_exactly_its_limit(connect):
    clients = [connect(), connect()]
    calls = [("EVAL", SLIDING_LOG, 1, f"user:{n % 8}") for n in range(1200)]
    with bystanders(connect):
        replies = in_threads(lambda n: clients[n].pipeline(calls), 2)
    assert sum(some.count(b":1\r\n") for some in replies) == 800


@pytest.mark.parametrize("strategy", sorted(STRATEGIES))
def test_a_limit_of_the_limits_library_holds(shardis, connect, strategy):
    with redis.Redis(port=shardis.port) as client, bystanders(connect):
        counts = in_threads(lambda _: contenders.admitted(strategy, client, "user", 8), 4)
    assert sum(counts) == contenders.LIMIT


def test_a_redis_py_lock_has_one_holder_at_a_time(shardis, connect):
    leases = contenders.Leases(seconds=5)
    with redis.Redis(port=shardis.port) as client, bystanders(connect):
        in_threads(lambda _: [until(lambda: leases.hold(client, A)) for _ in range(3)], 4)
    assert leases.count == 12


@pytest.mark.parametrize("renews", [False, True], ids=["acquire", "reacquire"])
def test_a_redis_py_lock_that_waited_for_its_shard_gets_its_whole_lease(shardis, connect, renews):
    bystander = connect()
    with redis.Redis(port=shardis.port) as client, ThreadPoolExecutor(1) as pool:
        lock = client.lock(A, timeout=100, thread_local=False)
        assert not renews or (lock.acquire() and lock.reacquire())
        client.ping()
        with repeating(lambda: bystander.call("MGET", B, C)), stopped(shardis.shard_pids()[0]):
            granted = pool.submit(lock.reacquire if renews else lock.acquire)
            time.sleep(0.3)
            earliest_ms = time.time_ns() // 1_000_000
        assert granted.result()
        assert client.pexpiretime(A) >= earliest_ms + 100_000


# Refused transactions

FLAGS = ("", "no-writes", "allow-oom", "allow-stale", "no-writes,allow-stale")
LIBRARY = "#!lua name=lib\n" + "\n".join(
    f"redis.register_function{{function_name='f{number}', callback=function() return 1 end, "
    f"flags={{{','.join(repr(flag) for flag in flags.split(',') if flag)}}}}}"
    for number, flags in enumerate(FLAGS)
)
SCRIPTS = ["return 1", *(f"#!lua flags={flags}\nreturn 1" for flags in FLAGS)]
CALLS = [
    *((how, f"F{number}") for how in ("FCALL", "FCALL_RO") for number in range(len(FLAGS))),
    *((how, text) for how in ("EVAL", "EVAL_RO") for text in SCRIPTS),
    *(("EVALSHA", hashlib.sha1(text.encode()).hexdigest()) for text in SCRIPTS),
    ("FCALL", "unknown"),
    ("EVALSHA", "0" * 40),
]


def setting(name, value, normal):
    return [("CONFIG", "SET", name, value)], [("CONFIG", "SET", name, normal)]


def refusals():
    demote, promote = ("REPLICAOF", "127.0.0.1", free_port()), ("REPLICAOF", "NO", "ONE")
    stale, fresh = setting("replica-serve-stale-data", "no", "yes")
    return {
        "full": setting("maxmemory", 1, 0),
        "no replicas": setting("min-replicas-to-write", 1, 0),
        "replica": ([demote], [promote]),
        "stale": ([*stale, demote], [promote, *fresh]),
    }


def refused_blocks(server, commands, *, is_queued):
    """Run each call in CALLS in a MULTI block while writes are refused. Return the replies.

    `commands` has two lists of commands: one makes the server refuse writes, and one undoes that.
    With `is_queued`, the blocks are queued first, so only EXEC is sent while writes are refused.
    """
    begin, end = commands
    with contextlib.ExitStack() as stack:
        admin = stack.enter_context(server.client())
        admin.pipeline([("SCRIPT", "LOAD", text) for text in SCRIPTS])
        admin.call("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        blocks = {
            (*call, key): [("MULTI",), ("ECHO", 1), (*call, 1, A), ("EVAL", "return 2", 1, key)]
            for call in CALLS
            for key in (A, B)
        }
        clients = {name: stack.enter_context(server.client()) for name in blocks}
        for name, client in clients.items():
            client.pipeline(blocks[name] if is_queued else [("PING",)])
        stack.callback(admin.pipeline, end)
        admin.pipeline(begin)
        until(lambda: admin.call("SET", "probe", 1).startswith(b"-"))
        return {
            name: client.pipeline([*([] if is_queued else blocks[name]), ("EXEC",)])
            for name, client in clients.items()
        }


@pytest.mark.parametrize("is_queued", [False, True], ids=["while queueing", "at EXEC"])
@pytest.mark.parametrize("state", ["full", "no replicas", "replica", "stale"])
def test_declared_flags_refuse_a_block_as_in_redis(shardis, redis8, state, is_queued):
    commands = refusals()[state]
    ours, theirs = (refused_blocks(one, commands, is_queued=is_queued) for one in (shardis, redis8))
    assert any(replies[-1].startswith(b"-EXECABORT") for replies in theirs.values())
    assert {name: (ours[name], theirs[name]) for name in ours if ours[name] != theirs[name]} == {}


@pytest.mark.parametrize("other", [A, B], ids=["one shard", "two shards"])
def test_a_block_runs_whole_or_not_at_all_when_its_pipeline_fills_the_server(connect, other):
    client = connect()
    library = "redis.register_function('start', function(k) return redis.call('SET', k[1], 1) end)"
    client.call("FUNCTION", "LOAD", "REPLACE", f"#!lua name=lib\n{library}")
    queue = f"{{{A}}}queue"
    client.call("RPUSH", queue, "job")
    client.call("CONFIG", "SET", "maxmemory", "20mb")
    try:
        fill = "SETRANGE", f"{{{A}}}large", 30 << 20, "x"
        block = ("MULTI",), ("LPOP", queue), ("FCALL", "start", 1, other), ("EXEC",)
        reply = client.pipeline([fill, *block])[-1]
    finally:
        client.call("CONFIG", "SET", "maxmemory", 0)
    assert reply == b"*2\r\n$3\r\njob\r\n+OK\r\n" or reply.startswith(b"-EXECABORT")
    assert client.call("LLEN", queue) != client.call("EXISTS", other)


# Order between connections


@pytest.mark.parametrize("mode", [(), ("BCAST",)], ids=["keys", "broadcast"])
@pytest.mark.parametrize("redirects", [None, 2, 3], ids=["own", "RESP2 target", "RESP3 target"])
def test_pong_follows_the_invalidation_of_an_acknowledged_write(connect, redirects, mode):
    writers = [connect() for _ in range(3)]
    receiver = connect(resp=redirects or 3)
    redirect = ("REDIRECT", parse(receiver.call("CLIENT", "ID")).value) if redirects else ()
    readers = [connect() for _ in range(3)] if redirects else [receiver]
    if redirects == 2:
        receiver.call("SUBSCRIBE", "__redis__:invalidate")
    for reader in readers:
        reader.call("CLIENT", "TRACKING", "ON", *redirect, *mode)
        for number in range(ROUNDS // len(readers)):
            key = (A, B, C)[number % 3]
            reader.call("GET", key)
            write = ("SET", key, 1) if number % 2 else ("EVAL", WRITE_FIRST, 4, key, A, B, C)
            writers[number // 3 % 3].call(*write)
            receiver.send(encode("PING"))
            first, second = receiver.read_replies(2)
            assert b"invalidate" in first
            assert b"pong" in second.lower()
        reader.call("CLIENT", "TRACKING", "OFF")


WRITE_FIRST = "return redis.call('SET', KEYS[1], 1)"


@pytest.mark.parametrize("is_inline", [False, True], ids=["array", "inline"])
@pytest.mark.parametrize("is_subscriber", [False, True], ids=["first", "further"])
def test_a_unix_subscription_gets_exactly_what_is_published_after_it_was_sent(
    shardis, connect, is_subscriber, is_inline
):
    with RespClient(shardis.port) as over_tcp:
        publishers, subscribers = [over_tcp, connect(), connect()], [connect() for _ in range(4)]
        for subscriber in subscribers:
            subscriber.call(*(("SUBSCRIBE", "other") if is_subscriber else ("PING",)))
        for number in range(3 * ROUNDS):
            publisher, subscriber, name = publishers[number % 3], subscribers[number % 4], number
            publisher.call("PUBLISH", name, "before")
            subscriber.send(b"SUBSCRIBE %d\r\n" % name if is_inline else encode("SUBSCRIBE", name))
            publisher.call("PUBLISH", name, "after")
            assert b"subscribe" in subscriber.read_reply()
            publisher.call("PUBLISH", name, "end")
            assert subscriber.read_reply() == encode("message", name, "after")
            assert subscriber.read_reply() == encode("message", name, "end")
            subscriber.call("UNSUBSCRIBE", name)


def test_a_second_inline_subscription_gets_nothing_from_before_it_was_sent(connect):
    publisher, subscriber = connect(), connect()
    for number in range(ROUNDS):
        subscriber.send(b"SUBSCRIBE first\r\n")
        publisher.call("PUBLISH", number, "before")
        subscriber.send(b"SUBSCRIBE %d\r\n" % number)
        assert all(b"subscribe" in reply for reply in subscriber.read_replies(2))
        publisher.call("PUBLISH", number, "after")
        assert subscriber.read_reply() == encode("message", number, "after")
