"""Builds earlier releases from the git history, for the upgrade tests.

    python -m tests.support.releases [VERSION]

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
COMMITS = {
    "0.2.0": "ba646343",
    "0.3.0": "a2248a83",
    "0.4.0": "e6da64d3",
    "0.5.0": "a2d881f3",
    "0.6.0": "572bbd0a",
    "0.7.0": "2e062fa36",
    "0.8.0": "b88a08954",
    "0.9.0": "6b6dcc5e4",
}


def since(version: str) -> list[str]:
    """Return `version` and all later releases."""
    versions = list(COMMITS)
    return versions[versions.index(version) :]


def built_tree(version: str) -> Path:
    """Return a release's source tree, after building it or waiting for another process to."""
    home = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    cache = Path(os.environ.get("SHARDIS_CACHE", home / "shardis") or ROOT / "build").absolute()
    name = "-".join([COMMITS[version], sysconfig.get_config_var("SOABI"), *platform.libc_ver()])
    tree = cache / "releases" / name
    tree.parent.mkdir(parents=True, exist_ok=True)
    with (tree.parent / f"{name}.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (tree / ".built").exists():
            print(f"Building {version} in {tree}, which takes minutes", file=sys.stderr)
            _build(COMMITS[version], tree)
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
    wanted = sys.argv[1] if sys.argv[1:] else list(COMMITS)[-1]
    if wanted not in COMMITS:
        sys.exit(f"The releases are {', '.join(COMMITS)}")
    built_tree(wanted)
    print(wanted)
