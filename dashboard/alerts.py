"""Defines the dashboard's alerts, which fire when a stat reaches a threshold.

Each rule has a warning and a critical threshold. `make reference` lists the rules in
docs/reference/metrics.md.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from dashboard.stats import SKEW_MIN, InfoSample, is_resizing, skews
from shardctl.common.escaping import printable
from shardctl.common.render import link_summary
from shardctl.common.replication import LAG_BYTES_HIGH, LAG_SECONDS_HIGH, address
from shardctl.diagnosis import worker_skew

FRAGMENTED_BYTES_MIN: Final = 100 << 20
"""Below this many fragmented bytes, the fragmentation ratio is meaningless."""
SKEW_LABELS: Final = {"ops": "throughput", "memory": "data size", "keys": "key count"}
STATES: Final = {"up": 0, "leaving": 0, "loading": 0, "busy": 1, "stuck": 2, "down": 2}


@dataclass(frozen=True, slots=True)
class Facts:
    """The current and recent server stats that the alert rules check."""

    now: InfoSample
    earlier: InfoSample  # a sample from about a minute ago
    restarts: int  # process restarts in the last hour
    frame: dict[str, Any]  # the stats sent to the page

    def per_second(self, name: str) -> float:
        """Return a counter's rate per second over the last minute."""
        seconds = self.now.at - self.earlier.at
        return self.now.since(self.earlier, name) / seconds if seconds > 0 else 0.0

    def last_minute(self, name: str) -> float:
        """Return a counter's increase over the last minute."""
        return self.now.since(self.earlier, name)


@dataclass(frozen=True, slots=True)
class Rule:
    """An alert rule: a value, its warning and critical thresholds, and the message."""

    name: str
    meaning: str  # describes the value in docs/reference/metrics.md
    value: Callable[[Facts], float]
    warning: float
    critical: float
    text: str | Callable[[Facts], str]  # the message; a str may contain {value}
    advice: str


def percent(facts: Facts, part: str, whole: str) -> float:
    """Return the INFO field `part` as a percentage of the field `whole`, or 0 if `whole` is 0."""
    limit = facts.now.number(whole)
    return 100 * facts.now.number(part) / limit if limit else 0.0


def memory_of_limit(facts: Facts) -> float:
    """Return used memory as a percentage of maxmemory.

    Return 0 if eviction is enabled, because memory is then expected to be full.
    """
    if facts.now.info.get("maxmemory_policy") != "noeviction":
        return 0.0
    return percent(facts, "used_memory", "maxmemory")


def fragmentation(facts: Facts) -> float:
    small = facts.now.number("mem_fragmentation_bytes") < FRAGMENTED_BYTES_MIN
    return 0.0 if small else facts.now.number("mem_fragmentation_ratio")


def failed(*names: str) -> Callable[[Facts], float]:
    """Return a function for `Rule.value` that gives 1 if any named INFO field is "err", else 0."""
    return lambda facts: float(any(facts.now.info.get(name) == "err" for name in names))


def worst_shard(figure: str) -> Callable[[Facts], float]:
    return lambda facts: max((shard[figure] for shard in facts.frame["shards"]), default=0)


def skew(facts: Facts) -> float:
    if is_resizing(facts.now.status):
        return 0.0
    return max((one["ratio"] for one in skews(facts.frame["shards"]).values()), default=0.0)


def describe_skew(facts: Facts) -> str:
    name, worst = max(skews(facts.frame["shards"]).items(), key=lambda item: item[1]["ratio"])
    return f"Shard {worst['shard']} has {worst['ratio']:.1f} times the average {SKEW_LABELS[name]}"


def connection_skew(facts: Facts) -> float:
    found = worker_skew.find(facts.now.status)
    return found.ratio if found else 0.0


def describe_connection_skew(facts: Facts) -> str:
    found = worker_skew.find(facts.now.status)
    assert found is not None
    return found.describe()


def worst_state(facts: Facts) -> float:
    return max(STATES.get(process["state"], 2) for process in facts.now.status.processes)


def link_state(facts: Facts) -> float:
    link = facts.now.status.replication.link
    return {"up": 0, "syncing": 1}.get(link.state, 2) if link else 0


def describe_link(facts: Facts) -> str:
    link = facts.now.status.replication.link
    assert link is not None
    return printable(f"Primary {address(link)}: {link_summary(link)}")


def replica_silence(facts: Facts) -> float:
    return max((one.lag_seconds or 0 for one in facts.now.status.replication.replicas), default=0)


