"""JSON commands: the replies that Redis 8 documents, events, limits and bad input."""

from __future__ import annotations

import json

import pytest

from protocol.errors import CommandError
from shards.modules.json import errors, limits
from shards.modules.json.document import Document, find_document
from shards.modules.json.path import compile_path
from tests.support.handlers import Handlers
from tests.support.resp_client import bulk

OK, NULL = b"+OK\r\n", b"$-1\r\n"
DOCUMENT = '{"n":1,"f":1.5,"s":"é","b":true,"z":null,"a":[1,2,3],"o":{"n":2,"a":[]}}'
SHOP = [
    {"id": 0, "price": 5, "name": "Pen", "tags": ["a", "b"], "sale": True},
    {"id": 1, "price": 7.5, "name": "ink", "tags": [], "sale": False},
    {"id": 2, "price": "7.5", "name": None, "tags": ["a", "b"]},
    {"id": 3, "price": 5.0},
]


def error(text: bytes) -> bytes:
    return b"-%b\r\n" % text


def with_document(resp: int = 2) -> Handlers:
    client = Handlers(resp)
    assert client.run("JSON.SET", "k", "$", DOCUMENT) == OK
    assert client.run("SET", "text", "v") == OK
    return client


@pytest.mark.parametrize(
    ("line", "resp2", "resp3"),
    [
        ("JSON.GET k $.n", b"$3\r\n[1]\r\n", None),
        ("JSON.GET k NOESCAPE s", bulk('"é"'.encode()), None),
        ("JSON.GET k n .o.n n", bulk(b'{"n":1,".o.n":2}'), None),
        ("JSON.GET k n $.x", bulk(b'{"n":[1],"$.x":[]}'), None),
        ("JSON.GET k $.o INDENT - NEWLINE / SPACE _", bulk(b'[/-{/--"n":_2,/--"a":_[]/-}/]'), None),
        ("JSON.GET none $", NULL, b"_\r\n"),
        (
            "JSON.MGET k text none n",
            b"*3\r\n$1\r\n1\r\n" + 2 * NULL,
            b"*3\r\n$1\r\n1\r\n_\r\n_\r\n",
        ),
        (
            "JSON.TYPE k $..n",
            b"*2\r\n" + 2 * bulk(b"integer"),
            b"*1\r\n*2\r\n" + 2 * bulk(b"integer"),
        ),
        ("JSON.TYPE k f", bulk(b"number"), b"*1\r\n" + bulk(b"number")),
        ("JSON.TYPE none", NULL, b"*1\r\n_\r\n"),
        ("JSON.NUMINCRBY k $['n','s','f'] 2", bulk(b"[3,null,3.5]"), b"*3\r\n:3\r\n_\r\n,3.5\r\n"),
        ("JSON.NUMMULTBY k f 2", bulk(b"3.0"), b"*1\r\n,3\r\n"),
        ("JSON.NUMPOWBY k o.n 62", bulk(b"%d" % 2**62), b"*1\r\n:%d\r\n" % 2**62),
        ("JSON.RESP k f", bulk(b"1.5"), b",1.5\r\n"),
        ("JSON.RESP k o", b"*5\r\n+{\r\n$1\r\nn\r\n:2\r\n$1\r\na\r\n*1\r\n+[\r\n", None),
        ("JSON.TOGGLE k b", bulk(b"false"), None),
        ("JSON.TOGGLE k $.b", b"*1\r\n:0\r\n", None),
        ("JSON.STRLEN k s", b":2\r\n", None),
        ("JSON.OBJLEN k x", NULL, b"_\r\n"),
        ("JSON.ARRPOP k o.a", NULL, b"_\r\n"),
        ("JSON.ARRINDEX k a 3 9", b":2\r\n", None),
        ("JSON.ARRINDEX k a 3.0", b":-1\r\n", None),
        ("JSON.SET k $.x.y 1", NULL, b"_\r\n"),
        ("JSON.SET k $.n 1 NX", NULL, b"_\r\n"),
        ("JSON.SET none $ 1 XX", NULL, b"_\r\n"),
        ("JSON.MSET k $.n 5 k $.x.y 1", NULL, b"_\r\n"),
        ("JSON.DEBUG MEMORY k n", b":8\r\n", None),
        ("JSON.DEBUG MEMORY none $", b"*0\r\n", None),
        ("TYPE k", b"+ReJSON-RL\r\n", None),
    ],
)
def test_replies(line: str, resp2: bytes, resp3: bytes | None) -> None:
    assert with_document(2).run(*line.split()) == resp2
    assert with_document(3).run(*line.split()) == (resp3 or resp2)


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("JSON.SET text $ 1", errors.WRONG_KEY_TYPE),
        ("JSON.GET text", errors.WRONG_KEY_TYPE),
        ("JSON.SET none $.a 1", errors.NOT_AT_ROOT),
        ("JSON.SET k $..x 1", errors.NOT_STATIC),
        ("JSON.SET k $.a[3] 1", errors.INDEX_OUT_OF_RANGE),
        ("JSON.SET k $ 1 NX XX", b"ERR syntax error"),
        ("JSON.SET k $ x", b"expected value at line 1 column 1"),
        ("JSON.SET k $ [1]]", b"trailing characters at line 1 column 4"),
        ("JSON.SET k $ [1,", b"EOF while parsing"),
        ("JSON.SET k $ 1e999", b"number out of range"),
        ("JSON.SET k $ [7e4] FPHA FP16", b"value out of range for F16"),
        ("JSON.SET k $ [1e39] FPHA BF16", b"value out of range for BF16"),
        ("JSON.SET k $.a[0 1", b"Error occurred at position 6, expected ']'"),
        ("JSON.GET k $.a.length()", b"Error occurred at position"),
        ("JSON.GET k $.a[::0]", b"Error occurred at position"),
        ("JSON.GET k $['\\ud800']", b"Error occurred at position"),
        ("JSON.GET k x", errors.NO_PATH),
        ("JSON.GET k n x", errors.NO_PATH),
        ("JSON.GET k FORMAT EXPAND", b"ERR the FORMAT option"),
        ("JSON.GET k INDENT", b"ERR wrong number of arguments"),
        ("JSON.MSET k $.n 5 none $.a 1", errors.NOT_AT_ROOT),
        ("JSON.MSET k $.n 5 k $.f x", b"expected value"),
        ("JSON.MSET k $.n 5 k", b"ERR wrong number of arguments"),
        ("JSON.NUMINCRBY k $..n 9223372036854775806", errors.OVERFLOW),
        ("JSON.NUMPOWBY k o.n 99999999999", errors.OVERFLOW),
        ("JSON.NUMMULTBY k $..n 1e308", errors.NOT_FINITE),
        ("JSON.NUMINCRBY k n true", errors.BAD_NUMBER),
        ("JSON.NUMINCRBY k s 1", errors.NO_NUMBER),
        ("JSON.ARRINSERT k $..a 1 0", errors.INDEX_OUT_OF_BOUNDS),
        ("JSON.ARRAPPEND k a 1 x", b"expected value"),
        ("JSON.ARRAPPEND none $ 1", errors.NO_KEY),
        ("JSON.ARRTRIM k a x 1", errors.BAD_INTEGER),
        ("JSON.ARRPOP k n", errors.NO_ARRAY),
        ("JSON.STRAPPEND k s 1", errors.EXPECTED % b"string"),
        ("JSON.TOGGLE k n", errors.NO_BOOLEAN),
        ("JSON.OBJKEYS k n", errors.NO_OBJECT),
        ("GET k", b"WRONGTYPE"),
    ],
)
def test_an_error_changes_nothing(line: str, message: bytes) -> None:
    client = with_document()
    assert client.run(*line.split()).startswith(b"-" + message)
    assert client.run("JSON.GET", "k") == bulk(DOCUMENT.encode())


