"""redis-py's pipelines on four shards with the AOF and a Redis replica, while processes die."""

import os
import random
import signal

import pytest

from tests.support.durable import LOGGED, digest, ours, started
from tests.support.patience import until
from tests.support.replicas import await_sync, call, crash, follow, pid_of
from tests.support.resp_client import parse
from tests.support.servers import Oracle
from tests.support.soak import scaled
from tests.support.tokens import Tokens, writers

pytestmark = [pytest.mark.extended, pytest.mark.safety, pytest.mark.usefixtures("ours_only")]
OPTIONS = (*LOGGED, "--repl-diskless-sync-delay", "0")
SHARDS = 4


def values(server, tokens):
    found = parse(call(server, "MGET", *tokens.keys)).value
    return {key: node.value for key, node in zip(tokens.keys, found, strict=True)}


def await_writes(tokens):
    goal = len(tokens.acknowledged) + 400
    until(lambda: len(tokens.acknowledged) > goal, 60)


@pytest.mark.parametrize("seed", range(scaled(1, 10)))
def test_no_kill_loses_or_tears_a_transaction(tmp_path, seed):
    tokens = Tokens(SHARDS, 8, random.Random(seed))
    with started(Oracle()) as replica:
        with started(ours(tmp_path, *OPTIONS, shards=SHARDS)) as server:
            follow(replica, server)
            with writers(server, tokens, 6):
                for _ in range(3):
                    await_writes(tokens)
                    tokens.check(values(replica, tokens), durable=0)
                for name in ("worker0", "replicator", "shard1", "worker1", "shard2"):
                    crash(server, name)
                    await_writes(tokens)
                for names in (("shard0", "worker0"), ("shard3", "shard1")):
                    for pid in [pid_of(server, name) for name in names]:
                        os.kill(pid, signal.SIGKILL)
                    await_writes(tokens)
            tokens.check(values(server, tokens))
            await_sync(server, replica)
            with writers(server, tokens, 6):
                await_writes(tokens)
                server.kill()
        tokens.check(values(replica, tokens), durable=0)
        with started(ours(tmp_path, *OPTIONS, shards=SHARDS)) as server:
            tokens.check(values(server, tokens))
            follow(replica, server)
            assert digest(replica) == digest(server)
