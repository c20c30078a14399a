"""A DNS cache that is refreshed in the background, so that a slow nameserver blocks nothing."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from router.common.log import logger

NAMES_MAX: Final = 4096
NAME_LENGTH_MAX: Final = 255
REFRESH_SECONDS: Final = 1.0
REST_FACTOR: Final = 2
"""After a slow lookup, wait this many times its duration, to leave threads free for other names."""
START_SECONDS_MAX: Final = 5.0
WAIT_SECONDS_MAX: Final = 60.0
"""The longest wait for a lookup. Each unresponsive nameserver adds 5 seconds per search domain."""


async def look_up(host: str) -> str:
    """Resolve a hostname, and return one of its IP addresses. Raises OSError, ValueError.

    This starts resolver threads, so the router, which forks, must not call it.
    """
    found = await asyncio.get_running_loop().getaddrinfo(host, 0, type=socket.SOCK_STREAM)
    # Prefer IPv4 and ignore the order of the records, so that all sentinels pick the same address.
    return min((family, str(address[0])) for family, *_, address in found)[1]


@dataclass(slots=True)
class Entry:
    ip: str = ""  # the last known address, which is kept when a lookup fails
    failing: bool = False
    expires: float = 0.0
    lookup: asyncio.Task[None] | None = None


class Resolver:
    def __init__(
        self, look_up: Callable[[str], Awaitable[str]] = look_up, *, started: bool = False
    ) -> None:
        self._ask = look_up
        self._entries: dict[str, Entry] = {}  # least recently used first
        self._started = started

    async def start(self) -> None:
        """Enable lookups, and wait up to START_SECONDS_MAX for the names requested so far.

        Before this call, there may be no event loop, so `cached` only records the names.
        """
        self._started = True
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(START_SECONDS_MAX):
                await asyncio.gather(*map(self.resolve, list(self._entries)))

    def cached(self, host: str) -> str:
        """Return the host's last known IP address, or "" if there is none, without waiting.

        Start a background lookup if the cached address is missing or expired.
        """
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

    async def known(self, host: str) -> str:
        """Return the last known IP address of `host`, or "" if there is none.

        If this is the first lookup of `host`, wait up to WAIT_SECONDS_MAX for it. Later lookups run
        in the background.
        """
        ip = self.cached(host)
        return ip if ip or self._entries.get(host, Entry()).failing else await self.resolve(host)

    async def resolve(self, host: str) -> str:
        """Return the host's last known IP address, or "" if there is none.

        If a lookup is due or in flight, first wait up to WAIT_SECONDS_MAX for it.
        """
        self.cached(host)
        entry = self._entries.get(host, Entry())
        if entry.lookup:
            await asyncio.wait([entry.lookup], timeout=WAIT_SECONDS_MAX)
        return entry.ip

    async def _look_up(self, host: str, entry: Entry) -> None:
        started = time.monotonic()
        try:
            entry.ip, entry.failing = await self._ask(host), False
        except (OSError, ValueError) as error:
            if not entry.failing:
                logger.warning("Failed to resolve hostname '%s': %s", host, error)
            entry.failing = True
        finally:
            now = time.monotonic()
            entry.lookup = None
            entry.expires = now + max(REFRESH_SECONDS, REST_FACTOR * (now - started))
