"""A full primary at the advised maxmemory stays within its limit, whatever its copies do.

It also keeps them and refuses nothing, as long as it has a disk. Memory is the summed PSS.
"""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from random import Random

import pytest

from actors.system.footprint import advised_for
from tests.support.faulty_disk import FaultyDisk
from tests.support.memory_peak import MemoryPeak
from tests.support.patience import until
from tests.support.processes import stopped
from tests.support.replicas import (
    OK,
    PROMPT,
    ManualReplica,
    await_info,
    await_sync,
    call,
    follow,
    full_syncs,
    info,
    pid_of,
    running,
)
from tests.support.resp_client import encode
from tests.support.servers import Configuration, Oracle, Server, Shardis
from tests.support.slow_link import SlowLink
from tests.support.soak import scaled

MB = 1 << 20
LIMIT = scaled(373, 512) * MB
NOISE = Random(1).randbytes(1 << 16)
BATCH = 100
KEPT_SHARE_MIN = 0.6
SPIN = "local stop = os.clock() + ARGV[1] while os.clock() < stop do end"

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]


class Primary:
    """A cache that is full of values of 1 to 10 kB."""

    def __init__(self, server: Shardis, memory: MemoryPeak, maxmemory: int) -> None:
        self.server, self.memory, self.maxmemory = server, memory, maxmemory
        self.refused = 0
        self._keys = maxmemory // 5000
        self._rng = Random(2)

    def run(self, commands: Sequence[Sequence[bytes | str | int]]) -> None:
        with self.server.client(60) as client:
            errors = [reply for reply in client.pipeline(commands) if reply.startswith(b"-")]
        assert all(error.startswith(b"-OOM") for error in errors), errors[0]
        self.refused += len(errors)

    def sets(self, keys: Sequence[str | int]) -> list[tuple[str, str | int, bytes]]:
        return [("SET", key, NOISE[: self._rng.randrange(1000, 10_000)]) for key in keys]

    def fill(self) -> None:
        for first in range(0, self._keys, BATCH):
            self.run(self.sets(range(first, first + BATCH)))

    def write(
        self,
        size: float,
        rate: float = 80 * MB,
        *,
        tag: str = "",
        done: Callable[[], bool] = lambda: False,
    ) -> None:
        """Overwrite random keys with `size` bytes in all, at `rate` bytes a second."""
        started, sent = time.monotonic(), 0
        while sent < size and not done():
            commands = self.sets([f"{tag}{self._rng.randrange(self._keys)}" for _ in range(BATCH)])
            self.run(commands)
            sent += sum(len(command[2]) for command in commands)
            time.sleep(max(started + sent / rate - time.monotonic(), 0))

    @property
    def free(self) -> int:
        return LIMIT - self.memory.current_bytes()

    def await_return(self, free: int) -> None:
        until(lambda: self.free > free - 24 * MB, 20, lambda: f"{(free - self.free) >> 20} MB stay")


@contextlib.contextmanager
def full_primary(
    *options: str,
    shards: int = 1,
    disk: FaultyDisk | None = None,
    may_refuse: bool = False,
    is_filled: bool = True,
) -> Iterator[Primary]:
    settings = {"maxmemory-policy": "allkeys-lru", "repl-backlog-size": 2 * MB}
    maxmemory = advised_for(LIMIT, {**settings, "io-workers": 1, "shards": shards})
    limits = "--memory-limit", str(LIMIT), "--maxmemory", str(maxmemory)
    extra = (*PROMPT, *limits, "--maxmemory-policy", "allkeys-lru", *options)
    server = Shardis(Configuration(shards, 1, extra))
    try:
        (disk.attach(server) if disk else server).start()
        with MemoryPeak(server.pid) as memory:
            primary = Primary(server, memory, maxmemory)
            try:
                if is_filled:
                    primary.fill()
                yield primary
                kept = int(info(server, "memory")["used_memory"]) / maxmemory
                print(f"kept {kept:.0%} of maxmemory")
                assert kept > KEPT_SHARE_MIN
            finally:
                print(server.log(40))
                print(f"peak {memory.peak_bytes() >> 20} MB, {primary.refused} writes refused")
            assert memory.peak_bytes() < LIMIT
            assert may_refuse or not primary.refused
    finally:
        server.kill()


@contextlib.contextmanager
def linked(primary: Server, replica: Server, rate: float = math.inf) -> Iterator[SlowLink]:
    with SlowLink(primary, rate) as link:
        assert call(replica, "REPLICAOF", "127.0.0.1", link.port) == OK
        yield link


