"""Finds the requests that start a TTL, as locks and rate limiters do.

Without locks, a block runs at the time when its first shard reaches it. If another shard is busy,
a TTL could be over before the client has its reply. With locks, it starts at the last grant.
"""

from libc.stdint cimport int64_t, uint32_t

from protocol.envelope cimport CommandHeader
from protocol.table cimport NativeTable

# A byte per command ID, which says where the command has its relative TTL.
cdef bytes ttl_syntaxes(NativeTable table)
# Whether a command starts a TTL of at most `ms_max`. `syntax` is its byte, which is not 0.
cdef bint starts_ttl(const char *raw, char syntax, int64_t ms_max) noexcept
# Whether these commands may start a TTL, and their effect may depend on which keys have expired.
cdef bint needs_own_time(const CommandHeader *headers, uint32_t count, const char *raw,
                         const char *syntaxes) noexcept
