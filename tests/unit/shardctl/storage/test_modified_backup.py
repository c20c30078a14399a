"""Restoring a backup whose files have changed since it was taken, as when a server ran on them."""

from __future__ import annotations

import pytest

from shardctl.backup.command import _copy_out
from tests.unit.persistence.aof.test_backup import A, B, logs
from tests.unit.shardctl.storage.test_replacing_data import run


@pytest.mark.parametrize("modified", [False, True])
def test_restore_warns_only_about_a_modified_backup(tmp_path, modified):
    backup = tmp_path / "backup"
    logs(tmp_path / "links", [A], [B])
    _copy_out(tmp_path / "links", backup, 1)
    if modified:
        with max(backup.rglob("*.incr.aof")).open("ab") as file:
            file.write(b"*1\r\n$8\r\nFLUSHALL\r\n")
    result = run("restore", backup, tmp_path / "data")
    assert (result.exit_code, "has changed" in result.stderr) == (0, modified)


@pytest.mark.parametrize(("middle", "code"), [(b"", 0), (b"garbage\r\n", 1), (bytes(9), 1)])
def test_a_tail_of_zeros_does_not_hide_earlier_corruption(tmp_path, middle, code):
    logs(tmp_path / "source", [A + middle + B + bytes(99)])
    assert run("restore", tmp_path / "source", tmp_path / "data").exit_code == code
