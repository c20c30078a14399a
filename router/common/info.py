"""Selects and formats INFO sections, and defines the message that carries them to workers."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final, TypedDict

Fields = list[tuple[str, Any]]

SECTIONS: Final[tuple[str, ...]] = (
    *("server", "clients", "memory", "persistence", "stats", "replication", "cpu", "modules"),
    *("commandstats", "errorstats", "latencystats", "cluster", "keyspace"),
    *("shards", "workers", "router", "slots", "search"),
    *("debug", "batching", "crosskeys", "shardlatency", "commandlatency", "slotstats", "topkeys"),
    *("slowlog", "health"),
)
"""All sections, in reply order."""
HIDDEN: Final = frozenset(SECTIONS[SECTIONS.index("debug") :])
"""Sections shown only when requested by name, either to match redis-server or for their length."""
DETAILED: Final = frozenset({"commandstats", "latencystats", "shards", "workers", "router"})
NOT_DEFAULT: Final = DETAILED | {"slots", "search"} | HIDDEN
WITHOUT_STATS: Final = frozenset({"server", "replication", "modules", "cluster", "router", "slots"})
"""Sections that need no stats from the workers and shards."""
TITLES: Final = {"cpu": "CPU"}
UNITS: Final = "KMGTP"
ALIASES: Final = {"module_list": "modules"}
WORKER_COUNTERS: Final = {
    "connected_clients": "connections",
    "total_connections_received": "total_connections",
    "total_commands_processed": "processed",
    "total_net_input_bytes": "input_bytes",
    "total_net_output_bytes": "output_bytes",
    "total_reads_processed": "reads",
    "total_writes_processed": "writes",
}
"""Maps the INFO fields that a worker counts by itself to the names of its counters."""


class Sections(TypedDict):
    """The INFO sections that the router sends to a worker, which caches them.

    `texts` maps each section's name to its text. The other fields are the counters' values behind
    that text, so that the worker can update them in its cache without asking again.
    """

    texts: dict[str, bytes]
    collected_at: int  # when the oldest stats were collected, in monotonic nanoseconds
    workers: dict[int, dict[str, int]]  # by worker index: WORKER_COUNTERS, errors and info_calls
    changes: int  # the sum of the shards' counters behind rdb_changes_since_last_save
    aof_bytes: int  # the total size of the AOF incr files being written


def chosen_sections(words: list[bytes]) -> set[str]:
    """Return the sections that INFO's arguments select. Unknown names select nothing."""
    chosen: set[str] = set()
    for word in words or [b"default"]:
        name = word.decode("latin-1").lower()
        if name in ("all", "everything"):
            chosen.update(set(SECTIONS) - HIDDEN)
        elif name == "default":
            chosen.update(set(SECTIONS) - NOT_DEFAULT)
        else:
            chosen.add(ALIASES.get(name, name))
    return chosen


def human(size: int) -> str:
    """Format a size as in INFO's *_human fields."""
    if size < 1024:
        return f"{size}B"
    power = min((size.bit_length() - 1) // 10, len(UNITS))
    return f"{size / 1024**power:.2f}{UNITS[power - 1]}"


def sized(name: str, size: int) -> Fields:
    return [(name, size), (f"{name}_human", human(size))]


def usage_fields(used: int, peak: int, overhead: int, startup: int) -> Fields:
    """Return used_memory, and the fields of INFO memory that are computed from it."""
    dataset = max(used - overhead, 0)
    return [
        *sized("used_memory", used),
        *sized("used_memory_peak", peak),
        ("used_memory_peak_perc", f"{used * 100 / peak if peak else 0:.2f}%"),
        ("used_memory_overhead", overhead),
        ("used_memory_startup", startup),
        ("used_memory_dataset", dataset),
        ("used_memory_dataset_perc", f"{dataset * 100 / max(used - startup, 1):.2f}%"),
    ]


def section_text(name: str, fields: Iterable[tuple[str, Any]] | str) -> bytes:
    """Format one INFO section with its title.

    `fields` is either (name, value) pairs or text that is already formatted.
    """
    if not isinstance(fields, str):
        fields = "".join([f"{key}:{value}\r\n" for key, value in fields])
    title = TITLES.get(name, name.capitalize())
    return f"# {title}\r\n{fields}".encode("utf-8", "surrogateescape")
