from __future__ import annotations

from shards.lane.context import Context
from shards.views.view import View

class ZsetView(View):
    """The sorted set of a key; a missing key is an empty one, and false as such.

    Lists of members are in their order, or backwards: by score, then by the member's bytes.
    """

    @staticmethod
    def open(ctx: Context, key: bytes, write: bool = False) -> ZsetView:
        """The sorted set of a key. Raises WRONGTYPE.

        To read counts as a hit or a miss; `write` is for commands that will change the set.
        """

    def __len__(self) -> int:
        """How many members, 0 without the key. O(1)"""

    def add(self, score: float, member: bytes) -> None:
        """Insert a member or change its score. O(log n)"""

    def unpack(self) -> bool:
        """Make it a tree, as SORT makes it a skip list in Redis; True: it was none. O(n log n)"""

    def items(self) -> list[tuple[bytes, float]]:
        """All of them. O(n)"""

    def slice(self, first: int, last: int, backwards: bool = False) -> list[tuple[bytes, float]]:
        """By ranks as ZRANGE has them, both included, negative ones from the end. O(log n + m)"""
