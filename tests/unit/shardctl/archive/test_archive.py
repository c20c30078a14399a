"""Tests the archives that continuous backups write. No server runs.

The tests cover retention, corrupt or missing files, and restoring across failovers.
"""

from __future__ import annotations

import os
import random
from collections import deque

import pytest

from protocol.client.requests import encode
from shardctl.backup.archive.catalog import Catalog
from shardctl.backup.archive.compaction import Compactor
from shardctl.backup.archive.follower import Follower
from shardctl.backup.archive.objects import (
    Branch,
    Mark,
    Segment,
    compress_object,
    format_time,
    parse,
    segment_stem,
    snapshot_stem,
    unpack,
)
from shardctl.backup.archive.reader import Archive
from shardctl.backup.archive.rebuild import write_commands
from shardctl.backup.archive.receiver import has_stalled
from shardctl.backup.archive.retention import prune
from shardctl.backup.archive.segmenter import Segmenter
from shardctl.backup.archive.stores import ArchiveError, DirectoryStore
from shardctl.backup.archive.upload_queue import SpoolFull, UploadQueue
from shardctl.undo.command import _catch_up
from tests.support.backups import all_marks, following, run
from tests.support.patience import until
from tests.support.servers import free_port
from tests.support.soak import scaled

A, B, C = "a" * 40, "b" * 40, "c" * 40
EMPTY_RDB = b"REDIS0011\xff" + bytes(8)


def put(directory, stem, chunks):
    return (directory / "new").rename(directory / compress_object(stem, chunks, directory / "new"))


def commands(script):
    return b"".join(encode(line.encode().split()) for line in script.split(";"))


@pytest.mark.parametrize("seed", range(scaled(4, 300)))
def test_every_mark_restores_its_history_through_failovers_kills_and_retention(tmp_path, seed):
    """Restoring to any point in time in the archive gives the data as it was at that time."""
    rng, store = random.Random(seed), DirectoryStore(tmp_path)
    # `history` is the replication stream so far. It also stands for the dataset, so a snapshot is
    # just a prefix of it. `followers` are two backup processes that both archive the stream.
    replid, history, truth, followers = A, b"", {}, {}
    for now in range(1000, 61_000, 1000):
        if rng.random() < 0.1:  # the followers may be ahead of the new primary, or behind it
            history = history[: max(len(history) - rng.randrange(30), 0)]
            branch = Branch(len(history), rng.randbytes(20).hex(), replid)
            (tmp_path / branch.name).touch()
            replid, followers = branch.replid, {}
        history = truth[now] = history + rng.randbytes(rng.randrange(20))
        followers.pop(rng.randrange(12), None)
        for index in range(2):
            offset = 0
            if index not in followers:
                offset = Catalog(parse(store.names())).resume_offset(replid, len(history) - 30)
                at = Mark(now, replid, len(history) if offset is None else offset)
                followers[index] = Segmenter(at, lambda *args: put(tmp_path, *args)), deque()
            if offset is None or rng.random() < 0.05:
                put(tmp_path, snapshot_stem(replid, len(history), now), [history])
            segmenter, pending = followers[index]
            pending.append(Mark(now, replid, len(history)))
            segmenter.feed(history[segmenter.offset :][: rng.randrange(30)])
            segmenter.take_marks(pending, {replid: len(history)})
    marks, count = all_marks(Archive(store)), len(list(tmp_path.rglob("*.zst")))
    for cutoff in (0, 30_000, 50_000, 99_000):
        if cutoff == 50_000 and seed % 2:
            Compactor(store, tmp_path, 10).run()
        prune(store, Mark(60_000, replid, 0), max(60 - cutoff / 1000, 0), tmp_path)
        archive = Archive(store)
        assert {marks[-1], *(one for one in marks if one.time_ms >= cutoff)} <= {
            *all_marks(archive)
        }
        for mark in set(all_marks(archive)):
            base = archive.base_of(mark)
            restored = b"".join([*unpack(store, base.name), *archive.stream(base, mark)])
            assert restored == truth[mark.time_ms]
        assert not list(archive.lost_segments(0, 99_000))
    for ended in {one.replid for one in marks}:  # the last state of each history, or a later one
        last = max(one for one in marks if one.replid == ended)
        assert any(archive.catalog.includes(one, last) for one in all_marks(archive))
    (tmp_path / "forget-99000").touch()
    prune(store, Mark(60_000, archive.latest.replid, 0), 0, tmp_path)
    assert len(list(tmp_path.rglob("*.zst"))) < count


