"""A release archive depends only on the files in it, not on their order or metadata."""

import io
import os
import tarfile
from pathlib import Path

from scripts.release import pack_anew


def packed(path: Path, names: list[str], seconds: int, owner: str, mode: int) -> Path:
    with tarfile.open(path, "w:gz") as archive:
        for name in names:
            member = tarfile.TarInfo(name)
            member.size, member.mtime, member.uname, member.mode = len(name), seconds, owner, mode
            archive.addfile(member, io.BytesIO(name.encode()))
    return path


def test_the_same_files_make_the_same_archive(tmp_path: Path) -> None:
    first = packed(tmp_path / "a.tar.gz", ["x", "run/y"], 1000, "me", 0o664)
    second = packed(tmp_path / "b.tar.gz", ["run/y", "x"], 2000, "you", 0o600)
    for archive in (first, second):
        pack_anew(archive, 1_700_000_000)
    assert first.read_bytes() == second.read_bytes()
    with tarfile.open(first) as archive:
        assert archive.getnames() == ["run/y", "x"]
        assert archive.extractfile("x").read() == b"x"
    assert sorted(os.listdir(tmp_path)) == ["a.tar.gz", "b.tar.gz"]
