"""shardctl key-groups: shows and changes the rules that keep related keys in one slot."""

from __future__ import annotations

import json
from typing import Any

import click

from protocol.key_groups import COLON, COLONS_MAX, NONE, KeyGroups, Rule, RuleError
from protocol.words import bytes_of, text_of
from shardctl.common.client import Client, ServerError, Target
from shardctl.common.options import print_json, refuse, server_command
from shardctl.common.render import human
from shardctl.lifecycle.restart import GRACE
from shardctl.lifecycle.upgrade import wait_for_upgrade


@click.command("key-groups")
@click.argument("action", type=click.Choice(["add", "remove"]), required=False)
@click.argument("prefix", required=False)
@click.argument("colons", metavar="[N]", type=click.IntRange(1, COLONS_MAX), required=False)
@click.option("--next-start", is_flag=True, help="Store the change without restarting the server.")
@click.option("--force", is_flag=True, help="Skip the disk space check.")
@GRACE
@server_command
def key_groups(
    *,
    target: Target,
    as_json: bool,
    action: str | None,
    prefix: str | None,
    colons: int | None,
    next_start: bool,
    force: bool,
    grace: int,
) -> None:
    """List, add or remove key groups.

    "add PREFIX N" hashes the keys that start with PREFIX up to their Nth colon, which keeps related
    keys on one shard. "remove PREFIX" deletes a rule. Both check the disk space, then restart the
    server as "upgrade" does to convert the data. In a container, the change takes effect at the
    next start.
    """
    if action and (prefix is None or (colons is None) == (action == "add")):
        raise click.UsageError("Use 'key-groups add PREFIX N' or 'key-groups remove PREFIX'")
    with Client(target) as client:
        status = _status(client)
        active, before = KeyGroups.decode(status["active"]), KeyGroups.decode(status["next"])
        if prefix is None:
            _show(active, before, as_json)
            return
        wanted = _changed(active, before, bytes_of(prefix), colons)
        if wanted != active and not force and status["bytes_free"] < status["bytes_needed"]:
            refuse(
                f"The conversion may need {human(status['bytes_needed'])} in "
                f"{status['directory']}, but only {human(status['bytes_free'])} is free. Free "
                "some space, or use --force."
            )
        _store(client, wanted)
    if wanted != active and status["can_restart"] and not next_start:
        outcome = _restart(target, grace)
        if outcome["state"] == "interrupted":
            refuse(f"The restart failed: {outcome['error']}. Check 'shardctl key-groups'.")
        with Client(target) as client:
            if outcome["state"] == "failed":
                _store(client, before)
                refuse(f"The restart failed: {outcome['error']}. The key groups are unchanged.")
            status = _status(client)
        active, wanted = KeyGroups.decode(status["active"]), KeyGroups.decode(status["next"])
        if not as_json:
            click.echo(f"Converted the data; clients paused for {outcome['pause_ms']:.0f} ms.")
    _show(active, wanted, as_json)


def _status(client: Client) -> dict[str, Any]:
    return dict(json.loads(client.call("SHARDIS", "KEY-GROUPS")))


def _changed(active: KeyGroups, stored: KeyGroups, prefix: bytes, colons: int | None) -> KeyGroups:
    """The stored rules with this one added, or without it if there is no number."""
    rules = {rule.prefix: rule for rule in stored.rules}
    if colons is not None:
        rules[prefix] = Rule(prefix, colons)
    elif rules.pop(prefix, None) is None and all(r.prefix != prefix for r in active.rules):
        refuse(f"There is no key group with the prefix '{text_of(prefix)}'.")
    try:
        return KeyGroups.of(rules.values())
    except RuleError as error:
        raise click.UsageError(str(error)) from None


def _store(client: Client, groups: KeyGroups) -> None:
    client.call("SHARDIS", "SET-KEY-GROUPS", *groups.words())


def _restart(target: Target, grace: int) -> dict[str, Any]:
    with Client(target) as client:
        try:
            client.call("SHARDIS", "UPGRADE", str(grace))
        except ServerError as error:
            return {"state": "failed", "error": str(error).removeprefix("ERR ")}
    return wait_for_upgrade(target)


def _show(active: KeyGroups, pending: KeyGroups, as_json: bool) -> None:
    if as_json:
        print_json({"active": _as_json(active), "next_start": _as_json(pending)})
        return
    click.echo(_lines(active))
    if pending != active:
        click.echo(f"\nThe next start converts the data to:\n{_lines(pending)}")


def _lines(groups: KeyGroups) -> str:
    return "\n".join(f"key-group {rule}" for rule in groups.arguments() or [NONE])


def _as_json(groups: KeyGroups) -> list[dict[str, Any]]:
    return [{"prefix": text_of(rule.prefix), **_form_as_json(rule)} for rule in groups.rules]


def _form_as_json(rule: Rule) -> dict[str, Any]:
    if rule.tag:
        return {"tag": text_of(rule.tag)}
    if rule.separator == COLON:
        return {"colons": rule.depth}
    return {"separator": text_of(rule.separator), "separators": rule.depth}
