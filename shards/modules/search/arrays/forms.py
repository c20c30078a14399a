"""Type aliases for columns. `array` is not subscriptable at run time before Python 3.12."""

from __future__ import annotations

from array import array
from typing import Any, TypeAlias

from shards.modules.search.arrays.columns import Coded

Numbers: TypeAlias = "array[float]"
Rows: TypeAlias = "array[int]"
Column: TypeAlias = "array[float] | Coded | list[Any]"
COLUMN_TYPES = (array, Coded, list)
