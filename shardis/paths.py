"""Makes config paths absolute and builds PYTHONPATH for a server run in a temporary directory."""

from __future__ import annotations

import glob
import os
import re
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Final

PATH_DIRECTIVES: Final = re.compile(r"include|logfile|pidfile|aclfile|unixsocket|tls-.*-(file|dir)")
DIR_LINE: Final = re.compile(rb"^\s*dir\s", re.IGNORECASE | re.MULTILINE)
INCLUDE_LINE: Final = re.compile(
    rb"""^\s*include\s+["']?(.*?)["']?\s*$""", re.IGNORECASE | re.MULTILINE
)


def resolve_paths(directives: Mapping[str, str]) -> dict[str, str]:
    """Return a copy of the config `directives` that works from any working directory.

    If `dir` is set, it is made absolute, and other paths stay relative to it, as in Redis.
    Otherwise paths such as `logfile` are made absolute, based on the current directory.
    """
    if "dir" in directives or _sets_dir(directives.get("include", ""), set()):
        return {**directives, "dir": str(Path(directives.get("dir", ".")).absolute())}
    return {
        name: str(Path(value).absolute()) if value and PATH_DIRECTIVES.fullmatch(name) else value
        for name, value in directives.items()
    }


def _sets_dir(include: str, seen: set[str]) -> bool:
    for path in filter(os.path.isfile, set(glob.glob(include)) - seen):
        seen.add(path)
        try:
            text = Path(path).read_bytes()
        except OSError:  # the server reports it
            continue
        nested = map(os.fsdecode, INCLUDE_LINE.findall(text))
        if DIR_LINE.search(text) or any(_sets_dir(one, seen) for one in nested):
            return True
    return False


def python_path() -> str:
    """Return the server's PYTHONPATH: the standard library, then sys.path's installed packages.

    The calling program's own directories are left out, since a file such as tests/types.py would
    shadow the real module.
    """
    standard, ours = Path(os.__file__).parent, Path(__file__).absolute().parents[1]
    entries = [Path(entry).absolute() for entry in sys.path]
    extensions = [entry for entry in entries if entry.name == "lib-dynload"]
    installed = [entry for entry in entries if entry == ours or any(entry.glob("*.dist-info"))]
    return os.pathsep.join(map(str, dict.fromkeys([standard, *extensions, *installed, ours])))
