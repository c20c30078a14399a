"""shardctl shards --restart: changes the shard count by restarting the server in place."""

from __future__ import annotations

import json
from typing import Any

import click

from shardctl.common import render
from shardctl.common.client import Client, Target
from shardctl.common.options import EXIT_NO, print_json, refuse
from shardctl.lifecycle.failover import move_primary_away
from shardctl.lifecycle.upgrade import wait_for_upgrade


def restart_with(
    target: Target, count: int, grace: int, *, asks: bool, as_json: bool
) -> dict[str, Any]:
    """State the expected pause and restart with `count` shards.

    Return the real "pause_ms", and any "warning" that the split may slow the traffic down.
    Exit if the restart is impossible, is declined or fails.
    """
    request = "SHARDIS", "UPGRADE", str(grace), "SHARDS", str(count)
    with Client(target) as client:
        plan = json.loads(client.call_patiently(*request, "DRYRUN"))
    if plan["refusal"]:
        _explain(plan, as_json)
        click.get_current_context().exit(EXIT_NO)
    click.echo(_pause(plan), err=True)
    if asks and not click.confirm("Restart the server?", err=True):
        refuse("Nothing was changed.")
    move_primary_away(target)
    with Client(target) as client:
        warning = json.loads(client.call_patiently(*request))["warning"]
    outcome = wait_for_upgrade(target)
    if outcome["state"] != "done":
        refuse(f"The restart failed: {outcome['error']}. Check 'shardctl shards'.")
    return {"pause_ms": float(outcome["pause_ms"]), "warning": warning}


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
