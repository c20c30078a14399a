"""Recommends a shard count for `shards auto`, based on the load.

The load is evaluated once a second (a *tick*). A resize is advised only if the need persists.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from protocol.settings.key_groups import KeyGroups
from router.shape import policy
from router.shape.load import Load, Machine, average
from router.shape.policy import Advice
from router.shape.traffic import Request, Sample
from router.shape.trial import History, is_same_load, is_worse

SPLIT_TICKS: Final = 10
MERGE_TICKS: Final = 5
RECENT_TICKS: Final = 30
"""A split needs SPLIT_TICKS in a row that call for it, and a merge MERGE_TICKS of the recent ones.

A trial takes MERGE_TICKS too, without those of light load.
"""
REST_TICKS: Final = 30
"""Ticks without sampling after a veto."""
REQUESTS_MIN: Final = 8
"""A smaller sample says nothing about hot keys, so it is kept and extended."""
REQUESTS_MAX: Final = 4096


class Advisor:
    """Recommends a shard count, based on the load and on samples of the requests.

    Call `step` once a second, with a sample of the requests whenever `wants_sample` is true. The
    caller stores `history` whenever it changes. `now` is always a Unix time.
    """

    def __init__(self, machine: Machine, history: History) -> None:
        self.machine = machine
        self.history = history
        self._loads: deque[Load] = deque(maxlen=RECENT_TICKS)  # since the last resize
        self._basis = Load()  # the load that the last advice to resize was based on
        self._requests: list[Request] = []  # sampled during those ticks, with one shard
        self._weighed: Sequence[tuple[bytes, int]] = ()  # the latest that any sample had
        self._rest_ticks = 0

    def wants_sample(self, load: Load, now: float) -> bool:
        if load.shards > 1 or self._rest_ticks or self.history.wait_seconds(now, load):
            return False
        return policy.usable_shards(self.machine, load) > 1

    def step(
        self, load: Load, sample: Sample | None, groups: KeyGroups, now: float, *, may_learn: bool
    ) -> Advice | None:
        """Evaluate one second of load. Return new advice, or None to keep the previous advice.

        `groups` has the current rules for keeping related keys in one slot. With `may_learn`, the
        advice may add rules, or drop those that it added earlier.
        """
        if self._loads and self._loads[0].shards != load.shards:
            self._forget()
        if load.shards > 1:
            return self._advise_several(load, now)
        if sample is None:
            self._forget()
            if self._rest_ticks:
                self._rest_ticks -= 1
                return None
            if self.history.wait_seconds(now):
                return self._held(1, now)
            return policy.advise_quiet(self.machine)
        self._loads.append(load)
        self._requests += sample.requests
        self._weighed = sample.weighed or self._weighed
        if len(self._loads) < SPLIT_TICKS or len(self._requests) < REQUESTS_MIN:
            return None
        sample = replace(sample, requests=thinned(self._requests), weighed=self._weighed)
        load = self._basis = average(self._loads)
        self._forget()
        advice = policy.advise_split(self.machine, load, sample, groups, may_learn=may_learn)
        if advice.shards == 1:
            self._rest_ticks = REST_TICKS
        return advice

    def begin_resize(self, count: int, now: float) -> None:
        """Note that the server follows the last advice, and resizes to `count` shards."""
        load = self._basis
        if count > load.shards:
            self.history = replace(self.history, before=load, after=None)
        else:
            self.history = self.history.merging(load.shards, now)
        self._forget()

    def _forget(self) -> None:
        self._loads.clear()
        if len(self._requests) >= REQUESTS_MIN:
            self._requests = []

    def _advise_several(self, load: Load, now: float) -> Advice:
        shards, history = load.shards, self.history
        stay = Advice(shards, "", policy.MERGE_OUTLOOK)
        self._loads.append(load)
        busy = [one for one in self._loads if not policy.is_light(one)]
        if policy.is_light(load) or len(busy) < MERGE_TICKS:
            return stay
        self._basis = average(busy[-MERGE_TICKS:])
        if history.before is not None and history.is_on_trial(shards):
            return self._judge(history.before, self._basis) or stay
        advice = self._advice_for(load)
        counts = [self._advice_for(one).shards for one in self._loads]
        if advice.shards < shards:
            is_steady = sum(count < shards for count in counts) >= MERGE_TICKS
            agrees = self._advice_for(self._basis).shards < shards
            return advice if is_steady and agrees else stay
        if advice.shards > shards:
            if history.wait_seconds(now, load):
                return self._held(shards, now)
            is_steady = sum(count > shards for count in counts[-SPLIT_TICKS:]) == SPLIT_TICKS
            return advice if is_steady else stay
        return advice

    def _judge(self, before: Load, after: Load) -> Advice | None:
        """End the trial of a split. Return the advice to undo it, or None to keep it."""
        if not is_worse(before, after):
            self.history = replace(self.history, after=after)
        elif is_same_load(before, after):
            return _undo(before, after)
        else:  # no verdict, so the policy decides from now on
            self.history = replace(self.history, before=None)
        return None

    def _advice_for(self, load: Load) -> Advice:
        """Advise on one measurement. A trial with such a load overrides the policy."""
        stay = Advice(load.shards, "", policy.MERGE_OUTLOOK)
        if policy.is_light(load):
            return stay
        if before := self.history.baseline_for(load):
            if policy.cross_shard_cost(load):
                return _undo(before, load) if is_worse(before, load) else stay
            if policy.has_spare_shards(self.machine, load):  # until this load peaks again
                return stay
        return policy.advise_several(self.machine, load)

    def _held(self, shards: int, now: float) -> Advice:
        minutes = math.ceil(self.history.wait_seconds(now) / 60)
        unless = ", unless the load changes" if self.history.failed else ""
        return Advice(shards, "", f"After that merge it will not split for {minutes} min{unless}")


def thinned(requests: list[Request]) -> list[Request]:
    """Return at most REQUESTS_MAX evenly spaced requests."""
    return requests[:: len(requests) // REQUESTS_MAX + 1]


def _undo(before: Load, after: Load) -> Advice:
    costs = f"{after.cost_us:.1f} us of CPU each instead of {before.cost_us:.1f}"
    return Advice(before.shards, f"more shards served no more commands and took {costs}", "")
