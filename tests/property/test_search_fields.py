"""Compares TAG, NUMERIC, GEO and TEXT search indexes with Python dicts, under random writes."""

import random

import pytest
from pyroaring import BitMap

from shards.kernels import geohash
from shards.modules.search.fields import sorted_pairs
from shards.modules.search.fields.geo import GeoIndex
from shards.modules.search.fields.numeric import NumericIndex
from shards.modules.search.fields.tag import TagIndex
from shards.modules.search.fields.text import TextIndex
from shards.modules.search.fields.words import stem, tokenize
from shards.modules.search.schema.definition import Definition, Field

IDS = 120
pytestmark = pytest.mark.usefixtures("small_blocks")


@pytest.fixture
def small_blocks(monkeypatch):
    monkeypatch.setattr(sorted_pairs, "BLOCK_MAX", 8)


def create(kind, name, **options):
    return kind(Field(b"f", b"f", name, **options), Definition(b"index"))


def churn(index, rng, make_values):
    """Randomly add and remove documents in `index`, and pause at times for the caller's checks.

    Each pause yields (model, doc_ids). `model` maps each indexed document's ID to its values, which
    come from `make_values()`. `doc_ids` is a random set of IDs to search among.
    """
    model = {}
    for chance in (0.9, 0.9, 0.5, 0.1, 0.8):
        for doc_id in rng.choices(range(IDS), k=IDS):
            if model.pop(doc_id, None) is not None:
                index.remove(doc_id)
            if rng.random() < chance:
                model[doc_id] = [make_values() for _ in range(rng.choice((0, 1, 1, 1, 3)))]
                index.add(doc_id, index.prepare([model[doc_id]]))
        index.check()
        for size in (1, 10, IDS):
            yield model, BitMap(rng.sample(range(IDS + 5), size))
    # Removing all documents must free memory.
    full = index.memory()
    for doc_id in model:
        index.remove(doc_id)
    index.check()
    assert 0 <= index.memory() < full


def having(model, among, test):
    return BitMap(doc_id for doc_id in among if any(map(test, model.get(doc_id, ()))))


@pytest.mark.parametrize("seed", range(3))
def test_numeric_ranges_match_the_model(seed):
    rng, index = random.Random(seed), create(NumericIndex, "NUMERIC")
    numbers = [float("-inf"), -0.0, 0, 1, 1, 1, 1, 2.5, *range(3, 20), float("inf")]
    for model, among in churn(index, rng, lambda: rng.choice(numbers)):
        for _ in range(10):
            low, high = rng.choices(numbers, k=2)
            expected = having(model, among, lambda value, a=low, b=high: a <= value <= b)
            assert index.between(low, high, among) == expected
        assert all(index.sort_value(i) == (model.get(i) or [None])[0] for i in among)


@pytest.mark.parametrize("seed", range(3))
def test_geo_radii_match_the_model(seed):
    rng, index = random.Random(seed), create(GeoIndex, "GEO")

    def place():
        return (rng.choice((-179.9, 0, 179.9)) + rng.uniform(-0.1, 0.1), rng.uniform(59, 60))

    for model, among in churn(index, rng, lambda: "{},{}".format(*place())):
        for metres in (5e3, 4e4, 3e5, 3e7):
            centre = place()

            def near(text, centre=centre, metres=metres):
                return geohash.distance(*centre, *map(float, text.split(","))) <= metres

            assert index.near(centre, metres, among, lambda: None) == having(model, among, near)


@pytest.mark.parametrize("seed", range(3))
def test_tags_match_the_model(seed):
    rng, index = random.Random(seed), create(TagIndex, "TAG", separator=b",", sortable=True)

    documents = index.vocabulary.documents

    def tags(text):
        return [tag.strip().lower() for tag in text.split(",")]

    def value():
        return ",".join(rng.choices(["a", " A ", "ab", "É", "", f"u{rng.randrange(99)}"], k=2))

    for model, among in churn(index, rng, value):
        for tag in ("a", "ab", "é", "u7"):
            expected = having(model, among, lambda text, tag=tag: tag in tags(text))
            assert documents(index.vocabulary.exact(tag.encode()), among) == expected
        prefixed = index.vocabulary.matching([[b"u1"], [b""]], 999, lambda: None)
        expected = having(model, among, lambda text: any(t.startswith("u1") for t in tags(text)))
        assert documents(prefixed, among) == expected


@pytest.mark.parametrize("seed", range(3))
def test_words_match_the_model(seed):
    rng, index = random.Random(seed), create(TextIndex, "TEXT", sortable=True)

    def value():
        words = ["runs", "running", "the", "cat", f"word{rng.randrange(99)}s"]
        return " ".join(rng.choices(words, k=rng.choice((0, 1, 4, 30))))

    for model, among in churn(index, rng, value):
        found = index.vocabulary.documents(index.vocabulary.inflections(b"run"), among)
        assert found == having(model, among, lambda text: "run" in text)
        assert not index.vocabulary.exact(b"the")


@pytest.mark.parametrize(
    ("kind", "name", "value"),
    [
        *((NumericIndex, "NUMERIC", bad) for bad in (b"", b"nan", b"1x", "1", True, {}, [[1]])),
        *((GeoIndex, "GEO", bad) for bad in (b"", b"1", b"181,0", b"0,86", b"a,b", b"inf,0", 1)),
        *((TagIndex, "TAG", bad) for bad in (1, 1.5, {}, [["a"]])),
        *((TextIndex, "TEXT", bad) for bad in (1, True, {}, ["a", 1])),
    ],
)
def test_a_value_of_the_wrong_kind_is_rejected(kind, name, value):
    with pytest.raises(ValueError, match="Invalid"):
        create(kind, name).prepare([value])


def test_punctuation_separates_words_unless_it_is_escaped():
    assert tokenize(b"Foo-bar.baz...a_b\tc\nd") == b"foo bar baz a_b c d".split()
    assert tokenize("One\\-two one-ÉTÉ \\".encode()) == [b"one-two", b"one", "été".encode()]
    assert stem(b"\xff\xfeings", "english") == b"\xff\xfeings"
