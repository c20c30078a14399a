"""FT.SEARCH as a client sees it: the query language, the options and the replies."""

import struct

import pytest

from tests.support.resp_client import parse
from tests.support.servers import Configuration

pytestmark = pytest.mark.long

SCHEMA = """
    PREFIX 1 p: SCHEMA name TEXT WEIGHT 2 SORTABLE about TEXT INDEXEMPTY code TEXT NOSTEM
    tags TAG INDEXMISSING INDEXEMPTY sku TAG CASESENSITIVE cost AS price NUMERIC at GEO
    v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2
""".split()  # noqa: SIM905
COLUMNS = ("name", "about", "code", "tags", "sku", "cost", "at")
PRODUCTS = {
    "p:1": (
        "Red shoes",
        "Shoes for running in the rain",
        "runs",
        "sport,New York",
        "a-1",
        10,
        "2,48",
    ),
    "p:2": ("blue shoe", "He runs fast, red or not", "run", "sport, x|y", "A-1", 20, "2.1,48"),
    "p:3": ("Green hat", "", "a\\.b", "", "b{2}", -5.5, "13,52"),
    "p:4": ("Été hat", "A hat for rain", None, None, None, None, None),
}
ORIGIN = struct.pack("2f", 0, 0)


def plain(node):
    if node.kind == "%":
        return dict(zip(map(plain, node.value[::2]), map(plain, node.value[1::2]), strict=True))
    if isinstance(node.value, list):
        return [plain(child) for child in node.value]
    convert = {":": int, ",": float, "_": lambda _: None}.get(node.kind, bytes.decode)
    return None if node.value is None else convert(node.value)


@pytest.fixture(params=[1, 3])
def client(request, server_pool):
    with server_pool.get(Configuration(shards=request.param)).client() as client:
        assert client.call("FT.CREATE", "shop", *SCHEMA) == b"+OK\r\n"
        for number, (key, values) in enumerate(PRODUCTS.items()):
            pairs = [pair for pair in zip(COLUMNS, values, strict=True) if pair[1] is not None]
            fields = [str(word) for pair in pairs for word in pair]
            client.call("HSET", key, *fields, "v", struct.pack("2f", 0, number * 2))
        yield client


def search(client, query, options="", *more):
    return plain(parse(client.call("FT.SEARCH", "shop", query, *options.split(), *more)))


def numbers(client, query, options="", *more):
    reply = search(client, query, f"NOCONTENT {options}", *more)
    assert isinstance(reply, list), (query, reply)
    return "".join(key[2:] for key in reply[1:])


BOTH_DIALECTS = {
    "*": "1234",
    "@code:*": "123",
    "": "",
    "the": "",
    "SHOE": "12",
    "the red, shoes!": "12",
    "été": "4",
    "@about:run": "12",
    "@code:runs": "1",
    "@code:a\\.b": "3",
    "@code:a\\.*": "3",
    "@name|code:(red|run)": "12",
    '"red shoes"': "1",
    '"shoes red"': "",
    '"running in rain"': "1",
    '"shoe he"': "",
    "sho* *ed": "12",
    "*ree*": "3",
    "%hot%": "34",
    "%ete%": "",
    "%%ete%%": "24",
    "hat -green": "4",
    "hat ~rain": "34",
    "(rain hat)=>{$slop: 0}": "4",
    "(rain hat)=>{$inorder: true;}": "",
    "@tags:{ new york | nothing }": "1",
    "@tags:{New\\ York} @tags:{sport}": "1",
    "@tags:{x\\|y}": "2",
    "@tags:{sp*}": "12",
    "@sku:{a\\-1}": "1",
    "@sku:{b\\{2\\}}": "3",
    "-@sku:{*1}": "34",
    "@price:[-inf (20]": "13",
    "@price:[(10 +inf]": "2",
    "@price:[-5.5 1e1]": "13",
    "@price:[20 10]": "",
    "(@price:[10 10])| (@price:[20 20])": "12",
    "@at:[2 48 1 km]": "1",
    "@at:[2 48 5 MI]": "12",
}
DIALECT_2 = {
    "(*)": "1234",
    "w'r?n*g'": "1",
    "\"w'?t?'\"": "4",
    "@about:''": "3",
    '@tags:{""}': "3",
    '@tags:{"x|y"}': "2",
    "@sku:{w'?-1'}": "12",
    "@sku:{$sku}": "3",
    "@name:$word": "34",
    '@name:"$word"': "34",
    "$word*": "34",
    "ismissing(@tags)": "4",
    "@price:[$low]": "1",
    "@price:[-$low ($low]": "3",
    "@price==20": "2",
    "@price!=20": "134",
    "@price > $low": "2",
    "@price<=10 @price>=0": "1",
    "@v:[VECTOR_RANGE 4 $v]": "12",
    "hat=>[KNN 1 @v $v]": "3",
    "*=>[KNN 0 @v $v]": "",
}
PARAMS = ("PARAMS", 8, "sku", "b{2}", "word", "hat", "low", 10, "v", ORIGIN)


