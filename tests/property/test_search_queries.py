"""Compares FT.SEARCH with a brute-force model, on one shard and on several, without a server."""

import random
import struct
import zlib

import pytest

from protocol.errors import CommandError
from shards.modules.search.index.access import View
from shards.modules.search.index.index import Index
from shards.modules.search.query import contenders, evaluate, limits, measures, tokens
from shards.modules.search.query.merge import merge
from shards.modules.search.query.options import QueryOptions
from shards.modules.search.query.run import Matches
from shards.modules.search.query.scoring import SCORERS, Scorer
from shards.modules.search.query.search import Search, survey
from shards.modules.search.schema.parser import parse_create
from tests.support.resp_client import parse
from tests.support.search_model import SCHEMA, bm25_scores, random_document, random_query
from tests.support.shard import Shard


def words(*args):
    return [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]


class Shards:
    """Imitates `count` shards by spreading the hashes of one keyspace over that many indexes."""

    def __init__(self, count, documents):
        self.shard = Shard()
        definition = parse_create(words("FT.CREATE", "index", *SCHEMA.split()))
        indexes = [Index(definition) for _ in range(count)]
        self.parts = [View(self.shard.context, index, index.live) for index in indexes]
        for key, document in documents.items():
            self.shard.call("HSET", key, *words(*sum(document.items(), ())))
            values = {name.encode(): words(value) for name, value in document.items()}
            indexes[zlib.crc32(key) % count].put(key, values)

    def search(self, *args, surveyed=False):
        command = words("FT.SEARCH", "index", *args)
        known = [survey(part, command) for part in self.parts] if surveyed else None
        raw = merge([Search(part, command, 2).part(known) for part in self.parts])
        total, *rest = (node.value for node in parse(raw).value)
        return int(total), rest


def corpus(rng, size=150):
    return {
        b"doc:%d" % number: random_document(rng) | {"v": struct.pack("f", rng.randrange(30))}
        for number in rng.sample(range(1000), size)
    }


@pytest.fixture(params=range(2))
def rng(request, monkeypatch):
    if request.param:
        monkeypatch.setattr(measures, "CHUNK_HITS_MAX", 60)
        monkeypatch.setattr(contenders, "BATCH_GROUPS_MAX", 8)
    return random.Random(request.param)


def test_matches_and_scores_are_those_of_the_model(rng):
    documents = corpus(rng)
    shards = Shards(3, documents)
    for _ in range(80):
        query = random_query(rng)
        expected = bm25_scores(query, documents)
        total, rows = shards.search(
            query.text, "NOCONTENT", "WITHSCORES", "LIMIT", 0, 999, "DIALECT", 2
        )
        scores = dict(zip(rows[::2], map(float, rows[1::2]), strict=True))
        assert scores == pytest.approx(expected), query.text
        assert total == len(expected)
        assert list(scores) == sorted(scores, key=lambda key, scores=scores: (-scores[key], key))


def test_a_page_is_a_slice_of_the_whole_ranking_on_any_number_of_shards(rng):
    documents = corpus(rng)
    for key in list(documents)[:: rng.choice((7, 999))][1:]:
        documents[key]["__score"] = rng.choice((0, 0.5))
    one, several = Shards(1, documents), Shards(3, documents)
    for scorer in SCORERS * 10:
        args = (random_query(rng).text, "NOCONTENT", "WITHSCORES", "SCORER", scorer, "DIALECT", 2)
        total, rows = one.search(*args, "LIMIT", 0, 999)
        start, count = rng.randrange(3), rng.randrange(5)
        page = total, rows[2 * start : 2 * (start + count)]
        assert several.search(*args, "LIMIT", start, count) == page, args
        assert several.search(*args, "LIMIT", start, count, surveyed=True) == page, args


