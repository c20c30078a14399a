"""Importing from Redis: index definitions are kept, and only unsupported types are left out."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from persistence.rdb.definitions import definitions_in, search_commands
from persistence.rdb.loader import RdbLoader
from replication.replica.rdb_splitter import RdbSplitter
from shardctl.common.client import Target
from shardctl.common.type_filter import TypeFilter
from shardctl.migrate.key_types import module_commands
from shards.keyspace.keyspace import Keyspace
from shards.modules.search.schema.parser import parse_create
from shards.modules.search.schema.serialized import expanded
from tests.integration.test_shardctl_exchange import import_, loaded, oracle, text
from tests.support.migrations import AT_ONCE, migrate, run, shardctl
from tests.support.patience import until
from tests.support.search import search
from tests.support.servers import Configuration, Oracle, Shardis

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]

SNAPSHOT = Path(__file__).parents[1] / "data" / "redisearch-2.10.rdb"
"""An RDB saved by Redis 7.2, with four search indexes.

They are `i` (see CREATE), `j`, `shape` (GEOSHAPE) and `sound` (PHONETIC).
"""
CREATE = (
    "FT.CREATE i PREFIX 1 doc: LANGUAGE french TEMPORARY 5000 STOPWORDS 1 le SCHEMA t TEXT "
    "WEIGHT 2 g TAG SEPARATOR ; SORTABLE n NUMERIC INDEXMISSING "
    "v VECTOR HNSW 10 TYPE FLOAT32 DIM 2 DISTANCE_METRIC COSINE M 8 EF_RUNTIME 70 "
    "w VECTOR FLAT 6 TYPE FLOAT16 DIM 3 DISTANCE_METRIC IP"
)
BEFORE = ("SET a 1", "ARSET array 5 x 12 1.5", "ARINSERT ring q", "EXPIRE ring 999", "SET b 2")
DURING = (
    *("ARSET new 0 x", "SET old 1", "RENAME new old", "SET c 3", "COPY array c REPLACE"),
    *("ARSET reused 0 x", "SET reused 4", "RENAME reused d", "ARSET ring 1 y"),
)
KEPT = {b"a": b"1", b"b": b"2", b"d": b"4"}


def stored_commands():
    splitter = RdbSplitter(16)
    for byte in SNAPSHOT.read_bytes():
        splitter.feed(bytes([byte]))
    splitter.feed(b"")
    loader = RdbLoader(Keyspace(16), SNAPSHOT.read_bytes())
    assert loader.step(10**9)
    assert definitions_in(splitter) == definitions_in(loader)
    return search_commands(definitions_in(loader))


def test_a_snapshot_holds_the_whole_definition():
    (creation,) = (one for one in expanded(stored_commands()) if one[:2] == [b"FT.CREATE", b"i"])
    assert parse_create(creation) == parse_create(CREATE.encode().split())


def test_indexes_that_cannot_be_decoded_are_named():
    ((*start, _, payload),) = stored_commands()
    first = next(expanded([[*start, b"23", payload]]))[1]
    (note,) = expanded([[*start, b"23", payload[:30]]])
    assert note[1] == b"SKIPPED"
    notes = list(expanded([[*start, b"99", payload]]))
    assert notes[0][1:3] == [b"SKIPPED", first]
    assert b"version 99" in notes[0][3]


def test_indexes_arrive_with_a_file_and_with_every_full_sync(own_server, tmp_path):
    output = import_(SNAPSHOT, tmp_path)
    assert "'shape' is left out: Field type GEOSHAPE" in output
    primary = Shardis(Configuration(shards=2, extra=AT_ONCE))
    shutil.copyfile(SNAPSHOT, primary.directory / "dump.rdb")
    try:
        primary.start()
        replica = own_server(shards=1)
        run(replica, f"REPLICAOF 127.0.0.1 {primary.port}")
        until(lambda: "master_link_status:up" in replica.info("replication"))
        for server in primary, replica:
            assert search(server, "boy", "al") == {b"doc:1"}
            assert search(server, "@g:{x}", "j") == {b"j:1"}
            until(lambda server=server: "name=sound" in server.info("search"))
            assert "'sound' could not be copied" in shardctl(server, "doctor", code=1).output
        run(primary, "FT.DROPINDEX shape")
        run(primary, "FT.CREATE sound SCHEMA t TEXT")
        until(lambda: "skipped" not in replica.info("search"))
    finally:
        primary.kill()


def test_import_leaves_out_the_values_of_any_module(tmp_path):
    module = b"\x07" + text("m") + b"\x81" + b"\x11" * 8 + b"\x02\x01\x05\x01x\x00"
    expiry, key = b"\xfc" + b"\x01" + bytes(7), b"\0" + text("k") + text("v")
    (path := tmp_path / "in.rdb").write_bytes(
        b"REDIS0011" + expiry + module + key + b"\xff" + bytes(8)
    )
    assert "--skip-unsupported" in import_(path, tmp_path / "data", code=1)
    assert "Left out: key 'm' in database 0" in import_(
        path, tmp_path / "data", "--skip-unsupported"
    )
    assert loaded(tmp_path / "data" / "dump.rdb")[0] == {b"k": b"v"}
    path.write_bytes(path.read_bytes()[:30])
    assert "cannot be loaded" in import_(path, tmp_path / "other", "--skip-unsupported", code=1)


def test_import_leaves_out_the_commands_of_an_aof(tmp_path):
    source = Oracle("--appendonly", "yes", "--appendfsync", "always", release="redis8").start()
    try:
        for line in (*BEFORE, "BGREWRITEAOF"):
            run(source, line)
        until(lambda: "aof_rewrite_in_progress:0" in source.info("persistence"))
        for line in DURING:
            run(source, line)
        output = import_(source.directory / "appendonlydir", tmp_path, "--skip-unsupported")
    finally:
        source.kill()
    assert all(f"key '{key}'" in output for key in ("array", "ring", "new"))
    assert loaded(tmp_path / "dump.rdb")[0] == KEPT


@pytest.mark.parametrize("mode", ["replica", "scan"])
def test_migrate_leaves_out_unsupported_types(own_server, monkeypatch, mode):
    target = own_server(shards=2)
    with oracle("redis8") as source:
        for line in BEFORE:
            run(source, line)
        assert "--skip-unsupported" in migrate(source, target, f"--mode={mode}", code=1)

        def write(_, names=None):  # with names, it is called before the sync
            for line in () if names else DURING:
                run(source, line)

        monkeypatch.setattr("shardctl.migrate.command.Migration._copy_settings", write)
        options = f"--mode={mode}", "--skip-unsupported", "--yes", "--json"
        report = json.loads(migrate(source, target, *options))
    assert (report["stage"], report["left_out"]) == ("done", {"array": 4})
    assert {one["key"] for one in report["left_out_keys"]} == {"array", "ring", "old", "c"}
    assert {key: run(target, f"GET {key.decode()}") for key in run(target, "KEYS *")} == KEPT


def test_a_module_command_needs_no_dot_to_be_left_out():
    with oracle("redis8") as source:
        known = module_commands(Target("127.0.0.1", source.port))
    assert "vadd" in known
    assert "set" not in known
    types = TypeFilter(module_commands=known | {"exset"})
    assert types.translate([b"EXSET", b"key", b"1"]) == []
    # An AOF comes with no list of module commands.
    assert types.translate([b"EXAPPEND", b"key", b"1"]) == []
    for words in [b"VREM", b"set", b"a"], [b"NEWER", b"string", b"1"]:
        assert types.translate(words) == [words]
    assert types.names == {b"key"}