def test_each_kind_of_clause_finds_its_documents(client):
    for dialect, cases in ((1, BOTH_DIALECTS), (2, BOTH_DIALECTS | DIALECT_2), (4, DIALECT_2)):
        found = {
            q: "".join(sorted(numbers(client, q, f"DIALECT {dialect}", *PARAMS))) for q in cases
        }
        assert found == cases


def test_the_dialects_differ_in_precedence(client):
    for query, expected in {
        "@name:hat rain": ("", "4"),
        "-green hat": ("124", "4"),
        "red shoes | (green) hat": ("3", "123"),
        "@name:blue|rain": ("2", "124"),
    }.items():
        found = ("".join(sorted(numbers(client, query, f"DIALECT {d}"))) for d in (1, 2))
        assert tuple(found) == expected, query


def test_options_narrow_and_order_the_results(client):
    for query, options, expected in [
        ("shoe", "VERBATIM", "2"),
        ("the hat", "NOSTOPWORDS", ""),
        ("running", "LANGUAGE german", "1"),
        ("red", "INFIELDS 1 about", "2"),
        ("*", "INKEYS 3 p:4 p:2 p:9", "42"),
        ("*", "FILTER price (10 inf FILTER price 0 99", "2"),
        ("*", "GEOFILTER at 13 52 1 km", "3"),
        ("shoes rain", "SLOP 0", ""),
        ("rain shoes", "SLOP 1", "1"),
        ("rain shoes", "INORDER", ""),
        ("red", "", "12"),
        ("@name:red=>{$weight: 0.01} | @about:red", "DIALECT 2", "21"),
        ("*", "SORTBY price", "3124"),
        ("*", "SORTBY price DESC WITHCOUNT", "2134"),
        ("*", "SORTBY name LIMIT 1 2", "31"),
        ("*", "LIMIT 0 0 TIMEOUT 0", ""),
    ]:
        assert numbers(client, query, options) == expected, (query, options)


def test_replies_in_both_protocols(client):
    options = "RETURN 5 price name AS n absent SORTBY price WITHSCORES WITHSORTKEYS"
    assert search(client, "@price:[0 15] | @name:été", options, "SCORER", "DOCSCORE") == [
        *(2, "p:1", "1", "#10", ["price", "10", "n", "Red shoes"]),
        *("p:4", "1", None, ["n", "Été hat"]),
    ]
    assert search(client, "*", "RETURN 0 LIMIT 3 9 WITHPAYLOADS") == [4, "p:2", None]
    client.call("HDEL", "p:4", "v")
    assert search(client, "été") == [1, "p:4", ["name", "Été hat", "about", "A hat for rain"]]
    client.call("HELLO", 3)
    options += " SCORER DOCSCORE"
    row = {"id": "p:3", "score": 1.0, "sortkey": "#-5.5", "values": []}
    assert search(client, "*", options, "LIMIT", 0, 1) == {
        "attributes": [],
        "format": "STRING",
        "results": [row | {"extra_attributes": {"price": "-5.5", "n": "Green hat"}}],
        "total_results": 4,
        "warning": [],
    }


