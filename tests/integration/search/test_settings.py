"""FT.CONFIG and the search-* directives take effect in every process."""

from __future__ import annotations

import pytest

from tests.support.datasets import ask
from tests.support.servers import Configuration

pytestmark = pytest.mark.long


@pytest.fixture
def client(server_pool):
    with server_pool.get(Configuration(shards=2)).client() as client:
        before = ask(client, "FT.CONFIG", "GET", "*")
        ask(client, "FT.CREATE", "i", "SCHEMA", "t", "TEXT")
        for key, text in ("a", "red"), ("b", "red red shoe"), ("c", "hat"):
            ask(client, "HSET", key, "t", text)
        yield client
        ask(client, "FT.DROPINDEX", "i", "DD")
        for pair in before:
            ask(client, "FT.CONFIG", "SET", *pair)


def test_both_names_share_one_value(client):
    ask(client, "FT.CONFIG", "SET", "timeout", 100)
    ask(client, "FT.CONFIG", "SET", "FORK_GC_RUN_INTERVAL", 5)
    for pair in ("TIMEOUT", "x"), ("NO_SUCH", 1), ("EXTLOAD", "x.so"), ("DEFAULT_DIALECT", 5):
        assert client.call("FT.CONFIG", "SET", *pair).startswith(b"-")
    assert ask(client, "CONFIG", "GET", "search-timeout")[1] == b"100"
    assert client.call("FT.CONFIG", "GET", "TIMEOUT") == b"*1\r\n*2\r\n+TIMEOUT\r\n$3\r\n100\r\n"
    client.call("HELLO", 3)
    assert client.call("FT.CONFIG", "GET", "TIMEOUT") == b"%1\r\n+TIMEOUT\r\n$3\r\n100\r\n"


@pytest.mark.parametrize(
    ("option", "value", "text"), [("DIALECT", 2, "-shoe red"), ("SCORER", "DISMAX", "red")]
)
def test_a_default_acts_like_the_option(client, option, value, text):
    query = "FT.SEARCH", "i", text, "WITHSCORES"
    before = ask(client, *query)
    ask(client, "FT.CONFIG", "SET", f"DEFAULT_{option}", value)
    assert ask(client, *query) == ask(client, *query, option, value) != before


@pytest.mark.parametrize("name", ["SEARCH", "AGGREGATE"])
def test_the_result_limit(client, name):
    ask(client, "FT.CONFIG", "SET", f"MAX{name}RESULTS", 2)
    ask(client, f"FT.{name}", "i", "*", "LIMIT", 1, 2)  # Redis limits the count, not offset + count
    assert b"exceeds maximum of 2" in client.call(f"FT.{name}", "i", "*", "LIMIT", 0, 3)


def test_the_cursor_limit(client):
    ask(client, "CONFIG", "SET", "search-index-cursor-limit", 1)
    query = "FT.AGGREGATE", "i", "*", "WITHCURSOR", "COUNT", 1
    ask(client, *query)
    assert b"limit of 1 open cursors" in client.call(*query)


def test_tuning_directives_can_be_set(client):
    ask(client, "CONFIG", "SET", "search-workers", 4, "search-fork-gc-run-interval", 5)
    ask(client, "CONFIG", "SET", "search-min-stem-len", 4)
    assert b"not configurable" in client.call("CONFIG", "SET", "search-min-stem-len", 3)
    assert ask(client, "FT.CONFIG", "GET", "WORKERS") == [[b"WORKERS", b"4"]]


def test_a_short_affix_matches_nothing(client):
    def totals():
        texts = "r*", "*d", "*h*", "re*", "w'r*'", "r*|hat"
        return [int(ask(client, "FT.SEARCH", "i", text, "DIALECT", 2)[0]) for text in texts]

    assert totals() == [2, 2, 2, 2, 2, 3]
    ask(client, "FT.CONFIG", "SET", "MINPREFIX", 2)
    assert totals() == [0, 0, 0, 2, 2, 1]


@pytest.mark.parametrize("command", ["FT.SEARCH", "FT.AGGREGATE"])
def test_expansions_are_cut_with_a_warning(client, command):
    for number in range(3):
        ask(client, "HSET", f"{{one}}{number}", "t", f"word{number}")
    client.call("HELLO", 3)
    for limit, warnings in (3, b"*0"), (2, b"*1\r\n+Max prefix expansions limit was reached"):
        ask(client, "CONFIG", "SET", "search-max-prefix-expansions", limit)
        for text in "wor*", "%word%":
            reply = client.call(command, "i", text)
            assert reply.endswith(b":%d\r\n+warning\r\n%b\r\n" % (limit, warnings))
    client.call("HELLO", 2)


@pytest.mark.parametrize("command", ["FT.SEARCH", "FT.AGGREGATE"])
def test_a_timeout_can_be_a_warning(client, command):
    query = command, "i", "|".join(["@t:*"] * 3000), "TIMEOUT", 1, "DIALECT", 2
    ask(client, "FT.CONFIG", "SET", "ON_TIMEOUT", "RETURN")
    client.call("HELLO", 3)
    assert client.call(*query).endswith(b"+warning\r\n*1\r\n+Timeout limit was reached\r\n")
    client.call("HELLO", 2)


@pytest.mark.parametrize("tail", ["", "WITHCURSOR"])
@pytest.mark.parametrize("query", ["wor* VSIM @v aaaa", "red VSIM @v aaaa FILTER wor*"])
def test_a_hybrid_query_warns_of_cut_expansions(client, query, tail):
    vector = "VECTOR", "FLAT", 6, "TYPE", "FLOAT32", "DIM", 1, "DISTANCE_METRIC", "L2"
    ask(client, "FT.ALTER", "i", "SCHEMA", "ADD", "v", *vector)
    ask(client, "HSET", "a", "t", "word1 word2")
    for limit, warnings in (2, []), (1, [b"Max prefix expansions limit was reached"]):
        ask(client, "CONFIG", "SET", "search-max-prefix-expansions", limit)
        reply = ask(client, *f"FT.HYBRID i SEARCH {query} {tail}".split())
        assert reply[reply.index(b"warnings") + 1] == warnings
