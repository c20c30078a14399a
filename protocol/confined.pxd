"""Runs whose scripts are *confined*: proven to use only their declared keys (lua/key_proof).

A shard never returns such a script, so its client's pipeline may continue on other shards.
"""

from protocol.envelope cimport RunHeader

cdef enum:
    CONFINED = 2                # in RunHeader.watches, which only an EXEC sets otherwise


cdef inline bint is_confined(const RunHeader *run) noexcept nogil:
    return run.watches == CONFINED
