"""shardctl shards: shows or changes the shard count of a running server."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Sequence
from typing import Any

import click

from protocol.settings.key_groups import RULES_KEPT
from shardctl.common import render
from shardctl.common.client import Client, ServerError, Target
from shardctl.common.options import EXIT_NO, print_json, refuse, server_command
from shardctl.common.status import parse_info, take_status
from shardctl.lifecycle.restart import GRACE
from shardctl.sharding.key_groups import learned_rules
from shardctl.sharding.move import AUTO_IS_OFF, Job, cancellable, is_auto, watch
from shardctl.sharding.restart_resize import restart_with


@click.command()
@click.argument("action", type=click.Choice(["add", "remove"]), required=False)
@click.argument("number", type=click.IntRange(min=0), required=False)
@click.option("--restart", is_flag=True, help="Resize by a restart, which needs less memory.")
@click.option("--yes", is_flag=True, help="Restart without asking for confirmation.")
@GRACE
@server_command
def shards(
    target: Target,
    as_json: bool,
    action: str | None,
    number: int | None,
    restart: bool,
    yes: bool,
    grace: int,
) -> None:
    """List, add or remove shards.

    "add" starts NUMBER shards (default: 1) and moves slots to them. "remove" moves the slots off
    shard NUMBER (default: the last), and the last shard takes over its number. The server stays
    online. Ctrl-C cancels the remaining moves; a shard that still owns slots is kept. The exit
    code is 1 unless all the moves finish.

    With --restart, this states the expected pause, then restarts the server as "upgrade" does and
    spreads the slots evenly. Where that cannot work, it prints the steps to take instead.
    """
    if action == "add" and number == 0:
        raise click.UsageError("add at least one shard")
    if restart:
        if action is None or (action == "remove" and number is not None):
            raise click.UsageError("--restart goes with 'add [NUMBER]' or a plain 'remove'")
        _restart(target, (number or 1) if action == "add" else -1, grace, yes, as_json)
        return
    with Client(target) as client, contextlib.ExitStack() as stack:
        if action is None:
            if number is not None:
                raise click.UsageError("Use 'shards add NUMBER' or 'shards remove NUMBER'")
            _show(client, as_json)
            return
        wanted: int = _figures(client)["wanted"]
        was_auto = is_auto(client)
        cancelled = stack.enter_context(cancellable())
        try:
            if action == "add":
                wanted += 1 if number is None else number
                client.call_patiently("CONFIG", "SET", "shards", str(wanted))
            else:
                wanted -= 1
                chosen = wanted if number is None else number
                client.call_patiently("SHARDIS", "REMOVE-SHARD", str(chosen))
        except ServerError as error:
            found = _figures(client)
            if not (refusal := found.get("problem")) or refusal not in str(error):
                raise
            has_learned = str(error).endswith(RULES_KEPT)
            if as_json:
                print_json({**found, "error": refusal, "moves": [], "learned_rules": has_learned})
            else:
                outcome = "No shard was added" if has_learned else "Nothing was changed"
                click.echo(f"{outcome}: {refusal}", err=True)
                if has_learned:
                    click.echo(f"{RULES_KEPT}\n{learned_rules(client)}".rstrip(), err=True)
                if "restart the server" in refusal:
                    click.echo("To resize by a restart, add --restart.", err=True)
            click.get_current_context().exit(EXIT_NO)
        if was_auto:
            click.echo(AUTO_IS_OFF.format("the count was set by hand"), err=True)
        if action == "add" and wanted == 1 + (number or 1) and not as_json:
            _show_placement(client, _figures(client))
        moved = watch(client, lambda: _moves(client), cancelled, quiet=as_json)
        found = _figures(client)
        has_file = _has_config_file(client)
    if as_json:
        print_json({**found, "moves": moved})
    else:
        click.echo(_summary(found, moved))
        if found.get("problem") and not found["error"]:
            click.echo(f"Some slots were not moved: {found['problem']}", err=True)
        if found["error"]:
            click.echo(found["error"], err=True)
        else:
            click.echo(_how_to_keep(found["shards"], has_file))
    has_moved = not found["error"] and all(job["state"] == "done" for job in moved)
    click.get_current_context().exit(0 if has_moved and found["shards"] == wanted else EXIT_NO)


def _restart(target: Target, change: int, grace: int, yes: bool, as_json: bool) -> None:
    with Client(target) as client:
        wanted, was_auto = _figures(client)["shards"] + change, is_auto(client)
    if not wanted:
        refuse("The only shard cannot be removed.")
    outcome = restart_with(target, wanted, grace, asks=not yes, as_json=as_json)
    with Client(target) as client:
        found, has_file = _figures(client) | outcome, _has_config_file(client)
        if wanted == 1 + change and not as_json:
            _show_placement(client, found)
    if found["shards"] != wanted:
        refuse(f"The server restarted with 'shards {found['shards']}'. Check its config file.")
    if was_auto:
        click.echo(AUTO_IS_OFF.format("the count was set by hand"), err=True)
    if as_json:
        print_json({**found, "moves": []})
    else:
        pause_ms = found["pause_ms"]
        count = f"{wanted} shard{'s' * (wanted != 1)}"
        if found["handed_over"]:
            click.echo(
                f"{target} has handed over, and has {count}; its own clients paused for "
                f"{pause_ms:.0f} ms. The new primary was not resized: check it with 'shardctl "
                "shards', and repeat this command on each member that has another count."
            )
        else:
            click.echo(f"{count}; clients paused for {pause_ms:.0f} ms")
        click.echo(_how_to_keep(wanted, has_file))


def _how_to_keep(count: int, has_file: bool) -> str:
    if has_file:
        return "Run 'shardctl config rewrite' to save this shard count in the config file."
    return f"To keep this count, start the server with --shards {count}."


def _has_config_file(client: Client) -> bool:
    return bool(parse_info(str(client.call("INFO", "server"))).get("config_file"))


def _show_placement(client: Client, found: dict[str, Any]) -> None:
    """Show what the server has concluded from its traffic, before splitting its only shard."""
    if rules := learned_rules(client):
        click.echo(f"These rules keep related keys on one shard:\n{rules}")
    if warning := found.get("warning"):
        advice = "'shardctl doctor' names the keys, and 'shardctl config set shards 1' goes back"
        click.echo(f"Warning: this may be slower than one shard: {warning}. {advice}.", err=True)
    if warning := found.get("library_warning"):
        advice = "Keep that state in keys, or go back with 'shardctl config set shards 1'"
        click.echo(f"Warning: functions may return wrong results: {warning}. {advice}.", err=True)


def _figures(client: Client) -> dict[str, Any]:
    """Fetch the resizing status from SHARDIS SHARDS."""
    found: dict[str, Any] = json.loads(client.call("SHARDIS", "SHARDS"))
    return found


def _moves(client: Client) -> tuple[Sequence[int], bool]:
    found = _figures(client)
    return found["moves"], not found["changing"]


def _summary(found: dict[str, Any], moved: Sequence[Job]) -> str:
    pause = max((job["pause_ms_max"] for job in moved), default=0.0)
    return (
        f"{found['shards']} shard{'s' * (found['shards'] != 1)}; "
        f"{sum(job['slots_moved'] for job in moved)} slots moved with "
        f"{render.number(sum(job['keys'] for job in moved))} keys; "
        f"longest pause {pause} ms"
    )


def _show(client: Client, as_json: bool) -> None:
    status = take_status(client)
    if as_json:
        print_json(status.shards)
    else:
        columns = ("shard >", "pid >", "slots >", "keys >", "memory >", "state")
        rows = [
            [
                str(shard["index"]),
                str(shard["pid"]),
                render.number(shard["slots"]),
                render.number(shard["keys"]),
                render.human(shard["used_memory"]),
                shard["state"],
            ]
            for shard in status.shards
        ]
        render.show(render.table(columns, rows))
