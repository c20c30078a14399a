"""An index's first build stops at maxmemory, says so, and never answers from what it has so far.

An index that was complete over the same keys is rebuilt regardless.
"""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from shardctl.common.client import Client, Target
from shardctl.diagnosis.doctor import examine
from tests.support import replicas
from tests.support.migrations import run
from tests.support.patience import until
from tests.support.replicas import OK, call
from tests.support.resp_client import parse
from tests.support.search import CREATE, LARGE, STOPPED, index_info, query, search, used

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

DOCUMENTS = 2000
ALTER = "FT.ALTER docs SCHEMA ADD words TAG"


@pytest.fixture(params=[1, 3], ids=["one-shard", "three-shards"])
def server(request, own_server):
    """A server at 75% of maxmemory, whose small index `docs` fits."""
    server = own_server(shards=request.param, workers=1, extra=("--appendonly", "yes"))
    run(server, CREATE)
    with server.client(60) as client:
        client.pipeline(
            ("HSET", f"doc:{n}", "n", n, "words", ",".join(f"w{n}x{i}" for i in range(100)))
            for n in range(DOCUMENTS)
        )
    assert len(search(server)) == DOCUMENTS
    call(server, "CONFIG", "SET", "maxmemory", used(server) * 4 // 3)
    return server


def shape(server) -> dict:
    return json.loads(parse(call(server, "SHARDIS", "SHARDS")).value)


def restart(server) -> None:
    limit = "--maxmemory", replicas.info(server, "memory")["maxmemory"]
    server.configuration = replace(server.configuration, extra=server.configuration.extra + limit)
    replicas.restart(server)


@pytest.mark.sample(server=3)
def test_a_build_stops_and_starts_over_with_more_memory(server):
    before = used(server)
    run(server, LARGE)
    assert query(server, "large").startswith(STOPPED)
    assert call(server, "FT.AGGREGATE", "large", "*", "TIMEOUT", 60_000).startswith(STOPPED)
    until(lambda: used(server) < before * 1.05)
    assert call(server, "HSET", "doc:new", "words", "late") == b":1\r\n"
    info = index_info(server, "large")
    assert (int(info["indexing"]), info["Index Errors"][-1]) == (0, b"OOM failure")
    assert float(info["percent_indexed"]) < 1
    until(lambda: "Stopped building the search index 'large'" in server.log())
    with Client(Target("127.0.0.1", server.port)) as client:
        assert any("'large' ran out of memory" in one.what for one in examine(client)[1].findings)

    assert call(server, "CONFIG", "SET", "maxmemory", "1gb") == OK
    assert len(search(server, index="large")) == DOCUMENTS + 1
    assert index_info(server, "large")["Index Errors"][-1] == b"OK"


def test_many_small_builds_are_limited_together(server):
    call(server, "CONFIG", "SET", "maxmemory", 0)
    call(server, "SETRANGE", "ballast", 50_000_000, "x")  # so that each index is a tiny share
    maximum, tenants = used(server) + 3_000_000, range(100, 200)
    call(server, "CONFIG", "SET", "maxmemory", maximum)
    creations = [f"FT.CREATE t{n} PREFIX 1 doc:{n} SCHEMA words TAG" for n in tenants]
    with server.client(60) as client:
        client.pipeline(map(str.split, ["MULTI", *creations, "EXEC"]))
    stopped = [query(server, f"t{n}").startswith(STOPPED) for n in tenants]
    assert any(stopped)
    until(lambda: call(server, "SET", "a", 1) == OK)


def test_a_query_that_finishes_the_build_itself_stops_it_too(server):
    block = ["MULTI", LARGE, "FT.SEARCH large * TIMEOUT 0", "EXEC"]
    with server.client(60) as client:
        assert STOPPED in client.pipeline(map(str.split, block))[-1]
    run(server, "FT.DROPINDEX large DD")
    assert call(server, "DBSIZE") == b":0\r\n"


def test_a_field_that_does_not_fit_leaves_the_others_usable(server):
    run(server, ALTER)
    assert query(server, "docs", "@words:{w7x7}").startswith(STOPPED)
    assert search(server, "@n:[7 7]") == {b"doc:7"}
    assert call(server, "CONFIG", "SET", "maxmemory", 0) == OK
    assert search(server, "@words:{w7x7}") == {b"doc:7"}


@pytest.mark.parametrize("preamble", [None, "yes", "no"])
def test_the_other_fields_stay_usable_after_a_restart(server, preamble):
    run(server, ALTER)
    assert query(server, "docs", "@words:{w7x7}").startswith(STOPPED)
    if preamble:
        until(lambda: index_info(server, "docs")["Index Errors"][-1] != b"OK")
        run(server, f"CONFIG SET aof-use-rdb-preamble {preamble}")
        rewrite_aof(server)
    restart(server)
    assert len(search(server, "@n:[0 inf]")) == DOCUMENTS
    assert query(server, "docs", "@words:{w7x7}").startswith(STOPPED)
    assert call(server, "CONFIG", "SET", "maxmemory", 0) == OK
    assert search(server, "@words:{w7x7}") == {b"doc:7"}


@pytest.mark.parametrize("change", [LARGE, ALTER], ids=["create", "alter"])
def test_a_new_shard_does_not_build_what_was_stopped(server, change):
    index, before = change.split()[1], used(server)
    run(server, change)
    assert query(server, index, "@words:{w7x7}").startswith(STOPPED)
    shards = server.configuration.shards + 1
    assert call(server, "CONFIG", "SET", "shards", shards) == OK
    until(lambda: not shape(server)["changing"])
    assert shape(server)["shards"] == shards
    until(lambda: used(server) < before * 1.2)
    assert len(search(server, "@n:[0 inf]")) == DOCUMENTS
    assert call(server, "CONFIG", "SET", "maxmemory", 0) == OK
    tags = "|".join(f"w{n}x7" for n in range(50))
    assert len(search(server, f"@words:{{{tags}}}", index=index)) == 50


def test_a_restart_and_a_replica_still_load(server, own_server):
    run(server, LARGE)
    assert query(server, "large").startswith(STOPPED)
    restart(server)
    assert len(search(server)) == DOCUMENTS
    assert query(server, "large").startswith(STOPPED)
    until(lambda: call(server, "SET", "a", 1) == OK)
    replica = own_server(shards=1, workers=1, extra=("--maxmemory", "1mb"))
    replicas.follow(replica, server)
    until(lambda: query(replica, "large").startswith(STOPPED))
    assert len(search(replica)) == DOCUMENTS
    run(server, "CONFIG SET maxmemory 0")
    until(lambda: query(replica, "large").startswith(b"*"))
    assert len(search(replica, index="large")) == DOCUMENTS


def rewrite_aof(server) -> None:
    assert call(server, "BGREWRITEAOF").startswith(b"+")
    replicas.await_info(server, "persistence", aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)


def crash(server) -> None:
    replicas.crash(server, "shard0")
    server.wait_until_loaded()


@pytest.mark.sample(files="aof")
@pytest.mark.parametrize("files", ["aof", "rdb"])
def test_a_complete_index_is_rebuilt_far_above_maxmemory(own_server, files):
    limit = "--maxmemory", "8mb"
    options = ("--appendonly", "yes") if files == "aof" else ("--save", "3600 1")
    server = own_server(shards=2, workers=1, extra=(*limit, *options, *replicas.PROMPT))
    run(server, "FT.CREATE docs SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 1024 DISTANCE_METRIC L2")
    with server.client(60) as client:
        writes = (("HSET", f"doc:{n}", "v", b"A" * 4096) for n in range(1500))
        client.pipeline([("MULTI",), *writes, ("EXEC",)])
    assert len(search(server)) == 1500
    until(lambda: used(server) > 11 << 20)
    reload = "DEBUG LOADAOF" if files == "aof" else "DEBUG RELOAD"
    for event in replicas.restart, crash, lambda _: run(server, reload):
        event(server)
        assert len(search(server)) == 1500
    replica = own_server(shards=1, workers=1, extra=(*limit, "--replica-ignore-maxmemory", "no"))
    replicas.follow(replica, server)
    assert len(search(replica)) == 1500
    replica.stop()
    server.configuration = replace(server.configuration, shards=3)
    replicas.restart(server)
    assert len(search(server)) == 1500


@pytest.mark.parametrize("change", [LARGE, ALTER], ids=["create", "alter"])
def test_a_stopped_build_that_has_since_finished_is_rebuilt(server, change):
    index, limit = change.split()[1], replicas.info(server, "memory")["maxmemory"]
    run(server, change)
    assert query(server, index, "@words:{w7x7}").startswith(STOPPED)
    rewrite_aof(server)
    run(server, "CONFIG SET maxmemory 0")
    assert search(server, "@words:{w7x7}", index) == {b"doc:7"}
    run(server, f"CONFIG SET maxmemory {limit}")
    restart(server)
    assert search(server, "@words:{w7x7}", index) == {b"doc:7"}


def test_a_restart_gives_up_only_the_field_that_never_fitted(server):
    run(server, "FT.ALTER docs SCHEMA ADD n AS m NUMERIC")
    assert search(server, "@m:[7 7]") == {b"doc:7"}
    run(server, ALTER)
    assert query(server, "docs", "@words:{w7x7}").startswith(STOPPED)
    run(server, "CONFIG SET maxmemory 2mb")
    restart(server)
    assert search(server, "@m:[7 7]") == {b"doc:7"}
    assert query(server, "docs", "@words:{w7x7}").startswith(STOPPED)


@pytest.mark.parametrize("event", ["crash", "crash without aof", "restart during the build"])
def test_a_first_build_stays_limited(server, event):
    if event == "crash without aof":
        server.let_shards_crash_alone()
        run(server, "CONFIG SET appendonly no")
        run(server, "SAVE")  # with several shards, the others must tell it about the build
    run(server, LARGE)
    if event == "restart during the build":
        restart(server)
    else:
        assert query(server, "large").startswith(STOPPED)
        if event == "crash without aof" and server.configuration.shards == 1:
            run(server, "SAVE")
        crash(server)
    assert query(server, "large").startswith(STOPPED)
    until(lambda: call(server, "SET", "a", 1) == OK)


@pytest.mark.parametrize(("count", "size", "fits"), [(600, 100_000, True), (6000, 1, False)])
def test_a_build_evicts_until_nothing_is_left(server, count, size, fits):
    run(server, "CONFIG SET maxmemory 0 maxmemory-policy volatile-lru appendonly no")
    with server.client(60) as client:
        client.pipeline(("HSET", f"lasting:{n}", "n", n) for n in range(40_000))
        client.pipeline(("SET", f"cached:{n}", b"x" * size, "EX", 9000) for n in range(count))
    run(server, f"CONFIG SET maxmemory {used(server)}")
    run(server, LARGE)
    assert query(server, "large").startswith(STOPPED) != fits
    assert not fits or len(search(server, index="large")) == DOCUMENTS
    assert (0 < int(replicas.info(server, "stats")["evicted_keys"]) < count) == fits
    until(lambda: call(server, "SET", "a", 1) == OK)
