"""LATENCY: the latency events and histograms of all processes (sessions/stats/slowlog.py)."""

from __future__ import annotations

import time
from typing import Any

from protocol.commands import F, Request, Response
from protocol.errors import CommandError
from protocol.introspection.help import help_reply
from router.config import Config
from router.control.admin import ADMIN, GATHERED, Call, admin_command
from router.control.commands.replies import write_value
from router.control.stats.samples import Freshness
from router.control.stats.server_stats import ServerStats
from router.control.stats.stats import Histogram
from sessions.stats.slowlog import SAMPLES_MAX

REPORT: dict[str, Any] = {**GATHERED, "request": Request.ALL_NODES, "flags": ADMIN}
GRAPH_COLUMNS = 80
GRAPH_ROWS = 4
GRAPH_MARKS = "_o#"
FIRST_STEP_NS = 1024
HELP = (
    b"DOCTOR",
    b"    Return a latency report with advice.",
    b"GRAPH <event>",
    b"    Plot the latency samples of <event>.",
    b"HISTORY <event>",
    b"    Return the timestamped latency samples of <event>.",
    b"LATEST",
    b"    Return the latest sample of each event.",
    b"RESET [<event> ...]",
    b"    Clear the samples of the given events (default: all).",
    b"HISTOGRAM [<command> ...]",
    b"    Return cumulative latency histograms of the given commands (default: all).",
)

Samples = list[tuple[int, int]]


class Event:
    """The samples of one latency event, merged over all processes."""

    def __init__(self) -> None:
        self.highest = 0
        self.by_second: dict[int, int] = {}

    def add(self, highest: int, samples: Samples) -> None:
        """Merge in the samples of one process, and its all-time `highest` latency in ms."""
        self.highest = max(self.highest, highest)
        for second, milliseconds in samples:
            self.by_second[second] = max(self.by_second.get(second, 0), milliseconds)

    @property
    def samples(self) -> Samples:
        """The latest samples as (Unix time in seconds, latency in ms), oldest first."""
        return sorted(self.by_second.items())[-SAMPLES_MAX:]


async def collect_events(stats: ServerStats) -> dict[str, Event]:
    """Collect the latency events of all processes. O(N) for N samples"""
    workers, shards = await stats.fanout.ask_both({"op": "latency"})
    events: dict[str, Event] = {}
    for answer in (*workers, *shards, stats.monitor.latency.figures()):
        for name, (highest, samples) in (answer or {}).items():
            events.setdefault(name, Event()).add(highest, samples)
    return events


@admin_command("LATENCY|LATEST", arity=2, **REPORT)
async def latency_latest(call: Call, stats: ServerStats) -> None:
    """Show the newest sample of each slow event."""
    events = await collect_events(stats)
    write_value(call.reply, [(name, *one.samples[-1], one.highest) for name, one in events.items()])


@admin_command("LATENCY|HISTORY", arity=3, **REPORT)
async def latency_history(call: Call, stats: ServerStats) -> None:
    """Return the recorded latency spikes of one event, as (Unix time, latency in ms) pairs."""
    event = (await collect_events(stats)).get(call.args[2].decode("latin-1"))
    write_value(call.reply, event.samples if event else [])


@admin_command(
    "LATENCY|RESET", arity=-2, flags=ADMIN, request=Request.ALL_NODES, response=Response.AGG_SUM
)
async def latency_reset(call: Call, stats: ServerStats) -> None:
    """Reset the named latency events, or all of them."""
    known = await collect_events(stats)
    named = [name.decode("latin-1") for name in call.args[2:]]
    gone = [name for name in known if name in named or not named]
    if gone:
        stats.monitor.latency.reset(gone)
        await stats.fanout.broadcast({"op": "latency-reset", "events": gone})
    call.reply.integer(len(gone))


@admin_command("LATENCY|GRAPH", arity=3, **REPORT)
async def latency_graph(call: Call, stats: ServerStats) -> None:
    """Reply with an ASCII graph of one event's latency spikes over time."""
    name = call.args[2].decode("latin-1")
    event = (await collect_events(stats)).get(name)
    if event is None:
        raise CommandError(b"ERR No samples available for event '%s'" % call.args[2])
    call.reply.verbatim(graph(name, event, int(time.time())).encode("latin-1"), b"txt")


