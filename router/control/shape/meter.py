"""Measures the load and samples the traffic, for the policy of `shards auto`."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from statistics import median
from typing import Any, Final

from actors.ipc.messages import TakeSample
from cluster.shape.classify import kind_of, needs_every_shard
from cluster.shape.policy import Load
from cluster.shape.traffic import Kind, Request, Sample
from protocol.commands import CommandTable, F
from protocol.links import appends_need_plan
from router.control.supervisor.supervisor import Supervisor

ROUND_TRIP_US: Final = 1.2
"""The time that a shard spends on internal messages for each client round trip."""
COMMAND_US: Final = 0.1
"""The time that a shard spends on each command outside the command's handler."""
STORED_KEYS: Final = 256


class Meter:
    """Measures the server's load for `shards auto`, such as its command rate and CPU use.

    The rates are computed from the counters of the workers and shards.
    """

    def __init__(self, supervisor: Supervisor, table: CommandTable) -> None:
        self._supervisor = supervisor
        self._table = table
        self._read_at = 0.0
        self._activity = -1  # the total command count in shared memory, at the last call
        self._is_idle = False
        self._processes: list[int] = []  # the pids that `_totals` came from
        self._totals: list[float] = []
        self._unmeasured_us = COMMAND_US  # per command

    async def load(self) -> Load | None:
        """Return the server's command rates and CPU use since the last call, and its data size.

        Return None on the first call, or if a process was replaced, had its counters reset, or did
        not answer.
        """
        supervisor, page = self._supervisor, self._supervisor.plan.page
        shards, workers = list(supervisor.shards), list(supervisor.workers)
        keys = [page.shard(shard.index, "keys") for shard in shards]
        idle = Load(
            len(shards),
            keys=sum(keys),
            fullest_keys=max(keys),
            data_bytes=page.total("used_memory"),
        )
        before, self._activity = self._activity, page.total("commands")
        if self._is_idle and before == self._activity:  # don't wake an idle server's processes
            self._read_at = time.monotonic()
            return idle
        answers = await supervisor.ask([*shards, *workers], {"op": "load"}, patient=False)
        totals = []
        if None not in answers:
            totals = _sums(answers[: len(shards)]) + _sums(answers[len(shards) :])
        rates = self._rates(totals, [child.pid for child in (*shards, *workers)])
        self._is_idle = bool(rates) and not rates[0]
        if not rates:
            return None
        commands, command_us, reads, worker_time, dependent, execs, cross_commands = rates
        self._unmeasured_us = COMMAND_US + ROUND_TRIP_US * min(reads / max(commands, 1), 1)
        work = (command_us + self._unmeasured_us * commands) / 1e6
        return replace(
            idle,
            commands=commands,
            round_trips=reads,
            work=work,
            worker_time=worker_time,
            dependent=dependent,
            execs=execs,
            cross_commands=cross_commands,
        )

    def _rates(self, totals: list[float], processes: list[int]) -> list[float]:
        now = time.monotonic()
        earlier, seconds = self._totals, now - self._read_at
        is_comparable = totals and earlier and processes == self._processes and seconds > 0
        self._totals, self._processes, self._read_at = totals, processes, now
        if not is_comparable:
            return []
        rates = [(new - old) / seconds for new, old in zip(totals, earlier, strict=True)]
        return rates if min(rates) >= 0 else []

    async def sample(self, load: Load, tick_seconds: float) -> Sample | None:
        """Return a sample of a one-shard server's requests since the last call, and of its keys.

        `load` supplies the dataset's size, and `tick_seconds` is the interval between calls. Return
        None if the shard does not answer.
        """
        message: TakeSample = {"op": "sample", "keys": STORED_KEYS, "tick": tick_seconds}
        (answer,) = await self._supervisor.ask(self._supervisor.shards[:1], message, patient=False)
        if answer is None:
            return None
        return Sample(self._requests(answer["requests"]), answer["stored"], load.data_bytes)

    def _requests(self, sampled: Sequence[Sequence[Any]]) -> list[Request]:
        """Convert samples of client traffic to the `Request` objects that `shards auto` analyzes.

        Requests with the same commands all get the median of their execution times, because
        preemption can inflate any single measurement.
        """
        forms: defaultdict[tuple[Any, ...], list[Sequence[Any]]] = defaultdict(list)
        for ids, is_exec, commands, *rest in sampled:
            forms[tuple(ids), is_exec, commands].append(rest)
        requests: list[Request] = []
        for (ids, is_exec, commands), alike in forms.items():
            used = [self._table.by_id[id] for id in ids]
            kind, everywhere = kind_of(used, is_exec=is_exec), needs_every_shard(used)
            microseconds = median(us for us, _, _ in alike) + self._unmeasured_us * commands
            appends = any(F.LINKED | F.DENYOOM in command.flags for command in used)
            for _, weight, keys in alike:
                request = Request(kind, tuple(keys), commands, microseconds, weight, everywhere)
                requests.append(_with_links(request) if appends else request)
        return requests


def _with_links(request: Request) -> Request:
    """Return `request`, marked as cross-shard if it appends to a time series with compactions.

    Such an append also writes to other keys: the destinations of the compaction rules.
    """
    if not (count := sum(map(appends_need_plan, request.keys))):
        return request
    # It runs as a cross-shard EXEC, even if all the series are on one shard.
    if request.kind is not Kind.SPLIT:
        return request._replace(everywhere=True)
    return Request(
        Kind.EXEC, request.keys, 1, request.microseconds / count, request.weight * count, True
    )


def _sums(answers: Sequence[Sequence[float]]) -> list[float]:
    return [sum(column) for column in zip(*answers, strict=True)]
