"""Type aliases for columns."""

from __future__ import annotations

from array import array
from typing import Any

from shards.modules.search.arrays.columns import Coded

type Numbers = array[float]
type Rows = array[int]
type Column = array[float] | Coded | list[Any]
COLUMN_TYPES = (array, Coded, list)
