"""Random scripts and transactions on keys of several shards behave as in Redis.

No single shard can run such a request, so an I/O worker runs it and sends each command to the right
shard. The replies, the data, the keyspace events and the command stats must all match Redis's.
"""

import re
from contextlib import ExitStack
from random import Random

import pytest

from tests.differential.conftest import is_72
from tests.differential.test_differential import SEED
from tests.support import knobs, random_scripts
from tests.support.replicas import await_sync, call, follow, restart, running
from tests.support.resp_client import parse
from tests.support.soak import scaled

pytestmark = pytest.mark.long

SMALL = (
    "guess-window=7,guess-warm-up=1,script-undeclared-keys=9,pipeline-transfers=2,"
    "pipeline-bytes=300,call-log-bytes=40000,guessed-call-bytes=4000"
)
COUNTED = rb"cmdstat_(get|incr|lpop|rename|mset|spop|publish):calls=(\d+).*(failed_calls=\d+)"


def messages(subscriber):
    """Read [channel, payload] messages up to and including the one on the channel "end"."""
    found = []
    while not found or found[-1][0] != b"end":
        found.append([item.value for item in parse(subscriber.read_reply()).value[2:]])
    return found


def stats(server):
    return sorted(re.findall(COUNTED, call(server, "INFO", "commandstats")))


def compare(servers, oracle, events, seeds):
    """Check that random requests give the same replies, data and keyspace events as on Redis.

    `servers` are our primary and then its replicas. `events` is the notify-keyspace-events value.
    """
    with ExitStack() as stack:
        stack.callback(call, oracle, "CONFIG", "SET", "notify-keyspace-events", "")
        ours, theirs = (stack.enter_context(one.client(60)) for one in (servers[0], oracle))
        subscribers = [stack.enter_context(one.client(60)) for one in (oracle, *servers)]
        for subscriber in subscribers:
            subscriber.call("CONFIG", "SET", "notify-keyspace-events", events)
            subscriber.call("PSUBSCRIBE", "*")

        def run(commands):
            commands = [*commands, ("DEBUG", "DIGEST"), ("PUBLISH", "end", "")]
            assert ours.pipeline(commands) == theirs.pipeline(commands), commands
            return [messages(subscriber) for subscriber in subscribers]

        for seed in seeds:
            print("seed", seed)
            rng = Random(f"{SEED}:{seed}")
            run(random_scripts.fill(rng))
            for _ in range(3):
                request = random_scripts.request(rng)
                expected, published, *replicated = run(request)
                assert published == expected, request
                for some in replicated:
                    assert some == [[to, text.replace(b"spop", b"srem")] for to, text in expected]
            for replica in servers[1:]:
                await_sync(servers[0], replica)


@pytest.fixture(autouse=True)
def fresh_oracle(oracle):
    if not is_72(oracle):
        pytest.skip("needs Redis 7.2")
    call(oracle, "CONFIG", "RESETSTAT")
    yield
    call(oracle, "FUNCTION", "FLUSH")


@pytest.fixture(scope="module")
def server():
    with running(shards=3) as server:
        yield server


def test_random_requests_match_redis(server, oracle):
    call(server, "CONFIG", "RESETSTAT")
    compare([server], oracle, "", range(scaled(12, 100)))
    compare([server], oracle, "KA", range(1000, 1000 + scaled(6, 100)))
    assert stats(server) == stats(oracle)


@pytest.mark.parametrize("keys", [(), ("leaving",)], ids=["undeclared", "declared"])
@pytest.mark.parametrize("in_exec", [False, True])
def test_a_script_is_not_restarted_after_migrate(server, oracle, keys, in_exec):
    script = """local reply = redis.call('migrate', '127.0.0.1', ARGV[1], 'leaving', 0, 60000)
        for i = 1, 300 do redis.call('exists', i) end
        return reply"""
    call(server, "SET", "leaving", 1)
    call(oracle, "DEL", "leaving")
    # A new text each time, since workers remember which scripts need the whole server.
    request = "EVAL", f"{script} -- {keys} {in_exec}", len(keys), *keys, oracle.port
    with server.client() as client:
        replies = client.pipeline([("MULTI",), request, ("EXEC",)] if in_exec else [request])
    assert replies[-1] == b"*1\r\n" * in_exec + b"+OK\r\n"
    assert [call(one, "EXISTS", "leaving") for one in (server, oracle)] == [b":0\r\n", b":1\r\n"]


@pytest.mark.distributed
@pytest.mark.parametrize("setting", scaled([SMALL], [SMALL, "", "seed=lowest", "seed=1"]))
def test_replicas_and_the_aof_match_with_shrunk_thresholds(oracle, monkeypatch, setting):
    knobs.REPORT.mkdir(parents=True, exist_ok=True)
    monkeypatch.setenv(knobs.VARIABLE, f"report={knobs.REPORT},{setting}")
    with running("--appendonly", "yes", shards=3) as primary, running(shards=1) as replica:
        follow(replica, primary)
        for first, events in (2000, "KA"), (3000, ""):
            compare([primary, replica], oracle, events, range(first, first + scaled(6, 60)))
        restart(primary)
        assert call(primary, "DEBUG", "DIGEST") == call(oracle, "DEBUG", "DIGEST")
