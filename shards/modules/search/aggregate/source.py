"""Runs one shard's part of an FT.AGGREGATE on its matching documents, a chunk at a time.

That part ends at the first pipeline step that needs the results of other shards.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import takewhile
from typing import TYPE_CHECKING, Any

from pyroaring import BitMap

from protocol.knobs import knob
from shards.modules.search.aggregate.loader import Loader
from shards.modules.search.aggregate.merge import Part, Request
from shards.modules.search.aggregate.plan import SCORE, Plan
from shards.modules.search.aggregate.steps import Apply, Arrange, Filter, Group, Step
from shards.modules.search.aggregate.table import (
    FEATURES,
    KEYS,
    Name,
    Table,
    budget_until,
    compacted,
    joined,
    require_rows,
)
from shards.modules.search.arrays.columns import size
from shards.modules.search.expressions.budget import TooLargeError
from shards.modules.search.index.settings import SEARCH
from shards.modules.search.query.run import Matches

if TYPE_CHECKING:
    from shards.modules.search.index.access import View

CHUNK_ROWS = knob("search-chunk-rows", 1 << 16, lowest=2)
LOADED_CHUNK_ROWS = 4096
"""The chunk size for steps that load values from the documents, since those may be large."""
EAGER_PAGE_ROWS = 128
"""Up to this page size, loading a full page on every shard is cheaper than another round trip."""
CACHED_QUERY_BYTES_MAX = 64 << 10


def survey(view: View, plan: Plan) -> Any:
    """Return this shard's statistics for scoring a query, such as document frequencies.

    The query itself is run only for the BM25STD.NORM scorer, which needs the highest score.
    """
    options = plan.options
    if options.scorer != "BM25STD.NORM":
        options = replace(options, in_keys=[])
    return Matches(view, plan.query, options).statistics()


def shard_part(view: View, plan: Plan, resp: int, *request: Any) -> Part:
    """Run this shard's part of an FT.AGGREGATE, and return rows or groups for the worker to merge.

    The shard runs the query, and then as much of the pipeline as it can without the other shards.
    `request` holds the fields of a `merge.Request`. Raises CommandError.
    """
    return _Source(view, plan, Request(*request)).part(resp)


def _matches(view: View, plan: Plan, request: Request) -> Matches:
    """Return the documents on this shard that match the query."""
    if request.after is None or plan.adds_scores or _is_large(plan.args):
        return Matches(view, plan.query, plan.options)
    # For a cursor's later pages, reuse the earlier matches, and test only new or changed documents.
    known = view.index.match_cache.get((SEARCH.version, *plan.args[2:]))
    untested = view.visible - known.tested
    found = Matches(replace(view, visible=untested), plan.query if untested else b"", plan.options)
    found.ids = known.update(view.visible, found.ids)
    return found


def _is_large(args: list[bytes]) -> bool:
    return sum(map(len, args)) > CACHED_QUERY_BYTES_MAX


class _Source:
    def __init__(self, view: View, plan: Plan, request: Request) -> None:
        self.index, self.plan, self.request = view.index, plan, request
        self.found = found = _matches(view, plan, request)
        self.layout = plan.resolve(found.distances, view.index.definition)
        self.budget = budget_until(found.deadline, plan.bytes_max)
        self.loader = Loader(view, plan, found.distances, self.budget)
        self.sends_features = plan.adds_scores and request.statistics is None
        # KNN results, and scores computed without all shards' statistics, are known only after the
        # merge. For such a query, the worker runs all the steps.
        self.is_provisional = bool(found.knn) or self.sends_features
        steps = [] if self.is_provisional else plan.steps
        self.local = list(takewhile(lambda step: isinstance(step, Apply | Filter), steps))
        self.has_filter = any(isinstance(step, Filter) for step in self.local)
        self.next_step = next(iter(steps[len(self.local) :]), None)
        self.row_count = 0
        inputs = {name for step in steps[: len(self.local) + 1] for name in step.inputs()}
        loads = plan.loads_all or not all(
            map(self.loader.is_indexed, inputs & {*self.layout.sources})
        )
        self.chunk_rows = min(CHUNK_ROWS, LOADED_CHUNK_ROWS) if loads else CHUNK_ROWS

    def part(self, resp: int) -> Part:
        found, request, step = self.found, self.request, self.next_step
        is_page = bool(request.page_rows) and not (step or self.is_provisional or found.distances)
        if isinstance(step, Group):
            length, keys, states = step.accumulate(
                self._chunks(found.ids, step.partial), self.budget
            )
            columns: Any = [[*map(compacted, each)] for each in (keys, *states)]
            self.budget.require(size(columns))
        else:
            table = self._page() if is_page else self._rows(step)
            is_eager = not request.loads_late or (is_page and request.page_rows <= EAGER_PAGE_ROWS)
            length, columns = table.length, table.export(self._sent(is_eager), compacted)
        return Part(
            resp,
            found.deadline.at,
            self.layout.outputs,
            len(self.local),
            isinstance(step, Group),
            is_page,
            self.row_count if self.has_filter else len(found.ids),
            length,
            columns,
            found.knn,
            found.statistics() if self.sends_features else None,
            found.deadline.warning,
        )

    def _rows(self, step: Step | None) -> Table:
        found, ids = self.found, self.found.ids
        if self.sends_features and not found.knn and (count := self.plan.best_scores()):
            ids = found.relevance.contenders(ids, count)
        if not isinstance(step, Arrange) or step.end is None:
            require_rows(0 if self.has_filter else len(ids))
            return self._candidates(ids, Arrange())
        if not (step.keys or self.local):
            return self._walk(step.end)
        return self._candidates(ids, step)

    def _page(self) -> Table:
        # The first page must filter every row to compute the total.
        if self.has_filter and self.request.after is None:
            return self._candidates(self.found.ids, Arrange(end=self.request.page_rows))
        return self._walk(self.request.page_rows)

    def _walk(self, count: int) -> Table:
        """Return the first `count` result rows, sorted by key name.

        Documents are visited in that order, stopping once there are enough rows. If
        `self.request.after` is set, start after that key.
        """
        step, after, batch = Arrange(end=count), self.request.after, count
        tables: list[Table] = []
        while True:
            ids = self.index.key_order.first(self.found.ids, batch, after)
            if not (self.local or self.plan.adds_scores):
                return self.loader.table(ids)
            tables.append(self._candidates(BitMap(ids), step))
            if len(ids) < batch or sum(table.length for table in tables) >= count:
                return step.candidates(joined(tables))
            after, batch = self.index.keys[ids[-1]], 4 * batch

    def _candidates(self, ids: BitMap, step: Arrange) -> Table:
        tables: list[Table] = []
        rows = held = 0
        for table in self._chunks(ids, step.candidates):
            tables.append(table)
            rows, held = rows + table.length, held + table.added_bytes
            if step.end is not None and rows > 2 * step.end:
                tables = [step.candidates(joined(tables))]
                rows, held = tables[0].length, tables[0].added_bytes
            require_rows(rows)
            self.budget.require(held)
        return step.candidates(joined(tables))

    def _chunks[T](self, ids: BitMap, reduce: Callable[[Table], T]) -> Iterator[T]:
        """Load the documents `ids` in chunks, and yield `reduce(table)` for each chunk.

        This shard's APPLY and FILTER steps are run on each table first. An empty `ids` counts as
        one empty chunk.
        """
        listed, start = ids.to_array(), 0
        while True:
            self.budget.check()
            length = min(len(listed) - start, self.chunk_rows)
            end = start + length
            table = self.loader.table(listed[start:end])
            try:
                if self.plan.adds_scores:
                    self._score(table, ids if length == len(listed) else ids[start:end])
                for step in self.local:
                    table = step.run(table)
                result = reduce(table)
            except TooLargeError:
                if length <= 1:
                    raise
                self.chunk_rows = max(length // 8, 1)
                continue
            self.row_count += table.length
            yield result
            if (start := end) == len(listed):
                return

    def _score(self, table: Table, ids: BitMap) -> None:
        if self.sends_features:
            features = self.found.features(ids)
            table[FEATURES] = [features[doc_id] for doc_id in ids]
        else:
            table[SCORE] = self.found.scores(ids, self.request.statistics)

    def _sent(self, is_eager: bool) -> list[Name]:
        """Return the names of the columns that this shard sends to the worker.

        Document fields that only the final reply needs are included only with `is_eager`. Without
        it, the worker requests those fields later.
        """
        plan, layout = self.plan, self.layout
        needed = plan.needed(len(self.local), layout.outputs.values() if is_eager else ())
        computed = [step.name for step in self.local if isinstance(step, Apply)]
        names: list[Name] = [KEYS, *self.found.distances, *computed]
        names += [name for name in layout.sources if name in needed]
        if plan.adds_scores:
            names.append(FEATURES if self.sends_features else SCORE)
        return names
