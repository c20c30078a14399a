"""A rebuild keeps the memory that its index had, and gets more only within maxmemory."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.support import replicas
from tests.support.migrations import run
from tests.support.patience import until
from tests.support.replicas import OK
from tests.support.search import LARGE, STOPPED, add_tagged, query, search, used

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

DOCUMENTS = 1000


def start(own_server, shards=2, files="aof"):
    options = ("--appendonly", "yes") if files == "aof" else ("--save", "3600 1")
    return own_server(shards=shards, workers=1, extra=options)


def set_limit(server, size: int) -> None:
    run(server, f"CONFIG SET maxmemory {size}")
    extra = *server.configuration.extra, "--maxmemory", str(size)
    server.configuration = replace(server.configuration, extra=extra)


def count(server) -> int:
    return len(search(server, index="large"))


@pytest.mark.parametrize("shards", [1, 2])
def test_a_swap_gives_up_an_index_only_if_it_has_outgrown_the_limit(own_server, shards):
    server = start(own_server, shards)
    run(server, LARGE)
    add_tagged(server, DOCUMENTS // 2)
    add_tagged(server, DOCUMENTS // 2, database=1)
    add_tagged(server, DOCUMENTS * 2, database=2)
    assert count(server) == DOCUMENTS // 2
    set_limit(server, limit := used(server) * 9 // 10)
    run(server, "SWAPDB 0 1")
    assert count(server) == DOCUMENTS // 2
    run(server, "SWAPDB 0 2")
    assert query(server, "large").startswith(STOPPED)
    until(lambda: used(server) < limit)
    replicas.restart(server)
    assert query(server, "large").startswith(STOPPED)
    run(server, "SWAPDB 2 0")
    assert count(server) == DOCUMENTS // 2


@pytest.mark.parametrize("files", ["aof", "rdb"])
@pytest.mark.parametrize("skipped", [1, DOCUMENTS * 2])
def test_a_restart_indexes_skipped_keys_only_if_they_fit(own_server, files, skipped):
    server = start(own_server, files=files)
    add_tagged(server, skipped, prefix="doc:old")
    run(server, "CONFIG SET maxmemory 1gb")
    run(server, LARGE.replace("SCHEMA", "SKIPINITIALSCAN SCHEMA"))
    add_tagged(server, DOCUMENTS // 2)
    assert count(server) == DOCUMENTS // 2
    set_limit(server, limit := used(server) * 9 // 10)
    replicas.restart(server)
    if skipped == 1:
        assert count(server) == DOCUMENTS // 2 + 1
    else:
        assert query(server, "large").startswith(STOPPED)
        until(lambda: used(server) < limit)


def test_a_restart_gives_up_a_skipped_field_alone(own_server):
    server = start(own_server)
    run(server, "FT.CREATE large SCHEMA n NUMERIC")
    add_tagged(server, DOCUMENTS)
    assert count(server) == DOCUMENTS
    set_limit(server, used(server) * 4 // 3)
    run(server, "FT.ALTER large SKIPINITIALSCAN SCHEMA ADD words TAG")
    until(lambda: any(b"BUILT" in one.read_bytes() for one in server.directory.rglob("*.incr.aof")))
    replicas.restart(server)
    assert query(server, "large", "@words:{x}").startswith(STOPPED)
    assert len(search(server, "@n:[0 inf]", "large")) == DOCUMENTS


@pytest.mark.parametrize(("shards", "files"), [(1, "aof"), (2, "aof"), (2, "rdb")])
def test_writes_cannot_take_the_room_of_a_crashed_shards_index(own_server, shards, files):
    server, room, value = start(own_server, shards, files), 2 << 20, bytes(100_000)
    run(server, LARGE)
    add_tagged(server, DOCUMENTS * 2)
    assert count(server) == DOCUMENTS * 2
    set_limit(server, limit := used(server) + room)
    run(server, "SAVE")
    replicas.crash(server, "shard0")
    server.wait_until_loaded()
    with server.client(60) as client:
        replies = client.pipeline(("SET", f"new:{n}", value) for n in range(200))
    assert replies.count(OK) * len(value) > room // 4
    assert count(server) == DOCUMENTS * 2
    assert used(server) < limit * 1.1
