"""The replication stream and full sync over real sockets and ring buffers, in one process."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

from actors.ipc.health import Health
from actors.ipc.messages import ToChild
from actors.ipc.rounds import Rounds
from persistence.files.rdb_header import HEAD_BYTES, read_position
from replication.stream import collector
from replication.stream.endpoint import record_from_boot, stream_path
from replication.stream.recording import RING_BYTES, Recording
from replication.stream.snapshot import Rdb, SyncError
from replication.stream.source import Stream
from shards.durability import saving
from shards.execution.batch.replay import Replay, run_part
from tests.support.resp_client import encode
from tests.support.shard import START_MS, TABLE, Shard, Word
from tests.support.snapshots import digest, load

REPLID = "0f3a9c1b7e5d2468ace013579bdf86420eca97b5"
SELECT = encode("SELECT", 0)
SETTINGS = {
    "databases": 16,
    "rdbcompression": True,
    "rdbchecksum": True,
    "maxmemory-policy": "noeviction",
    "rdb-key-save-delay": 0,
}


class Member(Shard):
    def __init__(self, directory: str, rounds: Rounds) -> None:
        super().__init__()
        self.executor.join(rounds, 0)
        loop = asyncio.get_running_loop()
        self.recording = Recording(directory, loop, self.keyspace, published=True)
        self.recording.loaded()
        self.saving = saving.Saving(
            self.keyspace,
            self.executor,
            SETTINGS,
            own_slots=lambda: None,
            kept_slots=lambda: None,
            on_released=lambda: None,
        )


class Rig:
    """A fake router with three shards. `whole` is a reference shard that gets every write."""

    def __init__(self, directory: str) -> None:
        self.directory = directory
        self.rounds = Rounds()
        self.shards = [Member(directory, self.rounds) for _ in range(3)]
        self.whole = Shard()
        self.emitted = bytearray()
        self.reasons: list[str] = []
        boot: Any = SimpleNamespace(directory=directory, epoch=1, rounds=self.rounds, topology=self)
        boot.health = Health()
        loop = asyncio.get_running_loop()
        self.stream = Stream(
            boot, TABLE, loop, self.emitted.extend, self.reasons.append, self.answer
        )

    async def answer(self, message: ToChild) -> Any:
        if message["op"] == "stream-switch":
            for shard in self.shards:
                (shard.recording.follow if message["on"] else shard.recording.stop)()
            return None
        self.write(0, "INCR", "in a ring at the cut")
        positions = [await self.stream.cut(message["path"]), None, None]
        sizes = [
            shard.saving.export(Path(message["path"]), position, message["only_functions"])
            for shard, position in zip(self.shards, positions, strict=True)
        ]
        return {"error": "", "directory": self.directory, "checked": True, "sizes": sizes}

    def write(self, number: int, name: str, key: str, *args: Word) -> None:
        for shard in (self.shards[number % 3], self.whole):
            shard.executor.take_position()
            reply = shard.call(name, f"{key}:{number}", *args, database=number // 3 % 2)
            assert not reply.startswith(b"-")

    def snapshot(
        self, *, diskless: bool = True, only_functions: bool = False
    ) -> AbstractAsyncContextManager[Rdb]:
        async def on_cut() -> tuple[str, int, int]:
            return REPLID, len(self.emitted), 0

        return self.stream.snapshot(diskless=diskless, only_functions=only_functions, on_cut=on_cut)


def with_rig(test: Callable[[Rig], Awaitable[None]]) -> Callable[[], None]:
    async def run() -> None:
        with tempfile.TemporaryDirectory() as directory:  # tmp_path is too long for a socket
            rig = Rig(directory)
            async with asyncio.timeout(120):
                try:
                    await test(rig)
                finally:
                    await rig.stream.stop()
                    for shard in rig.shards:
                        shard.recording.stop()
                        if shard.saving.task is not None:
                            await shard.saving.saved()

    return lambda: asyncio.run(run())


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110
        await asyncio.sleep(0.001)


@with_rig
async def test_a_write_wakes_a_sleeping_replicator(rig: Rig) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(collector, "IDLE_POLL_SECONDS", 1000)
        await rig.stream.start()
        for number in range(12):
            await asyncio.sleep(number / 2000)
            rig.write(number, "INCR", "a")
            await until(partial(rig.emitted.endswith, encode("INCR", f"a:{number}")))


@with_rig
async def test_a_record_larger_than_the_ring_keeps_its_place(rig: Rig) -> None:
    await rig.stream.start()
    value = b"x" * (3 * RING_BYTES)
    rig.write(0, "SET", "a", value)
    rig.write(1, "INCR", "b")
    await rig.stream.drain()
    assert rig.emitted == SELECT + encode("SET", "a:0", value) + encode("INCR", "b:1")


@with_rig
async def test_the_stream_survives_a_planned_restart_but_not_a_crash(rig: Rig) -> None:
    await rig.stream.start()
    rig.write(0, "INCR", "a")
    rig.shards[0].recording.finish()
    for key in ("b", "c"):
        rig.shards[0].recording.stop()
        rig.shards[0] = Member(rig.directory, rig.rounds)
        rig.write(0, "INCR", key)
        await rig.stream.drain()
    assert rig.emitted == SELECT + encode("INCR", "a:0") + encode("INCR", "b:0")
    assert rig.reasons == ["a shard exited unexpectedly"]
    assert not rig.stream.running
    await until(lambda: not any(shard.context.logs for shard in rig.shards))


@with_rig
async def test_a_part_that_never_comes_ends_the_stream(rig: Rig) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(collector, "BLOCKED_POLLS_MAX", 3)
        await rig.stream.start()
        run_part(rig.shards[0].executor.runner, encode("INCR", "a"), 1 << 12 | 2, 0, START_MS)
        await rig.stream.drain()
    assert not rig.emitted
    assert "did not commit" in rig.reasons[0]


@with_rig
async def test_the_stream_ends_if_a_new_shard_cannot_find_it(rig: Rig) -> None:
    await rig.stream.start()
    rig.stream.topology_changed(3)
    assert rig.stream.running
    stream_path(rig.directory).unlink()
    rig.stream.topology_changed(3)
    assert "deleted" in rig.reasons[0]


@with_rig
async def test_records_from_boot_stay_in_order_while_the_rings_arrive(rig: Rig) -> None:
    """Regression: the first ring was merged alone, so its writes overtook earlier bundles."""

    async def attach_one_by_one(message: ToChild) -> None:
        for shard in rig.shards:
            shard.recording.follow()
            rig.stream.collector.poll()

    record_from_boot(rig.directory)
    for number in (2, 1, 0):
        rig.shards[number].recording.follow()
        rig.write(number, "INCR", "key")
    with patch.object(rig.stream, "_ask", attach_one_by_one):
        await rig.stream.start()
    assert rig.emitted == SELECT + b"".join(encode("INCR", f"key:{n}") for n in (2, 1, 0))


@with_rig
async def test_records_from_boot_wait_for_the_start_and_a_stop_discards_records(rig: Rig) -> None:
    record_from_boot(rig.directory)
    rig.shards[0] = Member(rig.directory, rig.rounds)
    for key in ("early", "while stopped"):
        rig.write(0, "INCR", key)
        await rig.stream.start()
        rig.write(0, "INCR", "a")
        await rig.stream.drain()
        await rig.stream.stop()
    later = encode("INCR", "a:0")
    assert rig.emitted == SELECT + encode("INCR", "early:0") + later + SELECT + later


@with_rig
async def test_the_snapshot_and_the_stream_after_its_offset_give_the_dataset(rig: Rig) -> None:
    random = Random(1)
    for number in range(300):
        rig.write(number, "SET", "small", random.randbytes(2000))
    for number in range(12):
        rig.write(number, "RPUSH", "list", *(random.randbytes(3000) for _ in range(100)))
        rig.write(number, "SET", "string", random.randbytes(200_000))
    for diskless in (True, False):
        data = b""
        async with rig.snapshot(diskless=diskless) as rdb:
            async for chunk in rdb:
                data += chunk
                rig.write(random.randrange(300), "APPEND", "small", "x")
                rig.write(random.randrange(12), "RPOP", "list")
        assert rdb.size == (None if diskless else len(data))
        for shard in rig.shards:
            assert not (await shard.saving.saved())["error"]
        await rig.stream.drain()
        position = read_position(data[:HEAD_BYTES])
        assert position is not None
        replica = load(data)
        Replay(replica.executor.runner, bytes(rig.emitted[position[1] :])).step(0)
        assert digest(replica) == digest(rig.whole)


@with_rig
async def test_a_snapshot_of_functions_has_each_library_once_and_no_keys(rig: Rig) -> None:
    for shard in rig.shards:
        shard.saving.libraries = lambda: [b"a library"]
    async with rig.snapshot(only_functions=True) as rdb:
        data = b"".join([chunk async for chunk in rdb])
    assert data.count(b"a library") == 1
    assert load(data).keyspace.total_size == 0


@with_rig
async def test_a_reader_that_stalls_fails_its_sync_and_blocks_no_shard(rig: Rig) -> None:
    shard, value = rig.shards[1], Random(1).randbytes(30_000)
    keys = range(1400)  # more than a snapshot to a file would copy without blocking
    for key in keys:
        shard.call("SET", key, value)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(saving, "EXPORT_BACKLOG_BYTES", 1)
        async with rig.snapshot() as rdb:
            for key in keys:
                assert shard.call("DEL", key) == b":1\r\n"
            with pytest.raises(SyncError):
                _ = [chunk async for chunk in rdb]
    assert (await shard.saving.saved())["error"] == "No buffer space available"
    assert rig.stream.running
