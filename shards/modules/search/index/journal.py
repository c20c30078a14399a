"""What a shard's search indexes need to undo a transaction without a rebuild.

A rebuild would add the keys that SKIPINITIALSCAN has left out.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from shards.modules.search.index.index import Index


@dataclass
class Journal:
    """One transaction's record. The `Follower` fills it in, and the undo log settles it."""

    commit: Callable[[], None] = lambda: None
    rollback: Callable[[], None] = lambda: None
    keys: dict[bytes, bytes] = field(default_factory=dict)
    """The keys to reindex, each with what it had omitted (see `Follower.omissions`), or b""."""
    cleared: dict[Index, Index] = field(default_factory=dict)
    """For each index that was dropped or emptied, a copy that has its former contents."""
