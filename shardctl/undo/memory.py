"""Checks that the keys to be restored fit in the server's memory, so that it evicts nothing."""

from __future__ import annotations

from typing import Final, NamedTuple

from shardctl.common.client import Client
from shardctl.common.status import parse_info

MARGIN: Final = 1.05
"""Safety factor for sizes, since a value may take more memory on the server than in shardctl."""


class Room(NamedTuple):
    free_bytes: int
    limit: str  # the name of the limit
    evicted: int

    def fits(self, size: int) -> bool:
        return size <= 0 or size * MARGIN <= self.free_bytes


def read_room(client: Client) -> Room:
    info = parse_info(client.call("INFO", "memory", "stats"))
    used, evicted = int(info["used_memory"]), int(info["evicted_keys"])
    machine = int(info.get("total_system_memory", 0)) or 1 << 62
    room = Room(max(machine - used, 0), "the machine's memory", evicted)
    if limit := int(info["maxmemory"]):
        free = limit - used + int(info["mem_not_counted_for_evict"])
        room = min(room, Room(max(free, 0), "maxmemory", evicted))
    return room
