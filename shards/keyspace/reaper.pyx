"""The thread behind UNLINK and FLUSHALL ASYNC; see reaper.pxd."""

from libc.stdint cimport uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memset

from actors.system.thread cimport (
    Work, work_thread_give, work_thread_lock, work_thread_start, work_thread_stop,
    work_thread_unlock,
)
from protocol.native cimport out_of_memory
from shards.memory.blob cimport Blob, blob_release
from shards.memory.allocation cimport Pool
from shards.keyspace.store cimport Database, database_free, left_to_holders
from shards.types.kinds cimport EntryEncoding, TypeHooks

cdef enum:
    QUEUE_MAX = 65536


cdef void destroy(void *owner, Work *work) noexcept nogil:
    cdef Garbage *garbage = <Garbage *>work
    cdef Pool nobody
    if garbage.blob != NULL:
        blob_release(garbage.blob)
    if garbage.value != NULL:
        memset(&nobody, 0, sizeof(nobody))
        garbage.hooks.free(&nobody, garbage.encoding, garbage.value)
    if garbage.database != NULL:
        database_free(garbage.database)
    free(garbage)


cdef Reaper *reaper_start() noexcept nogil:
    return work_thread_start(destroy, NULL, NULL)


cdef void reaper_stop(Reaper *reaper) noexcept nogil:
    if reaper != NULL:
        work_thread_stop(reaper)


cdef Garbage *garbage_new() noexcept nogil:
    cdef Garbage *garbage = <Garbage *>calloc(1, sizeof(Garbage))
    if garbage == NULL:
        out_of_memory(sizeof(Garbage))
    return garbage


cdef void hand_over(Reaper *reaper, Garbage *garbage) noexcept nogil:
    if not work_thread_give(reaper, &garbage.work, QUEUE_MAX):
        destroy(NULL, &garbage.work)


cdef void reaper_free_blob(Reaper *reaper, Blob *blob) noexcept nogil:
    cdef Garbage *garbage = garbage_new()
    garbage.blob = blob
    hand_over(reaper, garbage)


cdef void reaper_free_value(Reaper *reaper, const TypeHooks *hooks, EntryEncoding encoding,
                            void *value) noexcept nogil:
    cdef Garbage *garbage = garbage_new()
    garbage.value = value
    garbage.hooks = hooks
    garbage.encoding = encoding
    hand_over(reaper, garbage)


cdef void reaper_free_database(Reaper *reaper, Database *database) noexcept nogil:
    cdef Garbage *garbage
    if left_to_holders(database):
        return
    garbage = garbage_new()
    garbage.database = database
    hand_over(reaper, garbage)


cdef void let_database_go(Reaper *reaper, Database *database) noexcept nogil:
    database.holders -= 1
    if database.holders or not database.dropped:
        return
    if reaper != NULL:
        reaper_free_database(reaper, database)
    else:
        database_free(database)


cdef uint64_t reaper_waiting(Reaper *reaper) noexcept nogil:
    cdef uint64_t waiting
    work_thread_lock(reaper)
    waiting = reaper.waiting
    work_thread_unlock(reaper)
    return waiting


cdef uint64_t reaper_freed(Reaper *reaper) noexcept nogil:
    cdef uint64_t freed
    work_thread_lock(reaper)
    freed = reaper.finished
    work_thread_unlock(reaper)
    return freed
