"""shardctl migrate from real clusters, under writes, failovers and resharding."""

from __future__ import annotations

import json
import shutil
import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count

import pytest

from protocol.client.requests import encode
from shardctl.common.key_slots import key_slot
from shardctl.migrate import live as migrate_live
from shardctl.migrate.feed import Stream
from shardctl.migrate.relay import Relay
from shardctl.migrate.servers import MigrationError, SourceChanged
from tests.support.datasets import LIBRARY, ask, contents
from tests.support.durable import started
from tests.support.migrations import AT_ONCE, PATIENCE_SECONDS, migrate, run
from tests.support.patience import until
from tests.support.servers import Configuration, Oracle, Shardis, free_ports

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

RANGES = ((0, 5460), (5461, 10922), (10923, 16383))
TAGS = ("b", "c", "a")  # one hash tag for each of RANGES


class Cluster:
    """Three primaries, and a replica of the first."""

    def __init__(self, release: str) -> None:
        options = (*AT_ONCE, "--cluster-enabled", "yes", "--cluster-node-timeout", "60000")
        self.nodes = [Oracle(*options, release=release) for _ in range(4)]
        *self.primaries, self.replica = self.nodes

    def start(self) -> None:
        for epoch, node in enumerate(self.nodes, 1):
            node.port = free_ports(1)
            node.start()
            run(node, f"CLUSTER SET-CONFIG-EPOCH {epoch}")
        for node, (first, last) in zip(self.primaries, RANGES, strict=True):
            run(node, f"CLUSTER ADDSLOTSRANGE {first} {last}")
        for index, node in enumerate(self.nodes):
            for other in self.nodes[:index]:
                run(node, f"CLUSTER MEET 127.0.0.1 {other.port}")
        self.wait(lambda view: view.count(b" connected") == 4 and b"handshake" not in view)
        run(self.replica, f"CLUSTER REPLICATE {self.id(self.primaries[0])}")
        for node in self.nodes:
            until(lambda n=node: b"state:ok" in run(n, "CLUSTER INFO"), PATIENCE_SECONDS)
        until(lambda: "link_status:up" in self.replica.info("replication"), PATIENCE_SECONDS)

    def id(self, node: Oracle) -> str:
        return run(node, "CLUSTER MYID").decode()

    def wait(self, condition: Callable[[bytes], bool]) -> None:
        for node in self.nodes:
            until(lambda n=node: condition(run(n, "CLUSTER NODES")), PATIENCE_SECONDS)

    def open_slot(self, key: str) -> int:
        slot, (giver, taker, _) = key_slot(key.encode()), self.primaries
        run(taker, f"CLUSTER SETSLOT {slot} IMPORTING {self.id(giver)}")
        run(giver, f"CLUSTER SETSLOT {slot} MIGRATING {self.id(taker)}")
        return slot


@pytest.fixture(scope="module")
def running() -> Iterator[Shardis]:
    server = Shardis(Configuration(shards=3, extra=("--appendonly", "yes")))
    server.start()
    yield server
    server.stop()


@pytest.fixture
def target(running: Shardis) -> Iterator[Shardis]:
    yield running
    for line in ("REPLICAOF NO ONE", "FLUSHALL", "FUNCTION FLUSH"):
        run(running, line)


@pytest.fixture
def release() -> str:
    return "redis72"


@pytest.fixture
def cluster(release: str) -> Iterator[Cluster]:
    made = Cluster(release)
    try:
        made.start()
        for node, tag in zip(made.primaries, TAGS, strict=True):
            run(node, "MSET " + " ".join(f"{{{tag}}}:old:{n} {n}" for n in range(300)))
        yield made
    finally:
        for node in made.nodes:
            node.kill()


