"""shardctl rebalance: give each shard its share of the keys, or of the slots."""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from typing import Any, Final

import click

from cluster.balance import Plan, make_plan
from shardctl import render
from shardctl.admin import call_admin
from shardctl.client import Client, Target
from shardctl.figures import parse_fields, parse_info, take_status
from shardctl.key_slots import SLOTS
from shardctl.move import pace, pace_options, report, run
from shardctl.options import print_json, server_command

THRESHOLD_PERCENT: Final = 5.0
SAMPLED_SECONDS: Final = 3.0
"""After so long the shards know enough of what their slots get."""
ESTIMATES: Final = {"memory": "memory", "operations": "ops_per_sec"}  # fields of INFO slotstats


def named(slots: Sequence[int]) -> str:
    """Ascending slots as ranges: 0-5460,7000."""
    ranges: list[list[int]] = []
    for slot in slots:
        if ranges and ranges[-1][1] == slot - 1:
            ranges[-1][1] = slot
        else:
            ranges.append([slot, slot])
    return ",".join(f"{first}-{last}" if first < last else str(first) for first, last in ranges)


def parse_weights(texts: Sequence[str], shards: int) -> list[float]:
    """A weight for each shard, 1 unless it is named. Raises click.BadParameter."""
    weights = [1.0] * shards
    for text in texts:
        shard, _, weight = text.partition("=")
        try:
            weights[int(shard)] = max(float(weight), 0.0)
        except (ValueError, IndexError):
            raise click.BadParameter(
                f"{text!r} is not SHARD=WEIGHT with a shard from 0 to {shards - 1}"
            ) from None
    if not sum(weights):
        raise click.BadParameter("at least one shard must have a positive weight")
    return weights


def take_loads(client: Client, by: str) -> list[float]:
    """What each slot has of it. Raises ServerError, ProtocolError, OSError."""
    if by == "keys":
        return list(json.loads(call_admin(client, "SLOT-KEYS")))
    if by == "slots":
        return [1.0] * SLOTS
    client.call("INFO", "slotstats")  # the shards begin to look
    time.sleep(SAMPLED_SECONDS)
    loads = [0.0] * SLOTS
    for name, value in parse_info(client.call("INFO", "slotstats")).items():
        loads[int(name.removeprefix("slot_"))] += parse_fields(value)[ESTIMATES[by]]
    return loads


def take_plan(
    client: Client, by: str, weights: Sequence[str] = (), threshold: float = THRESHOLD_PERCENT
) -> Plan:
    """What would give each shard its share: no moves if none has more than `threshold` above it."""
    from cluster.slot_map import owners_of  # with what reads files

    status = take_status(client)
    owners = owners_of([(one["first"], one["last"], one["shard"]) for one in status.slots])
    loads = take_loads(client, by)
    plan = make_plan(owners, loads, parse_weights(weights, len(status.shards)))
    if plan.skew(plan.before) <= 1 + threshold / 100:
        plan.moves.clear()
    return plan


@click.command()
@click.option(
    "--by",
    type=click.Choice(["keys", "slots", "memory", "operations", "ops"]),
    default="keys",
    show_default=True,
    help="Metric to balance.",
)
@click.option(
    "--weight",
    "weights",
    multiple=True,
    metavar="SHARD=N",
    help="Relative weight of a shard (default: 1). Repeatable.",
)
@click.option(
    "--threshold",
    default=THRESHOLD_PERCENT,
    show_default=True,
    help="Do nothing unless a shard exceeds its share by this percentage.",
)
@click.option("--dry-run", is_flag=True, help="Show the plan without moving slots.")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@pace_options
@server_command
def rebalance(
    target: Target,
    as_json: bool,
    by: str,
    weights: tuple[str, ...],
    threshold: float,
    dry_run: bool,
    yes: bool,
    max_rate: int | None,
    pipeline: int | None,
) -> None:
    """Move slots to balance keys, slots, memory or operations across shards.

    The server stays online. Ctrl-C cancels the remaining moves; run the command again to resume.
    """
    by = "operations" if by == "ops" else by
    with Client(target) as client:
        plan = take_plan(client, by, weights, threshold)
        if dry_run or not plan.moves:
            _show(plan, by, as_json)
            return
        if not as_json:
            _show(plan, by, as_json)
        if not yes:
            click.confirm("Move these slots?", abort=True, err=True)
        wanted = [(named(slots), to) for slots, _, to in plan.moves]
        found = run(client, wanted, pace(max_rate, pipeline), quiet=as_json)
    report(found, as_json)


def _show(plan: Plan, by: str, as_json: bool) -> None:
    if as_json:
        print_json(
            {
                "moves": [
                    {"slots": named(slots), "from": source, "to": to}
                    for slots, source, to in plan.moves
                ],
                "by": by,
                "before": plan.before,
                "after": plan.after if plan.moves else plan.before,
            }
        )
    elif plan.moves:
        render.show(_table(plan, by))
    else:
        click.echo(
            f"Already balanced by {by}: the most loaded shard has {plan.skew(plan.before):.2f} "
            "times its share"
        )


def _table(plan: Plan, by: str) -> Any:
    rows = []
    for shard, (before, after) in enumerate(zip(plan.before, plan.after, strict=True)):
        gives = sum(len(slots) for slots, source, _ in plan.moves if source == shard)
        gets = sum(len(slots) for slots, _, to in plan.moves if to == shard)
        slots = (f"{count} slots" if count else "" for count in (gives, gets))
        rows.append([shard, render.number(before), render.number(after), *slots])
    return render.table(("shard >", f"{by} before >", "after >", "outgoing >", "incoming >"), rows)
