"""Compares FT.AGGREGATE with a Python model, on one shard and on several, without a server."""

import math
import os
import random
import statistics
import struct
import zlib
from collections import Counter, defaultdict

import pytest

from protocol.errors import CommandError
from shards.modules.search.aggregate import rounds, source, steps
from shards.modules.search.expressions.functions import FUNCTIONS
from shards.modules.search.expressions.parser import Expression
from shards.modules.search.expressions.values import text
from shards.modules.search.index.settings import SEARCH
from shards.modules.search.query import limits
from tests.support.aggregation import Shards, encode, named

pytestmark = pytest.mark.long

SCHEMA = b"""FT.CREATE index SCHEMA colour TAG name TAG SORTABLE n NUMERIC x NUMERIC body TEXT
    v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2""".split()
ROUNDS = 20 if os.environ.get("SHARDIS_EXAMPLES") == "soak" else 1


class Server(Shards):
    def __init__(self, count, documents):
        super().__init__(count, SCHEMA, documents)

    def __call__(self, query, pipeline, *more):
        """Run FT.AGGREGATE and return (total, rows).

        In `pipeline`, `~` stands for a space inside an argument.
        """
        words = [word.replace("~", " ") for word in pipeline.split()]
        total, *rows = self.call("FT.AGGREGATE", "index", query, *words, *more)
        return total, named(rows)


def corpus(rng, size=200):
    documents = {}
    for number in rng.sample(range(1000), size):
        document = {
            "colour": rng.choice(["red", "green", "red,blue"]),
            "name": rng.choice(["Ada", "ada", "Bob", "cy"]),
            "x": rng.choice([1e17, -1e17, 0.1, rng.random()]),
            "body": " ".join(rng.choices(["cat", "dog", "fish"], k=rng.randrange(1, 5))),
        }
        document = {name: value for name, value in document.items() if rng.random() < 0.9}
        vector = struct.pack("f", rng.randrange(30))
        documents[f"doc:{number}"] = document | {"n": rng.randrange(20), "v": vector}
    return documents


@pytest.fixture(params=range(2 * ROUNDS))
def rng(request, monkeypatch):
    if request.param % 2:
        monkeypatch.setattr(source, "CHUNK_ROWS", 7)
        monkeypatch.setattr(rounds, "DEEP_PAGE_ROWS", 3)
        monkeypatch.setattr(steps, "COMBINATIONS_PER_BATCH", 2)
    return random.Random(request.param)


@pytest.mark.parametrize("count", [1, 3])
def test_reducers_match_plain_python(rng, count):
    documents = corpus(rng)
    groups = defaultdict(list)
    for key, document in sorted(documents.items()):
        groups[document.get("colour")].append(document | {"key": key})
    expected = []
    for colour in sorted(groups, key=lambda colour: (colour is None, colour)):
        group = groups[colour]
        ns, xs = sorted(d["n"] for d in group), [d["x"] for d in group if "x" in d]
        numbers = {
            "count": len(group),
            "sum": math.fsum(xs),
            "avg": math.fsum(xs) / len(xs),  # SUM / COUNT, as in RediSearch
            "min": min(xs),
            "max": max(xs),
            "stddev": statistics.stdev(ns),
            "median": statistics.median_low(ns),
            "names": len({d["name"].lower() for d in group if "name" in d}),
        }
        expected.append(
            {name: text(float(value)) for name, value in numbers.items()}
            | {
                "colour": colour and colour.encode(),
                "list": [encode(n) for n in sorted(set(ns))],
                "first": group[0]["key"].encode(),
                "top": max(group, key=lambda d: d["n"])["key"].encode(),
            }
        )
    total, rows = Server(count, documents)(
        "*",
        """GROUPBY 1 @colour REDUCE COUNT 0 AS count REDUCE SUM 1 @x AS sum REDUCE AVG 1 @x AS avg
        REDUCE MIN 1 x AS min REDUCE MAX 1 @x AS max REDUCE STDDEV 1 @n AS stddev
        REDUCE QUANTILE 2 @n 0.5 AS median REDUCE COUNT_DISTINCT 1 @name AS names
        REDUCE TOLIST 1 @n AS list REDUCE FIRST_VALUE 1 @__key AS first
        REDUCE FIRST_VALUE 4 @__key BY @n DESC AS top REDUCE RANDOM_SAMPLE 2 @__key 3 AS sample""",
    )
    for row in rows:
        keys = {d["key"].encode() for d in groups[row["colour"] and row["colour"].decode()]}
        assert len(set(row.pop("sample")) & keys) == 3
    assert (total, rows) == (4, expected)


