from __future__ import annotations

from shards.lane.context import Context
from shards.views.view import View

class ListView(View):
    """A view of a list. A missing key is an empty list, which is falsy."""

    @staticmethod
    def open(ctx: Context, key: bytes, write: bool = False) -> ListView:
        """Open the list at a key. Raises WRONGTYPE.

        A read counts as a hit or a miss. Pass `write` if the command will change the list.
        """

    @staticmethod
    def store(ctx: Context, key: bytes, values: list[bytes]) -> None:
        """Replace a key of any type with a list of these elements, which must not be empty. O(n)"""

    def __len__(self) -> int:
        """Return the number of elements, or 0 if the key is missing. O(1)"""

    def push(self, values: list[bytes], at_tail: bool) -> int:
        """Push elements one by one onto either end, and return the new length. O(1) each"""

    def pop(self, at_tail: bool, count: int = 1) -> list[bytes]:
        """Pop up to `count` elements from either end, outermost first. O(count)"""

    def get(self, index: int) -> bytes | None:
        """Return the element at `index`, as in LINDEX, or None if it is out of range. O(nodes)"""

    def range(self, start: int, stop: int) -> list[bytes]:
        """Return the elements from `start` to `stop` inclusive, indexed as in LRANGE. O(result)"""
