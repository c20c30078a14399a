"""Keeps `maxmemory` at the advice while the container's limit and the server's shape change."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from actors.system.container import has_memory_limit, memory_bytes
from router.config import Config, names_in, set_failed
from router.config.auto_memory import (
    TooLittleMemory,
    automatic_maxmemory,
    is_automatic,
    log_automatic_maxmemory,
)
from router.config.change import Change
from router.config.sizing import asks_for_auto
from router.control.maintenance.scheduler import Operation, Scheduler
from router.control.supervisor.fanout import Fanout

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues, DirectiveName

CHECK_SECONDS: Final = 1.0
CAUSES: Final[frozenset[DirectiveName]] = frozenset({"maxmemory-auto", "maxmemory", "memory-limit"})
PROCESSES: Final[frozenset[DirectiveName]] = frozenset({"shards", "io-workers", "dashboard-port"})

logger = logging.getLogger("shardis")


class AutoMaxmemory:
    """`may_split()` tells whether `shards auto` is on, and `protected()` what cannot be evicted."""

    def __init__(
        self,
        config: Config,
        scheduler: Scheduler,
        fanout: Fanout,
        may_split: Callable[[], bool],
        protected: Callable[[], int] = int,
    ) -> None:
        self._config, self._scheduler, self._fanout = config, scheduler, fanout
        self._may_split, self._protected = may_split, protected
        self._limit = self._last_reading = memory_bytes()
        self._was_limited = has_memory_limit()
        self._last: int = config["maxmemory"]  # the last usable advice
        self._problem = ""

    def check(self, changes: ConfigValues) -> None:
        """Raise SetError if a CONFIG SET would leave an automatic `maxmemory` no room for data."""
        causes = names_in(changes) & (CAUSES | PROCESSES)
        if not (causes and is_automatic(self._config, changes)):
            return
        limit = changes.get("memory-limit") or memory_bytes()
        may_split = asks_for_auto(changes) if "shards" in changes else self._may_split()
        values = self._config.snapshot()
        for name in causes & PROCESSES:
            values[name] = changes[name]
        if asks_for_auto(changes):
            values["shards"] = self._config["shards"]
        try:
            wanted = automatic_maxmemory(values, limit, may_split=may_split)
        except TooLittleMemory as error:
            raise set_failed(min(causes), str(error)) from None
        # A lower limit is a fact to follow, but more processes are a choice.
        if causes & PROCESSES and wanted < min(protected := self._protected(), self._last):
            raise set_failed(
                min(causes & PROCESSES),
                f"maxmemory-auto would lower maxmemory to {wanted >> 20} MB, but {protected >> 20} "
                "MB of data cannot be evicted. Provide more memory first",
            )

    def configure(self, change: Change) -> None:
        """Add `maxmemory` to a committed CONFIG SET, if that has changed the advice."""
        if not change.is_partial:
            change.values.update(self.resolve(change.values))

    def resolve(self, changes: ConfigValues) -> ConfigValues:
        """Update `maxmemory` after `changes` were committed. Return it if it had to change."""
        if changes.keys() & CAUSES:
            self._limit, self._was_limited = memory_bytes(), has_memory_limit()
        if (wanted := self._wanted()) == self._config["maxmemory"]:
            return {}
        self._config.derive("maxmemory", wanted)
        if is_automatic(self._config):
            log_automatic_maxmemory(wanted, self._limit, is_limited=self._was_limited)
        return {"maxmemory": wanted}

    async def run(self) -> None:
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            if is_automatic(self._config):
                self._read_limit()
            if self._wanted() != self._config["maxmemory"]:
                async with self._scheduler.run(Operation.CONFIGURE):
                    if changes := self.resolve({}):
                        await self._fanout.broadcast({"op": "config", "changes": changes})

    def _wanted(self) -> int:
        config = self._config
        if not is_automatic(config):
            return int(config.requested("maxmemory"))
        try:
            may_split = self._may_split()
            self._last = automatic_maxmemory(config.values, self._limit, may_split=may_split)
            self._problem = ""
        except TooLittleMemory as error:
            if self._problem != str(error):
                self._problem = str(error)
                logger.warning("Keeping maxmemory as it is: %s", error)
        return self._last

    def _read_limit(self) -> None:
        """An unreadable cgroup file looks like a higher limit, or like none."""
        reading, is_limited = memory_bytes(), has_memory_limit()
        is_confirmed = reading == self._last_reading and (is_limited or not self._was_limited)
        if reading < self._limit or is_confirmed:
            self._limit, self._was_limited = reading, is_limited
        self._last_reading = reading
