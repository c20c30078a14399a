"""Compares FT.HYBRID with text and vector rankings that the test merges itself. No server runs."""

import random
import struct

import pytest

from protocol.errors import CommandError
from tests.support.aggregation import Shards, named

VECTOR = "VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC"
SCHEMA = (
    f"FT.CREATE i SCHEMA t TEXT n NUMERIC n AS g TAG v {VECTOR} L2 v AS i-p {VECTOR} IP".split()
)
PARAMS = "PARAMS", 2, "q", struct.pack("f", 1)


@pytest.fixture(params=[1, 3])
def server(request):
    rng, documents = random.Random(0), {}
    for n in range(40):
        words = rng.choices(["cat", "dog", "fish"], k=rng.randint(1, 6))
        documents[f"doc:{n:02}"] = {"t": " ".join(words), "n": n, "v": struct.pack("f", n + 1)}
    return Shards(request.param, SCHEMA, documents)


def hybrid(server, line):
    return named([server.call("FT.HYBRID", "i", *line.split(), *PARAMS)])[0]


@pytest.mark.parametrize("query", ["cat", "cat|dog", "nothing"])
@pytest.mark.parametrize(
    ("clauses", "window", "near", "share"),
    [
        ("", 20, range(10), lambda side, rank, score: 1 / (60 + rank)),
        (
            "KNN 2 K 30 FILTER @n>4 COMBINE RRF 4 WINDOW 6 CONSTANT 1.5",
            6,
            range(5, 11),
            lambda side, rank, score: 1 / (1.5 + rank),
        ),
        (
            "RANGE 2 RADIUS 17 FILTER 1 @n>1 COMBINE LINEAR 4 ALPHA 2 BETA 5",
            20,
            range(2, 5),
            lambda side, rank, score: (2, 5)[side] * score,
        ),
    ],
)
def test_rankings_are_fused(server, query, clauses, window, near, share):
    best = f"ADDSCORES LOAD 1 __key SORTBY 2 @__score DESC MAX {window}".split()
    rows = named(server.call("FT.AGGREGATE", "i", query, *best)[1:])
    texts = [(row["__key"], float(row["__score"])) for row in rows]
    expected = {}
    for side, ranking in enumerate([texts, [(b"doc:%02d" % n, 1 / (1 + n * n)) for n in near]]):
        for rank, (key, score) in enumerate(ranking, 1):
            expected[key] = expected.get(key, 0) + share(side, rank, score)
    reply = hybrid(server, f"SEARCH {query} VSIM @v $q {clauses}")
    assert list(reply) == ["total_results", "results", "warnings", "execution_time"]
    assert reply["total_results"] == len(expected)
    first = sorted(expected, key=lambda key: (-expected[key], key))[:10]
    found = [(row["__key"], float(row["__score"])) for row in named(reply["results"])]
    assert found == [(key, pytest.approx(expected[key])) for key in first]


def test_steps_follow_the_fusion(server):
    both = """SEARCH @n==39 SCORER DOCSCORE YIELD_SCORE_AS a VSIM @v $q KNN 2 K 2 YIELD_SCORE_AS b
        COMBINE LINEAR 2 YIELD_SCORE_AS c"""
    assert named(hybrid(server, f"{both} LOAD 1 @n FILTER @n>0 SORTBY 1 @c")["results"]) == [
        {"a": b"1", "c": b"0.3", "n": b"39"},
        {"b": b"0.5", "c": b"0.35", "n": b"1"},
    ]
    assert hybrid(server, f"{both} GROUPBY 0 REDUCE SUM 1 @n AS n")["results"] == [[b"n", b"40"]]
    assert hybrid(server, both)["results"][0][::2] == [b"b", b"c", b"__key"]
    assert hybrid(server, f"{both} LOAD *")["results"][0][::2] == [b"b", b"c", b"t", b"n", b"v"]


@pytest.mark.parametrize("query", ["@g:{39}", "@g:{39}|nothing"])
def test_tags_add_nothing_to_the_text_score(server, query):
    reply = hybrid(server, f"SEARCH {query} YIELD_SCORE_AS a VSIM @v $q LOAD 1 @n FILTER @n==39")
    assert reply["results"] == [[b"a", b"0", b"n", b"39"]]


def test_a_larger_inner_product_scores_higher(server):
    reply = hybrid(server, "SEARCH nothing VSIM @i-p $q COMBINE LINEAR 4 ALPHA 0 BETA 1")
    assert reply["results"][0] == [b"__key", b"doc:39", b"__score", b"20.5"]


def test_each_query_gets_a_cursor(server):
    reply = hybrid(server, "SEARCH @n>38 VSIM @v $q LOAD 1 @n WITHCURSOR COUNT 1")
    assert server.call("FT.CURSOR", "READ", "i", reply["SEARCH"]) == [[1, [b"n", b"39"]], 0]
    assert server.call("FT.CURSOR", "READ", "i", reply["VSIM"])[0] == [10, [b"n", b"0"]]


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("cat VSIM @v $q", "SEARCH keyword"),
        ("SEARCH cat", "`PARAMS` in SEARCH"),
        ("SEARCH cat VSIM v $q", "@ prefix"),
        ("SEARCH cat VSIM @t $q", "VECTOR field"),
        ("SEARCH cat VSIM @v $r", "No such parameter"),
        ("SEARCH cat VSIM @v $q KNN 2 K 0", "Invalid K"),
        ("SEARCH cat VSIM @v $q RANGE 0", "RADIUS"),
        ("SEARCH cat VSIM @v $q FILTER cat)|(dog", "Syntax error"),
        ("SEARCH cat VSIM @v $q YIELD_SCORE_AS n", "already exists"),
        ("SEARCH cat VSIM @v $q COMBINE LINEAR 2 ALPHA 1", "BETA"),
        ("SEARCH cat VSIM @v $q COMBINE RRF 2 CONSTANT -1", "Invalid CONSTANT"),
        ("SEARCH cat VSIM @v $q SORTBY 1 @x", "not loaded"),
        ("SEARCH cat VSIM @v $q LIMIT 5 0", "must be 0"),
    ],
)
def test_bad_commands_get_clear_errors(server, line, message):
    with pytest.raises(CommandError, match=message):
        hybrid(server, line)


def test_a_mutated_command_has_a_result_or_a_clear_error(server):
    line = """SEARCH cat YIELD_SCORE_AS a VSIM @v $q KNN 2 K 3 FILTER 3 dog POLICY ADHOC
        COMBINE RRF 2 WINDOW 5 LOAD 2 @n @__score SORTBY 1 @a LIMIT 0 3"""
    rng, outcomes = random.Random(0), []
    for _ in range(200):
        words = line.split()
        at = rng.randrange(len(words))
        others = [*words, "-1", "9" * 18, "inf", "*", "@", "NOSORT", "__key", "__score"]
        words[at : at + rng.randrange(3)] = rng.choices(others, k=rng.randrange(2))
        try:
            outcomes.append(hybrid(server, " ".join(words)))
        except CommandError as error:
            outcomes.append(error.message)
    assert sum(isinstance(one, dict) for one in outcomes) > 20
    assert not [one for one in outcomes if b"internal" in one]
