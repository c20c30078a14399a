"""Replicas and restored backups give up the index builds that their primary has given up."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from tests.support import backups, replicas
from tests.support.migrations import run
from tests.support.patience import until
from tests.support.replicas import OK, await_sync, call, follow, full_syncs
from tests.support.search import CREATE, LARGE, STOPPED, add_tagged, query, search
from tests.support.servers import free_port

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

DOCUMENTS = 1000
ALTER = "FT.ALTER docs SCHEMA ADD words TAG"
MATCH = "@words:{doc7x7}"


@pytest.fixture
def start(own_server):
    def start(shards, *more):
        options = "--appendonly", "yes", *replicas.PROMPT, *map(str, more)
        return own_server(shards=shards, workers=1, extra=options)

    return start


@pytest.fixture
def primary(start):
    """Has room for the index `docs`, but not for its words."""
    server = start(2)
    run(server, CREATE)
    add_tagged(server, DOCUMENTS)
    assert len(search(server)) == DOCUMENTS
    run(server, f"CONFIG SET maxmemory {used(server) * 3 // 2}")
    return server


def used(server) -> int:
    """Return the memory that counts towards maxmemory."""
    memory = replicas.info(server, "memory")
    return int(memory["used_memory"]) - int(memory["mem_not_counted_for_evict"])


def limit_of(server) -> int:
    return int(replicas.info(server, "memory")["maxmemory"])


def has_note(server, pattern: bytes) -> bool:
    """Whether the first shard has logged a note about a build."""
    paths = server.directory.glob("**/appendonlydir/*.incr.aof")
    return any(re.search(pattern, one.read_bytes()) for one in paths if "shard-1" not in one.parts)


def await_stop(server, index: str, limit: int) -> None:
    until(lambda: query(server, index, MATCH).startswith(STOPPED) and used(server) < limit)
    assert len(search(server, "@n:[0 inf]")) == DOCUMENTS


@pytest.mark.parametrize("change", [LARGE, ALTER], ids=["create", "alter"])
def test_replicas_stop_and_resume_with_their_primary(primary, start, change):
    index, limit, early, late = change.split()[1], limit_of(primary), start(1), start(3)
    follow(early, primary)
    run(primary, change)
    await_stop(primary, index, limit)
    await_stop(early, index, limit)
    follow(late, primary)
    await_stop(late, index, limit)

    extra = *late.configuration.extra, "--replicaof", "127.0.0.1", str(primary.port)
    late.configuration = replace(late.configuration, extra=extra)
    # SHUTDOWN is refused until the first AOF after a full sync is written.
    replicas.await_info(late, "persistence", aof_rewrite_in_progress=0, aof_rewrite_scheduled=0)
    replicas.restart(late)
    await_sync(primary, late)
    run(late, "CONFIG SET maxmemory 1gb replica-ignore-maxmemory no")
    assert query(late, index, MATCH).startswith(STOPPED)

    run(late, f"REPLICAOF 127.0.0.1 {free_port()}")  # it learns the rest by a partial resync
    run(primary, "CONFIG SET maxmemory 1gb")
    assert search(primary, MATCH, index) == {b"doc:7"}
    follow(late, primary)
    for server in early, late:
        until(lambda server=server: query(server, index, MATCH).startswith(b"*"))
        assert search(server, MATCH, index) == {b"doc:7"}
    assert full_syncs(primary) == 2


def test_the_new_primary_decides_after_a_failover(primary, start):
    limit, heir, other = limit_of(primary), start(1), start(2)
    for replica in heir, other:
        run(replica, f"CONFIG SET maxmemory {limit}")
        follow(replica, primary)
    run(primary, LARGE)
    for server in primary, heir, other:
        await_stop(server, "large", limit)
    run(heir, "REPLICAOF NO ONE")
    for replica in primary, other:
        follow(replica, heir)
    for server in heir, primary, other:
        await_stop(server, "large", limit)
    until(lambda: call(heir, "SET", "a", 1) == OK)
    run(heir, "CONFIG SET maxmemory 0")
    for server in heir, primary, other:
        until(lambda server=server: query(server, "large").startswith(b"*"))
        assert len(search(server, index="large")) == DOCUMENTS


@pytest.mark.parametrize("fits", [False, True])
def test_a_promotion_judges_an_index_that_the_primary_had_not_completed(primary, start, fits):
    run(primary, LARGE.replace("SCHEMA", "SKIPINITIALSCAN SCHEMA"))
    replica, limit = start(2), limit_of(primary)
    run(replica, f"CONFIG SET maxmemory {1 << 30 if fits else limit}")
    follow(replica, primary)
    until(lambda: query(replica, "large").startswith(b"*"))
    assert len(search(replica, index="large")) == DOCUMENTS
    run(replica, "REPLICAOF NO ONE")
    if not fits:
        await_stop(replica, "large", limit)
    until(lambda: call(replica, "SET", "a", 1) == OK)
    assert query(replica, "large").startswith(STOPPED) != fits


def test_a_promotion_keeps_a_complete_index_above_maxmemory(primary, start):
    replica = start(1)
    run(replica, f"CONFIG SET maxmemory {limit_of(primary)}")
    follow(replica, primary)
    run(primary, "CONFIG SET maxmemory 1gb")
    run(primary, LARGE)
    until(lambda: has_note(replica, b"verdict -1"))
    run(replica, "REPLICAOF NO ONE")
    assert len(search(replica, index="large")) == DOCUMENTS
    assert call(replica, "SET", "a", 1).startswith(b"-OOM")


@pytest.mark.parametrize("change", [LARGE, ALTER], ids=["create", "alter"])
def test_a_restore_and_an_undo_do_not_build_what_did_not_fit(primary, start, tmp_path, change):
    index, limit, archive = change.split()[1], limit_of(primary), tmp_path / "archive"
    undo = "undo", archive, "-p", primary.port, "--yes"
    archive.mkdir()
    with backups.following(primary.port, archive, tmp_path):
        backups.covered_second(archive)
        run(primary, change)
        run(primary, f"FT.ALIASADD alias {index}")
        await_stop(primary, index, limit)
        until(lambda: has_note(primary, rb"verdict \d \d"))
        complete = backups.covered_second(archive)
        run(primary, "DEL " + " ".join(f"doc:{n}" for n in range(DOCUMENTS // 2)))
        backups.run(*undo, "--at", complete)  # beside the index that the server has given up
        await_stop(primary, index, limit)

        run(primary, "FLUSHALL")
        assert "did not fit in memory" in backups.run(*undo, "--before-flush")
        assert len(search(primary)) == DOCUMENTS
        assert used(primary) < limit
        backups.run(*undo, "--before-flush", "--again")
    backups.run("restore", archive, tmp_path / "restored", "--before-flush")
    restored = start(3, "--dir", tmp_path / "restored", "--maxmemory", limit)
    await_stop(restored, index, limit)
    run(restored, "CONFIG SET maxmemory 0")
    assert search(restored, MATCH, "alias") == {b"doc:7"}
