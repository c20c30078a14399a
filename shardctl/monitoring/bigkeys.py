"""shardctl bigkeys: finds the keys that use the most memory."""

from __future__ import annotations

import heapq
import time
from collections.abc import Iterator
from dataclasses import asdict
from typing import Any, Final

import click

from protocol.datatypes import DATA_TYPES
from shardctl.common import render
from shardctl.common.client import Client, Target, checked
from shardctl.common.options import count_option, print_json, server_command
from shardctl.common.quantities import Duration
from shardctl.common.status import take_keyspace
from shardctl.monitoring.prefixes import PrefixTotals

STEP: Final = 500
"""Keys examined per request. Other clients are served between requests."""
LENGTHS: Final = {info.name: info.length_command for info in DATA_TYPES if info.length_command}

Key = tuple[int, int, str, str]
"""A key's (memory in bytes, database, type, name)."""


def keys(client: Client, pattern: str, pause_seconds: float) -> Iterator[tuple[Key, int | None]]:
    """Yield each key that matches `pattern`, with its TTL, or None if the user may not read it.

    Scan all databases, and sleep for `pause_seconds` between SCAN calls. O(N)
    """
    for database in sorted(take_keyspace(client)):
        client.call("SELECT", str(database))
        for cursor, names in client.scan_pages("MATCH", pattern, "COUNT", str(STEP)):
            kinds = checked(client.call_all([("TYPE", key) for key in names]))
            sizes = checked(client.call_all([("MEMORY", "USAGE", key) for key in names]))
            ttls = client.call_all([("TTL", key) for key in names])
            for key, kind, size, ttl in zip(names, kinds, sizes, ttls, strict=True):
                if size is not None:  # the key still exists
                    known = ttl if isinstance(ttl, int) else None
                    yield (int(size), database, str(kind), key), known
            if cursor != "0":
                time.sleep(pause_seconds)


@click.command()
@count_option(20, click.IntRange(1), "Keys and prefixes to show.")
@click.option("--match", "pattern", default="*", show_default=True, help="Key glob pattern.")
@click.option(
    "--pause",
    "pause_ms",
    default=0,
    type=Duration(0, 10_000, unit="ms", whole=True),
    help=f"Milliseconds to sleep after every {STEP} keys, to reduce server load.",
)
@click.option("--separator", default=":", show_default=True, help="What ends a key's prefix.")
@click.option(
    "--depth",
    default=1,
    show_default=True,
    type=click.IntRange(1, 100),
    help="Separators in a prefix.",
)
@server_command
def bigkeys(
    target: Target,
    as_json: bool,
    count: int,
    pattern: str,
    pause_ms: int,
    separator: str,
    depth: int,
) -> None:
    """Scan for the largest keys and total the memory by type and by prefix.

    Visits every key with SCAN. Collection sizes are estimates from MEMORY USAGE.
    """
    if not separator:
        raise click.UsageError("--separator must not be empty")
    prefixes, knows_ttls = PrefixTotals(separator, depth), True
    types: dict[str, list[int]] = {}
    largest: list[Key] = []
    with Client(target, exact=True) as client:
        for key, ttl in keys(client, pattern, pause_ms / 1000):
            prefixes.add(key[3], key[0], has_ttl=ttl != -1)
            knows_ttls &= ttl is not None
            total = types.setdefault(key[2], [0, 0])
            total[0] += 1
            total[1] += key[0]
            (heapq.heappush if len(largest) < count else heapq.heappushpop)(largest, key)
        largest.sort(reverse=True)
        found = [_described(client, key) for key in largest]
    unknown = {} if knows_ttls else {"keys_without_ttl": None, "bytes_without_ttl": None}
    sums = [
        {"prefix": _shown(name), **asdict(one), **unknown} for name, one in prefixes.largest(count)
    ]
    if as_json:
        summary = {kind: {"keys": keys, "bytes": size} for kind, (keys, size) in types.items()}
        print_json({"keys": found, "types": summary, "prefixes": sums})
        return
    rows = [
        [render.human(one["bytes"]), one["type"], _length_cell(one), one["database"], one["key"]]
        for one in found
    ]
    render.show(render.table(("memory >", "type", "length >", "db >", "key"), rows), "")
    ordered = sorted(types.items(), key=lambda item: -item[1][1])
    rows = [[kind, f"{keys:,}", render.human(size)] for kind, (keys, size) in ordered]
    render.show(render.table(("type", "keys >", "memory >"), rows), "")
    columns = "memory >", "without TTL >", "keys >", "without TTL >", "prefix"
    render.show(render.table(columns, list(map(_prefix_cells, sums))))


def _prefix_cells(one: dict[str, Any]) -> list[str]:
    def share(unit: str) -> str:
        lasting = one[f"{unit}_without_ttl"]
        return "-" if lasting is None else f"{lasting / max(one[unit], 1):.0%}"

    size = render.human(one["bytes"])
    return [size, share("bytes"), f"{one['keys']:,}", share("keys"), one["prefix"]]


def _shown(name: str) -> str:
    return name.encode("utf-8", "surrogateescape").decode("utf-8", "backslashreplace")


def _length_cell(key: dict[str, Any]) -> str:
    return "-" if key["length"] is None else f"{key['length']:,}"


def _described(client: Client, key: Key) -> dict[str, Any]:
    size, database, kind, name = key
    length = None
    if kind in LENGTHS:
        client.call("SELECT", str(database))
        length = client.optional(LENGTHS[kind], name) or 0  # 0 if the key has changed type
    return {
        "key": _shown(name),
        "database": database,
        "type": kind,
        "bytes": size,
        "length": length,
    }
