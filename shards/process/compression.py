"""A shard's decisions and warnings about compressed strings (`compress-strings`)."""

from __future__ import annotations

import asyncio
import logging
import time
from typing import TYPE_CHECKING, Final

from actors.ipc.boot import Boot
from actors.ipc.pressure import PRESSURE, Level
from shards.execution.call.runner import Runner
from shards.memory.compression import load_library, stored_length, trim_buffers

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

DIRECTIVE: Final = "compress-strings"
WRITE_SHARE: Final = 1 / 16
"""Reads leave this share of maxmemory free, so that writes have room after them."""
EVICTED_SHARE: Final = 1 / 32
"""In a full cache, a string that is read in parts may displace this share of the shard's keys."""
LOAD_CHECK_SECONDS: Final = 0.005
WARNING_INTERVAL_SECONDS: Final = 600
SAMPLE_INTERVAL_SECONDS: Final = 10
SAMPLE_KEYS: Final = 64
SAMPLE_BYTES: Final = 1 << 20
NOTABLE_RATIO: Final = 1.25
MB: Final = 1 << 20

logger = logging.getLogger("shardis")


class Compression:
    """Decides whether a read may expand a string, and explains data that only fits compressed."""

    def __init__(self, boot: Boot, runner: Runner, values: ConfigValues) -> None:
        self._page, self._index = boot.page, boot.index
        self._keyspace, self._limit = runner.keyspace, runner.memory_limit
        self._values = values
        self._is_on = False
        self._sample_at = 0.0
        self._keyspace.limit_expansion(self.has_room)

    def apply(self) -> None:
        """Follow a change of the directive."""
        was_on, self._is_on = self._is_on, bool(self._values[DIRECTIVE])
        if self._is_on and not load_library():
            logger.warning(
                "%s has no effect: the zstandard package does not export the C functions of "
                "Zstandard, and libzstd.so.1 is not installed",
                DIRECTIVE,
            )
        if was_on and not self._is_on and self._index == 0 and self._page.compression_saving():
            logger.warning(
                "%s is off. Compressed strings stay so until they are written, but after a "
                "restart, or on a new replica, the data needs %d MB instead of %d MB",
                *(
                    DIRECTIVE,
                    self._page.total("plain_memory") // MB,
                    self._page.total("used_memory") // MB,
                ),
            )

    def has_room(self, size: int) -> bool:
        """Whether a read may use `size` more bytes, to keep a string decompressed."""
        evictable = self._limit.cached_bytes * EVICTED_SHARE if self._limit.maximum else 0
        may_evict = size <= evictable
        if size > PRESSURE.room_until(Level.HOLD_BACK if may_evict else Level.GIVE_BACK):
            return False
        maximum: int = self._values["maxmemory"]  # also on a replica, which may be promoted
        limit = maximum + evictable if may_evict else maximum * (1 - WRITE_SHARE)
        return not maximum or self._used_bytes() + size <= limit

    def cron(self) -> None:
        trim_buffers()
        self._page.set_compression_saving(self._index, self._keyspace.compression_saving)
        if self._keyspace.replica:
            self.explain_overflow()

    async def watch_load(self) -> None:
        """Explain a load that outgrows the memory, before the kernel may end it. Runs forever."""
        while True:
            self.explain_overflow()
            await asyncio.sleep(LOAD_CHECK_SECONDS)

    def _used_bytes(self) -> int:
        """The memory of all shards' data. The page's figure for this shard may be a batch old."""
        field = "limited_memory"
        others: int = self._page.total(field) - self._page.shard(self._index, field)
        return others + self._keyspace.used_memory

    def explain_overflow(self) -> None:
        """Warn if the data does not fit, and would be much smaller with the directive on."""
        if self._is_on or time.monotonic() < self._sample_at:
            return
        used, maximum = self._used_bytes(), self._values["maxmemory"]
        is_beyond = 0 < maximum < used * (1 - WRITE_SHARE)
        if not is_beyond and PRESSURE.room_until(Level.GIVE_BACK) > used * WRITE_SHARE:
            return
        sample = self._keyspace.sample_strings(SAMPLE_KEYS, SAMPLE_BYTES)
        plain, stored = sum(map(len, sample)), sum(map(stored_length, sample))
        if plain <= stored * NOTABLE_RATIO:
            self._sample_at = time.monotonic() + SAMPLE_INTERVAL_SECONDS * bool(sample)
            return
        self._sample_at = time.monotonic() + WARNING_INTERVAL_SECONDS
        logger.warning(
            "The data being loaded or replicated is outgrowing %s at %d MB, and %s is off. A "
            "sample of its strings compresses to 1/%.1f. If it comes from a server with '%s yes', "
            "it may fit only with that setting",
            "maxmemory" if is_beyond else "the available memory",
            *(used // MB, DIRECTIVE, plain / stored, DIRECTIVE),
        )
