"""Groups the directives by how the servers of a sentinel group share them.

The scope of a single directive is declared in its row in directives.py.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from router.config.directives import DIRECTIVES, Mark

if TYPE_CHECKING:
    from protocol.settings.typed import DirectiveName


def _marked(mark: Mark) -> frozenset[DirectiveName]:
    return frozenset(one.name for one in DIRECTIVES if mark in one.marks)


SHARED: Final = _marked(Mark.SHARED)
LOCAL: Final = _marked(Mark.LOCAL)

LOGIN: Final[tuple[DirectiveName, ...]] = ("masteruser", "masterauth")
"""The replication credentials. They are shared as a pair, and only if they match an ACL user."""
EXCLUSIVE: Final[tuple[tuple[DirectiveName, DirectiveName], ...]] = (
    ("cache-databases", "maxmemory-policy"),
    ("min-sync-replicas", "replica-read-only"),
    ("maxmemory-auto", "maxmemory"),
)
"""Pairs of shared directives of which one takes effect only while the other has its default."""
OVERRIDES: Final = _marked(Mark.OVERRIDABLE)
"""Shared directives that a server may change locally while it is cut off from its group.

Changing them may be the only way to reconnect the server, or to let it accept writes again.
"""
COMPARED: Final = _marked(Mark.COMPARED)
"""Local directives that are reported as drift if they differ between the group's servers.

Clients would notice the difference after a failover.
"""
