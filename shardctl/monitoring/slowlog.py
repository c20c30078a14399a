"""shardctl slowlog: shows the slow log, merged from all processes."""

from __future__ import annotations

import time
from dataclasses import asdict, dataclass
from typing import Any

import click

from shardctl.common import render
from shardctl.common.client import Client, ProtocolError, Target
from shardctl.common.options import count_option, print_json, server_command


@dataclass(frozen=True, slots=True)
class Entry:
    """A command that took longer than slowlog-log-slower-than."""

    time: int  # Unix time in seconds
    microseconds: int
    words: list[str]  # the server truncates long arguments, and keeps at most 32
    client: str  # the client's address
    name: str  # set by CLIENT SETNAME


def entries(client: Client, count: int) -> list[Entry]:
    """Fetch the newest `count` slow log entries, or all of them if `count` is -1.

    Raises ServerError, ProtocolError, OSError.
    """
    return parse_entries(client.call("SLOWLOG", "GET", str(count)))


def parse_entries(reply: Any) -> list[Entry]:
    """Parse the reply to SLOWLOG GET. Raises ProtocolError."""
    try:
        return [
            Entry(int(when), int(us), [str(word) for word in words], str(address), str(name))
            for _, when, us, words, address, name in reply
        ]
    except TypeError, ValueError:
        raise ProtocolError("unexpected reply to SLOWLOG GET") from None


@click.command()
@count_option(20, click.IntRange(min=-1), "Entries to show; -1 for all.")
@click.option("--slowest", is_flag=True, help="Sort by duration instead of newest first.")
@click.option("--reset", is_flag=True, help="Clear the slow log after reading it.")
@server_command
def slowlog(target: Target, as_json: bool, count: int, slowest: bool, reset: bool) -> None:
    """Show the slow log.

    A slow command delays all other commands on its shard. The server keeps the last slowlog-max-len
    commands that ran longer than slowlog-log-slower-than microseconds, excluding queueing time.
    """
    with Client(target, exact=not as_json) as client:
        found = entries(client, -1 if slowest else count)
        if reset:
            client.call("SLOWLOG", "RESET")
    if slowest:
        found.sort(key=lambda entry: -entry.microseconds)
        found = found[: count if count >= 0 else None]
    if as_json:
        print_json([asdict(entry) for entry in found])
        return
    rows: list[list[Any]] = [
        [
            time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(entry.time)),
            f"{entry.microseconds / 1000:,.1f}",
            entry.name or entry.client,
            render.command(entry.words),
        ]
        for entry in found
    ]
    render.show(render.table(("time", "ms >", "client", "command"), rows))
