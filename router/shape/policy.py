"""Decides how many shards a server with `shards auto` should have.

More shards use more CPUs, but requests that span shards cost extra. So a server splits only when
its shard is the bottleneck and a CPU is idle. A forecast from sampled requests can veto the split,
and trial.py judges it afterwards. The shards merge again if one could do the work, and either many
requests span them or the workers have become the limit.

All functions here are pure; advisor.py keeps the state.
"""

from __future__ import annotations

import math
from dataclasses import dataclass
from typing import Final

from protocol.knobs import knob
from protocol.settings.key_groups import KeyGroups
from router.shape.forecast import Forecast
from router.shape.learning import learn_groups, prune_groups
from router.shape.load import Load, Machine
from router.shape.traffic import Kind, Sample

SATURATED_PERCENT: Final = knob("shape-saturated-percent", 70, lowest=1)
"""A shard that uses this much of a CPU is near its limit."""
WORK_PERCENT_MIN: Final = knob("shape-work-percent", 10, lowest=0)
"""With less of its time in commands, a shard is busy with background work such as indexing."""
IDLE_CPUS_MIN: Final = 0.5
LIGHT_PERCENT: Final = knob("shape-light-percent", 15, lowest=1)
"""The server never resizes while its CPU time and its coordination are below this much of a CPU."""

DEPENDENT_SHARE_MAX: Final = 0.001
DEPENDENT_WORK_MAX: Final = 0.02
"""A split is vetoed if more of the requests, or of the work, would depend on other shards."""
UNROUTABLE_WORK_MAX: Final = 0.1
"""With more of the work in scripts that no worker can route, a split gets a warning."""
OVERHEAD_MAX: Final = 1.5
"""The limit on the predicted cost of other cross-shard requests, as a multiple of the work."""
SPEEDUP_MIN: Final = 1.3
SPEEDUP_TOLERANCE: Final = 0.95
"""The policy picks the smallest shard count that reaches this share of the best speedup."""
HEADROOM: Final = 2.25
"""Limits the shard count to this multiple of the number of shards that the workers can keep busy.

More shards would only make the batches smaller.
"""

COORDINATION_SHARE_MAX: Final = 0.25
"""Dependent requests are costly if they are in flight for more than this share of the CPU time."""
DEPENDENT_COMMANDS_MAX: Final = 0.05
SPANNING_COMMANDS_MAX: Final = 0.25
"""The shares of all commands beyond which dependent ones, or any that span shards, are costly."""
CPU_PER_WORK_MIN: Final = 1.5
"""With less CPU time for each second of work, one shard could not be much cheaper."""
MERGE_WORK_MAX: Final = 0.9
BUSY_WORKER_TIME: Final = 0.5
SPARE_SHARE_MAX: Final = 1 / 3
"""Unneeded shards may take this share of a busy server's CPU time, as a merge would save less."""

MERGE_OUTLOOK: Final = "It merges if one shard can take the load at a lower cost"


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


def is_light(load: Load) -> bool:
    return 100 * max(load.cpu_time, load.coordination) < LIGHT_PERCENT


def usable_shards(machine: Machine, load: Load) -> int:
    """Return the most shards that `load` could keep busy: no more than it has, unless saturated."""
    is_saturated = 100 * load.shard_time >= SATURATED_PERCENT * load.shards
    is_working = 100 * load.work >= WORK_PERCENT_MIN * load.shard_time
    if not (is_saturated and is_working and machine.cpus - load.cpu_time >= IDLE_CPUS_MIN):
        return load.shards
    fed = math.ceil(HEADROOM * machine.workers * load.shard_time / max(load.worker_time, 0.01))
    free = int(machine.cpus - load.worker_time)
    return min(machine.shards_max, max(min(fed, free), load.shards + 1))


def advise_split(
    machine: Machine, load: Load, sample: Sample, groups: KeyGroups, *, may_learn: bool
) -> Advice:
    """Advise a server with one shard on how many shards it should have. O(sample)

    `groups` has the current rules for keeping related keys in one slot. With `may_learn`, the
    advice may add rules inferred from `sample`, or drop rules that were inferred earlier.
    """
    if (limit := usable_shards(machine, load)) == 1:
        return advise_quiet(machine)
    forecast = forecast_split(sample, groups, limit, may_learn=may_learn)
    if (shards := _best_count(forecast, limit)) == 1:
        return _veto(forecast, limit)
    reason = f"{load.commands:,.0f} commands per second saturated one shard"
    return Advice(shards, reason, MERGE_OUTLOOK, forecast.groups)


def forecast_split(sample: Sample, groups: KeyGroups, shards: int, *, may_learn: bool) -> Forecast:
    """Return the forecast with the best rules for a split into `shards`, automatic or not."""
    groups = prune_groups(sample, groups) if may_learn else groups
    forecasts = [Forecast(sample, groups)]
    if may_learn and (learned := learn_groups(sample, groups)) != groups:
        # Try the learned rules first, so that even a rare script stays on one shard.
        forecasts.insert(0, Forecast(sample, learned))
    return next((one for one in forecasts if _best_count(one, shards) > 1), forecasts[0])


def split_warning(sample: Sample, groups: KeyGroups, shards: int) -> str:
    """Return why `shards` shards could serve the sampled traffic no faster than one, or ""."""
    forecast = Forecast(sample, groups)
    is_slower = _is_dependent(forecast, shards) or forecast.overhead(shards) > OVERHEAD_MAX
    is_futile = is_slower or _is_unroutable(forecast) or _is_gathered(sample, groups)
    return _veto(forecast, shards).reason if is_futile else ""