RULES: Final = (
    Rule(
        "processes",
        "1 if a process is busy, 2 if it is stuck or down",
        worst_state,
        *(1, 2),
        "A process is not responding",
        "Check the process table and the server log. Failed processes restart automatically.",
    ),
    Rule(
        "loading",
        "1 while the dataset is loading",
        lambda facts: facts.now.loaded_percent is not None,
        *(1, 2),
        "Loading the dataset",
        "Commands fail with LOADING until all shards have finished.",
    ),
    Rule(
        "cluster",
        "1 while a cluster node considers its cluster down",
        lambda facts: facts.now.number("cluster_down"),
        *(1, 1),
        "The cluster is down",
        "Check the node table for failed primaries and unassigned slots.",
    ),
    Rule(
        "restarts",
        "Process restarts in the last hour",
        lambda facts: facts.restarts,
        *(1, 5),
        "Process restarts in the last hour: {value:.0f}",
        "Check the server log for the cause.",
    ),
    Rule(
        "memory",
        "Percentage of `maxmemory` used, under `noeviction`",
        memory_of_limit,
        *(80, 95),
        "Memory is at {value:.0f}% of maxmemory",
        "Writes fail at the limit. Raise maxmemory or set an eviction policy.",
    ),
    Rule(
        "machine",
        "RSS of all processes as a percentage of system memory",
        lambda facts: percent(facts, "used_memory_rss", "total_system_memory"),
        *(80, 90),
        "RSS is at {value:.0f}% of system memory",
        "Set or lower maxmemory to avoid the OOM killer.",
    ),
    Rule(
        "fragmentation",
        "`mem_fragmentation_ratio`, once at least 100 MB is wasted",
        fragmentation,
        *(1.5, 2),
        "Memory fragmentation ratio is {value:.1f}",
        "Run MEMORY PURGE to return free memory to the operating system.",
    ),
    Rule(
        "clients",
        "Percentage of `maxclients` used",
        lambda facts: percent(facts, "connected_clients", "maxclients"),
        *(80, 95),
        "Connections are at {value:.0f}% of maxclients",
        "New connections are rejected at the limit.",
    ),
    Rule(
        "rejected",
        "Connections rejected in the last minute",
        lambda facts: facts.last_minute("rejected_connections"),
        *(1, 10),
        "Connections rejected in the last minute: {value:.0f}",
        "Raise maxclients or check for connection leaks.",
    ),
    Rule(
        "denied",
        "Authentication failures in the last minute",
        lambda facts: facts.last_minute("acl_access_denied_auth"),
        *(10, 100),
        "Authentication failures in the last minute: {value:.0f}",
        "Run ACL LOG to identify the clients.",
    ),
    Rule(
        "evictions",
        "Keys evicted per second",
        lambda facts: facts.per_second("evicted_keys"),
        *(1, 1000),
        "Keys evicted per second: {value:.0f}",
        "The dataset has reached maxmemory.",
    ),
    Rule(
        "snapshot",
        "1 if the last snapshot failed",
        failed("rdb_last_bgsave_status"),
        *(1, 1),
        "The last snapshot failed",
        "Writes may be rejected until a snapshot succeeds. Check the server log.",
    ),
    Rule(
        "log",
        "1 if the last AOF write or rewrite failed",
        failed("aof_last_write_status", "aof_last_bgrewrite_status"),
        *(1, 1),
        "The last AOF write or rewrite failed",
        "Check the server log for the I/O error.",
    ),
    Rule(
        "fsync",
        "Age of the oldest unsynced AOF write, in seconds",
        lambda facts: worst_shard("unsynced")(facts) / 1000,
        *(3, 10),
        "AOF fsync is {value:.0f} s behind",
        "A power failure would lose these writes. The disk is slow or overloaded.",
    ),
    Rule(
        "queue",
        "MB of commands in flight to one shard",
        lambda facts: worst_shard("queued")(facts) / (1 << 20),
        *(16, 48),
        "{value:.0f} MB of commands are queued for one shard",
        "Its clients are throttled at 64 MB. Check the slow log.",
    ),
    Rule(
        "damaged",
        "1 if a primary has stopped serving because a shard lost its data",
        lambda facts: bool(facts.now.status.replication.damaged),
        *(1, 1),
        "A shard lost its data, and the server has stopped serving to protect its replicas",
        "Promote a server that still has the data, or run shardctl accept-loss.",
    ),
    Rule(
        "stuck",
        "1 if the server refuses `PING` and writes",
        lambda facts: bool(facts.now.status.replication.stuck),
        *(1, 1),
        lambda facts: printable(
            f"The server refuses PING and writes: {facts.now.status.replication.stuck}"
        ),
        "It resumes by itself when that process does.",
    ),
    Rule(
        "stalled",
        "Seconds for which replication has not advanced",
        lambda facts: facts.now.status.replication.stalled_seconds,
        *(2, 10),
        lambda facts: printable(
            f"Replication is not advancing: {facts.now.status.replication.stalled}"
        ),
        "A failover would lose the latest writes. Look for a busy or stuck process.",
    ),
    Rule(
        "link",
        "1 if this replica is syncing, 2 if its link is down",
        link_state,
        *(1, 2),
        describe_link,
        "This replica's data is stale until the link is up.",
    ),
    Rule(
        "lag",
        "MB of replication lag",
        lambda facts: (facts.now.status.replication.lag_bytes or 0) / (1 << 20),
        *(LAG_BYTES_HIGH >> 20, 128),
        "Replication is {value:.0f} MB behind",
        "A failover would lose these writes. Check the replica's load and the network.",
    ),
    Rule(
        "replica",
        "Seconds since a replica's last acknowledgement",
        replica_silence,
        *(LAG_SECONDS_HIGH, 30),
        "A replica has not acknowledged for {value:.0f} s",
        "It is disconnected after repl-timeout.",
    ),
    Rule(
        "skew",
        "One shard's throughput, data size or key count, divided by the average",
        skew,
        *(SKEW_MIN, 3),
        describe_skew,
        "Check for big or hot keys and hash tags, or rebalance the shards.",
    ),
    Rule(
        "spread",
        "Ratio of the most to the fewest connections of a worker, if they differ by 10 or more",
        connection_skew,
        *(worker_skew.RATIO_MIN, math.inf),
        describe_connection_skew,
        worker_skew.ADVICE,
    ),
)


def alerts(facts: Facts) -> list[dict[str, str]]:
    """Return the active alerts, most severe first."""
    # "critical" sorts before "warning"
    return sorted(_found(facts), key=lambda alert: alert["level"])


def _found(facts: Facts) -> Iterator[dict[str, str]]:
    for rule in RULES:
        value = rule.value(facts)
        if value >= rule.warning:
            yield {
                "name": rule.name,
                "level": "critical" if value >= rule.critical else "warning",
                "text": rule.text(facts) if callable(rule.text) else rule.text.format(value=value),
                "advice": rule.advice,
            }
