"""The state that a session holds for CLIENT TRACKING and MONITOR."""

from __future__ import annotations

import time
from collections.abc import Callable

Send = Callable[[bytes], bool]
"""Sends the client that is redirected to what follows the word "invalidate"; False: it has gone."""


class Tracker:
    """What a client has said: whom it redirects to, and which prefixes it wants to hear of."""

    __slots__ = ("prefixes", "redirect", "send")

    def __init__(self, redirect: int, send: Send | None, prefixes: list[bytes]) -> None:
        self.redirect = redirect  # a client id; 0: to nobody
        self.send = send
        self.prefixes = prefixes


class Monitoring:
    """The state of a client that has sent MONITOR."""

    __slots__ = ("since_ns",)

    def __init__(self) -> None:
        self.since_ns = time.monotonic_ns()  # it is shown nothing that ran earlier
