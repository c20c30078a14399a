"""The index of a TEXT field.

Postings have no positions. Each document keeps its words' numbers in order instead, which serves
phrases, SLOP and removal. Stems are not indexed either: a stem maps to the words that have it.
"""

from __future__ import annotations

from array import array
from collections import Counter, defaultdict
from typing import Any

import numpy as np
from pyroaring import BitMap

from shards.modules.search.fields.columns import (
    BYTES_OVERHEAD,
    POINTER_BYTES,
    Floats,
    Ids,
    SortKeys,
    grown,
    put,
    scalars,
    to_array,
)
from shards.modules.search.fields.vocabulary import BITMAP_BYTES, Term, Vocabulary
from shards.modules.search.fields.words import fold, stem, tokenize, within_limit
from shards.modules.search.schema.definition import Definition, Field

Prepared = tuple[list[list[bytes]], bytes | None]
"""The words of each value, and the sort key."""
GAP = 0
"""The number that separates the values of a JSON array."""
NUMBER_BYTES = 4
WORD_BYTES = 56
STEM_BYTES = 150


class Word(Term):
    """Bitmap i of `planes` has the documents in which bit i of (frequency - 1) is set."""

    __slots__ = ("number", "planes")

    def __init__(self, text: bytes, number: int) -> None:
        super().__init__(text)
        self.number = number
        self.planes: tuple[BitMap, ...] = ()


