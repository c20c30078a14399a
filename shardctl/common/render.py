"""Formats numbers, tables and the server status for the terminal. `rich` is imported lazily."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final

from shardctl.common.client import Target
from shardctl.common.escaping import printable
from shardctl.common.key_slots import SLOTS
from shardctl.common.replication import Link, Replication, address
from shardctl.common.status import Process, Status, process_name

if TYPE_CHECKING:
    from rich.console import RenderableType
    from rich.table import Table

UNKNOWN: Final = "-"
FINE: Final = ("up", "leaving")
"""Healthy process states."""
PIPE_COLUMNS: Final = 160
PAGE_COLUMNS: Final = 100
COMMAND_CHARACTERS_MAX: Final = 200
COLUMNS: Final = (
    *("process", "state", "pid >", "cpu % >", "ops/s >", "memory >", "rss >", "keys >"),
    *("slots >", "conns >", "restarts >"),
)


def human(size: int) -> str:
    """Format a byte count with a unit, such as 1.5G."""
    value = float(size)
    for unit in ("B", "K", "M", "G", "T"):
        if value < 1024 or unit == "T":
            break
        value /= 1024
    return f"{value:.0f}{unit}" if unit == "B" or value >= 100 else f"{value:.1f}{unit}"


def duration(seconds: int) -> str:
    """Format a duration with its two largest units, such as "3d 4h"."""
    parts: list[str] = []
    for unit, size in (("d", 86400), ("h", 3600), ("m", 60), ("s", 1)):
        count, seconds = divmod(seconds, size)
        if count or (unit == "s" and not parts):
            parts.append(f"{count}{unit}")
    return " ".join(parts[:2])


def number(value: float | None) -> str:
    """Format a number with thousands separators, or as a dash if it is unknown."""
    if value is None:
        return UNKNOWN
    return f"{value:,.0f}" if value >= 100 or value == int(value) else f"{value:,.1f}"


def short(value: float | None) -> str:
    """Format a number in at most six characters, so that tables fit 80 columns."""
    if value is None or value < 100_000:
        return number(value)
    for unit in ("K", "M", "G", "T"):
        value /= 1000
        if value < 1000 or unit == "T":
            break
    return f"{value:.0f}{unit}" if value >= 100 else f"{value:.1f}{unit}"


def title(target: Target, status: Status) -> str:
    limit = f" of {human(status.maxmemory)}" if status.maxmemory else ""
    return (
        f"{target}  shardis {status.shardis_version} (Redis {status.redis_version}), "
        f"up {duration(status.uptime_seconds)}\n"
        f"{number(status.operations_per_second)} ops/s, {number(status.keys)} keys, "
        f"{human(status.used_memory)}{limit} used, {number(status.clients)} clients"
    )


def cells(process: Process) -> list[str]:
    """Return a process's row for the process table."""
    kind = process["kind"]
    name = process_name(process)
    shard, worker = kind == "shard", kind == "worker"
    return [
        name,
        process["state"],
        str(process["pid"]),
        UNKNOWN if process["cpu_percent"] is None else f"{process['cpu_percent']:.1f}",
        short(process["ops_per_second"]),
        human(process["used_memory"]) if shard else "",
        human(process["rss"]),
        short(process["keys"]) if shard else "",
        short(process["slots"]) if shard else "",
        short(process["connections"]) if worker else "",
        "" if kind == "router" else str(process["restarts"]),
    ]


def process_table(status: Status) -> Table:
    made = table(COLUMNS, map(cells, status.processes), wraps=False)
    made.padding = (0, 1, 0, 0)
    return mark_unhealthy(made, [process["state"] in FINE for process in status.processes])


def mark_unhealthy(made: Table, is_healthy: Sequence[bool]) -> Table:
    """Colour the table's unhealthy rows red, and return it."""
    for row, is_fine in zip(made.rows, is_healthy, strict=True):
        row.style = None if is_fine else "red"
    return made


def table(columns: Sequence[str], rows: Iterable[Sequence[Any]], *, wraps: bool = True) -> Table:
    """Build a table with the headings `columns`.

    A column whose heading ends in " >" is right-aligned. Only the last column wraps long text, and
    only if `wraps` is set.
    """
    from rich.table import Table
    from rich.text import Text

    made = Table(box=None, pad_edge=False, header_style="bold")
    for name in columns:
        justify: Any = "right" if name.endswith(" >") else "left"
        no_wrap = not wraps or name != columns[-1]
        made.add_column(name.removesuffix(" >"), justify=justify, no_wrap=no_wrap)
    for row in rows:
        made.add_row(*(Text(printable(str(cell))) for cell in row))  # Text disables rich's markup
    return made


def command(words: Sequence[str]) -> str:
    """Format a command on one line, as it would be typed, truncating it if it is long."""
    text = " ".join(map(_argument, words))
    return text if len(text) <= COMMAND_CHARACTERS_MAX else text[:COMMAND_CHARACTERS_MAX] + " ..."


