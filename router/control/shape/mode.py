"""Tracks whether the shard count is automatic or fixed.

The mode is chosen at startup, and an operator can change it at run time.
"""

from __future__ import annotations

from pathlib import Path

from actors.system.disk_queue import DATA_DISK
from persistence.files.mode_file import Mode, ModeRecord, read_mode, remember_mode, use_mode
from router.common.log import logger
from router.config import Config
from router.config.sizing import AUTO, has_explicit_shards, resolve_sizing
from router.control.durability.aof.location import AofLocation
from router.control.topology.resizing.stored_count import stored_shards


class ShardMode:
    """Tracks how the shard count is chosen, and stores that mode in the data directory.

    The mode is auto (the server resizes itself), fixed (an operator set the count) or manual (an
    operator placed slots by hand).
    """

    def __init__(self, config: Config, place: AofLocation) -> None:
        self._config = config
        self._place = place
        # None if the count is configured, or comes from data that has no mode file.
        self.record: ModeRecord | None = None

    @property
    def current(self) -> Mode:
        return self.record.mode if self.record else Mode.FIXED

    def choose(self) -> None:
        """At startup, decide whether the shard count is automatic, and how many shards to run.

        The decision is based on the configuration and the data directory. The resulting shard and
        worker counts are set in the configuration. Raises OSError.
        """
        config = self._config
        stored = next(filter(None, map(read_mode, self._directories())), None)
        count = stored_shards(config, self._place, plain_is_one=stored is not None)
        self.record = self._first_record(stored, count)
        use_mode(self.record)
        # With a mode but no stored count, use one shard: its files are in Redis's format.
        resolve_sizing(config, count or int(bool(self.record)), auto=self.current is Mode.AUTO)
        if stored or (self.record and count):
            self._write()
        if config["appendonly"] and config["shards"] > 1:
            self._place.nest()

    def _first_record(self, stored: ModeRecord | None, count: int) -> ModeRecord | None:
        config = self._config
        is_asked_for = config.requested("shards") == AUTO
        if is_asked_for and config["cluster-enabled"]:
            logger.warning("Ignoring 'shards auto': in cluster mode the shard count is fixed")
        if has_explicit_shards(config) or config["cluster-enabled"]:
            return None
        if stored is None:
            return ModeRecord(Mode.AUTO) if is_asked_for or not count else None
        if is_asked_for and stored.mode is not Mode.AUTO and not stored.overrides:
            return ModeRecord(Mode.AUTO)
        return stored

    async def change(self, record: ModeRecord) -> None:
        """Switch to the shard count mode in `record` (auto, fixed or manual), and save `record`.

        If it cannot be written to disk, the error is logged and the new mode stays in effect.
        """
        self.record = record
        use_mode(record)
        await DATA_DISK.run(self._write)

    def _directories(self) -> list[Path]:
        return list(dict.fromkeys((Path(self._config["dir"]), self._place.path)))

    def _write(self) -> None:
        for directory in self._directories():
            try:
                remember_mode(directory)
            except OSError as error:  # the next slot move or sharded snapshot retries it
                logger.warning("Cannot store the shard mode in %s: %s", directory, error.strerror)
