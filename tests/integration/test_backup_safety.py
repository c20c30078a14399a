"""Continuous backup survives restarts and storage failures, and never mixes two servers' data.

For example, a backup may continue from a promoted replica of the original server. It refuses to
continue from a separate server that was started on a copy of the data.
"""

from __future__ import annotations

import os
import shutil
import threading
import time

import pytest

from bench.backup_week import Recorder
from shardctl.backup.archive import (
    admission,
    compaction,
    destination,
    follower,
    receiver,
    segmenter,
    upload_queue,
)
from shardctl.backup.archive.objects import Ended, Mark
from shardctl.backup.archive.reader import Archive
from shardctl.backup.archive.stores import ArchiveError, DirectoryStore, StoreError, open_store
from shardctl.backup.point_in_time import Dataset
from shardctl.storage.remote import upload_backup
from tests.integration.test_released import FOLDER, untar
from tests.support.backups import covered_second, following, run
from tests.support.durable import ours, started
from tests.support.patience import until
from tests.support.replicas import await_info, await_sync, call, follow, full_syncs, info

pytestmark = [pytest.mark.distributed, pytest.mark.safety]
QUICK = ("--repl-diskless-sync-delay", "0")


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(destination, "AUDIT_SECONDS", 0.2)
    monkeypatch.setattr(receiver, "AUDIT_SECONDS", 0.2)
    monkeypatch.setattr(admission, "WATCH_SECONDS", 0.1)


@pytest.fixture
def start(own_server):
    return lambda *options: own_server(shards=1, workers=1, extra=(*QUICK, *map(str, options)))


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


def assert_refused(server, archive, spool, reason):
    before = set(archive.glob("group-*"))
    with pytest.raises(ArchiveError, match=reason), following(server.port, archive, spool) as one:
        one.result(60)
    assert set(archive.glob("group-*")) == before


@pytest.mark.parametrize("options", [("--appendonly", "yes"), ("--save", "3600 1")])
def test_a_clean_restart_loses_no_write_and_costs_no_snapshot(
    archive, keys_at, tmp_path, options, monkeypatch
):
    # Reconnect while the server is still starting.
    monkeypatch.setattr(follower, "RETRY_SECONDS", 0.005)
    (directory := tmp_path / "data").mkdir()
    servers = [ours(directory, *QUICK, *options, shards=2, workers=1) for _ in range(3)]
    port, keys = servers[0].port, set()
    with following(port, archive, tmp_path):
        for count, server in enumerate(servers):
            server.port = port
            with started(server):
                await_info(server, backup_followers=1)
                until(lambda: list(archive.glob("snapshot-*")))
                with server.client() as client:
                    for key in (f"{count}:{one}" for one in range(20)):
                        client.call("SET", key, bytes(200_000))
                        keys.add(key)
                assert full_syncs(server) == (count == 0)
                server.stop()
            until(lambda: keys_at(None) == keys, ignoring=(ArchiveError,))
    assert len(list(archive.glob("snapshot-*"))) == 1


def test_a_copy_is_refused_and_a_promoted_replica_is_admitted(
    start, archive, keys_at, tmp_path, monkeypatch
):
    production, replica = start(), start()
    follow(replica, production)
    (copied := tmp_path / "staging").mkdir()
    with following(production.port, archive, tmp_path):
        until(lambda: list(archive.glob("snapshot-*")))
        call(production, "SET", "a", 1)
    assert keys_at(None) == {"a"}  # on exit, the backup process stores the last write
    call(production, "SAVE")
    shutil.copy(production.directory / "dump.rdb", copied)
    staging = start("--dir", copied)
    assert info(staging)["master_replid2"] == info(production)["master_replid"]
    assert_refused(staging, archive, tmp_path, "another group")
    await_sync(production, replica)
    call(replica, "REPLICAOF", "NO", "ONE")
    with following(production.port, archive, tmp_path), monkeypatch.context() as patch:
        patch.setattr(admission, "WATCH_SECONDS", 5)
        await_info(production, backup_followers=1)
        assert_refused(replica, archive, tmp_path, "kept running")
    production.kill()
    with following(replica.port, archive, tmp_path):
        await_info(replica, backup_followers=1)
        call(replica, "SET", "b", 1)
    assert keys_at(None) == {"a", "b"}


