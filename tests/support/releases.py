"""Builds the last release from the git history, for the upgrade tests.

    python -m tests.support.releases

A build takes minutes, and the cache of extensions rarely helps: most of them differ between
releases, and none is shared between interpreters. So each finished tree is kept in that cache's
`releases` folder, for every clone and every interpreter with the same ABI.
"""

from __future__ import annotations

import fcntl
import os
import platform
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
VERSION, COMMIT = "0.10.0", "0fe417641"


def built_tree(commit: str = COMMIT) -> Path:
    """Return a release's source tree, after building it or waiting for another process to."""
    home = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    cache = Path(os.environ.get("SHARDIS_CACHE", home / "shardis") or ROOT / "build").absolute()
    name = "-".join([commit, sysconfig.get_config_var("SOABI"), *platform.libc_ver()])
    tree = cache / "releases" / name
    tree.parent.mkdir(parents=True, exist_ok=True)
    with (tree.parent / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (tree / ".built").exists():
            print(f"Building {commit} in {tree}, which takes minutes", file=sys.stderr)
            _build(commit, tree)
            (tree / ".built").touch()
    return tree


def _build(commit: str, tree: Path) -> None:
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir()
    subprocess.run(["tar", "x"], input=archive, cwd=tree, check=True)
    environment = os.environ | {"SHARDIS_BUILD": "release"}
    for arguments in (
        ("setup.py", "-q", "build_ext", "--inplace"),
        # Under PYTHONDONTWRITEBYTECODE, every process of every server would compile its modules.
        ("-m", "compileall", "-q", "-x", r"^\./(tests|bench|build)/", "."),
    ):
        command = sys.executable, *arguments
        subprocess.run(command, cwd=tree, env=environment, stdout=sys.__stderr__, check=True)
    shutil.rmtree(tree / "build", ignore_errors=True)


if __name__ == "__main__":
    built_tree()
