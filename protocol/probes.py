"""Defines the flags and status codes that workers and shards exchange in speculative execution.

There, one shard runs a batch of cross-shard requests on copies of the other shards' keys, and
reports any keys that it still lacks. See router/worker/batching.
"""

from __future__ import annotations

from typing import Final

# SHARDIS.PROBE answers a byte of these flags per key.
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

# SHARDIS.COPIES takes a byte per key: 0, or its group's number times FOLD_KINDS plus one of these.
# The batch does nothing with the values of a group but combine them in this way.
FOLD_OR: Final = 1
FOLD_XOR: Final = 2
FOLD_REGISTERS: Final = 3
"""The maximum of each HyperLogLog register."""
FOLD_KINDS: Final = 4
FOLDED_TTL_MS_MIN: Final = 10_000
"""No folded key expires for this long after its lock was granted."""

# SHARDIS.SPECULATE takes one of these per command. A batch is never cut inside an EXEC.
STANDALONE: Final = 0
IN_EXEC: Final = 1
ENDS_EXEC: Final = 2
MAY_BLOCK: Final = 3
"""A standalone command, whose null reply means that it would block."""

# The status codes in the first element of the SHARDIS.SPECULATE reply.
DONE: Final = 0
"""The batch ran.

The remaining elements are the replies, the nanoseconds that each took (64 bits), the headers and
RESP of the writes, an argument of SHARDIS.USED per lender, the indexes of commands that would
block, the number of requests that ran, the time, and with MONITOR the lines of each command's
script calls. Commands that would block or follow a cut have no reply.
"""
LACKS_KEYS: Final = 1
"""The batch needs more keys.

The remaining elements are the keys that must be locked or copied first, the subset whose values are
read, and the transaction's position.
"""
NEEDS_LARGE: Final = 2
"""The first request uses a large key of another shard. The next element is that key."""
UNFIT: Final = 3
"""The first request cannot run speculatively."""
UNKNOWN_SCRIPT: Final = 4
"""The first request calls a script that this shard has not cached."""
