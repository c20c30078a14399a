"""Stores the rows that flow through an FT.AGGREGATE pipeline, by column."""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cache
from typing import Any

import msgpack

from protocol.checkpoints import checkpoint
from shards.modules.search.arrays.columns import (
    MISSING,
    Coded,
    as_numbers,
    concatenate,
    expanded_size,
    row_range,
    size,
    take,
    to_list,
)
from shards.modules.search.arrays.forms import Column, Rows
from shards.modules.search.arrays.grouping import distinct
from shards.modules.search.expressions.budget import Budget
from shards.modules.search.expressions.nodes import Frame
from shards.modules.search.index.settings import SEARCH
from shards.modules.search.query import limits

type Name = bytes | str | tuple[bytes]
"""A column's name: a property, or one of the string constants below. The tuple `(property,)` names
the JSON text that dialect 3 and later return for a property."""

PACKER_BYTES_MAX = 256 << 10

KEYS = "keys"
"""The column of document keys. In a shard, it is dictionary-encoded with document IDs as codes."""
RANK = "rank"
"""The column of row positions from the last sort. If present, it breaks ties instead of KEYS."""
FEATURES = "features"
"""The column of scoring inputs, such as term frequencies, that the merge turns into `__score`."""
ALL_FIELDS = "all"
"""The column for LOAD *, with one dict per row."""


@dataclass(slots=True)
class Table:
    """The rows of an FT.AGGREGATE pipeline, stored by column. `length` is the row count.

    In a shard, the callback `load(table, name)` fetches a missing column on first access.
    """

    length: int
    columns: dict[Name, Any]
    budget: Budget
    load: Callable[[Table, Name], Column] | None = None
    added_bytes: int = 0

    def __getitem__(self, name: Name) -> Column:
        if name not in self.columns and self.load is not None:
            self[name] = self.load(self, name)
        column: Column = self.columns[name]
        return column

    def __setitem__(self, name: Name, column: Column) -> None:
        self.added_bytes += size(column) - size(self.columns.get(name))
        self.budget.require(self.added_bytes)
        self.columns[name] = column

    def frame(self) -> Frame:
        """Return the table as a Frame, on which an expression can be evaluated."""
        return Frame(self.length, self.__getitem__, self.budget)

    def tiebreak(self) -> Column:
        """Return the column that breaks ties in a sort.

        It holds the rows' positions in the previous sort or, if there was none, their key names.
        The resulting order does not depend on the number of shards.
        """
        return self[RANK if RANK in self.columns else KEYS]

    def take(self, rows: Rows) -> Table:
        """Return a table of the given rows. O(rows * columns)"""
        checkpoint()
        columns = {name: take(column, rows) for name, column in self.columns.items()}
        return Table(len(rows), columns, self.budget, self.load, size(columns))

    def ranked(self, rows: Rows) -> Table:
        """Return a table of the given rows, with a RANK column that numbers them in that order.

        Later sorts use the column to break ties.
        """
        table = self.take(rows)
        table.columns[RANK] = as_numbers(row_range(0, table.length))
        return table

    def export(
        self, names: Iterable[Name], decode: Callable[[Coded], Any] = to_list
    ) -> dict[Name, Any]:
        """Return the named columns, to send to another process or build a reply from.

        Dictionary-encoded columns are converted with `decode`, which by default gives plain lists.
        Raises CommandError.
        """
        exported: dict[Name, Any] = {}
        held = 0
        for name in dict.fromkeys(names):
            column = self[name]
            self.budget.require(held := held + expanded_size(column, self.budget.limit_bytes))
            exported[name] = decode(column) if isinstance(column, Coded) else column
        return exported


def compacted(column: Any) -> Any:
    """Prepare a column for serialization by `pack`.

    A dictionary-encoded column keeps only the values that its rows use. Others are unchanged.
    """
    if not isinstance(column, Coded):
        return column
    codes, firsts = distinct(column, is_exact=True)
    if len(firsts) == len(column):
        return to_list(column)
    return {"codes": codes, "dictionary": to_list(take(column, firsts))}


def restored(column: Any) -> Any:
    """Convert a column that was deserialized from MessagePack to its in-memory form.

    A tuple becomes a list, and a dict becomes a dictionary-encoded (`Coded`) column. This is the
    inverse of `compacted`.
    """
    checkpoint()
    if isinstance(column, dict):
        return Coded(column["codes"], list(column["dictionary"]))
    return list(column) if isinstance(column, tuple) else column


def imported(length: int, columns: dict[Name, Any], budget: Budget) -> Table:
    """Build a table of `length` rows from the columns that `Table.export` returned.

    `budget` has the query's memory and time limits.
    """
    return Table(length, {name: restored(column) for name, column in columns.items()}, budget)


def joined(tables: list[Table]) -> Table:
    """Concatenate tables, keeping only the columns that all have. Raises CommandError."""
    first, length = tables[0], sum(table.length for table in tables)
    require_rows(length)
    if len(tables) == 1:
        return first
    result = Table(length, {}, first.budget, first.load)
    for name in first.columns:
        if all(name in table.columns for table in tables):
            result[name] = concatenate([table.columns[name] for table in tables])
    return result


def require_rows(count: int) -> None:
    """Raise CommandError if `count` exceeds the limit on rows or groups in a pipeline step."""
    if count > (maximum := max(limits.RESULTS_MAX, SEARCH.max_aggregate_results)):
        raise limits.exceeded("rows", maximum)


def budget_until(deadline: limits.Deadline, bytes_max: int | None = None) -> Budget:
    """Return a query's Budget: its deadline, and a memory limit of RESULT_BYTES_MAX.

    `bytes_max` can lower the memory limit.
    """
    return Budget(
        min(bytes_max or limits.RESULT_BYTES_MAX, limits.RESULT_BYTES_MAX), deadline.check
    )


def _encode(value: Any) -> Any:
    if value is MISSING:
        return _PACKED_MISSING
    return msgpack.ExtType(ord(value.typecode), value.tobytes())


def _decode(code: int, data: bytes) -> Any:
    return array(chr(code), data) if code else MISSING


_PACKED_MISSING = msgpack.ExtType(0, b"")


@cache
def _packer() -> Any:
    """Return the shared msgpack Packer.

    It is reused, because a new one allocates a large buffer.
    """
    return msgpack.Packer(default=_encode)


def pack(message: object) -> bytes:
    """Serialize a message for another process as MessagePack.

    The message may contain `array.array` objects, and the MISSING marker for an absent value.
    """
    checkpoint()
    packed: bytes = _packer().pack(message)
    if len(packed) > PACKER_BYTES_MAX:  # its buffer never shrinks
        _packer.cache_clear()
    return packed


def unpack(packed: bytes | memoryview) -> Any:
    """Deserialize a message from `pack`. Lists come back as tuples."""
    checkpoint()
    return msgpack.unpackb(packed, use_list=False, strict_map_key=False, ext_hook=_decode)
