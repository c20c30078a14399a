"""Implements the operations that a shard runs for FT.AGGREGATE, FT.HYBRID and FT.CURSOR.

aggregate/rounds, which coordinates these commands across the shards, requests them by name.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from protocol.errors import CommandError
from shards.modules.search.aggregate.cursors import (
    Batch,
    Cursor,
    Cursors,
    Mark,
    Page,
    Reader,
    Stamps,
)
from shards.modules.search.aggregate.hybrid_plan import HybridPlan
from shards.modules.search.aggregate.loader import load_keys
from shards.modules.search.aggregate.merge import Part
from shards.modules.search.aggregate.plan import Plan
from shards.modules.search.aggregate.source import shard_part, survey
from shards.modules.search.expressions.literals import shown
from shards.modules.search.index.access import View, find_index, without_documents
from shards.modules.search.index.acl import readable_keys
from shards.modules.search.index.settings import SEARCH
from shards.modules.search.query.limits import TIMED_OUT, QueryTimeoutError

if TYPE_CHECKING:
    from shards.lane.context import Context
    from shards.modules.search.index.index import Index

NO_ROOM = b"OOM not enough memory below 'maxmemory' for a sorted or grouped cursor"
SMALL_CURSOR_BYTES = 4096
"""A cursor up to this size is never refused for lack of memory."""
RESERVE_DIVISOR = 100
"""Cursors may use maxmemory / RESERVE_DIVISOR bytes even when memory is full."""
AHEAD_LOAD_BYTES_MAX = 4 << 20


def survey_in_time(view: View, plan: Plan) -> Any:
    """Return this shard's statistics for scoring a query, such as document frequencies.

    On a timeout, return None if the query allows partial results, and raise an error otherwise.
    """
    try:
        return survey(view, plan)
    except QueryTimeoutError:
        if not plan.may_be_partial():
            raise
        return None


def part_in_time(view: View, plan: Plan, *arguments: Any) -> Part:
    """Call `shard_part` to run this shard's part of an FT.AGGREGATE, and handle a timeout.

    If the query allows partial results, a timeout gives an empty result with a warning. Otherwise
    it raises QueryTimeoutError.
    """
    try:
        return shard_part(view, plan, *arguments)
    except QueryTimeoutError:
        if not plan.may_be_partial():
            raise
        view, args = without_documents(view, plan.args)
        return shard_part(view, Plan(args), *arguments)._replace(warning=TIMED_OUT)


def hybrid_parts(view: View, plan: HybridPlan, statistics: Any) -> tuple[Any, ...]:
    """Run the text query and the vector query of an FT.HYBRID on this shard.

    Return (text results, vector results, distance metric, the columns to load and return).
    `statistics` holds every shard's scoring statistics, or is None if they were not collected.
    """
    definition = view.index.definition
    for name in plan.aliases():
        if definition.field(name) is not None:
            raise CommandError(b"Property `%b` already exists in schema" % shown(name))
    layout = plan.resolve(plan.aliases(), definition)
    text = shard_part(view, plan.text_plan(), 0, statistics)
    vector = shard_part(view, plan.vector_plan(), 0)
    field = definition.field(plan.vector_field)
    assert field is not None
    assert field.vector is not None
    return text, vector, field.vector.metric, layout


def read_ahead(view: View, plan: Plan, name: str, *arguments: Any) -> Any:
    """Run the operation `ON_QUERIES[name]` to prefetch a cursor's rows, and return its result.

    The operation gets a lower memory limit than usual. If it raises CommandError, return None.
    """
    plan.bytes_max = AHEAD_LOAD_BYTES_MAX
    try:
        return ON_QUERIES[name](view, plan, *arguments)
    except CommandError:
        return None


def _find(
    ctx: Context, name: bytes, cursor_id: int, *, is_reading: bool = False
) -> tuple[Index, Reader, Cursor | None]:
    index, reader = find_index(ctx, name), Reader(ctx.runner.user, readable_keys(ctx, name))
    return (
        index,
        reader,
        index.cursors and index.cursors.find(cursor_id, reader, is_reading=is_reading),
    )


def _stamp(ctx: Context, index: Index, reader: Reader) -> tuple[Any, ...]:
    """Return a value that changes whenever a query's results on this shard may have changed."""
    if not ctx.search.follower.catch_up(index, 0):
        index.version += 1
    now_ms = ctx.keyspace.now_ms
    field_time = now_ms if index.has_field_ttls else 0
    # A document can expire without changing `index.version`, so count the documents too.
    visible = len(index.visible(now_ms))
    return index.version, visible, field_time, SEARCH.version, reader.permissions.patterns