def test_vector_queries_yield_distances(client):
    def run(query, options):
        return search(client, query, f"DIALECT 2 {options}", *PARAMS)

    assert run("*=>[KNN 3 @v $v]", "RETURN 1 __v_score LIMIT 1 9") == [
        *(3, "p:2", ["__v_score", "4"], "p:3", ["__v_score", "16"])
    ]
    assert run("*=>[KNN 2 @v $v AS d]", "RETURN 1 d SORTBY d DESC LIMIT 0 1") == [
        *(2, "p:2", ["d", "4"])
    ]
    assert run(
        "@v:[VECTOR_RANGE 0 $v]=>{$YIELD_DISTANCE_AS: d} | green", "RETURN 1 d SORTBY d"
    ) == [*(2, "p:1", ["d", "0"], "p:3", [])]


def test_highlight_and_summarize_mark_the_matching_words(client):
    assert search(client, "shoe run", "INKEYS 1 p:1 RETURN 2 name about HIGHLIGHT")[2] == [
        *("name", "Red <b>shoes</b>", "about", "<b>Shoes</b> for <b>running</b> in the rain")
    ]
    options = "RETURN 1 about SUMMARIZE LEN 3 SEPARATOR ~ HIGHLIGHT FIELDS 1 about TAGS [ ]"
    assert search(client, "fast", options)[2] == ["about", "runs [fast], red~"]


def test_a_search_in_a_transaction_or_a_script_sees_its_writes(client):
    query = ("FT.SEARCH", "shop", "@price:[99 99]", "NOCONTENT")
    writes = [("HSET", key, "cost", 99) for key in ("p:1", "p:2", "p:3")]
    replies = client.pipeline([("MULTI",), query, *writes, query, ("DEL", "p:1"), ("EXEC",)])
    assert plain(parse(replies[-1])) == [[0], 0, 0, 0, [3, "p:1", "p:2", "p:3"], 1]
    script = "redis.call('DEL', KEYS[1]) return redis.call(unpack(ARGV))"
    assert plain(parse(client.call("EVAL", script, 1, "p:2", *query))) == [1, "p:3"]


def test_a_long_union_ranks_alike_with_and_without_a_survey(client):
    client.pipeline(
        [("HSET", f"p:x{n}", "about", "red " * (n % 7) + "hat " * n) for n in range(40)]
    )
    query = ("FT.SEARCH", "shop", "red|hat|rain|shoe", "NOCONTENT", "WITHSCORES", "LIMIT", 1, 5)
    surveyed = client.call(*query)
    assert len(parse(surveyed).value) == 11
    assert client.pipeline([("MULTI",), query, ("EXEC",)])[-1] == b"*1\r\n" + surveyed
    assert client.call("EVAL", "return redis.call(unpack(ARGV))", 0, *query) == surveyed
    assert client.call("FT.SEARCH", "nope", *query[2:]) == b"-No such index nope\r\n"


def test_a_surveyed_query_skips_the_keys_that_the_user_may_not_read(client):
    client.call("ACL", "SETUSER", "reader", "on", "nopass", "+@all", "~p:[13]")
    client.call("AUTH", "reader", "any")
    found = numbers(client, "red|hat|rain|shoe")
    client.pipeline([("RESET",), ("ACL", "DELUSER", "reader")])
    assert sorted(found) == ["1", "3"]


