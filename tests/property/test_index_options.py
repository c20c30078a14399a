"""The options of FT.CREATE, stored synonyms, FT._RESTOREIFNX and FT.EXPLAIN, on one shard."""

from random import Random

import pytest

from protocol.errors import CommandError
from shards.execution.undo.undo import Undo
from shards.modules.search.index import idle
from shards.modules.search.schema.parser import parse_create
from shards.modules.search.schema.serialized import restore_commands
from tests.support.search import SearchShard, serialized_index

SERIALIZED = (
    f"FT.CREATE i PREFIX 2 a {'b' * 36} FILTER @n>1 LANGUAGE_FIELD l SCORE 0.5 TEMPORARY 500 "
    "STOPWORDS 1 the SCHEMA t TEXT WEIGHT 2 x AS u TEXT NOSTEM g TAG SEPARATOR ; CASESENSITIVE "
    "INDEXMISSING n NUMERIC SORTABLE UNF p GEO v VECTOR HNSW 8 TYPE FLOAT16 DIM 2 "
    "DISTANCE_METRIC COSINE M 5 w VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC IP"
)


@pytest.fixture
def shard():
    return SearchShard()


@pytest.mark.parametrize(
    ("condition", "keys"),
    [
        ("@m<6", "ajl"),
        ("@m!=5", "bkl"),
        ("@m<'6'", "abjl"),
        ("@u<8", "a"),
        ("@g=='Ab'", "acj"),
        ("!exists(@m)", "c"),
        ("@u==7||@m==15", "abk"),
        ("!@u", ""),
        ("@b", "j"),
        ("startswith(@__key,'a')", "a"),
    ],
)
def test_a_filter_selects_the_documents(shard, condition, keys):
    for fields in "a n 5 g Ab u 7", "b n 15 g x", "c g Ab u 10":
        shard.ask("HSET " + fields)
    shard.ask("JSON.SET j $", '{"n":5,"g":"Ab","u":7,"b":true}')
    shard.ask("JSON.SET k $", '{"n":15,"g":["Ab","x"],"b":false}')
    shard.ask("JSON.SET l $", '{"n":null}')
    options = f'FILTER "{condition}" SCHEMA'
    shard.ask(f"FT.CREATE h {options} n AS m NUMERIC g TAG SORTABLE")
    shard.ask(f"FT.CREATE j ON JSON {options} $.n AS m NUMERIC $.g AS g TAG $.b AS b TAG")
    assert shard.found("h") | shard.found("j") == set(keys)


def test_a_filter_follows_writes_and_field_expiry(shard):
    create = "FT.CREATE i FILTER !exists(@hidden) SCHEMA n TAG"
    for line in create, "HSET a n 1", "HSET b n 1":
        shard.ask(line)
    assert shard.found("i") == {"a", "b"}
    for line in "HSET a hidden 1", "HSET b hidden 1", "HPEXPIRE a 5 FIELDS 1 hidden":
        shard.ask(line)
    assert shard.found("i") == set()
    shard.shard.now_ms += 6
    assert shard.found("i") == {"a"}
    for line in "FT.DROPINDEX i", create, "FT.DROPINDEX i DD":
        shard.ask(line)
    assert shard.ask("KEYS *") == [b"b"]


def test_without_the_initial_scan_only_later_writes_count(shard):
    shard.ask("FT.CREATE other SCHEMA n TAG")
    shard.ask("HSET old n 1 m 1")
    shard.ask("FT.CREATE i SKIPINITIALSCAN SCHEMA n TAG")
    shard.ask("HSET new n 1 m 1")
    shard.ask("FT.ALTER i SKIPINITIALSCAN SCHEMA ADD m TAG")
    shard.ask("HSET newer n 1 m 1")
    assert (shard.found("i"), shard.found("i", "@m:{1}")) == ({"new", "newer"}, {"newer"})
    shard.ask("FT.ALTER i SCHEMA ADD k TAG")
    assert shard.found("i", "@m:{1}") == {"old", "new", "newer"}


def test_a_document_is_stemmed_in_its_own_language(shard):
    shard.ask("FT.CREATE i LANGUAGE_FIELD l SCHEMA t TEXT")
    for language, matches in ("klingon", []), ("German", [b"a"]), ("english", []):
        shard.ask(f"HSET a t kindern l {language}")
        assert shard.ask("FT.SEARCH i kinder LANGUAGE german NOCONTENT")[1:] == matches


@pytest.mark.parametrize("use", ["FT.SEARCH i *", "HSET a n 1", "FT.INFO i", "as a replica"])
def test_a_use_restarts_the_timer_of_a_temporary_index(shard, monkeypatch, use):
    def idle_at(seconds):
        monkeypatch.setattr(idle, "monotonic", lambda: seconds)
        return shard.catalog and shard.catalog.idle_indexes()

    idle_at(0)
    shard.ask("FT.CREATE i TEMPORARY 10 SCHEMA n TAG")
    shard.ask("FT.CREATE lasting SCHEMA n TAG")
    assert (idle_at(9), idle_at(11)) == ([], [b"i"])
    shard.shard.keyspace.replica = use == "as a replica"
    shard.ask("DBSIZE" if shard.shard.keyspace.replica else use)
    shard.settle()
    assert idle_at(11) == []
    shard.shard.keyspace.replica = False
    assert (idle_at(20), idle_at(22)) == ([], [b"i"])


def test_a_temporary_index_is_not_idle_during_its_build(shard, monkeypatch):
    shard.ask("HSET a n 1")
    monkeypatch.setattr(idle, "monotonic", lambda: 0)
    shard.ask("FT.CREATE i TEMPORARY 10 SCHEMA n TAG")
    monkeypatch.setattr(idle, "monotonic", lambda: 11)
    assert shard.catalog.idle_indexes() == []


