"""The checking workload stays consistent while a primary and its replica run out of memory.

Ballast in another database takes both through the steps of docs/reference/memory.md.
Meanwhile the replica freezes, so that its stream moves to disk, and large transactions pass between
the payments.
"""

import contextlib
import itertools
import time

import pytest

from protocol.errors import CONTAINER_FULL
from tests.checking.clients import MIXED
from tests.checking.ledger import Outcome
from tests.checking.trials import trial
from tests.sentinel.fleet import PATIENCE_SECONDS
from tests.support import processes
from tests.support.memory_peak import charged_bytes
from tests.support.patience import until
from tests.support.replicas import await_sync, full_syncs
from tests.support.soak import scaled

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]
ROOM_BYTES = 120 << 20
VALUE = bytes(20_000)
# The keyless script publishes before its first write. As in Redis, -OOM does not undo that.
PATHS = [path for path in MIXED if path != "keyless"]
BLOCK = 300  # values, which make a transaction large for the replicator and the shards


def fill(client, keys):
    """Add ballast until the server refuses it."""
    for _ in range(2 * ROOM_BYTES // len(VALUE) // 20):
        replies = client.pipeline(("SET", next(keys), VALUE) for _ in range(20))
        if any(CONTAINER_FULL in reply for reply in replies):
            time.sleep(0.05)
            return
    pytest.fail("nothing was refused")


def overwrite(client, tag):
    """Send a large transaction, and return whether it has committed."""
    writes = (("SET", f"{tag}block:{key}", VALUE) for key in range(BLOCK))
    reply = client.pipeline([("MULTI",), *writes, ("EXEC",)])[-1]
    assert reply == b"*%d\r\n" % BLOCK + b"+OK\r\n" * BLOCK or reply.startswith(b"-EXECABORT")
    return reply.startswith(b"*")


def test_refusals_and_spills_lose_and_tear_nothing(tmp_path):
    with trial("aof", tmp_path) as run, run.servers[0].client(PATIENCE_SECONDS) as client:
        (primary, replica), clients = run.servers, run.clients
        writes = clients.workload.ledger.writes
        for server in run.servers:
            limit = charged_bytes(server.pid) + ROOM_BYTES
            assert server.ask(f"CONFIG SET memory-limit {limit} repl-timeout 600") == "OK"
        client.call("SELECT", 1)
        for _ in range(scaled(1, 10)):
            clients.paths, clients.pause = PATHS, 0.01
            began, keys, syncs = time.monotonic(), itertools.count(), full_syncs(primary)
            with contextlib.ExitStack() as freeze:
                for pid in replica.pids():
                    freeze.enter_context(processes.stopped(pid))
                for tag in ["{one shard}", ""] * 12:
                    until(lambda tag=tag: overwrite(client, tag), PATIENCE_SECONDS)
                until(lambda: "moving replica output" in primary.log(10**6))
            clients.await_writes(1)
            with clients.paused():
                await_sync(primary, replica)
            assert full_syncs(primary) == syncs
            first = len(writes)
            while sum(write.outcome is Outcome.REFUSED for write in writes[first:]) < 50:
                fill(client, keys)
            assert client.call("FLUSHDB") == b"+OK\r\n"
            run.check(began, [])
        assert all("Memory is short" in server.log(10**6) for server in run.servers)
