"""Decides how many shards a server with `shards auto` should have.

More shards use more CPUs, but requests that span shards cost extra. So a server with one shard
splits only if the predicted gain outweighs that cost:

- If the cost is small and there are spare CPUs, it splits while the load is still low.
- Otherwise it waits until the shard is the bottleneck, or until the dataset is so large that
  saves and restarts are slow.

The shards merge again if the measured cost is too high. The thresholds for splitting and merging
are far apart, so that the count does not flap. All functions here are pure; advisor.py keeps the
state.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from cluster.shape.forecast import COMMAND_US, DEPENDENT_US, EXEC_US, Forecast
from cluster.shape.learning import learn_groups, prune_groups
from cluster.shape.traffic import Kind, Sample
from protocol.key_groups import KeyGroups
from protocol.knobs import knob

EARLY_RATE: Final = knob("shape-early-rate", 10_000, lowest=50)
"""At this many commands per second, the server may split early to use spare CPUs."""
EARLY_WORK: Final = 0.25
"""The server may also split early once commands take this share of a CPU, as slow ones can."""
SATURATED_WORK: Final = 0.7
LARGE_KEYS: Final = knob("shape-large-keys", 2_000_000, lowest=16)
LARGE_BYTES: Final = 1 << 30
DATA_SHARE_MAX: Final = 0.75
"""A large dataset is no reason to split if one slot holds more than this share of it."""

EARLY_OVERHEAD_MAX: Final = 0.5
SATURATED_OVERHEAD_MAX: Final = 1.5
MERGE_OVERHEAD_MIN: Final = 2.0
"""These three are bounds on the time spent on coordination, as a multiple of the useful work."""
SPEEDUP_MIN: Final = 1.3
SPEEDUP_TOLERANCE: Final = 0.95
"""The policy picks the smallest shard count that reaches this share of the best speedup."""

WORKER_ROUND_TRIP_US: Final = 9.0
WORKER_COMMAND_US: Final = 0.3
HEADROOM: Final = 2.25
"""Limits the shard count to this multiple of the number of shards that the workers can keep busy.

More shards would only make the batches smaller.
"""

MERGE_COORDINATION_MIN: Final = 0.02
"""Coordination below this share of a CPU is not worth a merge."""
MERGE_WORK_MAX: Final = 0.9
MERGE_KEYS_MAX: Final = 20_000_000
MERGE_BYTES_MAX: Final = 16 << 30
SKEW_SHARE: Final = 0.9
SKEW_KEYS_MIN: Final = 100_000
"""A learned rule is suspect if one shard has this many keys or more, and SKEW_SHARE of all keys."""

MERGE_OUTLOOK: Final = "It merges if cross-shard scripts and transactions cost more than they gain"


@dataclass(frozen=True, slots=True)
class Machine:
    cpus: int
    workers: int
    shards_max: int


@dataclass(frozen=True, slots=True)
class Load:
    """The server's load during one tick of `shards auto`, which lasts about a second.

    Rates are per second, and times are in CPU seconds per second.
    """

    shards: int = 1
    commands: float = 0.0
    round_trips: float = 0.0
    work: float = 0.0
    """The shards' total time for commands and their messages, without polling."""
    worker_time: float = 0.0
    dependent: float = 0.0
    """The rate of cross-shard Kind.DEPENDENT requests. `execs` counts other cross-shard EXECs."""
    execs: float = 0.0
    cross_commands: float = 0.0
    keys: int = 0
    data_bytes: int = 0
    fullest_keys: int = 0
    """The key count of the shard with the most keys."""

    @property
    def coordination(self) -> float:
        prices = self.dependent * DEPENDENT_US + self.execs * EXEC_US
        return (prices + self.cross_commands * COMMAND_US) / 1e6

    @property
    def can_merge(self) -> bool:
        return self.keys <= MERGE_KEYS_MAX and self.data_bytes <= MERGE_BYTES_MAX

    @property
    def is_large(self) -> bool:
        return self.keys >= LARGE_KEYS or self.data_bytes >= LARGE_BYTES


