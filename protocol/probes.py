"""What a worker and a shard agree on about speculative execution (router/worker/batching)."""

from __future__ import annotations

from typing import Final

# SHARDIS.PROBE answers a byte of these flags per key.
LARGE: Final = 1
"""Too large to be copied to another shard."""
AWAITED: Final = 2
"""Clients are blocked on it."""
STUB: Final = 4
"""Its value is not read, so its copy is an empty string with the same TTL."""
OVER_BUDGET: Final = 8
"""With LARGE: it is not copied because of the other keys' sizes."""
COST_SHIFT: Final = 4
"""The remaining bits are the CPU time that its copy takes, counted in round trips."""

# SHARDIS.SPECULATE takes one of these per command. A batch is never cut inside an EXEC.
STANDALONE: Final = 0
IN_EXEC: Final = 1
ENDS_EXEC: Final = 2
MAY_BLOCK: Final = 3
"""Standalone, and a null reply means that it would block."""

# The first element of its reply.
DONE: Final = 0
"""Then: the replies, the nanoseconds that each took (64 bits), the headers and RESP of the writes,
an argument of SHARDIS.USED per lender, the indexes of commands that would block, the number of
requests that ran, the time, and with MONITOR the lines of each command's script calls. Commands
that would block or follow a cut have no reply."""
LACKS_KEYS: Final = 1
"""Then: the keys that must be locked or copied first, those of them whose values are read, and the
transaction's position."""
NEEDS_LARGE: Final = 2
"""Then: a large key of another shard that the first request uses."""
UNFIT: Final = 3
"""The first request cannot run speculatively."""
UNKNOWN_SCRIPT: Final = 4
"""The first request calls a script that this shard has not cached."""
