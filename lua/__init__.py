"""Runs Lua 5.1 for scripts and functions. Importing this package loads the Lua library.

The interpreter comes from lupa's wheel, whose extension module exports the C API
(docs/decisions/lua-from-lupa.md). Our extension modules are not linked against that module. They
resolve its symbols at load time, so this package must make the symbols global first.
"""

import ctypes
import importlib.util
from pathlib import Path


def _load() -> None:
    spec = importlib.util.find_spec("lupa")
    folders = [] if spec is None else list(spec.submodule_search_locations or ())
    for folder in folders:
        for library in Path(folder).glob("lua51.*.so"):
            ctypes.CDLL(str(library), mode=ctypes.RTLD_GLOBAL)
            return
    raise ImportError("Lua 5.1 (lupa.lua51) not found. Install the lupa package.")


_load()
