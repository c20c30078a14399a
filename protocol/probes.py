"""What a worker and a shard agree on about batched commands (router/worker/batching)."""

from __future__ import annotations

from typing import Final

# SHARDIS.PROBE answers a byte of these flags per key.
LARGE: Final = 1
"""Too large to be copied to another shard."""
EXPIRED: Final = 2
"""Expired, but not yet deleted."""
AWAITED: Final = 4
"""Clients are blocked on it."""

UNBATCHED: Final = b"+UNBATCHED\r\n"
"""Stands for the reply of a command that had no effect and must run on its own."""

# The commands that can be batched, by how their writes reach the owners of the keys.
READS: Final = frozenset(
    {
        *("SINTER", "SINTERCARD", "SUNION", "SDIFF", "ZINTER", "ZINTERCARD", "ZUNION", "ZDIFF"),
        *("PFCOUNT", "LCS"),
    }
)
POPS: Final = frozenset(
    {"BLPOP", "BRPOP", "BZPOPMIN", "BZPOPMAX", "LMPOP", "BLMPOP", "ZMPOP", "BZMPOP"}
)
"""Repeated on the one key that their reply names."""
MOVES: Final = frozenset({"LMOVE", "BLMOVE", "RPOPLPUSH", "BRPOPLPUSH", "SMOVE"})
"""Split into a push and a pop."""
FILTERS: Final = frozenset(
    {"SINTERSTORE", "SDIFFSTORE", "ZINTERSTORE", "ZDIFFSTORE", "ZRANGESTORE", "GEOSEARCHSTORE"}
)
"""The STORES whose result may be small although an operand is large."""
STORES: Final = {
    **dict.fromkeys((*FILTERS, "SUNIONSTORE", "ZUNIONSTORE", "PFMERGE"), slice(1, 2)),
    **dict.fromkeys(("COPY", "BITOP"), slice(2, 3)),
    **dict.fromkeys(("RENAME", "RENAMENX"), slice(1, 3)),
    "MSETNX": slice(1, None, 2),
}
"""The new values of these arguments are sent."""
BATCHED: Final = frozenset({*READS, *POPS, *MOVES, *STORES})