def _is_gathered(sample: Sample, groups: KeyGroups) -> bool:
    """Return whether learned rules put nearly all work in one slot, even what needs no rule."""
    plain = Sample([one for one in sample.requests if not one.is_interdependent])
    return bool(groups.learned) and all(
        Forecast(one, groups).hottest_share * SPEEDUP_MIN >= 1 for one in (sample, plain)
    )


def _is_unroutable(forecast: Forecast) -> bool:
    return forecast.unroutable_share_of_work > UNROUTABLE_WORK_MAX


def _is_dependent(forecast: Forecast, shards: int) -> bool:
    is_frequent = forecast.share(Kind.DEPENDENT, shards) > DEPENDENT_SHARE_MAX
    return is_frequent or forecast.dependent_share_of_work > DEPENDENT_WORK_MAX


def _best_count(forecast: Forecast, limit: int) -> int:
    if _is_dependent(forecast, limit):
        return 1
    counts = [n for n in range(1, limit + 1) if forecast.overhead(n) <= OVERHEAD_MAX]
    best = max(map(forecast.speedup, counts))
    if best < SPEEDUP_MIN:
        return 1
    return next(n for n in counts if forecast.speedup(n) >= SPEEDUP_TOLERANCE * best)


def advise_quiet(machine: Machine) -> Advice:
    """Return the advice to stay at one shard, for a server that has no use for a second one."""
    reason = _scarcity(machine) if machine.shards_max < 2 else "one shard is not the limit"
    return Advice(1, reason, split_outlook(machine.shards_max, machine.is_short_of_memory))


def _scarcity(machine: Machine) -> str:
    """Return why the server may not have more than `machine.shards_max` shards."""
    if machine.is_short_of_memory:
        return "more processes would take too much of the memory"
    if machine.shards_max < 2:
        return "the server started with only one CPU"
    return f"there are only {machine.cpus} CPUs"


def split_outlook(shards_max: int, is_short_of_memory: bool) -> str:
    if shards_max < 2:
        return f"It needs {'more memory' if is_short_of_memory else 'a second CPU'} to split"
    return "It splits when the shard stays saturated while a CPU is idle"


def _veto(forecast: Forecast, shards: int) -> Advice:
    """Return advice to stay at one shard, with the reason why `shards` would not help."""
    if _is_dependent(forecast, shards):
        share = _percent(forecast.share(Kind.DEPENDENT, shards))
        outlook = "It splits if hash tags keep related keys together"
        return Advice(1, f"{share} of requests would depend on other shards", outlook)
    if _is_unroutable(forecast):
        share = _percent(forecast.unroutable_share_of_work)
        reason = f"{share} of the work is in scripts that compute their keys without declaring any"
        return Advice(1, reason, "It splits if those scripts get their keys in KEYS")
    if forecast.hottest_share * SPEEDUP_MIN < 1 and forecast.overhead(shards):
        share = _percent(forecast.share(Kind.EXEC, shards) + forecast.share(Kind.SPLIT, shards))
        reason = f"{share} of requests would span shards, which costs more than it gains"
        return Advice(1, reason, "It splits if hash tags keep the keys of each request together")
    reason = f"{_percent(forecast.hottest_share)} of the work is on one key or key group"
    return Advice(1, reason, "It splits once other keys have more of the load")


def cross_shard_cost(load: Load) -> str:
    """Describe the cross-shard requests in `load` if they are costly, and otherwise return ""."""
    if load.cpu_time <= CPU_PER_WORK_MIN * load.work:
        return ""
    is_slow = load.coordination > COORDINATION_SHARE_MAX * load.cpu_time
    if is_slow or load.share(load.dependent) > DEPENDENT_COMMANDS_MAX:
        return f"{load.dependent:,.0f} requests per second depend on several shards"
    if load.share(load.spanning) > SPANNING_COMMANDS_MAX:
        return f"{_percent(min(load.share(load.spanning), 1))} of the commands span shards"
    return ""


def has_spare_shards(machine: Machine, load: Load) -> bool:
    """Whether the workers are the limit, and the shards only make their batches smaller."""
    is_busy = load.worker_time >= BUSY_WORKER_TIME * machine.workers
    return is_busy and SPARE_SHARE_MAX * load.cpu_time < load.shard_time < SATURATED_PERCENT / 100


def advise_several(machine: Machine, load: Load) -> Advice:
    """Advise a server with several shards, and more than a light load, on their number."""
    shards = load.shards
    if cost := cross_shard_cost(load):
        if load.work <= MERGE_WORK_MAX:
            return Advice(1, f"{cost}, and one shard can take the load", "")
        remedy = "'shardctl doctor' names the keys that need a hash tag or a key group"
        return Advice(shards, f"{cost}, but one shard could not take the load", remedy)
    if has_spare_shards(machine, load):
        return Advice(1, "the workers are the limit, and one shard can take the load", "")
    if shards > machine.shards_max:
        return Advice(machine.shards_max, _scarcity(machine), MERGE_OUTLOOK)
    if (limit := usable_shards(machine, load)) > shards:
        return Advice(limit, f"all {shards} shards were saturated", MERGE_OUTLOOK)
    return Advice(shards, "", MERGE_OUTLOOK)


def _percent(share: float) -> str:
    if 0 < share < 0.001:
        return "under 0.1%"
    return f"{share:.0%}" if share >= 0.095 or not share else f"{share:.1%}"
