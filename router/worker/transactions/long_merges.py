"""Merges large fan-out replies in time slices, so that the worker keeps serving other clients."""

from __future__ import annotations

from asyncio import Lock, sleep
from collections.abc import Callable
from time import thread_time
from typing import TYPE_CHECKING, Final

from greenlet import getcurrent, greenlet

from protocol.checkpoints import ON_CHECKPOINT
from protocol.errors import CommandError

if TYPE_CHECKING:
    from sessions.core.session import Session

INLINE_BYTES_MAX: Final = 64 << 10
"""Replies up to this total size, over all shards, are merged inline."""
SLICE_SECONDS: Final = 0.003
PAUSE_SECONDS: Final = 0.001
"""The pause between slices, long enough for other clients to make a round trip to a shard."""


class LongMerges:
    """Merges large replies in time slices.

    Merges run one at a time. If they were interleaved, all would hold their memory and finish late.
    """

    def __init__(self) -> None:
        self._turn = Lock()

    def is_long(self, reply_bytes: int) -> bool:
        """Whether replies of this total size are large enough to be merged in time slices."""
        return reply_bytes > INLINE_BYTES_MAX

    async def run[T](self, merge: Callable[[], T], client: Session | None = None) -> T:
        """Call `merge` and return its result, pausing it regularly to serve other clients.

        `merge` can pause only where it calls a checkpoint function (protocol/checkpoints), so it
        must do that often. Raises CommandError if `client` disconnects meanwhile.
        """
        async with self._turn:
            fiber = greenlet(_in_slices)
            result: T = fiber.switch(merge, client)
            while not fiber.dead:
                await sleep(PAUSE_SECONDS)
                result = fiber.switch()
            return result


def _in_slices[T](merge: Callable[[], T], client: Session | None) -> T:
    pause_at = thread_time() + SLICE_SECONDS

    def pause_if_due() -> None:
        nonlocal pause_at
        if client is not None and client.closed:
            raise CommandError(b"ERR the client has disconnected")
        if thread_time() >= pause_at:
            getcurrent().parent.switch()
            pause_at = thread_time() + SLICE_SECONDS

    ON_CHECKPOINT.set(pause_if_due)
    return merge()
