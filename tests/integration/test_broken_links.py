"""Tests that a worker is reconnected to a shard after a protocol error on their connection.

A real shard never causes such an error. So the tests patch the server: DEBUG PAUSE-CRON makes every
worker close its connection to shard 0, as it would after the error.
"""

from __future__ import annotations

import time
from collections.abc import Iterator

import pytest

from tests.support.patience import attempts
from tests.support.servers import Configuration, Shardis
from tests.support.slots import slot

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]

PROGRAM = """
import sys
from router.main import main
from router.worker.worker import Worker

answer = Worker._on_control

def leave_or_answer(worker, message):
    if message["op"] == "pause-cron":
        if worker.dispatcher.is_up(0):  # another worker may have been relinked first
            worker.link_broken(0)
        return None
    return answer(worker, message)

Worker._on_control = leave_or_answer
sys.exit(main())
"""
SECONDS_MAX = 20.0
LOADING = b"-LOADING Redis is loading the dataset in memory\r\n"
HERE, THERE = (
    next(key for key in map(str, range(100)) if (slot(key.encode()) < 8192) is first)
    for first in (True, False)
)


class Leaving(Shardis):
    """A server whose workers disconnect from shard 0 on DEBUG PAUSE-CRON."""

    def command(self) -> list[str]:
        python, *words = super().command()
        assert words[:2] == ["-m", "router.main"]
        return [python, "-c", PROGRAM, *words[2:]]


@pytest.fixture
def server() -> Iterator[Leaving]:
    made = Leaving(Configuration(shards=2, workers=2))
    made.start()
    yield made
    made.kill()


def test_the_shard_answers_again_and_neither_process_was_replaced(server: Leaving) -> None:
    pids = server.pids()
    with server.client() as client:
        for turn in range(3):
            assert client.call("SET", HERE, turn) == b"+OK\r\n"
            client.call("DEBUG", "PAUSE-CRON", "1")
            assert client.call("SET", THERE, turn) == b"+OK\r\n"  # the other shard is unaffected
            for _ in attempts(SECONDS_MAX, pause_seconds=0):
                if (reply := client.call("GET", HERE)) != LOADING:
                    break
            assert reply == b"$1\r\n%d\r\n" % turn
            # Cross-shard commands, which take locks.
            assert client.call("MSET", HERE, turn, THERE, turn) == b"+OK\r\n"
            assert client.call("RENAME", HERE, THERE) == b"+OK\r\n"
    assert server.pids() == pids


def test_it_ends_where_the_fault_does_not(server: Leaving) -> None:
    """If a worker's link to a shard keeps failing, the router stops reconnecting them.

    It logs an error and gives up after LINKS_ANEW_MAX failures.
    """
    from router.control.supervisor.relinking import LINKS_ANEW_MAX

    with server.client() as client:
        for _ in attempts(3 * SECONDS_MAX, pause_seconds=0):
            if "Too many link failures" in server.log(1000):
                break
            if client.call("GET", HERE) != LOADING:
                client.call("DEBUG", "PAUSE-CRON", "1")
        assert server.log(1000).count("restarting it") == 0
        time.sleep(0.2)
        assert client.call("GET", HERE) == LOADING
    assert LINKS_ANEW_MAX > 1
