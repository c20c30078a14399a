"""A DNS cache that is refreshed in the background, so that slow lookups never stall a tick."""

from __future__ import annotations

import asyncio
import socket
import time
from dataclasses import dataclass
from typing import Final

from router.common.log import logger

NAMES_MAX: Final = 4096
NAME_LENGTH_MAX: Final = 255
REFRESH_SECONDS: Final = 1.0
WAIT_SECONDS_MAX: Final = 5.0


@dataclass(slots=True)
class Entry:
    ip: str = ""  # survives a failed lookup
    failing: bool = False
    expires: float = 0.0
    lookup: asyncio.Task[None] | None = None


class Resolver:
    def __init__(self) -> None:
        self._entries: dict[str, Entry] = {}  # least recently used first
        self._started = False

    async def start(self) -> None:
        """Look up the names that were requested before there was an event loop."""
        self._started = True
        await asyncio.gather(*map(self.resolve, list(self._entries)))

    def cached(self, host: str) -> str:
        """The last known address, or "". Starts a lookup if it is stale."""
        if len(host) > NAME_LENGTH_MAX or not host.isprintable():
            return ""
        entry = self._entries[host] = self._entries.pop(host, Entry())
        if len(self._entries) > NAMES_MAX:
            evicted = self._entries.pop(next(iter(self._entries)))
            if evicted.lookup:
                evicted.lookup.cancel()
        if self._started and entry.lookup is None and time.monotonic() >= entry.expires:
            entry.lookup = asyncio.create_task(self._look_up(host, entry))
        return entry.ip

    async def resolve(self, host: str) -> str:
        """Like `cached`, but waits for the lookup."""
        self.cached(host)
        entry = self._entries.get(host, Entry())
        if entry.lookup:
            await asyncio.wait([entry.lookup], timeout=WAIT_SECONDS_MAX)
        return entry.ip

    async def _look_up(self, host: str, entry: Entry) -> None:
        try:
            found = await asyncio.get_running_loop().getaddrinfo(host, 0, type=socket.SOCK_STREAM)
        except (OSError, ValueError) as error:
            if not entry.failing:
                logger.warning("Failed to resolve hostname '%s': %s", host, error)
            entry.failing = True
        else:
            # IPv4 first, and independent of the order of the records, so that sentinels agree.
            entry.ip = min((family, str(address[0])) for family, *_, address in found)[1]
            entry.failing = False
        finally:
            entry.lookup, entry.expires = None, time.monotonic() + REFRESH_SECONDS
