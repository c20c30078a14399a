"""Virtual time: the simulation's event queue, and an asyncio event loop that runs on it."""

from __future__ import annotations

import asyncio
import heapq
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any

START_MS = 1_700_000_000_000


class Clock:
    """A virtual clock that runs events in time order, and simultaneous ones in FIFO order."""

    def __init__(self) -> None:
        self.now_us = 0
        self.added = 0
        self.drift: Callable[[], int] | None = None  # microseconds that pass at each reading
        self.events: list[tuple[int, int, Callable[[], object]]] = []

    def now_ms(self) -> int:
        if self.drift is not None:
            self.now_us += self.drift()
        return START_MS + self.now_us // 1000

    def at(self, time_us: int, event: Callable[[], object]) -> None:
        self.added += 1
        due_us = time_us if time_us > self.now_us else self.now_us
        heapq.heappush(self.events, (due_us, self.added, event))

    def after(self, delay_us: int, event: Callable[[], object]) -> None:
        self.at(self.now_us + delay_us, event)

    def step(self) -> bool:
        """Advance to the next event and run it. Return False if no event is left."""
        if not self.events:
            return False
        due_us, _, event = heapq.heappop(self.events)
        self.now_us = due_us if due_us > self.now_us else self.now_us
        event()
        return True


class VirtualLoop(asyncio.AbstractEventLoop):
    """An event loop on a simulated clock, which runs callbacks only when `run_ready` is called.

    When a timer is due, the loop queues its callback and calls `wake()`. That function must arrange
    for `run_ready` to be called.
    """

    is_simulated = True  # disk jobs run without a thread

    def __init__(self, clock: Clock | None = None, wake: Callable[[], object] = int) -> None:
        self.clock = clock
        self.wake = wake
        self.ready: deque[asyncio.Handle] = deque()
        self.abandoned = False  # the process was killed or the run was aborted
        self.failure: BaseException | None = None  # raised by a callback or an unawaited task

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        self.ready.append(handle)
        return handle

    def call_soon_threadsafe(self, callback: Any, *args: Any, context: Any = None) -> Any:
        return self.call_soon(callback, *args, context=context)

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *args: Any
    ) -> asyncio.TimerHandle:
        assert self.clock is not None
        handle = asyncio.TimerHandle(0, callback, args, self)

        def due() -> None:
            if not handle.cancelled():
                self.ready.append(handle)
                self.wake()

        self.clock.after(int(delay * 1e6), due)
        return handle

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any
    ) -> asyncio.TimerHandle:
        return self.call_later(when - self.time(), callback, *args)

    def time(self) -> float:
        assert self.clock is not None
        return self.clock.now_us / 1e6

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        pass

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(  # type: ignore[override]
        self, coroutine: Coroutine[Any, Any, Any], **options: Any
    ) -> asyncio.Task[Any]:
        return asyncio.Task(coroutine, loop=self, **options)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Save a callback's or task's exception, so that `run_ready` raises it.

        Exceptions are ignored once the simulated process was killed or the simulation was aborted.
        """
        # Raising here would not work, because a task reports its exception from its destructor.
        if "exception" in context and not self.abandoned:
            self.failure = context["exception"]

    def run_ready(self) -> None:
        """Run the queued callbacks, including any that they queue, without advancing the clock."""
        if not self.ready:
            return
        asyncio._set_running_loop(self)
        try:
            while self.ready:
                handle = self.ready.popleft()
                if not handle.cancelled():
                    handle._run()  # type: ignore[attr-defined]
                failure, self.failure = self.failure, None
                if failure is not None:
                    raise failure
        finally:
            asyncio._set_running_loop(None)