def _fits(ctx: Context, size: int) -> bool:
    """Whether there is enough memory for `size` more bytes of cursor state."""
    limit = ctx.runner.memory_limit
    if not limit.maximum or size <= SMALL_CURSOR_BYTES:
        return True
    # Cursors do not count towards maxmemory, so they cause no eviction. They may use the memory
    # that is still free, or a small reserve if that is more.
    held = sum(one.cursors.memory() for one in ctx.search.indexes.values() if one.cursors)
    return bool(held + size <= max(limit.room(), limit.maximum // RESERVE_DIVISOR))


def keep(ctx: Context, name: bytes, state: Sequence[Any]) -> int:
    """Open a cursor on the index `name`, and return its ID.

    `state` has the values of all `Cursor` fields except `owner`, in order. Raises CommandError if
    there is not enough memory for the cursor.
    """
    index, reader, _ = _find(ctx, name, 0)
    cursor = Cursor(reader, *state)
    if not _fits(ctx, cursor.size):
        for one in ctx.search.indexes.values():
            if one.cursors:
                one.cursors.drop_ahead()
        if not _fits(ctx, cursor.size):
            raise CommandError(NO_ROOM)
    cursors: Cursors = index.cursors or Cursors()
    index.cursors = cursors
    ctx.search.watch_cursors()
    return cursors.open(cursor)


def fetch(
    ctx: Context, name: bytes, cursor_id: int, count: int, resp: int
) -> tuple[Any, Page | None]:
    """Begin a cursor read. Return (this shard's version of the index, the cursor's state).

    The state is None if this shard does not have the cursor. The cursor does not advance. `name` is
    the index name, and a nonzero `count` sets the page size.
    """
    index, reader, cursor = _find(ctx, name, cursor_id)
    if cursor is not None:
        cursor.begin_read(count)
    return _stamp(ctx, index, reader), None if cursor is None else cursor.page(resp)


def take(
    ctx: Context, name: bytes, cursor_id: int, count: int, resp: int, stamps: Stamps = ()
) -> bytes | None:
    """Serve a cursor's next page from its prefetched rows: advance it, and return the reply.

    Return None if the cursor is gone, or has no up-to-date prefetched page.

    `name` is the index name, and a nonzero `count` sets the page size. `stamps` holds the index's
    current version on each shard, and may be omitted if there is only one shard.
    """
    index, reader, cursor = _find(ctx, name, cursor_id, is_reading=bool(stamps))
    if cursor is None or cursor.ahead is None:
        return None
    cursor.begin_read(count)
    if (batch := cursor.valid_ahead(resp, stamps or (_stamp(ctx, index, reader),))) is None:
        return None
    reply, mark = batch.take(cursor.count, cursor_id)
    if mark is None:
        index.cursors.delete(cursor_id)
    else:
        cursor.advance(mark, cursor.count)
    return reply


def advance(ctx: Context, name: bytes, cursor_id: int, start: Mark, *outcome: Any) -> bool:
    """Move a cursor past the page that was just read, or delete it if that was the last page.

    Return False if the cursor is gone, or is no longer at `start` because another client has read
    it. `name` is the index name. `outcome` holds:

    1. The cursor's new position, or None after the last page.
    2. The number of rows returned.
    3. The index's version on each shard, as of the start of the read.
    4. Whether to keep prefetching: False if the index has changed or a prefetch has failed.
    5. The average row size in bytes.
    6. The rows prefetched for later pages, from `Batch.rest`.
    """
    index, _, cursor = _find(ctx, name, cursor_id, is_reading=True)
    if cursor is None or cursor.mark != start:
        return False
    end, rows, stamps, is_steady, cursor.row_bytes, ahead = outcome
    if end is None:
        index.cursors.delete(cursor_id)
        return True
    cursor.begin_read(0)
    cursor.keep_ahead(ahead and Batch(*ahead))
    if not _fits(ctx, cursor.ahead_bytes):
        cursor.keep_ahead(None)
        is_steady = False
    cursor.stamps, cursor.streak = stamps, cursor.streak if is_steady else 0
    cursor.advance(end, rows)
    return True


def delete(ctx: Context, name: bytes, cursor_id: int) -> bool:
    """Delete a cursor, and return whether this shard had it."""
    index, _, cursor = _find(ctx, name, cursor_id)
    if cursor is not None:
        index.cursors.delete(cursor_id)
    return cursor is not None


ON_QUERIES: dict[str, Callable[..., Any]] = {
    "survey": survey_in_time,
    "part": part_in_time,
    "load": load_keys,
    "ahead": read_ahead,
    "hybrid survey": lambda view, plan: survey(view, plan.text_plan()),
    "hybrid": hybrid_parts,
}
"""The operations on a query, by name. Each is called with the query's View and Plan first."""
ON_CURSORS: dict[str, Callable[..., Any]] = {
    "keep": keep,
    "fetch": fetch,
    "take": take,
    "advance": advance,
}