@pytest.fixture
def pieces(tmp_path):
    """Write a small backup archive, and return the paths of its six files in time order.

    They are a snapshot, three segments of the replication stream, a snapshot and one more segment.
    """
    paths, offset = [put(tmp_path, snapshot_stem(A, 0, 99_000), [EMPTY_RDB])], 0
    for second, script in {
        100: "SET a 1 PXAT 100500; PERSIST a; SET gone 1 PXAT 200000",
        101: "ping; SET b 1",
        102: "SET c 1; flushall",
        110: "SET d 1",
    }.items():
        if second == 110:
            paths.append(put(tmp_path, snapshot_stem(A, offset, 109_000), [EMPTY_RDB]))
        mark = Mark(second * 1000 - 50, A, offset + len(data := commands(script)))
        paths.append(
            put(tmp_path, segment_stem(A, offset, mark.offset, mark.time_ms, [mark]), [data])
        )
        offset = mark.offset
    return paths


def test_only_covered_seconds_are_restored(tmp_path, pieces):
    restore = ("restore", tmp_path, tmp_path / "out", "--force")
    listed = run("backup", "--list", tmp_path).splitlines()
    assert [line.split()[-1] for line in listed] == ["covered", "gap", "covered"]
    for second in (99, 103, 109, 111):
        assert "not covered" in run(*restore, "--at", second, code=1)
    output = run(*restore, "--at", 100)
    assert output.startswith("2 keys")
    assert "1 of them have expired" in output
    assert run(*restore, "--before-flush").startswith("4 keys just before the FLUSHALL")
    assert "no FLUSHALL" in run(*restore, "--before-flush", "--at", 101, code=1)


@pytest.mark.parametrize("is_promoted", [False, True])
def test_a_history_that_the_server_has_lost_is_pointed_out(tmp_path, pieces, is_promoted):
    offset = Archive(DirectoryStore(tmp_path)).latest.offset if is_promoted else 0
    if is_promoted:
        (tmp_path / Branch(offset, B, A).name).touch()
    else:
        put(tmp_path, snapshot_stem(B, 0, 119_000), [EMPTY_RDB])
    mark = Mark(120_000, B, offset + len(data := commands("ping")))
    put(tmp_path, segment_stem(B, offset, mark.offset, mark.time_ms, [mark]), [data])
    restore, end = ("restore", tmp_path, tmp_path / "out", "--force"), format_time(110)
    assert (f"ended at {end}" in run("backup", "--list", tmp_path)) != is_promoted
    output = run(*restore)
    assert f"{int(is_promoted)} keys as of" in output
    assert (f"--at {end}" in output) != is_promoted
    output = run(*restore, "--at", end)
    assert "1 keys as of" in output
    assert "earlier history" not in output


@pytest.mark.parametrize(("second", "may_be_idle"), [(230, True), (5000, False)])
def test_a_time_after_the_end_leads_to_the_last_state(tmp_path, pieces, second, may_be_idle):
    restore = ("restore", tmp_path, tmp_path / "out")
    output = run(*restore, "--at", second, code=1)
    assert ("nothing has been written since" in output) == may_be_idle
    advice = output.partition("pass --at ")[2].split()[0].rstrip(".")
    assert "1 keys as of" in run(*restore, "--at", advice)


@pytest.mark.parametrize("is_missing", [False, True])
def test_a_bad_piece_is_named_and_replaces_nothing(tmp_path, pieces, is_missing):
    out, piece = tmp_path / "out", pieces[2]
    run("restore", tmp_path, out)
    before = {path: path.read_bytes() for path in out.glob("*/*")}
    piece.unlink() if is_missing else piece.write_bytes(piece.read_bytes()[:-1])
    for option in (("--at", 101), ("--before-flush",)):
        assert piece.name[:64] in run("restore", tmp_path, out, "--force", *option, code=1)
    assert piece.name[:64] in run("backup", "--verify", tmp_path, code=1)
    assert {path: path.read_bytes() for path in out.glob("*/*")} == before


