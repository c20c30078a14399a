"""Tests loading data written by Redis 8 and Valkey 9.

Supported data loads unchanged. Unsupported data causes an error that names the key and its type.
"""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from shardctl.main import main
from tests.support.datasets import DATABASES, ask, contents, fill
from tests.support.patience import until
from tests.support.servers import Configuration, Oracle, ServerError, Shardis, free_ports

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("ours_only")]

AOF = ("--appendonly", "yes")
RELEASES = pytest.mark.parametrize("release", ["redis8", "valkey9"])
SEEDS = pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 20, 2))]
)
UNSUPPORTED = [("redis8", "ARSET odd 0 x", "Key 'odd' holds an array")]


@pytest.fixture
def source(release: str) -> Iterator[Oracle]:
    options = (*AOF, "--appendfsync", "always", "--repl-diskless-sync-delay", "0")
    server = Oracle(*options, release=release)
    server.start()
    yield server
    server.kill()


@pytest.fixture(scope="module")
def running() -> Iterator[Shardis]:
    server = Shardis(Configuration(shards=3, extra=AOF))
    server.start()
    yield server
    server.stop()


@pytest.fixture
def target(running: Shardis) -> Shardis:
    running.flush()
    run(running, "FUNCTION FLUSH")
    return running


def run(server: Oracle | Shardis, *lines: str) -> None:
    with server.client(60) as client:
        for line in lines:
            ask(client, *line.split())


def import_(path: Path, directory: Path) -> Result:
    arguments = ["import", "--force", str(path), str(directory)]
    return CliRunner().invoke(main, arguments, catch_exceptions=False)


def load_through_import(path: Path, target: Shardis, scratch: Path) -> None:
    done = import_(path, scratch)
    assert done.exit_code == 0, done.output
    shutil.copy(scratch / "dump.rdb", target.directory)
    run(target, "DEBUG RELOAD NOSAVE")


def write_aof(source: Oracle, release: str, seed: int, preamble: str) -> Path:
    """Make `source` write an AOF with data in its base and incr files. Return its directory.

    `release` names the release that `source` runs, such as "redis8". `preamble` is the value for
    aof-use-rdb-preamble: "yes" or "no".
    """
    fill(source, release, seed)
    run(source, f"CONFIG SET aof-use-rdb-preamble {preamble}", "BGREWRITEAOF")
    until(lambda: "aof_rewrite_in_progress:0" in source.info("persistence"), 60)
    fill(source, release, seed + 1)
    return source.directory / "appendonlydir"


@RELEASES
@SEEDS
def test_dump_payloads(source: Oracle, target: Shardis, release: str, seed: int) -> None:
    fill(source, release, seed)
    with source.client(60) as theirs, target.client(60) as ours:
        ask(ours, "FUNCTION", "RESTORE", ask(theirs, "FUNCTION", "DUMP"))
        for database in DATABASES:
            ask(theirs, "SELECT", database)
            ask(ours, "SELECT", database)
            for key in ask(theirs, "KEYS", "*"):
                expiry = max(int(ask(theirs, "PEXPIRETIME", key)), 0)
                ask(ours, "RESTORE", key, expiry, ask(theirs, "DUMP", key), "ABSTTL")
    assert contents(target) == contents(source)
    run(target, "DEBUG LOADAOF")
    assert contents(target) == contents(source)


@RELEASES
@SEEDS
def test_an_imported_rdb_file(
    source: Oracle, target: Shardis, release: str, seed: int, tmp_path: Path
) -> None:
    fill(source, release, seed)
    run(source, "CONFIG SET maxmemory-policy allkeys-lfu", "SAVE")
    load_through_import(source.directory / "dump.rdb", target, tmp_path)
    assert contents(target) == contents(source)


@RELEASES
@SEEDS
def test_an_imported_aof_of_commands(
    source: Oracle, target: Shardis, release: str, seed: int, tmp_path: Path
) -> None:
    aof = write_aof(source, release, seed, preamble="no")
    (base,) = aof.glob("*.2.base.aof")
    assert "only part of an AOF" in import_(base, tmp_path).output
    load_through_import(aof, target, tmp_path)
    assert contents(target) == contents(source)


@RELEASES
@SEEDS
def test_a_start_from_their_aof(
    source: Oracle, own_server: Callable[..., Shardis], release: str, seed: int, tmp_path: Path
) -> None:
    shutil.copytree(write_aof(source, release, seed, preamble="yes"), tmp_path / "appendonlydir")
    server = own_server(extra=(*AOF, "--dir", str(tmp_path)))
    server.wait_until_loaded()
    assert contents(server) == contents(source)
    assert "failed during replay" not in server.log(1000)


@pytest.mark.slow
@RELEASES
def test_the_snapshot_of_a_cluster_node(target: Shardis, release: str, tmp_path: Path) -> None:
    node = Oracle("--cluster-enabled", "yes", release=release)
    node.port = free_ports(1)
    try:
        node.start()
        run(node, "DEBUG POPULATE 500", "SAVE")
        load_through_import(node.directory / "dump.rdb", target, tmp_path)
    finally:
        node.kill()
    assert "db0:keys=500," in target.info("keyspace")


@pytest.mark.parametrize("release", ["valkey9"])
def test_a_single_file_aof_is_imported_with_its_tail(
    source: Oracle, target: Shardis, release: str, tmp_path: Path
) -> None:
    parts = sorted(write_aof(source, release, 0, preamble="yes").glob("*.2.*"))
    single = tmp_path / "appendonly.aof"
    single.write_bytes(b"".join(part.read_bytes() for part in parts))
    load_through_import(single, target, tmp_path / "data")
    assert contents(target) == contents(source)
    single.write_bytes(single.read_bytes()[:-3])
    assert "is truncated at offset" in import_(single, tmp_path / "data").output


@pytest.mark.parametrize(("release", "command", "reason"), UNSUPPORTED)
def test_unsupported_data_replaces_nothing(
    source: Oracle, target: Shardis, command: str, reason: str, tmp_path: Path
) -> None:
    run(source, "SET a 1", command, "SAVE")
    (tmp_path / "dump.rdb").write_bytes(b"old")
    for name in ("dump.rdb", "appendonlydir"):
        done = import_(source.directory / name, tmp_path)
        assert (done.exit_code, reason in done.output) == (1, True), done.output
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [b"old"]
    with source.client() as theirs, target.client() as ours:
        ask(ours, "SET", "odd", "old")
        reply = ours.call("RESTORE", "odd", 0, ask(theirs, "DUMP", "odd"), "REPLACE")
        assert reason in reply.decode()
        assert ask(ours, "GET", "odd") == b"old"


@pytest.mark.slow
@pytest.mark.parametrize("release", ["valkey9"])
def test_an_aof_with_an_unsupported_option_stops_the_start(
    source: Oracle, own_server: Callable[..., Shardis], tmp_path: Path
) -> None:
    run(source, "GEOADD g 1 1 m", "GEOSEARCHSTORE odd g BYPOLYGON 3 0 0 0 5 5 0")
    aof = shutil.copytree(source.directory / "appendonlydir", tmp_path / "appendonlydir")
    before = {path: path.read_bytes() for path in aof.iterdir()}
    with pytest.raises(ServerError, match="Key 'odd' holds the result of GEOSEARCHSTORE"):
        own_server(extra=(*AOF, "--dir", str(tmp_path)))
    assert {path: path.read_bytes() for path in aof.iterdir()} == before