@contextlib.contextmanager
def redis_replica() -> Iterator[Server]:
    server = Oracle()
    try:
        yield server.start()
    finally:
        server.kill()


def is_up(replica: Server) -> bool:
    return info(replica)["master_link_status"] == "up"


def assert_never_dropped(primary: Server, *replicas: Server) -> None:
    assert call(primary, "CONFIG", "SET", "maxmemory", 0) == OK  # no eviction between the digests
    for replica in replicas:
        await_sync(primary, replica)
    stats = info(primary, "stats")
    assert (int(stats["sync_full"]), int(stats["sync_partial_ok"])) == (len(replicas), 0)


def await_buffers_gone(primary: Server) -> None:
    descriptors = Path(f"/proc/{pid_of(primary, 'replicator')}/fd")

    def has_no_files() -> bool:
        return not any(
            one.readlink().is_relative_to(primary.directory) and "deleted" in str(one.readlink())
            for one in descriptors.iterdir()
        )

    until(has_no_files, ignoring=(FileNotFoundError,))


def test_the_memory_of_a_lag_is_there_for_large_transactions_afterwards():
    with (
        full_primary() as primary,
        running(shards=1) as replica,
        linked(primary.server, replica) as link,
    ):
        await_sync(primary.server, replica)
        free = primary.free
        with link.frozen():
            primary.write(min(120 * MB, 0.8 * free))
        await_sync(primary.server, replica)
        primary.await_return(free)
        for _ in range(4):
            primary.run([("MULTI",), *primary.sets(range(free // 40_000)), ("EXEC",)])
        assert_never_dropped(primary.server, replica)


@pytest.mark.parametrize("kind", [lambda: running(shards=1), redis_replica], ids=["ours", "redis"])
def test_a_replica_may_lag_by_more_than_is_free(kind):
    with full_primary() as primary, kind() as replica, linked(primary.server, replica) as link:
        await_sync(primary.server, replica)
        with link.frozen():
            primary.write(primary.free + 20 * MB)
        assert "moving replica output to" in primary.server.log()
        assert int(info(primary.server, "memory")["mem_clients_slaves"]) < LIMIT - primary.maxmemory
        assert_never_dropped(primary.server, replica)
        await_buffers_gone(primary.server)


@pytest.mark.parametrize("reaches_limit", [False, True])
def test_the_memory_of_a_dropped_replica_returns(reaches_limit):
    with full_primary() as primary, ManualReplica(primary.server, "capa", "eof") as frozen:
        frozen.limit_receive_buffer()
        assert frozen.psync() == "+FULLRESYNC"
        frozen.read_diskless_rdb()
        frozen.ack()
        free = primary.free
        primary.write(270 * MB if reaches_limit else 0.7 * free, 150 * MB)
        assert call(primary.server, "CLIENT", "KILL", "TYPE", "replica") == b":%d\r\n" % (
            not reaches_limit
        )
        await_info(primary.server, connected_slaves=0)
        primary.await_return(free)
        await_buffers_gone(primary.server)


@pytest.mark.parametrize("diskless", ["yes", "no"])
def test_a_first_sync_over_a_slow_link_succeeds_beside_writes(diskless):
    with full_primary("--repl-diskless-sync", diskless) as primary, running(shards=1) as replica:
        seconds = scaled(4, 11)
        with linked(primary.server, replica, primary.maxmemory / seconds) as link:
            rate = scaled(25, 10) * MB
            primary.write(200 * MB, rate, done=lambda: is_up(replica))
            assert full_syncs(primary.server) == 1
            link.rate = math.inf
            assert_never_dropped(primary.server, replica)


@pytest.mark.parametrize("has_disk", [True, False])
def test_a_frozen_replica_does_not_hold_up_a_shared_sync(has_disk, tmp_path):
    together = "--repl-diskless-sync-delay", "60", "--repl-diskless-sync-max-replicas", "2"
    disk = FaultyDisk(tmp_path)
    with (
        full_primary(*together, disk=disk) as primary,
        running(shards=1) as healthy,
        running(shards=1) as frozen,
        linked(primary.server, frozen) as link,
    ):
        await_info(primary.server, connected_slaves=1)
        with link.frozen(), disk.slow(0 if has_disk else 60):
            follow(healthy, primary.server)
        if has_disk:
            assert_never_dropped(primary.server, healthy, frozen)
        else:
            assert "little memory is left" in primary.server.log()
            assert "lost" not in healthy.log()


@pytest.mark.parametrize("has_disk", [True, False])
def test_a_frozen_sync_survives_the_replacement_of_large_values(has_disk, tmp_path):
    disk = FaultyDisk(tmp_path)
    with (
        full_primary(disk=disk, is_filled=False, may_refuse=not has_disk) as primary,
        running(shards=1) as replica,
    ):
        members = [word for n in range(5000) for word in (n, NOISE[n * 10 : n * 10 + 150])]
        primary.run([("ZADD", "source", *members)])
        count = int(0.95 * primary.maxmemory) // int(
            call(primary.server, "MEMORY", "USAGE", "source")[1:]
        )
        for key in range(count):
            primary.run([("ZUNIONSTORE", key, 1, "source")])
        with linked(primary.server, replica, 5 * MB) as link:
            until(lambda: link.passed_bytes > MB)
            with link.frozen(), disk.slow(0 if has_disk else 60):
                link.rate = math.inf
                for key in range(count):
                    primary.run([("ZUNIONSTORE", key, 1, "source", "WEIGHTS", 2)])
                until(lambda: call(primary.server, "SET", "key", 1) == OK, 20)
            if has_disk:
                assert_never_dropped(primary.server, replica)


def test_writes_do_not_pile_up_behind_a_slow_script():
    with (
        full_primary("--busy-reply-threshold", "60000", shards=2) as primary,
        running(shards=1) as replica,
        primary.server.client(60) as client,
    ):
        follow(replica, primary.server)
        client.send(encode("EVAL", SPIN, 1, "{b}", scaled(2, 5)))  # {a} is on the other shard
        time.sleep(0.1)
        with primary.server.client(60) as other:
            other.send(encode("GET", "{b}"))  # a round that the busy shard cannot admit
            primary.write(scaled(150, 200) * MB, 40 * MB, tag="{a}")
            assert other.read_reply() == b"$-1\r\n"
        assert_never_dropped(primary.server, replica)


def test_a_hung_disk_costs_only_the_replica_that_needs_it(tmp_path):
    disk, synchronous = FaultyDisk(tmp_path), ("--min-sync-replicas", "1")
    with (
        full_primary(disk=disk, may_refuse=True) as primary,
        running(*synchronous, shards=1) as healthy,
        ManualReplica(primary.server, "capa", "eof") as frozen,
    ):
        follow(healthy, primary.server)
        assert call(primary.server, "CONFIG", "SET", "min-sync-replicas", 1) == OK
        until(lambda: call(primary.server, "SET", "key", 1) == OK)
        assert frozen.psync() == "+FULLRESYNC"
        frozen.read_diskless_rdb()
        frozen.ack()
        with disk.hung():
            primary.write(primary.free + 20 * MB, 40 * MB)
            await_info(primary.server, connected_slaves=1)
            await_sync(primary.server, healthy)
        assert "little memory is left" in primary.server.log()
        assert full_syncs(primary.server) == 2


def test_a_replica_spills_for_its_own_replica():
    with running(shards=1) as source, full_primary() as middle, running(shards=1) as last:
        follow(middle.server, source)
        writer = Primary(source, middle.memory, int(0.85 * middle.maxmemory))
        writer.fill()
        with linked(middle.server, last) as link:
            await_sync(source, middle.server)
            await_sync(middle.server, last)
            with link.frozen():
                writer.write(min(middle.free + 20 * MB, 240 * MB), 50 * MB)
                await_sync(source, middle.server)
            assert "moving replica output to" in middle.server.log()
            assert_never_dropped(middle.server, last)


def test_writes_for_a_stopped_replicator_are_given_up():
    """The copy is a backup, because a replica would make the writes pause instead."""
    with (
        full_primary(
            "--health-grace-period", "600", "--worker-stuck-timeout", "600", may_refuse=True
        ) as primary,
        running(shards=1) as replica,
        ManualReplica(primary.server, "backup", 1).sync() as backup,
    ):
        with stopped(pid_of(primary.server, "replicator")):
            primary.write(primary.free + 20 * MB, 40 * MB)
            is_given_up = lambda: "wait for the replicator" in primary.server.log()  # noqa: E731
            primary.write(150 * MB, 5 * MB, done=is_given_up)
            assert is_given_up()
        until(lambda: call(primary.server, "SET", "key", 1) == OK, 20)
        backup.await_close()
        follow(replica, primary.server)
        await_info(primary.server, "stats", sync_full=2)
        await_sync(primary.server, replica)
