"""The exit of one of the router's child processes does not break those that start later.

The case tested is the child that merges the shards' RDB files, followed by a replica's first sync.
"""

import os

import pytest

from tests.support.durable import ours, started
from tests.support.patience import until

pytestmark = pytest.mark.usefixtures("ours_only")
OK = b"+OK\r\n"


def test_a_first_replica_attaches_after_a_forked_merge(tmp_path):
    for name in ("primary", "replica"):
        (tmp_path / name).mkdir()
    options = ("--repl-diskless-sync-delay", "0")
    with (
        started(ours(tmp_path / "primary", *options, shards=2, workers=1)) as primary,
        started(ours(tmp_path / "replica", shards=1, workers=1)) as replica,
        primary.client(60) as client,
        replica.client(60) as reader,
    ):
        before = set(primary.pids())
        for key in range(30):
            client.call("SET", key, os.urandom(100_000))
        assert client.call("SAVE") == OK
        until(lambda: set(primary.pids()) == before, 60)
        assert reader.call("REPLICAOF", "127.0.0.1", primary.port) == OK
        until(lambda: reader.call("DBSIZE") == b":30\r\n", 60)
        assert client.call("SAVE") == OK
        assert client.call("CONFIG", "SET", "io-workers", 2) == OK
        assert "unexpectedly" not in primary.log(1000)
