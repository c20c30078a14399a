"""Converts a key's value to the commands that recreate it, using its type's `commands` hook."""

from collections.abc import Iterable, Sequence

from shards.lane.context import Context

def value_commands(ctx: Context, key: bytes) -> Iterable[Sequence[bytes]] | None:
    """Return the commands that recreate a key's value.

    Return None if the key is missing, or if its type has no `commands` hook.
    """