@dataclass(frozen=True, slots=True)
class Advice:
    """A recommended shard count, with an explanation that never includes key names."""

    shards: int
    reason: str
    """Why this count is advised, or "" if the reason for the last change still holds."""
    outlook: str
    """A sentence that says what would change the shard count."""
    groups: KeyGroups | None = None
    """The key group rules (implied hash tags by key prefix) to apply before a split."""
    is_stuck: bool = False
    """Whether cross-shard requests cost too much, and only the operator can help."""


def allowance(machine: Machine, load: Load) -> tuple[int, float]:
    """Return the most shards that `load` can use, and the most overhead that it justifies.

    Overhead is the time spent on coordinating shards, divided by the time spent on useful work.
    """
    worker_us = load.round_trips * WORKER_ROUND_TRIP_US + load.commands * WORKER_COMMAND_US
    useful = math.ceil(HEADROOM * machine.workers * load.work * 1e6 / max(worker_us, 1))
    limit = min(machine.shards_max, max(useful, 2))
    spare = min(limit, machine.cpus - machine.workers)
    if load.work >= SATURATED_WORK * load.shards:
        idle = int(machine.cpus - load.worker_time + 0.15)  # a nearly idle CPU counts
        return max(spare, min(limit, idle)), SATURATED_OVERHEAD_MAX
    if load.commands >= EARLY_RATE or load.work >= EARLY_WORK:
        return spare, EARLY_OVERHEAD_MAX
    return 1, EARLY_OVERHEAD_MAX


def needs_sample(machine: Machine, load: Load) -> bool:
    """Return whether a single-shard server is busy or large enough to consider more shards.

    If so, its requests need to be sampled for that decision.
    """
    return machine.shards_max > 1 and (load.is_large or allowance(machine, load)[0] > 1)


def advise_split(
    machine: Machine, load: Load, sample: Sample, groups: KeyGroups, *, may_learn: bool
) -> Advice:
    """Advise a server with one shard on how many shards it should have. O(sample)

    `groups` has the current rules for keeping related keys in one slot. With `may_learn`, the
    advice may add rules inferred from `sample`, or drop rules that were inferred earlier.
    """
    if not needs_sample(machine, load):
        return advise_quiet(machine)
    groups = prune_groups(sample, groups) if may_learn else groups
    forecasts = [Forecast(sample, groups)]
    if may_learn and (learned := learn_groups(sample, groups)) != groups:
        forecasts.insert(0, Forecast(sample, learned))
    limit, overhead_max = allowance(machine, load)
    # Try the forecast with learned rules first, so that even a rare script stays on one shard.
    for forecast in forecasts:
        if (shards := _best_count(forecast, limit, overhead_max)) > 1:
            reason = f"{load.commands:,.0f} commands per second can use more CPUs"
        elif load.is_large and (shards := _count_for_size(forecast, machine.shards_max)) > 1:
            reason = f"{load.keys:,} keys in {load.data_bytes >> 20:,} MiB save and load faster"
        else:
            continue
        share = _percent(forecast.share(Kind.DEPENDENT, shards))
        reason += f", and {share} of requests would depend on other shards"
        return Advice(shards, reason, MERGE_OUTLOOK, forecast.groups)
    return _objection(forecasts[0], max(limit, 2), overhead_max)


def _best_count(forecast: Forecast, limit: int, overhead_max: float) -> int:
    counts = [n for n in range(1, limit + 1) if forecast.overhead(n) <= overhead_max]
    best = max(map(forecast.speedup, counts), default=1.0)
    if best < SPEEDUP_MIN:
        return 1
    return next(n for n in counts if forecast.speedup(n) >= SPEEDUP_TOLERANCE * best)


