"""Tests replaying the JSON commands in an AOF that Redis wrote.

The same JSON path can match different values in different versions, so a replay has to choose which
version to imitate:

- The Redis version that is named in the AOF's base file.
- shardis 0.2.0, if a release up to 0.10.0 has already replayed the AOF that way and appended to it.
"""

from __future__ import annotations

import pytest

from persistence.aof.backup import BackupError
from shardctl.storage.aof_import import aof_files, load
from shards.modules.json.old_rules import warn_once
from tests.support.durable import LOGGED, ours, started
from tests.support.migrations import run
from tests.support.rdb_writer import sealed
from tests.support.resp_client import encode, parse
from tests.support.servers import ServerError
from tests.support.shard import call_in

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]

MIXED = '{"a":1,"b":[1]}', "JSON.NUMINCRBY k $.*[?(@>0)] 1"
"""A document and a command. Old RedisJSON increments both numbers, newer only the second.

The fix is in RedisJSON 2.8.18 and Redis 8.6.1, among others (see protocol/settings/json_rules.py).
"""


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


def imported(directory, key="k"):
    return parse(call_in(load(aof_files(directory))[1], "JSON.GET", key)).value


def take_over_as_released(directory):
    with (directory / "appendonly.aof.1.incr.aof").open("ab") as incr:
        incr.write(b"#SHARDIS\r\n")


def loaded(directory):
    """Return the JSON text of key "k", once shardis 0.10.0 has started on the AOF."""
    take_over_as_released(directory)
    return imported(directory)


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
    with pytest.raises(BackupError, match=r"unknown.*BGREWRITEAOF.*'k'.*#SHARDIS"):
        imported(write_aof(tmp_path, version, before, command))


@pytest.mark.parametrize(
    ("before", "command", "after"),
    [
        ('{"a":1}', "JSON.DEL k $.a", None),
        (*MIXED, b'{"a":1,"b":[2]}'),
        ("[[1],[1,2]]", "JSON.SET k $.*[-2] 0", b"[[1],[0,2]]"),
        ('[{"n":2},{}]', "JSON.SET k $[?(@.n!=1)] 0", b"[0,{}]"),
        ("[1]", "JSON.NUMINCRBY k $[0,0] 1", b"[2]"),
        ("[1,2,3]", "JSON.DEL k $[0,0]", b"[2,3]"),
    ],
)
def test_what_a_released_version_appended_to_the_aof_of_redis_loads_as_before(
    tmp_path, before, command, after
):
    assert loaded(write_aof(tmp_path, "7.2.11", before, command)) == after


@pytest.mark.parametrize("read", [loaded, imported])
@pytest.mark.parametrize(
    ("command", "matters"),
    [
        ("JSON.DEL k $.*", True),
        ("JSON.SET k $.*[-2] 0", True),
        ("JSON.SET k $.*[?(@.n!=1)] 0", True),
        ("JSON.SET k $.*[-1] 0", False),
        ("JSON.DEL k $[0]", False),
    ],
)
def test_a_warning_says_when_the_writer_matters(tmp_path, caplog, read, command, matters):
    warn_once.cache_clear()
    read(write_aof(tmp_path, "8.0.3", '[[{"n":2}],[{},{}]]', command))
    assert ("documents may differ" in caplog.text) == matters


@pytest.mark.parametrize("shards", [1, 2])
@pytest.mark.parametrize(
    ("before", "command", "cause"),
    [(*MIXED, "unknown.*BGREWRITEAOF.*#SHARDIS"), ("[1]", "JSON.SET k $[?(@.size()>0)] 2", "SET")],
)
def test_a_start_refuses_what_an_import_refuses(tmp_path, shards, before, command, cause):
    directory = write_aof(tmp_path, "7.2.11", before, command)
    with pytest.raises(BackupError):
        imported(directory)
    with pytest.raises(ServerError, match=cause), started(ours(tmp_path, *LOGGED, shards=shards)):
        pass
    take_over_as_released(directory)
    with started(ours(tmp_path, *LOGGED)) as server:
        assert run(server, "JSON.GET k") in (b'{"a":1,"b":[2]}', b"[1]")


@pytest.mark.parametrize("shards", [1, 2])
def test_every_start_follows_redis_up_to_where_a_server_has_appended(tmp_path, shards):
    directory = write_aof(tmp_path, "7.2.11", '{"a":1}', "JSON.DEL k $.a")
    with (directory / "appendonly.aof.1.incr.aof").open("ab") as incr:
        incr.write(encode("SET", "text", "\r\n#SHARDIS\r\n"))
    with started(ours(tmp_path, *LOGGED, shards=shards)) as server:
        assert run(server, "JSON.GET k") == b"{}"
        for line in f"JSON.SET mixed $ {MIXED[0]}", MIXED[1].replace(" k ", " mixed "):
            run(server, line)
    expected = [b"{}", b'{"a":1,"b":[2]}']
    if shards == 1:
        assert [imported(directory), imported(directory, "mixed")] == expected
    for count in shards, 3:
        with started(ours(tmp_path, *LOGGED, shards=count)) as server:
            assert run(server, "JSON.MGET k mixed .") == expected
