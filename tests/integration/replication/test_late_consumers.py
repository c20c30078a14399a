"""Enabling the AOF or attaching a first replica works after transactions have already run.

In particular, keys that expire afterwards are logged and replicated as deleted.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.durable import ours, started
from tests.support.patience import until
from tests.support.replicas import OK, await_info, await_sync, call, running
from tests.support.servers import Oracle, Server

pytestmark = pytest.mark.usefixtures("ours_only")

# With two shards, b and c are on the first, and a and d on the second.
SCRIPT = "redis.call('SET', 'a', 1) redis.call('SET', 'b', 1) return redis.call('DBSIZE')"


def run_script(server: Server) -> None:
    """Run a script that writes to two shards.

    With no AOF or replica, shards normally do not track writes. They do track this script's writes,
    in case they have to roll it back.
    """
    assert call(server, "EVAL", SCRIPT, 2, "a", "b").startswith(b":")


def run_watched(server: Server) -> None:
    """Commit a transaction that calls UNWATCH between two writes.

    With no AOF or replica, the WATCH is the only reason for the server to track writes. So the
    first write is tracked and the second is not.
    """
    with server.client() as client:
        for command in ("WATCH a b", "MULTI", "SET a 1", "UNWATCH", "SET b 1"):
            assert not client.call(*command.split()).startswith(b"-")
        assert client.call("EXEC").startswith(b"*3")


@pytest.mark.parametrize("transaction", [run_script, run_watched])
def test_an_expiry_after_the_first_sync_is_replicated(transaction) -> None:
    with running("--save", "") as primary, started(Oracle()) as replica:
        assert call(primary, "SET", "c", 1, "PX", 1500) == OK
        transaction(primary)
        assert call(replica, "REPLICAOF", "127.0.0.1", primary.port) == OK
        await_info(primary, "stats", expired_keys=1)
        assert call(primary, "SET", "d", 1) == OK
        until(lambda: call(replica, "GET", "d") == b"$1\r\n1\r\n")
        await_sync(primary, replica)


def test_an_expiry_after_the_aof_is_enabled_survives_a_crash(tmp_path: Path) -> None:
    with started(ours(tmp_path, "--save", "", shards=2)) as server:
        assert call(server, "SET", "c", 1, "PX", 1500) == OK
        run_script(server)
        assert call(server, "CONFIG", "SET", "appendonly", "yes") == OK
        await_info(server, "stats", expired_keys=1)
        with server.client() as client:
            assert client.call("APPEND", "c", "new") == b":3\r\n"
            assert client.call("WAITAOF", 1, 0, 0) == b"*2\r\n:1\r\n:0\r\n"
    with started(ours(tmp_path, "--appendonly", "yes", shards=2)) as server:
        assert call(server, "GET", "c") == b"$3\r\nnew\r\n"
