"""The distinct tags or words of one field, each with the documents that contain it."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Generic, TypeVar

from pyroaring import BitMap
from sortedcontainers import SortedList

TERM_BYTES = 150
BITMAP_BYTES = 200
POSTING_BYTES = 2
STEP = 4096
"""Terms between two checks of the deadline."""
CHARACTER = rb"[^\x80-\xbf][\x80-\xbf]*+"


class Term:
    """Most terms of a large vocabulary occur once, so one id is stored without a bitmap."""

    __slots__ = ("docs", "text")

    def __init__(self, text: bytes) -> None:
        self.text = text
        self.docs: BitMap | int | None = None

    def count(self) -> int:
        """The number of documents."""
        return len(self.docs) if isinstance(self.docs, BitMap) else int(self.docs is not None)


T = TypeVar("T", bound=Term)


def documents(terms: Iterable[Term], among: BitMap | None = None) -> BitMap:
    """The documents that contain any of the terms, as a new bitmap."""
    single, bitmaps = [], []
    for term in terms:
        if isinstance(term.docs, int):
            single.append(term.docs)
        elif term.docs is not None:
            bitmaps.append(term.docs if among is None else term.docs & among)
    found = BitMap(single) if among is None else BitMap(single) & among
    return found.union(*bitmaps) if bitmaps else found


def levenshtein_within(word: str, other: str, limit: int) -> bool:
    """Whether at most `limit` edits turn one word into the other. O(3^limit * length)"""
    if abs(len(word) - len(other)) > limit:
        return False
    for at, (one, two) in enumerate(zip(word, other, strict=False)):
        if one != two:
            return limit > 0 and any(
                levenshtein_within(word[at + skip :], other[at + other_skip :], limit - 1)
                for skip, other_skip in ((1, 1), (1, 0), (0, 1))
            )
    return True


class Vocabulary(Generic[T]):
    """A term exists only while some document contains it."""

    def __init__(self) -> None:
        self.terms: dict[bytes, T] = {}
        self.ordered: SortedList[bytes] = SortedList()
        self.postings = 0
        self.size = 0

    def link(self, term: T, doc_id: int) -> None:
        """Record that a document contains a term, which may be new. O(log N)"""
        self.postings += 1
        if isinstance(term.docs, BitMap):
            term.docs.add(doc_id)
        elif term.docs is None:
            term.docs = doc_id
            self.terms[term.text] = term
            self.ordered.add(term.text)
            self.size += TERM_BYTES + len(term.text)
        else:
            term.docs = BitMap((term.docs, doc_id))
            self.size += BITMAP_BYTES

    def unlink(self, term: T, doc_id: int) -> None:
        """The reverse of `link`. O(log N)"""
        self.postings -= 1
        if isinstance(term.docs, BitMap):
            term.docs.remove(doc_id)
            if len(term.docs) == 1:
                term.docs = term.docs.min()
                self.size -= BITMAP_BYTES
        else:
            term.docs = None
            del self.terms[term.text]
            self.ordered.remove(term.text)
            self.size -= TERM_BYTES + len(term.text)

    def exact(self, text: bytes) -> list[T]:
        """The term, if it exists. O(1)"""
        return [self.terms[text]] if text in self.terms else []

    def matching(self, segments: list[list[bytes]], check: Callable[[], None]) -> Iterator[T]:
        """The terms that match a pattern. O(log N + M) for M that start with its first literal"""
        first, *rest = (CHARACTER.join(map(re.escape, literals)) for literals in segments)
        # The leftmost match of each segment is never worse than a later one: do not backtrack.
        middle = b"".join(b"(?>.*?%b)" % segment for segment in rest[:-1])
        regex = re.compile(first + middle + (b".*" + rest[-1] if rest else b""), re.DOTALL)
        start = segments[0][0]
        stem = start.rstrip(b"\xff")
        end = stem[:-1] + bytes([stem[-1] + 1]) if stem else None
        return self._scan(self.ordered.irange(start, end), regex.fullmatch, check)

    def similar(self, word: bytes, distance: int, check: Callable[[], None]) -> Iterator[T]:
        """The terms within a Levenshtein distance, counted in characters. O(N)"""
        text = word.decode(errors="surrogateescape")
        # The edits cannot touch all of distance + 1 pieces, which rules out most terms quickly.
        cuts = [len(text) * piece // (distance + 1) for piece in range(distance + 2)]
        pieces = (text[cuts[i] : cuts[i + 1]] for i in range(distance + 1))
        regex = re.compile("|".join(map(re.escape, pieces)).encode(errors="surrogateescape"))
        for term in self._scan(iter(self.ordered), regex.search, check):
            if levenshtein_within(text, term.text.decode(errors="surrogateescape"), distance):
                yield term

    def _scan(
        self, texts: Iterator[bytes], test: Callable[[bytes], object], check: Callable[[], None]
    ) -> Iterator[T]:
        while chunk := list(islice(texts, STEP)):
            check()
            yield from (self.terms[text] for text in filter(test, chunk) if text)

    def memory(self) -> int:
        """Estimated bytes. O(1)"""
        return self.size + self.postings * POSTING_BYTES

    def check(self, expected: dict[bytes, BitMap]) -> None:
        """Assert that these are the terms and their documents. O(N)"""
        assert list(self.ordered) == sorted(self.terms)
        assert {term.text: documents([term]) for term in self.terms.values()} == expected
        assert self.postings == sum(map(len, expected.values()))
        assert self.size == sum(
            TERM_BYTES + len(text) + BITMAP_BYTES * (len(ids) > 1) for text, ids in expected.items()
        )
