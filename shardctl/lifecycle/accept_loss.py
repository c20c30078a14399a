"""shardctl accept-loss: makes a server that stopped serving after a data loss serve again."""

from __future__ import annotations

import os
import time
from dataclasses import replace
from typing import Final

import click

from replication.election.identity import STANDING_FIELD, Standing
from shardctl.common.client import Client, ServerError, Target, config_of
from shardctl.common.options import print_result, refuse, server_command
from shardctl.common.status import parse_info

NEED_REPLICAS: Final = "min-sync-replicas", "min-replicas-to-write"
WAIT_SECONDS_MAX: Final = 60.0
POLL_SECONDS: Final = 0.2
QUERY_SECONDS_MAX: Final = 15.0
"""How long a server may take to find out that the rest of its group does not answer."""


@click.command("accept-loss")
@click.option("--yes", is_flag=True, help="Skip the confirmation.")
@server_command
def accept_loss(target: Target, as_json: bool, yes: bool) -> None:
    """Let a damaged server serve its remaining data.

    A replicated server is damaged when a shard crashes without an AOF. Its replicas may still
    have the lost keys, and will lose them when they sync. To keep the keys, promote a replica
    instead, and make this server follow it with REPLICAOF.

    A shard that stays down because it cannot load its files restarts empty. The files are kept
    as *.unloadable.

    With sentinel-group, the sentinels may then promote this server although it may lack writes.
    If no other member answers, it becomes the primary at once, and min-sync-replicas and
    min-replicas-to-write are set to 0. The command fails unless the server serves within a minute.
    """
    patient = replace(target, timeout_seconds=max(target.timeout_seconds, QUERY_SECONDS_MAX))
    with Client(patient) as client:
        if not yes:
            click.confirm(
                "Replicas will lose the missing keys too. Continue?", abort=True, err=True
            )
        client.call("SHARDIS", "ACCEPT-LOSS")
    lowered: dict[str, str] = {}
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while problem := _advance(patient, lowered):
        if time.monotonic() > deadline:
            text = f"Data loss accepted, but the server is not serving yet: {problem}"
            refuse(f"{text}\nIts log says what it is waiting for.", as_json, damaged=False)
        time.sleep(POLL_SECONDS)
    if lowered:
        words = " ".join(f"{name} {value}" for name, value in lowered.items())
        click.echo(
            "No other member answers, so this server now accepts writes without a replica. Once it "
            f"has replicas again, run: CONFIG SET {words}",
            err=True,
        )
    print_result(as_json, {"damaged": False}, "Data loss accepted. The server is serving again.")


def _advance(target: Target, lowered: dict[str, str]) -> str:
    """Return why the server does not serve yet, or "" if it does.

    On the last server of a group, turn off the directives that wait for a replica, and record their
    old values in `lowered`.
    """
    try:
        with Client(target) as client:
            try:
                info = parse_info(client.call("INFO", "replication"))
            except ServerError:  # the user may be allowed nothing but SHARDIS
                return ""
            if "sentinel_state" not in info:
                return info.get("damaged_reason", "")
            if info.get(STANDING_FIELD) == Standing.ALONE:
                values = {x: y for x, y in config_of(client, *NEED_REPLICAS).items() if y != "0"}
                if values:
                    client.call("CONFIG", "SET", *(x for name in values for x in (name, "0")))
                    lowered |= values
            # Deleting a key that does not exist passes every check of a write, and changes nothing.
            probe = "DEL" if info["role"] == "master" else "EXISTS"
            client.call(probe, f"shardctl:probe:{os.urandom(16).hex()}")
            state = info["sentinel_state"]
            if info.get("master_link_status") == "down":
                return "it is a replica without a primary"
            return "" if state == "ready" else f"its sentinel_state is {state}"
    except (ServerError, ConnectionError) as error:  # a change of role closes the connection
        return str(error)
