"""An operator's split learns key groups from the live traffic first."""

import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

from protocol.settings.key_groups import RULES_KEPT
from router.control.shape.placement import TICK_SECONDS, TICKS
from tests.integration.test_memory_limit import counted, limit
from tests.support.durable import LOGGED, ours, started
from tests.support.key_groups import fill, rules_of, sample_data
from tests.support.patience import until
from tests.support.replicas import PATIENCE_SECONDS, call, info
from tests.support.resp_client import integer
from tests.support.servers import free_port
from tests.support.shardctl import shardctl

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]
ADD_JOB = "return redis.call('LPUSH', KEYS[2], redis.call('INCR', KEYS[1]))"
QUEUE = "shop:mail:id", "shop:mail:wait"


@contextlib.contextmanager
def cache_beside_queue(server):
    is_over, jobs = threading.Event(), []

    def run():
        with server.client(PATIENCE_SECONDS) as client:
            while not is_over.wait(0.01):
                cache = [("SET", f"page:{len(jobs) % 20}:{at}", at) for at in range(50)]
                jobs.append(client.pipeline([*cache, ("EVAL", ADD_JOB, 2, *QUEUE)])[-1])

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(run)
        try:
            yield jobs
        finally:
            is_over.set()
            running.result()
    assert jobs == [integer(count + 1) for count in range(len(jobs))]


def test_the_rules_are_shown_and_survive_a_restart_with_another_count(tmp_path):
    with started(ours(tmp_path, *LOGGED, shards=1)) as server, cache_beside_queue(server) as jobs:
        done = shardctl(server, "shards", "add", 3)
        assert done.returncode == 0, done
        assert "key-group shop:mail: 2  (learned)" in done.stdout
        assert "slower" not in done.stderr
        rules = rules_of(server)
    with started(ours(tmp_path, *LOGGED, shards=3)) as server:
        assert rules_of(server) == rules
        assert call(server, "EVAL", ADD_JOB, 2, *QUEUE) == integer(len(jobs) + 1)


@pytest.mark.parametrize("rules", ["auto", "none"])
def test_a_split_by_restart_shows_the_rules_or_the_warning(own_server, rules):
    def enqueue():
        with contextlib.suppress(OSError, EOFError), server.client(PATIENCE_SECONDS) as client:
            while not is_over.wait(0.01):
                client.call("EVAL", ADD_JOB, 2, *QUEUE)

    is_over = threading.Event()
    server = own_server(shards=1, workers=1, extra=("--key-group", rules))
    with ThreadPoolExecutor(1) as pool:
        fill(server, sample_data())
        pool.submit(enqueue)
        try:
            done = shardctl(server, "shards", "add", "--restart", "--yes")
        finally:
            is_over.set()
    assert done.returncode == 0, done
    assert ("key-group shop:mail: 2  (learned)" in done.stdout) == (rules == "auto")
    assert ("would depend on other shards" in done.stderr) == (rules == "none")


