"""Computes the shard count, worker count and `sched-batch` when they are left automatic."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from actors.system.container import memory_bytes, processors
from actors.system.footprint import BURST_BYTES, process_bytes
from protocol.settings.cluster_mode import has_shard_ports, is_cluster_node
from router.config.values import Config

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

AUTO: Final = "auto"
SHARD_CPU_SHARE: Final = 1 / 3
"""The default number of shards per CPU.

Shards use about a fifth of the server's CPU time for plain commands and transactions, and up to
two fifths for pipelines and scripts. Each further shard also makes the workers' batches smaller.
"""
CPUS_PER_SPARE: Final = 10
"""One in this many CPUs is left for the kernel's network work, the replicator and the router."""
WORKERS_PER_SHARD_MAX: Final = 7
"""The most workers that one shard benefits from. More would only send it smaller batches."""
PROCESS_MEMORY_SHARE: Final = 1 / 3
"""The default processes take at most this share of the memory, unless one of each is too much."""


def memory_to_afford(cpus: int, *, cluster: bool = False) -> int:
    """Return the least memory in which the defaults use `cpus` CPUs."""
    count = default_shards(cluster=cluster, cpus=cpus) + default_workers(cpus=cpus, auto=True)
    return _memory_for(count)


def _memory_for(children: int) -> int:
    return round((process_bytes(children) + BURST_BYTES) / PROCESS_MEMORY_SHARE)


def affordable_cpus(memory: int, *, cluster: bool = False) -> int:
    """Return how many CPUs the defaults may use, so that their processes fit in `memory` bytes."""
    counts = range(processors(), 1, -1)
    return next((one for one in counts if memory_to_afford(one, cluster=cluster) <= memory), 1)


def default_shards(*, cluster: bool = False, cpus: int = 0) -> int:
    """Return the number of shards that makes full use of `cpus` CPUs (0 means all affordable).

    That is about one shard per three CPUs, which leaves the rest for workers. With `cluster`, it is
    one per CPU, because clients then connect to the shards directly. `shards auto` never chooses
    more.
    """
    cpus = cpus or affordable_cpus(memory_bytes(), cluster=cluster)
    return cpus if cluster else max(min(cpus, 2), round(cpus * SHARD_CPU_SHARE))


def default_workers(*, cpus: int = 0, auto: bool = False) -> int:
    """Return the default number of I/O workers for `cpus` CPUs (0 means all affordable).

    That is about one for each CPU that the shards leave free. Pass `auto` for `shards auto`, where
    the server may run just one shard and so has room for more workers.
    """
    cpus = cpus or affordable_cpus(memory_bytes())
    # The extra workers must exist from the start, because open connections cannot move to a worker
    # that is added later.
    beside_one = min(cpus - 1, WORKERS_PER_SHARD_MAX) if auto else 0
    return max(1, beside_one, cpus - default_shards(cpus=cpus) - cpus // CPUS_PER_SPARE)


def has_explicit_shards(config: Config) -> bool:
    return config.requested("shards") not in (0, AUTO)


def resolve_sizing(config: Config, stored_shards: int = 0, *, auto: bool = True) -> None:
    """Compute `shards`, `io-workers` and `sched-batch` where `config` leaves them automatic.

    Call it again once the data directory has been read. `stored_shards` is the shard count found
    there, or 0 if none. `auto` says whether the directory is in `shards auto` mode.
    """
    auto = auto and not has_explicit_shards(config) and not config["cluster-enabled"]
    cluster = has_shard_ports(config.values)
    cpus = affordable_cpus(_memory_of(config), cluster=cluster)
    if not has_explicit_shards(config):
        first = 1 if auto else default_shards(cluster=cluster, cpus=cpus)
        config.derive("shards", stored_shards or first)
    if is_cluster_node(config.values):
        config.derive("databases", 1)
    if not config.requested("io-workers"):
        workers = default_workers(cpus=cpus, auto=auto)
        while workers > 1 and _memory_for(workers + config["shards"]) > _memory_of(config):
            workers -= 1  # a fixed shard count takes its part first
        config.derive("io-workers", workers)
    resolve_scheduling(config)


def _memory_of(config: Config) -> int:
    return min(memory_bytes(), int(config["memory-limit"]) or memory_bytes())


def memory_cap_notice(config: Config) -> str:
    """Say that the default counts are lower than the CPUs allow, or return "" if they are not."""
    memory = _memory_of(config)
    cpus = affordable_cpus(memory, cluster=has_shard_ports(config.values))
    if cpus == processors() or (has_explicit_shards(config) and config.requested("io-workers")):
        return ""
    return (
        f"The default io-workers and shards are sized for {cpus} of {processors()} CPUs, so that "
        f"the processes take at most a third of the {memory >> 20} MB of memory where they can. "
        "To use more CPUs, add memory or set those directives."
    )


def resolve_scheduling(config: Config) -> None:
    if config.requested("sched-batch") == AUTO:
        oversubscribed = config["shards"] + config["io-workers"] > processors()
        config.derive("sched-batch", "yes" if oversubscribed else "no")


def record_shard_count(config: Config, count: int) -> None:
    """Update the `shards` directive to `count`, the number of shards after a resize.

    CONFIG REWRITE writes the new count only if an explicit count was configured.
    """
    if has_explicit_shards(config):
        config.commit({"shards": count})
    else:
        config.derive("shards", count)


def asks_for_auto(changes: ConfigValues) -> bool:
    """Whether a CONFIG SET has `shards auto`. Only until it is staged can `shards` be that word."""
    requested: object = changes.get("shards")
    return requested == AUTO
