"""`open_snapshot` never mixes the shards' files from two saves, even during a save."""

from __future__ import annotations

from pathlib import Path

import pytest

from persistence.files import durable, layout, snapshot_set

SHARDS = (((0, 99),), ((100, 16383),))


def write(directory: Path, saving: int) -> layout.Manifest:
    """Write each shard's file for save number `saving`, and return the uncommitted manifest."""
    for index in range(len(SHARDS)):
        folder = directory / f"shard-{index}"
        folder.mkdir(exist_ok=True)
        (folder / layout.unfinished(saving)).write_text(f"{saving}")
    return layout.Manifest(SHARDS, saving)


def test_files_that_are_read_together_are_of_one_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`open_snapshot` opens all shards' files from the same snapshot, even if a save finishes.

    Regression: a save that finished while the files were being read mixed two snapshots.
    """
    snapshot_set.commit(tmp_path, "dump.rdb", write(tmp_path, 1))
    with snapshot_set.open_snapshot(tmp_path, "dump.rdb") as files:
        snapshot_set.commit(tmp_path, "dump.rdb", write(tmp_path, 2))
        assert [file.read() for file in files] == [b"1", b"1"]

    opened: list[Path] = []
    plain_open = Path.open

    def open_slowly(path: Path, *args: str, **more: str) -> object:
        """Act as `Path.open`, but commit a new snapshot just before shard 1's file is opened.

        This happens only once.
        """
        if path.parent.name == "shard-1" and not opened:
            opened.append(path)
            snapshot_set.commit(tmp_path, "dump.rdb", write(tmp_path, 3))
        return plain_open(path, *args, **more)  # type: ignore[call-overload]

    monkeypatch.setattr(Path, "open", open_slowly)
    with snapshot_set.open_snapshot(tmp_path, "dump.rdb") as files:
        assert [file.read() for file in files] == [b"3", b"3"]
    assert opened


def test_a_file_counts_before_it_has_its_final_name(tmp_path: Path) -> None:
    snapshot_set.commit(tmp_path, "dump.rdb", write(tmp_path, 1))
    manifest = write(tmp_path, 2)
    durable.replace_file(tmp_path / layout.MANIFEST, manifest.text())
    first = tmp_path / "shard-0"
    (first / layout.unfinished(2)).rename(first / "dump.rdb")
    with snapshot_set.open_snapshot(tmp_path, "dump.rdb") as files:
        assert [file.read() for file in files] == [b"2", b"2"]


def test_the_file_of_one_shard_is_that_of_redis_server(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError), snapshot_set.open_snapshot(tmp_path, "my.rdb"):
        pass
    (tmp_path / "my.rdb").write_text("plain")
    with snapshot_set.open_snapshot(tmp_path, "my.rdb") as files:
        assert [file.read() for file in files] == [b"plain"]
