"""Keeps a running server on the code that it started with, when the installed files change.

To save memory, the server imports search, JSON and their libraries only on first use. By then, pip
may have replaced them with another version. This module keeps the server from mixing versions:

1. At startup, `pin` preserves ("pins") the file of each module that is not imported yet.
2. A later import, even in a forked process, reads the installed file if it is unchanged, and the
   pinned one otherwise.

Our own sources are pinned by copying them into memory. Other files are memory-mapped, which costs
no memory but does not survive an overwrite in place, as by `cp`.

The alternatives are worse:

- Importing everything at startup would multiply an idle server's memory use. It would also start
  numpy's threads, so the router could not fork safely.
- Refusing late imports would keep a restarted shard from loading its data.
- A copy of the installation would exceed 100 MB, and could not be loaded from a noexec mount.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import sys
from collections.abc import Iterable, Iterator
from importlib.machinery import (
    EXTENSION_SUFFIXES,
    ExtensionFileLoader,
    ModuleSpec,
    PathFinder,
    SourceFileLoader,
)
from importlib.util import spec_from_file_location
from pathlib import Path
from types import CodeType
from typing import Final

from router.common.log import logger
from router.common.pinned_files import PinnedFile

SERVER_PACKAGES: Final = (
    *("actors", "cluster", "lua", "persistence", "protocol", "replication", "router"),
    *("sessions", "shards"),
)
SERVER_LIBRARIES: Final = (
    *("cbor2", "numkong", "numpy", "orjson", "pyroaring", "re2", "Stemmer", "tqdm", "usearch"),
    *("sortedcontainers", "zmq"),
)
"""Third-party packages that the server imports after startup, in whole or in part.

Any such package must be listed here, or an upgrade could replace it under a running server.
"""
UNUSED_FOLDERS: Final = frozenset({"__pycache__", "distutils", "f2py", "tests", "testing"})
SUFFIXES: Final = frozenset({".py", *EXTENSION_SUFFIXES})


class PinnedFinder:
    """An import hook that keeps loading a package's old version after pip has replaced it.

    It affects only the packages passed to `add`, and loads their files as they were at that time.
    """

    def __init__(self) -> None:
        self._modules: dict[str, PinnedFile] = {}
        self._bundled: dict[str, list[PinnedFile]] = {}  # shared libraries, by top-level package

    def add(self, package: str, *, copy: bool) -> None:
        """Keep a top-level package importable in its current version, even if pip replaces it.

        The files of its modules that are not imported yet are memory-mapped. With `copy`, .py files
        are copied into memory instead. Raises OSError.
        """
        if package in self._bundled:
            return
        imported = sys.modules.get(package)
        spec = imported.__spec__ if imported else PathFinder.find_spec(package)
        if spec is None or spec.origin is None:
            return
        folder = os.path.dirname(spec.origin)
        bundled = () if imported else Path(folder + ".libs").glob("*.so*")
        self._bundled[package] = [PinnedFile(str(path), copy=False) for path in bundled]
        is_folder = spec.submodule_search_locations is not None
        for name, path in _modules(package, folder) if is_folder else [(package, spec.origin)]:
            if name not in sys.modules:
                self._modules[name] = PinnedFile(path, copy=copy and path.endswith(".py"))

    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        if (file := self._modules.get(name)) is None:
            return None
        if file.path.endswith(".py"):
            return spec_from_file_location(name, file.path, loader=_SourceLoader(name, file))
        bundled = self._bundled[name.partition(".")[0]]
        if all(needed.is_installed() for needed in (file, *bundled)):
            return spec_from_file_location(name, file.path)
        _load_libraries([_restored_path(library) for library in bundled])
        bundled.clear()
        restored = _restored_path(file)
        return spec_from_file_location(name, restored, loader=ExtensionFileLoader(name, restored))


class _SourceLoader(SourceFileLoader):
    def __init__(self, name: str, file: PinnedFile) -> None:
        super().__init__(name, file.path)
        self._file = file

    def get_code(self, fullname: str) -> CodeType | None:
        with contextlib.suppress(OSError, SyntaxError):
            # Check before and after reading, because an installer may be replacing the file.
            code = super().get_code(fullname) if self._file.is_installed() else None
            if code is not None and self._file.is_installed():
                return code
        with open(self._file.restore(), "rb") as source:
            return compile(source.read(), self.path, "exec", dont_inherit=True)


def pin(packages: Iterable[str], libraries: Iterable[str] = ()) -> None:
    """Make later imports load the files as they are now, even if a reinstall replaces them.

    Call it after the startup imports. `packages` names shardis's own packages, and `libraries`
    names third-party ones.
    """
    finder = next((entry for entry in sys.meta_path if isinstance(entry, PinnedFinder)), None)
    if finder is None:
        sys.meta_path.insert(0, finder := PinnedFinder())
    for names, copy in (packages, True), (libraries, False):
        for name in names:
            try:
                finder.add(name, copy=copy)
            except OSError as error:
                logger.warning("Do not replace %s while the server is running: %s", name, error)


def _modules(package: str, folder: str) -> Iterator[tuple[str, str]]:
    """Yield the name and path of every module in a package and its subpackages."""
    for entry in list(os.scandir(folder)):
        stem, dot, suffix = entry.name.partition(".")
        if dot + suffix in SUFFIXES:
            yield package if stem == "__init__" else f"{package}.{stem}", entry.path
        elif not dot and stem not in UNUSED_FOLDERS and entry.is_dir():
            yield from _modules(f"{package}.{stem}", entry.path)


def _restored_path(file: PinnedFile) -> str:
    """Return a /proc path to an in-memory copy of `file`, as it was at startup."""
    # Never close the descriptor: dlopen identifies a library by its path, so none may be reused.
    return f"/proc/{os.readlink('/proc/self')}/fd/{file.restore()}"


def _load_libraries(paths: list[str]) -> None:
    """Load shared libraries, so that extension modules can then find them by soname.

    The libraries may depend on each other in any order, so this makes several passes.
    """
    for _ in paths:
        for path in paths:
            with contextlib.suppress(OSError):
                ctypes.CDLL(path)
