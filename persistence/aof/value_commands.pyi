"""Asks a key's type for the commands that create its value."""

from collections.abc import Iterable, Sequence

from shards.lane.context import Context

def value_commands(ctx: Context, key: bytes) -> Iterable[Sequence[bytes]] | None:
    """None if the type has no such commands, or the key is missing."""
