"""Judges a split by the load before and after it, and remembers the outcome.

A split is a trial. It is undone if commands cost more afterwards and no more of them are served.
That holds only if the clients do the same before and after: otherwise the trial proves nothing.
After a merge, the next split has to wait, so that no load can make the server flap.
"""

from __future__ import annotations

import json
import math
from collections.abc import Iterable
from dataclasses import asdict, dataclass, replace
from typing import Final

from protocol.knobs import knob
from router.shape.load import Load

GAIN_PERCENT: Final = knob("shape-gain-percent", 105, lowest=0)
"""A split has paid if the throughput is at least this percentage of what it was before."""
COST_MAX: Final = 1.15
"""Without such a gain, a command may cost at most this multiple of its CPU time before."""
OUTGROWN_WORK: Final = 1.5
"""With this multiple of the work before, the load has changed and needs the new shards.

That does not hold if commands span shards, because their parts add up to more than the whole.
"""
ALIKE: Final = 1.5
"""Two loads are alike if their mixes of commands differ by less than this factor."""
SHARE_NOISE: Final = 0.01
DIFFERENT: Final = 2.0
"""The factor by which a clearly different load differs, in at least one respect."""
CLIENTS_NOISE: Final = 4

HOLD_SECONDS: Final = knob("shape-hold-seconds", 300, lowest=0)
FAILED_HOLD_SECONDS: Final = 3600
"""The least wait before the next split: after any merge, and after a failed trial."""
BACKOFF: Final = 4
HOLD_SECONDS_MAX: Final = 86_400
RECENT_SECONDS: Final = 6 * 3600
"""A merge within this time of the end of the last wait multiplies the next wait by BACKOFF."""


def is_worse(before: Load, after: Load) -> bool:
    """Return whether the server did better with the shard count of `before`."""
    has_gained = 100 * after.commands >= GAIN_PERCENT * before.commands
    has_outgrown = after.work >= OUTGROWN_WORK * max(before.work, before.shards / 2)
    has_outgrown &= after.share(after.spanning) <= SHARE_NOISE
    return not (has_gained or has_outgrown) and after.cost_us > COST_MAX * before.cost_us


def is_same_load(before: Load, after: Load) -> bool:
    """Whether the clients behave the same, by measures that the shard count does not affect."""

    def habits(load: Load) -> tuple[float, ...]:
        reads = max(load.reads, 1)
        return load.input_bytes / reads, load.output_bytes / reads, load.clients + CLIENTS_NOISE

    # Only waiting for other shards could leave the server so much less busy under the same load.
    has_ebbed = DIFFERENT * (after.cpu_time + after.coordination) < before.cpu_time
    return not has_ebbed and _within(DIFFERENT, habits(before), habits(after))


def _within(factor: float, one: Iterable[float], other: Iterable[float]) -> bool:
    return all(a <= factor * b and b <= factor * a for a, b in zip(one, other, strict=True))


def _is_alike(one: Load, other: Load) -> bool:
    def mix(load: Load) -> tuple[float, ...]:
        shares = load.share(load.spanning), load.share(load.dependent)
        return load.share(load.work), *(share + SHARE_NOISE for share in shares)

    return _within(ALIKE, mix(one), mix(other))


@dataclass(frozen=True, slots=True)
class History:
    """What `shards auto` has learned from its resizes. It is stored with the data."""

    before: Load | None = None
    """The load that caused the last split."""
    after: Load | None = None
    """The load with which that split passed its trial."""
    merged_at: float = 0.0
    """The Unix time of the last merge."""
    hold_seconds: float = 0.0
    failed: Load | None = None
    """The load whose split that merge undid, if it ended a failed trial."""

    def is_on_trial(self, shards: int) -> bool:
        return self.before is not None and self.after is None and shards > self.before.shards

    def baseline_for(self, load: Load) -> Load | None:
        """Return how such a load measured before the last split, or None if it was not tried."""
        is_tried = self.after and self.after.shards == load.shards and _is_alike(self.after, load)
        return self.before if is_tried else None

    def wait_seconds(self, now: float, load: Load | None = None) -> float:
        """Return how long a split for `load` must wait. Setting the clock back ends the wait.

        A failed trial delays other loads only after repeated failures, and then much less.
        """
        hold, elapsed, failed = self.hold_seconds, now - self.merged_at, self.failed
        if load and failed:
            is_same = _within(DIFFERENT, [failed.commands], [load.commands])
            if not (is_same and is_same_load(failed, load)):
                hold = (hold - FAILED_HOLD_SECONDS) / BACKOFF**2
        return max(hold - elapsed, 0) if elapsed >= 0 else 0

    def merging(self, shards: int, now: float) -> History:
        """Return the history once a merge from `shards` shards begins."""
        failed = self.before if self.is_on_trial(shards) else None
        least = FAILED_HOLD_SECONDS if failed else HOLD_SECONDS
        is_recent = now < self.merged_at + self.hold_seconds + RECENT_SECONDS
        earlier = self.hold_seconds if is_recent else 0
        hold = min(max(BACKOFF * earlier, least), HOLD_SECONDS_MAX)
        return replace(self, merged_at=now, hold_seconds=hold, failed=failed)

    def text(self) -> str:
        return "" if self == History() else json.dumps(asdict(self))

    @classmethod
    def parse(cls, text: str) -> History:
        """Parse the output of `text`. Anything else gives an empty history."""
        try:
            fields = json.loads(text)
            before, after = (_load(fields[name]) for name in ("before", "after"))
            hold = min(_number(fields["hold_seconds"]), HOLD_SECONDS_MAX)
            return cls(
                before, after, _number(fields["merged_at"]), hold, _load(fields.get("failed"))
            )
        except ValueError, TypeError, KeyError, AttributeError:
            return cls()


def _load(fields: dict[str, float] | None) -> Load | None:
    if fields is None:
        return None
    times = {name: _number(value) for name, value in fields.items() if name != "shards"}
    return Load(max(int(_number(fields["shards"])), 1), **times)


def _number(value: float) -> float:
    if not 0 <= value < math.inf:
        raise ValueError(value)
    return float(value)
