"""A client that sends commands from a thread for as long as a `with` block runs."""

from __future__ import annotations

import contextlib
import itertools
import re
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from tests.production.servers import PATIENCE_SECONDS, Production
from tests.swarm.clients import Command

UNAVAILABLE = re.compile(rb"-(LOADING|READONLY|MASTERDOWN)")
RETRY_SECONDS = 0.02


class Repeater(contextlib.ExitStack):
    """Sends `commands(0)`, `commands(1)` and so on to `node()`, and reconnects after outages.

    Any error but an outage's is raised at the end of the block.
    """

    def __init__(
        self,
        node: Callable[[], Production],
        commands: Callable[[int], Sequence[Command]],
        pause_seconds: float = 0,
    ) -> None:
        super().__init__()
        self.answered = 0
        self._node, self._commands, self._pause_seconds = node, commands, pause_seconds
        self._numbers, self._longest, self._over = itertools.count(), 0.0, threading.Event()
        running = self.enter_context(ThreadPoolExecutor(1)).submit(self._run)
        self.callback(running.result)
        self.callback(self._over.set)

    def take_longest_wait(self) -> float:
        longest, self._longest = self._longest, 0.0
        return longest

    def _run(self) -> None:
        while not self._over.wait(RETRY_SECONDS):
            with contextlib.suppress(ConnectionError):
                self._send_until_outage()

    def _send_until_outage(self) -> None:
        with self._node().connect(PATIENCE_SECONDS) as client:
            while not self._over.wait(self._pause_seconds):
                commands, began = self._commands(next(self._numbers)), time.monotonic()
                errors = [reply for reply in client.pipeline(commands) if reply.startswith(b"-")]
                if errors:
                    assert all(map(UNAVAILABLE.match, errors)), errors
                    return
                self._longest = max(self._longest, time.monotonic() - began)
                self.answered += len(commands)