def test_a_refusal_says_whether_learned_rules_were_stored(own_server):
    server, random = own_server(shards=1, workers=1), Random(1)
    words = [random.randbytes(4).hex() for _ in range(10_000)]
    with server.client(PATIENCE_SECONDS) as client, ThreadPoolExecutor(1) as pool:
        client.call("FT.CREATE", "i", "SCHEMA", "t", "TEXT")  # it grows when it is split
        client.pipeline(
            ("HSET", f"d{number}", "t", " ".join(random.choices(words, k=30)))
            for number in range(2000)
        )
        client.call("FT.SEARCH", "i", "*")
        with cache_beside_queue(server):
            adding = pool.submit(shardctl, server, "shards", "add")
            until(lambda: b"cmd=config|set" in client.call("CLIENT", "LIST"))
            time.sleep(TICKS * TICK_SECONDS / 2)  # admitted, and now sampling the traffic
            limit(client, "allkeys-lru", counted(client) // 20)
            done, rules = adding.result(), rules_of(server)
            again = shardctl(server, "shards", "add")
    assert (done.returncode, again.returncode) == (1, 1)
    assert done.stderr.startswith("No shard was added: not enough unused maxmemory")
    assert "key-group shop:mail: 2  (learned)" in done.stderr
    assert again.stderr.startswith("Nothing was changed")
    assert rules_of(server) == rules


def test_another_directives_failure_says_that_learned_rules_were_stored(own_server):
    server = own_server(shards=1, workers=1)
    with cache_beside_queue(server):
        reply = call(server, "CONFIG", "SET", "shards", 2, "tls-port", free_port())
    assert reply.startswith(b"-ERR CONFIG SET failed")
    assert reply.endswith(f"{RULES_KEPT}\r\n".encode())


def test_the_operators_rules_and_count_stand_despite_a_warning(tmp_path):
    with started(ours(tmp_path, "--key-group", "none", shards=1)) as server:
        rules = rules_of(server)
        with cache_beside_queue(server):
            done = shardctl(server, "shards", "add")
        assert done.returncode == 0, done
        assert "of requests would depend on other shards" in done.stderr
        assert rules_of(server) == rules
        assert "shard1" in info(server, "shards")


@pytest.mark.parametrize("shards", [1, 2])
def test_several_rules_are_added_at_once(tmp_path, shards):
    with started(ours(tmp_path, shards=shards)) as server:
        words = "key-groups", "add", *["--next-start"] * (shards > 1), "a:", 2, "b:"
        assert shardctl(server, *words).returncode == 2
        done = shardctl(server, *words, "{x}")
        assert {"key-group a: 2", "key-group b: {x}"} <= set(done.stdout.splitlines())


def split_beside(server, requests):
    """Run `shards add 3` while `requests(random)` are sent. Return it, and the learned rules."""
    is_over, random, before = threading.Event(), Random(0), rules_of(server)

    def run():
        with server.client(PATIENCE_SECONDS) as client:
            while not is_over.wait(0.005):
                assert not [one for one in client.pipeline(requests(random)) if one[:1] == b"-"]

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(run)
        try:
            done = shardctl(server, "shards", "add", 3)
        finally:
            is_over.set()
        running.result()
    assert done.returncode == 0, done
    return done, rules_of(server) != before


@pytest.mark.parametrize("last", [("GET", "banner"), ("PFCOUNT", "visitors")])
def test_blocks_of_independent_commands_teach_nothing(own_server, last):
    def requests(random):
        reads = [("HGETALL", f"product:{random.randrange(1000)}") for _ in range(29)]
        return [*reads[10:], ("MULTI",), *reads[:10], last, ("EXEC",)]

    done, has_learned = split_beside(own_server(shards=1, workers=1), requests)
    assert (has_learned, done.stderr) == (False, "")


def test_blocks_after_watch_teach_a_rule(own_server):
    def requests(random):
        account = f"account:{random.randrange(500)}"
        return [
            ("WATCH", f"{account}:balance"),
            ("MULTI",),
            ("INCR", f"{account}:moves"),
            ("EXEC",),
        ]

    done, _ = split_beside(own_server(shards=1, workers=1), requests)
    assert "key-group account: 2  (learned)" in done.stdout
    assert done.stderr == ""


def test_a_few_large_values_among_many_small_keys_do_not_share_a_slot(own_server):
    server = own_server(shards=1, workers=1, extra=("--enable-debug-command", "yes"))
    with server.client(PATIENCE_SECONDS) as client:
        assert client.call("DEBUG", "POPULATE", 100_000) == b"+OK\r\n"
        client.pipeline(("SET", f"report:{number}", bytes(3 << 20)) for number in range(30))
    script = "return redis.call('STRLEN', KEYS[1]) + redis.call('STRLEN', KEYS[2])"

    def requests(random):
        return [("EVAL", script, 2, *(f"report:{n}" for n in random.sample(range(30), 2)))]

    done, has_learned = split_beside(server, requests)
    assert not has_learned
    assert "would depend on other shards" in done.stderr


@pytest.mark.parametrize(("name", "warns"), [("redis.sha1hex(ARGV[1])", True), ("ARGV[1]", False)])
def test_a_script_whose_key_no_worker_can_predict_gets_a_warning(own_server, name, warns):
    script = f"return redis.call('INCRBY', 'limit:' .. {name}, ARGV[2])"
    done, _ = split_beside(
        own_server(shards=1, workers=1),
        lambda random: [("EVAL", script, 0, f"user{random.randrange(1000)}", 1)],
    )
    assert ("compute their keys without declaring any" in done.stderr) == warns
