"""See live_counts.pxd."""

import mmap

cimport cython
from libc.stdint cimport int64_t
from libc.stdlib cimport qsort
from libc.string cimport memset

from actors.ipc.page cimport SHARDS_MAX, WORKERS_MAX, atomic_load, atomic_store
from actors.ipc.rounds cimport Rounds, may_have_round

cdef enum:
    CONFIRM_NS_MAX = 1_000_000_000      # after that the worker or a shard is stuck
    READS_MAX = 1000                    # of a row whose shard is updating it
    REPLICATOR = WORKERS_MAX - 1

ROOM_FOR_DATABASES = <int>DATABASES_MAX


cdef int by_number(const void *one, const void *other) noexcept nogil:
    return <int>((<const Record *>one).number - (<const Record *>other).number)


def keyspace_lines(bytearray records not None, bint shows_subexpiry):
    """The lines of INFO's Keyspace section, given the Records of all shards. O(N log N)"""
    cdef Record *record = <Record *><char *>records
    cdef Record *end = record + len(records) // sizeof(Record)
    cdef int64_t number, keys, expiring, hashes
    cdef double ttl_ms
    cdef list lines = []
    qsort(record, end - record, sizeof(Record), by_number)
    while record < end:
        number, keys, expiring, hashes, ttl_ms = record.number, 0, 0, 0, 0
        while record < end and record.number == number:
            keys += record.counts.keys
            expiring += record.counts.expiring
            hashes += record.counts.field_ttl_hashes
            ttl_ms += <double>record.counts.expiring * record.counts.average_ttl_ms
            record += 1
        lines.append(b"db%d:keys=%d,expires=%d,avg_ttl=%d" % (
            number, keys, expiring, <int64_t>(ttl_ms / expiring) if expiring else 0))
        lines.append(b",subexpiry=%d\r\n" % hashes if shows_subexpiry else b"\r\n")
    return b"".join(lines)


cdef bint copy_row(const Row *row, bytearray records) except -1:
    """Append the Records of a row. False: they may be torn."""
    cdef Record found[<int>DATABASES_MAX]
    cdef int64_t version, at, count = 0
    cdef bint is_whole = False
    for _ in range(<int>READS_MAX):
        version, count = atomic_load(&row.version), 0
        counts_fence()
        for at in range(atomic_load(&row.used)):
            found[count].number, found[count].counts = at, row.databases[at]
            count += found[count].counts.keys != 0
        counts_fence()
        is_whole = version % 2 == 0 and version == atomic_load(&row.version)
        if is_whole:
            break
    records += (<char *>found)[:count * sizeof(Record)]
    return is_whole


cdef bint has_later_round(Rounds rounds, int shard, int workers, int64_t position) noexcept:
    cdef int worker
    for worker in range(min(workers, <int>REPLICATOR)):
        if may_have_round(rounds, shard, worker, position):
            return True
    return may_have_round(rounds, shard, REPLICATOR, position)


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

    def used_memory(self, int shards):
        """The sum of the shards' used_memory. O(shards)"""
        return sum([atomic_load(&self.row(shard).used_memory) for shard in range(shards)])

    def records(self, int shards):
        """The Records of all shards, as they are. O(shards * databases in use)"""
        cdef bytearray records = bytearray()
        cdef int shard
        for shard in range(shards):
            copy_row(self.row(shard), records)
        return records

    def consistent_records(self, Rounds rounds not None, int shards, int workers):
        """The same, or None if they may show half a transaction. O(that + shards * workers)"""
        cdef bytearray records = bytearray()
        cdef int64_t written[<int>SHARDS_MAX]
        cdef int64_t settled, latest = 0
        cdef int shard
        for shard in range(shards):
            written[shard] = atomic_load(&self.row(shard).written)
            latest = max(latest, written[shard])
        counts_fence()
        for shard in range(shards):
            settled = atomic_load(&self.row(shard).settled)
            if settled < latest and has_later_round(rounds, shard, workers, settled):
                return None
            counts_fence()
            if not copy_row(self.row(shard), records):
                return None
        for shard in range(shards):
            if written[shard] != atomic_load(&self.row(shard).written):
                return None
        return records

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