def test_a_refused_follower_leaves_no_trace_and_a_refusing_store_raises_the_age(
    start, archive, tmp_path, monkeypatch
):
    server = start()
    call(server, "ACL", "SETUSER", "default", "-psync")
    assert_refused(server, archive, tmp_path, "NOPERM")
    assert not list(archive.iterdir())
    call(server, "ACL", "SETUSER", "default", "+psync")

    def refuse(*_):
        raise StoreError("Access Denied")

    monkeypatch.setattr(DirectoryStore, "put", refuse)
    began = time.time()
    with following(server.port, archive, tmp_path):
        until(lambda: int(info(server).get("backup_age_seconds", 0)) >= 2)
        assert int(info(server)["backup_age_seconds"]) <= time.time() - began + 1
        assert info(server)["backup_restorable"] == "0"
    assert full_syncs(server) == 0


def test_the_age_follows_lost_objects_until_a_snapshot_replaces_them(
    start, archive, keys_at, tmp_path, monkeypatch
):
    server = start()
    call(server, "SET", "a", 1)
    with following(server.port, archive, tmp_path):
        covered_second(archive)
        until(lambda: int(info(server)["backup_age_seconds"]) <= 2)
        with monkeypatch.context() as patch:
            patch.setattr(receiver.Receiver, "_write_snapshot", lambda *_: None)
            next(archive.glob("snapshot-*")).unlink()
            until(lambda: int(info(server)["backup_age_seconds"]) >= 6)
        until(lambda: int(info(server)["backup_age_seconds"]) <= 2)
        assert info(server)["backup_restorable"] == "1"
        assert keys_at(None) == {"a"}
        (snapshot,) = archive.glob("snapshot-*")
        snapshot.write_bytes(snapshot.read_bytes()[:-1])
        (group,) = archive.glob("group-*")
        group.unlink()
        until(lambda: len(list(archive.glob("snapshot-*"))) == 2 and group.exists())


def test_a_history_from_a_clock_that_ran_ahead_is_not_the_latest(start, archive, keys_at, tmp_path):
    future = Mark(4_000_000_000_000, "a" * 40, 0)
    recorder = Recorder(open_store(archive), tmp_path, future)
    recorder.snapshot()
    recorder.tick()
    recorder.tick()
    server = start()
    call(server, "SET", "now", 1)
    with following(server.port, archive, tmp_path):
        until(lambda: len(list(archive.glob("snapshot-*"))) == 2)
    assert keys_at(None) == {"now"}
    assert keys_at(recorder.second) == set()


def test_a_destination_of_0_3_0_is_compacted_and_continued(
    start, archive, keys_at, tmp_path, monkeypatch
):
    monkeypatch.setattr(compaction, "FRESH_SEGMENTS_MAX", 2)
    untar(FOLDER / "a2248a83.tar.xz", "-C", archive, "--strip-components=2", "./followed")
    (period,) = Archive(open_store(archive)).periods()
    seconds = period.first + 2, period.last
    expected, old = list(map(keys_at, seconds)), set(archive.glob("stream-*"))
    server = start()
    assert_refused(server, archive, tmp_path, "--group 'vm:21907'")
    call(server, "SET", "new", 1)
    with following(server.port, archive, tmp_path, group="vm:21907"):
        until(lambda: not old & set(archive.glob("stream-*")))
    assert list(map(keys_at, seconds)) == expected
    assert keys_at(None) == {"new"}
    assert Archive(open_store(archive)).periods()[0] == period
    assert "Verified" in run("backup", "--verify", archive)


def test_retention_outlasts_a_restart_and_a_failing_compaction(
    start, archive, tmp_path, monkeypatch
):
    def refuse(*_):
        raise StoreError("No space left on device")

    server, applied = start(), []
    monkeypatch.setattr(compaction.Compactor, "is_due", lambda *_: True)
    monkeypatch.setattr(compaction.Compactor, "run", refuse)
    monkeypatch.setattr(
        destination, "prune", lambda store, now, seconds, *_: applied.append(seconds)
    )
    for retention in (30 * 86_400, None):
        applied.clear()
        with following(server.port, archive, tmp_path, retention=retention):
            until(lambda: applied)
        assert applied == [30 * 86_400]