def _count_for_size(forecast: Forecast, limit: int) -> int:
    if forecast.largest_share > DATA_SHARE_MAX:
        return 1
    return max(n for n in range(1, limit + 1) if forecast.overhead(n) <= EARLY_OVERHEAD_MAX)


def advise_quiet(machine: Machine) -> Advice:
    """Return the advice to stay at one shard, for a server with a light load or a single CPU.

    The advice says why, and what would make the server add shards.
    """
    if machine.shards_max < 2:
        return Advice(1, "there is only one CPU", "It needs a second CPU to split")
    trigger = "a saturated shard beside idle CPUs"
    if machine.cpus - machine.workers > 1:
        trigger = f"{EARLY_RATE:,} commands per second"
    # Avoid commas between words here, because INFO turns them into semicolons.
    outlook = f"It splits with {trigger} or with {LARGE_KEYS:,} keys or {LARGE_BYTES >> 30} GiB"
    return Advice(1, "one shard keeps up with the load", outlook)


def _objection(forecast: Forecast, shards: int, overhead_max: float) -> Advice:
    """Return advice to stay at one shard, with the reason why `shards` would not help.

    The reason is either that cross-shard overhead would exceed `overhead_max`, or that one slot has
    too much of the data or the load.
    """
    if forecast.overhead(shards) > overhead_max:
        share = forecast.share(Kind.DEPENDENT, shards) + forecast.share(Kind.EXEC, shards)
        share = share or forecast.share(Kind.SPLIT, shards)
        reason = f"{_percent(share)} of requests would span shards, which costs more than it gains"
        return Advice(1, reason, "It splits if hash tags keep the keys of each request together")
    if forecast.largest_share > DATA_SHARE_MAX:
        reason = f"one key or key group holds {_percent(forecast.largest_share)} of the data"
    else:
        reason = f"{_percent(forecast.hottest_share)} of the work is on one key or key group"
    return Advice(1, reason, "It splits once other keys have more of the load and the data")


def advise_several(machine: Machine, load: Load, *, has_learned: bool = False) -> Advice:
    """Advise a server with several shards on how many it should have, given its load.

    `has_learned` says whether the server has inferred any rules for keeping related keys in one
    slot.
    """
    shards = load.shards
    if shards > machine.shards_max:
        return Advice(machine.shards_max, f"there are only {machine.cpus} CPUs", MERGE_OUTLOOK)
    if load.coordination >= max(MERGE_OVERHEAD_MIN * load.work, MERGE_COORDINATION_MIN):
        rate = f"{load.dependent + load.execs:,.0f} scripts and transactions per second span shards"
        remedy = "'shardctl doctor' names the keys that need a hash tag or a key group"
        if load.work > MERGE_WORK_MAX:
            return Advice(shards, f"{rate}, but one shard could not take the load", remedy)
        if not load.can_merge:
            reason = f"{rate}, but the data is too large to merge automatically"
            return Advice(shards, reason, remedy, is_stuck=True)
        return Advice(1, f"{rate}, and one shard can take the load", "")
    # A learned rule may have put most keys on one shard. Merging lets the next split review it.
    is_skewed = load.fullest_keys >= max(SKEW_SHARE * load.keys, SKEW_KEYS_MIN)
    if has_learned and is_skewed and load.work <= MERGE_WORK_MAX and load.can_merge:
        return Advice(1, "a learned key group holds most of the keys, and must be reviewed", "")
    limit, _ = allowance(machine, load)
    is_saturated = load.work >= SATURATED_WORK * shards
    if is_saturated and limit > shards and load.coordination <= EARLY_OVERHEAD_MAX * load.work:
        return Advice(limit, f"all {shards} shards were saturated", MERGE_OUTLOOK)
    return Advice(shards, "", MERGE_OUTLOOK)


def _percent(share: float) -> str:
    return f"{share:.0%}" if share >= 0.095 or not share else f"{share:.1%}"
