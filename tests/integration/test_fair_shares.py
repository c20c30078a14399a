"""One client cannot take the server's time or memory.

No test measures a duration. A bystander proves that it was served by seeing a pipeline half done.
Its request is queued while the shards are stopped, so the scheduling of the test does not matter.
"""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from tests.support import replicas
from tests.support.datasets import ask
from tests.support.patience import attempts, until
from tests.support.processes import stopped
from tests.support.replicas import OK
from tests.support.resp_client import encode, parse
from tests.support.servers import Configuration

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

SLOW_INCR = (
    "local began = os.clock() while os.clock() < began + 0.004 do end "
    "return redis.call('INCR', KEYS[1])"
)
COUNT = 120
READ_PASSES = 4  # of a worker's event loop: enough to read and forward such a pipeline


@pytest.fixture(params=[1, 3], ids=["one-shard", "three-shards"])
def server(request, server_pool):
    server = server_pool.get(Configuration(shards=request.param))
    yield server
    limits = "maxmemory-clients", 0, "maxmemory", 0, "script-time-limit", 0
    assert replicas.call(server, "CONFIG", "SET", *limits, "busy-reply-threshold", 5000) == OK


def assert_interleaved(server, commands, keys, *, shard_port=None):
    """`commands` must increment each of `keys` in turn, COUNT times in all. Needs one worker."""
    commands = [("SET", "{a}begun", 1), *commands]
    pids = [replicas.pid_of(server, f"shard{n}") for n in range(server.configuration.shards)]
    endpoint = shard_port or server
    with endpoint.client(60) as loader, endpoint.client(60) as bystander, server.client() as probe:
        bystander.call("PING")
        loader.call("DEL", *keys)
        # The worker would hold back a small request until the shards answer.
        glance = [("MGET", "{a}begun", *keys, "{a}" + "x" * 10_000)]
        with ExitStack() as stack:
            for pid in pids:
                stack.enter_context(stopped(pid))
            for client, requests in (loader, commands), (bystander, glance):
                client.send(b"".join(encode(*one) for one in requests))
                for _ in range(0 if shard_port else READ_PASSES):
                    probe.call("CLIENT", "ID")
        begun, *counts, _ = (int(one.value or 0) for one in parse(bystander.read_reply()).value)
        assert begun
        assert sum(counts) < COUNT // 2
        for _ in attempts(60):
            assert counts == sorted(counts, reverse=True)
            assert counts[0] - counts[-1] <= 1
            if sum(counts) == COUNT:
                break
            counts = [int(count or 0) for count in ask(bystander, "MGET", *keys)]
        assert not [one for one in loader.read_replies(len(commands)) if one.startswith(b"-")]


def test_a_pipeline_that_arrives_in_many_messages_shares_one_slice(server_pool):
    server = server_pool.get(Configuration(shards=1, workers=1))
    request = encode("EVAL", SLOW_INCR.replace("0.004", "0.002"), 1, "n", "x" * 10_000)
    with server.client(60) as loader, server.client(60) as bystander:
        bystander.call("SET", "n", 0)
        with stopped(replicas.pid_of(server, "shard0")):
            for _ in range(20):
                loader.send(request * 2)
                bystander.call("CLIENT", "ID")  # the worker answers this in a later pass
            # The worker would hold back a small request until the shard answers.
            bystander.send(encode("INCRBY", "n", 0) + encode("GET", "x" * 10_000))
            replicas.call(server, "CLIENT", "ID")
        assert int(bystander.read_reply()[1:]) < 40
        assert loader.read_replies(40)[-1] == b":40\r\n"


