"""Rounds JSON numbers to smaller float types, such as FP16 and FP32.

This is needed for the FPHA option of JSON.SET, and for typed arrays in RDB files.

A rounded number is still stored as a double. We pick the shortest decimal that has the same
float32 value. So 1.1 rounded to FP32 reads as 1.1, not as 1.100000023841858.
"""

from __future__ import annotations

import struct
from typing import Any, Final

from protocol.errors import CommandError
from shards.modules.json import errors

TYPES: Final = (b"FP16", b"BF16", b"FP32", b"FP64")
FLOAT16: Final = struct.Struct("<e")
FLOAT32: Final = struct.Struct("<f")
BITS32: Final = struct.Struct("<I")
BFLOAT16_OVERFLOW: Final = 0x7F80


def shortest_float32(number: float) -> float:
    """Round `number` to float32, and return the shortest decimal with that float32 value.

    For example, 1.100000023841858 becomes 1.1. Raises OverflowError.
    """
    packed = FLOAT32.pack(number)
    (number,) = FLOAT32.unpack(packed)
    for digits in (6, 7, 8):
        short = float(f"{number:.{digits}g}")
        if FLOAT32.pack(short) == packed:
            return short
    return float(f"{number:.9g}")


def _round(number: float, type_name: bytes) -> float:
    if type_name == b"FP64":
        return number
    if type_name == b"FP16":
        (number,) = FLOAT16.unpack(FLOAT16.pack(number))
    elif type_name == b"BF16":
        (bits,) = BITS32.unpack(FLOAT32.pack(number))
        bits = (bits + 0x7FFF + (bits >> 16 & 1)) >> 16  # to nearest, ties to even
        if bits & 0x7FFF >= BFLOAT16_OVERFLOW:
            raise OverflowError
        (number,) = FLOAT32.unpack(BITS32.pack(bits << 16))
    return shortest_float32(number)


def narrow_arrays(value: Any, type_name: bytes) -> None:
    """Round the float arrays in a JSON value to the type `type_name`, such as FP16, in place.

    A float array holds only numbers, at least one of which is a float.
    """
    if not isinstance(value, list | dict):
        return
    if isinstance(value, list) and {type(element) for element in value} - {int} == {float}:
        try:
            value[:] = [_round(float(number), type_name) for number in value]
        except OverflowError:
            raise CommandError(errors.OUT_OF_RANGE % type_name.replace(b"FP", b"F")) from None
        return
    for child in value.values() if isinstance(value, dict) else value:
        narrow_arrays(child, type_name)
