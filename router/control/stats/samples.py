"""Caches the latest stats of each process, and reuses them while they are recent enough."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

from actors.ipc.live_counts import LiveCounts
from actors.ipc.messages import Stats
from router.control.supervisor.child import Child, Role

Ask = Callable[[Sequence[Child], Stats], Awaitable[list[Any]]]
Kind = Literal["stats", "histograms"]


@dataclass(slots=True)
class Freshness:
    """Says how recent a process's cached stats must be for a request to reuse them.

    Each field named `*since` is a cutoff in monotonic ns: stats requested before it are too old.
    `Freshness()` allows no reuse at all.
    """

    since: int = field(default_factory=time.monotonic_ns)  # applies to every process
    shards_since: int = 0  # also applies to a shard whose stats may have changed
    own_since: int = 0  # also applies to `own`
    own: Child | None = None  # the worker that made the request
    # An output: `Samples.collect` lowers this to the request time of the oldest stats it returns.
    oldest: int = field(default_factory=time.monotonic_ns)


@dataclass(frozen=True, slots=True)
class Sample:
    epoch: int
    asked_at: int
    replies: int  # how many reply messages the shard had sent at `asked_at`; 0 for a worker
    answers: asyncio.Future[list[Any]]
    index: int  # the position of this process's reply in `answers`

    @property
    def has_waiters(self) -> bool:
        """Whether the shard reported blocked clients in this sample, or has not replied yet.

        A sample with blocked clients can become outdated even while its shard is idle, because
        another shard may serve those clients.
        """
        if not self.answers.done():
            return True
        answer = self.answers.result()[self.index]
        return isinstance(answer, dict) and bool(answer.get("blocking_keys"))


class Samples:
    def __init__(self, ask: Ask, counts: LiveCounts) -> None:
        self._ask = ask
        self._counts = counts
        self._latest: dict[tuple[str, int], Sample] = {}  # by operation and process number

    async def collect(self, op: Kind, children: Sequence[Child], needed: Freshness) -> list[Any]:
        """Return each child's reply to the request `op`, with None for any that did not answer.

        A cached reply is reused if it is as recent as `needed` requires.
        """
        if stale := [child for child in children if not self._is_fresh(op, child, needed)]:
            now = time.monotonic_ns()
            answers = asyncio.ensure_future(self._ask(stale, {"op": op}))
            for index, child in enumerate(stale):
                sample = Sample(child.epoch, now, self._replies(child), answers, index)
                self._latest[op, child.number] = sample
        samples = [self._latest[op, child.number] for child in children]
        if pending := {sample.answers for sample in samples if not sample.answers.done()}:
            await asyncio.wait(pending)
        needed.oldest = min([needed.oldest, *(sample.asked_at for sample in samples)])
        return [sample.answers.result()[sample.index] for sample in samples]

    def _replies(self, child: Child) -> int:
        return self._counts.replies(child.index) if child.role is Role.SHARD else 0

    def _is_fresh(self, op: Kind, child: Child, needed: Freshness) -> bool:
        sample = self._latest.get((op, child.number))
        if sample is None or sample.epoch != child.epoch or sample.asked_at < needed.since:
            return False
        if child is needed.own:
            return sample.asked_at >= needed.own_since
        if child.role is not Role.SHARD or sample.asked_at >= needed.shards_since:
            return True
        return sample.replies == self._replies(child) and not sample.has_waiters
