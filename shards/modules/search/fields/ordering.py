"""Selects the top documents for SORTBY, ordered by sort value and then by key name.

Documents without a value come last. A `keys` parameter holds the key names, indexed by document ID.
"""

from __future__ import annotations

from array import array
from typing import TYPE_CHECKING, Any

import msgpack

from shards.modules.search.arrays.columns import MISSING, Coded, concatenate, gather, take, to_list
from shards.modules.search.arrays.selection import leading
from shards.modules.search.fields.points import PointIndex

if TYPE_CHECKING:
    from collections.abc import Iterable

    from pyroaring import BitMap

    from shards.modules.search.arrays.forms import Column, Rows


def sort_column(field: Any, ids: Rows) -> Column:
    """Return the sort values of the documents in `ids`, as a column. O(ids)

    `field` is the index of a NUMERIC field, or of a SORTABLE TAG or TEXT field.
    """
    if isinstance(field, PointIndex):
        return gather(field.first, ids)
    return Coded(gather(field.sort_keys.codes, ids), field.sort_keys.values, is_borrowed=True)


def _first(values: Column, keys: list[bytes], ids: Rows, count: int, descending: bool) -> Rows:
    rows = leading([(values, descending), (Coded(ids, keys), False)], count, nulls_last=True)
    return take(ids, rows)


def first_by_field(
    field: Any, keys: list[bytes], ids: BitMap, count: int, descending: bool
) -> Rows:
    """Sort the documents in `ids` by their values in `field`, and return the first `count`.

    Ties are ordered by key name. `keys` maps a document ID to its key name.

    O(ids + count log count)
    """
    listed = ids.to_array()
    return _first(sort_column(field, listed), keys, listed, count, descending)


def first_by_values(
    values: list[Any], keys: list[bytes], ids: BitMap, count: int, descending: bool
) -> Rows:
    """Sort the documents `ids` by `values`, and return the first `count`. O(ids + count log count)

    `values` is parallel to `ids`, and None sorts last. Ties are ordered by key name, `keys[id]`.
    """
    return _first(values, keys, ids.to_array(), count, descending)


def leaders(field: Any, keys: list[bytes], ids: BitMap, count: int, descending: bool) -> bytes:
    """Sort the documents `ids` by `field`, and return the values and keys of the first `count`.

    The result is serialized for `page_keys`, which merges the results of all shards. `keys` maps a
    document ID to its key name.
    """
    first = first_by_field(field, keys, ids, count, descending)
    column = sort_column(field, first)
    values = (
        column.tobytes()
        if isinstance(column, array)
        else [None if value is MISSING else value for value in to_list(column)]
    )
    packed: bytes = msgpack.packb((values, take(keys, first)))
    return packed


def page_keys(
    shards: Iterable[bytes | memoryview], start: int, end: int, descending: bool
) -> list[bytes]:
    """Merge the shards' top documents in SORTBY order, and return the keys at [start:end].

    Each item of `shards` holds one shard's sort values and keys, as packed by `leaders`.
    """
    parts = [msgpack.unpackb(packed) for packed in shards]
    values = concatenate([array("d", one) if type(one) is bytes else one for one, _ in parts])
    keys: list[bytes] = concatenate([names for _, names in parts])
    rows = leading([(values, descending), (keys, False)], end, nulls_last=True, start=start)
    return take(keys, rows)
