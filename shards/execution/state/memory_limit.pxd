"""maxmemory: whether there is room for more, and how it is made.

The limit is for all shards together. Each one publishes what it uses in the shared page, and looks at
the others' figures once in a batch of commands.

    within the limit                    nothing is done
    above it, and above its own share   it evicts, whichever shard has grown
    above it, but below its share       another one evicts; if it is too slow (SLACK), this one does, too

A shard's share is that of its slots. What one command may spend on eviction is bounded by
maxmemory-eviction-tenacity; `unfinished` says that there is more to do, for whoever has time.

A shard without anything that the policy may evict goes on for a little while another one makes room, a
hundredth above the limit at most. If no other can, it is *full*: it refuses commands that may need memory
(DENYOOM), and says so in the page, for those who refuse commands over several shards, or inside MULTI.

What a shard takes while it is empty counts once only: else many shards would fill a small limit.

What a dead shard used stays in the page for its successor, until that has loaded its data: the others
would take the place of these.
"""

from libc.stdint cimport int64_t, uint64_t

from actors.ipc.page cimport MemoryState, SharedPage
from shards.keyspace.eviction cimport Evictor
from shards.keyspace.store cimport Store

cdef class MemoryLimit:
    cdef readonly Evictor evictor
    cdef Store *store
    cdef object tracking
    cdef const uint64_t *tracked        # its bytes
    cdef SharedPage page                # None: this shard is the only one
    cdef int index                      # of this shard in it
    cdef int64_t reserved               # bytes that its predecessor used; 0 once all data are loaded
    cdef readonly uint64_t maximum      # bytes, for all shards; 0: no limit
    cdef uint64_t share                 # of it that is this shard's
    cdef uint64_t others                # bytes that the other shards use, as of this batch
    cdef bint others_evict              # one of them is above its share, and has something to evict
    cdef bint others_could              # the same, but it may be below its share
    cdef uint64_t empty_bytes           # what does not count of this shard
    cdef bint nothing                   # the last attempt found nothing to evict
    cdef readonly bint unfinished       # it ran out of time
    cdef int64_t budget_ns              # for one command; -1: without limit
    cdef public object monitor          # sessions.slowlog.Monitor, or None: told of slow evictions
    cdef int64_t above_since            # monotonic ns; 0: memory is not above the limit
    cdef readonly int64_t above_ns      # how long it was above it, without this time

    cdef void count_also(self, object tracking, const uint64_t *bytes) noexcept
    cdef void refresh(self) noexcept
    cpdef void publish(self) noexcept
    cdef bint make_room(self) except -1
    cdef bint _evict(self) except -1
    cdef MemoryState _state(self) noexcept
