"""Access to a key's Bloom filter: a view for Python handlers, and the native handlers."""

from typing import final

from shards.lane.context import Context
from shards.lane.handler import NativeLane
from shards.modules.bloom.layout import Shape
from shards.views.view import View

FULL: bytes
"""The error for a new item in a full filter that does not scale."""

@final
class Filter(View):
    """The Bloom filter of a key. Only `exists` and the `create` methods work without one."""

    @staticmethod
    def open(ctx: Context, name: bytes, write: bool = False) -> Filter:
        """Raises WRONGTYPE for a key of another type. O(1)"""

    @property
    def exists(self) -> bool: ...
    @property
    def shape(self) -> Shape:
        """O(layers)"""

    def create(self, capacity: int, error: float, growth: int, scales: bool) -> bool:
        """Store an empty filter. False: it would be too large. O(1)"""

    def create_like(self, shape: Shape) -> bool:
        """Store a filter with zeroed bitmaps. False: the shape is invalid. O(layers)"""

    def read(self, layer: int, offset: int, n: int) -> bytes:
        """Bytes of a layer's bitmap. O(n)"""

    def write(self, layer: int, offset: int, data: bytes) -> None:
        """Overwrite bytes of a layer's bitmap. O(len(data))"""

    def add(self, items: list[bytes]) -> list[bool | bytes]:
        """For each item, whether it was new, or an error. Stops when the filter is full."""

def register(lane: NativeLane) -> None: ...