def graph(name: str, event: Event, now: int) -> str:
    """Draw an event's samples for LATENCY GRAPH, as bars up to GRAPH_ROWS lines high.

    Each bar is labelled with its sample's age at the Unix time `now`.
    """
    samples = event.samples
    values = [milliseconds for _, milliseconds in samples]
    low, high = min(values), max(values)
    lines = [
        f"{name} - high {high} ms, low {low} ms (all time high {event.highest} ms)",
        "-" * GRAPH_COLUMNS,
    ]
    steps = GRAPH_ROWS * len(GRAPH_MARKS)
    for first in range(0, len(samples), GRAPH_COLUMNS):
        if first:
            lines.append("")
        part = samples[first : first + GRAPH_COLUMNS]
        heights = [
            min((value - low) * steps // ((high - low) or 1), steps - 1) for _, value in part
        ]
        for row in reversed(range(GRAPH_ROWS)):
            lines.append("".join(_mark(height - row * len(GRAPH_MARKS)) for height in heights))
        labels = [age(now - second) for second, _ in part]
        lines.append(" " * len(part))
        for position in range(max(map(len, labels))):
            lines.append("".join(label[position : position + 1] or " " for label in labels))
    return "\n".join(lines) + "\n"


def _mark(height: int) -> str:
    """Return the character for one cell of a bar in LATENCY GRAPH's bar chart.

    `height` is how far the bar rises above the cell's bottom, and is negative for an empty cell.
    """
    if height < 0:
        return " "
    return GRAPH_MARKS[height] if height < len(GRAPH_MARKS) else "|"


def age(seconds: int) -> str:
    """Format a duration in whole days, hours, minutes or seconds, such as "2h" for 9000."""
    for unit, size in (("d", 86400), ("h", 3600), ("m", 60)):
        if seconds >= size:
            return f"{seconds // size}{unit}"
    return f"{seconds}s"


ADVICE = {
    "command": "Slow commands block the other clients of their shard: see SLOWLOG GET.",
    "fast-command": "Normally fast commands were slow: the machine is short of CPU or is swapping.",
    "cross-shard-wait": "Cross-shard requests waited for locks or a busy shard: see SLOWLOG GET.",
    "expire-cycle": "Many keys expire at once: spread their TTLs, or lower active-expire-effort.",
}


@admin_command("LATENCY|DOCTOR", arity=2, **REPORT)
async def latency_doctor(call: Call, config: Config, stats: ServerStats) -> None:
    """Return a readable latency report, with advice."""
    events = await collect_events(stats)
    if not config["latency-monitor-threshold"]:
        text = (
            "The latency monitor is off. Enable it with CONFIG SET latency-monitor-threshold "
            "<milliseconds>.\n"
        )
    elif not events:
        text = "No event has exceeded latency-monitor-threshold.\n"
    else:
        lines = [f"Events with latency spikes: {len(events)}", ""]
        for number, (name, event) in enumerate(events.items(), 1):
            values = [milliseconds for _, milliseconds in event.samples]
            average = sum(values) / len(values)
            lines.append(
                f"{number}. {name}: {len(values)} samples, average {average:.0f} ms,"
                f" worst {event.highest} ms."
            )
        lines += ["", *(f"- {text}" for name, text in ADVICE.items() if name in events)]
        text = "\n".join(lines) + "\n"
    call.reply.verbatim(text.encode("latin-1", "replace"), b"txt")


@admin_command("LATENCY|HISTOGRAM", arity=-2, **REPORT)
async def latency_histogram(call: Call, stats: ServerStats) -> None:
    """Return the cumulative latency histograms of commands."""
    histograms = await stats.command_histograms(Freshness())
    chosen: dict[str, Histogram] = {}
    for argument in call.args[2:]:
        name = argument.decode("latin-1").lower()
        for full, histogram in histograms.items():
            if full == name or full.startswith(f"{name}|"):
                chosen[full] = histogram
    if len(call.args) == 2:
        chosen = histograms
    call.reply.map(len(chosen))
    for name, one in chosen.items():
        call.reply.bulk(name.encode())
        steps = dict(cumulative(one))
        write_value(call.reply, {"calls": sum(one.values()), "histogram_usec": steps})


def cumulative(histogram: Histogram) -> list[tuple[int, int]]:
    """Return (bound in microseconds, calls up to that bound) for power-of-two bounds.

    Bounds that add no calls are omitted.
    """
    total = sum(histogram.values())
    steps: list[tuple[int, int]] = []
    bound, count = FIRST_STEP_NS, 0
    waiting = sorted(histogram.items(), reverse=True)
    while count < total:
        # The bucket that contains the bound ends 1/128 above it.
        end = bound + (bound >> 7) - 1
        before = count
        while waiting and waiting[-1][0] <= end:
            count += waiting.pop()[1]
        if count > before:
            steps.append((end // 1000, count))
        bound *= 2
    return steps


@admin_command("LATENCY|HELP", arity=2, flags=F.LOADING | F.STALE)
async def latency_help(call: Call) -> None:
    """Describe the subcommands of LATENCY."""
    help_reply(call.reply, b"LATENCY", HELP)
