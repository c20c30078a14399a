"""A round: consecutive commands of the primary's stream, divided among the local shards.

Most rounds have one *wave*, in which all shards run their parts in parallel. A command that spans
shards becomes an *export*, whose reply is kept, and an *import* in a later wave, which gets that
reply as its last argument. A command that does not fit this scheme is a *step*, which runs alone
between two waves.

Contract
1. Commands on the same slot run in stream order. Others may be reordered, which no reader can see
   because a round is one transaction.
2. So the number of waves is the longest chain of dependencies, not the number of commands.
3. If `is_ordered`, each command is annotated with its place in the stream, so that the keyspace
   events of all shards can be put back into that order.
"""

from libc.stdint cimport int32_t, uint32_t

from protocol.buffer cimport Buffer

cdef class Part:
    cdef Buffer text
    cdef int32_t database       # selected at the end of `text`
    cdef list exports           # their indexes in Round.values
    cdef list imports           # (start, end) in `text`, and (first, count) in Round.values

cdef class Round:
    cdef readonly bytes raw             # the commands as the primary sent them; see `is_large`
    cdef readonly size_t length         # of those
    cdef readonly bint is_large         # `raw` is None until it is consumed, and then only its end
    cdef readonly int32_t database      # selected after them
    cdef readonly bint wants_ack
    cdef readonly list notices          # for the cluster bus (cluster_commands.py); None: none
    cdef readonly uint32_t waves
    cdef readonly set shards            # those that have a part
    cdef readonly dict steps            # wave -> (database, id, arguments) of the step after it
    cdef readonly dict assumed_small    # index in `values` -> the key that it is to be a copy of
    cdef readonly bint is_ordered
    cdef char old_json_rules            # protocol/settings/json_rules; every part names them
    cdef uint32_t sequence              # the place of the next command
    cdef uint32_t shard_count
    cdef list table                     # Part or None, at wave * shard_count + shard
    cdef list values                    # raw replies of exports
    cdef uint32_t floor                 # no further command may run in an earlier wave
    cdef uint32_t *slot_waves           # owned, [SLOTS]: the same per slot; NULL: all are 0
    cdef Buffer uncounted               # uint16 ids of the commands that no shard counts

    # The part to append a command to, with `database` selected.
    cdef Part part(self, uint32_t wave, uint32_t shard)
    cdef int delay(self, uint32_t slot, uint32_t wave) except -1
    # Order everything that follows after everything so far; returns the wave between them.
    cdef uint32_t fence(self) noexcept
    # The next command of the part is an export; returns the index of its value.
    cdef Py_ssize_t export(self, Part part) except -1


cdef inline uint32_t wave_of(Round round, uint32_t slot) noexcept:
    """The earliest wave for the next command on a slot."""
    return round.floor if round.slot_waves == NULL else max(round.floor, round.slot_waves[slot])
