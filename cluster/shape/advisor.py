"""Recommends a shard count for `shards auto`, based on the load.

The load is evaluated once a second (a *tick*). A resize is advised only if the need persists.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from cluster.shape import policy
from cluster.shape.policy import Advice, Load, Machine
from cluster.shape.traffic import Request, Sample
from protocol.key_groups import KeyGroups

STEADY_TICKS: Final = 3
"""The number of ticks (seconds) for which the load must call for a resize before it is advised."""
REST_TICKS: Final = 27
"""Ticks without sampling after deciding against a split, unless the load can use more shards."""
BACKOFF: Final = 4
"""Each recent merge after the first multiplies the wait before the next split by this factor."""
RECENT_TICKS: Final = 86_400
REQUESTS_MIN: Final = 100
"""A sample that represents fewer requests than this is added to the previous sample."""
REQUESTS_MAX: Final = 4096


class Advisor:
    """Recommends a shard count, based on the load and on samples of the requests.

    Call `step` once a second. Pass it a sample of the requests whenever `wants_sample` is true.
    """

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self._tick = 0
        self._sampled_ticks = 0  # consecutive ticks with a sample in the current window
        self._window: list[Request] = []
        self._evidence: list[Request] = []  # the requests that the last decision was based on
        self._rests_until = 0
        self._direction = 0
        self._since = 0  # the tick since which the advice has pointed in `_direction`
        self._merges: list[int] = []  # the ticks at which recent merges happened

    def wants_sample(self, load: Load) -> bool:
        if load.shards > 1 or not policy.needs_sample(self.machine, load):
            return False
        return self._tick >= self._rests_until or policy.allowance(self.machine, load)[0] > 1

    def step(
        self, load: Load, sample: Sample | None, groups: KeyGroups, *, may_learn: bool
    ) -> Advice | None:
        """Evaluate one second of load. Return new advice, or None to keep the previous advice.

        `sample` is None if no requests were sampled. `groups` has the current rules for keeping
        related keys in one slot. With `may_learn`, the advice may add rules, or drop those that it
        added earlier.
        """
        self._tick += 1
        if sample is None:
            self._sampled_ticks, self._window = 0, []
            if load.shards > 1:
                has_learned = may_learn and bool(groups.learned)
                advice = policy.advise_several(self.machine, load, has_learned=has_learned)
                return self._damp(advice, load.shards, 1)
            if policy.needs_sample(self.machine, load):
                return None
            return self._damp(policy.advise_quiet(self.machine), 1, 1)
        self._window += sample.requests
        self._sampled_ticks += 1
        if self._sampled_ticks <= STEADY_TICKS:  # the first tick only started the sampling
            return None
        sample = replace(sample, requests=self._close_window())
        advice = policy.advise_split(self.machine, load, sample, groups, may_learn=may_learn)
        if advice.shards == 1:
            self._rests_until = self._tick + REST_TICKS
        return self._damp(advice, 1, STEADY_TICKS)

    def note_change(self, before: int, after: int) -> None:
        """Restart sampling after an actual or attempted resize from `before` to `after` shards.

        This also prevents flapping: if the shard count has recently dropped several times, the
        advisor waits longer before it advises adding shards again.
        """
        self._direction = self._sampled_ticks = self._rests_until = 0
        self._window = []
        if after < before:
            self._merges.append(self._tick)

    def _close_window(self) -> Sequence[Request]:
        """End the sampling window, and return the sampled requests to base a decision on."""
        window, self._window, self._sampled_ticks = self._window, [], 1
        if sum(request.weight for request in window) < REQUESTS_MIN:
            # Keep the earlier requests too, so that a quiet night does not erase the day's traffic.
            window = [*self._evidence, *window]
        self._evidence = window[-REQUESTS_MAX:]
        return self._evidence

    def _damp(self, advice: Advice, shards: int, ticks: int) -> Advice:
        """Hold back advice to resize until the need has lasted for at least STEADY_TICKS.

        Return `advice` once it has, and until then advice to stay at the current count, `shards`.
        `ticks` is the number of seconds of load that `advice` is based on.
        """
        direction = (advice.shards > shards) - (advice.shards < shards)
        if direction != self._direction:
            self._direction, self._since = direction, self._tick - ticks
        self._merges = [tick for tick in self._merges if self._tick - tick < RECENT_TICKS]
        # Recent merges delay the next split. The first does not, since that split can learn from
        # what caused it.
        repeats = max(len(self._merges) - 1, 0) if direction > 0 else 0
        wait = min(STEADY_TICKS * BACKOFF**repeats, RECENT_TICKS) - (self._tick - self._since)
        if not direction or wait <= 0:
            return advice
        reason = "earlier splits had to be merged again" if repeats else ""
        duration = f"{wait} more second{'s' * (wait != 1)}"
        outlook = f"It changes to {advice.shards} if the load stays like this for {duration}"
        return Advice(shards, reason, outlook)
