"""A test helper that writes and recovers several shards' AOFs with real code, but no server."""

from __future__ import annotations

from pathlib import Path

from actors.ipc.aof_board import AofBoard
from persistence.aof.annotations import Generation
from persistence.aof.log import Log
from persistence.aof.manifest import Manifest
from persistence.aof.recovery import recover
from persistence.aof.scanned import ScannedLog
from persistence.files.disk import Disk, open_for_append
from shards.durability.log_history import LogHistory
from shards.durability.log_recovery import Recovered
from shards.execution.batch.replay import Replay, run_part
from tests.support.resp_client import encode, parse
from tests.support.shard import Shard

NOW_MS = 1_700_000_000_000


class AofFiles:
    """The AOFs of `count` shards. Each test write is an `RPUSH ids <id>` on one shard."""

    def __init__(self, root: Path, count: int) -> None:
        self.root, self.count = root, count
        manifest = Manifest("aof")
        name = manifest.add_increment().name
        self.logs = [(root / f"shard-{at}", manifest) for at in range(count)]
        self.paths = [directory / name for directory, _ in self.logs]
        for path in self.paths:
            path.parent.mkdir(parents=True)
            path.touch()
        self.writers: list[Log] = []

    def start(self) -> list[list[int]]:
        """Simulate a restart: recover and load the AOFs, and open them for writing.

        Return the IDs of the writes that survived on each shard (see `execute`).
        """
        self.kill()
        plan = recover(self.root, self.logs, None)
        number = max(log.generation.number for log in plan.logs)
        generation = Generation.after(number, plan.positions, is_start=True)
        self.board, self.disk = AofBoard(), Disk()
        self.synced = [path.stat().st_size for path in self.paths]
        self.shards = [Shard() for _ in self.paths]
        self.histories = []
        for at, position in enumerate(plan.positions):
            self.board.resume(at, position.sequence)
        for at, (shard, path) in enumerate(zip(self.shards, self.paths, strict=True)):
            Replay(shard.executor.runner, path.read_bytes()).step(0)
            scanned = ScannedLog(*self.logs[at], self.count)
            unpaid = [scanned.read_debt(note) for note in scanned.unpaid(scanned.end)]
            writer = Log(shard.keyspace, self.disk)
            writer.on_synced = lambda: None
            writer.switch(open_for_append(path), self.synced[at])
            writer.attach()
            history = LogHistory(writer, self.board, at)
            history.begin(generation)
            history.redo(shard.executor.runner, Recovered(unpaid=unpaid))
            writer.flush()
            self.writers.append(writer)
            self.histories.append(history)
        lists = (parse(shard.call("LRANGE", "ids", 0, -1)).value for shard in self.shards)
        return [[int(item.value) for item in items] for items in lists]

    def execute(self, shard: int, id: int, participants: int = 0) -> None:
        """Run `RPUSH ids <id>` on a shard. Its AOF entry is buffered, but not written to the file.

        If `participants` is not 0, the write belongs to transaction `id`, which spans that many
        shards.
        """
        number = id << 12 | participants if participants else 0
        run_part(self.shards[shard].executor.runner, encode("RPUSH", "ids", id), number, 0, NOW_MS)

    def write(self, shard: int, id: int, participants: int = 0) -> None:
        self.execute(shard, id, participants)
        self.writers[shard].flush()

    def sync(self, shard: int) -> None:
        assert self.writers[shard].sync_now()
        self.synced[shard] = self.paths[shard].stat().st_size

    def contents(self) -> list[bytes]:
        return [path.read_bytes() for path in self.paths]

    def kill(self) -> None:
        """Simulate a crash: close the AOFs and lose the entries that are still buffered."""
        if self.writers:
            self.replace(self.contents())

    def replace(self, contents: list[bytes]) -> None:
        if self.writers:
            for writer in self.writers:
                writer.close()
            self.disk.close()
            self.writers = []
        for path, content in zip(self.paths, contents, strict=True):
            path.write_bytes(content)
