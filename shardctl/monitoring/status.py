"""shardctl status: shows the state of each process of a running server."""

from __future__ import annotations

import time
from dataclasses import asdict
from typing import Any

import click

from shardctl.common import nodes, render
from shardctl.common.client import Client, Target
from shardctl.common.options import EXIT_NO, print_json, server_command
from shardctl.common.quantities import Duration
from shardctl.common.status import Status, add_rates, take_status

SAMPLE_SECONDS = 0.5


def as_json_object(status: Status) -> dict[str, Any]:
    """Return a status as a dict for the --json output of `status` and `top`."""
    found = asdict(status)
    del found["taken"], found["commands"], found["counters"]
    return {**found, "healthy": status.healthy}


@click.command()
@click.option(
    "--sample",
    "sample_seconds",
    default=SAMPLE_SECONDS,
    show_default=True,
    type=Duration(0, 60),
    help="Seconds over which to measure CPU and ops/s; 0 to skip them.",
)
@server_command
def status(target: Target, as_json: bool, sample_seconds: float) -> None:
    """Show the state and resource usage of each process, and the replication links.

    Exits with 1 if any process is down or the server is damaged.
    """
    with Client(target) as client:
        found = take_status(client)
        if sample_seconds:
            time.sleep(sample_seconds)
            earlier, found = found, take_status(client)
            add_rates(found, earlier)
        cluster = nodes.visible_cluster(client)
    if as_json:
        print_json(as_json_object(found) | ({"cluster": asdict(cluster)} if cluster else {}))
    else:
        render.show(render.screen(target, found))
        if cluster is not None:
            render.show("", cluster.summary, "", nodes.table(cluster))
    click.get_current_context().exit(0 if found.healthy else EXIT_NO)