def as_text(value: object) -> bytes:
    """A hash value or a JSON string."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode(errors="replace")
    raise ValueError("Invalid JSON type: a TEXT field needs strings")


class TextIndex:
    """Words, their frequencies and their order. An indexed empty value is the word b""."""

    def __init__(self, field: Field, definition: Definition) -> None:
        self.field = field
        self.language = definition.language
        self.stop_words = frozenset(
            word.encode(errors="surrogateescape") for word in definition.stop_words
        )
        self.counts_repeats = not definition.no_frequencies
        self.vocabulary: Vocabulary[Word] = Vocabulary()
        self.by_number: dict[int, Word] = {}
        self.free_numbers: list[int] = []
        self.by_stem: dict[bytes, list[Word]] = {}
        """Only has the words that differ from their stem."""
        self.forward: list[bytes | None] = []
        self.lengths: Ids = np.zeros(0, np.uint32)
        self.top_frequencies: Ids = np.zeros(0, np.uint32)
        self.total_length = 0
        self.sort_keys = SortKeys()
        self.size = 0

    def prepare(self, values: list[Any]) -> Prepared:
        """Tokenize values. Raises ValueError for JSON values other than strings."""
        field, stop_words = self.field, self.stop_words
        texts = within_limit([as_text(value) for value in scalars(values)])
        sort_key = None
        if field.sortable and texts:
            sort_key = texts[0] if field.unf else fold(texts[0])
        if field.no_index:
            return [], sort_key
        return [
            [word for word in tokenize(text) if word not in stop_words] if text else [b""]
            for text in texts
            if text or field.index_empty
        ], sort_key

    def add(self, doc_id: int, prepared: Prepared) -> None:
        """O(1) per word, and O(log N) for one that is new to the field"""
        values, sort_key = prepared
        known = self.vocabulary.terms
        counts = Counter(text for texts in values for text in texts)
        for text, count in counts.items():
            word = known.get(text) or self._new_word(text)
            self.vocabulary.link(word, doc_id)
            if count > 1 and self.counts_repeats:
                self._set_repeats(word, doc_id, count - 1)
        numbers = array("I")
        for texts in values:
            numbers.append(GAP)
            numbers.extend([known[text].number for text in texts])
        put(self.forward, doc_id, numbers[1:].tobytes())
        self.size += BYTES_OVERHEAD + NUMBER_BYTES * max(len(numbers) - 1, 0)
        self.lengths = grown(self.lengths, doc_id)
        self.top_frequencies = grown(self.top_frequencies, doc_id)
        self.lengths[doc_id] = length = len(numbers) - len(values)
        self.top_frequencies[doc_id] = max(counts.values(), default=0)
        self.total_length += length
        self.sort_keys.set(doc_id, sort_key)

    def remove(self, doc_id: int) -> None:
        """O(1) per word, and O(log N) for one that leaves the field"""
        numbers = self.numbers(doc_id)
        for number in set(array("I", numbers)) - {GAP}:
            word = self.by_number[number]
            for plane in word.planes:
                plane.discard(doc_id)
            self.vocabulary.unlink(word, doc_id)
            if word.docs is None:
                self._drop_word(word)
        self.forward[doc_id] = None
        self.size -= BYTES_OVERHEAD + len(numbers)
        self.total_length -= self.lengths.item(doc_id)
        self.lengths[doc_id] = self.top_frequencies[doc_id] = 0
        self.sort_keys.set(doc_id, None)

    def _stem(self, text: bytes) -> bytes:
        return text if self.field.no_stem else stem(text, self.language)

    def _new_word(self, text: bytes) -> Word:
        number = self.free_numbers.pop() if self.free_numbers else len(self.by_number) + 1
        word = self.by_number[number] = Word(text, number)
        if (root := self._stem(text)) != text:
            self.by_stem.setdefault(root, []).append(word)
        return word

    def _drop_word(self, word: Word) -> None:
        del self.by_number[word.number]
        self.free_numbers.append(word.number)
        self.size -= BITMAP_BYTES * len(word.planes)
        if (root := self._stem(word.text)) != word.text:
            self.by_stem[root].remove(word)
            if not self.by_stem[root]:
                del self.by_stem[root]

    def _set_repeats(self, word: Word, doc_id: int, repeats: int) -> None:
        while len(word.planes) < repeats.bit_length():
            word.planes += (BitMap(),)
            self.size += BITMAP_BYTES
        for bit, plane in enumerate(word.planes):
            if repeats >> bit & 1:
                plane.add(doc_id)

    def numbers(self, doc_id: int) -> bytes:
        """A document's word numbers, as packed uint32. O(1)"""
        return (self.forward[doc_id] if doc_id < len(self.forward) else None) or b""

    @staticmethod
    def frequencies(words: list[Word], among: BitMap, ids: Ids) -> Floats:
        """How often the words occur in each of the sorted `ids`, counting only those of `among`.

        O(M log N) for M postings
        """
        counts = np.zeros(len(ids))
        for word in words:
            docs = word.docs if isinstance(word.docs, BitMap) else BitMap([word.docs or 0])
            if docs := docs & among:
                counts[np.searchsorted(ids, to_array(docs))] += 1
                for bit, plane in enumerate(word.planes):
                    counts[np.searchsorted(ids, to_array(plane & docs))] += 1 << bit
        return counts

    def sort_value(self, doc_id: int) -> bytes | None:
        """The value of a SORTABLE field. O(1)"""
        return self.sort_keys.get(doc_id)

    def memory(self) -> int:
        """Estimated bytes. O(1)"""
        words = WORD_BYTES * 2 * len(self.by_number) + STEM_BYTES * len(self.by_stem)
        columns = POINTER_BYTES * len(self.forward) + 2 * self.lengths.nbytes
        return self.size + words + columns + self.vocabulary.memory() + self.sort_keys.memory()

    def check(self) -> None:
        """Assert the invariants. O(N)"""
        expected: dict[bytes, BitMap] = defaultdict(BitMap)
        for doc_id in range(len(self.forward)):
            counts = Counter(array("I", self.numbers(doc_id)))
            del counts[GAP]
            assert self.lengths[doc_id] == counts.total()
            assert self.top_frequencies[doc_id] == max(counts.values(), default=0)
            for number, count in counts.items():
                word = self.by_number[number]
                expected[word.text].add(doc_id)
                repeats = sum((doc_id in plane) << bit for bit, plane in enumerate(word.planes))
                assert repeats == (count - 1 if self.counts_repeats else 0)
        self.vocabulary.check(expected)
        assert self.total_length == self.lengths.sum()
        words = self.vocabulary.terms.values()
        assert self.by_number == {word.number: word for word in words}
        used = sorted([*self.by_number, *self.free_numbers])
        assert used == list(range(1, len(used) + 1))
        assert all(plane <= expected[word.text] for word in words for plane in word.planes)
        stems = {word: root for root, group in self.by_stem.items() for word in group}
        assert all(stems.pop(word, word.text) == self._stem(word.text) for word in words)
        assert not stems
        assert all(self.by_stem.values())
