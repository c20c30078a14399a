"""Split and merge a server while a job queue works."""

from __future__ import annotations

from collections.abc import Callable

from tests.integration.programs.processes import WORK_SECONDS
from tests.integration.test_growing import state
from tests.support.patience import until
from tests.support.replicas import call
from tests.support.servers import Server
from tests.support.shardctl import shardctl

RUNS_PER_STEP = 300


def split_and_merge(server: Server, how: str, runs: Callable[[], list[str]]) -> None:
    """Split as the "operator" or as "auto" would, then merge. Jobs must run around each step."""

    def await_more_runs():
        goal = len(runs()) + RUNS_PER_STEP
        until(lambda: len(runs()) >= goal, WORK_SECONDS, "the workers have stopped")

    def await_shards(count):
        with server.client(WORK_SECONDS) as client:
            until(lambda: (now := state(client))["shards"] == count and not now["changing"])

    await_more_runs()
    if how == "operator":
        done = shardctl(server, "shards", "add", 3)
        assert done.returncode == 0, done
    else:
        assert call(server, "DEBUG", "RESHAPE", 2) == b"+OK\r\n"
    await_shards(4 if how == "operator" else 2)
    await_more_runs()
    assert call(server, "CONFIG", "SET", "shards", 1) == b"+OK\r\n"
    await_shards(1)
    await_more_runs()