@pytest.mark.parametrize(("index", "named"), [(0, f"snapshot-{A}"), (1, f"stream-{A}-{0:016}")])
def test_a_missing_first_piece_is_not_taken_for_retention(tmp_path, pieces, index, named):
    pieces[index].unlink()
    assert named in run("backup", "--verify", tmp_path, code=1)


def test_only_a_past_time_can_be_forgotten(tmp_path, pieces):
    assert "future" in run("backup", tmp_path, "--forget-before", "2200-01-01 00:00 UTC", code=1)
    run("backup", tmp_path, "--forget-before", "2020-01-01 00:00 UTC")
    assert [path.name for path in tmp_path.glob("forget-*")] == ["forget-1577836800000"]


def test_retention_does_not_rely_on_a_corrupt_snapshot(tmp_path, pieces):
    pieces[4].write_bytes(b"corrupt")
    prune(DirectoryStore(tmp_path), Mark(999_000, A, 0), 0, tmp_path)
    assert all(path.exists() for path in pieces)


def test_an_older_snapshot_replaces_a_corrupt_one_unless_a_gap_lies_between(tmp_path, pieces):
    pieces[4].write_bytes(b"corrupt")
    for options, expected in {(): "1 keys as of", ("--before-flush",): "4 keys just"}.items():
        output = run("restore", tmp_path, tmp_path / "older", "--force", *options)
        assert f"{pieces[4].name} is corrupt" in output
        assert expected in output
    assert pieces[4].name in run("backup", "--verify", tmp_path, code=1)
    assert pieces[4].name in run("backup", "--verify", tmp_path, "--at", 110, code=1)
    pieces[2].unlink()
    output = run("restore", tmp_path, tmp_path / "out", code=1)
    assert pieces[4].name in output


def test_the_latest_state_is_found_after_the_clock_steps_back(tmp_path):
    offset, restore = 0, ("restore", tmp_path, tmp_path / "out", "--force")
    for second, script in {3700: "SET a 1; FLUSHALL", 101: "SET b 1", 110: "MSET c 1 d 1"}.items():
        if second != 101:  # the first snapshot, and one after a gap
            offset += 1000
            put(tmp_path, snapshot_stem(A, offset, second * 1000), [EMPTY_RDB])
        mark = Mark(second * 1000, A, offset + len(data := commands(script)))
        put(tmp_path, segment_stem(A, offset, mark.offset, mark.time_ms, [mark]), [data])
        offset = mark.offset
    assert run(*restore).startswith("2 keys")
    assert _catch_up(tmp_path, mark, None, 0.01).mark_at(None) == mark
    output = run(*restore, "--before-flush")
    assert f"The gap after {format_time(101)}" in output
    assert f"1 keys just before the FLUSHALL at about {format_time(3700)}" in output


@pytest.mark.parametrize(("old_offset", "expected"), [(10, B), (11, A)])
def test_the_clock_decides_only_between_diverged_histories(old_offset, expected):
    marks = Mark(9000, A, old_offset), Mark(1000, B, 20)
    segments = (Segment(0, one.offset, one.time_ms, one.replid, (one,), "") for one in marks)
    assert Catalog([*segments, Branch(10, B, A)]).latest.replid == expected


def test_an_incomplete_transaction_is_left_out(tmp_path):
    stream = commands("SET a 1; MULTI; FLUSHDB; EXEC")
    assert write_commands([stream[:-1]], 0, 5, tmp_path / "incr") is None
    assert (tmp_path / "incr").read_bytes() == commands("SELECT 5; SET a 1")
    assert write_commands([stream], 0, 5, tmp_path / "incr").database == 5


@pytest.mark.parametrize("size", [1, 7, 50, 1000])
def test_the_stream_is_filtered_however_it_is_cut(tmp_path, size):
    before = commands("SET PING 1; DEL FLUSHALL; ping; select 2; SET b 2; PUBLISH c m; flushdb")
    stream = before + commands("SET c 3; SET d 4")[:-1]
    chunks = [stream[at : at + size] for at in range(0, len(stream), size)]
    kept = commands("SELECT 0; SET PING 1; DEL FLUSHALL; select 2; SET b 2")
    assert write_commands(chunks, 9, 0, tmp_path / "incr") == (2, len(kept), 9 + len(before))
    assert (tmp_path / "incr").read_bytes() == kept + commands("flushdb; SET c 3")


