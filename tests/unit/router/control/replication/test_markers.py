from __future__ import annotations

from pathlib import Path

import pytest

from replication.history import Position
from router.config import Config
from router.control.replication.markers import POSITION_FILE, take_position, write_position

POSITION = Position("a" * 40, 100, 3)


@pytest.fixture
def aof(tmp_path: Path) -> Path:
    path = tmp_path / "shard-1/appendonlydir/appendonly.aof.1.incr.aof"
    path.parent.mkdir(parents=True)
    path.write_bytes(b"commands")
    write_position(tmp_path, Config(), POSITION)
    return path


def test_the_position_is_used_only_once(tmp_path: Path, aof: Path) -> None:
    assert take_position(tmp_path, Config()) == POSITION
    assert take_position(tmp_path, Config()) is None


def test_the_position_is_ignored_after_the_aof_has_changed(tmp_path: Path, aof: Path) -> None:
    aof.write_bytes(b"restored from a backup")
    assert take_position(tmp_path, Config()) is None


@pytest.mark.parametrize("data", [b"", b"\xff", b"[]", b'{"replid": 1}'])
def test_a_corrupt_marker_is_ignored(tmp_path: Path, data: bytes) -> None:
    (tmp_path / POSITION_FILE).write_bytes(data)
    assert take_position(tmp_path, Config()) is None