@pytest.mark.parametrize("neighbours", [None, 12])
def test_sorting_puts_missing_values_last_and_breaks_ties_by_key(rng, neighbours):
    documents = corpus(rng)
    shards = Shards(3, documents)
    for _ in range(40):
        query, name = random_query(rng, 1), rng.choice(("price", "title", "tags"))
        text, descending = query.text, rng.random() < 0.5
        keys = sorted(key for key, document in documents.items() if query.matches(document))
        if neighbours:
            text = f"({text})=>[KNN {neighbours} @v $v AS distance]"
            keys.sort(key=lambda key: struct.unpack("f", documents[key]["v"]))
            keys = sorted(keys[:neighbours])
            name = rng.choice((name, "distance"))
        values = {
            key: struct.unpack("f", documents[key]["v"])
            if name == "distance"
            else documents[key].get(name)
            for key in keys
        }
        expected = sorted(filter(values.get, keys), key=values.get, reverse=descending)
        expected += [key for key in keys if values[key] is None]
        start, count = rng.randrange(4), rng.choice((1, 5, 40))
        for surveyed in False, True:
            assert shards.search(
                *(text, "NOCONTENT", "SORTBY", name, "DESC" if descending else "ASC"),
                *("LIMIT", start, count, "PARAMS", 2, "v", bytes(4), "DIALECT", 2),
                surveyed=surveyed,
            ) == (len(keys), expected[start : start + count]), text


PIECES = [
    *words(
        *"()[]{}|-~*%@$:;'\"\\ ,=<>!?", "=>", "w'", "@title:", "@tags:{", "@price:[", "$v", "$n"
    ),
    *words("=>[KNN 2 @v $v", "@v:[VECTOR_RANGE 9 $v]", "=>{$weight:", "ismissing(", " AS d", "inf"),
    *words("1e999", "-1", "0", "the", "run", "km", "é", b"\xff", b"\0", "\r\n"),
]
OPTIONS = b"""
    NOCONTENT VERBATIM NOSTOPWORDS WITHSCORES WITHSORTKEYS FILTER GEOFILTER INKEYS INFIELDS RETURN
    AS SORTBY DESC LIMIT LANGUAGE SCORER TFIDF SLOP INORDER HIGHLIGHT SUMMARIZE FIELDS FRAGS LEN
    TAGS body price v 0 0 1 1 2 -1 (1 99999999999999999
""".split()


def test_damaged_queries_get_a_result_or_a_one_line_error(rng):
    shards, results, messages = Shards(2, corpus(rng, 20)), 0, set()
    for _ in range(1500):
        text = bytearray(random_query(rng, 1).text.encode() if rng.random() < 0.8 else b"")
        for _ in range(rng.randrange(4)):
            at = rng.choice((len(text), rng.randint(0, len(text))))
            text[at : at + rng.randrange(3)] = rng.choice(PIECES)
        options = rng.choices(OPTIONS, k=rng.choice((0, 0, 1, 2, 4)))
        params = ("PARAMS", 4, "v", bytes(4), "n", rng.choice(PIECES))
        try:
            shards.search(bytes(text), *params, "DIALECT", rng.randint(1, 2), *options)
            results += 1
        except CommandError as error:
            messages.add(error.message.decode("ascii"))
    assert min(results, len(messages)) > 100
    assert all(map(str.isprintable, messages))


@pytest.mark.parametrize("readable", [0, 75])
def test_forbidden_documents_do_not_affect_scores(rng, readable):
    documents = corpus(rng)
    permitted = dict(list(documents.items())[:readable])
    alone, restricted = Shards(1, permitted), Shards(3, documents)
    for part in restricted.parts:
        part.visible = part.index.subset(permitted.__contains__)
    for scorer in SCORERS * 3:
        args = (random_query(rng).text, "NOCONTENT", "WITHSCORES", "SCORER", scorer, "DIALECT", 2)
        assert restricted.search(*args) == alone.search(*args), args
        assert restricted.search(*args, surveyed=True) == alone.search(*args), args


def test_exact_forms_and_boosted_tags_rank_first():
    documents = {
        b"a": {"body": "marketing lamp"},
        b"b": {"body": "markets lamp red", "tags": "new"},
        b"c": {"body": "old blue desk lamp", "tags": "sale"},
    }
    for count in 1, 3:
        for query, first in [
            ("markets", b"b"),
            ("lamp", b"a"),
            ("lamp ~@tags:{new} ~@tags:{sale}", b"b"),
            ("lamp ~@tags:{new} ~(@tags:{sale})=>{$weight:10}", b"c"),
        ]:
            options = "NOCONTENT", "LIMIT", 0, 1, "DIALECT", 2
            assert Shards(count, documents).search(query, *options)[1] == [first], query


def test_a_shard_computes_the_same_scores_as_the_merge(rng):
    parts = Shards(2, corpus(rng, 40)).parts
    for name in SCORERS * 4:
        query, options = random_query(rng).text.encode(), QueryOptions(dialect=2, scorer=name)
        found, other = (Matches(part, query, options) for part in parts)
        statistics = [found.statistics(), other.statistics()]
        expected = map(Scorer(name, statistics), found.features(found.ids).values())
        assert list(found.scores(found.ids, statistics)) == list(expected), query


