"""Tests the shardctl commands `backup --follow`, `restore` and `undo` with real servers."""

from __future__ import annotations

import errno
import os
import subprocess
import threading

import pytest

from shardctl.backup.archive import upload_queue
from shardctl.backup.archive.link import Link
from shardctl.backup.archive.reader import Archive
from shardctl.backup.archive.stores import ArchiveError, open_store
from shardctl.backup.point_in_time import Dataset
from shardctl.undo import receipts
from tests.support.backups import covered_second, following, run
from tests.support.patience import until
from tests.support.replicas import await_info, await_sync, call, follow, full_syncs, info
from tests.support.servers import ROOT, free_port
from tests.support.shardctl import command

pytestmark = [pytest.mark.distributed, pytest.mark.safety]
OK = b"+OK\r\n"
LIBRARY = "#!lua name=kept\nredis.register_function('one', function() return 1 end)"


@pytest.fixture
def start(own_server):
    def start(*options, shards=1):
        extra = ("--repl-diskless-sync-delay", "0", *map(str, options))
        return own_server(shards=shards, workers=1, extra=extra)

    return start


@pytest.fixture
def archive(tmp_path_factory):
    return tmp_path_factory.mktemp("archive")


@pytest.fixture
def keys_at(archive, tmp_path_factory):
    def keys_at(second):
        scratch = tmp_path_factory.mktemp("loaded")
        dataset = Dataset(Archive(open_store(archive)), scratch, second, before_flush=False)
        return {key.decode() for key in dataset.keyspace.keys(0)}

    return keys_at


def send(server, script):
    with server.client(60) as client:
        for line in script.split(";"):
            assert not client.call(*line.split()).startswith(b"-"), line


def test_a_flush_is_undone_and_restored_from_the_archive_and_from_the_aof(start, archive, tmp_path):
    server = start("--appendonly", "yes", shards=2)
    undo = ("undo", archive, "-p", server.port)
    send(server, "FT.CREATE idx PREFIX 1 doc: SCHEMA t TEXT; HSET doc:1 t shoe; SADD a 1 2")
    with following(server.port, archive, tmp_path):
        early = covered_second(archive)
        call(server, "FUNCTION", "LOAD", LIBRARY)
        call(server, "SET", b"\xff\0", b"\r\n*1\r\n$8\r\nFLUSHALL\r\n\xfe")
        send(server, "MULTI; SET saved 1 PX 500; PERSIST saved; SUNIONSTORE b a; PUBLISH c m; EXEC")
        send(server, "MSET c 1 d 2; RENAME c e; JSON.SET j $ [1]; XADD s * f v; BF.ADD bf x")
        send(server, "FT.ALIASADD alias idx; SELECT 3; SET other 1 EX 9999")
        digest = call(server, "DEBUG", "DIGEST")
        send(server, "MULTI; MSET c 1 d 3; FLUSHALL; EXEC; SET d since")
        assert "FLUSHALL" in run(*undo, "--before-flush", answer="n\n", code=1)
        assert call(server, "DBSIZE") == b":1\r\n"
        assert "Restored 10 keys, kept 1," in run(*undo, "--before-flush", answer="y\n", code=1)
        assert call(server, "GET", "d") == b"$5\r\nsince\r\n"
        until(lambda: b"doc:1" in call(server, "FT.SEARCH", "alias", "shoe"))
        run(*undo, "--before-flush", "--overwrite", "--yes", "--wait", 0)
        send(server, f"SELECT 13; DEL {receipts.KEY}")
        assert call(server, "DEBUG", "DIGEST") == digest
        for source in (archive, server.directory):
            run("restore", source, tmp_path / source.name, "--before-flush")
            restored = start("--dir", tmp_path / source.name, "--appendonly", "yes", shards=2)
            assert call(restored, "DEBUG", "DIGEST") == digest
            assert call(restored, "FCALL", "one", 0) == b":1\r\n"
            assert b"idx" in call(restored, "FT._LIST")
            restored.kill()
        send(server, "SELECT 3; FLUSHDB; SELECT 0; DEL a")
        assert "Restored 1 keys, kept 0," in run(*undo, "--before-flush", "--yes")
        assert call(server, "EXISTS", "a") == b":0\r\n"
        send(server, "DEL b")
        assert "Restored 1 keys, kept 1," in run(*undo, "--at", early, "--yes")
        assert (call(server, "SCARD", "a"), call(server, "EXISTS", "b")) == (b":2\r\n", b":0\r\n")
    assert "Verified" in run("backup", "--verify", archive)
    send(server, "FLUSHALL")
    assert "has not caught up" in run(*undo, "--before-flush", "--wait", 0.1, code=1)


