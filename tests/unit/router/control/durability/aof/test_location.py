"""Tests how a server finds its AOFs after CONFIG SET dir.

tests/integration/test_appendonly.py tests moving the files to the new directory.
"""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import pytest

from persistence.files.layout import LayoutError
from router.control.durability.aof.location import AofLocation


@pytest.fixture
def directories(tmp_path: Path) -> list[Path]:
    found = [tmp_path / name for name in ("a", "b", "c")]
    for directory in found:
        directory.mkdir()
    return found


def config(directory: Path, appendonly: bool = True) -> Any:
    return {
        "dir": str(directory),
        "appendonly": appendonly,
        "save": "",
        "appenddirname": "log",
        "dbfilename": "dump.rdb",
        "rdb-merged-copy": True,
        "appendfilename": "appendonly.aof",
    }


def found_from(directory: Path, appendonly: bool = True) -> Path:
    """Return the directory in which a server started in `directory` looks for its AOFs."""
    place = AofLocation(config(directory, appendonly))
    try:
        place.find()
    finally:
        place.let_go()
    return place.path


def started_in(directory: Path) -> tuple[AofLocation, Any]:
    """Return the AofLocation and the config of a server started in `directory`."""
    values = config(directory)
    place = AofLocation(values)
    place.find()
    return place, values


def change_dir(place: AofLocation, values: Any, directory: Path) -> None:
    place.stay(directory)
    values["dir"] = str(directory)


def test_logs_are_found_from_every_directory_in_which_the_server_may_start(
    directories: list[Path],
) -> None:
    a, b, c = directories
    place, values = started_in(a)
    change_dir(place, values, b)
    place.keep_start()
    change_dir(place, values, c)
    place.let_go()
    assert [place.path, *map(found_from, directories)] == [a] * 4
    place.move(c)
    place.let_go()
    assert [place.path, *map(found_from, directories)] == [c] * 4
    change_dir(place, values, a)
    assert [place.path, *map(found_from, directories)] == [c] * 4
    place.move(a)
    place.let_go()
    assert [place.path, *map(found_from, directories)] == [a] * 4


def test_a_directory_that_was_dir_for_a_while_leads_to_no_logs(directories: list[Path]) -> None:
    """After `dir` changes from A to B and back, B no longer points to the AOFs in A.

    Regression: an unrelated server that was started in B used those AOFs.
    """
    a, b, _ = directories
    place, values = started_in(a)
    change_dir(place, values, b)
    change_dir(place, values, a)
    place.let_go()
    assert found_from(b) == b


def test_old_logs_go_on_leading_to_the_new_ones(directories: list[Path]) -> None:
    """A server started in an earlier `dir` finds the current AOF, not a stale one kept there."""
    a, b, c = directories
    values = config(a)
    place = AofLocation(values)
    # The AOF stays in `a`. CONFIG SET dir only writes a file in `b` that points to it.
    change_dir(place, values, b)
    # Give `b` a stale AOF of its own. The pointer must then survive the next change of `dir`.
    (b / "log").mkdir()
    (b / "log" / "appendonly.aof.manifest").touch()
    change_dir(place, values, c)
    assert found_from(b) == a


def test_the_first_directory_leads_to_logs_that_moved_twice(directories: list[Path]) -> None:
    a, b, c = directories
    place, values = started_in(a)
    for directory in (b, c):
        change_dir(place, values, directory)
        place.move(directory)
    for directory in (b, c):  # this removes the pointer file in b
        change_dir(place, values, directory)
    place.let_go()
    assert found_from(a) == c


def test_no_note_stays_when_logging_ends(directories: list[Path]) -> None:
    a, b, _ = directories
    place, values = started_in(a)
    change_dir(place, values, b)
    place.leave(is_whole=True)
    assert found_from(b) == b


def test_logs_that_are_in_use_are_followed_by_nobody(directories: list[Path]) -> None:
    """A server refuses to start on AOFs that another server is using, even via another `dir`."""
    a, b, _ = directories
    place, values = started_in(a)
    # This leaves the AOFs in `a`, and writes a file in `b` that points to them.
    change_dir(place, values, b)
    with pytest.raises(LayoutError, match="which another server is using"):
        found_from(b)
    with pytest.raises(LayoutError, match="is in use by another server"):
        found_from(a)
    place.let_go()
    follower = AofLocation(config(b))
    follower.find()
    assert follower.path == a
    for directory in (a, b):
        with pytest.raises(LayoutError, match="is in use by another server"):
            found_from(directory)
    follower.let_go()


def test_without_logs_nothing_leads_elsewhere(directories: list[Path]) -> None:
    a, b, _ = directories
    AofLocation(config(a)).stay(b)
    assert found_from(b, appendonly=False) == b


def test_a_start_without_the_log_warns_if_that_is_newer(
    directories: list[Path], caplog: pytest.LogCaptureFixture
) -> None:
    """Starting with `appendonly no` logs a warning if the AOF is newer than the snapshot.

    Regression: if the AOF had been enabled only by CONFIG SET, a restart appeared to lose data.
    """
    log = directories[0] / "log"
    log.mkdir()
    (log / "x.aof.manifest").write_text("file x.aof.1.incr.aof seq 1 type i\n")
    (log / "x.aof.1.incr.aof").touch()
    place = AofLocation(
        {**config(directories[0], appendonly=False), "appendfilename": "x.aof", "dbfilename": "d"}
    )
    place.find()
    assert not place.is_loaded
    assert "--appendonly yes" in caplog.text


def test_a_copy_does_not_write_to_the_logs_of_the_original(directories: list[Path]) -> None:
    a, b, c = directories
    AofLocation(config(a)).stay(b)
    shutil.copy(b / "log-elsewhere", c)
    with pytest.raises(LayoutError, match="is a copy"):
        found_from(c)


def test_logs_that_have_gone_are_missed(directories: list[Path]) -> None:
    """Startup must fail if the directory that holds the AOFs no longer exists.

    Starting with an empty dataset would hide the loss.
    """
    a, b, _ = directories
    AofLocation(config(a)).stay(b)
    a.rmdir()
    with pytest.raises(LayoutError, match="does not exist"):
        found_from(b)
