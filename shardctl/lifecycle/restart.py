"""shardctl restart: restarts a server's processes one at a time, while the others keep serving."""

from __future__ import annotations

import json
import time
from typing import Any, Final

import click

from shardctl.common.client import Client, ServerError, Target
from shardctl.common.options import EXIT_NO, print_json, server_command
from shardctl.common.quantities import Duration
from shardctl.common.status import parse_info
from shardctl.lifecycle.failover import announce_restart

LOOK_SECONDS: Final = 0.1
RECONNECTS_MAX: Final = 3
"""The limit on consecutive reconnects. The worker that serves our connection may restart too."""
GRACE: Final = click.option(
    "--grace",
    default=10,
    show_default=True,
    type=Duration(0, 3600, whole=True),
    help="Seconds that clients get to finish transactions, blocking commands and subscriptions.",
)

Job = dict[str, Any]
"""A restart job, as reported by SHARDIS RESTARTS."""


@click.command()
@click.argument("what", type=click.Choice(["worker", "shard", "workers", "shards"]))
@click.argument("number", required=False, type=click.IntRange(min=0))
@GRACE
@server_command
def restart(target: Target, as_json: bool, what: str, number: int | None, grace: int) -> None:
    """Restart one worker or shard, or all of them in turn.

    Examples: "worker 0", "shard 2", "workers", "shards". A worker disconnects its clients between
    commands. Commands for a restarting shard wait until it has reloaded its data. The primary of
    a group first hands over to a replica.
    """
    if (number is None) != what.endswith("s"):
        raise click.UsageError(
            "use 'worker N' or 'shard N' for one process, 'workers' or 'shards' for all"
        )
    announce_restart(target)
    with Client(target) as client:
        names = [f"{what} {number}"] if number is not None else _all(client, what)
        wanted = client.call("SHARDIS", "RESTART", str(grace), *names)
    job = _finished(target, wanted)
    if as_json:
        print_json(job)
    else:
        for one in job["done"]:
            waited = f"; commands paused for {one['pause_ms']:.0f} ms" if one["pause_ms"] else ""
            clients = one["late_clients"]
            late = f"; {clients} clients exceeded the grace period" if clients else ""
            click.echo(f"{one['name']} restarted in {one['seconds']:.1f} s{waited}{late}")
        if job["error"]:
            click.echo(job["error"], err=True)
    click.get_current_context().exit(0 if job["state"] == "done" else EXIT_NO)


def _all(client: Client, what: str) -> list[str]:
    """Return names such as "worker 0" for all processes of a kind: "workers" or "shards"."""
    if (count := parse_info(client.call("INFO", what)).get(what)) is None:
        raise ServerError(f"INFO does not report the number of {what}")
    return [f"{what[:-1]} {index}" for index in range(int(count))]


def _finished(target: Target, number: int) -> Job:
    """Wait for the restart job with the ID `number` to finish, and return the job.

    Reconnects as needed. Raises ServerError, OSError.
    """
    failures = 0
    while True:
        try:
            with Client(target) as client:
                while True:
                    jobs = json.loads(client.call("SHARDIS", "RESTARTS"))
                    failures = 0
                    (job,) = (job for job in jobs if job["id"] == number)
                    if job["state"] in ("done", "failed"):
                        return dict(job)
                    time.sleep(LOOK_SECONDS)
        except OSError:
            failures += 1
            if failures > RECONNECTS_MAX:
                raise
