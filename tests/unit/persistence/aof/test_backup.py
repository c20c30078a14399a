"""Point-in-time restore of AOFs: all shards go back together, and transactions stay atomic."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from persistence.aof.backup import BackupError, check, cut_at
from persistence.aof.log_layout import has_all_bases, log_directory, mark_first_rewrite, owner_of
from persistence.aof.manifest import Manifest, write
from shardctl.backup.command import restore
from shardctl.storage.files import import_

NAME = "appendonly.aof"


def command(*words: str) -> bytes:
    text = "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
    return f"*{len(words)}\r\n{text}".encode()


def stamp(second: int) -> bytes:
    return b"#TS:%d\r\n" % second


def part(number: int, data: bytes) -> bytes:
    """Return the AOF record for one shard's half of a transaction on two shards.

    `number` is the transaction's ID, and `data` holds this shard's encoded commands.
    """
    return b"#TXN %d 2 %d\r\n%b" % (number, len(data), data)


ERA = b"#ERA 1 boot everysec\r\n"
A, B, C = (command("SET", name, "1") for name in "abc")


def logs(directory: Path, *shards: list[bytes]) -> list[Path]:
    """Write an AOF for each item of `shards`, and return the AOFs' directories.

    Each item is a list with the contents of that shard's incr files.
    """
    places = []
    for index, increments in enumerate(shards):
        log = log_directory(directory, "appendonlydir", index, len(shards))
        log.mkdir(parents=True)
        manifest = Manifest(NAME, owner=owner_of(index, len(shards)))
        for data in increments:
            (log / manifest.add_increment().name).write_bytes(data)
        write(log, manifest)
        places.append(log)
    return places


def content(log: Path) -> bytes:
    return b"".join(path.read_bytes() for path in sorted(log.glob("*.incr.aof")))


def test_what_was_logged_later_goes(tmp_path: Path) -> None:
    first = stamp(10) + A + stamp(12) + B
    (log,) = logs(tmp_path, [first, C + stamp(13) + A, stamp(14) + B])
    check(tmp_path)
    cut_at(tmp_path, 12)
    assert content(log) == first + C
    assert (log / f"{NAME}.manifest").read_text().count("file") == 2
    cut_at(tmp_path, 11)
    assert content(log) == stamp(10) + A


def test_a_transaction_that_was_not_complete_then_ends_all_logs(tmp_path: Path) -> None:
    one, other = logs(
        tmp_path,
        [ERA + stamp(10) + part(1, A) + stamp(11) + part(2, A) + B],
        [ERA + stamp(10) + part(1, C) + B + stamp(12) + part(2, C)],
    )
    cut_at(tmp_path, 11)
    assert content(one) == ERA + stamp(10) + part(1, A) + stamp(11)
    assert content(other) == ERA + stamp(10) + part(1, C) + B


def test_without_timestamps_there_is_no_way_back(tmp_path: Path) -> None:
    logs(tmp_path, [A])
    with pytest.raises(BackupError, match="aof-timestamp-enabled"):
        cut_at(tmp_path, 12)


def test_a_file_that_is_cut_short_or_missing_is_found(tmp_path: Path) -> None:
    (log, _) = logs(tmp_path, [A], [B])
    path = log / f"{NAME}.1.incr.aof"
    path.write_bytes(A[:-1])
    with pytest.raises(BackupError, match="truncated"):
        check(tmp_path)
    path.unlink()
    with pytest.raises(BackupError, match="missing"):
        check(tmp_path)
    (log / f"{NAME}.manifest").unlink()
    with pytest.raises(BackupError, match="all shards"):
        check(tmp_path)


def test_what_is_restored_or_imported_is_on_the_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`shardctl restore` and `shardctl import` fsync every file and folder that they write.

    These may become the only copy: the previous data is deleted, and the user may delete the
    source.
    """
    synced = set()
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.add(os.fstat(descriptor).st_ino))
    data, source = tmp_path / "data", tmp_path / "backup"
    data.mkdir()
    logs(source, [A], [B])
    mark_first_rewrite(data, [data / "appendonlydir" / NAME])
    restore.callback(source, data, None, force=False)  # type: ignore[misc]
    assert has_all_bases(data), "the next start loads them"
    restored = [data, *data.rglob("*")]
    assert len(restored) == 10
    assert not [path for path in restored if path.stat().st_ino not in synced]
    (data := tmp_path / "other").mkdir()
    dump = tmp_path / "dump.rdb"
    dump.write_bytes(b"REDIS0011\xff" + bytes(8))
    import_.callback(
        (dump,),
        data,
        "dump.rdb",
        force=False,
        duplicates="refuse",
        skip_unsupported=False,
        rdb_version_check="strict",
    )
    there = [data, *data.rglob("*")]
    assert data / "dump.rdb" in there
    assert len(there) == 3  # the directory, the snapshot, and the mark that it is not loaded yet
    assert not [path for path in there if path.stat().st_ino not in synced]
