"""shardctl rebalance: moves slots to even out the load on shards or on cluster nodes."""

from __future__ import annotations

import json
import math
import time
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from typing import Any, Final

import click
from click.core import ParameterSource

from cluster.balance import Plan, make_plan
from shardctl.common import render
from shardctl.common.client import Client, ServerError, Target
from shardctl.common.escaping import printable
from shardctl.common.key_slots import SLOTS
from shardctl.common.nodes import is_node
from shardctl.common.options import EXIT_NO, print_json, refuse, server_command
from shardctl.common.status import Status, add_rates, parse_fields, parse_info, take_status
from shardctl.diagnosis.checks.shard_skew import describe_placement, is_uneven_on_purpose, sparsest
from shardctl.sharding.move import await_queued, pace, pace_options, plan_words, report, run
from shardctl.sharding.node_moves import Mover, Primaries, count_keys

THRESHOLD_PERCENT: Final = 5.0
NODES_AT_ONCE: Final = 32
EMPTY_SLOT_LOAD: Final = 2.0**-20
"""The load assumed for every slot of an empty cluster, so that its slot counts get balanced."""
SAMPLED_SECONDS: Final = 3.0
"""How long the shards sample before their per-slot estimates are usable."""
SHARDIS_ONLY: Final = ("memory", "operations")
NOISE_SIGMAS: Final = 3
CPU_SAMPLE_SECONDS: Final = 1.0

Verdict = dict[str, Any]
"""The reply to SHARDIS MOVE DRYRUN. It is empty if the server was not asked, or would not say."""


def named(slots: Sequence[int]) -> str:
    """Format ascending slots as ranges: 0-5460,7000."""
    ranges: list[list[int]] = []
    for slot in slots:
        if ranges and ranges[-1][1] == slot - 1:
            ranges[-1][1] = slot
        else:
            ranges.append([slot, slot])
    return ",".join(f"{first}-{last}" if first < last else str(first) for first, last in ranges)


def as_range(slots: str) -> str:
    """Write a single slot as a range, since SHARDIS MOVE takes a bare one as consent to a stall."""
    return f"{slots}-{slots}" if slots.isdecimal() else slots


def parse_weights(texts: Sequence[str], shards: int) -> list[float]:
    """Parse SHARD=WEIGHT options into one weight per shard, default 1.

    Raises click.BadParameter.
    """
    weights = [1.0] * shards
    for text in texts:
        shard, _, weight = text.partition("=")
        try:
            if int(shard) < 0 or not math.isfinite(float(weight)):
                raise ValueError(text)
            weights[int(shard)] = max(float(weight), 0.0)
        except ValueError, IndexError:
            raise click.BadParameter(
                f"{text!r} is not SHARD=WEIGHT with a shard from 0 to {shards - 1}"
            ) from None
    if not sum(weights):
        raise click.BadParameter("at least one shard must have a positive weight")
    return weights


def take_loads(client: Client, by: str) -> list[float]:
    """Return each slot's load, as measured by `by`: keys, slots (1 each), memory or operations.

    Raises ServerError, ProtocolError, OSError.
    """
    if by == "keys":
        return list(json.loads(client.call("SHARDIS", "SLOT-KEYS")))
    if by == "slots":
        return [1.0] * SLOTS
    if by == "memory":
        return list(json.loads(client.call_patiently("SHARDIS", "SLOT-MEMORY")))
    before, began = _slot_stats(client), time.monotonic()  # this also starts the sampling
    time.sleep(SAMPLED_SECONDS)
    after, seconds = _slot_stats(client), time.monotonic() - began
    loads = [0.0] * SLOTS
    for slot, fields in after.items():
        loads[slot] = max(fields["ops"] - before.get(slot, {}).get("ops", 0), 0) / seconds
    return loads


def _slot_stats(client: Client) -> dict[int, dict[str, Any]]:
    lines = parse_info(client.call("INFO", "slotstats")).items()
    return {int(name.removeprefix("slot_")): parse_fields(value) for name, value in lines}


