"""Coordinates the aggregations and cursor reads that take several round trips to the shards.

This module does no I/O. Each command is a generator, with one `yield` per round trip:

    results = yield "load", args, keys, names

Here the generator's caller runs the operation "load" (see aggregate/operations) on the shards. It
then sends back a list with each shard's result.
"""

from __future__ import annotations

import re
from array import array
from collections.abc import Generator, Iterable
from math import isqrt
from typing import Any

from protocol.errors import CommandError
from protocol.modules import NO_CURSOR
from protocol.reply import Reply
from shards.modules.search.aggregate.cursors import BLOCK_ROWS, Batch, Mark, Page
from shards.modules.search.aggregate.merge import (
    Part,
    Request,
    Result,
    encode,
    finish,
    write_results,
)
from shards.modules.search.aggregate.plan import CursorOptions, Plan
from shards.modules.search.aggregate.plan_cache import parse_plan
from shards.modules.search.aggregate.steps import Arrange, Group
from shards.modules.search.aggregate.table import (
    KEYS,
    RANK,
    Name,
    Table,
    budget_until,
    imported,
    joined,
    pack,
    unpack,
)
from shards.modules.search.arrays.columns import as_numbers, concatenate, row_range, take, to_list
from shards.modules.search.query import limits

type Steps[T] = Generator[tuple[Any, ...], list[Any], T]

CURSOR_OPERATIONS = ("keep", "take", "advance")
"""The operations that are sent only to the first shard, which holds the cursors."""
DEEP_PAGE_ROWS = 256
SHARE_DEVIATIONS = 3
SKIPPED_PAGES_MAX = 16
"""A cursor read skips at most this many pages whose documents are all gone. It then returns an
empty page, so that it does not keep the shards locked for long."""
KNN = re.compile(rb"=>\s*+\[")
ALTERNATIVES = re.compile(rb"[|~*%]|w'")


def needs_survey(plan: Plan) -> bool:
    """Whether to collect scoring statistics from all shards before running the query.

    This is only an optimization. It costs a round trip, but each shard can then compute final
    scores and send fewer rows.
    """
    if not plan.adds_scores or len(plan.query) > limits.QUERY_BYTES_MAX or KNN.search(plan.query):
        return False
    return not plan.best_scores() or bool(ALTERNATIVES.search(plan.query))


def is_deep(plan: Plan) -> bool:
    """Whether a query's LIMIT offset is so large that LOAD should run after LIMIT.

    Otherwise the shards would load the fields of many documents that the offset then skips.
    """
    if not (plan.loads or plan.loads_all) or any(isinstance(s, Group) for s in plan.steps):
        return False
    return any(isinstance(step, Arrange) and step.start >= DEEP_PAGE_ROWS for step in plan.steps)


def needs_rounds(plan: Plan) -> bool:
    """Whether an FT.AGGREGATE needs several round trips to the shards.

    It does if it has a cursor, gathers scoring statistics first, or has a large offset. Such a
    query must be run with this module's `aggregate` function.
    """
    return plan.cursor is not None or needs_survey(plan) or is_deep(plan)


def aggregate(args: list[bytes], resp: int) -> Steps[bytes]:
    """Run FT.AGGREGATE, yielding each request to the shards, and return the RESP reply."""
    plan = parse_plan(args)
    if plan.cursor is None:
        result, _ = yield from _query(plan, Request(loads_late=is_deep(plan)))
        return (yield from _reply(args, result, resp))
    count = min(plan.cursor.count, limits.RESULTS_MAX)
    result, parts = yield from _query(plan, Request(loads_late=True, page_rows=count + 1))
    page = _slice(result.table, 0, count)
    reply = yield from _reply(args, result._replace(table=page), resp)
    cursor_id = 0
    if result.table.length > count:
        after = _last_key(page) if parts[0].is_page else None
        cursor_id = yield from keep(args, plan.cursor, result, count, after, len(parts))
    return _with_cursor(reply, cursor_id)


def keep(
    args: list[bytes],
    options: CursorOptions,
    result: Result,
    start: int,
    after: bytes | None,
    shards: int = 1,
) -> Steps[int]:
    """Open a cursor for the query in `args`, and return its ID.

    If `after` is None, the cursor stores the rows of `result` from index `start` on. Otherwise it
    stores no rows, and the next read reruns the query to continue after the key `after`. `shards`
    is the number of shards.
    """
    total, table, outputs, _ = result
    names = [name for name in (KEYS, *outputs.values()) if name in table.columns]
    length, blocks = 0, []
    if after is None:
        length, columns = table.length - start, table.export(names)
        for at in range(start, table.length, BLOCK_ROWS):
            block = {name: column[at : at + BLOCK_ROWS] for name, column in columns.items()}
            blocks.append(pack((min(BLOCK_ROWS, table.length - at), block)))
    query, is_grouped = pack((args, total, outputs, shards)), KEYS not in names
    mark = 0 if after is None else after
    state = query, options.count, options.idle_ms, is_grouped, mark, length, blocks
    (cursor_id,) = yield "keep", args[1], state
    return int(cursor_id)


