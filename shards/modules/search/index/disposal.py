"""Frees the contents of an index in short steps. It can have millions of objects."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from sortedcontainers import SortedList

STEP_ITEMS: Final = 1000
OWNERS: Final = ("shards.modules.search.fields.", "shards.modules.search.vectors.")
"""The modules whose objects are taken apart. Those must not form reference cycles."""


class Disposal:
    """Frees objects in steps, by taking them apart.

    Nothing else may use these objects or the containers in them.
    """

    def __init__(self) -> None:
        self._pending: list[Any] = []

    def __bool__(self) -> bool:
        return bool(self._pending)

    def add(self, objects: Iterable[object]) -> None:
        """Queue objects to be freed. O(their number)"""
        self._pending += objects

    def step(self) -> None:
        """Visit STEP_ITEMS objects, and free the ones that are not containers."""
        pending = self._pending
        for _ in range(STEP_ITEMS):
            if not pending:
                return
            item = pending.pop()
            if type(item) is list and item:
                pending += item, item.pop()
            elif type(item) is dict and item:
                pending += item, *item.popitem()
            elif hasattr(item, "dispose_step"):  # a native structure, which frees itself
                if item.dispose_step():
                    pending.append(item)
                return
            elif isinstance(item, SortedList) or type(item).__module__.startswith(OWNERS):
                pending += getattr(item, "__dict__", {}).values()
