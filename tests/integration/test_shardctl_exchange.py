"""Tests exchanging RDB files with other servers, using `shardctl import` and `export`.

Covers importing several files at once, writing another server's format with `export --for`, and
skipping the aux records that modules add to RDB files.
"""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

from persistence.aof.commands import commands_of
from persistence.files.snapshot_set import is_restored
from persistence.rdb.loader import RdbLoader
from persistence.rdb.merging import has_keys, merge
from replication.replica.rdb_splitter import RdbSplitter
from shardctl.common.client import Client
from shardctl.main import main
from shards.keyspace.keyspace import Keyspace
from tests.support import newest_rdb
from tests.support.datasets import LIBRARY, contents, fill
from tests.support.migrations import migrate, run, shardctl
from tests.support.servers import Configuration, Oracle, Server, Shardis

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("ours_only")]

# A module aux record: the ID of RediSearch's "scdtype00", its `when` value, and one field of each
# type.
MODULE_AUX = (
    b"\xf7\x81\xb1\xc7\x6d\xca\x97\xb4\xd0\x00\x02\x01"
    b"\x01\x07\x02\x41\x00\x03\xff\xff\xff\xff\x04" + b"\xff" * 8 + b"\x05\x03abc\x05\xc0\x09\x00"
)


def text(data: str) -> bytes:
    return bytes([0x40 | len(data) >> 8, len(data) & 255]) + data.encode()


def rdb(path: Path, library: int = 1, head: bytes = b"", **keys: str) -> Path:
    body = b"".join(b"\0" + text(key) + text(value) for key, value in keys.items())
    functions, select = b"\xf5" + text(LIBRARY % library), b"\xfe\x00" * bool(keys)
    path.write_bytes(b"REDIS0011" + head + functions + select + body + head + b"\xff" + bytes(8))
    return path


def loaded(path: Path) -> tuple[dict[bytes, bytes], list[bytes]]:
    keyspace = Keyspace(16)
    loader = RdbLoader(keyspace, path.read_bytes())
    while not loader.step(1000):
        pass
    return {key: keyspace.read_string(0, key) for key in list(keyspace.keys(0))}, loader.libraries


def import_(*words: object, code: int = 0) -> str:
    done = CliRunner().invoke(main, ["import", *map(str, words)], catch_exceptions=False)
    assert done.exit_code == code, done.output
    return done.output


@contextmanager
def oracle(release: str, snapshot: Path | None = None) -> Iterator[Server]:
    server = Oracle("--repl-diskless-sync-delay", "0", release=release)
    try:
        if snapshot:
            shutil.copyfile(snapshot, server.directory / "dump.rdb")
        yield server.start()
    finally:
        server.kill()


@pytest.fixture(scope="module")
def running() -> Iterator[Shardis]:
    server = Shardis(Configuration(shards=3, extra=("--repl-diskless-sync-delay", "0")))
    server.start()
    yield server
    server.stop()


@pytest.fixture
def server(running: Shardis) -> Shardis:
    running.flush()
    return running


def test_import_merges_files_and_reports_duplicates(tmp_path: Path) -> None:
    one, two = rdb(tmp_path / "1.rdb", a="1", b="1"), rdb(tmp_path / "2.rdb", c="2")
    three, log = rdb(tmp_path / "3.rdb", 3, b="3"), tmp_path / "4.aof"
    log.write_bytes(b"*3\r\n$3\r\nSET\r\n$1\r\nd\r\n$1\r\n4\r\n")
    data, first = tmp_path / "data", [(LIBRARY % 1).encode()]
    assert "Duplicate" not in import_(one, two, log, data)
    merged = {b"a": b"1", b"b": b"1", b"c": b"2", b"d": b"4"}, first
    assert loaded(data / "dump.rdb") == merged
    four = rdb(tmp_path / "5.rdb", d="5")
    output = import_(one, log, two, three, four, data, "--force", code=1)
    assert f"key 'b' in database 0 is in {one} and {three}." in output
    assert f"key 'd' in database 0 is in {log} and {four}." in output
    assert re.search(rf"function library 'lib' is in \S+\.rdb and {re.escape(str(three))}", output)
    assert loaded(data / "dump.rdb") == merged
    for choice, number in (("first", 1), ("last", 3)):
        assert "key 'b'" in import_(one, three, data, "--force", f"--duplicates={choice}")
        expected = {b"a": b"1", b"b": b"%d" % number}, [(LIBRARY % number).encode()]
        assert loaded(data / "dump.rdb") == expected
    two.write_bytes(two.read_bytes()[:-12])
    assert f"{two} cannot be loaded" in import_(one, two, data, "--force", code=1)


def test_unused_dictionaries_of_redisearch_cause_no_warning(tmp_path, caplog):
    head = MODULE_AUX[:10] + b"\2\1\0" + MODULE_AUX[:10] + b"\2\2\2\0\0"
    assert has_keys(rdb(tmp_path / "1.rdb", head=head, a="1"))
    assert "scdtype00" not in caplog.text


