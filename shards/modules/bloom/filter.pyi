"""Access to a key's Bloom filter: a view for Python handlers, and the native handlers."""

from typing import final

from protocol.reply import Reply
from shards.lane.context import Context
from shards.lane.handler import NativeLane
from shards.modules.bloom.layout import Shape
from shards.modules.bloom.options import Options
from shards.views.view import View

@final
class Filter(View):
    """A key's Bloom filter. `shape`, `read` and `write` require that the key exists."""

    @staticmethod
    def open(ctx: Context, name: bytes, write: bool = False) -> Filter:
        """Open the filter at a key. Raises WRONGTYPE for a key of another type. O(1)"""

    @property
    def exists(self) -> bool: ...
    @property
    def shape(self) -> Shape:
        """Return the filter's shape. O(layers)"""

    def create(self, ctx: Context, options: Options, items: int = 0) -> None:
        """Store an empty filter. Raises CommandError if it would be too large. O(1)

        `items` is the number of items about to be added, which the memory check allows for.
        """

    def create_like(self, ctx: Context, shape: Shape) -> bool:
        """Store a filter with zeroed bitmaps. Return False if `shape` is invalid. O(layers)"""

    def read(self, layer: int, offset: int, n: int) -> bytes:
        """Return `n` bytes of a layer's bitmap, starting at `offset`. O(n)"""

    def write(self, layer: int, offset: int, data: bytes) -> None:
        """Overwrite bytes of a layer's bitmap. O(len(data))"""

    def insert(self, ctx: Context, options: Options, items: list[bytes], reply: Reply) -> None:
        """Add `items` and reply as BF.MADD does. A missing filter is created with `options`."""

def register(lane: NativeLane) -> None: ...
