"""Resharding the AOFs is atomic, wherever it is interrupted."""

from __future__ import annotations

import itertools
from pathlib import Path

import pytest

from persistence.aof import log_layout
from persistence.aof.log_layout import BEING_MADE, commit, log_directory, settle

FOLDER = "appendonlydir"


def logs(directory: Path, word: str, shards: int) -> None:
    for index in range(shards):
        log = log_directory(directory, FOLDER, index, shards)
        log.mkdir(parents=True)
        (log / "content").write_text(f"{word} {index}")


def found(directory: Path) -> list[str]:
    paths = [*directory.glob(f"{FOLDER}/*"), *sorted(directory.glob(f"shard-*/{FOLDER}/*"))]
    return [path.read_text() for path in paths]


@pytest.mark.parametrize(("before", "after"), [(1, 3), (3, 1), (3, 2), (2, 3)])
def test_new_logs_take_the_place_of_the_old_ones_wherever_that_is_interrupted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, before: int, after: int
) -> None:
    rename = log_layout.rename_file
    for lasting in itertools.count():
        directory = tmp_path / str(lasting)
        logs(directory, "old", before)
        logs(directory / BEING_MADE / "new", "new", after)
        left = itertools.count(lasting, -1)

        def rename_some(source: Path, target: Path, left: itertools.count[int] = left) -> None:
            if next(left) <= 0:
                raise InterruptedError
            rename(source, target)

        monkeypatch.setattr(log_layout, "rename_file", rename_some)
        try:
            commit(directory)
            interrupted = False
        except InterruptedError:
            interrupted = True
        monkeypatch.setattr(log_layout, "rename_file", rename)
        settle(directory)
        word, count = ("new", after) if lasting else ("old", before)
        assert found(directory) == [f"{word} {index}" for index in range(count)]
        if not interrupted:
            return