@contextmanager
def writing(cluster: Cluster, target: Shardis) -> Iterator[None]:
    """Write to each primary of `cluster` while the `with` block migrates it to `target`.

    On exit, assert that `target` has exactly the writes that were acknowledged.
    """
    failed = threading.Event()

    def write(node: Oracle, tag: str) -> int:
        with node.client(2 * PATIENCE_SECONDS) as client:
            for done in count():
                replies = client.pipeline(
                    [("MULTI",), ("RPUSH", f"{{{tag}}}:log", done), ("INCR", tag), ("EXEC",)]
                )
                if not replies[-1].startswith(b"*2") or failed.wait(0.001):
                    # The migration ends by making the primaries refuse writes.
                    assert b"NOREPLICAS" in b"".join(replies)
                    return done

    with ThreadPoolExecutor() as pool:
        pairs = list(zip(cluster.primaries, TAGS, strict=True))
        writers = {tag: pool.submit(write, node, tag) for node, tag in pairs}
        try:
            until(lambda: all(int(run(n, f"EXISTS {t}")) for n, t in pairs), PATIENCE_SECONDS)
            yield
            for tag, writer in writers.items():
                done = writer.result(PATIENCE_SECONDS)
                assert int(run(target, f"GET {tag}")) == done
                assert run(target, f"LRANGE {{{tag}}}:log 0 -1") == [b"%d" % n for n in range(done)]
        finally:
            failed.set()


def once_synced(monkeypatch: pytest.MonkeyPatch, event: Callable[[], None], times: int = 1) -> None:
    """Patch live migration to call `event` after each of its first `times` syncs.

    A sync ends when the target has become a replica of the source, and has nearly caught up.
    """
    real, left = migrate_live.sync, iter(range(times))

    def sync(*arguments):
        real(*arguments)
        if next(left, None) is not None:
            event()

    monkeypatch.setattr(migrate_live, "sync", sync)


