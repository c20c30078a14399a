"""Holds the values of the search-* directives in every process that parses search queries."""

from __future__ import annotations

from dataclasses import dataclass, fields
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues


@dataclass(slots=True)
class SearchSettings:
    """The current search settings. Each field is named after its directive."""

    bm25std_tanh_factor: int = 4
    cluster_queries: str = "REFUSE"
    cursor_max_idle: int = 300_000  # ms
    default_dialect: int = 1
    default_scorer: str = "BM25STD"
    index_cursor_limit: int = 128
    max_aggregate_results: int = 1 << 31
    max_prefix_expansions: int = (1 << 32) - 1
    max_search_results: int = 1_000_000
    min_prefix: int = 1
    on_timeout: str = "FAIL"
    timeout: int = 5000  # ms; 0: none
    version: int = 0
    """Incremented on every change, to invalidate caches of parsed queries."""

    def update(self, changes: ConfigValues) -> None:
        for field in fields(self):
            value = changes.get("search-" + field.name.replace("_", "-"))
            if value is not None:
                setattr(self, field.name, value.upper() if isinstance(value, str) else value)
                self.version += 1


SEARCH: Final = SearchSettings()
