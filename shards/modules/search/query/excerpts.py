"""HIGHLIGHT and SUMMARIZE. Both tokenize the returned value again, so the index has no offsets."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING

from protocol.errors import CommandError
from shards.modules.search.query.limits import ITEMS_PER_CHECK, RESULT_BYTES_MAX, exceeded
from shards.modules.search.query.tokens import WordFinder

if TYPE_CHECKING:
    from shards.modules.search.query.options import SearchOptions, Summarize
    from shards.modules.search.query.run import Matches

Checked = Callable[[Iterable[int]], Iterator[int]]


def fragments(count: int, hits: Iterable[int], settings: Summarize) -> list[range]:
    """Disjoint runs of the `count` words. Those with the most hits win, and keep their order."""
    length = max(settings.length, 1)
    groups: list[list[int]] = []
    for hit in hits:
        if groups and hit - groups[-1][0] < length:
            groups[-1].append(hit)
        else:
            groups.append([hit])
    chosen = sorted(sorted(groups, key=len, reverse=True)[: settings.fragments])
    runs = [range(0)]
    for number, group in enumerate(chosen):
        limit = chosen[number + 1][0] if number + 1 < len(chosen) else count
        start = max(group[0] - (length - (group[-1] - group[0] + 1)) // 2, runs[-1].stop)
        runs.append(range(start, min(start + length, limit)))
    return runs[1:]


class Excerpts:
    """Rewrites the TEXT fields of a query's results."""

    def __init__(self, found: Matches, options: SearchOptions) -> None:
        definition = found.evaluator.index.definition
        if definition.no_offsets or definition.no_highlight:
            raise CommandError(
                b"Cannot use highlight/summarize because NOOFFSETS or NOHL was specified at index"
                b" level"
            )
        self.highlight, self.summarize = options.highlight, options.summarize
        for settings in (self.highlight, self.summarize):
            for name in settings.fields if settings else ():
                found.evaluator.declared(name, "TEXT")
        self.deadline = found.deadline
        matched = found.root.all_words()
        self.fields: dict[bytes, tuple[bytes, WordFinder]] = {}
        for text_field in found.evaluator.text_fields:
            name = text_field.field.name
            words = WordFinder(set(map(text_field.text, matched.get(text_field, ()))))
            self.fields[text_field.field.identifier] = self.fields[name] = name, words

    def rewrite(self, source: bytes, text: bytes) -> bytes:
        """The value of an attribute, a hash field or a JSON path. O(length)"""
        if source not in self.fields:
            return text
        name, words = self.fields[source]
        bounds, hits = words.scan(text, self.deadline.check)
        count = len(bounds) // 2
        checked: Checked = self.deadline.checked if len(hits) > ITEMS_PER_CHECK else iter
        tags = (b"", b"")
        if self.highlight and name in (self.highlight.fields or [name]):
            tags = self.highlight.tags
        summarize = self.summarize
        added = len(tags[0]) + len(tags[1]) + (len(summarize.separator) if summarize else 0)
        if added * len(hits) > RESULT_BYTES_MAX:
            raise exceeded("bytes in a result", RESULT_BYTES_MAX)
        if not (count and summarize and name in (summarize.fields or [name])):
            return b"".join(marked(text, range(len(text)), bounds, checked(hits), tags))
        if not hits:
            shown = min(max(summarize.length * summarize.fragments, 1), count)
            return text[: bounds[2 * shown - 1]]
        pieces: list[bytes] = []
        for run in fragments(count, checked(hits), summarize):
            span = range(bounds[2 * run.start], bounds[2 * run.stop - 1])
            inside = hits[bisect_left(hits, run.start) : bisect_left(hits, run.stop)]
            pieces += marked(text, span, bounds, checked(inside), tags)
            pieces.append(summarize.separator)
        return b"".join(pieces)


def marked(
    text: bytes, span: range, bounds: Sequence[int], hits: Iterable[int], tags: tuple[bytes, bytes]
) -> Iterator[bytes]:
    """The pieces of a span of the text, with tags around the hits."""
    at = span.start
    for hit in hits:
        start, end = bounds[2 * hit], bounds[2 * hit + 1]
        yield from (text[at:start], tags[0], text[start:end], tags[1])
        at = end
    yield text[at : span.stop]
