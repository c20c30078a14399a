"""shardctl import never silently leaves out a part of its input."""

from __future__ import annotations

import pytest

from persistence.aof.backup import BackupError
from protocol.client.requests import encode
from shardctl.storage.aof_import import aof_files, load
from shardctl.storage.import_merge import merge_files
from shardctl.storage.validation import check_rdb

BASE = b"REDIS0011\xfa\x08aof-base\xc0\x01\xff" + bytes(8)
INDEXES = "FT.CREATE i SCHEMA a TEXT, FT.CREATE j SCHEMA a TEXT"


def commands(text):
    return b"".join(encode(line.encode().split()) for line in text.split(", "))


def test_a_base_file_is_refused_if_writes_follow_it(tmp_path):
    base, later = tmp_path / "a.1.base.rdb", tmp_path / "a.1.incr.aof"
    base.write_bytes(BASE)
    later.touch()
    assert aof_files(base) == []
    later.write_bytes(commands("SET a 1"))
    with pytest.raises(BackupError, match="only part of an AOF"):
        aof_files(base)


@pytest.mark.parametrize("value", [b"1", b"\xff123456"])
def test_an_aof_is_recognized_under_the_name_of_a_snapshot(tmp_path, value):
    (path := tmp_path / "dump.rdb").write_bytes(BASE + encode([b"SET", b"a", value]))
    assert aof_files(path) == [path]


@pytest.mark.parametrize(
    ("other", "duplicate"),
    [
        ("FT.CREATE i SCHEMA b TAG", "search index 'i'"),
        (f"{INDEXES}, FT.ALIASADD x j", "search alias 'x'"),
    ],
)
def test_search_definitions_that_differ_are_duplicates(tmp_path, other, duplicate):
    first, second, merged, lines = tmp_path / "1", tmp_path / "2", tmp_path / "merged", []
    first.write_bytes(commands(f"{INDEXES}, FT.ALIASADD x i"))
    second.write_bytes(commands(other))
    merge_files([first, first], merged, "refuse", lines.append)
    with pytest.raises(BackupError, match="duplicates in the files: 1"):
        merge_files([first, second], merged, "refuse", lines.append)
    assert lines == [f"Duplicate: {duplicate} is in {first} and {second}."]
    merge_files([first, second, first], merged, "last", lines.append)
    kept, wanted = (sorted(load([path])[1].search.commands()) for path in (merged, first))
    assert kept == wanted


def test_concatenated_snapshots_are_refused(tmp_path):
    (path := tmp_path / "dump.rdb").write_bytes(BASE * 2)
    with pytest.raises(BackupError, match="several RDB files"):
        check_rdb(path, path)
