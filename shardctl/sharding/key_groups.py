"""shardctl key-groups: shows and changes the rules that keep related keys in one slot."""

from __future__ import annotations

import json
import time
from itertools import zip_longest
from typing import Any, Final

import click

from protocol.settings.key_groups import COLON, NONE, KeyGroups, Rule, RuleError
from protocol.settings.words import bytes_of, text_of
from shardctl.common.client import Client, ServerError, Target
from shardctl.common.options import print_json, refuse, server_command
from shardctl.common.render import human
from shardctl.lifecycle.restart import GRACE
from shardctl.lifecycle.upgrade import wait_for_upgrade

POLL_SECONDS: Final = 0.05


@click.command("key-groups")
@click.argument("action", type=click.Choice(["add", "remove"]), required=False)
@click.argument("words", metavar="[PREFIX [RULE]]...", nargs=-1)
@click.option("--next-start", is_flag=True, help="Only store the change, for the next start.")
@click.option("--force", is_flag=True, help="Skip the disk space check.")
@GRACE
@server_command
def key_groups(
    *,
    target: Target,
    as_json: bool,
    action: str | None,
    words: tuple[str, ...],
    next_start: bool,
    force: bool,
    grace: int,
) -> None:
    """List, add or remove key groups.

    "add PREFIX 2" hashes the keys that start with PREFIX up to their second colon, which keeps
    related keys on one shard. The rule "2x_" counts underscores instead, and "{TAG}" gives all
    those keys one hash tag. Several pairs need only one restart. "remove PREFIX" deletes a rule.

    A server with one shard applies the change while it runs. With several, this checks the disk
    space, then restarts the server as "upgrade" does to convert the data; in a container, the
    change takes effect at the next start.
    """
    if action and (len(words) % 2 or not words if action == "add" else len(words) != 1):
        raise click.UsageError("Use 'key-groups add PREFIX RULE' or 'key-groups remove PREFIX'")
    with Client(target) as client:
        status = _status(client)
        active, before = _groups(status)
        if action is None:
            _show(active, before, as_json)
            return
        wanted, changes = before, list(zip_longest(words[::2], words[1::2]))
        for prefix, form in changes:
            wanted = _changed(active, wanted, bytes_of(prefix), form)
        if status.get("can_regroup") and not next_start:
            for prefix, form in changes:
                status = _regroup(client, prefix, form)
            _show(*_groups(status), as_json)
            return
        if wanted != active and not force and status["bytes_free"] < status["bytes_needed"]:
            refuse(
                f"The conversion may need {human(status['bytes_needed'])} in "
                f"{status['directory']}, but only {human(status['bytes_free'])} is free. Free "
                "some space, or use --force."
            )
        restarts = wanted != active and status["can_restart"] and not next_start
        if restarts and status.get("memory_free", 0) < status.get("memory_needed", 0):
            refuse(
                f"Restarting in place may need {human(status['memory_needed'])} of memory, but "
                f"only {human(status['memory_free'])} is free. Raise the memory limit, or use "
                "--next-start."
            )
        _store(client, status, before, wanted)
    if restarts:
        outcome = _restart(target, grace)
        if outcome["state"] == "interrupted":
            refuse(f"The restart failed: {outcome['error']}. Check 'shardctl key-groups'.")
        with Client(target) as client:
            if outcome["state"] == "failed":
                _store(client, status, wanted, before)
                refuse(f"The restart failed: {outcome['error']}. The key groups are unchanged.")
            status = _status(client)
        active, wanted = _groups(status)
        if not as_json:
            click.echo(f"Converted the data; clients paused for {outcome['pause_ms']:.0f} ms.")
    _show(active, wanted, as_json)


def learned_rules(client: Client) -> str:
    """Return the rules in effect, or "" if none was learned or this user may not see them."""
    try:
        active, _ = _groups(_status(client))
    except ServerError:
        return ""
    return _lines(active) if active.learned else ""


def _status(client: Client) -> dict[str, Any]:
    return dict(json.loads(client.call("SHARDIS", "KEY-GROUPS")))


def _groups(status: dict[str, Any]) -> tuple[KeyGroups, KeyGroups]:
    """Return the current `key-group` rules (implied hash tags), and those for the next start."""
    learned = KeyGroups.decode(status.get("learned", NONE)).rules
    active, stored = (KeyGroups.decode(status[name]).marked(learned) for name in ("active", "next"))
    return active, stored


def _changed(active: KeyGroups, stored: KeyGroups, prefix: bytes, form: str | None) -> KeyGroups:
    """Return the key group rules `stored`, with the rule for `prefix` set to `form`.

    `form` says what to hash, such as `2` (up to the second colon) or `{jobs}` (a fixed tag). None
    removes the rule. In that case, exit with an error unless the rule is in `stored` (the rules for
    the next start) or in `active` (those in use now).
    """
    if form is None:
        if all(rule.prefix != prefix for rule in active.rules + stored.rules):
            refuse(f"There is no key group with the prefix '{text_of(prefix)}'.")
        return stored.without(prefix)
    try:
        return stored.with_rule(Rule.parse(prefix, bytes_of(form)))
    except RuleError as error:
        raise click.UsageError(str(error)) from None


def _regroup(client: Client, prefix: str, form: str | None) -> dict[str, Any]:
    """Change how the running server hashes the keys that start with `prefix`, and wait until done.

    `form` says what to hash, such as `2` (up to the second colon) or `{jobs}` (a fixed tag). None
    removes the prefix's rule. Return the new reply to SHARDIS KEY-GROUPS, or exit on failure.
    """
    _await_regrouping(client)  # an earlier change may still be running
    client.call("SHARDIS", "REGROUP", prefix, *([] if form is None else [form]))
    status = _await_regrouping(client)
    if status["error"]:
        refuse(f"The key groups are unchanged for '{prefix}': {status['error']}.")
    return status


def _await_regrouping(client: Client) -> dict[str, Any]:
    while (status := _status(client))["regrouping"]:
        time.sleep(POLL_SECONDS)
    return status


def _store(client: Client, status: dict[str, Any], old: KeyGroups, new: KeyGroups) -> None:
    """Replace the stored rules. Raises ServerError if they are no longer `old`."""
    condition = ["IF-STORED", f"={old.encode()}"] if status.get("can_compare") else []
    client.call("SHARDIS", "SET-KEY-GROUPS", *condition, *new.words())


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
    notes = ("  (learned)" if rule in groups.learned else "" for rule in groups.rules)
    rules = [words + note for words, note in zip(groups.arguments(), notes, strict=True)]
    return "\n".join(f"key-group {rule}" for rule in rules or [NONE])


def _as_json(groups: KeyGroups) -> list[dict[str, Any]]:
    return [
        {"prefix": text_of(rule.prefix), **_form_as_json(rule)}
        | ({"learned": True} if rule in groups.learned else {})
        for rule in groups.rules
    ]


def _form_as_json(rule: Rule) -> dict[str, Any]:
    if rule.tag:
        return {"tag": text_of(rule.tag)}
    if rule.separator == COLON:
        return {"colons": rule.depth}
    return {"separator": text_of(rule.separator), "separators": rule.depth}
