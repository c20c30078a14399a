"""The FT.SUG* commands. As in Redis, they publish no keyspace events."""

from protocol.commands import command
from shards.lane.native_only import native_only
from shards.modules.sketch.declarations import GROWS, READS, SHRINKS


@command("FT.SUGADD", arity=-4, **GROWS)
@native_only
def ft_sugadd() -> None:
    """Add or update a suggestion, and return the dictionary's size. O(log N)"""


@command("FT.SUGGET", arity=-3, **READS)
@native_only
def ft_sugget() -> None:
    """Return the best completions of a prefix. Typically O(M log N) for M of N suggestions."""


@command("FT.SUGDEL", arity=3, **SHRINKS)
@native_only
def ft_sugdel() -> None:
    """Remove a suggestion. O(log N)"""


@command("FT.SUGLEN", arity=2, **READS)
@native_only
def ft_suglen() -> None:
    """Return the number of suggestions. O(1)"""
