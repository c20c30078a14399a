"""Finds the slots that take much of the CPU time, and plans a resize around them.

A job queue keeps all its keys in one slot, and its scripts can take half of the server's time. An
even split would give that slot's shard a full share of the other keys too. So the busy slots are
placed first, and the others only fill up the time that is left on each shard.

All functions here are pure.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final, NamedTuple

from cluster.balance import make_plan
from router.shape.traffic import Kind, Request

SHARE_MIN: Final = 0.05
"""A slot is busy from this share of all shards' time."""
SAMPLES_MIN: Final = 8
"""Fewer sampled requests could be a single slow one, or chance."""
PARTNER_SAMPLES_MIN: Final = 3
"""A slot stays with a busy one if this many sampled requests depend on both."""
GAIN_MIN: Final = 1.1
"""Uneven slot counts must take this factor off the busiest shard's time."""
SHARE_NOISE: Final = 0.1
OWN_SHARD_RISE_MAX: Final = 1.25
"""The other shards may get this factor more time, so that busy slots have a shard to themselves."""


class Unit(NamedTuple):
    """A busy slot and the slots that are used with it, with their share of all shards' time."""

    share: float
    slots: tuple[int, ...]


Busy = tuple[Unit, ...]
"""The busiest unit comes first."""


def find_busy(
    shards: Iterable[tuple[float, Sequence[Request]]], slot_of: Callable[[bytes], int]
) -> Busy:
    """Return the busy slots, given each shard's CPU time and sampled requests. O(keys)"""
    times: defaultdict[int, float] = defaultdict(float)
    samples: Counter[int] = Counter()
    together: list[set[int]] = []
    total = 0.0
    for seconds, requests in shards:
        total += seconds
        sampled_us = sum(one.microseconds * one.weight for one in requests)
        for request in requests if sampled_us else ():
            slots = set(map(slot_of, request.keys))
            samples.update(slots)
            for slot in slots:
                share = request.microseconds * request.weight / sampled_us / len(slots)
                times[slot] += seconds * share
            if request.kind is Kind.DEPENDENT and len(slots) > 1:
                together.append(slots)
    busy = {
        slot: {slot}
        for slot, seconds in times.items()
        if seconds >= SHARE_MIN * total > 0 and samples[slot] >= SAMPLES_MIN
    }
    pairs = Counter(
        (slot, other) for slots in together for slot in slots & busy.keys() for other in slots
    )
    for (slot, other), count in pairs.items():
        if count >= PARTNER_SAMPLES_MIN:
            busy[slot].add(other)
    units = (
        Unit(sum(times[slot] for slot in slots) / total, tuple(sorted(slots)))
        for slots in _merged(busy.values())
    )
    return tuple(sorted(units, reverse=True))


def _merged(sets: Iterable[set[int]]) -> list[set[int]]:
    merged: list[set[int]] = []
    for one in sets:
        apart = [other for other in merged if one.isdisjoint(other)]
        merged = [*apart, one.union(*(other for other in merged if other not in apart))]
    return merged


def is_alike(one: Busy, other: Busy) -> bool:
    """Return whether two measurements call for about the same placement."""
    return len(one) == len(other) and all(
        any(set(a.slots) & set(b.slots) and abs(a.share - b.share) < SHARE_NOISE for b in other)
        for a in one
    )


def _held(busy: Busy, count: int) -> list[float]:
    held = [0.0] * count
    for unit in busy:
        held[held.index(min(held))] += unit.share
    return held


def _rest(busy: Busy) -> float:
    """The share of the time in all other slots. Idle ones still need a shard, so it is never 0."""
    return max(1 - sum(unit.share for unit in busy), SHARE_MIN)


def _level(held: Sequence[float], rest: float) -> float:
    """Return the time that shards reach if `rest` fills up those that hold the least."""
    ordered = sorted(held)
    return min((rest + sum(ordered[:count])) / count for count in range(1, len(held) + 1))


def _rooms(held: Sequence[float], rest: float) -> list[float]:
    """Return how much of `rest` each shard gets.

    A shard that has any of it takes part in most pipelines. That costs it a message each time,
    and makes them wait for its busy slots. So it gets none if these already take half of its time.
    """
    level = _level(held, rest)
    others = [one for one in held if one < level / 2]
    if others and (raised := _level(others, rest)) <= OWN_SHARD_RISE_MAX * level:
        return [raised - one if one < level / 2 else 0 for one in held]
    return [max(level - one, 0) for one in held]


def busiest_share(busy: Busy, count: int) -> float:
    """Predict the busiest shard's share of the time, once `count` shards are placed by load."""
    held = _held(busy, count)
    return max(map(sum, zip(held, _rooms(held, _rest(busy)), strict=True)))


def is_worthwhile(busy: Busy, count: int) -> bool:
    """Return whether placing by load beats giving each of `count` shards as many slots."""
    held, rest = _held(busy, count), _rest(busy)
    return max(held) + rest / count >= GAIN_MIN * max(*held, _level(held, rest))


def plan_around(
    busy: Busy,
    owners: Sequence[int],
    loads: Sequence[float],
    count: int,
    shards: int,
    pinned: Collection[int],
) -> list[tuple[list[int], int]]:
    """Return the (slots, target) moves that give `count` of `shards` shards equal time.

    `loads` weighs the slots that are not busy, and `pinned` slots stay. A busy slot prefers an
    empty shard, so that the other keys need not make way for it, and otherwise stays where it is.
    """
    held, occupied = [0.0] * count, set(owners)
    settled, light = list(owners), list(loads)
    for unit in busy:
        owner = owners[unit.slots[0]]
        _, _, _, target = min((held[to], to in occupied, to != owner, to) for to in range(count))
        target = next((owners[slot] for slot in unit.slots if slot in pinned), target)
        held[target] += unit.share
        for slot in unit.slots:
            settled[slot], light[slot] = owners[slot] if slot in pinned else target, 0
    weights = _rooms(held, _rest(busy)) + [0.0] * (shards - count)
    staying = {*pinned, *(slot for unit in busy for slot in unit.slots)}
    rest = make_plan(settled, light, weights, pinned=staying)
    # One job for each target, so that slots which are used together move in one step.
    first: defaultdict[int, list[int]] = defaultdict(list)
    for slot in sorted(staying):
        if settled[slot] != owners[slot]:
            first[settled[slot]].append(slot)
    return [*((slots, to) for to, slots in first.items()), *((s, to) for s, _, to in rest.moves)]