@pytest.mark.parametrize(
    ("line", "event"),
    [
        *[(f"JSON.{name} k n 2", name) for name in ("SET", "MSET", "MERGE")],
        *[(f"JSON.{name} k n 2", name) for name in ("NUMINCRBY", "NUMMULTBY", "NUMPOWBY")],
        *[(f"JSON.{name} k a", name) for name in ("DEL", "CLEAR", "ARRPOP")],
        *[(f"JSON.{name} k a 0 1", name) for name in ("ARRAPPEND", "ARRINSERT", "ARRTRIM")],
        ("JSON.SET k $..n 2", "SET"),
        ("JSON.FORGET k", "DEL"),
        ("JSON.TOGGLE k b", "TOGGLE"),
        ('JSON.STRAPPEND k s "x"', "STRAPPEND"),
        *[(line, None) for line in ("JSON.DEL k $.x", "JSON.ARRPOP k o.a", "JSON.TOGGLE k $.n")],
        *[(line, None) for line in ("JSON.SET k n 1 NX", "JSON.CLEAR k o.a", "JSON.DEL none")],
    ],
)
def test_a_change_raises_one_event_and_is_logged_as_it_came(line: str, event: str | None) -> None:
    client = with_document()
    client.run(*line.split())
    assert client.events == ([(f"json.{event.lower()}".encode(), b"k")] if event else [])
    assert client.propagated == ([line.encode().split()] if event else [])


