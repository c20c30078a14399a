"""Limits the time and memory that a search query spends on processing its result rows."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from protocol.checkpoints import checkpoint
from protocol.errors import CommandError
from shards.modules.search.arrays.columns import collect
from shards.modules.search.expressions.literals import exceeded


class TooLargeError(CommandError):
    """A query's rows exceed its memory budget. Processing fewer rows at a time may succeed."""


@dataclass(slots=True)
class Budget:
    """The memory and time limits of a query.

    `check_deadline` raises CommandError when the time is up.
    """

    limit_bytes: int
    check_deadline: Callable[[], None]
    held_bytes: int = 0
    """The size of the operands held by unfinished function calls."""

    def check(self) -> None:
        """Raise CommandError if the query has timed out or its client has disconnected.

        Call this regularly during long work. It may let other requests run.
        """
        checkpoint()
        self.check_deadline()

    def require(self, size: int) -> None:
        """Raise TooLargeError unless `size` more bytes fit in the budget."""
        checkpoint()
        if self.held_bytes + size > self.limit_bytes:
            raise self._error()

    def collect(self, values: Iterable[Any]) -> list[Any]:
        """Collect `values` into a list, within the query's memory and time limits.

        Raises CommandError as soon as a limit is exceeded.
        """
        if (kept := collect(values, self.limit_bytes - self.held_bytes, self.check)) is None:
            raise self._error()
        return kept

    def _error(self) -> TooLargeError:
        return TooLargeError(exceeded("bytes of rows", self.limit_bytes).message)