def test_a_follower_is_no_replica_and_survives_kills_and_outages(
    start, archive, keys_at, tmp_path, caplog
):
    caplog.set_level("INFO", "shardctl.backup")
    server = start("--repl-backlog-size", "16kb")
    assert "backup_age_seconds" not in info(server)
    words = command(server, "backup", "--follow", archive, "--spool", tmp_path)
    with subprocess.Popen(words, cwd=ROOT) as process:
        try:
            send(server, "SET first 1")
            first = covered_second(archive)
            await_info(server, backup_followers=1, connected_slaves=0)
            assert call(server, "WAIT", 1, 700) == b":0\r\n"
            send(server, "CONFIG SET min-replicas-to-write 1")
            assert call(server, "SET", "a", 1).startswith(b"-NOREPLICAS")
            send(server, "CONFIG SET min-replicas-to-write 0")
            assert not (server.directory / "shardis-replicated").exists()
            away = archive.rename(tmp_path / "away")
            send(server, "SET spooled 1")
            until(lambda: list(tmp_path.glob("shardis-spool-*/stream-*")))
        finally:
            process.kill()
    await_info(server, backup_followers=0)
    assert info(server).keys() & {"lost_replicas", "backup_age_seconds"} == {"backup_age_seconds"}
    send(server, "SET missed 1")
    with following(server.port, archive, tmp_path, spool_size=100_000):
        await_info(server, backup_followers=1)  # while the store is still down
        away.rename(archive)
        assert keys_at(covered_second(archive)) == {"first", "spooled", "missed"}
        assert full_syncs(server) == 1
        archive.rename(away)
        until(lambda: "Upload failed" in caplog.text)
        assert call(server, "SET", "large", os.urandom(3 << 20)) == OK
        until(lambda: "is full" in caplog.text)
        await_info(server, backup_followers=0)
        send(server, "DEL large first")
        assert "Uploads have resumed" not in caplog.text
        away.rename(archive)
        assert keys_at(covered_second(archive)) == {"spooled", "missed"}
        assert "Uploads have resumed" in caplog.text
        assert "backlog no longer has" in caplog.text
    assert keys_at(first) == {"first"}
    oldest = min(archive.glob("snapshot-*"))
    with following(server.port, archive, tmp_path, retention=1, snapshot_every=2):
        send(server, "SET last 1")
        covered_second(archive)
        until(lambda: not oldest.exists())
    assert keys_at(None) == {"spooled", "missed", "last"}


def test_a_new_history_is_not_blamed_on_the_backlog(start, archive, tmp_path, caplog):
    server = start()
    for _ in range(2):
        send(server, "DEBUG CHANGE-REPL-ID")
        with following(server.port, archive, tmp_path):
            covered_second(archive)
    assert "started a new history" in caplog.text
    assert "repl-backlog-size" not in caplog.text


def test_the_server_need_not_buffer_the_writes_made_during_a_snapshot(
    start, archive, keys_at, tmp_path, monkeypatch
):
    server = start("--client-output-buffer-limit", "replica 12mb 0 0", "--rdbcompression", "no")
    send(server, "SETRANGE large 50000000 x")  # more than the socket buffers hold
    resume, read = threading.Event(), Link.snapshot
    monkeypatch.setattr(Link, "snapshot", lambda link: resume.wait(120) and read(link))

    def staged_offset():
        paths = tmp_path.glob("*/.partial-stream-*.zst")
        return max((int(path.name.split("-")[4]) for path in paths), default=0)

    with following(server.port, archive, tmp_path):
        await_info(server, "stats", sync_partial_ok=1)
        for count in (1, 2):
            assert call(server, "SET", count, bytes(8 << 20)) == OK
            until(lambda count=count: staged_offset() >= count * 8 << 20)
        assert not list(archive.glob("stream-*"))
        resume.set()
        assert keys_at(covered_second(archive)) == {"large", "1", "2"}
    assert full_syncs(server) == 1


