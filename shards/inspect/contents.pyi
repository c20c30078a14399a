"""The contents of a key as its type presents them for comparison."""

from shards.lane.context import Context

def contents(ctx: Context, key: bytes) -> bytes: ...
