"""redis-py's transfers keep their total on the manual's group, while the primary's shards die."""

import contextlib
import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest
import redis

from tests.group.machines import HOSTS, PASSWORD, PRIMARY_PORT, Group, poll

pytestmark = [pytest.mark.distributed, pytest.mark.slow, pytest.mark.timeout(0)]
KILLS = int(os.environ.get("SHARDIS_GROUP_KILLS", "50"))
ACCOUNTS = [f"account:{number}" for number in range(8)]
CLIENTS = 10


def test_the_total_survives_every_kill(tmp_path):
    is_over, is_busy, done = threading.Event(), threading.Event(), [0] * CLIENTS

    def transfer(number):
        random = Random(number)
        with redis.Redis(HOSTS[number % 3], PRIMARY_PORT, password=PASSWORD) as client:
            while not is_over.wait(0 if is_busy.is_set() else 0.2):
                (payer, payee), amount = random.sample(ACCOUNTS, 2), random.randint(1, 100)
                block = client.pipeline().incrbyfloat(payer, -amount).incrbyfloat(payee, amount)
                with contextlib.suppress(redis.RedisError):
                    block.execute()
                    done[number] += 1

    def await_transfers():
        wanted = [count + 20 for count in done]
        poll(lambda: all(map(int.__ge__, done, wanted, strict=False)))

    with Group() as group:
        group.start(tmp_path, 512, ["shards 2", "auto-unite no"])
        assert group.settle().ask("MSET", *(w for key in ACCOUNTS for w in (key, 500))) == "OK"
        group.enter_context(ThreadPoolExecutor(CLIENTS)).map(transfer, range(CLIENTS))
        group.callback(is_over.set)
        for kill in range(KILLS):
            primary = group.settle()
            is_busy.set()
            await_transfers()
            (pid,) = primary.server.named(f"shardis-s{kill % 2}")
            os.kill(pid, signal.SIGKILL)
            time.sleep(0.5)
            is_busy.clear()
            time.sleep(1.5)
            print(f"kill {kill + 1}: {primary}, then {group.settle()}; {sum(done)} transfers")
            for one in group.machines:
                total = poll(lambda one=one: [sum(map(float, one.ask("MGET", *ACCOUNTS)))])
                assert total == [500 * len(ACCOUNTS)], group.logs()