@pytest.mark.parametrize(
    ("condition", "ids"),
    [
        ("(@.price == 5)", [0, 3]),
        ("@.price>5", [1]),
        ("(@.price != 5)", [1, 2]),
        ("(@.price >= '7')", [2]),
        ("(6 > @.price && @.name)", [0]),
        ("(@.id == 1 || @.id == 2 && @.sale)", [1]),
        ("((@.id == 1 || @.id == 2) && !@.sale)", [2]),
        ("(@.sale == true)", [0]),
        ("(@.id == true)", []),
        ("(@.name == null)", [2]),
        ("(@.name != null)", [0, 1, 3]),
        ("(@.tags == $[0].tags)", [0, 2]),
        ("(@.tags[*] == 'b')", [0, 2]),
        ('(@.tags[?(@ == "a")])', [0, 2]),
        ("(@.name =~ '(?i)^p')", [0]),
        ("(@.price =~ '\\d\\.5')", [2]),
        ("(@.name =~ '(')", []),
    ],
)
def test_filters(condition: str, ids: list[int]) -> None:
    document = Document.parse(json.dumps(SHOP).encode())
    assert document.values(compile_path(f"$[?{condition}].id".encode())) == ids


@pytest.mark.parametrize(
    ("given", "stored"),
    [
        ("[1.0,1E2,-0.0,0.00001,0.000001,1.50]", "[1.0,100.0,-0.0,0.00001,1e-6,1.5]"),
        ("[1e15,1e16,1.5e300,5e-324]", "[1000000000000000.0,1e16,1.5e300,5e-324]"),
        ("[-9223372036854775808,18446744073709551615]", None),
        ("18446744073709551616", "1.8446744073709552e19"),
        ('"\\u00e9\\/\\u001f\\b\\n\\"\\\\\\ud83d\\ude00"', '"é/\\u001f\\b\\n\\"\\\\😀"'),
        ('{"b": 1, "a": 2, "b": 3}', '{"b":3,"a":2}'),
    ],
)
def test_text_comes_back_in_its_shortest_form(given: str, stored: str | None) -> None:
    assert Document.parse(given.encode()).texts(compile_path(b"$")) == [(stored or given).encode()]


@pytest.mark.parametrize(
    ("kind", "number"),
    [("FP64", "1.123456789"), ("fp32", "1.1234568"), ("FP16", "1.1230469"), ("BF16", "1.125")],
)
def test_fpha_rounds_arrays_of_floats(kind: str, number: str) -> None:
    client = Handlers()
    assert client.run("JSON.SET", "k", "$", '[[1.123456789,2],[1],[0.1,""]]', "FPHA", kind) == OK
    assert client.run("JSON.GET", "k") == bulk(f'[[{number},2.0],[1],[0.1,""]]'.encode())


def test_an_mset_logs_only_the_triplets_that_it_applied() -> None:
    client = with_document()
    assert client.run("JSON.MSET", "k", "a", 1, "k", "a[0]", 2, "k", "x.y", 3) == NULL
    assert client.propagated == [[b"JSON.MSET", b"k", b"a", b"1"]]


def test_replacing_the_root_keeps_the_ttl_and_an_expired_key_is_absent() -> None:
    client = with_document()
    client.run("PEXPIRE", "k", 100)
    for options in ((), ("XX",)):
        assert client.run("JSON.SET", "k", "$", "{}", *options) == OK
        assert client.run("PTTL", "k") == b":100\r\n"
    client.wait(101)
    assert client.run("JSON.SET", "k", "$.a", "1") == error(errors.NOT_AT_ROOT)
    assert client.run("JSON.GET", "k") == NULL


def test_deleting_the_last_child_deletes_the_key() -> None:
    client = with_document()
    assert client.run("JSON.DEL", "k", "$..*") == b":7\r\n"
    assert find_document(client.keyspace, 0, b"k") is None


def nested(depth: int) -> str:
    return "[" * depth + "]" * depth


