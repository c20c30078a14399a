"""Samples a shard's requests and keys, from which `shards auto` chooses the number of shards.

Sampling runs for as long as the router (the control process) keeps asking for samples.
"""

from __future__ import annotations

import asyncio
import random
from typing import Any, Final

from actors.ipc.messages import TakeSample
from shards.execution.call.runner import Runner
from shards.inspect.byte_sample import ByteSample
from shards.inspect.request_sampler import RequestSampler, stored_keys
from shards.lane.pace import Pace

BURSTS_PER_TICK: Final = 10
BURSTS_MAX: Final = 2 * BURSTS_PER_TICK
"""Sampling stops after this many bursts without a request from the router."""
SKIPPED_MAX: Final = 4096


class Sampling:
    """Samples a shard's requests, so that `shards auto` can choose the shard count.

    Sampling runs in short bursts with pauses in between, so it costs well under 1% of a CPU.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, runner: Runner) -> None:
        self._loop = loop
        self._runner = runner
        self._sampler: RequestSampler | None = None
        self._bursts_left = 0
        self._pause = 0.0
        self._processed = 0  # the shard's command count at the last burst

    def answer(self, message: TakeSample) -> dict[str, Any]:
        """Return the requests sampled since the last call, and `message["keys"]` random keys.

        The first call starts sampling in the background. It stops soon after the calls do.
        """
        self._bursts_left = BURSTS_MAX
        self._pause = message["tick"] / BURSTS_PER_TICK
        if self._sampler is None:
            self._sampler = self._runner.new_sampler()
            self._processed = self._runner.commands_processed
            self._burst()
        runner = self._runner
        return {
            "requests": self._sampler.take(),
            "stored": stored_keys(runner.keyspace, runner.context.databases, message["keys"]),
        }

    async def weigh(self, count: int) -> list[tuple[bytes, int]]:
        """Return about `count` keys, drawn in proportion to their size. O(keys)"""
        sample = ByteSample(self._runner.keyspace, count)
        await Pace().finish(sample.step)
        return sample.found

    def _burst(self) -> None:
        if self._bursts_left:
            self._bursts_left -= 1
            self._loop.call_later(self._pause, self._burst)
        else:
            self._sampler = None
        self._runner.sample_requests(self._sampler)
        before, self._processed = self._processed, self._runner.commands_processed
        if self._sampler is not None:
            # A burst begins between two messages, so it would see only the heads of pipelines.
            recent = min(max(self._processed - before, 0), SKIPPED_MAX)
            self._sampler.skip(random.randint(0, recent))
