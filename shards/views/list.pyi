from __future__ import annotations

from shards.lane.context import Context
from shards.views.view import View

class ListView(View):
    """The list of a key; a missing key is an empty one, and false as such."""

    @staticmethod
    def open(ctx: Context, key: bytes, write: bool = False) -> ListView:
        """The list of a key. Raises WRONGTYPE.

        To read counts as a hit or a miss; `write` is for commands that will change the list.
        """

    @staticmethod
    def store(ctx: Context, key: bytes, values: list[bytes]) -> None:
        """Set a key of any type to the list of these elements, one at least. O(n)"""

    def __len__(self) -> int:
        """How many elements, 0 without the key. O(1)"""

    def push(self, values: list[bytes], at_tail: bool) -> int:
        """Put elements at an end, one after the other; the new length. O(1) for each"""

    def pop(self, at_tail: bool, count: int = 1) -> list[bytes]:
        """Take up to `count` elements off an end, the outermost first. O(count)"""

    def get(self, index: int) -> bytes | None:
        """The element at an index, from the end if it is negative. O(nodes)"""

    def range(self, start: int, stop: int) -> list[bytes]:
        """The elements from start to stop, both included, counted as Redis does. O(result)"""