@pytest.mark.parametrize("follows_replica", [False, True])
def test_undo_need_not_wait_for_an_idle_follower(
    start, archive, tmp_path, monkeypatch, follows_replica
):
    server = source = start("--repl-ping-replica-period", 1)
    hold_for_ever_after_a_pause = property(lambda self: 9999 if self._idle_marks > 2 else 2)
    call(server, "SET", "a", 1)
    if follows_replica:
        follow(source := start(), server)
        await_sync(server, source)
    with following(source.port, archive, tmp_path):
        until(lambda: list(archive.glob("snapshot-*")))
        call(server, "FLUSHALL")
        second = covered_second(archive)
        monkeypatch.setattr(segmenter.Segmenter, "_marks_max", hold_for_ever_after_a_pause)
        until(lambda: int(call(server, "TIME").split()[2]) > second + 7)
        assert int(info(source)["backup_age_seconds"]) <= 2
        assert Archive(open_store(archive)).latest.second <= second + 3
        run("undo", archive, "--before-flush", "--yes", "-p", server.port)
    assert call(server, "EXISTS", "a") == b":1\r\n"


def test_retention_runs_while_the_store_and_the_spool_are_full(
    start, archive, tmp_path, monkeypatch
):
    server, has_room, is_waiting = start(), threading.Event(), threading.Event()
    put, await_uploads = DirectoryStore.put, destination.Destination.await_uploads

    def put_if_room(store, name, file):
        if name.endswith(".zst") and not has_room.is_set():
            raise StoreError("No space left on device")
        return put(store, name, file)

    def wait(self):
        is_waiting.set()
        await_uploads(self)

    monkeypatch.setattr(DirectoryStore, "put", put_if_room)
    monkeypatch.setattr(upload_queue, "OBJECTS_MAX", 1)
    monkeypatch.setattr(destination.Destination, "await_uploads", wait)
    monkeypatch.setattr(destination, "prune", lambda *_: is_waiting.is_set() and has_room.set())
    for name in ("abandoned", "active"):
        (archive / f".partial-{name}").touch()
    os.utime(archive / ".partial-abandoned", (0, 0))
    with following(server.port, archive, tmp_path, retention=1):
        until(lambda: any(archive.glob("snapshot-*")))
    assert [one.name for one in archive.glob(".partial-*")] == [".partial-active"]


def test_retention_runs_while_a_promoted_replica_awaits_a_full_store(
    start, archive, tmp_path, monkeypatch
):
    old, new, has_room, put = start(), start(), threading.Event(), DirectoryStore.put

    def put_if_room(store, name, file):
        if not has_room.is_set():
            raise StoreError("No space left on device")
        return put(store, name, file)

    follow(new, old)
    with following(old.port, archive, tmp_path):
        until(lambda: any(archive.glob("snapshot-*")))
    spool = upload_queue.UploadQueue(tmp_path, str(archive), 1000)
    spool.write_record(Ended(0, "a" * 40))
    spool.close()
    old.kill()
    call(new, "REPLICAOF", "NO", "ONE")
    monkeypatch.setattr(DirectoryStore, "put", put_if_room)
    monkeypatch.setattr(destination, "prune", lambda *_: has_room.set())
    with following(new.port, archive, tmp_path):
        await_info(new, backup_followers=1)


def test_an_uploaded_plain_backup_is_not_followed_into(start, archive, tmp_path):
    upload_backup(tmp_path, open_store(archive))
    assert_refused(start(), archive, tmp_path, "plain backup")


def test_nothing_is_restored_into_a_continuous_backup(archive):
    (group := archive / admission.group_object("main")).touch()
    assert "holds a continuous backup" in run("restore", archive, archive, "--force", code=1)
    assert list(archive.iterdir()) == [group]
