"""Persistence compared with redis-server: save and load times, and the AOF's cost to writers."""

from __future__ import annotations

import re
import statistics
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from bench.macro import load
from bench.macro.cases import Case
from bench.macro.scenarios import Options, one_after_the_other
from bench.macro.servers import Server, Variant, exchange
from bench.macro.throughput import table
from bench.macro.types import rounds_of_all

VALUE_BYTES: Final = 10
POLL_SECONDS: Final = 0.01
DBSIZE: Final = b"*1\r\n$6\r\nDBSIZE\r\n"
LOADED: Final = re.compile(r"DB loaded from (?:disk|append only file): ([\d.]+)")
FIELDS: Final = {
    "save_seconds": "BGSAVE, s",
    "load_seconds": "load it, s",
    "rewrite_seconds": "BGREWRITEAOF, s",
    "load_log_seconds": "load it, s",
    "during_save": "SET/s during BGSAVE, of before",
    "always": "SET/s, always",
}


def ask(server: Server, *words: str) -> bytes:
    request = "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
    return exchange(server.port, f"*{len(words)}\r\n{request}".encode(), 60)


def timed(server: Server, command: str, field: str) -> float:
    """Start a background operation with `command`, and return the seconds that it takes.

    It is complete when `field` in INFO persistence is 0.
    """
    begun = time.monotonic()
    ask(server, command)
    while f"{field}:0".encode() not in ask(server, "INFO", "persistence"):
        time.sleep(POLL_SECONDS)
    return time.monotonic() - begun


def loaded_again(server: Server, *options: str) -> float:
    """Kill a server, restart it from its files, and return the load time that it logs."""
    (old,) = server.children
    old.kill()
    old.wait()
    server.children.clear()
    server.launch(*map(str, old.args), *options)  # type: ignore[arg-type]
    server.wait_ready(DBSIZE, b":")
    return float(LOADED.findall((server.directory / "log").read_text(errors="replace"))[-1])


def begin_log(server: Server, policy: str) -> None:
    """Enable the AOF with `appendfsync` set to `policy`, and wait for its initial rewrite.

    Automatic rewrites are turned off, so that none disturbs a measurement.
    """
    ask(server, "CONFIG", "SET", "auto-aof-rewrite-percentage", "0")
    ask(server, "CONFIG", "SET", "appendfsync", policy)
    ask(server, "CONFIG", "SET", "appendonly", "yes")
    while b"aof_rewrite_in_progress:0" not in ask(server, "INFO", "persistence"):
        time.sleep(POLL_SECONDS)


def logged(policy: str) -> Callable[..., dict[str, Any]]:
    """Return a scenario that benchmarks commands on each server with the AOF on.

    `policy` is the value of `appendfsync`.
    """

    def scenario(
        variants: Sequence[Variant], options: Options, cases: Sequence[Case]
    ) -> dict[str, Any]:
        return rounds_of_all(variants, options, cases, partial(begin_log, policy=policy))

    return scenario


def measure(server: Server, options: Options) -> dict[str, float]:
    """Measure the save and load times and the write rates of a server, which must start empty."""

    def writes(depth: int, requests: int) -> float:
        runs = [load.run(server, "SET", depth, requests, options.keys).rps for _ in range(3)]
        return statistics.median(runs)

    load.fill(server, options.memory_keys, VALUE_BYTES)
    row = {"save_seconds": timed(server, "BGSAVE", "rdb_bgsave_in_progress")}
    before = writes(1, 50_000)
    ask(server, "BGSAVE")
    row["during_save"] = load.run(server, "SET", 1, 50_000, options.keys).rps / before
    row["load_seconds"] = loaded_again(server)
    begin_log(server, "everysec")
    row["rewrite_seconds"] = timed(server, "BGREWRITEAOF", "aof_rewrite_in_progress")
    for depth in options.depths:
        row[f"everysec_{depth}"] = writes(depth, 50_000 * min(depth, 10))
    ask(server, "CONFIG", "SET", "appendfsync", "always")
    row["always"] = writes(1, 20_000)
    row["load_log_seconds"] = loaded_again(server, "--appendonly", "yes")
    return row


persistence = one_after_the_other(measure)


def render(result: dict[str, Any]) -> str:
    fields = dict(FIELDS)
    for depth in result["options"]["depths"]:
        fields[f"everysec_{depth}"] = f"SET/s, everysec, P={depth}"
    rows = [
        [
            name,
            *(
                f"{row[field]:,.2f}" if row[field] < 100 else f"{row[field]:,.0f}"
                for field in fields
            ),
        ]
        for name, row in result["measured"].items()
    ]
    keys = result["options"]["memory_keys"]
    return f"{keys:,} keys with values of 10 bytes.\n\n{table(['', *fields.values()], rows)}"
