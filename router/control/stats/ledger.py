"""Keeps INFO's counters from decreasing when a worker or shard restarts.

A process's counters are lost when it exits. A `Ledger` therefore remembers each process's last
report, and adds it to the reports of the replacement. For example, if a shard reported 100 hits
before it crashed and its replacement reports 5, the total is 105. Hits after the old process's last
report are lost.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from actors.system.process_stats import processor_seconds, resident_bytes
from router.common.paths import PATH_FIELDS
from router.control.stats.stats import merged_commands, merged_errors, merged_histograms
from router.control.supervisor.child import Child

PROCESSOR_TIME: Final = frozenset({"cpu_user", "cpu_system"})
COUNTERS: Final = PROCESSOR_TIME | {
    *("processed", "hits", "misses", "expired", "expired_fields", "evicted", "lazyfreed"),
    *("expired_time_cap_reached", "expire_cycle_us", "above_limit_ms", "cron_us"),
    *("total_connections", "rejected_connections", "failed_handshakes", "evicted_clients"),
    *("input_bytes", "output_bytes", "reads", "writes", "cycles", "cycle_us"),
    *("cross_shard", "dependent", "batches", "batched", "batch_us"),
    *PATH_FIELDS,
    *("link_messages", "link_reads", "evicted_scripts"),
    *("query_limit_disconnections", "output_limit_disconnections"),
    *("held_replies", "held_us", "held_timeouts"),
    *("denied_auth", "denied_command", "denied_key", "denied_channel", "denied_tls_cert"),
}
"""The single-number counters (see stats.py) that carry over when a process is replaced."""

Answer = Any
"""A process's reply to the kind of stats request that a `Ledger` accumulates."""


@dataclass(slots=True)
class Account:
    """The latest stats of one worker or shard, and the totals of the processes that it replaced."""

    epoch: int
    last: Answer = None  # the latest reply of the current process
    past: Answer = None  # the summed counters of the earlier processes


@dataclass(eq=False, repr=False)
class Ledger:
    """Accumulates one kind of stats for the workers or the shards, across process restarts.

    Its fields are functions that know the format of those stats.
    """

    _counted: Callable[[Answer], Answer]  # extracts from a reply the counters to carry over
    _add: Callable[[Answer, Answer], Answer]  # adds such counters (second) to a reply (first)
    # Updates an old reply from the operating system's current data on the process with this pid.
    _refreshed: Callable[[Answer, int], Answer] = lambda answer, pid: answer
    _accounts: dict[int, Account] = field(default_factory=dict)

    async def complete(
        self, group: Sequence[Child], asked: Awaitable[Sequence[Answer]]
    ) -> list[Answer]:
        """Return the stats of each process in `group`, including counts from before its restarts.

        `asked` yields their replies in the same order. If a reply is None, the process's previous
        reply is used. If the group has shrunk, an extra entry at the end holds the counters of the
        removed processes. O(processes)
        """
        children = [(child, child.epoch) for child in group]
        found = []
        for index, ((child, epoch), answer) in enumerate(zip(children, await asked, strict=True)):
            account = self._accounts.setdefault(index, Account(epoch))
            if epoch > account.epoch:
                self._close(account)
                account.epoch = epoch
            if epoch == account.epoch and answer is not None:
                account.last = answer
            elif account.last is not None and child.epoch == epoch:
                account.last = self._refreshed(account.last, child.pid)
            found.append(self._sum(account.last, account.past))
        gone = None
        for index, account in self._accounts.items():
            if index >= len(group):
                self._close(account)
            if index >= len(children):
                gone = self._sum(account.past, gone)
        return found if gone is None else [*found, gone]

    def _sum(self, answer: Answer, past: Answer) -> Answer:
        if answer is None or past is None:
            return past if answer is None else answer
        return self._add(answer, past)

    def _close(self, account: Account) -> None:
        """Add an exited process's last reported counters to `account.past`, its running total."""
        if account.last is not None:
            account.past = self._sum(self._counted(account.last), account.past)
            account.last = None

    def past(self, figure: str) -> float:
        """Return the total of one counter over all processes that have exited."""
        pasts = [account.past for account in self._accounts.values() if account.past]
        return sum((past.get(figure, 0) for past in pasts), 0.0)

    def reset(self, kept: Callable[[Answer], Answer] = lambda answer: None) -> None:
        """Reset the counters of all processes.

        `kept` maps a process's stored stats to the part that survives the reset, such as its CPU
        time. By default nothing survives.
        """
        for account in self._accounts.values():
            account.last = None if account.last is None else kept(account.last)
            account.past = None if account.past is None else kept(account.past)


def counters(answer: Mapping[str, Any]) -> dict[str, Any]:
    """Return the cumulative counters in a process's stats, without gauges such as memory use."""
    found = {name: value for name, value in answer.items() if name in COUNTERS}
    for name in ("commands", "errors"):
        found[name] = answer.get(name, {})
    if "clients" in answer:
        found["clients"] = counters(answer["clients"])
    return found


def added(answer: Mapping[str, Any], past: Mapping[str, Any]) -> dict[str, Any]:
    """Return a process's stats, `answer`, with the counters in `past` added to them.

    `past` has the totals of earlier processes that have exited, so that counts survive a restart.
    """
    total = dict(answer)
    for name in COUNTERS & past.keys():
        total[name] = answer.get(name, 0) + past[name]
    total["commands"] = merged_commands((answer, past))
    total["errors"] = merged_errors((answer, past))
    if "clients" in past:
        total["clients"] = added(answer.get("clients", {}), past["clients"])
    return total


def processor_time(figures: Mapping[str, Any]) -> dict[str, Any]:
    """Extract the CPU times from a process's stats. CONFIG RESETSTAT does not reset them."""
    return {name: figures[name] for name in PROCESSOR_TIME & figures.keys()}


def refreshed(answer: Mapping[str, Any], pid: int) -> dict[str, Any]:
    """Return a copy of the stats `answer`, with the current RSS and CPU times of process `pid`.

    This updates the last known stats of a process that is too busy to send new ones.
    """
    user, system = processor_seconds(pid)
    return {
        **answer,
        "rss": resident_bytes(pid),
        "cpu_user": max(user, answer.get("cpu_user", 0.0)),  # /proc rounds it down
        "cpu_system": max(system, answer.get("cpu_system", 0.0)),
    }


def added_histograms(answer: Mapping[str, Any], past: Mapping[str, Any]) -> dict[str, Any]:
    """Add two sets of per-command latency histograms."""
    merged = merged_histograms((answer, past))
    return {name: sorted(histogram.items()) for name, histogram in merged.items()}


def added_times(answer: Sequence[Any], past: Sequence[Any]) -> Sequence[Any]:
    """Return the sum of two overall (not per-command) latency histograms.

    `answer` comes from a running process, and `past` from the exited processes that it replaced.
    """
    return list(added_histograms({"": answer}, {"": past})[""])


class Ledgers:
    """The cumulative stats and latency histograms of one kind of process, such as the shards."""

    def __init__(self) -> None:
        self.stats = Ledger(counters, added, refreshed)
        self.histograms = Ledger(lambda answer: answer, added_histograms)
        self.times = Ledger(lambda answer: answer, added_times)

    def reset(self) -> None:
        """Reset the counters, for CONFIG RESETSTAT."""
        self.stats.reset(processor_time)
        self.histograms.reset()
        self.times.reset()
