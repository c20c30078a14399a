"""What processes have counted, through all their incarnations, so that INFO's totals never fall.

A process that ends takes its counters with it: a `Ledger` adds those of its last answer to its
successor's. Of one that lives but does not answer the last answer counts. What a process has
counted between its last answer and its end is lost.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from actors.system.figures import processor_seconds, resident_bytes
from router.control.stats.stats import merged_commands, merged_errors, merged_histograms
from router.control.supervisor.child import Child

PROCESSOR_TIME: Final = frozenset({"cpu_user", "cpu_system"})
COUNTERS: Final = PROCESSOR_TIME | {
    *("processed", "hits", "misses", "expired", "expired_fields", "evicted", "lazyfreed"),
    *("expired_time_cap_reached", "expire_cycle_us", "above_limit_ms", "cron_us"),
    *("total_connections", "rejected_connections", "failed_handshakes", "evicted_clients"),
    *("input_bytes", "output_bytes", "reads", "writes", "cycles", "cycle_us"),
    *("cross_shard", "dependent", "batches", "batched", "batch_us"),
    *("link_messages", "link_reads", "evicted_scripts"),
    *("denied_auth", "denied_command", "denied_key", "denied_channel", "denied_tls_cert"),
}
"""The figures of router.stats that only go up; all others are levels, and end with the process."""

Answer = Any
"""What a process answers to a question, always the same one."""


@dataclass(slots=True)
class Account:
    """What is known of one place among the workers or shards."""

    epoch: int
    last: Answer = None  # of this incarnation
    past: Answer = None  # what those before it had counted


class Ledger:
    """The answers of one group of processes to one question."""

    def __init__(
        self,
        counted: Callable[[Answer], Answer],
        add: Callable[[Answer, Answer], Answer],
        brought_up: Callable[[Answer, int], Answer] = lambda answer, pid: answer,
    ) -> None:
        """`counted`: what of an answer counts up. `add`: an answer and what was counted before.

        `brought_up`: an old answer with what the system says of the process now.
        """
        self._counted = counted
        self._add = add
        self._brought_up = brought_up
        self._accounts: dict[int, Account] = {}

    async def complete(
        self, group: Sequence[Child], asked: Awaitable[Sequence[Answer]]
    ) -> list[Answer]:
        """What the processes of a group answer, each with all that was counted in its place.

        If there were more of them once, one more answer is what the others had. O(processes)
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
                account.last = self._brought_up(account.last, child.pid)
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
        """This incarnation has ended."""
        if account.last is not None:
            account.past = self._sum(self._counted(account.last), account.past)
            account.last = None

    def past(self, figure: str) -> float:
        """What processes that have ended had counted of one figure."""
        pasts = [account.past for account in self._accounts.values() if account.past]
        return sum((past.get(figure, 0) for past in pasts), 0.0)

    def reset(self, kept: Callable[[Answer], Answer] = lambda answer: None) -> None:
        """All count from 0 again, but for what `kept` gives of an answer."""
        for account in self._accounts.values():
            account.last = None if account.last is None else kept(account.last)
            account.past = None if account.past is None else kept(account.past)


def counters(answer: Mapping[str, Any]) -> dict[str, Any]:
    """What of a process's figures counts up."""
    found = {name: value for name, value in answer.items() if name in COUNTERS}
    for name in ("commands", "errors"):
        found[name] = answer.get(name, {})
    if "clients" in answer:
        found["clients"] = counters(answer["clients"])
    return found


def added(answer: Mapping[str, Any], past: Mapping[str, Any]) -> dict[str, Any]:
    """A process's figures with the counters of its predecessors."""
    total = dict(answer)
    for name in COUNTERS & past.keys():
        total[name] = answer.get(name, 0) + past[name]
    total["commands"] = merged_commands((answer, past))
    total["errors"] = merged_errors((answer, past))
    if "clients" in past:
        total["clients"] = added(answer.get("clients", {}), past["clients"])
    return total


def processor_time(figures: Mapping[str, Any]) -> dict[str, Any]:
    """What CONFIG RESETSTAT leaves: the system counts it."""
    return {name: figures[name] for name in PROCESSOR_TIME & figures.keys()}


def brought_up(answer: Mapping[str, Any], pid: int) -> dict[str, Any]:
    """A process's last figures, when it is too busy to give others."""
    user, system = processor_seconds(pid)
    return {
        **answer,
        "rss": resident_bytes(pid),
        "cpu_user": max(user, answer.get("cpu_user", 0.0)),  # the system rounds it down
        "cpu_system": max(system, answer.get("cpu_system", 0.0)),
    }


def added_histograms(answer: Mapping[str, Any], past: Mapping[str, Any]) -> dict[str, Any]:
    """Execution times by command."""
    merged = merged_histograms((answer, past))
    return {name: sorted(histogram.items()) for name, histogram in merged.items()}


def added_times(answer: Sequence[Any], past: Sequence[Any]) -> Sequence[Any]:
    """Execution times of all commands of a process."""
    times: list[Any] = added_histograms({"": answer}, {"": past})[""]
    return times


class Ledgers:
    """All that INFO asks of a group."""

    def __init__(self) -> None:
        self.stats = Ledger(counters, added, brought_up)
        self.histograms = Ledger(lambda answer: answer, added_histograms)
        self.times = Ledger(lambda answer: answer, added_times)

    def reset(self) -> None:
        """CONFIG RESETSTAT."""
        self.stats.reset(processor_time)
        self.histograms.reset()
        self.times.reset()
