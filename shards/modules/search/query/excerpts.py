"""Implements the HIGHLIGHT and SUMMARIZE options of FT.SEARCH.

Both tokenize the returned value again, so the index need not store byte offsets.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from protocol.errors import CommandError
from shards.modules.search.fields.text import encoded
from shards.modules.search.query.limits import ITEMS_PER_CHECK, RESULT_BYTES_MAX, exceeded
from shards.modules.search.query.tokens import WordFinder

if TYPE_CHECKING:
    from shards.modules.search.query.options import SearchOptions
    from shards.modules.search.query.run import Matches

Checked = Callable[[Iterable[int]], Iterator[int]]

WORD_BYTES = 6
"""As in RediSearch, SUMMARIZE's LEN is converted from words to bytes with this average size."""
GAP_WORDS_MAX = 7
"""Two matching words share a fragment if at most this many non-stop words lie between them."""
BLANKS = re.compile(rb"\s\s+|[^\S ]")


@dataclass(slots=True)
class Fragment:
    """A passage for SUMMARIZE: a run of matching words (hits) that are close together.

    It also records which distinct words matched, and how many other words lie between the hits.
    """

    hits: list[int] = field(default_factory=list)
    words: set[bytes] = field(default_factory=set)
    others: int = 0


def with_context(
    bounds: Sequence[int], fragment: Fragment, length: int, lowest: int, highest: int
) -> range:
    """Return the byte range of a SUMMARIZE fragment, extended by the words around it.

    `length` is SUMMARIZE's LEN option, which sets how many words to add. No word is added beyond
    the byte offsets `lowest` and `highest`. `bounds` lists the start and end offset of each word in
    the text.
    """
    first, last = 2 * fragment.hits[0], 2 * fragment.hits[-1] + 1
    start, end = bounds[first], bounds[last]
    if length <= fragment.others:
        return range(start, end)
    reach = (length - fragment.others) // 2 * WORD_BYTES
    before = bisect_right(bounds, max(start - reach, lowest), 0, first)
    after = bisect_right(bounds, limit := min(end + reach, highest), last) // 2 * 2 - 1
    # If no further word fits after the last hit, include the separator that follows it.
    return range(
        bounds[before + before % 2], bounds[after] if after > last else end + (limit >= end)
    )


class Excerpts:
    """Applies HIGHLIGHT and SUMMARIZE to the TEXT fields of a query's results."""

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
        self.deadline, self.stop_words = found.deadline, encoded(definition.stop_words)
        matched = found.root.all_words()
        self.fields: dict[bytes, tuple[bytes, WordFinder]] = {}
        for text_field in found.evaluator.text_fields:
            name = text_field.field.name
            words = WordFinder(set(map(text_field.text, matched.get(text_field, ()))))
            self.fields[text_field.field.identifier] = self.fields[name] = name, words

    def rewrite(self, source: bytes, text: bytes) -> bytes:
        """Return a field's `text`, highlighted or summarized. O(length)

        `source` names the attribute, hash field or JSON path that the text comes from. Unless that
        is a TEXT field, the text is returned unchanged.
        """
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
            count = min(max(summarize.length * summarize.fragments, 1), count)
            return text[: bounds[2 * count - 1]]
        found = self._fragments(text, bounds, checked(hits))
        best = sorted(found, key=lambda one: -len(one.words))[: summarize.fragments]
        best.sort(key=lambda one: one.hits[0])
        pieces: list[bytes] = []
        for number, fragment in enumerate(best):
            lowest = bounds[2 * best[number - 1].hits[-1] + 1] if number else 0
            is_last = number + 1 == len(best)
            highest = len(text) - 1 if is_last else bounds[2 * best[number + 1].hits[0]]
            span = with_context(bounds, fragment, summarize.length, lowest, highest)
            shown = list(marked(text, span, bounds, checked(fragment.hits), tags))
            shown[::4] = [BLANKS.sub(b" ", between) for between in shown[::4]]
            pieces += *shown, summarize.separator
        return b"".join(pieces)

    def _fragments(self, text: bytes, bounds: Sequence[int], hits: Iterable[int]) -> list[Fragment]:
        found: list[Fragment] = []
        for hit in hits:
            gap = self._gap(text, bounds, found[-1].hits[-1] + 1, hit) if found else None
            if gap is None:
                found.append(Fragment())
            found[-1].hits.append(hit)
            found[-1].words.add(text[bounds[2 * hit] : bounds[2 * hit + 1]].lower())
            found[-1].others += gap or 0
        return found

    def _gap(self, text: bytes, bounds: Sequence[int], start: int, stop: int) -> int | None:
        """Count the words of `text` numbered `start` to `stop - 1`, not counting stop words.

        Return None if there are more than GAP_WORDS_MAX. `bounds` holds the start and end offset of
        each word, as a flat list.
        """
        count = 0
        for word in range(start, stop):
            if word % ITEMS_PER_CHECK == 0:
                self.deadline.check()
            count += text[bounds[2 * word] : bounds[2 * word + 1]].lower() not in self.stop_words
            if count > GAP_WORDS_MAX:
                return None
        return count


def marked(
    text: bytes, span: range, bounds: Sequence[int], hits: Iterable[int], tags: tuple[bytes, bytes]
) -> Iterator[bytes]:
    """Yield the pieces of `text` within `span`, with `tags` around each matching word.

    `bounds` holds the start and end offset of every word, and `hits` says which words match, by
    their position in the text.
    """
    at = span.start
    for hit in hits:
        start, end = bounds[2 * hit], bounds[2 * hit + 1]
        yield from (text[at:start], tags[0], text[start:end], tags[1])
        at = end
    yield text[at : span.stop]
