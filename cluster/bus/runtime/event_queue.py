"""Defers the cluster state machine's events while the nodes file is being saved."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable


class EventQueue:
    """Runs events (callbacks) in order, and defers them while paused.

    The queue has no size limit, so event sources must apply backpressure while it is paused. A
    connection stops reading, for example.
    """

    def __init__(self) -> None:
        self.is_paused = False
        self._deferred: deque[Callable[[], object]] = deque()

    def post(self, event: Callable[[], object]) -> None:
        if self.is_paused:
            self._deferred.append(event)
        else:
            event()

    def submit[T](self, event: Callable[[], T]) -> asyncio.Future[T]:
        """Post an event, and return a future for its result.

        Cancelling the future drops the event if it has not run yet.
        """
        future: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        def run() -> None:
            if not future.cancelled():
                try:
                    future.set_result(event())
                except Exception as error:
                    future.set_exception(error)

        def remove(_: object) -> None:
            if future.cancelled() and run in self._deferred:
                self._deferred.remove(run)

        future.add_done_callback(remove)
        self.post(run)
        return future

    def pause(self) -> None:
        self.is_paused = True

    def resume(self) -> None:
        """Run the deferred events, until one of them pauses the queue again."""
        self.is_paused = False
        while self._deferred and not self.is_paused:
            try:
                self._deferred.popleft()()
            except Exception as error:
                context = {"message": "A cluster bus event failed", "exception": error}
                asyncio.get_running_loop().call_exception_handler(context)
