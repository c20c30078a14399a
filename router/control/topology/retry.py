"""Defines the errors of a slot migration or resize, and retries its failed steps."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, Final

from actors.ipc.control import ControlClosed, ControlFailure
from actors.ipc.messages import ToChild
from router.control.supervisor.child import Child

ATTEMPTS_MAX: Final = 20
RETRY_SECONDS: Final = 0.05
RETRY_SECONDS_MAX: Final = 1.0


class MoveError(Exception):
    """The topology change failed, and the slots have not moved. The message says why."""


class Refused(MoveError):
    """A limit forbids the move, so a retry is useless. The message says what to do instead."""


class Immovable(Refused):
    """These slots cannot move within the limits, but others may."""

    def __init__(self, slots: list[int], reason: str) -> None:
        super().__init__(reason)
        self.slots = slots


class Again(Exception):
    """A step failed for a temporary reason, and can be retried."""


class Lost(Exception):
    """A slot migration must start over, for example because a shard died or was flushed."""


async def ask(shard: Child, message: ToChild) -> Any:
    if shard.link is None or not shard.ready:
        raise Lost(f"{shard.name} is down")
    try:
        return await shard.link.start_request(message)
    except ControlClosed:
        raise Lost(f"{shard.name} is down") from None
    except ControlFailure as error:
        raise MoveError(f"{shard.name} failed: {error}") from None


@contextlib.asynccontextmanager
async def in_time(seconds: float) -> AsyncIterator[None]:
    """Cancel the `with` block after `seconds`, and raise Again so that the step is retried.

    The block must be safe to cancel.
    """
    try:
        async with asyncio.timeout(seconds):
            yield
    except TimeoutError:
        raise Again("a shard is busy") from None


def delays(attempts: int, seconds: float = RETRY_SECONDS) -> Iterator[float]:
    """Yield a backoff delay for each of `attempts` attempts, starting at `seconds`."""
    for _ in range(attempts):
        yield seconds
        seconds = min(seconds * 1.5, RETRY_SECONDS_MAX)


async def insist[T](attempt: Callable[[], Awaitable[T]]) -> T:
    """Call `attempt`, and retry it with backoff while it raises Again or Lost.

    Raises MoveError after ATTEMPTS_MAX attempts.
    """
    why = ""
    for delay in delays(ATTEMPTS_MAX):
        try:
            return await attempt()
        except (Again, Lost) as reason:
            why = str(reason)
        await asyncio.sleep(delay)
    raise MoveError(why)
