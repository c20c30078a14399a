"""Tests waiting for a search index to be built, and expiry of cursors and temporary indexes."""

from collections.abc import Iterator

import pytest

from tests.support.migrations import PATIENCE_SECONDS, run
from tests.support.patience import until
from tests.support.replicas import call, info, restart, running
from tests.support.search import CREATE, add_documents, found, index_info
from tests.support.servers import ROOT, Shardis

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]
SLOW = ("FT.CREATE", "slow", "SCHEMA", "n", "AS", "endless", "TEXT")


class WithEndlessBuilds(Shardis):
    def command(self) -> list[str]:
        words = super().command()
        at = words.index("router.main")
        words[at - 1 : at + 1] = "-P", str(ROOT / "tests/support/endless_builds.py")
        return words


@pytest.fixture(scope="module", params=[1, 2])
def server(request: pytest.FixtureRequest) -> Iterator[Shardis]:
    with running(shards=request.param, kind=WithEndlessBuilds) as server:
        add_documents(server, range(3000))
        run(server, CREATE)
        yield server


def test_the_timeout_covers_the_wait_for_a_build(server):
    with server.client(PATIENCE_SECONDS) as client:
        assert len(found(client)) == 3000
        client.call(*SLOW)
        for name in ("FT.SEARCH", "FT.AGGREGATE"):
            query = (name, "slow", "@endless:none", "TIMEOUT", 20)
            alone, after = client.pipeline([query, ("PING",)])
            assert after == b"+PONG\r\n"
            in_block = client.pipeline([("MULTI",), query, ("EXEC",)])[-1]
            in_script = client.call("EVAL", "return redis.pcall(unpack(ARGV))", 0, *query)
            for reply in (alone, in_block, in_script):
                assert b"Timeout limit was reached" in reply
            assert b"Unknown argument" in client.call(*query, "NONSENSE")
        assert index_info(server, "slow")["indexing"] == b"1"
        assert len(found(client)) == 3000
        assert client.call("FT.DROPINDEX", "slow") == b"+OK\r\n"


def test_only_queries_on_new_fields_wait_after_an_alter(server):
    with server.client(PATIENCE_SECONDS) as client:
        client.call("FT.CREATE", "slow", "SCHEMA", "color", "TAG")
        client.call("FT.ALIASADD", "alias", "slow")
        assert len(found(client, index="slow")) == 3000
        _, old, new, unqualified = client.pipeline(
            [
                ("FT.ALTER", "slow", "SCHEMA", "ADD", *SLOW[3:]),
                ("FT.SEARCH", "slow", "@color:{red}", "TIMEOUT", 600_000),
                ("FT.SEARCH", "alias", "@endless:none", "TIMEOUT", 1),
                ("FT.SEARCH", "slow", "none", "TIMEOUT", 1),
            ]
        )
        assert old.startswith(b"*21\r\n:3000\r\n")
        assert b"being built" in new
        assert b"being built" in unqualified
        assert client.call("FT.DROPINDEX", "slow") == b"+OK\r\n"


def test_an_idle_temporary_index_goes_with_its_documents(server):
    for name, seconds in ("kept", 3600), ("gone", 0):
        run(server, f"HSET {name} n 1")
        run(server, f"FT.CREATE {name} PREFIX 1 {name} TEMPORARY {seconds} SCHEMA n TAG")
    until(lambda: call(server, "EXISTS", "gone") == b":0\r\n")
    assert run(server, "FT._LIST") == [b"docs", b"kept"]
    run(server, "FT.DROPINDEX kept DD")


def test_an_abandoned_cursor_counts_as_memory_until_it_expires(server):
    def size():
        return int(info(server, "search")["search_index_0"].split("memory=")[1].split(",")[0])

    until(lambda: ",docs=3000," in info(server, "search")["search_index_0"])
    before, padding = size(), "x" * 1000
    rows = f"APPLY '{padding}' AS p SORTBY 1 @n MAX 3000"
    query = f"FT.AGGREGATE docs * {rows} TIMEOUT 0 WITHCURSOR COUNT 1"
    _, lasting = run(server, query)
    until(lambda: size() > before + 2_000_000)
    _, abandoned = run(server, f"{query} MAXIDLE 1000")  # it may expire before any INFO
    assert int(abandoned) != 0
    run(server, f"FT.CURSOR DEL docs {int(lasting)}")
    until(lambda: size() < before + 100_000)


def test_loading_includes_the_indexes_until_the_directive_says_otherwise():
    with (
        running(shards=1, kind=WithEndlessBuilds) as primary,
        running(shards=1, kind=WithEndlessBuilds) as replica,
    ):
        call(primary, "EVAL", "for n = 1, 2000 do redis.call('HSET', n, 'n', n) end", 0)
        call(primary, *SLOW)
        restart(primary, "SAVE", wait=False)
        until(lambda: float(info(primary, "persistence").get("loading_indexed_perc", 0)) > 0)
        assert call(primary, "DBSIZE").startswith(b"-LOADING")
        run(primary, "CONFIG SET search-wait-on-load no")
        until(lambda: call(primary, "DBSIZE") == b":2000\r\n")
        assert info(primary, "search")["search_indexes_building"] == "1"
        run(primary, "CONFIG SET repl-diskless-sync-delay 0")
        call(replica, "REPLICAOF", "127.0.0.1", primary.port)
        until(lambda: info(replica)["master_link_status"] == "up")
        assert call(replica, "DBSIZE").startswith(b"-LOADING")
        assert info(replica, "persistence")["loading"] == "1"
        run(primary, "FT.DROPINDEX slow")  # the stream is applied meanwhile
        until(lambda: call(replica, "DBSIZE") == b":2000\r\n")
