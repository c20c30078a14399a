"""Plans which slots to move between shards in order to balance their load.

The caller decides what a slot's load is. For example, a load of 1 per slot evens out the number of
slots, and using each slot's key count evens out the number of keys.

`shardctl rebalance` uses this module. So does the router, to rebalance or change the shard count.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import Final

STRIPE_SLOTS: Final = 16
"""The block size of a striped plan, which a cluster node uses to spread its slots over shards."""
GAP_SLOTS_MAX: Final = 64
"""The longest run of empty slots that moves along with a loaded slot."""
HOLE_SLOTS_MAX: Final = 16
"""Up to this many empty slots between two moving slots always move too, to keep ranges whole."""
HEAVY_SHARE: Final = 0.02
"""A slot is heavy if it has more than this share of an average shard's load."""
GOLDEN_RATIO: Final = (5**0.5 - 1) / 2


@dataclass(slots=True)
class Plan:
    """The slot moves of a rebalance, and each shard's load before and after it."""

    moves: list[tuple[list[int], int, int]]  # (slots, source shard, target shard)
    before: list[float]
    after: list[float]
    wanted: list[float]
    heaviest: tuple[int, float] = 0, 0.0  # the slot with the highest load, and that load

    def skew(self, loads: Sequence[float]) -> float:
        """Return the highest ratio of a shard's load in `loads` to its target load (1 is ideal)."""
        shares = [load / wanted for load, wanted in zip(loads, self.wanted, strict=True) if wanted]
        return max(shares, default=1.0)

    def is_futile(self, tolerance: float) -> bool:
        """Whether the moves neither balance the shards nor gain much, both within `tolerance`."""
        before, after = self.skew(self.before), self.skew(self.after)
        return after > 1 + tolerance and after >= before * (1 - tolerance)


def make_plan(
    owners: Sequence[int],
    loads: Sequence[float],
    weights: Sequence[float],
    *,
    striped: bool = False,
    pinned: Collection[int] = (),
) -> Plan:
    """Plan slot moves from overloaded shards to underloaded ones. O(slots x shards)

    `owners` and `loads` give each slot's shard and load. `weights` gives each shard's relative
    share of the total load. A shard with weight 0 loses all its slots. `pinned` slots stay.

    By default, the plan tries to keep each shard's slots contiguous. With `striped`, it moves small
    blocks from all over the slot space, so that any large range stays spread over the shards.
    """
    plan = _in_slot_order(owners, loads, weights, striped, pinned)
    # Light slots may have taken the room that a heavy one needs. Then place the heavy ones first.
    skew = plan.skew(plan.after)
    if skew <= 1 + HEAVY_SHARE or not (placed := _place_heavy(owners, loads, plan.wanted, pinned)):
        return plan
    settled = [placed.get(slot, owner) for slot, owner in enumerate(owners)]
    rest = _in_slot_order(settled, loads, weights, striped, {*pinned, *placed})
    if plan.skew(rest.after) >= skew - HEAVY_SHARE:
        return plan
    routes = {(source, target): slots for slots, source, target in rest.moves}
    for slot, target in placed.items():
        routes.setdefault((owners[slot], target), []).append(slot)
    moves = [(sorted(slots), *route) for route, slots in routes.items()]
    return replace(plan, moves=moves, after=rest.after)


def _place_heavy(
    owners: Sequence[int], loads: Sequence[float], wanted: Sequence[float], pinned: Collection[int]
) -> dict[int, int]:
    """Return new shards for the heavy slots that overload their shard even without light ones."""
    limit = HEAVY_SHARE * sum(wanted) / len(wanted)
    heavy = [slot for slot, load in enumerate(loads) if load > limit or slot in pinned]
    held, placed = [0.0] * len(wanted), {}
    for slot in heavy:
        held[owners[slot]] += loads[slot]
    for slot in sorted(heavy, key=loads.__getitem__, reverse=True):
        source, load = owners[slot], loads[slot]
        skew, target = min(((held[to] + load) / one, to) for to, one in enumerate(wanted) if one)
        if slot not in pinned and held[source] > wanted[source] * max(skew, 1):
            placed[slot] = target
            held[source] -= load
            held[target] += load
    return placed


def _in_slot_order(
    owners: Sequence[int],
    loads: Sequence[float],
    weights: Sequence[float],
    striped: bool,
    pinned: Collection[int],
) -> Plan:
    total, parts = sum(loads), sum(weights)
    wanted = [total * weight / parts for weight in weights]
    now = [0.0] * len(weights)
    spare_slots = [-len(owners) * weight / parts for weight in weights]
    for owner, load in zip(owners, loads, strict=True):
        now[owner] += load
        spare_slots[owner] += 1
    before = list(now)
    found: dict[tuple[int, int], list[int]] = {}
    targets: dict[int, int] = {}  # the latest target of each source
    recipients = [shard for shard, weight in enumerate(weights) if weight]
    # To keep ranges contiguous, take slots from the end of each shard's range, and give them to the
    # same target until it has its share.
    order = list(reversed(range(len(owners))))
    if striped:
        order.sort(key=lambda slot: slot // STRIPE_SLOTS * GOLDEN_RATIO % 1)
    gaps: dict[int, list[int]] = {}  # by source, the empty slots since its last loaded one
    for slot in order:
        if slot in pinned:
            continue
        source, load = owners[slot], loads[slot]
        empties = weights[source] == 0
        if not load and not empties:
            gaps.setdefault(source, []).append(slot)
            continue
        gap = gaps.pop(source, [])
        if now[source] - load / 2 < wanted[source] and not empties:
            continue
        target = targets.get(source, source)
        if target == source or now[target] + load / 2 > wanted[target]:
            target = max(recipients, key=lambda shard: wanted[shard] - now[shard])
            targets[source] = target
        if source == target:
            continue
        excess, deficit = now[source] - wanted[source], wanted[target] - now[target]
        if (load / 2 > deficit or load >= excess + deficit) and not empties:
            continue  # this slot is too heavy for its move to improve the balance
        moved = found.setdefault((source, target), [])
        # Move a few neighbouring empty slots too, if that evens out the slot counts or avoids
        # splitting a range.
        is_hole = bool(moved) and len(gap) == moved[-1] - slot - 1 <= HOLE_SLOTS_MAX
        gap_max = min(GAP_SLOTS_MAX, spare_slots[source] - 1, -spare_slots[target] - 1)
        if len(gap) > gap_max and not is_hole:
            gap = []
        moved.extend([*gap, slot])
        spare_slots[source] -= len(gap) + 1
        spare_slots[target] += len(gap) + 1
        now[source] -= load
        now[target] += load
    moves = [(sorted(slots), source, target) for (source, target), slots in found.items()]
    return Plan(moves, before, now, wanted, max(enumerate(loads), key=lambda one: one[1]))


def mixed_loads(keys: Sequence[int]) -> list[float]:
    """Return a load for each slot, chosen to balance both keys and slots across shards. O(slots)

    `keys` has each slot's key count. The load is that count plus the average count, so [0, 2, 4]
    gives [2, 4, 6].
    """
    # Add at least 1, so that an empty server still spreads its slots evenly.
    average = max(sum(keys) / len(keys), 1.0)
    return [average + count for count in keys]