def test_nesting_is_limited_for_the_whole_document() -> None:
    client, too_deep = with_document(), error(errors.TOO_DEEP)
    for depth in (limits.DEPTH_MAX + 1, limits.LOADED_DEPTH_MAX + 1):
        assert client.run("JSON.SET", "k", "$", nested(depth)) == too_deep
        assert client.run("JSON.MERGE", "new", "$", nested(depth)) == too_deep
    assert client.run("JSON.SET", "k", "$", nested(100_000)).startswith(b"-recursion limit")
    for command, path, levels in (("SET", "x", 1), ("MERGE", "o.x", 2), ("ARRAPPEND", "a", 2)):
        fitting = limits.DEPTH_MAX - levels
        assert client.run(f"JSON.{command}", "k", path, nested(fitting + 1)) == too_deep
        assert client.run(f"JSON.{command}", "k", path, nested(fitting))[0] in b"+:"


def test_a_write_is_refused_if_all_its_copies_exceed_the_size_limit() -> None:
    client = Handlers()
    client.run("JSON.SET", "k", "$", json.dumps([[]] * 300 + [""] * 300))
    large = json.dumps("x" * (1 << 20))
    for command in ("SET", "MERGE", "ARRAPPEND", "STRAPPEND"):
        assert client.run(f"JSON.{command}", "k", "$[*]", large) == error(errors.TOO_LARGE)


def test_replies_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    client = Handlers()
    client.run("JSON.SET", "k", "$", json.dumps([{"x" * 400: [1]}, ["x" * 400]]))
    client.run("JSON.SET", "three", "$", json.dumps([["x" * 400] * 3]))
    monkeypatch.setattr(limits, "REPLY_BYTES_MAX", 1000)
    for command in (
        ("JSON.GET", "k", "$[0,0,0]"),
        ("JSON.GET", "k", "INDENT", " " * 100),
        ("JSON.MGET", "k", "k", "$"),
        ("JSON.RESP", "k", "$[0,0,0]"),
        ("JSON.OBJKEYS", "k", "$[0,0,0]"),
        ("JSON.ARRPOP", "three", "$[0,0,0]"),
    ):
        assert client.run(*command) == error(errors.REPLY_TOO_LARGE)


@pytest.mark.parametrize(
    ("path", "message"),
    [
        ("$" + ".a" * limits.PATH_BYTES_MAX, errors.PATH_TOO_LONG),
        ("$" + "[?@" * 33 + "]" * 33, errors.FILTER_TOO_DEEP),
        ("$[?" + "(!" * 5000, errors.FILTER_TOO_DEEP),
        ("$" + "..*" * 9, errors.PATH_TOO_COSTLY),
        ("$" + "[0,0,0,0]" * 9, errors.PATH_TOO_COSTLY),  # few steps, but too many matches
        ("$..[?($..[?($..[?($..x)])])]", errors.PATH_TOO_COSTLY),
    ],
    ids=range(6),
)
def test_path_complexity_is_limited(path: str, message: bytes) -> None:
    with pytest.raises(CommandError) as raised:
        Document.parse(nested(100).encode()).values(compile_path(path.encode()))
    assert raised.value.message == message


def test_a_pattern_that_backtracks_elsewhere_ends() -> None:
    document = Document.parse(json.dumps(["a" * 5000 + "b"]).encode())
    assert document.values(compile_path(b"$[?(@ =~ '^(a+)+$')]")) == []


@pytest.mark.parametrize("line", ["SET 1", "MERGE 1", "NUMINCRBY 1", "DEL", "CLEAR"])
def test_a_write_pays_for_the_names_that_lead_to_each_match(line: str) -> None:
    """A JSON write is refused if the paths of all its matches are too long in total.

    Without that limit, a write to a small document could copy and compare gigabytes of names.
    """
    client = Handlers()
    # The 50,000-byte name counts towards the limit once for each array element that matches.
    client.run("JSON.SET", "k", "$", json.dumps({"x" * 50_000: [7] * 5000}))
    name, *operands = line.split()
    assert client.run(f"JSON.{name}", "k", "$.*[*]", *operands) == error(errors.PATH_TOO_COSTLY)
    assert client.run(f"JSON.{name}", "k", "$.*[:100]", *operands)[0] in b"+:$"


def test_arrindex_pays_for_comparing_nested_values_in_repeated_matches() -> None:
    client, wanted = Handlers(), json.dumps([0] * 2000 + [1])
    client.run("JSON.SET", "k", "$", json.dumps([[[0] * 2001]]))
    repeated = "$[" + ",".join("0" * 2000) + "]"
    assert client.run("JSON.ARRINDEX", "k", repeated, wanted) == error(errors.PATH_TOO_COSTLY)
    assert client.run("JSON.ARRINDEX", "k", "$[0,0]", wanted) == b"*2\r\n:-1\r\n:-1\r\n"
