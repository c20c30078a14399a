"""Lets one server of a sentinel group at a time change the shared users and settings. No I/O.

A command such as `ACL SETUSER app -flushall` reads an entry and writes it back, so of two that run
at once on different servers, one would be lost. A server therefore first announces a *claim* in its
SHARDIS SHARE requests. Each reply lists the claims that its sender knows, and the server goes ahead
only if there is no other. Of two servers whose requests reach a common member, one sees the other.

A claim is a number, and the server with the higher one stands back. It lapses if its server dies.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Mapping
from typing import Final

CLAIM_SECONDS: Final = 5.0
SERVERS_MAX: Final = 64

Known = dict[str, int | None]
"""Claims by server ID. A server lists itself, with None if it has no claim."""


class Claims:
    def __init__(self, clock: Callable[[], float]) -> None:
        self.id = os.urandom(8).hex()
        self._clock = clock
        # (number, when it lapses). This server's commands share a claim: the lowest of theirs.
        self._own: dict[object, tuple[int, float]] = {}
        self._others: dict[str, tuple[int, float]] = {}

    def claim(self, command: object, number: int) -> None:
        self._own[command] = number, self._clock() + CLAIM_SECONDS

    def release(self, command: object) -> None:
        self._own.pop(command, None)

    def holds(self, command: object) -> bool:
        return command in self._own and self._clock() < self._own[command][1]

    @property
    def own(self) -> int | None:
        return min((self._own[one][0] for one in self._own if self.holds(one)), default=None)

    def note(self, server: str, number: int | None) -> None:
        """Record the claim in another server's request, which replaces its earlier one."""
        self._others = {
            a: b for a, b in self._others.items() if a != server and b[1] > self._clock()
        }
        if number is not None and len(self._others) < SERVERS_MAX:
            self._others[server] = number, self._clock() + CLAIM_SECONDS

    def known(self) -> Known:
        live = {a: number for a, (number, end) in self._others.items() if end > self._clock()}
        return {**live, self.id: self.own}

    def rivals(self, replies: Iterable[Mapping[str, int | None]]) -> list[tuple[int, str]]:
        """Return the (number, server ID) of the other servers' claims.

        `replies` are the results of `known` on other servers, to requests that had our claim.
        """
        claims = [one for known in (self.known(), *replies) for one in known.items()]
        # A server's own denial outdates what others say: it has our claim, and will stand back.
        idle = {server for server, number in claims if number is None} | {self.id}
        return [(number, a) for a, number in claims if number is not None and a not in idle]


def parse_claims(data: object) -> Known:
    """Check decoded JSON. Raises ValueError."""
    if not isinstance(data, dict) or not all(x is None or type(x) is int for x in data.values()):
        raise ValueError("invalid claims")
    return data
