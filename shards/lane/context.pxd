"""What the runner sets and reads of a Context beside what Python handlers see (context.pyi)."""

from libc.stdint cimport int64_t

from shards.keyspace.keyspace cimport Keyspace
from shards.lane.channels cimport Channels
from shards.lane.effects cimport Effects
from shards.lane.keyspace_events cimport KeyspaceEvents

cdef class Context:
    cdef public int64_t now_ms
    cdef public int database
    cdef readonly int databases
    cdef readonly object random
    cdef readonly object settings
    cdef readonly Keyspace keyspace
    cdef readonly object table          # CommandTable
    cdef public bint cluster            # the caller is at the shard's own port
    cdef public object runner           # execution.runner.Runner, for commands that run others
    cdef public object serving          # execution.serving.Serving, for workers that wait
    cdef public object watches      # execution.watches.Watches
    cdef public object tracking     # execution.tracking.Tracking; None: nobody can track
    cdef public object scripts      # execution.scripts.ShardScripts
    cdef public object replica      # durability.replica.ShardReplica
    cdef public object search       # modules.search.index.catalog.Catalog; None before any index
    cdef public object on_search    # callable(Catalog): that was just created; or None
    cdef public object on_flushall  # callable(): FLUSHALL has run; or None
    cdef public object feed         # sessions.feed.Feed: what MONITOR shows of scripts; or None
    cdef public object transaction  # execution.waiting.Transaction of the running command, or None
    cdef list waiting                   # out: a blocked command's arguments; None: unchanged
    cdef readonly Effects effects
    cdef readonly Channels channels
    cdef readonly KeyspaceEvents keyspace_events
    cdef bytes slots                    # `own_slots`
    cdef int _tell(self, bytes key, bytes event, int64_t count, database) except -1
