"""Tests that moving the AOF to another directory loses no data, even in a crash.

A server with one shard keeps its AOF in appendonlydir. The AOF moves to appendonlydir/shards
("nest") when shards are added, and back ("unnest") when the server starts with one shard again.
"""

import itertools
import os
import shutil
from pathlib import Path

import pytest

from persistence.aof import log_layout, manifest, nesting
from persistence.aof.stored import AofName

NAME = AofName()


class Crash(BaseException):
    pass


def make_aof(directory: Path, content: bytes = b"data") -> None:
    (log := directory / NAME.folder).mkdir(parents=True, exist_ok=True)
    files = manifest.Manifest(NAME.file)
    for part in (files.new_base(True), files.add_increment()):
        (log / part.name).write_bytes(content)
    manifest.write(log, files)


def contents(directory: Path) -> list[bytes]:
    log = log_layout.place_of(directory) / NAME.folder
    return [(log / part.name).read_bytes() for part in NAME.read_manifest(log).parts]


def nest(directory: Path) -> None:
    if log_layout.place_of(directory) == directory:
        nesting.nest(directory, NAME)
    nesting.tidy(directory, NAME)


def unnest(directory: Path) -> None:
    if log_layout.place_of(directory) != directory:
        nesting.unnest(directory, NAME)


@pytest.mark.parametrize("move", [nest, unnest])
def test_a_crash_at_any_step_loses_nothing(move, tmp_path, monkeypatch):
    for crash_at in itertools.count():
        make_aof(directory := tmp_path / str(crash_at))
        if move is unnest:
            nest(directory)
        steps = itertools.count()

        def counted(real, steps=steps, crash_at=crash_at):
            def call(*args, **options):
                if next(steps) == crash_at:
                    raise Crash
                return real(*args, **options)

            return call

        with monkeypatch.context() as patch:
            for name in ("link", "rename", "unlink", "fsync", "mkdir"):
                patch.setattr(os, name, counted(getattr(os, name)))
            try:
                move(directory)
                break
            except Crash:
                pass
        assert contents(directory) == [b"data"] * 2
        move(directory)
        assert contents(directory) == [b"data"] * 2
        assert (log_layout.place_of(directory) != directory) == (move is nest)
    assert crash_at > 3


def test_an_open_incr_file_stays_in_use_and_a_copy_is_complete(tmp_path):
    make_aof(data := tmp_path / "data")
    with (data / NAME.folder / "appendonly.aof.1.incr.aof").open("ab") as incr:
        nest(data)
        incr.write(b" more")
    shutil.copytree(data / NAME.folder, tmp_path / "copy" / NAME.folder)
    assert contents(tmp_path / "copy") == [b"data", b"data more"]


def test_an_aof_copied_over_a_nested_one_wins_and_the_other_is_kept(tmp_path):
    make_aof(tmp_path)
    nest(tmp_path)
    make_aof(tmp_path, b"restored")
    assert contents(tmp_path) == [b"restored"] * 2
    nest(tmp_path)
    assert contents(tmp_path) == [b"restored"] * 2
    assert [path.read_bytes() for path in tmp_path.glob("before-*/**/*.rdb")] == [b"data"]
