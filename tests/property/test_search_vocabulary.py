"""Compares the native inverted index with a model made of Python dicts, under random writes."""

import random
import re
from collections import defaultdict

import pytest
from pyroaring import BitMap

from shards.modules.search.fields.vocabulary import Vocabulary
from shards.modules.search.fields.words import stem
from shards.modules.search.schema.definition import Field

NO_LIMIT = 1 << 30


def create(kind="TEXT", counts_repeats=True, suffix_trie=False):
    field = Field(b"f", b"f", kind, suffix_trie=suffix_trie)
    return Vocabulary(field, frozenset([b"the"]), counts_repeats)


def random_word(rng):
    """Return a short random word, which may have multibyte characters or invalid UTF-8.

    Lengths fall on both sides of 11 bytes, above which the index stores a word out of line.
    """
    letters = [b"a", b"a", b"b", b"\0", b"\xff", b"\xe2", *map(str.encode, "é€😀")]
    return b"".join(rng.choices(letters, k=rng.randrange(7)))


def characters(word):
    return word.decode(errors="surrogateescape")


def edit_distance(word, other):
    row = list(range(len(other) + 1))
    for letter in word:
        before, row = row, [row[0] + 1]
        for at, theirs in enumerate(other):
            row.append(min(row[at] + 1, before[at + 1] + 1, before[at] + (letter != theirs)))
    return row[-1]


@pytest.mark.parametrize("seed", range(2))
def test_postings_and_stems_match_the_model(seed):
    """The index finds the right documents for each word and stem, as documents come and go."""
    rng, vocabulary, model = random.Random(seed), create("TEXT", bool(seed), not seed), {}
    # These are so frequent that their posting lists split into blocks and get a bitmap.
    common = [b"running", b"runs", b"run", b"the", b"kinder"]
    for chance in (0.95, 0.2, 0.6, 0):
        for doc_id in rng.sample(range(1400), 1400):
            if model.pop(doc_id, None):
                vocabulary.remove(doc_id)
            if rng.random() < chance:
                repeats = 1 if doc_id % 100 else rng.randrange(254, 257)
                values = [[b"often"] * repeats, [], [random_word(rng), *rng.choices(common, k=2)]]
                model[doc_id] = values[: rng.randint(1, 5)], "english" if doc_id % 9 else "german"
                vocabulary.add(doc_id, *model[doc_id])
        vocabulary.check()
        by_word, by_stem = defaultdict(BitMap), defaultdict(BitMap)
        for doc_id, (values, language) in model.items():
            for word in set().union(*values) - {b"the"}:
                by_word[word].add(doc_id)
                if (root := stem(word, language)) != word:
                    by_stem[root].add(doc_id)
        among = BitMap(rng.sample(range(1500), 300))
        assert set(vocabulary.texts()) == set(by_word)
        assert set(vocabulary.texts(among)) == {word for word in by_word if by_word[word] & among}
        for word, ids in by_word.items():
            assert vocabulary.documents(vocabulary.exact(word)) == ids
        for root in b"run", b"kind":
            found = vocabulary.documents(vocabulary.inflections(root), among)
            assert found == by_stem[root] & among
    assert len(vocabulary) == 0
    assert vocabulary.memory() <= 24 * 1400  # only the records of the ids remain


@pytest.fixture(params=[False, True], ids=["plain", "suffix trie"])
def thinned(request):
    """Return a TEXT index from which most documents were deleted, and its remaining words.

    The words are sorted, and do not include the empty string.
    """
    rng, vocabulary = random.Random(0), create(suffix_trie=request.param)
    words = [random_word(rng) for _ in range(1500)]
    for doc_id, word in enumerate(words):
        vocabulary.add(doc_id, [[word]], "english")
    # This makes the index free term IDs and merge pages of its sorted term list.
    for doc_id in range(400, len(words)):
        vocabulary.remove(doc_id)
    vocabulary.check()
    return vocabulary, sorted(set(words[:400]) - {b""})


@pytest.mark.parametrize("thinned", [False], indirect=True)
def test_fuzzy_matches_are_those_of_the_textbook_distance(thinned):
    rng, (vocabulary, words) = random.Random(1), thinned
    for word in (random_word(rng) for _ in range(30)):
        distances = {other: edit_distance(characters(word), characters(other)) for other in words}
        for limit in 1, 2, 3:
            found = vocabulary.similar(word, limit, NO_LIMIT, lambda: None)
            expected = [other for other in words if distances[other] <= limit]
            assert sorted(map(vocabulary.text, found)) == expected
            assert vocabulary.similar(word, limit, 2, lambda: None) == found[:2]


def test_pattern_matches_are_those_of_a_regular_expression(thinned):
    rng, (vocabulary, words) = random.Random(2), thinned
    for _ in range(200):
        pieces = b"a", b"b", b"\xff", "€".encode(), b"*", b"*", b"?"
        pattern = b"".join(rng.choices(pieces, k=rng.randint(1, 5)))
        regex = re.compile(characters(pattern).replace("?", ".").replace("*", ".*"))
        segments = [segment.split(b"?") for segment in pattern.split(b"*")]
        expected = [word for word in words if regex.fullmatch(characters(word))]
        for limit in 2, NO_LIMIT:
            found = vocabulary.matching(segments, limit, lambda: None)
            assert list(map(vocabulary.text, found)) == expected[:limit], pattern


def test_a_suffix_trie_tests_only_the_terms_that_share_a_trigram():
    rng, vocabulary, checks = random.Random(3), create("TAG", suffix_trie=True), []
    # The prefilter on character pairs cannot rule these out.
    words = [b"abxbcxcd" * 9 + b"%d" % n for n in range(2000)]
    words += [b"abcd", b"xabcd", b"abc", b"z" * 1020 + b"abcd", b"z" * 1021 + b"abcd", b"z" * 2000]
    for doc_id in rng.sample(range(len(words)), len(words)):
        vocabulary.add(doc_id, [[words[doc_id]]])
    vocabulary.check()
    for infix in b"abcd", b"abc", b"za", b"77", b"d1999", b"none":
        found = vocabulary.matching([[b""], [infix], [b""]], NO_LIMIT, lambda: checks.append(None))
        assert list(map(vocabulary.text, found)) == sorted(one for one in words if infix in one)
    assert not checks


@pytest.mark.parametrize("suffix_trie", [False, True])
def test_a_large_vocabulary_is_scanned_and_freed_in_steps(suffix_trie):
    vocabulary, checks = create("TAG", suffix_trie=suffix_trie), []
    for doc_id in range(700):
        vocabulary.add(doc_id, [[b"%012d" % (100 * doc_id + at) for at in range(100)]])
    vocabulary.remove(699)  # its term IDs need three bytes
    found = vocabulary.matching([[b""], [b""]], NO_LIMIT, lambda: checks.append(None))
    assert len(found) == len(vocabulary) == 69_900
    assert len(checks) > 10
    assert vocabulary.documents(found) == BitMap(range(699))
    assert sum(iter(vocabulary.dispose_step, False)) > 100
