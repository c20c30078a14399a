"""Admin operations to run on a busy server.

To add one, decorate it with `@operation`, or with `@replacement` if it restarts processes.
"""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Callable
from random import Random

from actors.system import footprint
from router.config.sizing import default_shards, default_workers
from tests.production.crowd import Crowd
from tests.production.dataset import SIZE_MB
from tests.production.servers import Production, ctl, production
from tests.swarm.nodes import until

# The operations add up to two workers and two shards.
PROCESSES = default_workers() + 2, max(default_shards(), 2) + 2, footprint.PROCESS_BYTES
LIMIT = footprint.overhead_bytes(*PROCESSES) + footprint.resident((SIZE_MB << 20) * 10 // 9)
SIZING = {"memory-limit": LIMIT, "maxmemory": footprint.advised_maxmemory(LIMIT, *PROCESSES)}
# As the manual advises. Loading gigabytes takes longer than the default soft limit's minute.
SIZING["client-output-buffer-limit"] = "replica 256mb 0 0"


class Round(contextlib.ExitStack):
    """The servers and clients of one soak test round, which runs each admin operation once."""

    def __init__(self, primary: Production, random: Random) -> None:
        super().__init__()
        self.primary, self.random = primary, random
        self.crowd = Crowd(primary.port)
        self.replica: Production | None = None
        self.copies: list[tuple[Production, list[int]]] = []

    def serving(self) -> Production:
        """Return the server that takes writes, which is the replica after a failover."""
        return self.primary if self.crowd.port == self.primary.port else self.replica

    def new_copy(self, name: str, **settings: object) -> Production:
        """Create a server for a copy of the data, to be started and checked after this round.

        The copy must then contain every write that was acknowledged before this call.
        """
        node = self.enter_context(production(name, **settings))
        self.copies.append((node, self.crowd.counts()))
        return node


Operation = Callable[[Round], None]
OPERATIONS: list[Operation] = []
REPLACEMENTS: list[Operation] = []
"""Operations that replace processes. They would hide leaks, so they run only in the first round."""


def operation(action: Operation) -> Operation:
    OPERATIONS.append(action)
    return action


def replacement(action: Operation) -> Operation:
    REPLACEMENTS.append(action)
    return action


@operation
def save(run: Round) -> None:
    run.primary.insist("SAVE")


@operation
def background_save(run: Round) -> None:
    run.primary.insist("BGSAVE")
    run.primary.await_fields("persistence", rdb_bgsave_in_progress=0, rdb_last_bgsave_status="ok")


@operation
def toggle_aof(run: Round) -> None:
    run.primary.configure("appendonly", "no" if run.primary.has_aof else "yes")


@operation
def rewrite_aof(run: Round) -> None:
    run.primary.insist("BGREWRITEAOF")
    done = {"aof_rewrite_in_progress": 0, "aof_rewrite_scheduled": 0}
    run.primary.await_fields("persistence", **done, aof_last_bgrewrite_status="ok")


def enable_aof(run: Round) -> None:
    run.primary.configure("appendonly", "yes")
    run.primary.await_complete_aof()


@operation
def backup_and_restore(run: Round) -> None:
    enable_aof(run)
    copy = run.new_copy("restored", appendonly="yes")
    ctl(run.primary, "backup", copy.directory / "backup")
    ctl(None, "restore", copy.directory / "backup", copy.data)
    shutil.rmtree(copy.directory / "backup")


@operation
def export_and_import(run: Round) -> None:
    copy = run.new_copy("imported")
    ctl(run.primary, "export", copy.directory / "export.rdb")
    ctl(None, "import", copy.directory / "export.rdb", copy.data)
    (copy.directory / "export.rdb").unlink()


@operation
def attach_replica(run: Round) -> None:
    if run.replica is None:
        run.replica = run.enter_context(production("replica", **SIZING))
        run.replica.boot()
        run.replica.insist("REPLICAOF", "127.0.0.1", run.primary.port)
    run.replica.await_fields("replication", master_link_status="up")


@operation
def fail_over_and_back(run: Round) -> None:
    attach_replica(run)
    for old, new in ((run.primary, run.replica), (run.replica, run.primary)):
        with run.crowd.outage():
            old.insist("FAILOVER", "TO", "127.0.0.1", new.port)
            new.await_fields("replication", role="master")
            run.crowd.port = new.port
            old.await_fields("replication", master_link_status="up")


@operation
def resize(run: Round) -> None:
    ctl(run.primary, "shards", "add", 2)
    for _ in range(2):
        ctl(run.primary, "shards", "remove", run.primary.report("SHARDS")["shards"] - 1)


@operation
def move_and_rebalance(run: Round) -> None:
    first, shards = run.random.randrange(12_000), run.primary.report("SHARDS")["shards"]
    ctl(run.primary, "move", f"{first}-{first + 4000}", "--to", run.random.randrange(shards))
    ctl(run.primary, "rebalance", "--yes")


@operation
def rename_large_keys(run: Round) -> None:
    for key in ("large:list", "large:stream", "blob:0"):
        other = f"renamed:{run.random.randrange(1000)}"
        assert run.primary.ask("RENAME", key, other) == "OK"
        assert run.primary.ask("RENAME", other, key) == "OK"


@operation
def inspect(run: Round) -> None:
    for command in ("status", "clients", "slots", "latency", "big"):
        ctl(run.primary, command, "--json")
    run.primary.insist("MEMORY", "DOCTOR")


@operation
def pause_clients(run: Round) -> None:
    run.primary.insist("CLIENT", "PAUSE", 100, run.random.choice(["WRITE", "ALL"]))


@replacement
def restart_workers(run: Round) -> None:
    with run.crowd.outage():
        ctl(run.primary, "restart", "workers")


@replacement
def restart_shards(run: Round) -> None:
    with run.crowd.outage():
        ctl(run.primary, "restart", "shards")


@replacement
def resize_workers(run: Round) -> None:
    count = len(run.primary.pids_of("worker"))
    with run.crowd.outage():
        for wanted in (count + 2, count + 1):
            run.primary.configure("io-workers", wanted)
            until(
                "the workers are resized", lambda n=wanted: len(run.primary.pids_of("worker")) == n
            )


@replacement
def add_key_group(run: Round) -> None:
    with run.crowd.outage():
        ctl(run.primary, "key-groups", "add", "session:", 2)


@replacement
def upgrade(run: Round) -> None:
    with run.crowd.outage():
        ctl(run.primary, "upgrade")


@replacement
def restart(run: Round) -> None:
    with run.crowd.outage():
        run.primary.restart()