@pytest.mark.parametrize(
    "release",
    ["redis72", *(pytest.param(n, marks=pytest.mark.distributed) for n in ("redis8", "valkey9"))],
)
def test_a_cluster_under_writes_becomes_one_server_without_a_lost_write(
    cluster: Cluster, target: Shardis, release: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def load_functions(number: int) -> None:
        for node in cluster.primaries:
            with node.client() as client:
                ask(client, "FUNCTION", "LOAD", "REPLACE", LIBRARY % number)

    load_functions(1)
    once_synced(monkeypatch, lambda: load_functions(2))
    with writing(cluster, target):
        report = json.loads(migrate(cluster.replica, target, "--yes", "--json"))
    assert (report["stage"], report["keys"], len(report["primaries"])) == ("done", 906, 3)
    assert "resyncs" not in report
    assert run(cluster.replica, "CONFIG GET min-replicas-to-write")[1] == b"1000000"
    assert run(target, "CONFIG GET masteruser")[1] == b""
    run(target, "DEBUG LOADAOF")
    assert (int(run(target, "DBSIZE")), int(run(target, "FCALL one 0"))) == (906, 2)
    saves = target.info("persistence").split("rdb_saves:")[1].split()[0]
    run(target, "BGSAVE SCHEDULE")
    until(lambda: f"rdb_saves:{saves}\r" not in target.info("persistence"), PATIENCE_SECONDS)
    until(lambda: "rdb_bgsave_in_progress:0" in target.info("persistence"), PATIENCE_SECONDS)
    restored = Oracle(release=release)
    shutil.copy(target.directory / "dump.rdb", restored.directory)
    with started(restored):
        assert contents(restored) == contents(target)
        assert (int(run(restored, "DBSIZE")), int(run(restored, "FCALL one 0"))) == (906, 2)


@pytest.mark.distributed
def test_a_failover_a_resharding_and_a_flush_are_survived(
    cluster: Cluster, target: Shardis, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second, third = cluster.primaries

    def reshard() -> None:
        slot, keys = cluster.open_slot("b"), " ".join(f"{{b}}:old:{n}" for n in range(300))
        with first.client() as client:
            ask(client, "MIGRATE", "127.0.0.1", second.port, "", 0, 60000, "KEYS", *keys.split())
        for node in (second, first, third):
            run(node, f"CLUSTER SETSLOT {slot} NODE {cluster.id(second)}")
        run(second, "SET b moved")

    def fail_over() -> None:
        cluster.wait(lambda view: b"slave" in view)
        run(cluster.replica, "CLUSTER FAILOVER")
        until(lambda: run(cluster.replica, "ROLE")[0] == b"master", PATIENCE_SECONDS)
        run(cluster.replica, "SET f promoted")

    events = iter([reshard, fail_over, lambda: run(third, "FLUSHALL")])
    monkeypatch.setattr(migrate_live, "SYNCS_MAX", 4)
    once_synced(monkeypatch, lambda: next(events)(), times=3)
    report = json.loads(migrate(second, target, "--yes", "--json"))
    assert (report["resyncs"], report["keys"]) == (3, 602)
    assert run(target, "MGET b f {b}:old:7 {a}:old:7") == [b"moved", b"promoted", b"7", None]


@pytest.mark.distributed
def test_what_cannot_be_survived_stops_it_and_leaves_the_source_writable(
    cluster: Cluster, target: Shardis, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second, third = cluster.primaries
    slot = cluster.open_slot("b")
    assert f"slot {slot} is open" in migrate(third, target, "--yes", code=1)
    for node in (first, second):
        run(node, f"CLUSTER SETSLOT {slot} STABLE")

    with monkeypatch.context() as patch:
        once_synced(patch, lambda: run(third, "FLUSHALL"), times=3)
        assert "was flushed. Giving up" in migrate(first, target, "--yes", code=1)

    def fail(*_: object) -> int:
        raise MigrationError("The link broke.")

    with monkeypatch.context() as patch:
        patch.setattr(Relay, "finish", fail)
        assert "link broke" in migrate(first, target, "--yes", code=1)
    for node in cluster.nodes:
        assert run(node, "CONFIG GET min-replicas-to-write")[1] == b"0"
    assert run(target, "ROLE")[0] == b"slave"

    assert "are equal" in migrate(first, target, "--yes")  # without --force
    assert run(target, "CONFIG GET masteruser")[1] == b""
    assert "not empty" in migrate(first, target, "--mode=scan", code=1)
    run(target, "SET stray 1")
    assert "All 600 keys" in migrate(first, target, "--mode=scan", "--force", "--yes")


def test_the_relay_serves_only_the_target(target: Shardis, monkeypatch: pytest.MonkeyPatch) -> None:
    real = migrate_live.sync

    def sync(relay: Relay, *arguments):
        for words in ([b"PSYNC", b"?", b"-1"], [b"AUTH", b"wrong"]):
            with socket.create_connection((relay.address.host, relay.address.port)) as stranger:
                stranger.sendall(encode(words))
                assert stranger.makefile("rb").read().startswith(b"-NOAUTH")
        return real(relay, *arguments)

    monkeypatch.setattr(migrate_live, "sync", sync)
    source = Oracle("--repl-diskless-sync", "no").start()
    try:
        run(source, "SET a 1")
        assert "Done." in migrate(source, target, "--yes", "--relay-host=127.0.0.1")
    finally:
        source.kill()


def test_the_targets_own_settings_survive_a_resync(
    target: Shardis, monkeypatch: pytest.MonkeyPatch
) -> None:
    def break_link() -> None:
        raise SourceChanged("The link broke.")

    once_synced(monkeypatch, break_link)
    run(target, "CONFIG SET masterauth mine")
    with started(Oracle(*AT_ONCE)) as source:
        assert "Syncing again" in migrate(source, target, "--yes", "--relay-host=127.0.0.1")
    assert run(target, "CONFIG GET masterauth")[1] == b"mine"
    with target.client() as client:
        client.call("CONFIG", "SET", "masterauth", "")


def test_batches_hold_whole_transactions_and_select_their_database() -> None:
    def commands(text: str) -> bytes:
        return b"".join(encode(line.encode().split()) for line in text.split(", "))

    data = commands("SELECT 3, PING, MULTI, SET a 1, SELECT 4, SET b 2, EXEC, DEL c")
    stream = Stream("node", 100, is_cluster=True)
    batches = [stream.feed(data[at : at + 1]) for at in range(len(data))]
    assert [batch for batch in batches if batch][1:] == [
        commands("SELECT 3, MULTI, SET a 1, SELECT 4, SET b 2, EXEC"),
        commands("SELECT 4, DEL c"),
    ]
    assert stream.offset == 100 + len(data)
    for line in ("restore-asking a 0 x", "CLUSTER SYNCSLOTS x", "TRIMSLOTS RANGES 1 0 0"):
        with pytest.raises(SourceChanged, match="resharded"):
            stream.feed(commands(line))
