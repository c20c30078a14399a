"""An AOF of Redis is replayed with the JSON path rules of the version in its base file."""

from __future__ import annotations

import pytest

from persistence.aof.backup import BackupError
from shardctl.storage.aof_import import aof_files, load
from tests.support.migrations import run
from tests.support.rdb_writer import sealed
from tests.support.resp_client import encode, parse
from tests.support.servers import Configuration, ServerError, Shardis
from tests.support.shard import call_in

pytestmark = pytest.mark.usefixtures("ours_only")

MIXED = '{"a":1,"b":[1]}', "JSON.NUMINCRBY k $.*[?(@>0)] 1"
"""RedisJSON increments both numbers until 2.8.18 and 8.6.1, and then only the second."""


def write_aof(root, version, document, command, rdb_version=12):
    (directory := root / "appendonlydir").mkdir()
    base = b"REDIS%04d\xfa\x09redis-ver%c%b\xff" % (rdb_version, len(version), version.encode())
    (directory / "appendonly.aof.1.base.rdb").write_bytes(sealed(base))
    commands = encode("JSON.SET", "k", "$", document) + b"#TS:1\r\n" + encode(*command.split())
    (directory / "appendonly.aof.1.incr.aof").write_bytes(commands)
    (directory / "appendonly.aof.manifest").write_text(
        "file appendonly.aof.1.base.rdb seq 1 type b\nfile appendonly.aof.1.incr.aof seq 1 type i\n"
    )
    return directory


def imported(directory):
    return parse(call_in(load(aof_files(directory))[1], "JSON.GET", "k")).value


@pytest.mark.parametrize(
    ("version", "before", "command", "after"),
    [
        ("7.2.11", '{"stock":5}', "JSON.NUMINCRBY k $.stock[?(@>0)] -1", b'{"stock":4}'),
        ("8.6.0", '{"stock":5}', "JSON.NUMINCRBY k $.stock[?(@>0)] -1", b'{"stock":4}'),
        ("7.2.11", '{"a":{"b":1}}', "JSON.SET k $.a[?(@>0)] 2", b'{"a":{"b":2}}'),
        ("7.4.0", '{"a":1}', "JSON.DEL k $.a", b"{}"),
        ("8.0.3", '{"a":1}', "JSON.DEL k $.a", b"{}"),
        ("8.2.0", '{"a":1}', "JSON.DEL k $.a", None),
        ("8.8.0", *MIXED, b'{"a":1,"b":[2]}'),
        ("8.8.0", "[[1],[1,2]]", "JSON.SET k $.*[-2] 0", b"[[0],[0,2]]"),
        ("8.8.0", '[{"n":2},{}]', "JSON.SET k $[?(@.n!=1)] 0", b"[0,0]"),
        ("8.8.0", "[1]", "JSON.NUMINCRBY k $[0,0] 1", b"[3]"),
    ],
)
def test_import_follows_the_writer(tmp_path, version, before, command, after):
    assert imported(write_aof(tmp_path, version, before, command)) == after


@pytest.mark.parametrize("version", ["7.2.6", "7.4.0"])
def test_our_own_base_is_not_taken_for_that_of_redis(tmp_path, version):
    assert imported(write_aof(tmp_path, version, '{"a":1}', "JSON.DEL k $.a", 11)) is None


@pytest.mark.parametrize(
    ("version", "before", "command"),
    [
        ("7.2.11", *MIXED),
        ("8.6.2", *MIXED),
        ("7.2.11", '{"a":1}', "JSON.MSET k $[?(@>0)] 2"),
        ("8.8.0", "[1,2,3]", "JSON.DEL k $[0,0]"),
    ],
)
def test_import_refuses_a_write_whose_result_is_unknown(tmp_path, version, before, command):
    with pytest.raises(BackupError, match=r"unknown.*BGREWRITEAOF.*'k'"):
        imported(write_aof(tmp_path, version, before, command))


@pytest.mark.parametrize("shards", [1, 2])
def test_a_server_appends_to_the_aof_of_redis_under_its_own_rules(shards):
    server = Shardis(Configuration(shards=shards, extra=("--appendonly", "yes")))
    directory = write_aof(server.directory, "7.2.11", '{"a":1}', "JSON.DEL k $.a")
    try:
        server.start()
        for line in f"JSON.SET mixed $ {MIXED[0]}", MIXED[1].replace(" k ", " mixed "):
            run(server, line)
        run(server, "DEBUG LOADAOF")
        assert run(server, "JSON.MGET k mixed .") == [b"{}", b'{"a":1,"b":[2]}']
        assert shards > 1 or imported(directory) == b"{}"
    finally:
        server.kill()


def test_a_server_refuses_to_start_with_a_write_whose_result_is_unknown():
    server = Shardis(Configuration(shards=1, extra=("--appendonly", "yes")))
    write_aof(server.directory, "7.2.11", *MIXED)
    try:
        with pytest.raises(ServerError, match="depends on the version of RedisJSON"):
            server.start()
    finally:
        server.kill()
