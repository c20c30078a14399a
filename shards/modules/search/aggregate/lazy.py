"""Imports each module of the aggregate package on first use.

A process that never aggregates does not load them. Unlike an import statement inside a function,
this adds no cost to later queries.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

__all__ = ["hybrid", "merge", "operations", "plan_cache", "rounds", "table"]

if TYPE_CHECKING:
    from shards.modules.search.aggregate import hybrid, merge, operations, plan_cache, rounds, table
else:

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(name)
        module = globals()[name] = import_module(f"{__package__}.{name}")
        return module