def test_a_spool_is_bounded_private_and_inherited(tmp_path):
    first, second = UploadQueue(tmp_path, "there", 1000), UploadQueue(tmp_path, "there", 1000)
    first.discard(first.stage(snapshot_stem(A, 0, 0), [os.urandom(900)]))
    first.commit(kept := first.stage(snapshot_stem(A, 0, 0), [os.urandom(500)]))
    first.stage(snapshot_stem(A, 2, 0), [os.urandom(400)])
    with pytest.raises(SpoolFull):
        first.stage(snapshot_stem(A, 1, 0), [os.urandom(100)])
    assert os.listdir(second.path) == []
    first.close()
    second.close()
    heir = UploadQueue(tmp_path, "there", 1000)
    assert list(heir.snapshots) == [kept]
    assert os.listdir(heir.path) == [kept.name]
    heir.close()


@pytest.fixture
def inherited(tmp_path, pieces):
    """Return the upload queue directory that a crashed `backup --follow` of 0.3.0 left behind.

    It holds the backup's last segment (the last of `pieces`), which is not yet uploaded.
    """
    (tmp_path / "group-1").touch()
    spool = UploadQueue(tmp_path / "spool", str(tmp_path), 1000)
    pieces[-1].rename(spool.path / pieces[-1].name)
    spool.close()
    return spool.path


def test_an_inherited_spool_is_uploaded_without_the_server(tmp_path, pieces, inherited):
    with following(free_port(), tmp_path, inherited.parent):
        until(pieces[-1].exists)
    assert not inherited.exists()
    assert Archive(DirectoryStore(tmp_path)).mark_at(None).second == 110


def test_an_inherited_spool_waits_for_an_unmounted_volume(tmp_path, pieces, inherited, caplog):
    (inherited / "group-1").touch()
    (tmp_path / "group-1").unlink()
    with following(free_port(), tmp_path, inherited.parent):
        until(lambda: "Mount its volume" in caplog.text)
        assert not pieces[-1].exists()
        (tmp_path / "group-1").touch()
        until(pieces[-1].exists)


@pytest.mark.parametrize("is_inherited", [False, True])
def test_only_a_new_backup_creates_its_directory(tmp_path, pieces, monkeypatch, is_inherited):
    destination = tmp_path / "missing"
    spool = UploadQueue(tmp_path / "spool", str(destination), 1000)
    if is_inherited:
        pieces[-1].rename(spool.path / pieces[-1].name)
    spool.close()
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr("logging.basicConfig", lambda **_: None)
    monkeypatch.setattr(Follower, "run", lambda self: self._spool.close())
    run("backup", "--follow", destination, "--spool", tmp_path / "spool", "-p", free_port())
    assert destination.exists() != is_inherited


def test_an_inherited_spool_is_kept_out_of_another_groups_backup(tmp_path, pieces, inherited):
    (inherited / "group-2").touch()
    with (
        pytest.raises(ArchiveError, match="another group than the spool"),
        following(free_port(), tmp_path, inherited.parent) as running,
    ):
        running.result(60)
    assert (inherited / pieces[-1].name).exists()
    assert not pieces[-1].exists()


def test_a_spool_alone_resumes_only_a_history_that_it_shares():
    catalog = Catalog([Segment(50, 80, 0, A, (), ""), Branch(60, B, A), Branch(40, C, A)])
    offsets = [catalog.resume_offset(replid, 0, partial=True) for replid in (A, B, C)]
    assert offsets == [80, 60, None]
    assert catalog.resume_offset(A, 81, partial=True) is None
    assert catalog.resume_offset(A, 0) is None


def test_a_slow_server_gets_more_time_than_a_silent_one():
    assert not has_stalled(11, 99, 10)
    assert has_stalled(13, 13, 10)
    assert not has_stalled(59, 9, 10)
    assert has_stalled(61, 0, 10)
