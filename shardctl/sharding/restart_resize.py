"""shardctl shards --restart: changes the shard count by restarting the server in place."""

from __future__ import annotations

import json
from typing import Any, Final

import click

from shardctl.common import render
from shardctl.common.client import Client, Target
from shardctl.common.options import EXIT_NO, print_json, refuse
from shardctl.lifecycle.failover import announce_restart, leads_group
from shardctl.lifecycle.upgrade import wait_for_upgrade

PRIMARY_LAST: Final = (
    "Only this member is resized, and a replica takes over with its own shard count. To resize the "
    "group, run this on the replicas first."
)


def restart_with(
    target: Target, count: int, grace: int, *, asks: bool, as_json: bool
) -> dict[str, Any]:
    """State the expected pause and restart with `count` shards.

    Return the real "pause_ms", the server's warnings about the split, and whether
    the server has "handed_over" to another primary.
    Exit if the restart is impossible, is declined or fails.
    """
    request = "SHARDIS", "UPGRADE", str(grace), "SHARDS", str(count)
    with Client(target) as client:
        plan = json.loads(client.call_patiently(*request, "DRYRUN"))
        is_primary = leads_group(client)
    if plan["refusal"]:
        _explain(plan, as_json)
        click.get_current_context().exit(EXIT_NO)
    click.echo(_pause(plan), err=True)
    if is_primary:
        click.echo(PRIMARY_LAST, err=True)
    if asks and not click.confirm("Restart the server?", err=True):
        refuse("Nothing was changed.")
    announce_restart(target)
    with Client(target) as client:
        warnings = json.loads(client.call_patiently(*request))
    outcome = wait_for_upgrade(target)
    if outcome["state"] != "done":
        refuse(f"The restart failed: {outcome['error']}. Check 'shardctl shards'.")
    return {"pause_ms": float(outcome["pause_ms"]), **warnings, "handed_over": is_primary}


def _pause(plan: dict[str, Any]) -> str:
    return (
        "The restart disconnects all clients, and is expected to pause the server for about "
        f"{render.duration(plan['pause_seconds'])}."
    )


def _explain(plan: dict[str, Any], as_json: bool) -> None:
    if as_json:
        print_json({**plan, "error": plan["refusal"]})
        return
    click.echo(f"Nothing was changed: {plan['refusal']}. To resize:", err=True)
    for number, step in enumerate(plan["steps"], 1):
        click.echo(f"{number}. {step}", err=True)
    click.echo(_pause(plan), err=True)