def test_every_reader_skips_auxiliary_module_records(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    one = rdb(tmp_path / "1.rdb", head=MODULE_AUX, a="1")
    two = rdb(tmp_path / "2.rdb", head=MODULE_AUX, b="2")
    splitter = RdbSplitter(16)
    for byte in one.read_bytes():
        splitter.feed(bytes([byte]))
    splitter.feed(b"")
    assert (splitter.loaded, caplog.text.count("module type 'scdtype00'")) == (1, 2)
    assert b"SET\r\n$1\r\na" in b"".join(commands_of(one.read_bytes(), 16))
    assert has_keys(one)
    assert not has_keys(rdb(tmp_path / "empty.rdb", head=MODULE_AUX))
    with one.open("rb") as first, two.open("rb") as second:
        merge([first, second], tmp_path / "merged.rdb")
    assert loaded(tmp_path / "merged.rdb") == ({b"a": b"1", b"b": b"2"}, [(LIBRARY % 1).encode()])
    import_(one, tmp_path / "data")
    assert loaded(tmp_path / "data" / "dump.rdb")[0] == {b"a": b"1"}


def test_export_writes_the_format_of_the_named_server(server: Shardis, tmp_path: Path) -> None:
    path = tmp_path / "dump.rdb"
    with oracle("valkey9") as source:
        fill(source, "valkey9", 1)
        migrate(source, server, "--yes")
    expected = contents(server)
    assert "needs Redis 7.4" in shardctl(server, "export", str(path)).output
    for name, release, version in (("valkey-9", "valkey9", 80), ("redis-8.2", "redis8", 12)):
        done = shardctl(server, "export", str(path), f"--for={name}", "--json")
        assert json.loads(done.output)["rdb_version"] == version
        with oracle(release, path) as other:
            assert contents(other) == expected

    before = path.read_bytes()
    for name in ("redis-7.2", "valkey-8"):
        output = shardctl(server, "export", str(path), f"--for={name}", code=1).output
        assert "cannot hold hash field TTLs" in output
    assert (list(tmp_path.iterdir()), path.read_bytes()) == ([path], before)
    assert "oldest" in shardctl(server, "export", str(path), "--for=redis-6.2", code=2).output

    for name, signature in (("redis-7.2", b"REDIS0011"), ("redis-7.0", b"REDIS0010")):
        done = shardctl(server, "export", str(path), f"--for={name}", "--drop-field-ttls")
        assert "lost their TTL" in done.output
        assert path.read_bytes().startswith(signature)
        with oracle("redis72", path) as old:
            assert old.info("keyspace").count("keys=") == 2
        with oracle("redis8", path) as other:  # `contents` needs HPEXPIRETIME
            found = contents(other)
        assert without_field_ttls(found) == without_field_ttls(expected)


def test_export_of_a_remote_server_does_not_take_local_files(
    server: Shardis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "dump.rdb").write_bytes(b"REDIS0011\xff" + bytes(8))
    real, settings = Client.call, ["dir", str(tmp_path), "dbfilename", "dump.rdb"]
    monkeypatch.setattr(
        Client, "call", lambda client, *words: settings if "dir" in words else real(client, *words)
    )
    assert "did not appear" in shardctl(server, "export", str(tmp_path / "out"), code=1).output
    assert not (tmp_path / "out").exists()


def test_export_leaves_the_running_servers_own_file_to_it(server: Shardis) -> None:
    """`shardctl export` does not overwrite the dump.rdb of a running server.

    The server would load that file on its next start. It could then lose data, because an export
    may leave things out, such as the TTLs of hash fields.
    """
    dump = server.directory / "dump.rdb"
    run(server, "HSETEX h EX 5000 FIELDS 1 f v")
    lossy = ("export", str(dump), "--for=redis-7.2", "--drop-field-ttls")
    assert "belongs to the running server" in shardctl(server, *lossy, code=1).output
    run(server, "SET a 1")
    assert "RDB 12" in shardctl(server, "export", str(server.directory)).output
    assert not is_restored(server.directory, dump.name)
    with oracle("redis8", dump) as other:
        assert contents(other) == contents(server)
    run(server, "CONFIG SET rdb-merged-copy no")
    shardctl(server, "export", str(dump), code=1)
    assert not dump.exists()
    run(server, "CONFIG SET rdb-merged-copy yes")


@pytest.mark.parametrize(
    ("api", "options", "warns"),
    [
        ("server", ["--for=redis-7.2"], True),
        ("server", ["--for=redis-7.0"], True),
        ("server", [], True),
        ("server", ["--for=Valkey-9"], False),
        ("redis", ["--for=redis-7.2"], False),
    ],
)
def test_export_warns_of_a_library_that_only_valkey_loads(
    tmp_path: Path, api: str, options: list[str], warns: bool
) -> None:
    code = f"#!lua name=mine\n{api}.register_function('f', function() return 1 end)"
    (tmp_path / "dump.rdb").write_bytes(b"REDIS0011\xf5" + text(code) + b"\xff" + bytes(8))
    arguments = ["export", str(tmp_path / "out.rdb"), "--data", str(tmp_path), *options]
    done = CliRunner().invoke(main, arguments)
    assert done.exit_code == 0, done.output
    assert ("name=mine' uses Valkey's `server`" in done.output) == warns


def without_field_ttls(data: dict) -> dict:
    def is_hash(entry: object) -> bool:
        return isinstance(entry[0], tuple) and isinstance(entry[0][0], dict)

    return {
        key: (entry[0][0], entry[1]) if key != "functions" and is_hash(entry) else entry
        for key, entry in data.items()
    }


def test_the_documented_live_way_back(server: Shardis) -> None:
    run(server, "SET before 1")
    with oracle("redis72") as redis:
        run(redis, f"REPLICAOF 127.0.0.1 {server.port}")
        with server.client(60) as client:
            client.call("SET", "after", 2)
            assert client.call("WAIT", 1, 0) == b":1\r\n"
            client.call("CONFIG", "SET", "min-replicas-to-write", 1000000)
            assert client.call("SET", "late", 3).startswith(b"-NOREPLICAS")
            client.call("CONFIG", "SET", "min-replicas-to-write", 0)
        run(redis, "REPLICAOF NO ONE")
        assert run(redis, "MGET before after") == [b"1", b"2"]


def test_backup_without_an_aof_suggests_export(server: Shardis, tmp_path: Path) -> None:
    assert "shardctl export" in shardctl(server, "backup", str(tmp_path / "b"), code=4).output


@pytest.mark.parametrize(("shards", "aof"), [(1, False), (3, False), (3, True)])
def test_a_file_of_a_future_redis_is_imported_and_served_if_the_check_is_relaxed(
    tmp_path: Path, own_server, shards: int, aof: bool
) -> None:
    source, data = tmp_path / "source.rdb", tmp_path / "data"
    source.write_bytes(newest_rdb.hashes(18, 30))
    assert "--rdb-version-check relaxed" in import_(source, data, code=1)
    import_(source, data, "--rdb-version-check=relaxed")
    options = ("--dir", str(data), "--rdb-version-check", "relaxed")
    if aof:
        (data / "appendonlydir").mkdir()
        shutil.copy(source, data / "appendonlydir/appendonly.aof.1.base.rdb")
        manifest = data / "appendonlydir/appendonly.aof.manifest"
        manifest.write_text("file appendonly.aof.1.base.rdb seq 1 type b\n")
        for path in data.iterdir():
            if path.is_file():
                path.unlink()
        options += ("--appendonly", "yes")
    server = own_server(shards=shards, extra=options)
    assert {run(server, f"HGET h{n} name") for n in range(30)} == {b"Ada"}


def test_the_newest_types_are_named_or_left_out_by_an_import(tmp_path: Path) -> None:
    for number, (version, kind, value, what) in enumerate(newest_rdb.UNSUPPORTED):
        source, data = tmp_path / "source.rdb", tmp_path / str(number)
        records = newest_rdb.record(b"odd", kind, value), newest_rdb.string(b"k")
        source.write_bytes(newest_rdb.file(version, *records))
        assert f"'odd' holds {what}" in import_(source, data, code=1)
        assert f"'odd' in database 0 ({what})" in import_(source, data, "--skip-unsupported")
        assert loaded(data / "dump.rdb") == ({b"k": b"v"}, [])
    source.write_bytes(b"VCS\1\1\0\1" + bytes(30))
    assert "rdbcompression yes" in import_(source, tmp_path / "compressed", code=1)


def test_a_rule_that_counts_nan_is_exported_only_for_a_redis_that_has_it(
    tmp_path: Path, own_server
) -> None:
    server, path = own_server(shards=2), str(tmp_path / "exported.rdb")
    for line in ("CREATE a", "CREATE b", "CREATE c", "CREATERULE a b AGGREGATION count 9"):
        run(server, f"TS.{line}")
    shardctl(server, "export", path, "--for=redis-8.0")
    run(server, "TS.CREATERULE a c AGGREGATION countall 9")
    for options in (["--for=redis-8.4"], ["--for=redis-7.2", "--with-module=timeseries"]):
        output = shardctl(server, "export", path, "--force", *options, code=1).output
        assert "key 'a' in database 0, which has a countnan or countall rule" in output
    assert "needs Redis 8.6" in shardctl(server, "export", path, "--force").output
    assert "Warning" not in shardctl(server, "export", path, "--force", "--for=redis-8.6").output
