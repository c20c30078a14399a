"""Defines the flags and status codes for running a batch of cross-shard requests on one shard.

A worker sends that shard the requests, with copies of the keys that they need from other shards.
The run is speculative: the shard may find that it needs more keys, and then reports them. See
router/worker/batching.
"""

from __future__ import annotations

from typing import Final

# SHARDIS.PROBE and SHARDIS.COPIES reply with one byte of these flags per key.
LARGE: Final = 1
"""The value is too large to copy to another shard."""
AWAITED: Final = 2
"""Clients are blocked on the key."""
STUB: Final = 4
"""The value is not read, so its copy is an empty string with the same TTL."""
OVER_BUDGET: Final = 8
"""Set with LARGE if the key is not copied because the other keys have used up the size budget."""
COST_SHIFT: Final = 4
"""The remaining bits hold the CPU cost of copying the key, in units of a round trip."""

# If a batch only ever combines a group of values, as BITOP OR does, their shard may combine (fold)
# them first and send a single copy. SHARDIS.COPIES takes one byte per key to request that: 0 for no
# folding, or the group's number times FOLD_KINDS plus one of these operations.
FOLD_OR: Final = 1
FOLD_XOR: Final = 2
FOLD_REGISTERS: Final = 3
"""The maximum of each HyperLogLog register."""
FOLD_KINDS: Final = 4
FOLDED_TTL_MS_MIN: Final = 10_000
"""A key is folded only if it will not expire within this time of its lock being granted."""

# SHARDIS.SPECULATE takes one of these roles per command. A shard may stop before the end of a
# batch, but never inside an EXEC.
STANDALONE: Final = 0
IN_EXEC: Final = 1
ENDS_EXEC: Final = 2
MAY_BLOCK: Final = 3
"""A standalone command, whose null reply means that it would block."""

# The status codes in the first element of the SHARDIS.SPECULATE reply.
DONE: Final = 0
"""The batch ran.

The remaining elements are:

1. The replies. A command has none if it would block, or if the shard stopped before reaching it.
2. The nanoseconds that each command took, as 64-bit integers.
3. The headers of the writes.
4. The writes in RESP.
5. An argument for SHARDIS.USED per shard that supplied copies.
6. The indexes of the commands that would block.
7. The number of requests that ran.
8. The timestamp at which the batch ran.
9. With MONITOR, the lines for each command's script calls.
"""
LACKS_KEYS: Final = 1
"""The batch needs more keys.

The remaining elements are the keys that must be locked or copied first, the subset whose values are
read, and the transaction's position in the global order.
"""
NEEDS_LARGE: Final = 2
"""The first request uses a large key of another shard. The next element is that key."""
UNFIT: Final = 3
"""The first request cannot run speculatively."""
UNKNOWN_SCRIPT: Final = 4
"""The first request calls a script that this shard has not cached."""
