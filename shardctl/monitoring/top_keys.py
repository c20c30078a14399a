"""shardctl hot and big: show the busiest and largest keys that the shards track, without a SCAN."""

from __future__ import annotations

import time
from typing import Any, Final

import click

from shardctl.common import render
from shardctl.common.client import Client, Target, as_dict
from shardctl.common.options import count_option, print_json, server_command
from shardctl.common.quantities import Duration

SAMPLED_SECONDS: Final = 2
"""Rates from a shorter sampling period are unreliable."""
POLL_SECONDS: Final = 0.25
COUNT = count_option(10, click.IntRange(1, 20), "Keys to show.")
WAIT = click.option(
    "--wait",
    default=10.0,
    show_default=True,
    type=Duration(),
    help="Maximum seconds to wait for the shards to collect key statistics.",
)


def ask(client: Client, wait: float, progress: str, enough: float, *words: str) -> dict[str, Any]:
    """Poll the command `words` until the shards have collected enough data, and return its reply.

    Polling stops when the reply's field named `progress` reaches `enough`, or after `wait` seconds.
    """
    deadline = time.monotonic() + wait
    while True:
        found = as_dict(client.call(*words))
        found["keys"] = [as_dict(key) for key in found["keys"]]
        if float(found[progress]) >= enough or time.monotonic() >= deadline:
            return found
        time.sleep(POLL_SECONDS)


@click.command()
@COUNT
@WAIT
@server_command
def hot(target: Target, as_json: bool, count: int, wait: float) -> None:
    """Show the most frequently accessed keys.

    Rates are estimated by sampling the last 10 seconds.
    """
    with Client(target, exact=not as_json) as client:
        words = ("OBJECT", "HOTKEYS", "COUNT", str(count))
        keys = ask(client, wait, "sampled.seconds", SAMPLED_SECONDS, *words)["keys"]
    for key in keys:
        key["ops.per-sec"] = float(key["ops.per-sec"])
    if as_json:
        print_json(
            [
                {
                    **{name: key[name] for name in ("key", "db", "shard")},
                    "ops_per_second": key["ops.per-sec"],
                }
                for key in keys
            ]
        )
        return
    rows = [[f"{one['ops.per-sec']:,.1f}", one["shard"], one["db"], one["key"]] for one in keys]
    render.show(render.table(("ops/s >", "shard >", "db >", "key"), rows))


@click.command()
@click.option(
    "--by",
    type=click.Choice(["memory", "length"]),
    default="memory",
    show_default=True,
    help="Rank by memory usage or by number of elements.",
)
@COUNT
@WAIT
@server_command
def big(target: Target, as_json: bool, by: str, count: int, wait: float) -> None:
    """Show the largest keys by memory or length.

    Shards scan their keys in the background. For a full client-side scan with totals by type, use
    'bigkeys'.
    """
    with Client(target, exact=not as_json) as client:
        words = ("MEMORY", "BIGKEYS", "BY", by, "COUNT", str(count))
        found = ask(client, wait, "checked.percentage", 100, *words)
    checked = float(found["checked.percentage"])
    if as_json:
        print_json({"checked_percent": checked, "keys": found["keys"]})
        return
    rows = [
        [
            render.human(one["bytes"]),
            f"{one['length']:,}",
            *(one[name] for name in ("type", "shard", "db", "key")),
        ]
        for one in found["keys"]
    ]
    render.show(render.table(("memory >", "length >", "type", "shard >", "db >", "key"), rows))
    if checked < 100:
        click.echo(f"Partial result: {checked:.0f}% of keys scanned. Try again later.", err=True)
