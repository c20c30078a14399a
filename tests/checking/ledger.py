"""Track a test's writes, to check later that the servers applied them correctly.

Each write adds a unique string, its token, to one or more keys, for example with RPUSH. The ledger
records whether the write was acknowledged, refused or never answered. No write overwrites a token,
so counting the tokens reveals any write that was lost, repeated or only partly applied.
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
    ABSENT = "absent at an earlier check"
    OBSERVED = "seen without a reply"
    ACKNOWLEDGED = "acknowledged"
    CONFIRMED = "confirmed by WAIT"


@dataclass
class Write:
    token: str
    places: tuple[Place, ...]
    outcome: Outcome = Outcome.IN_DOUBT
    sent: float = field(default_factory=time.monotonic)
    answered: float = math.inf
    witness: str = ""  # who else has seen it first, and when
    seen: float = math.inf

    def observe(self, witness: str) -> None:
        if not self.witness:
            self.witness, self.seen = witness, time.monotonic()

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

    def may_lose(self, write: Write) -> bool:
        return write.outcome is not Outcome.CONFIRMED and any(
            start <= write.answered and write.sent <= end for start, end in self._failovers
        )

    def check(
        self,
        read: Callable[[Tokens], Tokens],
        prefix_from: float = math.inf,
        *,
        is_copy: bool = False,
    ) -> None:
        """Assert that no write was lost, repeated, partly applied, or applied though refused.

        Each write added a unique token to some keys. `read` takes {key: tokens sent}, and returns
        {key: tokens on the server}. Writes acknowledged after the time `prefix_from` may be
        missing, as long as all later writes are missing too.

        What this check finds becomes the expected data for later checks. Set `is_copy` to prevent
        that, for example when checking a restored backup.
        """
        sent = defaultdict(list)
        for write in self.writes:
            if write.witness and write.outcome is Outcome.IN_DOUBT:
                write.outcome, write.answered = Outcome.OBSERVED, write.seen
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
                # It is a gap only if a surviving write was sent after this one's reply.
                problem = "gap in the history" if write.answered < newest else ""
            if problem:
                state = write.outcome.value + (write.witness and f"; witness: {write.witness}")
                problems.append(f"{problem}: {write.token} ({state}) {write.places}")
            if not is_copy:
                write.outcome = Outcome.CONFIRMED if counts[0] else Outcome.ABSENT
                write.answered = min(write.answered, time.monotonic())
        if not is_copy:
            self._failovers.clear()
        assert not problems, "\n".join([f"{len(problems)} wrong writes", *problems[:10]])

    def _problem(self, write: Write, counts: list[int]) -> str:
        if max(counts) > 1:
            return "repeated"
        if len(set(counts)) > 1:
            return f"torn {counts}"
        if write.outcome is Outcome.REFUSED:
            return "applied" if counts[0] or write.witness else ""
        if write.outcome is Outcome.ABSENT:
            return "applied" if counts[0] else ""
        is_owed = write.outcome is not Outcome.IN_DOUBT and not self.may_lose(write)
        return "lost" if is_owed and not counts[0] else ""