def test_json_values_are_returned_by_path_and_dialect(client):
    schema = "$.tags[*] AS tag TAG $.lines AS line TEXT $..n AS n NUMERIC $.ok AS ok TAG"
    client.call("FT.CREATE", "docs", "ON", "JSON", "SCHEMA", *schema.split())
    text = '{"tags":["a,b","c\\"d"],"lines":["one two","three"],"n":1,"o":{"n":9.5},"ok":true}'
    client.call("JSON.SET", "j", "$", text)

    def run(query, options=""):
        return plain(parse(client.call("FT.SEARCH", "docs", query, *options.split())))

    assert run("@tag:{a\\,b} @n:[9 10] @ok:{true} two three") == [1, "j", ["$", text]]
    assert run('"two three"') == run("@n:[2 9]") == [0]
    assert run("*", "RETURN 8 tag $.tags[1] AS last $.o ok $.absent absent")[2] == [
        *("tag", "a,b", "last", 'c"d', "$.o", '{"n":9.5}', "ok", "1")
    ]
    assert run("*", "RETURN 1 n DIALECT 3")[2] == ["n", "[1,9.5]"]
    assert run("*", "DIALECT 3")[2] == ["$", f"[{text}]"]


def test_bad_input_gets_an_error_that_names_it(client):
    for query, options, expected in [
        ("(a", "", "Syntax error at offset 2 near the end: expected ')'"),
        ("x @tags:{}", "", "Syntax error at offset 9 near }: expected a tag"),
        ('"a', "", "the quote is not closed"),
        ("@price:[1 x]", "", "expected a number"),
        ("*=>[KNN 1 @v $v]", "", "KNN requires DIALECT 2"),
        ("*=>[KNN 1 @v $nope]", "DIALECT 2", "No such parameter `nope`"),
        ("*=>[KNN 1 @v $v AS name]", "DIALECT 2", "`name` already exists in schema"),
        ("@nope:{a}", "", "Unknown field 'nope'"),
        ("@price:{a}", "", "expected a TAG field, but 'price' is NUMERIC"),
        ("@at:[0 99 1 km]", "", "Invalid GeoFilter lat/lon"),
        ("@at:[WITHIN $v]", "DIALECT 3", "WITHIN is not supported"),
        ("ismissing(@name)", "DIALECT 2", "INDEXMISSING"),
        ("@name:''", "DIALECT 2", "INDEXEMPTY"),
        ("x=>{$phonetic: true}", "", "$phonetic is not supported"),
        ("x=>{$nope: 1}", "", "Invalid attribute nope"),
        ("x", "EXPLAINSCORE", "EXPLAINSCORE is not supported"),
        ("x", "SCORER HAMMING", "'HAMMING' is not supported"),
        ("x", "LANGUAGE chinese", "'chinese' is not supported"),
        ("x", "nope", "Unknown argument `nope`"),
        ("x", "LIMIT 0", "Bad arguments for LIMIT"),
        ("x", "SORTBY nope", "`nope` not loaded nor in schema"),
        ("x", "LIMIT 1 1000001", "LIMIT exceeds maximum of 1000000"),
        ("(" * 257 + "x", "", "limit of 256 levels"),
        ("x " * 1025, "", "limit of 1024 full-text terms"),
        ("@tags:{" + "x|" * 32768, "", "limit of 32768 terms"),
        ("((x)=>{$weight: 1e6} y)=>{$weight: 1e6}", "", "for the weight of a term"),
        ("$x " * 17, "DIALECT 2 PARAMS 2 x " + "x" * 2**20, "bytes of substituted parameters"),
        ("x" * 513 + "*", "", "limit of 512 bytes in a pattern"),
        (" " * (2**20 + 1), "", "limit of 1048576 bytes"),
        ("|".join(["@price:[0 1]"] * 3000), "TIMEOUT 1", "Timeout limit was reached"),
    ]:
        reply = client.call("FT.SEARCH", "shop", query, *PARAMS, *options.split())
        assert reply.startswith(b"-"), query[:40]
        assert expected in reply.decode()
    assert client.call("FT.SEARCH", "nope", "*") == b"-No such index nope\r\n"