def test_a_rollback_restores_the_synonyms(shard):
    shard.ask("FT.CREATE i SCHEMA t TEXT")
    shard.ask("FT.SYNUPDATE i 1 Boy")
    shard.ask("FT.SYNUPDATE i 2 SKIPINITIALSCAN skipinitialscan boy")
    undo = Undo(shard.shard.keyspace)
    undo.begin()
    shard.ask("FT.SYNUPDATE i 1 kid")
    undo.put_back()
    assert shard.ask("FT.SYNDUMP i") == [b"boy", [b"1", b"2"], b"skipinitialscan", [b"2"]]


@pytest.mark.parametrize("version", [25, 26, 27])
def test_a_serialized_index_is_restored_once(shard, version):
    for _ in range(2):
        assert shard.ask("FT._RESTOREIFNX SCHEMA", version, serialized_index(version)) == b"OK"
    assert shard.catalog.find(b"al").definition == parse_create(SERIALIZED.encode().split())
    assert shard.ask("FT.SYNDUMP i") == [b"boy", [b"1"], b"goat", [b"2"], b"kid", [b"1", b"2"]]


def test_a_damaged_serialization_is_refused_or_valid():
    rng, refused = Random(0), 0
    for _ in range(2000):
        payload = bytearray(serialized_index(27))
        at = rng.randrange(len(payload))
        payload[at : at + rng.choice([0, 1, 1, 1000])] = rng.randbytes(rng.randrange(3))
        try:
            parse_create(restore_commands([b"", b"SCHEMA", b"27", bytes(payload)])[0])
        except CommandError:
            refused += 1
    assert 1000 < refused < 2000


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("*", "<WILDCARD>"),
        ("the", "<empty>"),
        ("@t:running", "@t:UNION {\n  @t:running\n  @t:+run(expanded)\n  @t:run(expanded)\n}"),
        ('@t:"a b"', "@t:EXACT {\n  @t:a\n  @t:b\n}"),
        ("kid", "UNION {\n  kid\n  ~1(expanded)\n  ~2(expanded)\n  +kid(expanded)\n}"),
        ("ab*|*cd|w'a?b*'", "UNION {\n  PREFIX{ab*}\n  SUFFIX{*cd}\n  WILDCARD{a?b*}\n}"),
        ("-%foo%", "NOT{\n  FUZZY{foo}\n}"),
        ("@n:[(1 inf]", "NUMERIC {1.000000 < @n <= inf}"),
        ("@n:[-inf (0]", "NUMERIC {-inf <= @n < 0.000000}"),
        ("@p:[1 2 3 km]", "GEO p:{1.000000,2.000000 --> 3.000000 km}"),
        ("@g:{a}=>{$weight:2}", "TAG:@g {\n  a\n} => { $weight: 2; }"),
        (
            "ismissing(@g)=>[KNN 3 @v $q EF_RUNTIME 5 AS d]",
            "VECTOR {\n  ISMISSING{g}\n} => {K=3 nearest vectors to `$q` in vector index "
            "associated with field @v, EF_RUNTIME = 5, yields distance as `d`}",
        ),
    ],
)
def test_explain_uses_the_notation_of_redis(shard, query, expected):
    shard.ask("FT._RESTOREIFNX SCHEMA 27", serialized_index(27))
    words = query, "DIALECT", 2, "PARAMS", 2, "q", "aaaa"
    assert shard.ask("FT.EXPLAIN i", *words).decode() == expected + "\n"
    assert shard.ask("FT.EXPLAINCLI i", *words) == [*expected.encode().split(b"\n"), b""]
    assert shard.ask("FT.PROFILE i SEARCH QUERY", *words)[0] == [b"0"]


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("FT.EXPLAIN i @z:{a}", b"Unknown field"),
        ("FT.PROFILE i HYBRID QUERY SEARCH x", b"ERR FT.PROFILE HYBRID is not supported"),
        ("FT.TAGVALS i t", b"Not a tag field"),
        ("FT.TAGVALS i z", b"No such field"),
        ("FT.PROFILE i x QUERY a", b"No `SEARCH`"),
        ("FT.PROFILE i SEARCH LIMITED QUERY", b"QUERY keyword"),
        ("FT.PROFILE i AGGREGATE QUERY * WITHCURSOR", b"does not support cursor"),
        ("FT.ALTER i SKIPINITIALSCAN SCHEMA ADD", b"missing"),
        ("FT._RESTOREIFNX SCHEMA 28 x", b"version 28"),
    ],
)
def test_bad_arguments_are_refused(shard, command, error):
    shard.ask(SERIALIZED)
    assert error in shard.ask(command)


def test_svs_vamana_is_an_hnsw_index(shard, caplog):
    options = "GRAPH_MAX_DEGREE 40 CONSTRUCTION_WINDOW_SIZE 250 COMPRESSION LeanVec4x8 REDUCE 1"
    create = (
        f"FT.CREATE i SCHEMA v VECTOR SVS-VAMANA 14 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2 {options}"
    )
    assert shard.ask(create) == b"OK"
    assert "HNSW without compression in place of SVS-VAMANA" in caplog.text
    vector = shard.catalog.find(b"i").definition.fields[0].vector
    assert (vector.algorithm, vector.m, vector.ef_construction) == ("HNSW", 20, 250)
    shard.ask("HSET k v aaaa")
    query = "*=>[KNN 1 @v $q SEARCH_WINDOW_SIZE 20 USE_SEARCH_HISTORY ON]"
    assert (
        shard.ask("FT.SEARCH i", query, *["NOCONTENT", "PARAMS", "2", "q", "aaaa", "DIALECT", "2"])[
            1
        ]
        == b"k"
    )