def read(index: bytes, cursor_id: int, count: int, resp: int) -> Steps[bytes]:
    """Run FT.CURSOR READ, and return its reply. A `count` of 0 keeps the cursor's page size.

    The cursor advances only once the reply has been built.
    """
    attempts = 0
    while True:
        attempts += 1
        stamps, fetched = zip(*(yield "fetch", index, cursor_id, count, resp), strict=True)
        if fetched[0] is None:
            raise CommandError(NO_CURSOR)
        page, batch = Page(*fetched[0]), None
        is_steady = page.stamps in (None, stamps)
        if is_steady and page.is_ready:
            (ready,) = yield "take", index, cursor_id, page.rows, resp, stamps
            if ready is None:
                continue
            return bytes(ready)
        if is_steady and page.window > page.rows:
            batch = yield from _ahead(_batch(index, page, page.window, resp))
            is_steady = batch is not None
        batch = batch or (yield from _batch(index, page, page.rows, resp))
        reply, end = batch.take(page.rows, cursor_id)
        row_bytes = 1 + len(batch.text) // max(len(batch.marks), 1)
        outcome = end, batch.taken, stamps, is_steady, row_bytes, batch.rest()
        (is_ours,) = yield "advance", index, cursor_id, page.mark, *outcome
        # Retry if another reader took this page, or if all its documents are gone.
        if is_ours and (batch.marks or end is None or attempts > SKIPPED_PAGES_MAX):
            return reply


def _batch(index: bytes, page: Page, count: int, resp: int) -> Steps[Batch]:
    """Fetch a cursor's next `count` rows from the shards, encoded in RESP version `resp`.

    `page` holds the cursor's query and position. Rows whose documents are gone are left out.
    """
    (command, _, *rest), total, outputs, shards = unpack(page.query)
    args, start = [command, index, *rest], page.mark
    end: Mark | None
    if isinstance(start, int):
        budget = budget_until(limits.Deadline(0))
        blocks = [imported(rows, block, budget) for rows, block in map(unpack, page.blocks)]
        table = _slice(joined(blocks), start % BLOCK_ROWS, count)
        table[RANK] = as_numbers(row_range(start + 1, start + 1 + table.length))
        end = start + count if start + count < page.length else None
    else:
        rows = yield from _rows_after(parse_plan(args), start, count + 1, shards)
        table = _slice(rows, 0, count)
        end = _last_key(table) if rows.length > count else None
    is_held = isinstance(start, int) and KEYS in table.columns
    if is_held or any(name not in table.columns for name in outputs.values()):
        table = yield from load(args, table, outputs.values())
    marks = [*map(int, to_list(table[RANK]))] if isinstance(start, int) else to_list(table[KEYS])
    offsets = write_results(reply := Reply(resp), Result(total, table, outputs))
    return Batch(resp, total, reply.take(), offsets, marks, end)


def _ahead(steps: Steps[Batch]) -> Steps[Batch | None]:
    """Run `steps`, a generator from `_batch`, as a prefetch. Return None if it fails.

    A prefetch has a lower memory limit than a normal read. Its errors are not raised, because they
    may come from rows that the client has not asked for yet.
    """
    try:
        name, args, *rest = next(steps)
        while True:
            results = yield "ahead", args, name, *rest
            if any(result is None for result in results):
                return None
            name, args, *rest = steps.send(results)
    except StopIteration as stop:
        batch: Batch = stop.value
        return batch
    except CommandError:
        return None


def _rows_after(plan: Plan, after: bytes, count: int, shards: int) -> Steps[Table]:
    """Fetch a query's next `count` rows in key order, starting after the key `after`.

    The result may have extra rows. It has fewer only if no more are left.
    """
    # First ask each shard only for its likely share of the rows. If the keys turn out to be spread
    # too unevenly, ask again for the full count.
    share = count // shards + SHARE_DEVIATIONS * isqrt(count // shards + 1)
    if share < count or shards == 1:
        share = min(share, count)
        result, parts = yield from _query(plan, Request(page_rows=share, after=after))
        ends = [max(part.columns[KEYS]) for part in parts if part.length >= share]
        keys = to_list(result.table[KEYS])
        if not ends or (len(keys) >= count and keys[count - 1] <= min(ends)):
            return result.table
    result, _ = yield from _query(plan, Request(loads_late=True, page_rows=count, after=after))
    return result.table


def load(args: list[bytes], table: Table, names: Iterable[Name]) -> Steps[Table]:
    """Fetch the columns in `names` that `table` lacks from the shards, and return the new table.

    `args` is the query command. Rows are dropped if their documents are gone or forbidden to the
    user.
    """
    lacking = [name for name in names if name not in table.columns]
    parts = yield "load", args, to_list(table[KEYS]), lacking
    loaded = joined([imported(len(rows), columns, table.budget) for rows, columns in parts])
    positions = concatenate([rows for rows, _ in parts])
    order = array("I", sorted(range(len(positions)), key=positions.__getitem__))
    table = table.take(take(positions, order))
    for name in lacking:
        table[name] = take(loaded[name], order)
    return table


def _query(plan: Plan, request: Request) -> Steps[tuple[Result, list[Part]]]:
    if needs_survey(plan):
        statistics = yield "survey", plan.args
        request = request._replace(statistics=None if None in statistics else statistics)
    parts = yield "part", plan.args, 0, *request
    return finish(plan, parts, may_be_partial=plan.may_be_partial()), [Part(*one) for one in parts]


def _reply(args: list[bytes], result: Result, resp: int) -> Steps[bytes]:
    if any(name not in result.table.columns for name in result.outputs.values()):
        table = yield from load(args, result.table, result.outputs.values())
        result = result._replace(table=table)
    return encode(result, resp)


def _slice(table: Table, start: int, count: int) -> Table:
    return table.take(row_range(start, min(start + count, table.length)))


def _last_key(table: Table) -> bytes:
    key: bytes = to_list(table[KEYS])[-1]
    return key


def _with_cursor(reply: bytes, cursor_id: int) -> bytes:
    return b"*2\r\n%b:%d\r\n" % (reply, cursor_id)
