"""The queries that client libraries send. Expected matches are those of RediSearch 2.10."""

import json
from random import Random

import pytest

from shards.modules.search.fields.words import WORD, fold, unescape
from shards.modules.search.index import follower
from shards.modules.search.index.settings import SEARCH
from shards.modules.search.query import limits, results
from shards.modules.search.query.tokens import WordFinder
from tests.support.search import SearchShard


@pytest.fixture
def shard():
    shard = SearchShard()
    shard.ask("FT.CREATE i SCHEMA g TAG n NUMERIC t TEXT")
    for key, g, n, t in ("a", "x", 1, "red"), ("b", "x", 2, "fox"), ("c", "y", 1, "red fox"):
        shard.ask("HSET", key, "g", g, "n", n, "t", t)
    return shard


@pytest.fixture
def configure():
    before = {}

    def change(name, value):
        before.setdefault(name, getattr(SEARCH, name.removeprefix("search-").replace("-", "_")))
        SEARCH.update({name: value})

    yield change
    SEARCH.update(before)


@pytest.mark.long
@pytest.mark.parametrize("form", ["(%s @n:[1 1])", "(@n:[7 7] | %s)", "(%s red)", "(%s)"])
@pytest.mark.parametrize("dialect", [1, 2])
def test_filters_nest_as_deep_as_in_redis(shard, form, dialect):
    query = "@g:{y}"
    for _ in range(limits.QUERY_DEPTH_MAX - 1):
        query = form % query
    options = "DIALECT", dialect, "TIMEOUT", 0
    assert shard.ask("FT.SEARCH i", query, "HIGHLIGHT", "WITHSCORES", *options)[:2] == [b"1", b"c"]
    assert shard.ask("FT.AGGREGATE i", query, *options)[0] == b"1"
    assert b"TAG:@g" in shard.ask("FT.EXPLAIN i", query, *options)
    assert shard.shard.call("FT.PROFILE", "i", "SEARCH", "QUERY", query, *options).startswith(b"*2")
    assert b"nesting" in shard.ask("FT.SEARCH i", f"({query})", *options)
    assert b"nesting" in shard.ask("FT.SEARCH i", "-" * 1000 + "red", *options)


@pytest.mark.parametrize(
    ("query", "keys"),
    [
        ("-@g:{x} @n:[1 1]", "bc"),
        ("-(@g:{x}) (@n:[1 1])", "bc"),
        ("(-@g:{x}) @n:[1 1]", "c"),
        ("-@g:{x} -@n:[2 2]", "c"),
        ("@n:[1 1] -@g:{x} @t:fox", "ac"),
        ("-red fo*", "ab"),
        ('-red "fox"', "b"),
        ("-red | fox", ""),
        ("-red ~fox", "b"),
        ("@g:{x} ~red @n:[2 2]", "ab"),
        ("@g:{x} ~red -fox", "ab"),
    ],
)
def test_an_operator_of_dialect_1_covers_the_next_clauses(shard, query, keys):
    assert shard.found("i", query) == set(keys)


@pytest.mark.parametrize(
    "steps",
    ["LIMIT 0 2147483647", "SORTBY 1 @n MAX 2147483647", "LOAD 1 g SORTBY 1 @n LIMIT 0 2147483648"],
)
def test_an_aggregation_can_ask_for_all_rows(shard, steps):
    assert len(shard.ask(f"FT.AGGREGATE i * {steps}")) == 4


def test_a_raised_limit_takes_effect(shard, configure):
    assert b"exceeds maximum" in shard.ask("FT.SEARCH i * LIMIT 0 2000000")
    assert shard.ask("FT.SEARCH i * NOCONTENT LIMIT 1 1000000") == [b"3", b"b", b"c"]
    configure("search-max-search-results", 1 << 31)
    for order in "", "SORTBY n", "SORTBY t":
        assert len(shard.ask(f"FT.SEARCH i * NOCONTENT {order} LIMIT 0 2147483648")) == 4
    configure("search-max-search-results", 2)
    assert shard.ask("FT.SEARCH i * NOCONTENT LIMIT 1 2") == [b"3", b"b"]


