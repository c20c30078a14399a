"""shardctl accept-loss: makes a server that stopped serving after a data loss serve again."""

from __future__ import annotations

import click

from shardctl.common.client import Client, Target
from shardctl.common.options import print_result, server_command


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

    With sentinel-group, a replica that has not synced since it started becomes eligible for
    promotion. With min-sync-replicas, a server without a primary can then be elected on its own.
    """
    with Client(target) as client:
        if not yes:
            click.confirm(
                "Replicas will lose the missing keys too. Continue?", abort=True, err=True
            )
        client.call("SHARDIS", "ACCEPT-LOSS")
    print_result(as_json, {"damaged": False}, "Data loss accepted. The server is serving again.")
