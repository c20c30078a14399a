"""Says when a dataset is so large that several shards would save and load it notably faster."""

from __future__ import annotations

from typing import Final

LARGE_KEYS: Final = 10_000_000
LARGE_BYTES: Final = 4 << 30


def is_large(keys: int, data_bytes: int) -> bool:
    return keys >= LARGE_KEYS or data_bytes >= LARGE_BYTES
