"""Replies still match Redis's when the thresholds that select code paths are set very low.

SHARDIS_DIFF_SEED varies the thresholds and the commands.
"""

from contextlib import ExitStack, closing
from random import Random

import pytest

from tests.differential.conftest import is_72
from tests.differential.machine import Machine
from tests.differential.test_concurrent import THEMES, run_programs
from tests.differential.test_differential import CASE_COMMANDS, SEED, run_case
from tests.support import certificates, knobs
from tests.support.durable import LOGGED, digest, ours, started
from tests.support.patience import until
from tests.support.servers import Configuration, ServerPool, Shardis
from tests.support.soak import scaled

pytestmark = pytest.mark.extended


@pytest.mark.parametrize("number", range(scaled(2, 40)))
def test_shrunk_thresholds_change_no_reply(number, oracle, monkeypatch):
    seed, resp = f"{SEED}:knobs:{number}", 2 + number % 2
    setting = knobs.shrunk(seed)
    print(f"{knobs.VARIABLE}={setting}")
    monkeypatch.setenv(knobs.VARIABLE, setting)
    configuration = Configuration(shards=2 + number % 3, workers=2 - number // 2 % 2)
    with closing(ServerPool()) as pool:
        server = pool.get(configuration)
        with closing(Machine(server, oracle, resp=resp, oracle_is_72=is_72(oracle))) as machine:
            for case in range(scaled(1500, 10_000) // CASE_COMMANDS):
                run_case(machine, f"{seed}:{case}", resp)
        for theme in THEMES:
            run_programs(oracle, pool, configuration, resp, theme, scaled(1, 3))


SPECULATING_SEED = 1969  # keeps cross-shard batching and speculation on, unlike "lowest"
APPEND_ALL = """
local values = {}
for i, key in ipairs(KEYS) do
    redis.call('APPEND', key, ARGV[1])
    values[i] = redis.call('GET', key)
end
return values
"""


def rare_commands(rng):
    """Yield workloads that the random command grammars do not produce.

    They are long runs of cross-shard transactions, scripts with many keys, and large values.
    """
    for _ in range(2):
        yield from [("MULTI",), ("GET", "c"), ("EVAL", APPEND_ALL, 1, "c", "x" * 100), ("EXEC",)]
    for _ in range(300):
        yield from [("MULTI",), ("INCR", "a"), ("INCR", "b"), ("EXEC",)]
    for count in [2] * 100 + [3, 600] * 2:
        keys = [f"key:{number}" for number in rng.sample(range(1000), count)]
        yield "EVAL", APPEND_ALL, count, *keys, rng.randbytes(rng.choice([1, 40]))
    for size in (1, 20_000):
        yield "PUBLISH", "news", "x" * size
    yield "MSET", "a", rng.randbytes(4 << 20), "b", 1
    yield "DEL", "a"


@pytest.mark.distributed
@pytest.mark.skipif(
    not certificates.HAS_OPENSSL, reason="no openssl command to make certificates with"
)
@pytest.mark.parametrize("seed", ["lowest", SPECULATING_SEED, *range(scaled(0, 10))])
def test_shrunk_thresholds_change_no_replica_and_no_file(seed, oracle, monkeypatch, tmp_path):
    monkeypatch.setenv(knobs.VARIABLE, knobs.shrunk(seed))
    options = "--dir", str(tmp_path), "--repl-diskless-sync-delay", "0", *LOGGED
    primary = Shardis(Configuration(workers=1, transport="tls", extra=options))
    link = "--tls-replication", "yes", "--replicaof", "127.0.0.1", str(primary.tls_port)
    replica = Shardis(Configuration(workers=1, transport="tls", extra=link))
    commands = list(rare_commands(Random(seed)))
    fill = [("MSET", *range(first, first + 100)) for first in range(0, scaled(2000, 400_000), 100)]

    def replies(server):
        with ExitStack() as stack:
            client, *subscribers = (stack.enter_context(server.client(60)) for _ in range(5))
            for subscriber in subscribers:
                subscriber.call("SUBSCRIBE", "news")
            found = client.pipeline([*commands, *fill])
            return found + [subscriber.read_replies(2) for subscriber in subscribers]

    with started(primary), started(replica):
        until(lambda: "master_link_status:up" in replica.info("replication"), 60)
        assert replies(primary) == replies(oracle)
        expected = digest(primary)
        with primary.client(60) as client:
            delay = "CONFIG", "SET", "rdb-key-save-delay"
            client.pipeline([(*delay, 10_000), ("BGSAVE",), *fill, (*delay, 0)])
            until(lambda: client.call("SAVE") == b"+OK\r\n", 60)
            assert client.pipeline([("SET", "b", 1), ("WAIT", 1, 0)])[1] == b":1\r\n"
        assert digest(replica) == expected
    for loader in (ours(tmp_path, shards=2), ours(tmp_path, *LOGGED, shards=3)):
        with started(loader):
            assert digest(loader) == expected
