"""Computes the digests of keys and databases for DEBUG DIGEST; see digest_parts.pyx."""

from __future__ import annotations

from typing import TYPE_CHECKING

from shards.inspect.digest_parts import EMPTY, add, mix
from shards.inspect.unseen import unseen
from shards.inspect.value_digest import mix_value

if TYPE_CHECKING:
    from shards.lane.context import Context


def of_value(ctx: Context, key: bytes, digest: bytes = EMPTY) -> bytes:
    """Return `digest` with the value of `key` in the current database mixed in. O(n)

    Call this inside `with unseen(ctx)`. Otherwise the lookup would count as an access to the key,
    and would miss an expired key.
    """
    digest = mix_value(ctx, key, digest)
    if ctx.expire_ms(key) not in (None, -1):
        digest = add(digest, b"!!expire!!")
    return digest


def of_database(ctx: Context) -> bytes:
    """Return the combined digest of all keys in the current database. O(n)"""
    digest = EMPTY
    with unseen(ctx):
        for key in list(ctx.keyspace.keys(ctx.database)):
            digest = add(digest, of_value(ctx, key, mix(EMPTY, key)))
    return digest
