"""shardctl latency: shows command execution times, the round-trip time and latency spikes."""

from __future__ import annotations

import time
from typing import Any, Final

import click

from shardctl.common import render
from shardctl.common.client import Client, ProtocolError, Target
from shardctl.common.options import count_option, print_json, server_command
from shardctl.common.status import parse_fields, parse_info, with_prefix

PERCENTILES: Final = "latency_percentiles_usec_"


def round_trips(client: Client, count: int) -> dict[str, float]:
    """Send `count` PINGs, and return the min, median, p99 and max round-trip time in ms."""
    taken = []
    for _ in range(count):
        begun = time.perf_counter()
        client.call("PING")
        taken.append((time.perf_counter() - begun) * 1000)
    taken.sort()
    places = {"min": 0, "median": count // 2, "p99": count * 99 // 100, "max": count - 1}
    return {name: round(taken[place], 3) for name, place in places.items()}


def commands(client: Client) -> list[dict[str, Any]]:
    """Return each command's calls and latency percentiles in µs, by descending total time."""
    text = client.call("INFO", "commandstats", "latencystats")
    if not isinstance(text, str):
        raise ProtocolError("unexpected reply to INFO")
    info = parse_info(text)
    found = []
    for name, value in with_prefix(info, PERCENTILES).items():
        figures = parse_fields(info.get(f"cmdstat_{name}", ""))
        calls, total = figures.get("calls", 0), figures.get("usec", 0)
        found.append({"command": name, "calls": calls, "usec": total, **parse_fields(value)})
    return sorted(found, key=lambda one: -one["usec"])


@click.command()
@count_option(15, click.IntRange(0), "Commands to show.")
@click.option(
    "--pings",
    default=100,
    show_default=True,
    type=click.IntRange(1, 1_000_000),
    help="Number of PINGs used to measure the round-trip time.",
)
@server_command
def latency(target: Target, as_json: bool, count: int, pings: int) -> None:
    """Show round-trip time, command latency and latency spikes.

    Commands are sorted by total execution time. Spikes are recorded only if
    latency-monitor-threshold is set; it is off by default.
    """
    with Client(target) as client:
        trips = round_trips(client, pings)
        found = commands(client)[:count]
        try:
            events = [
                {"event": name, "time": when, "latest_ms": latest, "worst_ms": worst}
                for name, when, latest, worst in client.call("LATENCY", "LATEST")
            ]
        except TypeError, ValueError:
            raise ProtocolError("unexpected reply to LATENCY LATEST") from None
    if as_json:
        print_json({"round_trip_ms": trips, "commands": found, "events": events})
        return
    click.echo("round trip   " + "   ".join(f"{name} {ms:g} ms" for name, ms in trips.items()))
    if found:
        percentiles = [name for name in found[0] if name not in ("command", "calls", "usec")]
        rows = [
            [one["command"], f"{one['calls']:,}"]
            + [f"{one.get(name, 0):,.1f}" for name in percentiles]
            for one in found
        ]
        headings = ("command", "calls >", *(f"{name} µs >" for name in percentiles))
        render.show("", render.table(headings, rows))
    if events:
        rows = [
            [one["event"], time.strftime("%H:%M:%S", time.localtime(one["time"]))]
            + [f"{one[name]:,}" for name in ("latest_ms", "worst_ms")]
            for one in events
        ]
        render.show("", render.table(("event", "latest", "ms >", "max ms >"), rows))
