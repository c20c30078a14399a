"""HIGHLIGHT and SUMMARIZE. Both tokenize the returned value again, so the index has no offsets."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from protocol.errors import CommandError
from shards.modules.search.fields.words import WORD, fold, unescape
from shards.modules.search.query.limits import RESULT_BYTES_MAX, exceeded

if TYPE_CHECKING:
    from shards.modules.search.query.options import SearchOptions, Summarize
    from shards.modules.search.query.run import Matches

Tokens = Iterable[re.Match[bytes]]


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
        self.fields: dict[bytes, tuple[bytes, set[bytes]]] = {}
        for text_field in found.evaluator.text_fields:
            name = text_field.field.name
            words = set(map(text_field.text, matched.get(text_field, ())))
            self.fields[text_field.field.identifier] = self.fields[name] = name, words

    def rewrite(self, source: bytes, text: bytes) -> bytes:
        """The value of an attribute, a hash field or a JSON path. O(length)"""
        if source not in self.fields:
            return text
        checked = self.deadline.checked
        name, words = self.fields[source]
        tokens = list(checked(WORD.finditer(text)))
        hits = [at for at, token in enumerate(checked(tokens)) if fold(unescape(token[0])) in words]
        tags = (b"", b"")
        if self.highlight and name in (self.highlight.fields or [name]):
            tags = self.highlight.tags
        summarize = self.summarize
        added = len(tags[0]) + len(tags[1]) + (len(summarize.separator) if summarize else 0)
        if added * len(hits) > RESULT_BYTES_MAX:
            raise exceeded("bytes in a result", RESULT_BYTES_MAX)
        if not (tokens and summarize and name in (summarize.fields or [name])):
            return b"".join(
                marked(text, range(len(text)), checked(tokens[at] for at in hits), tags)
            )
        if not hits:
            last = min(max(summarize.length * summarize.fragments, 1), len(tokens)) - 1
            return text[: tokens[last].end()]
        pieces: list[bytes] = []
        is_hit = set(hits)
        for run in fragments(len(tokens), checked(hits), summarize):
            span = range(tokens[run[0]].start(), tokens[run[-1]].end())
            pieces += marked(text, span, (tokens[at] for at in checked(run) if at in is_hit), tags)
            pieces.append(summarize.separator)
        return b"".join(pieces)


def marked(text: bytes, span: range, hits: Tokens, tags: tuple[bytes, bytes]) -> Iterator[bytes]:
    """The pieces of a span of the text, with tags around the hits."""
    at = span.start
    for hit in hits:
        yield from (text[at : hit.start()], tags[0], hit[0], tags[1])
        at = hit.end()
    yield text[at : span.stop]
