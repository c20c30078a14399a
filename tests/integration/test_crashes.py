"""No acknowledged write is lost, duplicated, torn or reordered when processes are killed.

In each round, clients write for a moment (see tests/support/crashes.py). Then the whole server, a
shard or a worker is killed, possibly while it rewrites or loads an AOF. The recovered data is
checked against the replies that the clients received.

Environment variables:
  SHARDIS_CRASHES       the number of rounds
  SHARDIS_CRASHES_SEED  the seed that chooses the timing and the victims
"""

from __future__ import annotations

import os
import random
import signal
import time
from itertools import product
from pathlib import Path

import pytest

from protocol.replies import elements
from tests.integration.test_held_keys import keys_of
from tests.support.crashes import Writer
from tests.support.durable import LOGGED, ours, started
from tests.support.resp_client import encode
from tests.support.servers import Shardis
from tests.support.soak import scaled

pytestmark = pytest.mark.long

ROUNDS = int(os.environ.get("SHARDIS_CRASHES", scaled(2, 4)))
SEED = os.environ.get("SHARDIS_CRASHES_SEED", "1")
USUAL = [
    (1, "everysec", "server"),
    (3, "always", "shard"),
    (3, "always", "both"),
    (3, "everysec", "server"),
    (3, "everysec", "worker"),
]
FURTHER = [
    pytest.param(*case, marks=pytest.mark.slow)
    for case in product((1, 3), ("always", "everysec"), ("server", "shard", "worker", "both"))
    if case not in USUAL
]
WRITERS = 4


@pytest.mark.parametrize(("shards", "policy", "victim"), [*USUAL, *FURTHER])
def test_what_was_answered_survives(tmp_path: Path, shards: int, policy: str, victim: str) -> None:
    source = random.Random(f"{SEED}-{shards}-{policy}-{victim}")

    def make(*, wait: bool = True) -> Shardis:
        server = ours(tmp_path, *LOGGED, "--appendfsync", policy, shards=shards, workers=2)
        server.start(wait=wait)
        return server

    server = make()
    writers = [Writer(server, f"w{number}", number) for number in range(WRITERS)]
    try:
        for writer in writers:
            writer.prepare()
        for number in range(ROUNDS):
            for writer in writers:
                writer.start()
            if number % 2:
                with server.client() as client:
                    client.call("BGREWRITEAOF")
            time.sleep(source.uniform(0.05, 0.4))
            if victim == "server":
                server.kill()
                if number % 3 == 2:  # again, while it loads
                    server = make(wait=False)
                    time.sleep(source.uniform(0.5, 1.0))
                    server.kill()
                server = make()
            else:
                victims = []
                if victim != "worker":
                    victims.append(source.choice(sorted(server.shard_pids().values())))
                if victim != "shard":
                    victims.append(source.choice(sorted(server.worker_pids().values())))
                for pid in victims:
                    os.kill(pid, signal.SIGKILL)
                time.sleep(source.uniform(0.0, 0.1))
                for writer in writers:
                    writer.stopping = True
            for writer in writers:
                writer.join()
            server.wait_until_loaded()
            with server.client(timeout=60.0) as client:
                for writer in writers:
                    writer.check(client)
            assert sum(writer.done for writer in writers) > 0
            writers = [writer.again(server, number) for writer in writers]
    finally:
        server.kill()


@pytest.mark.parametrize("change", ["RENAME", "SPOP"])
def test_what_can_t_be_run_again_is_whole_or_absent(tmp_path: Path, change: str) -> None:
    """A cross-shard RENAME, or a script with SPOP, stays atomic if a shard dies before commit.

    Recovery cannot repair these by running them again on that shard. RENAME needs a value from the
    other shard, and SPOP would pick different members.
    """
    loop = "for i = 1, 2e7 do end return 1"
    here, there = keys_of(3, 2)
    with started(ours(tmp_path, *LOGGED, shards=3)) as server:
        assert isinstance(server, Shardis)
        for victim in range(2):  # the shards of `here` and `there`
            with server.client(timeout=60.0) as client:
                client.call("DEL", here, there)
                client.call("SADD", here, *range(50))
            with server.client() as client:
                if change == "RENAME":
                    calls = [["MULTI"], ["RENAME", here, there], ["EVAL", loop, 0], ["EXEC"]]
                else:
                    move = "for i = 1, 5 do C('SADD', KEYS[2], C('SPOP', KEYS[1])) end "
                    script = "local C = redis.call " + move + loop
                    calls = [["EVAL", script, 2, here, there]]
                client.send(b"".join(encode(*call) for call in calls))
                time.sleep(0.05)
                pid = server.shard_pids()[victim]
                os.kill(pid, signal.SIGSTOP)
                time.sleep(0.5)
                os.kill(pid, signal.SIGKILL)
            server.wait_until_loaded()
            with server.client(timeout=60.0) as client:
                assert client.call("SINTERCARD", 2, here, there) == b":0\r\n"
                found = elements(client.call("SUNION", here, there)) or []
                assert len(found) == 50
