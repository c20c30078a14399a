"""Lets synchronous code, such as a Lua script, wait for the shards in a greenlet."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Any, Final, cast

from greenlet import getcurrent, greenlet

from router.worker.transactions.transaction import Transaction
from sessions.host.barriers import Barriers

DIRECT_RESUMES_MAX: Final = 64
"""Consecutive round trips after which a fiber yields to the event loop."""
WAIT_NS_MAX: Final = 5_000_000
"""A longer wait is put down to other clients, so only this much of it counts in `active_ns`."""


class Fiber(greenlet):  # type: ignore[misc]
    """A greenlet that measures how long it has been running."""

    resumed_ns = suspended_ns = spent_ns = waited_ns = 0

    def run_until_it_waits(self, *args: object, error: BaseException | None = None) -> Any:
        self.resumed_ns = time.perf_counter_ns()
        self.waited_ns += min(self.resumed_ns - self.suspended_ns, WAIT_NS_MAX)
        try:
            return self.switch(*args) if error is None else self.throw(error)
        finally:
            self.suspended_ns = time.perf_counter_ns()
            self.spent_ns += self.suspended_ns - self.resumed_ns


def running_ns() -> int:
    """Return how many nanoseconds the current fiber has run, excluding its waits."""
    fiber: Fiber = getcurrent()
    return fiber.spent_ns + time.perf_counter_ns() - fiber.resumed_ns


def active_ns() -> int:
    """Return a clock that runs while the current fiber does, and during its short waits."""
    fiber: Fiber = getcurrent()
    return running_ns() + fiber.waited_ns


def wait[T](awaitable: Awaitable[T]) -> T:
    """Suspend the calling fiber (greenlet) until `awaitable` is done, and return its result."""
    return cast("T", getcurrent().parent.switch(awaitable))


async def run_in_fiber[T](host: Barriers, function: Callable[..., T], *args: object) -> T:
    """Run the synchronous `function` in a greenlet, and return its result.

    The function can call `wait(awaitable)` to wait without blocking the event loop. `host` provides
    that loop, and sends the function's queued requests to the shards.
    """
    fiber = Fiber(function)
    request = fiber.run_until_it_waits(*args)
    while not fiber.dead:
        # The fiber may also switch out with a Transaction, whose last reply then resumes it.
        is_direct = isinstance(request, Transaction)
        try:
            result = await (RoundTrips(host, fiber, request).done if is_direct else request)
        except BaseException as error:
            if fiber.dead:
                raise
            request = fiber.run_until_it_waits(error=error)
        else:
            request = result if is_direct else fiber.run_until_it_waits(result)
    return cast("T", request)


class RoundTrips:
    """Resumes a greenlet as soon as the shards reply to `transaction`, bypassing the event loop.

    This repeats until the greenlet returns, or waits for something else. The future `done` then
    gets the return value, or the object that it waits for.
    """

    def __init__(self, host: Barriers, fiber: Fiber, transaction: Transaction) -> None:
        self.done: asyncio.Future[Any] = host.loop.create_future()
        self._host = host
        self._fiber = fiber
        self._transaction = transaction
        self._left = DIRECT_RESUMES_MAX
        transaction.on_answered = self._on_answered
        host.schedule_flush()

    def _on_answered(self) -> None:
        self._left -= 1
        if self._left and not self._transaction.is_broken():
            self._resume()  # the reactor flushes after its callbacks
        else:
            self._host.loop.call_soon(self._resume_from_loop)

    def _resume_from_loop(self) -> None:
        self._left = DIRECT_RESUMES_MAX
        self._resume()
        self._host.schedule_flush()

    def _resume(self) -> None:
        if self.done.cancelled():
            return
        try:
            request = self._fiber.run_until_it_waits()
        except Exception as error:
            self.done.set_exception(error)
            return
        if request is self._transaction:
            request.on_answered = self._on_answered
        else:
            self.done.set_result(request)