def test_a_prefix_may_match_any_number_of_tags(shard):
    shard.ask("HSET many g", ",".join(f"t{number}" for number in range(100_001)))
    assert shard.found("i", "@g:{t*}") == {"many"}


def test_an_infix_finds_rare_and_common_tags(shard):
    rng = Random(0)
    tags = {f"k{n}": "".join(rng.choices("abcdé-", k=rng.randint(1, 9))) for n in range(400)}
    for key, tag in tags.items():
        shard.ask("HSET", key, "g", tag)
    for _ in range(100):
        part = "".join(rng.choices("abcdé-", k=rng.randint(1, 4)))
        assert shard.found("i", f"@g:{{*{part}*}}") == {key for key in tags if part in tags[key]}
        assert shard.found("i", f"@g:{{*{part}}}") == {k for k in tags if tags[k].endswith(part)}


def test_the_word_finder_agrees_with_the_tokenizer():
    rng, words = Random(0), {b"a", b"ab", "é".encode(), b"a-b", b"_"}
    for _ in range(2000):
        text = "".join(rng.choices("aAbÉ_ -\\\n", k=rng.randrange(12))).encode()
        tokens = list(WORD.finditer(text))
        bounds, hits = WordFinder(words).scan(text, lambda: None)
        assert list(bounds) == [at for token in tokens for at in token.span()]
        assert hits == [at for at, one in enumerate(tokens) if fold(unescape(one[0])) in words]


@pytest.mark.parametrize("order", ["", "SORTBY t", "HIGHLIGHT"])
def test_a_deep_page_loads_only_its_documents(shard, monkeypatch, order):
    for number in range(200):
        shard.ask("HSET", f"k{number}", "t", "deep " * 200)
    whole = shard.ask(f"FT.SEARCH i deep {order} LIMIT 0 200")
    monkeypatch.setattr(results, "RESULT_BYTES_MAX", 10_000)
    assert shard.ask(f"FT.SEARCH i deep {order} LIMIT 150 2") == [b"200", *whole[301:305]]


def test_a_cursor_sees_changes_without_testing_every_document(shard):
    for key in "defgh":
        shard.ask("HSET", key, "t", "red" if key in "deh" else "fox")
    _, cursor = shard.ask("FT.AGGREGATE i red LOAD 1 @__key WITHCURSOR COUNT 1")

    def read():
        return [row[1] for row in shard.ask("FT.CURSOR READ i", cursor)[0][1:]]

    assert read() == [b"c"]
    (known,) = shard.catalog.find(b"i").match_cache.queries.values()
    for line in "HSET d t fox", "DEL e", "HSET ee t blue", "HSET f t red":
        shard.ask(line)
    shard.settle()
    assert len(known.tested) == 5
    assert read() == [b"f"]
    shard.ask("FT.SYNUPDATE i 1 red fox")
    assert read() == [b"g"]


def test_expire_does_not_read_a_document_again(monkeypatch):
    shard = SearchShard()
    shard.ask("FT.CREATE i ON JSON SCHEMA $.n AS n NUMERIC")
    shard.ask("JSON.SET k $", json.dumps({"n": 1}))
    shard.settle()
    deadlines = shard.catalog.find(b"i").deadlines
    with monkeypatch.context() as patch:
        patch.setattr(follower, "read_indexed", None)
        shard.ask("PEXPIREAT k 99999999999999")
        shard.settle()
        assert deadlines.earliest == shard.catalog.next_work_ms == 99999999999999
        shard.ask("PERSIST k")
        shard.settle()
        assert deadlines.earliest == follower.NEVER
    for lines in ("EXPIRE k 999", "JSON.SET k $.n 2"), ("JSON.SET k $.n 3", "EXPIRE k 998"):
        for line in lines:
            shard.ask(line)
        n = max(lines)[-1]
        assert shard.found("i", f"@n:[{n} {n}]") == {"k"}
