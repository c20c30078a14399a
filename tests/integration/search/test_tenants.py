"""Tests that tenants (ACL users with separate keys) cannot read or change each other's indexes.

Also tests how search indexes count toward the server's memory use and limit.
"""

import threading

import pytest

from tests.support.datasets import ask
from tests.support.migrations import run
from tests.support.search import index_info
from tests.support.servers import Configuration

pytestmark = pytest.mark.long

OK = b"+OK\r\n"
DESCRIBING = ("FT.INFO i", "FT.INFO alias", "FT.EXPLAIN i x", "FT.EXPLAINCLI i x", "FT.ALIASLIST i")
WHOLE_INDEX = (
    *("FT.SYNDUMP i", "FT.SYNDUMP alias", "FT.SYNUPDATE i 2 x"),
    *("FT.ALTER i SCHEMA ADD a TAG", "FT._ALTERIFNX alias SCHEMA ADD b TAG"),
    *("FT.ALIASADD x i", "FT._ALIASADDIFNX y i", "FT.ALIASUPDATE z i", "FT.ALIASUPDATE taken own"),
    *("FT.ALIASDEL alias", "FT._ALIASDELIFX spare", "FT.DROPINDEX i"),
)
DROPS = ("FT.DROP i KEEPDOCS", "FT._DROPIFX i", "FT._DROPINDEXIFX alias", "FT.DROPINDEX i DD")


@pytest.fixture(params=[1, 3])
def server(server_pool, request):
    server = server_pool.get(Configuration(shards=request.param))
    run(server, "FT.CREATE i PREFIX 1 doc: SCHEMA t TEXT n NUMERIC")
    run(server, "FT.CREATE own PREFIX 1 own: SCHEMA t TEXT")
    for alias in "alias", "taken", "spare":
        run(server, f"FT.ALIASADD {alias} i")
    run(server, "FT.SYNUPDATE i secret boy kid")
    yield server
    run(server, "ACL DELUSER tenant")
    run(server, "FLUSHALL")


def log_in(server, client, rules):
    run(server, f"ACL SETUSER tenant reset on nopass +@all ~own:* {rules}")
    assert client.call("AUTH", "tenant", "x") == OK


@pytest.mark.parametrize("rules", ["", "~doc:1*", "~doc", "(+get ~other*)"])
def test_the_whole_index_needs_all_its_keys(server, rules):
    with server.client() as client:
        log_in(server, client, rules)
        for line in (*WHOLE_INDEX, *DROPS, *(() if rules == "~doc:1*" else DESCRIBING)):
            words = line.split()
            assert client.call(*words).startswith(b"-NOPERM"), line
            assert client.pipeline([("MULTI",), words, ("EXEC",)])[-1][4:11] == b"-NOPERM", line
            assert b"NOPERM" in client.call("EVAL", "return redis.call(unpack(ARGV))", 0, *words)
        log_in(server, client, "~doc*")
        for line in (*DESCRIBING, *WHOLE_INDEX):
            ask(client, *line.split())


@pytest.mark.parametrize("rules", ["~[a-d]?c:*", "%R~*", "(+get ~doc:*)"])
def test_any_pattern_or_selector_that_covers_the_prefix_is_enough(server, rules):
    with server.client() as client:
        log_in(server, client, rules)
        if not rules.startswith("~"):
            assert client.call("FT.DROPINDEX", "i", "DD").startswith(b"-NOPERM")
        for line in (*DESCRIBING, *WHOLE_INDEX):
            ask(client, *line.split())


def test_a_shared_index_shows_nothing_of_other_tenants(server):
    def described():
        words = ask(client, "FT.INFO", "i")
        return {**dict(zip(words[::2], words[1::2], strict=True)), b"number_of_uses": 0}

    with server.client() as client:
        log_in(server, client, "~doc:1*")
        run(server, "HSET doc:1 t boy")
        before = described()
        run(server, "HSET doc:2 t other")
        run(server, "HSET doc:3 n bad")
        assert int(index_info(server, "i")["hash_indexing_failures"]) == 1
        assert described() == before
        assert b"secret" in run(server, "FT.EXPLAIN i boy")
        assert b"secret" not in ask(client, "FT.EXPLAIN", "i", "boy")
        assert ask(client, "FT.SEARCH", "i", "kid", "NOCONTENT") == [b"1", b"doc:1"]


def test_shards_agree_while_permissions_change(server):
    def toggle():
        with server.client() as other:
            while not done.is_set():
                for pattern in "~x*", "~doc:*":
                    ask(other, "ACL", "SETUSER", "tenant", "resetkeys", pattern)

    done, thread = threading.Event(), threading.Thread(target=toggle)
    with server.client() as client, server.client() as admin:
        log_in(server, client, "")
        thread.start()
        try:
            for number in range(200):
                command = "FT.ALIASADD", number, "i"
                assert (client.call(*command) == OK) != (admin.call(*command) == OK)
        finally:
            done.set()
            thread.join()


def index_memory(server):
    return int(run(server, "INFO search").split(b"memory_indexes:")[1].split()[0])


def test_synonyms_are_compact_and_count_once(server):
    before = index_memory(server)
    with server.client() as client:
        for group in range(80):
            ask(client, "FT.SYNUPDATE", "i", group, *(f"{group}w{n}" for n in range(1000)))
    assert 80_000 * 30 < index_memory(server) - before < 80_000 * 60


def test_a_definition_counts_once(server):
    before = index_memory(server)
    run(server, "FT.CREATE wide SCHEMA " + " ".join(f"f{n} NUMERIC" for n in range(500)))
    assert 500 * 1500 < index_memory(server) - before < 500 * 3000
    run(server, "FT.DROPINDEX wide")
    assert index_memory(server) == before


def test_a_full_server_refuses_only_additions(server):
    run(server, "CONFIG SET maxmemory 1")
    try:
        with server.client() as client:
            for line in "FT.SYNUPDATE i 2 x", "FT.CREATE j SCHEMA t TEXT", "FT.ALIASADD x i":
                assert client.call(*line.split()).startswith(b"-OOM")
                script = "return redis.call(unpack(ARGV))"
                assert b"OOM" in client.call("EVAL", script, 0, *line.split())
            assert client.call("FT.DROPINDEX", "i") == OK
    finally:
        run(server, "CONFIG SET maxmemory 0")