def _argument(word: str) -> str:
    """Quote an argument if redis-cli would need it quoted."""
    if word and word.isprintable() and not any(char in word for char in " \"'"):
        return word
    return '"' + printable(word.replace("\\", "\\\\").replace('"', '\\"')) + '"'


def wrapped(text: str, indent: int) -> str:
    """Wrap text to the page width, with a hanging indent."""
    lines = textwrap.wrap(printable(text), PAGE_COLUMNS - indent, break_on_hyphens=False)
    return ("\n" + " " * indent).join(lines)


def command_table(commands: Sequence[dict[str, Any]]) -> Table:
    rows = [
        [
            one["command"],
            number(one["calls_per_second"]),
            f"{one['microseconds_per_call']:.2f}",
            number(one.get("rejected_per_second", 0)),
        ]
        for one in commands
    ]
    return table(("command", "calls/s >", "us/call >", "rejected/s >"), rows)


def slot_table(status: Status) -> Table:
    rows = []
    for one in status.slots:
        shard, count = status.shards[one["shard"]], one["last"] - one["first"] + 1
        span, share = f"{one['first']}-{one['last']}", f"{count * 100 / SLOTS:.1f}%"
        rows.append((span, number(count), share, one["shard"], shard["pid"], shard["state"]))
    made = table(("slots", "count >", "share >", "shard >", "pid >", "state"), rows, wraps=False)
    return mark_unhealthy(made, [state in FINE for *_, state in rows])


def sync_progress(link: Link) -> str:
    read, total = link.sync_read_bytes or 0, link.sync_total_bytes
    return f"{read / total:.0%} of {human(total)}" if total else f"{human(read)} received"


def link_summary(link: Link) -> str:
    if link.state == "up":
        idle = duration(link.last_io_seconds or 0)
        return f"link up, {human(link.lag_bytes or 0)} to apply, last data {idle} ago"
    if link.state == "syncing":
        return f"full sync, {sync_progress(link)}"
    since = "" if link.down_seconds is None else f" for {duration(link.down_seconds)}"
    return f"link {link.state}{since}" + (f": {link.error}" if link.error else "")


def replication_section(replication: Replication) -> list[RenderableType]:
    """Render the server's replication role, links and problems.

    The list is empty for a healthy primary without replicas.
    """
    from rich.text import Text

    link = replication.link
    parts: list[RenderableType] = []
    if replication.damaged:
        parts.append(Text(printable(f"damaged: {replication.damaged}"), "red"))
    if replication.stuck:
        parts.append(Text(printable(f"stuck: {replication.stuck}"), "red"))
    if replication.stalled:
        text = f"stalled for {duration(replication.stalled_seconds)}: {replication.stalled}"
        parts.append(Text(printable(text), "red"))
    if link:
        text = f"replica of {address(link)} at offset {replication.offset}, {link_summary(link)}"
        parts.append(Text(printable(text), "" if link.state in ("up", "syncing") else "red"))
    elif replication.replicas:
        parts.append(f"primary at offset {replication.offset}")
    rows = [
        (
            *(address(one), one.state, one.offset),
            UNKNOWN if one.lag_bytes is None else human(one.lag_bytes),
            UNKNOWN if one.lag_seconds is None else f"{duration(one.lag_seconds)} ago",
        )
        for one in replication.replicas
    ]
    if rows:
        parts.append(table(("replica", "state", "offset >", "lag >", "last ack >"), rows))
    return parts


def shape_summary(status: Status) -> str:
    """Return a line with the shard count, why it was chosen, and what would change it."""
    shape, count = status.shape, len(status.shards)
    text = f"{count} shard{'s' * (count != 1)} ({shape['mode']}): {shape['reason']}."
    return f"{text} {shape['outlook'].rstrip('.')}."


def screen(
    target: Target, status: Status, commands: Sequence[dict[str, Any]] = ()
) -> RenderableType:
    """Render the output of `status`, or one frame of `top` with its busiest commands."""
    from rich.console import Group
    from rich.text import Text

    parts: list[RenderableType] = [Text(title(target, status)), "", process_table(status)]
    if status.errors_per_second is not None and status.connections_per_second is not None:
        errors, connections = (
            number(status.errors_per_second),
            number(status.connections_per_second),
        )
        parts += ["", Text(f"{errors} errors/s, {connections} new connections/s")]
    if status.shape:
        parts += ["", Text(wrapped(shape_summary(status), 0))]
    if problem := status.shape.get("move_problem"):
        parts.append(Text(wrapped(f"Some slots were not moved: {problem}.", 0)))
    if links := replication_section(status.replication):
        parts += ["", *links]
    if commands:
        parts += ["", command_table(commands)]
    return Group(*parts)


def show(*parts: RenderableType) -> None:
    """Print `parts` to stdout.

    If stdout is not a terminal, the line width is PIPE_COLUMNS, so that tables are not cut off.
    """
    from rich.console import Console

    console = Console(highlight=False, emoji=False)
    if not console.is_terminal:
        console = Console(highlight=False, emoji=False, width=PIPE_COLUMNS)
    for part in parts:
        console.print(part)


def slot_count(count: int) -> str:
    return "1 slot" if count == 1 else f"{count} slots"