def test_frequencies_are_exact_in_long_postings_and_long_documents():
    counts = {b"%d" % at: at % 3 for at in range(1700)} | {b"a": 254, b"b": 255, b"c": 70_000}
    shards = Shards(1, {key: {"body": "runs " * n + "cat"} for key, n in counts.items()})
    options = "VERBATIM", "NOCONTENT", "WITHSCORES", "SCORER", "DISMAX", "LIMIT", 0, 9999
    for keys in list(counts), list(counts)[::37], [b"1", b"c"]:
        _, rows = shards.search("runs", *options, "INKEYS", len(keys), *keys)
        scores = dict(zip(rows[::2], map(float, rows[1::2]), strict=True))
        assert scores == {key: counts[key] for key in keys if counts[key]}


def test_a_repeated_query_uses_its_own_parameters_and_dialect():
    near, far = bytes(4), struct.pack("f", 9)
    shards = Shards(2, {b"a": {"body": "red", "v": near}, b"PARAMS": {"body": "p", "v": far}})

    def keys(query, *options):
        return shards.search(query, "NOCONTENT", "DIALECT", 2, *options)[1]

    for _ in range(2):
        assert keys('"$p"') == [b"PARAMS"]
        for query, one, other in (
            ("$p", "red", "p"),
            ('"$p"', "red", "p"),
            ("*=>[KNN 1 @v $p]", near, far),
            ("@v:[VECTOR_RANGE 1 $p]", near, far),
        ):
            assert keys(query, "PARAMS", 2, "p", one) == [b"a"]
            assert keys(query, "PARAMS", 2, "p", other) == [b"PARAMS"]
        for query in "$p", "*=>[KNN 1 @v $p]":
            with pytest.raises(CommandError, match="No such parameter"):
                keys(query, "PARAMS", 2, "other", near)
        assert keys("-red p") == [b"PARAMS"]
        assert keys("-red p", "DIALECT", 1) == [b"PARAMS", b"a"]
        assert keys("red", "INKEYS", 4, "PARAMS", 2, "p", "a") == [b"a"]
        assert keys("red", "INKEYS", 4, "PARAMS", 2, "p", "b") == []


def test_filters_beyond_the_limit_match_without_a_score(monkeypatch):
    monkeypatch.setattr(evaluate, "SCORED_FILTERS_MAX", 1)
    shards = Shards(2, {b"a": {"tags": "x"}, b"b": {"tags": "y"}})
    _, rows = shards.search("@tags:{y} | @tags:{x}", "NOCONTENT", "WITHSCORES")
    assert rows[::2] == [b"b", b"a"]
    assert float(rows[1]) > float(rows[3]) == 0


@pytest.mark.parametrize(
    ("query", "length", "expected"),
    [
        ("w00", 1, b"w00 ... "),
        ("w59", 2, b"w58 w59... "),
        ("w30", 4, b"w28 w29 w30 w31 w32 w33... "),
        ("w30 w33", 2, b"w30 w31 w32 w33... "),
        ("w30 w33", 3, b"w30 w31 w32 w33 ... "),
        ("w30 w33", 4, b"w29 w30 w31 w32 w33 w34... "),
        ("w10 w30", 2, b"w09 w10 w11... w29 w30 w31... "),
    ],
)
def test_a_summary_has_the_bounds_recorded_from_redisearch(query, length, expected):
    shards = Shards(1, {b"a": {"body": " ".join(f"w{n:02}" for n in range(60))}})
    _, (_, (_, body)) = shards.search(query, "SUMMARIZE", "LEN", length)
    assert body.value == expected


@pytest.mark.parametrize("option", ["SUMMARIZE", "HIGHLIGHT"])
def test_a_timeout_interrupts_a_long_field(option, monkeypatch):
    shards, seen = Shards(1, {b"a": {"body": "red " * 5000}}), []
    monkeypatch.setattr(tokens, "fold", lambda word: seen.append(word) or word)
    monkeypatch.setattr(limits, "monotonic", lambda: len(seen))
    with pytest.raises(CommandError, match="Timeout"):
        shards.search("red", option, "TIMEOUT", 100)
    assert len(seen) == limits.ITEMS_PER_CHECK
