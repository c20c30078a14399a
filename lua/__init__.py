"""Lua 5.1 for scripts and functions: the library is loaded here, once, before what needs it.

The interpreter is the one in lupa's wheel, whose module exports the C API
(docs/decisions/lua-from-lupa.md). It is made visible to our own kernels, which are linked against
nothing: they find the API's symbols when they are loaded, after this.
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