@pytest.mark.parametrize("count", [1, 3])
def test_sorting_and_paging_match_plain_python(rng, count):
    documents = corpus(rng)
    server = Server(count, documents)
    keys = [key for key in sorted(documents) if documents[key]["n"] % 3]
    keys.sort(key=lambda key: documents[key]["n"])
    keys.sort(key=lambda key: documents[key].get("colour", ""), reverse=True)
    for paging, page in [
        ("", keys[:10]),
        ("MAX 25", keys[:25]),
        ("LIMIT 5 20", keys[5:25]),
        ("MAX 8 LIMIT 5 20", keys[5:25]),
        ("APPLY 1 AS one LIMIT 100 900", keys[100:]),
        ("LIMIT 0 0", []),
    ]:
        total, rows = server("*", f"LOAD 1 @__key FILTER @n%3 SORTBY 3 @colour DESC @n {paging}")
        assert (total, [row["__key"].decode() for row in rows]) == (len(keys), page)


def test_results_do_not_depend_on_the_shard_count(rng):
    documents = corpus(rng, 80)
    one, several = Server(1, documents), Server(4, documents)
    queries = ["*", "cat|dog", "dog=>[KNN 9 @v $q AS d]", "@v:[VECTOR_RANGE 50 $q]", "@n:[99 99]"]
    pool = [
        "APPLY @n*2 AS n",
        "FILTER @n>4",
        "FILTER exists(@x)",
        "SORTBY 2 @n DESC MAX 30",
        "SORTBY 2 @x @n",
        "LIMIT 3 40",
        "GROUPBY 1 @n REDUCE SUM 1 @x AS x",
        "GROUPBY 1 @x REDUCE FIRST_VALUE 1 @n AS n",
        "GROUPBY 0 REDUCE COUNT 0 AS n REDUCE TOLIST 1 @x AS x",
    ]
    for _ in range(80):
        start = rng.choice(["", "LOAD *", "LOAD 4 @body AS b other", "ADDSCORES"])
        pipeline = " ".join([start, *rng.choices(pool, k=rng.randrange(4))])
        args = rng.choice(queries), pipeline, "DIALECT", 2, "PARAMS", 2, "q", struct.pack("f", 7)
        try:
            expected = one(*args)
        except CommandError:  # arithmetic on a null
            with pytest.raises(CommandError, match="Could not convert"):
                several(*args)
        else:
            assert several(*args) == expected, args


SMALL = {
    "a": {"colour": "red,blue", "name": "Ada", "n": "1.50", "v": struct.pack("f", 3), "z": "z"},
    "b": {"colour": "red", "n": 2, "v": struct.pack("f", 1), "body": "cat cat"},
    "c": {"n": 3, "v": struct.pack("f", 2), "body": "cat dog"},
}


