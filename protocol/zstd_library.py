"""Finds the C functions of Zstandard, which `compress-strings` calls directly."""

from __future__ import annotations

from importlib.machinery import PathFinder
from importlib.util import find_spec


def library_paths() -> list[str]:
    """Return the shared objects that may export them, best first. Nothing is imported.

    The wheels of zstandard export them from the cffi extension. A distribution's build may lack
    that, and link the other extension to the system's library instead.
    """
    package = find_spec("zstandard")
    folders = list(package.submodule_search_locations or ()) if package else []
    found = (PathFinder.find_spec(name, folders) for name in ("_cffi", "backend_c"))
    return [*(spec.origin for spec in found if spec and spec.origin), "libzstd.so.1"]