def test_full_syncs_back_off_while_the_spool_disk_is_full(
    start, archive, tmp_path, monkeypatch, caplog
):
    server, pauses, wait, compress = start(), [], threading.Event.wait, upload_queue.compress

    def skip_pauses(event, timeout=None):
        if timeout and threading.current_thread().name == "Replication":
            pauses.append(timeout)
            timeout = 0
        return wait(event, timeout)

    def fail_three_syncs(*args):
        if full_syncs(server) <= 3:
            raise OSError(errno.ENOSPC, "No space left on device")
        return compress(*args)

    monkeypatch.setattr(threading.Event, "wait", skip_pauses)
    monkeypatch.setattr(upload_queue, "compress", fail_three_syncs)
    with following(server.port, archive, tmp_path):
        until(lambda: list(archive.glob("snapshot-*")))
    assert [pause for pause in pauses if pause >= 1] == [1, 2, 4]
    assert f"No space left on device: '{tmp_path}" in caplog.text


def test_a_follower_ahead_of_the_new_primary_branches(start, archive, keys_at, tmp_path):
    address = free_port()
    old, new = (
        start("--primary-port", port, "--protected-mode", "no") for port in (free_port(), address)
    )
    follow(old, new)
    with following(address, archive, tmp_path):  # first a planned switch, behind one address
        covered_second(archive)
        send(new, "FAILOVER")
        await_info(old, role="master", backup_followers=1)
        await_info(new, role="slave")
        assert "backup_age_seconds" not in info(new)
        covered_second(archive)
    await_sync(old, new)
    with following(old.port, archive, tmp_path):
        send(old, "SET shared 1")
        covered_second(archive)
        await_sync(old, new)
        send(new, "REPLICAOF NO ONE; SET new 1")
        send(old, "SET lost 1")
        abandoned = covered_second(archive)
        old.kill()
    # Outside a group, only the operator can tell this successor from a detached replica.
    with following(address, archive, tmp_path):
        await_info(new, backup_followers=1)
        assert keys_at(covered_second(archive)) == {"shared", "new"}
    assert (full_syncs(new), len(list(archive.glob("snapshot-*")))) == (2, 1)
    assert keys_at(abandoned) == {"shared", "lost"}
    assert "abandoned" in run("restore", archive, tmp_path / "restored", "--at", abandoned)
    send(new, "DEBUG CHANGE-REPL-ID")
    with (
        pytest.raises(ArchiveError, match="another group"),
        following(new.port, archive, tmp_path) as running,
    ):
        running.result(60)


def test_a_server_that_would_count_the_follower_as_a_replica_is_refused(oracle, archive, tmp_path):
    with (
        pytest.raises(ArchiveError, match="does not support"),
        following(oracle.port, archive, tmp_path) as running,
    ):
        running.result(60)


def test_undo_names_rejected_items_and_restores_the_rest(start, archive, tmp_path):
    server = start()
    undo = ("undo", archive, "-p", server.port, "--before-flush", "--yes")
    send(server, "FT.CREATE idx SCHEMA t TEXT; FT.ALIASADD taken idx; FT.ALIASADD free idx")
    for key, size in {
        "a": 1,
        "fits": 1_010_000,
        "over": 1_050_000,
        "huge": 8 << 20,
        "z": 1,
    }.items():
        call(server, "SET", key, os.urandom(size))
    digest = call(server, "DEBUG", "DIGEST")
    with following(server.port, archive, tmp_path):
        covered_second(archive)
        send(server, "FLUSHALL; FT.CREATE taken SCHEMA t TEXT; CONFIG SET proto-max-bulk-len 1mb")
        output = run(*undo, code=1)
        for text in ("key 'over'", "key 'huge'", " taken: ", "Restored 3 keys", "3 rejected"):
            assert text in output
        send(server, "FT.DROPINDEX taken; CONFIG SET proto-max-bulk-len 512mb")
        assert "Restored 2 keys, kept 3," in run(*undo)
    send(server, f"SELECT 14; DEL {receipts.KEY}")
    assert call(server, "DEBUG", "DIGEST") == digest