def test_properties_are_loaded_and_named_as_in_redisearch():
    server = Server(2, SMALL)
    assert server("*", "") == (3, [{}, {}, {}])
    assert server("@n:[0 1.5]", "LOAD 5 n @z AS y name")[1] == [
        {"n": b"1.5", "y": b"z", "name": b"Ada"}
    ]
    assert server("@n:[0 1.5]", "SORTBY 1 @name")[1] == [{"name": b"ada"}]
    assert server("@n:[0 1.5]", "LOAD * APPLY upper(@z)")[1][0]["upper(@z)"] == b"Z"
    assert server("@colour:{red}", "APPLY split(@colour) AS c GROUPBY 1 @c REDUCE SUM 1 @n")[1] == [
        {"c": b"blue", "__generated_aliassumn": b"1.5"},
        {"c": b"red", "__generated_aliassumn": b"3.5"},
    ]
    nearest = "*=>[KNN 2 @v $q AS d]", "LOAD 1 __key DIALECT 2 PARAMS 2 q", bytes(4)
    assert server(*nearest) == (2, [{"d": b"1", "__key": b"b"}, {"d": b"4", "__key": b"c"}])
    _, (best, other) = server("cat", "ADDSCORES LOAD 1 __key SORTBY 2 @__score DESC")
    assert best["__key"] == b"b"
    assert float(best["__score"]) > float(other["__score"]) > 0


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("1 + 2 * 3 - 4 / 8", "6.5"),
        ("10 - 3 - 2", "5"),
        ("2 ^ 3 ^ 2 + -2 ^ 2", "516"),
        ("-7 % 3", "-1"),
        ("1 / 3", "0.333333333333"),
        ("-1 / 0", "-inf"),
        ("0 / 0", "nan"),
        ("1e-1 * @n + $p", "7.4"),
        ("@n == '4' && @s != 4 && @s == 'Héllo' && !(@n < 4) && NULL < 0", "1"),
        ("exists(@gone) && @gone > 1 || 0", "0"),
        ("case(@n >= 4, 'it\\'s', @gone)", "it's"),
        ("upper(@s)", "HÉLLO"),
        ("format('%s: %s%%', lower('A'), @n)", "a: 4%"),
        ("substr('abcdef', 1, 2)", "bc"),
        ("substr('abcdef', -3, -1)", "def"),
        ("substr('abcdef', 1, -2)", "bcd"),
        ("exists('') + exists(@n - 4)", "2"),
        ("timefmt(-0.5, '%Y')", "1970"),
        ("timefmt(0, '')", "(null)"),
        ("parsetime('1970-01-02T10:00', '%F')", "86400"),
        ("parsetime('Jan 2 1970', '%h %e %Y') + parsetime('7', '%s')", "86407"),
        ("parsetime('1970-01', '%F')", "(null)"),
        ("contains('abab', 'ab') + startswith('ab', 'a') + strlen('abc')", "6"),
        ("split('a; b,,c', ',;')", "a,b,c"),
        ("floor(-1.5) + ceil(1.2) + abs(-3) + sqrt(16) + log2(8) + log(exp(1))", "11"),
        ("log(0)", "-inf"),
        ("timefmt(1700000000)", "2023-11-14T22:13:20Z"),
        ("parsetime('2023-11-14T22:13:20Z', '%FT%TZ')", "1700000000"),
        ("timefmt(month(1700000000), '%F %R')", "2023-11-01 00:00"),
        ("hour(1700000000) - day(1700000000) + minute(61)", "79260"),
        ("format('%s %s %s', dayofweek(0), monthofyear(0), dayofmonth(0))", "4 0 1"),
        ("floor(geodistance('13.361389,38.115556', 15.087269, 37.502669))", "166274"),
        ("+".join(["1"] * 5000), "5000"),
    ],
    ids=lambda value: value[:30],
)
def test_expressions(source, expected):
    expression = Expression(source.encode(), {b"p": b"7"})
    assert text(expression.evaluate({b"n": 4.0, b"s": "Héllo".encode()})) == expected.encode()


