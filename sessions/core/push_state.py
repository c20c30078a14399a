"""Defines the state that a session keeps for CLIENT TRACKING and MONITOR."""

from __future__ import annotations

import time
from collections.abc import Callable

Send = Callable[[bytes], bool]
"""Sends an invalidation's payload to the REDIRECT target. Returns False if the target is gone."""


class Tracker:
    """A client's CLIENT TRACKING options: the redirect target and the BCAST prefixes."""

    __slots__ = ("prefixes", "redirect", "send")

    def __init__(self, redirect: int, send: Send | None, prefixes: list[bytes]) -> None:
        self.redirect = redirect  # a client ID, or 0 for no redirect
        self.send = send
        self.prefixes = prefixes


class Monitoring:
    """The state of a client that has sent MONITOR."""

    __slots__ = ("since_ns",)

    def __init__(self) -> None:
        self.since_ns = time.monotonic_ns()  # earlier commands are not shown
