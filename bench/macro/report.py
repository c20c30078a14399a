"""Formats raw samples as Markdown tables, for the terminal and for docs/evaluate/benchmarks.md."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from bench.macro import (
    busy_saves,
    busy_shards,
    density,
    few_clients,
    full_memory,
    growth,
    large_sweep,
    persistence,
    report_mixed,
    report_scaling,
    report_types,
    shapes,
    snapshots,
    stalls,
    sweep,
    transactions,
    under_move,
    under_save,
)
from bench.macro.report_overview import Overview
from bench.macro.targets import BASELINE
from bench.macro.throughput import TESTS, Throughput, table

SELF_DESCRIBING = (
    *("busy-shards", "long-commands", "few-clients", "commands", "large", "snapshots"),
    *("sorted-sets", "density"),
)


def _head(result: dict[str, Any]) -> str:
    if result["scenario"] in SELF_DESCRIBING:
        return ""
    machine = result["machine"]
    options = result["options"]
    lines = [
        f"Machine: {machine['cpu']}, {machine['cores']} cores, {machine['memory_gib']} GiB, "
        f"Linux {machine['kernel']}, Python {machine['python']}."
        + f" {machine['redis']}."
        * (BASELINE in result["rows"]),
        f"Commit {machine['commit']}{' with uncommitted changes' if machine['dirty'] else ''}, "
        f"{machine['time']}.",
    ]
    if "commands" in result:
        lines.append(
            f"redis-benchmark -c 50; medians of {options['rounds']} interleaved rounds (seed "
            f"{options['seed']}); a ratio is the median of the ratios to redis-server in the same "
            f"round."
        )
    elif result["scenario"] in ("transactions", "pubsub"):
        lines.append(
            f"Each client sends again when it is answered; medians of {options['rounds']} "
            f"interleaved rounds (seed {options['seed']}); a ratio is the median of the ratios to "
            f"redis-server in the same round; CPU is the server's, of all its processes."
        )
    elif "samples" in result and result["scenario"] != "overview":
        shaped = result["scenario"] == "shapes"
        clients = " or ".join(map(str, shapes.CLIENTS)) if shaped else 50
        tests = shapes.TESTS if shaped else TESTS
        loaded = f", {options['preload']:,} keys loaded" if options["preload"] else ""
        lines.append(
            f"redis-benchmark -c {clients} -d 3 -r {options['keys']}{loaded}; medians of "
            f"{options['rounds']} interleaved rounds (seed {options['seed']}); a ratio is the "
            f"median of the ratios to redis-server in the same round; CPU is the server's, of "
            f"all its processes and threads, for {' / '.join(tests)}."
        )
    return "\n".join(lines)


def _memory(result: dict[str, Any]) -> str:
    rows = []
    for name in result["rows"]:
        row = result["measured"].get(name)
        if row is None:
            rows.append([name, "failed", "failed"])
        else:
            rows.append([name, f"{row['rss_per_key']:.1f}", f"{row['used_per_key']:.1f}"])
    text = table(["", "RSS growth, bytes/key", "used_memory growth, bytes/key"], rows)
    base = result["measured"].get(BASELINE)
    lines = []
    for name in result["rows"]:
        if base is None or not name.startswith("shardis"):
            continue
        row = result["measured"].get(name)
        fields = ("rss_per_key", "used_per_key")
        fewer = row is not None and all(row[field] < base[field] for field in fields)
        lines.append(
            f"- {name}, fewer bytes per key than redis-server: "
            f"**{'target' if fewer else 'missed'}**"
        )
    keys = result["options"]["memory_keys"]
    return f"{keys:,} keys `key:%012d` with values of 10 bytes.\n\n{text}\n\n" + "\n".join(lines)


def _startup(result: dict[str, Any]) -> str:
    rows = []
    for name in result["rows"]:
        row = result["measured"].get(name)
        if row is None:
            rows.append([name, *["failed"] * 5])
        else:
            rows.append(
                [
                    name,
                    f"{row['ready_seconds'] * 1e3:.0f}",
                    f"{row['idle_cpu_percent']:.2f}",
                    f"{row['pss_bytes'] / 2**20:.1f}",
                    f"{row['anonymous_bytes'] / 2**20:.1f}",
                    str(row["processes"]),
                ]
            )
    titles = ["", "ready after ms", "idle CPU %", "PSS MiB", "anonymous MiB", "processes"]
    return table(titles, rows)


TABLES: dict[str, Callable[[dict[str, Any]], str]] = {
    "overview": lambda result: f"{Overview(result).details()}\n\n{Overview(result).absolute()}",
    "types": report_types.types,
    "commands": sweep.render,
    "sorted-sets": sweep.render,
    "growth": growth.render,
    "density": lambda result: density.markdown(result["density"]),
    "large": lambda result: large_sweep.slowest(result["large"], None),
    "snapshots": lambda result: snapshots.markdown(result["snapshots"]),
    "mixed": lambda result: report_mixed.Report(result["mixed"]).markdown(),
    "busy-saves": lambda result: busy_saves.markdown(result["busy_saves"]),
    "busy-shards": lambda result: busy_shards.markdown(result["busy_shards"]),
    "long-commands": lambda result: busy_shards.markdown(result["long_commands"]),
    "few-clients": lambda result: few_clients.markdown(result["few_clients"]),
    "bigzset": report_types.big_zset,
    "several": report_types.several_keys,
    "scripts": report_types.scripts,
    "everysec": report_types.logged,
    "always": report_types.logged,
    "types-memory": report_types.memory,
    "transactions": transactions.render_transactions,
    "pubsub": transactions.render_transactions,
    "blocked": transactions.render_blocked,
    "shapes": shapes.render,
    "persistence": persistence.render,
    "under-save": under_save.render,
    "under-move": under_move.render,
    "stalls": lambda result: stalls.markdown(result["stalls"]),
    "fragmentation": full_memory.render,
    "resident": full_memory.render,
    "eviction": full_memory.render,
}


def overview(result: dict[str, Any]) -> str:
    """Format the `overview` benchmark's result as Markdown tables for the benchmarks page."""
    return f"{_head(result)}\n\n{Overview(result).details()}"


def render(result: dict[str, Any]) -> str:
    """Format the result of any scenario as Markdown."""
    if result["scenario"] == "memory":
        body = _memory(result)
    elif result["scenario"] == "startup":
        body = _startup(result)
    elif result["scenario"] == "scaling":
        body = report_scaling.Report(result["scaling"]).markdown()
    elif result["scenario"] in TABLES:
        body = TABLES[result["scenario"]](result)
    else:
        figures = Throughput(result)
        body = figures.markdown() + "\n\n" + "\n".join(figures.verdicts())
    failures = [f"- {name} failed: {why}" for name, why in result["failed"].items()]
    return "\n\n".join(part for part in (_head(result), body, "\n".join(failures)) if part) + "\n"
