"""Keeps slot moves and new shards from using the disk space that persistence needs.

Moved keys are appended to the target's AOF, and stay in the source's until a rewrite. So a move
must leave room for that rewrite. On a full disk, the server refuses writes and cannot recover.
"""

from __future__ import annotations

import asyncio
import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from actors.system.disk_queue import DATA_DISK
from router.config import Config
from router.control.durability.aof.location import AofLocation
from router.control.durability.snapshots.copy_keeper import SPARE_BYTES_MAX
from router.control.supervisor.supervisor import Supervisor
from router.control.topology.retry import Refused
from router.control.topology.slot_migration.move_job import Job

SHARD_DISK_BYTES: Final = 8 << 20
"""The disk space that each shard preallocates for its AOF."""
RESERVE_BYTES: Final = 2 * SHARD_DISK_BYTES
CHECK_SECONDS: Final = 0.05

NO_ROOM_FOR_AOF: Final = (
    "there is not enough free disk space to move slots and still rewrite the AOF; free some, or "
    "run BGREWRITEAOF"
)
NO_ROOM_FOR_SNAPSHOTS: Final = (
    "there is not enough free disk space for the snapshots of several shards; free some, or set "
    "rdb-merged-copy no"
)


@dataclass(eq=False, repr=False)
class DiskSpace:
    _config: Config
    _supervisor: Supervisor
    _place: AofLocation
    _used: int = 0  # the dataset's memory before the batch, without its copies

    async def shortage(self, added: int) -> str | None:
        """Return why a whole resize that adds `added` shards may not fit on the disk, or None."""
        used = self._supervisor.plan.page.total("used_memory")
        # Moved keys are appended to their new shard's AOF, and a sharded snapshot is stored twice.
        needed = 2 * used + added * SHARD_DISK_BYTES if self._config["appendonly"] else 0
        needed += 2 * used if added and self._config["save"] else 0
        if not needed:
            return None
        try:
            usage = await DATA_DISK.run(shutil.disk_usage, self._place.base)
        except OSError:
            return "the data directory is unavailable"
        return "there is not enough free disk space" if usage.free < needed else None

    async def require(self, size: int) -> None:
        """Raise Refused unless the AOF may grow by `size` bytes."""
        self._used = self._supervisor.plan.page.total("used_memory")
        if not await self._fits(size):
            raise Refused(NO_ROOM_FOR_AOF)

    async def require_shard(self) -> None:
        """Raise Refused unless there is room for the files of one more shard."""
        await self.require(SHARD_DISK_BYTES)
        config = self._config
        if len(self._supervisor.shards) == 1 and config["save"] and config["rdb-merged-copy"]:
            dump = Path(config["dir"], config["dbfilename"])
            if not await DATA_DISK.run(_fits_sharded, dump):
                raise Refused(NO_ROOM_FOR_SNAPSHOTS)

    async def watch(self, job: Job) -> None:
        """Tell `job` to abort its copy whenever half of the reserve is gone. Runs forever.

        Compressed lists and keys that are copied repeatedly take more space than was measured.
        """
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            job.is_short_of_disk = not await self._fits(-RESERVE_BYTES // 2)

    async def _fits(self, size: int) -> bool:
        if not self._config["appendonly"]:
            return True
        try:
            usage = await DATA_DISK.run(shutil.disk_usage, self._place.base)
        except OSError:  # writing the slot map reports this
            return True
        return usage.free >= self._used + size + RESERVE_BYTES


def _fits_sharded(dump: Path) -> bool:
    """Whether the shards' files and their next version fit beside the snapshot `dump`."""
    try:
        size = dump.stat().st_size
        return shutil.disk_usage(dump.parent).free >= 2 * size + min(size, SPARE_BYTES_MAX)
    except OSError:  # without the file, no merged copy is made unless it fits
        return True
