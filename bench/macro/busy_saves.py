"""Times BGSAVE of a large keyspace beside the loads of bench/background.py."""

from __future__ import annotations

import itertools
from contextlib import ExitStack
from statistics import geometric_mean
from typing import Any, Final

from bench import background
from bench.macro import machine
from bench.macro.mixed import DEFAULT, FOUR, ONE, REDIS
from bench.macro.report_mixed import LABELS
from bench.macro.scenarios import Options, say
from bench.macro.servers import NEWEST, start_redis, start_shardis
from bench.macro.throughput import table

SHARDS: Final = {ONE: 1, DEFAULT: 0, FOUR: 4}
LOADS: Final = {"light": f"{background.LIGHT_RATE:,} `SET`/s", "saturated": "a saturating load"}


def busy_saves(options: Options) -> dict[str, Any]:
    """Save on each server in turn, beside each load. Raises ServerFailed."""
    part: dict[str, Any] = {"machine": machine.describe(), "keys": options.keys, "samples": []}
    with ExitStack() as stack:
        servers = {REDIS: start_redis(release=NEWEST, options=background.OPTIONS)}
        stack.callback(servers[REDIS].stop)
        for row, shards in SHARDS.items():
            servers[row] = start_shardis(0, shards, *background.OPTIONS)
            stack.callback(servers[row].stop)
        for number, load, row in itertools.product(range(options.rounds), LOADS, servers):
            result = background.measure(servers[row], background.save, load, options.keys)
            say(f"round {number + 1}, {load}, {row}: {result.seconds:.1f} s")
            figures = {name: round(value, 3) for name, value in result._asdict().items()}
            part["samples"].append({"row": row, "load": load, **figures})
    return {"busy_saves": part | {"rounds": options.rounds}, "failed": {}}


def times(part: dict[str, Any]) -> list[list[str]]:
    """Return a table row for each load, with each server's mean and worst time."""
    rows = []
    for load, about in LOADS.items():
        cells = (f"{geometric_mean(s):.1f} ({max(s):.1f})" for s in _values(part, load, "seconds"))
        rows.append([f"`BGSAVE` of {part['keys'] / 1e6:g}M keys beside {about}, s", *cells])
    return rows


def markdown(part: dict[str, Any]) -> str:
    facts, (light, saturated) = part["machine"], times(part)
    p99 = (f"{geometric_mean(ms):.1f} ({max(ms):.1f})" for ms in _values(part, "light", "p99_ms"))
    kept = (
        f"{geometric_mean(shares):.0%} ({min(shares):.0%})"
        for shares in _values(part, "saturated", "rate_share")
    )
    return (
        f"Values have {background.VALUE_BYTES} bytes. Geometric means of {part['rounds']} "
        "interleaved rounds, with the worst round in parentheses.\n"
        f"{facts['cpu']}, {facts['cores']} cores, commit {facts['commit']}.\n\n"
    ) + table(
        ["", *(LABELS[row] for row in (REDIS, *SHARDS))],
        [light, ["Those clients' p99, ms", *p99], saturated, ["Rate that clients keep", *kept]],
    )


def _values(part: dict[str, Any], load: str, field: str) -> list[list[float]]:
    samples = [sample for sample in part["samples"] if sample["load"] == load]
    return [[one[field] for one in samples if one["row"] == row] for row in (REDIS, *SHARDS)]
