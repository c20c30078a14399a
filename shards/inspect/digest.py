"""The digest of what a key holds, whatever its type; see digest_parts.pyx."""

from __future__ import annotations

from typing import TYPE_CHECKING

from shards.inspect.digest_parts import EMPTY, add, mix
from shards.inspect.unseen import unseen
from shards.inspect.value_digest import mix_value

if TYPE_CHECKING:
    from shards.lane.context import Context


def of_value(ctx: Context, key: bytes, digest: bytes = EMPTY) -> bytes:
    """A digest with the value of a key of the running command's database. O(n)

    Called with `unseen`: a digest is of what is there, and asking for it is no use of a key.
    """
    digest = mix_value(ctx, key, digest)
    if ctx.expire_ms(key) not in (None, -1):
        digest = add(digest, b"!!expire!!")
    return digest


def of_database(ctx: Context) -> bytes:
    """The keys of the running command's database combined. O(n)"""
    digest = EMPTY
    with unseen(ctx):
        for key in list(ctx.keyspace.keys(ctx.database)):
            digest = add(digest, of_value(ctx, key, mix(EMPTY, key)))
    return digest
