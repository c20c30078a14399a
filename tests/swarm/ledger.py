"""Record the outcome that clients saw for each write, and check the data against it.

Every tracked write adds a unique token to one or more lists, JSON documents, Bloom filters or index
schemas. Later writes never overwrite it, so lost, repeated and torn writes all remain visible.
"""

from __future__ import annotations

import enum
import itertools
import math
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field

Place = tuple[str, ...]
"""The keys in which a token may be. There are several if consumers move it."""
Tokens = dict[str, list[str]]
"""Maps each key to its tokens."""


class Outcome(enum.Enum):
    IN_DOUBT = "in doubt"
    REFUSED = "refused"
    ACKNOWLEDGED = "acknowledged"
    CONFIRMED = "confirmed by WAIT"


@dataclass
class Write:
    token: str
    places: tuple[Place, ...]
    outcome: Outcome = Outcome.IN_DOUBT
    sent: float = field(default_factory=time.monotonic)
    answered: float = math.inf

    def answer(self, outcome: Outcome) -> None:
        self.outcome, self.answered = outcome, time.monotonic()


class Ledger:
    def __init__(self) -> None:
        self.writes: list[Write] = []
        self._tokens = itertools.count()
        self._failovers: list[tuple[float, float]] = []

    def begin(self, *places: Place) -> Write:
        write = Write(f"t{next(self._tokens)}", places)
        self.writes.append(write)
        return write

    def allow_loss(self, since: float) -> None:
        """Record an unplanned failover, which may lose writes made between `since` and now.

        Writes that WAIT has confirmed must still survive.
        """
        self._failovers.append((since, time.monotonic()))

    def check(
        self,
        read: Callable[[Tokens], Tokens],
        prefix_from: float = math.inf,
        *,
        is_copy: bool = False,
    ) -> None:
        """Assert that no write was lost, repeated, torn, or applied despite being refused.

        Each write adds a unique string, its token, to some keys. `read` is called with a dict from
        each key to the tokens sent to it. It must return a dict of the tokens that the server
        really has.

        Writes acknowledged after the time `prefix_from` may be lost, but must leave no gap: if one
        is missing, all writes sent after its reply must be missing too.

        Later checks expect exactly the tokens found now. Set `is_copy` to prevent that when the
        server is only a copy, such as a restored backup.
        """
        sent = defaultdict(list)
        for write in self.writes:
            for key in itertools.chain(*write.places):
                sent[key].append(write.token)
        found = {key: Counter(tokens) for key, tokens in read(sent).items()}
        counted = [
            (write, [sum(found[key][write.token] for key in place) for place in write.places])
            for write in self.writes
        ]
        newest = max((write.sent for write, counts in counted if counts[0]), default=-math.inf)
        problems = []
        for write, counts in counted:
            problem = self._problem(write, counts)
            if problem == "lost" and write.answered > prefix_from:
                problem = "gap in the history" if write.answered < newest else ""
            if problem:
                problems.append(f"{problem}: {write.token} ({write.outcome.value}) {write.places}")
            if not is_copy:
                write.outcome = Outcome.CONFIRMED if counts[0] else Outcome.REFUSED
                write.answered = min(write.answered, time.monotonic())
        if not is_copy:
            self._failovers.clear()
        assert not problems, "\n".join([f"{len(problems)} wrong writes", *problems[:10]])

    def _problem(self, write: Write, counts: list[int]) -> str:
        if max(counts) > 1:
            return "repeated"
        if len(set(counts)) > 1:
            return f"torn {counts}"
        if counts[0]:
            return "applied" if write.outcome is Outcome.REFUSED else ""
        if write.outcome is Outcome.ACKNOWLEDGED:
            spans = self._failovers
            is_excused = any(start <= write.answered and write.sent <= end for start, end in spans)
            return "" if is_excused else "lost"
        return "lost" if write.outcome is Outcome.CONFIRMED else ""
