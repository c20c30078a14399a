"""Decodes JSON documents from CBOR, the binary format that Redis 8.8 uses in RDB files."""

from __future__ import annotations

import struct
from collections.abc import Callable
from io import BytesIO
from typing import Any, Final

from shards.modules.json import limits
from shards.modules.json.precision import shortest_float32

BFLOAT16: Final = 0x10000
TYPED_ARRAYS: Final = {  # the little-endian tags of RFC 8746, and their struct formats
    **{64: "B", 69: "H", 70: "I", 71: "Q", 72: "b", 77: "h", 78: "i", 79: "q"},
    **{84: "e", 85: "f", 86: "d", BFLOAT16: "H"},
}


class _TagDecoders(dict[int, Callable[[Any, bool], Any]]):
    """Maps every CBOR tag to a decoder. All tags but typed arrays of numbers raise ValueError.

    This replaces the CBOR library's own decoders, which could expand shared references without
    bound.
    """

    def __missing__(self, tag: int) -> Callable[[Any, bool], Any]:
        return lambda content, _is_immutable: _typed_array(tag, content)


def _typed_array(tag: int, content: object) -> list[int] | list[float]:
    code = TYPED_ARRAYS.get(tag)
    if code is None or not isinstance(content, bytes) or len(content) % struct.calcsize(code):
        raise ValueError(f"invalid CBOR tag {tag}")
    count = len(content) // struct.calcsize(code)
    numbers = struct.unpack(f"<{count}{code}", content)
    if tag == BFLOAT16:
        code = "f"
        numbers = struct.unpack(
            f"<{count}f", struct.pack(f"<{count}I", *(n << 16 for n in numbers))
        )
    return [shortest_float32(number) for number in numbers] if code in "ef" else list(numbers)


def load_cbor(data: bytes) -> Any:
    """Decode CBOR into a Python value. Raises ValueError.

    This does not check that the value can be represented in JSON.
    """
    import cbor2

    stream = BytesIO(data)
    decoder = cbor2.CBORDecoder(
        stream,
        semantic_decoders=_TagDecoders(),
        max_depth=limits.LOADED_DEPTH_MAX + 1,
        strict_hashable_types=True,
    )
    try:
        value = decoder.decode()
    except cbor2.CBORError as error:
        raise ValueError(f"invalid CBOR: {error}") from None
    if stream.tell() != len(data):
        raise ValueError("trailing bytes after CBOR")
    return value
