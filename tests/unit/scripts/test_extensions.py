"""Tests the build cache for compiled Cython extensions: hits, invalidation and trimming."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from scripts import extensions
from tests.meta.sources import ROOT

pytestmark = pytest.mark.extended

SETUP = """
import sys
from setuptools import Extension, setup
from scripts import extensions
from scripts.extensions import CachedBuild

extensions.PRECOMPILE_EXTENSIONS_MIN = 1 if sys.argv[-1] == "-DB" else 2
setup(
    cmdclass={"build_ext": CachedBuild},
    ext_modules=[Extension("one", ["one.pyx"], extra_compile_args=["-O0", "-g0", sys.argv.pop()])],
)
"""


def build(tree: Path, cache: Path, flag: str = "-DA") -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", SETUP, "build_ext", "--inplace", flag],
        cwd=tree,
        env={**os.environ, "PYTHONPATH": str(ROOT), "SHARDIS_CACHE": str(cache)},
        capture_output=True,
        text=True,
        check=False,
    )


def test_an_edited_source_is_rebuilt_in_the_same_tree(tmp_path: Path) -> None:
    for limit in (1, 2):
        (tmp_path / "one.pyx").write_text(f"print({limit})\n")
        done = build(tmp_path, tmp_path)
        assert done.returncode == 0, done.stderr
        printed = subprocess.check_output([sys.executable, "-c", "import one"], cwd=tmp_path)
        assert int(printed) == limit


def test_a_fully_optimized_build_does_not_reuse_rewritten_code(tmp_path, monkeypatch):
    (tmp_path / "one.pyx").write_text("limit = 1\n")
    for setting in "01":
        monkeypatch.setenv("SHARDIS_OPTIMIZE_ALL", setting)
        assert "Compiled one" in build(tmp_path, tmp_path).stdout
        assert ("SHARDIS_COLD" in (tmp_path / "one.c").read_text()) == (setting == "0")


def test_a_failed_build_shows_the_error_and_names_the_extension(tmp_path: Path) -> None:
    (tmp_path / "one.pyx").write_text('cdef extern from "absent.h":\n    int limit\n')
    done = build(tmp_path, tmp_path)
    assert done.returncode == 1
    assert "absent.h" in done.stderr
    assert "Traceback" not in done.stderr
    assert done.stderr.endswith("error: building one failed with exit code 1\n")
    assert not list(tmp_path.glob("one.*.so"))


def test_a_killed_build_suggests_fewer_jobs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LDSHARED", "sh -c 'kill -9 $PPID'")
    (tmp_path / "one.pyx").write_text("limit = 1\n")
    done = build(tmp_path, tmp_path)
    assert done.returncode == 1
    assert "building one was killed. If memory ran out, use fewer jobs" in done.stderr


def test_an_extension_is_recompiled_only_when_an_input_changes(tmp_path: Path) -> None:
    def compiles(clone: str, limit: int, flag: str) -> bool:
        tree = tmp_path / clone
        tree.mkdir()
        (tree / "one.pyx").write_text("from bounds cimport LIMIT\nlimit = LIMIT\n")
        (tree / "bounds.pxd").write_text(f"cdef enum:\n    LIMIT = {limit}\n")
        done = build(tree, tmp_path, flag)
        assert done.returncode == 0, done.stderr
        assert list(tree.glob("one.*.so"))
        return "[1/1] Compiled one" in done.stdout

    assert compiles("first", 1, "-DA")
    assert compiles("other-pxd", 2, "-DA")
    assert compiles("other-flag", 1, "-DB")
    assert not compiles("same", 1, "-DA")
    assert len(list((tmp_path / "extensions").iterdir())) == 5  # three extensions, two C files
    assert [path.parents[2].name for path in tmp_path.rglob("*.gch")] == ["other-flag"]


def test_trimming_keeps_the_most_recently_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHARDIS_CACHE", "")
    monkeypatch.setattr(extensions, "CACHE_BYTES_MAX", 2)
    cache, file = extensions.Cache(tmp_path), tmp_path / "file"
    for second, key in enumerate("abc"):
        file.write_text(key)
        cache.store(key, file)
        os.utime(cache.folder / key, (second, second))
    assert cache.restore("a", file)
    assert file.read_text() == "a"
    cache.trim()
    assert [cache.restore(key, file) for key in "abc"] == [True, False, True]
