"""Lets a long computation yield to the event loop by calling `checkpoint`.

The code that starts the computation opts in by putting a callback, which does the yielding, in the
context variable ON_CHECKPOINT. Otherwise `checkpoint` does nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

ON_CHECKPOINT: Final[ContextVar[Callable[[], None]]] = ContextVar("on_checkpoint")
"""The callback that yields. Only router/worker/transactions/long_merges.py sets it."""


def checkpoint() -> None:
    """Let the event loop run during a long computation, if ON_CHECKPOINT has a callback.

    Other requests may run meanwhile, so call this only while shared state is consistent. Raises
    CommandError if the client that is waiting for the result has disconnected.
    """
    if (callback := ON_CHECKPOINT.get(None)) is not None:
        callback()