def test_any_expression_has_a_value_or_a_clear_error(rng):
    atoms = ["0", "-1", "2.5", "1e308", "1e18", "inf", "(0/0)", "NULL", "@a", "split('a,b')"]
    atoms += ["''", "'%s%'", "'%Y%Y'", "'1,2'", "'\xff\0'"]

    def expression(depth):
        if not depth or rng.random() < 0.3:
            return rng.choice(atoms)
        if rng.random() < 0.4:
            operator = rng.choice(["+", "-", "*", "/", "%", "^", "<", "==", "&&", "||"])
            return f"({expression(depth - 1)}{operator}{expression(depth - 1)})"
        name, (_, least, most) = rng.choice(list(FUNCTIONS.items()))
        count = rng.randint(least, min(most, 4))
        return f"{name.decode()}({','.join(expression(depth - 1) for _ in range(count))})"

    values = 0
    for _ in range(4000):
        source = bytearray(expression(2).encode("latin-1"))
        if rng.random() < 0.3:
            source[rng.randrange(len(source))] = rng.choice(b"()'\"\\@$!,.e\r\n\0")
        try:
            result = text(Expression(bytes(source), {}).evaluate({b"a": b"x"}))
            values += 1
        except CommandError as error:
            result = error.message.isascii() and error.message.decode().isprintable()
        assert result is not False
    assert values > 1000


@pytest.mark.parametrize(
    ("pipeline", "message"),
    [
        ("WITHSCHEMA", "WITHSCHEMA is not supported"),
        ("NOSUCH", "NOSUCH"),
        ("GROUPBY 0 REDUCE COLLECT 0", "'COLLECT' is not supported"),
        ("APPLY matched_terms() AS m", "'matched_terms' is not supported"),
        ("GROUPBY 1 colour", "must start with @"),
        ("GROUPBY 0 REDUCE SUM 0", "SUM"),
        ("GROUPBY 0 REDUCE QUANTILE 2 @n 2", "QUANTILE"),
        ("GROUPBY 0 REDUCE COUNT 0 REDUCE COUNT 0", "more than once"),
        ("GROUPBY 1 @n LOAD 1 x", "cannot follow GROUPBY"),
        ("GROUPBY 1 @n SORTBY 1 @x", "`x` not loaded nor in pipeline"),
        ("SORTBY 1 @z", "`z` not loaded nor in schema"),
        ("SORTBY 3 @n", "SORTBY"),
        ("LIMIT 0 2147483649", "LIMIT exceeds"),
        ("FILTER @colour=='red'", "EXISTS if applicable for colour"),
        ("APPLY 1+ AS a", "Syntax error"),
        ("APPLY 'a'*2 AS a", "Could not convert"),
        ("APPLY " + "(" * 100 + "1" + ")" * 100, "nesting"),
        ("APPLY " + "!" * 100 + "1", "nesting"),
        ("APPLY " + "1+" * 9000 + "1", "tokens"),
        ("APPLY 'ab' AS a " + "APPLY format('%s%s',@a,@a) AS a " * 40, "formatted string"),
        ("FILTER 1 " * 200, "steps"),
    ],
    ids=lambda value: value[:30],
)
def test_bad_pipelines_get_clear_errors(pipeline, message):
    with pytest.raises(CommandError, match=message):
        Server(2, SMALL)("*", pipeline)


@pytest.mark.parametrize("pipeline", ["LOAD *", "GROUPBY 1 @__key", "SORTBY 1 @n MAX 40"])
@pytest.mark.parametrize(("limit", "value"), [("RESULTS_MAX", 50), ("RESULT_BYTES_MAX", 500)])
def test_results_are_limited(pipeline, limit, value, monkeypatch):
    server = Server(3, corpus(random.Random(0)))
    monkeypatch.setattr(limits, limit, value)
    monkeypatch.setattr(SEARCH, "max_aggregate_results", 50)
    with pytest.raises(CommandError, match=f"limit of {value}"):
        server("*", pipeline)


def test_a_pipeline_stops_at_its_timeout():
    pipeline = f"APPLY split('{'1,' * 1000}') AS a GROUPBY 4 @a @a @a @a TIMEOUT 20"
    for query in "*", "*=>[KNN 2 @v $q]":  # in the shards, and in the merge
        with pytest.raises(CommandError, match="Timeout"):
            Server(2, SMALL)(query, pipeline, "DIALECT", 2, "PARAMS", 2, "q", bytes(4))


