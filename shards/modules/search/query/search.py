"""One shard's part of FT.SEARCH: its total, and the matches that could be on the requested page."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterator
from itertools import islice
from typing import TYPE_CHECKING, Any

import numpy as np
from pyroaring import BitMap

from protocol.errors import CommandError
from protocol.reply import Reply
from shards.modules.search.fields.columns import to_array, to_bitmap
from shards.modules.search.fields.numeric import NumericIndex
from shards.modules.search.query.content import all_fields, distance_text, field_text, field_value
from shards.modules.search.query.excerpts import Excerpts
from shards.modules.search.query.limits import RESULT_BYTES_MAX, exceeded
from shards.modules.search.query.merge import Page, Row, SortValue, pack, sort_order
from shards.modules.search.query.options import SearchOptions
from shards.modules.search.query.run import Matches
from shards.modules.search.query.scanner import shown
from shards.modules.search.query.scoring import Scorer, Statistics

if TYPE_CHECKING:
    from shards.modules.search.index.access import View


def survey(view: View, args: list[bytes]) -> Statistics:
    """This shard's statistics for an FT.SEARCH, without finding its matches."""
    options = SearchOptions.parse(args)
    options.in_keys = []
    return Matches(view, args[2], options).statistics()


class Search:
    """Runs one FT.SEARCH on a shard."""

    def __init__(self, view: View, args: list[bytes], resp: int) -> None:
        self.view = view
        self.options = options = SearchOptions.parse(args)
        self.found = Matches(view, args[2], options)
        self.content = Reply(resp)
        self.room = RESULT_BYTES_MAX
        self.sort_value = self._sorter(options.sort_by)
        self.excerpts = None
        if options.highlight or options.summarize:
            self.excerpts = Excerpts(self.found, options)

    def part(self, known: list[Any] | None = None) -> bytes:
        """The input of the merge. It is smaller if the statistics of all shards are `known`."""
        options, found, keys = self.options, self.found, self.view.index.keys
        end = options.offset + options.count if options.count else 0
        ids = self._candidates(end, known) if end else BitMap()
        scored = end > 0 and (options.with_scores or options.sort_by is None)
        features = found.features(ids) if scored else {}
        distances = found.distances[found.knn[1]] if found.knn else {}
        rows = [
            Row(
                keys[doc_id],
                distances.get(doc_id, 0.0),
                self.sort_value(doc_id),
                features.get(doc_id),
                b"" if options.no_content else self._content(doc_id),
            )
            for doc_id in self.found.deadline.checked(ids)
        ]
        page = Page(
            resp=self.content.resp,
            start=options.offset,
            end=end,
            sorted=options.sort_by is not None,
            descending=options.descending,
            with_content=not options.no_content,
            with_scores=options.with_scores,
            with_payloads=options.with_payloads,
            with_sort_keys=options.with_sort_keys,
            scorer=options.scorer,
            tanh_factor=options.tanh_factor,
            neighbours=found.knn[0] if found.knn else None,
            has_text=any(found.root.terms()),
        )
        statistics = found.statistics() if scored else None
        found.deadline.check()
        return pack(page, len(found.ids), statistics, rows)

    def _sorter(self, name: bytes | None) -> Callable[[int], SortValue]:
        if name is None:
            return lambda _: None
        if name in self.found.distances:
            return self.found.distances[name].get
        declared = self.view.index.definition.field(name)
        if declared is None or declared.type == "VECTOR":
            raise CommandError(b"Property `%b` not loaded nor in schema" % shown(name))
        if declared.type == "NUMERIC" or (declared.sortable and declared.type != "GEO"):
            stored: Callable[[int], SortValue] = self.view.index.fields[name].sort_value
            return stored
        return lambda doc_id: next(iter(field_value(self.view, doc_id, name)), None)

    def _candidates(self, count: int, known: list[Any] | None) -> BitMap:
        options, found = self.options, self.found
        if found.knn:
            by_distance = not any(found.root.terms())
            if options.sort_by is not None:
                by_distance = options.sort_by == found.knn[1] and not options.descending
            # Under any other order, the merge needs all k to know which are the nearest overall.
            return (
                BitMap(islice(found.distances[found.knn[1]], count)) if by_distance else found.ids
            )
        if len(found.ids) <= count:
            return found.ids
        if options.sort_by is None:
            scorer = Scorer(options.scorer, known) if known else None
            return found.relevance.contenders(found.ids, count, scorer)
        return self._first_by_value(self._narrowed(found.ids, count), count)

    def _narrowed(self, ids: BitMap, count: int) -> BitMap:
        """For a NUMERIC sort field, drop the documents beyond the value at `count`. O(N)"""
        field = self.view.index.fields.get(self.options.sort_by or b"")
        if not isinstance(field, NumericIndex) or ids.intersection_cardinality(field.docs) < count:
            return ids
        having = to_array(ids & field.docs)
        values = -field.first[having] if self.options.descending else field.first[having]
        return to_bitmap(having[values <= np.partition(values, count - 1)[count - 1]])

    def _first_by_value(self, ids: BitMap, count: int) -> BitMap:
        """The first by (value, key). Missing values come last in both directions. O(N log count)"""
        values = {doc_id: self.sort_value(doc_id) for doc_id in self.found.deadline.checked(ids)}
        select = heapq.nlargest if self.options.descending else heapq.nsmallest
        best = select(count, (value for value in values.values() if value is not None), sort_order)
        last = best[-1] if len(best) == count else None
        better = set(best) - {last}
        chosen = BitMap(doc_id for doc_id, value in values.items() if value in better)
        tied = (doc_id for doc_id, value in values.items() if value == last)
        key = self.view.index.keys.__getitem__
        return chosen | BitMap(heapq.nsmallest(count - len(chosen), tied, key=key))

    def _content(self, doc_id: int) -> bytes:
        """A document's returned fields, as a RESP map."""
        self.found.deadline.check()
        count = 0
        for name, source, value in self._fields(doc_id):
            self.content.bulk(name)
            self.content.bulk_or_null(
                self.excerpts.rewrite(source, value) if self.excerpts and value else value
            )
            count += 1
            if self.content.size > self.room:
                raise exceeded("bytes in a result", RESULT_BYTES_MAX)
        pairs = self.content.take()
        self.room -= len(pairs)
        self.content.map(count)
        return self.content.take() + pairs

    def _fields(self, doc_id: int) -> Iterator[tuple[bytes, bytes, bytes | None]]:
        """Each returned field's name, source and value."""
        options = self.options
        distances = {
            name: distance_text(by_id[doc_id])
            for name, by_id in self.found.distances.items()
            if doc_id in by_id
        }
        if options.returned is None:
            fields: dict[bytes, bytes | None] = dict(distances)
            if options.sort_by is not None:
                for value in field_text(self.view, doc_id, options.sort_by, options.dialect):
                    fields[options.sort_by] = value
            fields.update(all_fields(self.view, doc_id, options.dialect) | distances)
            yield from ((name, name, value) for name, value in fields.items())
            return
        # As in Redis, the sort field comes first.
        for name in sorted(options.returned, key=lambda name: name != options.sort_by):
            source = options.returned[name]
            if source in distances:
                yield name, source, distances[source]
                continue
            for value in field_text(self.view, doc_id, source, options.dialect):
                yield name, source, value