def take_plan(
    client: Client,
    by: str,
    weights: Sequence[str] = (),
    threshold: float = THRESHOLD_PERCENT,
    keeps_placement: bool = False,
) -> tuple[Plan, Verdict]:
    """Measure each slot's load, and plan slot moves that balance the server's shards.

    `by` is the metric, such as "keys". `weights` are SHARD=WEIGHT strings, where weight 0 empties a
    shard. An imbalance of up to `threshold` percent is tolerated. Slots that cannot move are
    left out of the plan. With `keeps_placement`, slots that are placed by load stay as they are,
    unless the busy slot's shard is now both empty and idle.
    """
    from cluster.slot_map import owners_of  # deferred: it imports file I/O code

    status = take_status(client)
    owners = owners_of([(one["first"], one["last"], one["shard"]) for one in status.slots])
    loads = take_loads(client, by)
    shares = parse_weights(weights, _planned_shards(status, weights))

    def attempt(pinned: Collection[int]) -> tuple[Plan, Verdict]:
        plan = make_plan(owners, loads, shares, striped=is_node(client), pinned=pinned)
        _apply_threshold(plan, shares, _tolerance(plan, by, threshold))
        return plan, take_verdict(client, plan) if plan.moves else {}

    if keeps_placement and status.shape.get("busy_slots"):
        time.sleep(CPU_SAMPLE_SECONDS)
        add_rates(now := take_status(client), status)
        if sparsest(now)["keys"] or is_uneven_on_purpose(now):
            kept = {"placed_by_load": True, "placement": describe_placement(now)}
            return replace(make_plan(owners, loads, shares), moves=[]), kept
    plan, verdict = attempt(())
    immovable = {int(slot): why for slot, why in verdict.get("immovable", {}).items()}
    if stay := [slot for slots, _, _ in plan.moves for slot in slots if slot in immovable]:
        blocking = [slot for slot in stay if not shares[owners[slot]]]
        if not blocking and (other := attempt(immovable))[0].moves:
            return other
        verdict["refusal"] = immovable[(blocking or stay)[0]]
    return plan, verdict


def _wanted(plan: Plan) -> list[tuple[str, int]]:
    return [(as_range(named(slots)), to) for slots, _, to in plan.moves]


def take_verdict(client: Client, plan: Plan) -> Verdict:
    """Ask the server what the plan needs, and whether that fits."""
    try:
        reply = client.call_patiently("SHARDIS", "MOVE", *plan_words(_wanted(plan)), "DRYRUN")
    except ServerError as error:
        if str(error).startswith(("ERR syntax", "ERR unknown", "NOPERM")):
            return {}
        raise
    return dict(json.loads(reply))


def summary(
    plan: Plan, verdict: Verdict, by: str, threshold: float = THRESHOLD_PERCENT, unit: str = "shard"
) -> str:
    """Say what the plan needs, or why it has no moves. The dashboard shows this too."""
    if verdict.get("refusal"):
        return f"This plan cannot run: {verdict['refusal']}"
    if verdict.get("placed_by_load"):
        return f"Nothing to do. {verdict['placement']}. To spread the keys evenly, pass --by keys"
    if verdict:
        names = "memory_needed", "memory_available", "disk_needed"
        needed, free, disk = (f"{math.ceil(verdict[name] / (1 << 20))} MB" for name in names)
        on_disk = f", and {disk} of disk space" if verdict["disk_needed"] else ""
        return f"This needs {needed} of the {free} of free memory{on_disk}."
    if plan.moves:
        return ""
    skew, (slot, load) = plan.skew(plan.before), plan.heaviest
    state = f"by {by}: the most loaded {unit} has {skew:.2f} times its share"
    if skew <= 1 + _tolerance(plan, by, threshold):
        return f"Already balanced {state}"
    tool = "hot" if by == "operations" else "bigkeys"
    return (
        f"No move would improve the balance {state}. Slot {slot} alone has "
        f"{load / (sum(plan.before) or 1):.0%} of the total, and a slot cannot be divided; see "
        f"'shardctl {tool}'"
    )


def _tolerance(plan: Plan, by: str, threshold: float) -> float:
    """Return the imbalance to ignore, which includes the noise in a small sample of operations."""
    sampled = max(plan.wanted) * SAMPLED_SECONDS if by == "operations" else 0
    return max(threshold / 100, NOISE_SIGMAS / math.sqrt(sampled) if sampled else 0)


def _planned_shards(status: Status, weights: Sequence[str]) -> int:
    """Return the number of shards to spread the slots over, given the SHARD=WEIGHT options.

    Unless the server's shard count is fixed, this may include shards that do not exist yet. The
    server starts such a shard when slots are moved to it.
    """
    count, shape = len(status.shards), status.shape
    if shape.get("mode", "fixed") == "fixed":
        return count
    named = [int(word) + 1 for text in weights if (word := text.partition("=")[0]).isdecimal()]
    wanted = max(shape["max"] if count == 1 else count, *named, 1)
    return int(min(wanted, shape["on_demand"]))


def _apply_threshold(plan: Plan, shares: Sequence[float], tolerance: float) -> None:
    """Clear the plan's moves if the imbalance, or what they gain, is within `tolerance`.

    `shares` has the weight of each shard (or cluster node). A plan that moves slots off a shard
    with weight 0 is always kept.
    """
    drains = any(shares[source] == 0 for _, source, _ in plan.moves)
    if not drains and (plan.skew(plan.before) <= 1 + tolerance or plan.is_futile(tolerance)):
        plan.moves.clear()


