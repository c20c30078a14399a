"""Measures the load and samples the traffic, for the policy of `shards auto`."""

from __future__ import annotations

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Any, Final

from actors.ipc.messages import SampleBytes, TakeSample
from protocol.commands import CommandTable, F
from protocol.slots import active_groups, key_slot
from router.common.key_templates import Template, predicts, template_of
from router.control.supervisor.supervisor import Supervisor
from router.shape.busy_slots import SAMPLES_MIN, Busy, find_busy
from router.shape.classify import kind_of, needs_every_shard
from router.shape.learning import needs_weighing
from router.shape.load import Load
from router.shape.policy import LIGHT_PERCENT
from router.shape.traffic import Kind, Request, Sample
from shards.series_tables.links import appends_need_plan

STORED_KEYS: Final = 256
GLANCE_SECONDS: Final = 0.1
JITTER: Final = 0.1
WEIGHED_SECONDS: Final = 300.0
"""How long `shards auto` reuses a walk over all keys."""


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
        self._weighed: Sequence[tuple[bytes, int]] = ()
        self._weighed_until = 0.0
        self._overhead_us = 0.0  # the shards' time per command outside its handler
        self.shard_times: list[float] = []  # each shard's part of the last load's `shard_time`

    async def load(self) -> Load | None:
        """Return the server's command rates and CPU use since the last call.

        Return None on the first call, or if a process was replaced, had its counters reset, or did
        not answer.
        """
        supervisor, page = self._supervisor, self._supervisor.plan.page
        shards, workers = list(supervisor.shards), list(supervisor.workers)
        before, self._activity = self._activity, page.total("commands")
        if self._is_idle and before == self._activity:  # don't wake an idle server's processes
            self._read_at, self.shard_times = time.monotonic(), []
            return Load(len(shards))
        answers = await supervisor.ask([*shards, *workers], {"op": "load"}, patient=False)
        totals = []
        if None not in answers:
            totals = _sums(answers[: len(shards)]) + _sums(answers[len(shards) :])
            totals += [seconds for _, _, seconds, *_ in answers[: len(shards)]]
        rates = self._rates(totals, [child.pid for child in (*shards, *workers)])
        if not rates:
            self._is_idle = False
            return None
        rates, self.shard_times = rates[: -len(shards)], rates[-len(shards) :]
        commands, work_us, shard_time, own_commands, own_work_us, *of_workers = rates
        of_workers.append(sum(page.worker_connections()))
        load = Load(
            len(shards),
            commands + own_commands,
            min((work_us + own_work_us) / 1e6, shard_time),  # preemption inflates command times
            shard_time,
            *of_workers,
        )
        self._is_idle = not (commands or load.spanning)
        self._overhead_us = max(shard_time * 1e6 - work_us, 0) / max(commands, 1)
        return load

    def reset(self) -> None:
        """Leave the time until the next call of `load` out of the measurements."""
        self._totals, self._is_idle = [], False

    def _rates(self, totals: list[float], processes: list[int]) -> list[float]:
        now = time.monotonic()
        earlier, seconds = self._totals, now - self._read_at
        is_comparable = totals and earlier and processes == self._processes and seconds > 0
        self._totals, self._processes, self._read_at = totals, processes, now
        if not is_comparable:
            return []
        rates = [(new - old) / seconds for new, old in zip(totals, earlier, strict=True)]
        # A CPU time without polling is the difference of two clocks, and can step back a little.
        return [max(rate, 0.0) for rate in rates] if min(rates) > -JITTER else []

    async def sample(self, tick_seconds: float) -> Sample | None:
        """Return a sample of a one-shard server's requests since the last call, and of its keys.

        `tick_seconds` is the interval between calls. Return None if the shard does not answer.
        """
        message: TakeSample = {"op": "sample", "keys": STORED_KEYS, "tick": tick_seconds}
        (answer,) = await self._supervisor.ask(self._supervisor.shards[:1], message, patient=False)
        if answer is None:
            return None
        data_bytes = self._supervisor.plan.page.total("used_memory")
        return Sample(self._requests(answer["requests"]), answer["stored"], data_bytes)

    async def busy_slots(self, seconds: float) -> Busy:
        """Sample all shards for `seconds`, and return the slots that take much of their time.

        A light load has none, and neither has a server whose processes do not all answer.
        """
        supervisor, shards = self._supervisor, list(self._supervisor.shards)
        message: TakeSample = {"op": "sample", "keys": 0, "tick": seconds}
        meter = Meter(supervisor, self._table)  # the driver may read or reset this one meanwhile

        async def is_busy_for(duration: float) -> bool:
            meter.reset()
            await meter.load()
            await asyncio.sleep(duration)
            load = await meter.load()
            return load is not None and 100 * max(meter.shard_times, default=0) >= LIGHT_PERCENT

        if not await is_busy_for(min(GLANCE_SECONDS, seconds)):
            return ()
        await supervisor.ask(shards, message, patient=False)
        if not await is_busy_for(seconds):
            return ()
        times, answers = meter.shard_times, await supervisor.ask(shards, message, patient=False)
        if None in answers or len(times) != len(answers):
            return ()
        requests = (meter._requests(answer["requests"]) for answer in answers)
        return find_busy(zip(times, requests, strict=True), key_slot)

    async def weigh(self, sample: Sample, *, may_reuse: bool) -> Sample:
        """Add keys that were drawn by their size, if those could matter. O(keys)"""
        if not needs_weighing(sample, active_groups()):
            return sample
        if not may_reuse or time.monotonic() >= self._weighed_until:
            message: SampleBytes = {"op": "sample-bytes", "keys": STORED_KEYS}
            (answer,) = await self._supervisor.ask(self._supervisor.shards[:1], message)
            self._weighed, self._weighed_until = answer or (), time.monotonic() + WEIGHED_SECONDS
            self.reset()  # the walk was not the clients' load
        return replace(sample, weighed=self._weighed)

    def _requests(self, sampled: Sequence[Sequence[Any]]) -> list[Request]:
        """Convert samples of client traffic to the `Request` objects that `shards auto` analyzes.

        Requests with the same commands all get the median of their execution times, because
        preemption can inflate any single measurement. A frequent key has a median of its own.
        """
        forms: defaultdict[tuple[Any, ...], list[Sequence[Any]]] = defaultdict(list)
        counts = Counter((tuple(ids), *keys[:1]) for ids, *_, keys, _ in sampled)
        for ids, wide, is_exec, is_watched, commands, *rest in sampled:
            key = tuple(rest[2][:1])
            frequent = key if counts[tuple(ids), *key] >= SAMPLES_MIN else ()
            forms[tuple(ids), tuple(wide), is_exec, is_watched, commands, frequent].append(rest)
        unroutable = _unroutable_scripts((call, keys) for *_, keys, call in sampled)
        requests: list[Request] = []
        for (ids, wide, is_exec, is_watched, commands, _), alike in forms.items():
            used = [self._table.by_id[id] for id in ids]
            kind = kind_of(used, [self._table.by_id[id] for id in wide], is_exec=is_exec)
            everywhere = needs_every_shard(used)
            median_us = sorted(us for us, *_ in alike)[len(alike) // 2]
            microseconds = median_us + self._overhead_us * commands
            appends = any(F.LINKED | F.DENYOOM in command.flags for command in used)
            for _, weight, keys, call in alike:
                traits = everywhere, bool(call) and call[1] in unroutable, is_watched
                request = Request(kind, tuple(keys), commands, microseconds, weight, *traits)
                requests.append(_with_links(request) if appends else request)
        return requests


def _unroutable_scripts(calls: Iterable[tuple[list[bytes] | None, list[bytes]]]) -> set[bytes]:
    """Return the scripts without KEYS whose keys mostly defeat the workers' templates."""
    templates: dict[bytes, Template] = {}
    misses: Counter[bytes] = Counter()  # less the hits
    for call, keys in calls:
        if call and keys:
            if (template := templates.get(call[1])) is not None:
                misses[call[1]] += -1 if predicts(template, call, keys) else 1
            templates[call[1]] = template_of(min(keys, key=len), call)
    return set(+misses)


def _with_links(request: Request) -> Request:
    """Return `request`, marked as dependent if it appends to a time series with compactions.

    Such an append also writes to the destinations of the compaction rules. It is coordinated by a
    worker even if all the series are on one shard.
    """
    if any(map(appends_need_plan, request.keys)):
        return request._replace(kind=Kind.DEPENDENT, everywhere=True)
    return request


def _sums(answers: Sequence[Sequence[float]]) -> list[float]:
    return [sum(column) for column in zip(*answers, strict=True)]