def test_a_single_large_row_is_limited_too(monkeypatch):
    server = Server(1, {"a": {"large": "é" * 500_000}})
    slow = "+".join(["strlen(upper(@large))"] * 2000)
    with pytest.raises(CommandError, match="Timeout"):
        server("*", f"LOAD 1 large FILTER {slow}+@large TIMEOUT 100")
    monkeypatch.setattr(limits, "RESULT_BYTES_MAX", 2_500_000)
    for copies in "LOAD 6 large AS a large AS b", "APPLY upper(@large) AS a APPLY @a AS b":
        with pytest.raises(CommandError, match="bytes of rows"):
            server("*", f"LOAD 1 large {copies} FILTER @large&&@a&&@b&&0")


def test_large_values_are_filtered_a_few_at_a_time(monkeypatch):
    server = Server(2, {f"doc:{n}": {"z": str(n % 10) * 1000} for n in range(100)})
    monkeypatch.setattr(limits, "RESULT_BYTES_MAX", 10_000)
    pipeline = "LOAD 1 z FILTER contains(@z,'7') GROUPBY 0 REDUCE COUNT 0 AS n"
    assert server("*", pipeline) == (1, [{"n": b"10"}])
    pipeline = "LOAD 1 z APPLY upper(@z) AS y FILTER @__key=='doc:7'"
    assert server("*", pipeline)[0] == 1


def test_groups_of_several_keys_are_ordered_by_each(rng):
    documents = corpus(rng)
    counts = Counter((d.get("name", "~").lower(), d["n"]) for d in documents.values())
    _, rows = Server(3, documents)("*", "GROUPBY 2 @name @n REDUCE COUNT 0 AS count")
    found = [(((r["name"] or b"~").decode(), int(r["n"])), int(r["count"])) for r in rows]
    assert found == sorted(counts.items())


def test_only_the_rows_of_the_page_are_loaded(monkeypatch):
    server = Server(2, {f"doc:{n}": {"n": n, "z": "z" * 10_000} for n in range(300)})
    monkeypatch.setattr(limits, "RESULT_BYTES_MAX", 100_000)
    for paging, first in ("MAX 2", 0), ("LIMIT 280 2", 280):
        expected = [{"z": b"z" * 10_000, "n": b"%d" % n} for n in (first, first + 1)]
        assert server("*", f"LOAD 1 z SORTBY 1 @n {paging}") == (300, expected)


@pytest.mark.parametrize("scorer", ["BM25STD", "BM25STD.NORM", "TFIDF"])
def test_scores_are_the_same_with_and_without_a_survey(rng, scorer):
    server = Server(3, corpus(rng, 80))
    start, best = f"ADDSCORES SCORER {scorer} LOAD 1 __key", "SORTBY 2 @__score DESC MAX 5"
    for query in "cat", "cat dog", "cat|fish":
        total, rows = server(query, start)
        rows.sort(key=lambda row: -float(row["__score"]))
        assert server(query, f"{start} {best}") == (total, rows[:5])
        assert server(query, f"{start} FILTER 1 {best}") == (total, rows[:5])


@pytest.mark.parametrize("is_uneven", [False, True])
def test_cursor_pages_are_full_however_the_keys_are_spread(is_uneven):
    keys = [f"doc:{number:04}" for number in range(1500)]
    keys = [
        key
        for at, key in enumerate(keys)
        if not is_uneven or at > 900 or zlib.crc32(key.encode()) % 3 == 0
    ]
    server = Server(3, {key: {"n": 1} for key in keys})
    (_, *rows), cursor = server.call(
        *["FT.AGGREGATE", "index", "*", "LOAD", "1", "@__key", "WITHCURSOR", "COUNT", "90"]
    )
    while int(cursor):
        assert len(rows) % 90 == 0
        (_, *more), cursor = server.call("FT.CURSOR", "READ", "index", cursor)
        rows += more
    assert [row["__key"].decode() for row in named(rows)] == keys
