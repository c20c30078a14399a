"""Keeps a running server on the code that it started with, when the installed files change.

Importing search, JSON and their libraries at startup would multiply the idle memory, so they are
imported on first use, possibly after `pip install`. `pin` therefore preserves ("pins") the files of
modules that are not imported yet. Later imports, also in forked processes, read the installed file
if it is unchanged, and the pinned one otherwise.

Our own sources are copied, and other files are mapped, which keeps a deleted file alive at no cost
in memory. A mapping does not survive an overwrite in place, as by `cp`. Add any library that is
imported late to SERVER_LIBRARIES.

Importing everything at startup would also start numpy's threads, so the router could not fork
safely. Refusing late imports would keep a restarted shard from loading its data. A copy of the
installation would exceed 100 MB, and could not be loaded from a noexec mount.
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
"""Third-party packages that the server imports late, in whole or in part."""
UNUSED_FOLDERS: Final = frozenset({"__pycache__", "distutils", "f2py", "tests", "testing"})
SUFFIXES: Final = frozenset({".py", *EXTENSION_SUFFIXES})


class PinnedFinder:
    """A sys.meta_path finder that imports pinned modules."""

    def __init__(self) -> None:
        self._modules: dict[str, PinnedFile] = {}
        self._bundled: dict[str, list[PinnedFile]] = {}  # shared libraries, by top-level package

    def add(self, package: str, *, copy: bool) -> None:
        """Pin the modules of a top-level package that are not imported yet. Raises OSError."""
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
            # Checked twice, because an installer may be at work right now.
            code = super().get_code(fullname) if self._file.is_installed() else None
            if code is not None and self._file.is_installed():
                return code
        with open(self._file.restore(), "rb") as source:
            return compile(source.read(), self.path, "exec", dont_inherit=True)


def pin(packages: Iterable[str], libraries: Iterable[str] = ()) -> None:
    """Pin our own packages and third-party ones. Call it after the startup imports.

    Our own sources are copied, so that they also survive edits in a source tree.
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
    """The name and path of every module in a package and its subpackages."""
    for entry in list(os.scandir(folder)):
        stem, dot, suffix = entry.name.partition(".")
        if dot + suffix in SUFFIXES:
            yield package if stem == "__init__" else f"{package}.{stem}", entry.path
        elif not dot and stem not in UNUSED_FOLDERS and entry.is_dir():
            yield from _modules(f"{package}.{stem}", entry.path)


def _restored_path(file: PinnedFile) -> str:
    """Restore a pinned file in memory, and return a path to it.

    dlopen identifies a library by its path, so the path is unique and its file stays open.
    """
    return f"/proc/{os.readlink('/proc/self')}/fd/{file.restore()}"


def _load_libraries(paths: list[str]) -> None:
    """Load libraries that may depend on each other. Extensions then find them by soname."""
    for _ in paths:
        for path in paths:
            with contextlib.suppress(OSError):
                ctypes.CDLL(path)