def slow_pipeline(server, kind, keys):
    commands = []
    for key in keys:
        replicas.call(server, "RPUSH", f"{{{key}}}list", *(n * 7919 % 4001 for n in range(4000)))
    for key in keys * (COUNT // len(keys)):
        work = [("SORT", f"{{{key}}}list", "STORE", f"{{{key}}}sorted"), ("INCR", key)]
        commands += {
            "script": [("EVAL", SLOW_INCR, 1, key)],
            "sort": work,
            "exec": [("MULTI",), *work, ("EXEC",)],
        }[kind]
    return commands


@pytest.mark.sample(shards=3, kind="sort")
@pytest.mark.parametrize("keys", ["a", "abc"])
@pytest.mark.parametrize("kind", ["script", "sort", "exec"])
@pytest.mark.parametrize("shards", [1, 3])
def test_a_slow_pipeline_lets_others_in_and_keeps_its_order(server_pool, shards, kind, keys):
    server = server_pool.get(Configuration(shards=shards, workers=1))
    assert_interleaved(server, slow_pipeline(server, kind, keys), keys)


def test_a_slow_pipeline_at_a_shard_port_lets_others_in(own_server):
    server = own_server(shards=1, extra=("--cluster-enabled", "yes"))
    assert_interleaved(
        server, [("EVAL", SLOW_INCR, 1, "a")] * COUNT, "a", shard_port=server.node(0)
    )


def test_a_pipeline_of_several_windows_runs_to_its_end_after_its_client_has_closed(server):
    with server.client() as loader:
        loader.send(b"".join(encode("INCR", key) for key in "abc" * 240))
    until(lambda: replicas.call(server, "GET", "c") == b"$3\r\n240\r\n")


@pytest.mark.parametrize("keys", ["a", "abc"])
@pytest.mark.parametrize("kind", ["script", "sort", "exec", "blocking"])
def test_a_slow_pipeline_runs_to_its_end_after_its_client_has_closed(server, kind, keys):
    commands = slow_pipeline(server, kind.replace("blocking", "sort"), keys)
    commands += [("BLPOP", "{a}queue", 0)] * (kind == "blocking")
    with server.client() as loader:
        loader.send(b"".join(encode(*one) for one in [("PING",), *commands]), receive=False)
    with server.client(60) as client:
        until(lambda: sum(int(count or 0) for count in ask(client, "MGET", *keys)) == COUNT)
    replicas.await_info(server, "clients", blocked_clients=0)


def test_batched_scripts_all_run_after_their_client_has_closed(server):
    with server.client(60) as client:
        for total in range(2, 22, 2):
            with server.client() as loader:
                scripts = (encode("EVAL", SLOW_INCR, 1, key) for key in "abcabc")
                loader.send(b"".join(scripts), receive=False)
            until(lambda total=total: int(ask(client, "GET", "c") or 0) == total)


@pytest.mark.parametrize("size", [100_000, 1_000_000])
@pytest.mark.parametrize("clients", [1, 4])
def test_unread_replies_are_weighed_as_they_arrive(server, size, clients):
    with ExitStack() as stack:
        admin, *readers = (stack.enter_context(server.client()) for _ in range(clients + 1))
        admin.pipeline([("SET", "a", b"x" * size), ("CONFIG", "SET", "maxmemory-clients", "8mb")])
        evicted = int(replicas.info(server, "stats")["evicted_clients"]) + clients
        assert admin.call("DEBUG", "PAUSE-CRON", 1) == OK
        stack.callback(admin.call, "DEBUG", "PAUSE-CRON", 0)
        for reader in readers:
            reader.send(encode("GET", "a") * (40_000_000 // size), receive=False)
        until(lambda: b"evicted_clients:%d\r" % evicted in admin.call("INFO", "stats"))


def test_replies_that_were_read_no_longer_count(server):
    with ExitStack() as stack:
        readers = [stack.enter_context(server.client()) for _ in range(12)]
        readers[0].call("SET", "a", b"x" * 2_000_000)
        readers[0].call("CONFIG", "SET", "maxmemory-clients", "8mb")
        assert all(len(reader.call("GET", "a")) > 2_000_000 for reader in readers * 2)


@pytest.mark.parametrize("wait", [("WAIT", 1, 0), ("WAITAOF", 0, 1, 0)])
def test_a_client_that_closes_behind_a_wait_is_released(own_server, wait):
    server = own_server(shards=1, workers=1)
    for _ in range(3):
        with server.client() as client:
            client.send(encode("SET", "a", 1) + encode(*wait) + encode("SET", "a", 2))
            client.end_sending()
            assert client.read_to_end() == OK
    replicas.await_info(server, "clients", connected_clients=1, blocked_clients=0)
    assert replicas.call(server, "GET", "a") == b"$1\r\n1\r\n"


@pytest.mark.parametrize("keys", ["", "a", "abc"])
@pytest.mark.parametrize("kind", ["SCRIPT", "FUNCTION"])
def test_an_early_kill_is_obeyed_at_the_threshold(server, kind, keys):
    loop = "while true do end"
    with server.client() as stuck, server.client() as other:
        library = f"#!lua name=early\nredis.register_function('spin', function() {loop} end)"
        other.call("FUNCTION", "LOAD", "REPLACE", library)
        other.call("CONFIG", "SET", "busy-reply-threshold", 300)
        call = ("EVAL", loop) if kind == "SCRIPT" else ("FCALL", "spin")
        stuck.send(encode("PING") + encode(*call, len(keys), *keys))
        assert stuck.read_reply() == b"+PONG\r\n"
        assert other.pipeline([(kind, "KILL"), ("DBSIZE",)]) == [OK, b":0\r\n"]
        assert b"killed by user" in stuck.read_reply()
        assert other.call("FUNCTION", "DELETE", "early") == OK


def test_an_early_kill_spares_a_script_that_ends_in_time(server):
    with server.client() as client, server.client() as other:
        client.send(encode("EVAL", SLOW_INCR.replace("0.004", "0.1"), 1, "a"))
        assert other.call("SCRIPT", "KILL").startswith(b"-NOTBUSY")
        assert client.read_reply() == b":1\r\n"


@pytest.mark.parametrize("keys", ["a", "abc"])
@pytest.mark.parametrize(
    "step", ["redis.call('RPUSH', KEYS[n % #KEYS + 1], text)", "kept[n] = n .. text"]
)
def test_a_script_may_pass_maxmemory_but_not_by_far(server, step, keys):
    script = f"local text, kept = string.rep('x', 50000), {{}} for n = 1, ARGV[1] do {step} end"
    with server.client(60) as client:
        client.call("CONFIG", "SET", "maxmemory", "8mb", "script-time-limit", 60_000)
        error = client.call("EVAL", script, len(keys), *keys, 20_000)
        assert b"used too much memory and was rolled back" in error
        assert client.call("DBSIZE") == b":0\r\n"
        assert int(replicas.info(server, "memory")["used_memory_lua"]) < 32 << 20
        until(lambda: client.call("SET", "room", 1) == OK)
        assert client.call("EVAL", script, len(keys), *keys, 200) == b"$-1\r\n"


@pytest.mark.parametrize("shards", [1, 2])
def test_a_script_is_stopped_before_the_container_is_full(own_server, shards):
    limits = "--memory-limit", "400mb", "--maxmemory", "0", "--script-time-limit", "600000"
    server = own_server(shards=shards, workers=1, extra=limits)
    script = "for n = 1, 8000 do redis.call('RPUSH', KEYS[n % 2 + 1], ARGV[1]) end"
    with server.client(60) as client:
        assert b"about to run out" in client.call("EVAL", script, 2, "a", "b", b"x" * 50_000)
        assert client.call("DBSIZE") == b":0\r\n"


@pytest.mark.parametrize("flush", ["FLUSHDB", "FLUSHALL"])
def test_a_flush_invalidates_caches_only_if_it_is_committed(server, flush):
    script = f"redis.call('SET', 'a', 2) redis.call('{flush}') "
    with server.client() as client, server.client(resp=3) as cache:
        cache.pipeline([("CLIENT", "TRACKING", "ON"), ("GET", "a"), ("GET", "b")])
        client.call("CONFIG", "SET", "script-time-limit", 100)
        assert b"rolled back" in client.call("EVAL", script + "while true do end", 0)
        assert cache.call("PING") == b"+PONG\r\n"
        client.pipeline([("CONFIG", "SET", "script-time-limit", 60_000), ("SET", "a", 1)])
        assert cache.read_reply().endswith(b"invalidate\r\n*1\r\n$1\r\na\r\n")
        client.call("EVAL", script, 0)
        assert cache.read_reply().endswith(b"invalidate\r\n_\r\n")
        assert cache.call("PING") == b"+PONG\r\n"
