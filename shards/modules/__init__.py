"""Implements built-in equivalents of Redis's modules, such as JSON and search, one folder each.

Every server process imports each folder's `commands.py` and `*_commands.py`, so those files must
import third-party libraries lazily.
"""

from fnmatch import fnmatchcase
from importlib import import_module
from pkgutil import iter_modules
from types import ModuleType


def import_from_folders(pattern: str) -> tuple[ModuleType, ...]:
    """Import the modules in this package's folders whose names match a glob pattern."""
    folders = (
        import_module(one.name) for one in iter_modules(__path__, f"{__name__}.") if one.ispkg
    )
    return tuple(
        import_module(f"{folder.__name__}.{module.name}")
        for folder in folders
        for module in iter_modules(folder.__path__)
        if fnmatchcase(module.name, pattern)
    )


FAMILIES: tuple[ModuleType, ...] = import_from_folders("*commands")
