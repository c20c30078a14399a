"""A thread that frees what a shard has cut off: large blobs, collections and whole databases.

Contract
1. It is handed only what nothing else can reach any more, and touches nothing but that.
2. Handing over never blocks and needs no GIL. When QUEUE_MAX things wait, the caller frees inline:
   so the memory that waits to be freed is bounded by what a shard can cut off in that many
   commands.
3. `reaper_stop` frees what still waits, and returns when the thread has ended.
"""

from libc.stdint cimport uint64_t

from actors.system.thread cimport Work, WorkThread
from shards.memory.blob cimport Blob
from shards.keyspace.store cimport Database
from shards.types.kinds cimport EntryEncoding, TypeHooks

cdef struct Garbage:            # one of blob, database and value is set
    Work work
    Blob *blob
    Database *database
    void *value                 # a collection, of this type and encoding
    const TypeHooks *hooks
    EntryEncoding encoding

ctypedef WorkThread Reaper

cdef Reaper *reaper_start() noexcept nogil              # NULL: no thread could be made
cdef void reaper_stop(Reaper *reaper) noexcept nogil    # NULL is none
cdef void reaper_free_blob(Reaper *reaper, Blob *blob) noexcept nogil           # its last reference
cdef void reaper_free_value(Reaper *reaper, const TypeHooks *hooks, EntryEncoding encoding,
                            void *value) noexcept nogil
cdef void reaper_free_database(Reaper *reaper, Database *database) noexcept nogil
# The caller was one of the holders of a database. reaper: NULL if there is none.
cdef void let_database_go(Reaper *reaper, Database *database) noexcept nogil
cdef uint64_t reaper_waiting(Reaper *reaper) noexcept nogil     # things not yet freed
cdef uint64_t reaper_freed(Reaper *reaper) noexcept nogil       # things freed by the thread
