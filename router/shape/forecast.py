"""Predicts which requests of a sample would span shards, and how well the rest would spread.

A request costs extra if its keys are on several shards. The forecast estimates how often that
happens by assuming that each slot is on a random shard, so it needs no real slot assignment.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Final

from protocol.settings.key_groups import KeyGroups
from router.shape.traffic import Kind, Request, Sample

# These costs are rounded measurements, and can only veto a split. Dependent requests have no price,
# because theirs has no bound.
EXEC_US: Final = 0.5
"""The extra CPU time of an EXEC of independent commands that spans shards.

It is the same with the AOF or a replica (bench/durable.py). A sample does not show which blocks
will take locks, as after WATCH, so those are left to the trial.
"""
COMMAND_US: Final = 0.1
"""The extra time for each command of any request that spans shards."""
PART_US: Final = 0.5
"""The extra time for each shard that a request uses beyond the first."""
UNROUTABLE_COST: Final = 5.0
"""The extra CPU time of a script that no worker can route, as a multiple of its own time."""
EVERYWHERE: Final = 1 << 20
"""The slot count used for a request that needs every shard."""


class Forecast:
    """Predicts how a sample of requests would perform on any number of shards. O(keys) to build.

    Keys are mapped to slots according to `groups`, the rules that give keys an implied hash tag
    based on their prefix.
    """

    def __init__(self, sample: Sample, groups: KeyGroups) -> None:
        self.groups = groups
        self.requests = 0
        self.work_us = 0.0
        """The time that a single shard would need for all the sampled requests."""
        self._spanning: Counter[tuple[Kind, int]] = Counter()  # requests, by kind and slot count
        self._spanning_us: defaultdict[int, float] = defaultdict(float)  # by slot count
        self._dependent_us = self._unroutable_us = 0.0
        slot_us: defaultdict[bytes, float] = defaultdict(float)
        for request in sample.requests:
            parts = {groups.hashed_part(key) for key in request.keys}
            serial_us = self._add(request, EVERYWHERE if request.everywhere else len(parts))
            for part in parts:
                slot_us[part] += serial_us
        self._hottest_us = max(slot_us.values(), default=0.0)

    def _add(self, request: Request, slots: int) -> float:
        """Add a sampled request that touches `slots` slots to the request and CPU time totals.

        Return the microseconds of load that it puts on each of those slots. The caller sums these
        to find the busiest slot.
        """
        work_us = request.microseconds * request.weight
        self.requests += request.weight
        self.work_us += work_us
        if slots < 2:
            self._unroutable_us += work_us * request.is_unroutable
            return work_us
        exec_us = EXEC_US if request.kind is Kind.EXEC else 0.0
        extra_us = (exec_us + COMMAND_US * request.commands) * request.weight
        self._dependent_us += work_us if request.kind is Kind.DEPENDENT else 0.0
        self._spanning[request.kind, slots] += request.weight
        self._spanning_us[slots] += extra_us
        return work_us + extra_us if request.kind is Kind.DEPENDENT else work_us / slots

    def share(self, kind: Kind, shards: int) -> float:
        """Predict the fraction of all requests that are of type `kind` and span several shards.

        For example, Kind.EXEC gives the share of cross-shard transactions of independent commands.
        `shards` is the shard count to assume.
        """
        spanning = (
            count * _chance_to_span(slots, shards)
            for (other, slots), count in self._spanning.items()
            if other is kind
        )
        return sum(spanning) / max(self.requests, 1)

    def overhead(self, shards: int) -> float:
        """Return the time for coordinating `shards` shards, as a multiple of the useful work."""
        extra_us = sum(us * _chance_to_span(n, shards) for n, us in self._spanning_us.items())
        for (_, slots), count in self._spanning.items():
            shards_used = shards * (1 - (1 - 1 / shards) ** slots)
            extra_us += count * PART_US * (shards_used - 1)
        extra_us += self._unroutable_us * UNROUTABLE_COST * (shards > 1)
        return extra_us / self.work_us if self.work_us else 0.0

    def speedup(self, shards: int) -> float:
        """Return the predicted throughput with `shards` shards, divided by that with one shard.

        This assumes that the I/O workers are not the bottleneck.
        """
        if shards == 1 or not self.work_us:
            return 1.0
        total_us = self.work_us * (1 + self.overhead(shards))
        return self.work_us / (self._hottest_us + max(total_us - self._hottest_us, 0) / shards)

    @property
    def dependent_share_of_work(self) -> float:
        """The fraction of the sampled work that is in dependent requests on several slots."""
        return self._dependent_us / self.work_us if self.work_us else 0.0

    @property
    def unroutable_share_of_work(self) -> float:
        """The fraction of the sampled work that is in scripts whose shard no worker can predict."""
        return self._unroutable_us / self.work_us if self.work_us else 0.0

    @property
    def hottest_share(self) -> float:
        """The fraction of the sampled work, from 0 to 1, that falls on the busiest slot."""
        return min(self._hottest_us / self.work_us, 1.0) if self.work_us else 0.0


def _chance_to_span(slots: int, shards: int) -> float:
    return 1 - (1 / shards) ** (slots - 1)
