"""The on-disk buffer (spool) of backups and migrations: its size limit, a full disk and fsyncs."""

import errno
import os
import resource
from contextlib import closing

import pytest

from shardctl.backup.archive import upload_queue
from shardctl.backup.archive.objects import Branch, segment_stem, snapshot_stem
from shardctl.backup.archive.upload_queue import SNAPSHOT_SHARE, SpoolFull, UploadQueue
from shardctl.common import spool
from shardctl.common.spool import Spool, SpoolFile

REPLID = "a" * 40
STEM = snapshot_stem(REPLID, 0, 0)


@pytest.fixture
def synced(monkeypatch):
    inodes = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: inodes.append(os.fstat(descriptor).st_ino))
    return inodes


def test_a_stream_is_bounded_until_its_reader_catches_up(tmp_path, monkeypatch, synced):
    monkeypatch.setattr(spool, "READ_BYTES", 6)
    with closing(SpoolFile(Spool(tmp_path, 10, OverflowError), "stream")) as file:
        for _ in range(2):
            file.append(b"0123")
            file.append(b"456789")
            assert file.take(0) == b"012345"
            with pytest.raises(OverflowError):
                file.append(b"x")
            assert [file.take(0), file.take(0)] == [b"6789", b""]
        assert (file.offset, file.path.stat().st_size, synced) == (20, 0, [])


def test_a_backup_object_is_fsynced_and_then_its_name(tmp_path, synced):
    with closing(UploadQueue(tmp_path, "there", 1000)) as queue:
        queue.commit(entry := queue.stage(STEM, [b"data"]))
        assert synced == [(queue.path / entry.name).stat().st_ino, queue.path.stat().st_ino]


def test_a_failed_object_gives_its_space_back(tmp_path):
    def interrupted():
        yield os.urandom(200_000)
        raise ConnectionError

    with closing(UploadQueue(tmp_path, "there", 250_000)) as queue:
        (queue.path / f".partial-{STEM}").symlink_to("/dev/full")
        with pytest.raises(SpoolFull) as full:
            queue.stage(STEM, [os.urandom(200_000)])
        assert full.value.errno == errno.ENOSPC
        with pytest.raises(ConnectionError):
            queue.stage(STEM, interrupted())
        with pytest.raises(SpoolFull, match="--spool-size") as full:
            queue.stage(STEM, [os.urandom(200_000)], share=0.7)
        assert full.value.errno is None
        assert os.listdir(queue.path) == []
        queue.stage(STEM, [os.urandom(249_000)])


def test_a_backup_spools_a_limited_number_of_objects(tmp_path, monkeypatch):
    monkeypatch.setattr(upload_queue, "OBJECTS_MAX", 1)
    with closing(UploadQueue(tmp_path, "there", 1000)) as queue:
        queue.write_record(Branch(0, REPLID, REPLID))
        with pytest.raises(SpoolFull):
            queue.stage(STEM, [b"data"])


def test_a_snapshot_in_progress_gives_way_to_the_stream(tmp_path):
    def snapshot():
        yield os.urandom(800_000)
        queue.commit(queue.stage(segment_stem(REPLID, 0, 1, 0, []), [os.urandom(300_000)]))

    with closing(UploadQueue(tmp_path, "there", 1_000_000)) as queue:
        with pytest.raises(SpoolFull):
            queue.stage(STEM, snapshot(), SNAPSHOT_SHARE)
        assert (len(queue.stream), len(os.listdir(queue.path))) == (1, 1)


@pytest.mark.parametrize("size", [100, 100_000])
def test_an_append_that_fills_the_disk_leaves_nothing_in_the_stream(tmp_path, size):
    with closing(SpoolFile(Spool(tmp_path, 1 << 20, OverflowError), "stream")) as file:
        file.append(b"first")
        limits = resource.getrlimit(resource.RLIMIT_FSIZE)
        resource.setrlimit(resource.RLIMIT_FSIZE, (size // 2, limits[1]))
        try:
            with pytest.raises(OSError, match="too large"):
                file.append(bytes(size))
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        file.append(b"second")
        assert (file.take(0), file.take(0), file.offset) == (b"firstsecond", b"", 11)
