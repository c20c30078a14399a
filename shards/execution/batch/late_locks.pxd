"""Checks that locks taken after a transaction's first position keep the global order."""

from libc.stdint cimport int64_t

from shards.execution.call.runner cimport Runner
from shards.execution.state.locks cimport Locks

# See SHARDIS.BACKDATE and SHARDIS.ORDER in shards/commands/internal.py.
cdef bint backdate(Runner runner, int64_t position, list keys) except -1
cdef tuple order_of(Runner runner, Locks locks, int shards, list keys)
