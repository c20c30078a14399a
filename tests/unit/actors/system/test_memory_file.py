"""`memory_file` returns a usable anonymous file, whether or not memfd_create is available."""

from __future__ import annotations

import ctypes
import mmap
import os

import pytest

from actors.system import memory_file as module


@pytest.mark.parametrize("missing", range(4), ids=["nothing", "python", "libc", "tmpfs"])
def test_a_memory_file_can_be_mapped_and_has_no_path(monkeypatch, tmp_path, missing) -> None:
    if missing >= 1:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    if missing >= 2:
        monkeypatch.setattr(ctypes, "CDLL", lambda name: object())
    if missing >= 3:
        monkeypatch.setattr(module, "TMPFS", str(tmp_path / "missing"))
    with open(module.memory_file("example"), "r+b") as file:
        file.truncate(5)
        with mmap.mmap(file.fileno(), 0) as mapped:
            mapped[:] = b"hello"
        assert file.read() == b"hello"
        assert os.fstat(file.fileno()).st_nlink == 0
        assert not os.get_inheritable(file.fileno())
        target = os.readlink(f"/proc/self/fd/{file.fileno()}")
        assert target.startswith("/memfd:example") == (missing < 2)
