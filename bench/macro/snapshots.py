"""Measures how long it takes to save a large keyspace, and to restart from that snapshot."""

from __future__ import annotations

import time
from collections.abc import Sequence
from statistics import geometric_mean
from typing import Any, Final, cast

from bench.macro import load, machine, precision, process, scenarios
from bench.macro.overview import label
from bench.macro.persistence import ask
from bench.macro.servers import DEFAULT, NEWEST, Server, ServerFailed, Variant
from bench.macro.throughput import table

POLL_SECONDS: Final = 0.02
FIELDS: Final = {
    "save": "`SAVE`, s",
    "save_cpu": "Its CPU time, s",
    "restart": "Restart, s",
    "restart_cpu": "Its CPU time, s",
}


def snapshots(variants: Sequence[Variant], options: scenarios.Options) -> dict[str, Any]:
    """Start each server variant, fill it with keys, and time its save and restart repeatedly.

    Return the samples under "snapshots", and the servers that failed under "failed".
    """
    rows: dict[str, list[dict[str, float]]] = {variant.name: [] for variant in variants}
    part = {"machine": machine.describe(), "keys": options.keys, "rows": rows}
    with scenarios.session() as session:
        for variant in variants:
            if server := session.start(variant):
                load.fill(server, options.keys, scenarios.MEMORY_VALUE_BYTES)
        part["labels"] = {name: label(name, server) for name, server in session.servers.items()}
        for number in range(max(options.rounds, options.rounds_max)):
            if session.failed or (number >= options.rounds and not imprecise(part)):
                break
            scenarios.say(f"round {number + 1}")
            for name, server in list(session.servers.items()):
                if sample := session.attempt(name, _measure, server, options.keys):
                    rows[name].append(sample)
    return {"snapshots": part, "failed": session.failed}


def restart(server: Server) -> float:
    """Restart a server, and return the seconds from its launch until it serves its data."""
    child = server.children.pop()
    child.terminate()
    child.wait()
    began = time.monotonic()
    server.launch(*cast("list[str]", child.args))
    server.wait_ready(expected=b"")
    while not ask(server, "DBSIZE").startswith(b":"):
        time.sleep(POLL_SECONDS)
    return time.monotonic() - began


def imprecise(part: dict[str, Any]) -> list[str]:
    """Return the timings ("save", "restart") whose margin of error is still too large.

    `part` holds the snapshot benchmark's results. The margin is that of the ratio of shardis's time
    to Redis's, and its limit is MARGIN_MAX.
    """
    return [
        field
        for field in ("save", "restart")
        if precision.margin(_values(part, DEFAULT, field), _values(part, NEWEST, field))
        > precision.MARGIN_MAX
    ]


def mean(part: dict[str, Any], row: str, field: str) -> float:
    return geometric_mean(_values(part, row, field))


def markdown(part: dict[str, Any]) -> str:
    facts, rows = part["machine"], [row for row, samples in part["rows"].items() if samples]
    body = [
        [title, *(f"{mean(part, row, field):.1f}" for row in rows)]
        for field, title in FIELDS.items()
    ]
    return (
        f"{part['keys']:,} keys with 16-byte names and {scenarios.MEMORY_VALUE_BYTES}-byte values; "
        f"geometric means of {len(part['rows'][NEWEST])} interleaved rounds.\n"
        "A restart lasts from the start of the process until `DBSIZE` answers, with the files in "
        f"the page cache.\n{facts['cpu']}, {facts['cores']} cores, commit {facts['commit']}.\n\n"
    ) + table(["", *(part["labels"][row] for row in rows)], body)


def _values(part: dict[str, Any], row: str, field: str) -> list[float]:
    return [sample[field] for sample in part["rows"][row]]


def _cpu_seconds(server: Server) -> float:
    return process.cpu_seconds(server.roots) + process.reaped_cpu_seconds(server.roots)


def _measure(server: Server, keys: int) -> dict[str, float]:
    cpu_before, began = _cpu_seconds(server), time.monotonic()
    if (reply := ask(server, "SAVE")) != b"+OK\r\n":
        raise ServerFailed(f"SAVE answered {reply!r}")
    sample = {"save": time.monotonic() - began}
    sample["save_cpu"] = _cpu_seconds(server) - cpu_before
    sample["restart"] = restart(server)
    sample["restart_cpu"] = _cpu_seconds(server)
    if ask(server, "DBSIZE") != b":%d\r\n" % keys:
        raise ServerFailed("keys are missing after the restart")
    return {field: round(value, 6) for field, value in sample.items()}
