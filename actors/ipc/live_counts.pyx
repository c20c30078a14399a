"""See live_counts.pxd."""

import mmap

cimport cython
from libc.stdint cimport int64_t
from libc.string cimport memset

from actors.ipc.page cimport SHARDS_MAX, WORKERS_MAX, atomic_load, atomic_store

cdef enum:
    CONFIRM_NS_MAX = 1_000_000_000      # after that the worker or a shard is stuck

ROOM_FOR_DATABASES = <int>DATABASES_MAX


@cython.final
cdef class LiveCounts:
    def __cinit__(self):
        self.mapping = mmap.mmap(-1, sizeof(Layout))
        cdef unsigned char[::1] view = self.mapping
        self.shared = <Layout *>&view[0]

    cdef Row *row(self, int shard) except NULL:
        if not 0 <= shard < SHARDS_MAX:
            raise IndexError("no such shard")
        return &self.shared.rows[shard]

    def clear(self, int shard):
        memset(self.row(shard), 0, sizeof(Row))

    def replies(self, int shard):
        """A number that stays the same while the shard answers no command. O(1)"""
        return atomic_load(&self.row(shard).replies)

    def keys(self, int shard):
        """O(databases)"""
        cdef Row *row = self.row(shard)
        return sum([atomic_load(&row.databases[at].keys) for at in range(atomic_load(&row.used))])

    def changes(self, int shards):
        """The sum of the shards' change counters. O(shards)"""
        cdef int64_t total = 0
        cdef int shard
        for shard in range(shards):
            total += atomic_load(&self.row(shard).changes)
        return total

    def keyspace(self, int shards, bint shows_subexpiry):
        """The lines of INFO's Keyspace section. O(shards * databases in use)"""
        cdef int64_t keys[<int>DATABASES_MAX]
        cdef int64_t expiring[<int>DATABASES_MAX]
        cdef int64_t hashes[<int>DATABASES_MAX]
        cdef double ttl_ms[<int>DATABASES_MAX]
        cdef int64_t at, used = 0, count
        cdef DatabaseCounts *counts
        cdef Row *row
        cdef int shard
        cdef bytes lines = b""
        for shard in range(shards):
            row = self.row(shard)
            for at in range(atomic_load(&row.used)):
                if at == used:
                    keys[at], expiring[at], hashes[at], ttl_ms[at] = 0, 0, 0, 0
                    used += 1
                counts = &row.databases[at]
                count = atomic_load(&counts.expiring)
                keys[at] += max(atomic_load(&counts.keys), count)   # they are not read at once
                expiring[at] += count
                hashes[at] += atomic_load(&counts.field_ttl_hashes)
                ttl_ms[at] += <double>count * atomic_load(&counts.average_ttl_ms)
        for at in range(used):
            if keys[at]:
                count = <int64_t>(ttl_ms[at] / expiring[at]) if expiring[at] else 0
                lines += b"db%d:keys=%d,expires=%d,avg_ttl=%d" % (at, keys[at], expiring[at], count)
                lines += b",subexpiry=%d\r\n" % hashes[at] if shows_subexpiry else b"\r\n"
        return lines

    def set_unconfirmed(self, int worker, int64_t since_ns):
        if not 0 <= worker < WORKERS_MAX:
            raise IndexError("no such worker")
        atomic_store(&self.shared.workers[worker].since_ns, since_ns)

    def is_confirmed(self, int workers, int64_t until_ns):
        """Whether the shards have executed all that was acknowledged until then. O(workers)"""
        cdef int64_t since_ns
        cdef int worker
        for worker in range(min(workers, <int>WORKERS_MAX)):
            since_ns = atomic_load(&self.shared.workers[worker].since_ns)
            if since_ns and until_ns - CONFIRM_NS_MAX < since_ns <= until_ns:
                return False
        return True
