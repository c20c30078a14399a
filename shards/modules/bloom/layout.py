"""Describes a Bloom filter's dimensions, and encodes them as the first chunk of BF.SCANDUMP."""

from __future__ import annotations

from struct import Struct
from typing import Final, NamedTuple

HEADER: Final = Struct("<QIII")
LAYER: Final = Struct("<QQQddIQB")
NONSCALING: Final = 8


class LayerShape(NamedTuple):
    """The dimensions of one layer (fixed-size sub-filter), in the order they are encoded."""

    size: int
    bits: int
    items: int
    error: float
    bits_per_item: float
    hashes: int
    capacity: int
    log_bits: int


class Shape(NamedTuple):
    """A Bloom filter's parameters and counters: all of its state except the layers' bitmaps."""

    items: int
    options: int
    growth: int
    layers: list[LayerShape]

    @property
    def scales(self) -> bool:
        return not self.options & NONSCALING

    def pack(self) -> bytes:
        header = HEADER.pack(self.items, len(self.layers), self.options, self.growth)
        return header + b"".join(LAYER.pack(*layer) for layer in self.layers)

    def locate(self, offset: int) -> tuple[int, int] | None:
        """Map an offset in the concatenated bitmaps to (layer number, offset within that layer).

        Return None if the offset is outside the bitmaps.
        """
        for index, layer in enumerate(self.layers):
            if 0 <= offset < layer.size:
                return index, offset
            offset -= layer.size
        return None


def unpack(data: bytes) -> Shape | None:
    """Decode a filter's shape from the first BF.SCANDUMP chunk, without checking its values.

    Return None if the chunk has the wrong length.
    """
    if len(data) < HEADER.size:
        return None
    items, count, options, growth = HEADER.unpack_from(data)
    if len(data) != HEADER.size + count * LAYER.size:
        return None
    layers = [LayerShape(*fields) for fields in LAYER.iter_unpack(data[HEADER.size :])]
    return Shape(items, options, growth, layers)
