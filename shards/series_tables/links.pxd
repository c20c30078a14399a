"""Which keys may be linked to others, as a time series is to the destinations of its rules.

A command on such a key may need keys that it does not name, so a worker runs it as a transaction
(router/worker/transactions/series_rules.py). The marks are a Bloom filter in shared memory.

Contract
1. A key is marked before its link exists, or in the same step. Marks are never removed.
2. They are only a hint: a shard refuses to follow a link for a command that has no plan.
"""

from protocol.table cimport CommandSpec

cdef void mark_linked(const char *key, size_t n) noexcept nogil
# Whether a command with F.LINKED needs a plan. It marks the keys that the command will link.
cdef bint needs_links(const CommandSpec *spec, const char *raw) noexcept nogil
# Whether it only adds to its keys, so that many can share a plan.
cdef bint is_append(const CommandSpec *spec) noexcept nogil