def take_cluster_plan(
    primaries: Primaries, by: str, weights: Sequence[str], threshold: float
) -> Plan:
    """Measure each slot's load, and plan slot moves that balance a cluster's primaries.

    `by` is the metric, such as "keys". `weights` are NODE=WEIGHT strings, where weight 0 empties a
    node. An imbalance of up to `threshold` percent is tolerated.
    """
    numbered = []
    for text in weights:
        name, _, weight = text.partition("=")
        try:
            numbered.append(f"{primaries.index_of(name)}={float(weight)}")
        except ValueError:
            raise click.BadParameter(
                f"{text!r} is not NODE=WEIGHT with the address or ID of a primary"
            ) from None
    shares = parse_weights(numbered, len(primaries.nodes))
    for node, client in zip(primaries.nodes, primaries.clients, strict=True):
        if by in SHARDIS_ONLY and "shardis_version" not in client.call("INFO", "server"):
            refuse(f"{node.address} is not a shardis server. Balance by keys or slots instead")
    measure = count_keys if by == "keys" else partial(take_loads, by=by)
    with ThreadPoolExecutor(NODES_AT_ONCE) as pool:
        by_node = list(pool.map(measure, primaries.clients))
    owners = primaries.owners
    loads = [by_node[owner][slot] for slot, owner in enumerate(owners)]
    # An idle cluster may still hold data, so it counts as empty only if a node must be drained.
    if not any(loads) and (by != "operations" or 0 in shares):
        loads = [EMPTY_SLOT_LOAD] * SLOTS
    plan = make_plan(owners, loads, shares)
    _apply_threshold(plan, shares, _tolerance(plan, by, threshold))
    if plan.moves:
        plan.before = [round(load, 1) for load in plan.before]
        plan.after = [round(load, 1) for load in plan.after]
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
@click.option(
    "--cluster",
    "across_nodes",
    is_flag=True,
    help="Balance the cluster's primaries instead of this server's shards. --weight then takes "
    "a node's address or ID.",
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
    across_nodes: bool,
    dry_run: bool,
    yes: bool,
    max_rate: int | None,
    pipeline: int | None,
) -> None:
    """Move slots to balance keys, slots, memory or operations across shards.

    The server stays online. If the plan does not fit in memory or on disk, nothing moves and the
    exit code is 1. Ctrl-C cancels the remaining moves; run the command again to resume.
    """
    by = "operations" if by == "ops" else by

    def approved(plan: Plan, verdict: Verdict, nodes: Sequence[str] = ()) -> bool:
        runs = bool(plan.moves) and not (dry_run or verdict.get("refusal"))
        if not (runs and as_json):
            _show(plan, verdict, by, threshold, as_json, nodes)
        if verdict.get("refusal"):
            click.get_current_context().exit(EXIT_NO)
        return runs and (yes or click.confirm("Move these slots?", abort=True, err=True))

    if across_nodes:
        with Primaries(target) as primaries:
            primaries.connect()
            plan = take_cluster_plan(primaries, by, weights, threshold)
            primaries.check_databases(plan.moves)
            if approved(plan, {}, [node.address for node in primaries.nodes]):
                report(Mover(primaries, max_rate, pipeline).run(plan.moves, quiet=as_json), as_json)
        return
    with Client(target) as client:
        if not dry_run:
            await_queued(client)  # they would invalidate the plan
        is_plain = click.get_current_context().get_parameter_source("by") is ParameterSource.DEFAULT
        plan, verdict = take_plan(client, by, weights, threshold, is_plain and not weights)
        if not approved(plan, verdict):
            return
        found = run(client, _wanted(plan), pace(max_rate, pipeline), quiet=as_json)
    report(found, as_json)


def _show(
    plan: Plan, verdict: Verdict, by: str, threshold: float, as_json: bool, nodes: Sequence[str]
) -> None:
    unit = "node" if nodes else "shard"
    if as_json:
        print_json(
            {
                "moves": [
                    {"slots": named(slots), "from": source, "to": to}
                    for slots, source, to in plan.moves
                ],
                **({"nodes": nodes} if nodes else {}),
                "by": by,
                "before": plan.before,
                "after": plan.after if plan.moves else plan.before,
                **verdict,
            }
        )
        return
    if plan.moves:
        render.show(_table(plan, by, nodes))
    if text := summary(plan, verdict, by, threshold, unit):
        click.echo(printable(text), err=bool(verdict.get("refusal")))


def _table(plan: Plan, by: str, nodes: Sequence[str]) -> Any:
    rows = []
    for shard, (before, after) in enumerate(zip(plan.before, plan.after, strict=True)):
        gives = sum(len(slots) for slots, source, _ in plan.moves if source == shard)
        gets = sum(len(slots) for slots, _, to in plan.moves if to == shard)
        slots = (render.slot_count(count) if count else "" for count in (gives, gets))
        name = nodes[shard] if nodes else shard
        rows.append([name, render.number(before), render.number(after), *slots])
    first = "node" if nodes else "shard >"
    return render.table((first, f"{by} before >", "after >", "outgoing >", "incoming >"), rows)
