"""Decides whether shardis would run a sampled workload faster than Redis.

It uses estimated request costs, and the policy by which `shards auto` chooses a shard count.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from protocol.settings.key_groups import BUILT_IN, KeyGroups
from router.config.sizing import default_shards, default_workers
from router.shape import policy
from router.shape.forecast import Forecast
from router.shape.load import Load, Machine
from router.shape.traffic import Kind, Sample
from shardctl.assess.live import Statistics
from shardctl.assess.profile import LARGE_BYTES, Profile
from shardctl.common.render import human
from shardctl.diagnosis.size import is_large

ROUND_TRIP_US: Final = 10.0
"""The time that Redis or a worker spends in system calls for one request and its reply."""
SATURATED: Final = 0.7
SATURATED_UNDER_MONITOR: Final = 0.35
"""Replaces SATURATED if CPU usage is estimated from a capture: MONITOR can halve the throughput."""
CPUS_MIN: Final = 4
CLIENTS_MIN: Final = 16
PIPELINE_DEPTH_MIN: Final = 8
GAIN_MIN: Final = 1.5
NOTABLE_SHARE: Final = 0.02
DOMINANT_SHARE: Final = 0.3
"""If this share of the commands have large values, or publish messages, the verdict is SLOWER.

Such commands cost many times the average. From NOTABLE_SHARE on, the report mentions them.
"""
LARGE_REPLY_BYTES: Final = 4 << 10
"""The report mentions large replies if their average size is at least this."""
REQUESTS_MIN: Final = 1000


class Speed(StrEnum):
    """The expected speed of shardis compared with Redis, ordered from best to worst."""

    FASTER = "faster"
    SIMILAR = "similar"
    SLOWER = "slower"


@dataclass(frozen=True, slots=True)
class Spanning:
    """The percentages of all requests that would use several shards, by kind of request."""

    dependent: float  # one shard needs another's data, as in LMOVE or a script
    transactions: float  # MULTI/EXEC blocks of independent commands
    independent: float  # each shard runs its part by itself, as in MGET

    @classmethod
    def of(cls, forecast: Forecast, shards: int) -> Spanning:
        kinds = Kind.DEPENDENT, Kind.EXEC, Kind.SPLIT
        return cls(*(round(100 * forecast.share(kind, shards), 2) for kind in kinds))


@dataclass(frozen=True, slots=True)
class Verdict:
    cpus: int
    workers: int
    shards: int
    """The shard count that `shards auto` would choose at full load."""
    now: Speed
    at_saturation: Speed
    reasons: list[str]


def fixed_shards(cpus: int) -> int:
    """Return the shard count to assume when estimating cross-shard requests on `cpus` CPUs.

    This is the most that `shards auto` would use, but at least two.
    """
    return max(default_shards(cpus=cpus), 2)


def spanning(sample: Sample, groups: KeyGroups, cpus: int) -> Spanning:
    return Spanning.of(Forecast(sample, groups), fixed_shards(cpus))


def judge(profile: Profile, sample: Sample, statistics: Statistics, cpus: int) -> Verdict:
    machine = Machine(cpus, default_workers(cpus=cpus, auto=True), default_shards(cpus=cpus))
    work_us = Forecast(sample, BUILT_IN).work_us
    socket_us = profile.round_trips * ROUND_TRIP_US
    redis_us = work_us + socket_us
    # The time to run the captured commands at full load, limited by one shard or by the workers.
    full_us = max(work_us, socket_us / machine.workers)
    work = work_us / full_us
    load = Load(1, profile.commands * 1e6 / full_us, work, work, socket_us / full_us)
    advice = policy.advise_split(machine, load, sample, BUILT_IN, may_learn=True)
    speedup = Forecast(sample, advice.groups or BUILT_IN).speedup(advice.shards)
    gain = redis_us / max(work_us / speedup, socket_us / machine.workers)

    caveats = [*_limits(profile, cpus, gain), *_losses(profile, statistics)]
    best = max((speed for speed, _ in caveats), key=list(Speed).index, default=Speed.FASTER)
    is_saturated, usage = _saturation(profile, statistics, redis_us)
    now = best if is_saturated or best is Speed.SLOWER else Speed.SIMILAR
    reasons = [usage, _shape(machine, advice), *(text for _, text in caveats)]
    reasons += _notes(profile, statistics)
    return Verdict(cpus, machine.workers, advice.shards, now, best, reasons)


def _saturation(profile: Profile, statistics: Statistics, redis_us: float) -> tuple[bool, str]:
    """Return whether Redis is limited by its single core, and an explanation for the report.

    If `statistics` has no CPU usage, judge by `redis_us`, the estimated CPU time of the captured
    commands.
    """
    if statistics.cpu_share is not None:
        is_saturated = statistics.cpu_share >= SATURATED
        text = f"Redis uses {statistics.cpu_share:.0%} of its one core"
    else:
        share = redis_us / 1e6 / profile.seconds if profile.seconds > 0 else 0.0
        is_saturated = share >= SATURATED_UNDER_MONITOR and profile.requests >= REQUESTS_MIN
        amount = "much" if is_saturated else "little"
        text = f"Judged by the command rate, without --redis-cpu, Redis uses {amount} of its core"
    if is_saturated:
        return True, f"{text}, so that core is probably the limit."
    return False, (
        f"{text}. Until that core is full, more cores bring little, and each request takes "
        "slightly longer, because it passes through a worker process."
    )


def _shape(machine: Machine, advice: policy.Advice) -> str:
    workers = f"{machine.workers} worker{'s' * (machine.workers != 1)}"
    if advice.shards > 1:
        shards = f"{advice.shards} shards if those measure better than one"
        return f"At full load, {workers} would serve clients, beside {shards}."
    return f"At full load, {workers} would serve clients, beside one shard: {advice.reason}."


def _limits(profile: Profile, cpus: int, gain: float) -> Iterator[tuple[Speed, str]]:
    """Yield a verdict and an explanation for each factor that keeps more cores from helping.

    `gain` is the estimated ratio of shardis's throughput to Redis's at full load.
    """
    is_pipelined = profile.requests >= PIPELINE_DEPTH_MIN * profile.round_trips
    if cpus == 1:
        yield Speed.SLOWER, "On one CPU, the messages between processes are pure overhead."
    elif cpus < CPUS_MIN and not is_pipelined:
        yield Speed.SIMILAR, f"With fewer than {CPUS_MIN} CPUs, only pipelined requests gain much."
    elif gain < GAIN_MIN and cpus >= CPUS_MIN:
        yield Speed.SIMILAR, "Most of the time goes to work that a single process has to do."
    if 0 < profile.clients < CLIENTS_MIN and not is_pipelined:
        text = f"So few connections ({profile.clients}) mostly wait for round trips."
        yield Speed.SIMILAR, f"{text} Several cores need many connections, or pipelining."


def _losses(profile: Profile, statistics: Statistics) -> Iterator[tuple[Speed, str]]:
    """Yield (verdict, explanation) for each kind of traffic that Redis may serve faster.

    The verdict is SLOWER if that traffic dominates the workload. Otherwise it is FASTER, which has
    no effect, because the worst verdict wins.
    """

    def speed(share: float) -> Speed:
        return Speed.SLOWER if share >= DOMINANT_SHARE else Speed.FASTER

    copied = "Large values are copied between processes, and can be slower than in Redis."
    if (share := profile.large / profile.commands) >= NOTABLE_SHARE:
        yield speed(share), f"{share:.0%} of the commands exceed {human(LARGE_BYTES)}. {copied}"
    if (size := round(statistics.reply_bytes)) >= LARGE_REPLY_BYTES:
        yield speed(size / LARGE_BYTES), f"The average reply has {human(size)}. {copied}"
    if (share := profile.publishes / profile.commands) >= NOTABLE_SHARE:
        text = "Fan-out to many subscribers can be slower than in Redis, and shards do not help."
        yield speed(share), f"{share:.0%} of the commands publish messages. {text}"


def _notes(profile: Profile, statistics: Statistics) -> Iterator[str]:
    if is_large(statistics.keys, statistics.data_bytes):
        yield "With a dataset this large, a fixed shard count makes saves and restarts faster."
    if profile.has_appends:
        yield "A capture does not show compaction rules. With them, the server keeps one shard."
    if statistics.evicts:
        yield "The server evicts keys. On most traffic, the density policies miss less often."
        if statistics.databases > 1:
            yield "With cache-databases, it would evict only from the databases that you name."
    if statistics.is_cluster_node:
        yield "This is one node of a cluster. The comparison is with that node alone."
    if not statistics.calls:
        yield "A capture has no replies, so it hides large reads and the number of subscribers."
    if profile.requests < REQUESTS_MIN:
        yield "The capture is small. Take one at peak load for a reliable result."
