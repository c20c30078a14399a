"""The upgrade tests build the last release once, however many processes and clones need it."""

import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from protocol.version import OLDEST_PEER
from tests.support import releases

SETUP = """
import os, sys
with open(os.environ["BUILD_LOG"], "a") as log:
    log.write("built\\n")
open("extension.so", "x").close()
sys.exit(os.environ.get("BUILD_ERROR"))
"""


@pytest.fixture
def log(tmp_path, monkeypatch):
    """Replace the repository with one whose setup.py adds a line to the returned file."""
    (tmp_path / "setup.py").write_text(SETUP)
    for command in "init -q", "add setup.py", "write-tree":
        output = subprocess.check_output(["git", *command.split()], cwd=tmp_path, text=True)
    monkeypatch.setattr(releases, "ROOT", tmp_path)
    monkeypatch.setattr(releases.built_tree, "__defaults__", (output.strip(),))
    monkeypatch.setenv("SHARDIS_CACHE", str(tmp_path / "cache"))
    monkeypatch.setenv("BUILD_LOG", str(tmp_path / "log"))
    return tmp_path / "log"


def test_concurrent_callers_and_other_clones_share_one_build(log, tmp_path, monkeypatch):
    with ThreadPoolExecutor(3) as pool:
        (tree,) = set(pool.map(lambda _: releases.built_tree(), range(3)))
    monkeypatch.setattr(releases, "ROOT", tmp_path / "another clone")
    assert releases.built_tree() == tree
    assert (tree / "extension.so").exists()
    assert log.read_text() == "built\n"


def test_a_failed_build_is_not_kept(log, monkeypatch):
    monkeypatch.setenv("BUILD_ERROR", "no compiler")
    with pytest.raises(subprocess.CalledProcessError):
        releases.built_tree()
    monkeypatch.delenv("BUILD_ERROR")
    releases.built_tree()
    assert log.read_text() == "built\n" * 2


def test_the_oldest_peer_is_the_release_that_the_tests_build():
    assert releases.VERSION == OLDEST_PEER
