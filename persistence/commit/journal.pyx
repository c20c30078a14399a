"""What a worker is about to send, in memory that outlives it.

A transaction that skips PREPARE is committed once its round has a position (actors/ipc/rounds).
If its worker dies before every shard has received it, the supervisor finds the missing parts here
and hands them over (router/control/supervisor/fence).

    at = journal.note(shard, data)      None: there is no room
    journal.end(at)                     every shard has answered
    journal.take(position)              [(shard, position, data), ...] in order; then it is empty

Contract
1. One process writes. It may die between any two instructions: what `take` finds then is whole, and
   has all that was numbered and not ended.
2. It is a ring. An entry that stays open keeps what was added after it, until there is no room.
"""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int16_t, int32_t, int64_t, uint32_t, uint64_t
from libc.string cimport memcpy
from posix.mman cimport MAP_ANONYMOUS, MAP_FAILED, MAP_SHARED, PROT_READ, PROT_WRITE, mmap, munmap

cdef enum:
    RING_AT = 128               # head and tail have a cache line each before it
    FILLS = -1


cdef inline uint64_t entry_size(size_t n) noexcept nogil:
    return (n + 2 * sizeof(Entry) - 1) & ~<uint64_t>(sizeof(Entry) - 1)


@cython.final
cdef class Journal:
    """`size` is a power of two, in bytes."""

    def __cinit__(self, uint64_t size):
        cdef void *mapping
        if size < 256 or size & (size - 1):
            raise ValueError("a journal's size is a power of two")
        self.size = size
        self.mapped = RING_AT + size
        mapping = mmap(NULL, self.mapped, PROT_READ | PROT_WRITE,
                       MAP_SHARED | MAP_ANONYMOUS, -1, 0)
        if mapping == MAP_FAILED:
            raise MemoryError("cannot map shared memory for the journal")
        self.mapping = <char *>mapping
        self.head = <uint64_t *>self.mapping
        self.sealed = self.head + 1
        self.tail = <uint64_t *>(self.mapping + RING_AT // 2)
        self.ring = self.mapping + RING_AT

    def __dealloc__(self):
        if self.mapping != NULL:
            munmap(self.mapping, self.mapped)

    cdef bint has_room(self, size_t bytes, uint32_t entries) noexcept:
        # Twice as much, as no entry goes over the end of the ring.
        cdef uint64_t used = self.head[0] - self.tail[0]
        return 2 * (self.reserved + bytes + entries * 2 * sizeof(Entry)) <= self.size - used

    cdef uint64_t add(self, int32_t shard, const char *data, size_t n) noexcept:
        cdef uint64_t at = self.head[0]
        cdef uint64_t size = entry_size(n)
        cdef uint64_t left = self.size - (at & (self.size - 1))
        cdef Entry *entry = <Entry *>(self.ring + (at & (self.size - 1)))
        if size > left:
            entry.length = <uint32_t>(left - sizeof(Entry))
            entry.shard = FILLS
            entry.open = False
            at += left
            entry = <Entry *>self.ring
        entry.position = 0
        entry.length = <uint32_t>n
        entry.shard = <int16_t>shard
        entry.open = True
        memcpy(<char *>entry + sizeof(Entry), data, n)
        publish(self.head, at + size)
        return at

    cpdef void end(self, uint64_t at) noexcept:
        cdef uint64_t tail = self.tail[0]
        cdef Entry *entry = <Entry *>(self.ring + (at & (self.size - 1)))
        entry.open = False
        while tail != self.head[0]:
            entry = <Entry *>(self.ring + (tail & (self.size - 1)))
            if entry.open:
                break
            tail += entry_size(entry.length)
        publish(self.tail, tail)

    cpdef void seal(self) noexcept:
        publish(self.sealed, self.head[0])

    cpdef void stamp(self, int64_t position) noexcept:
        cdef Entry *entry
        self.stamped = max(self.stamped, self.tail[0])
        while self.stamped != self.head[0]:
            entry = <Entry *>(self.ring + (self.stamped & (self.size - 1)))
            entry.position = position
            self.stamped += entry_size(entry.length)
        publish(self.sealed, 0)

    def note(self, int32_t shard, bytes data not None):
        """Add an entry; where it is, or None if there is no room. O(bytes)"""
        if not self.has_room(PyBytes_GET_SIZE(data), 1):
            return None
        return self.add(shard, PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data))

    def entry(self, uint64_t at):
        """The (shard, position, data) of an open entry. O(bytes)"""
        cdef const Entry *entry = <const Entry *>(self.ring + (at & (self.size - 1)))
        return entry.shard, entry.position, (<const char *>(entry + 1))[:entry.length]

    def take(self, int64_t last=0):
        """Remove and return the open entries. last: the position of the latest round. O(size)"""
        cdef const Entry *entry
        cdef list found = []
        cdef uint64_t at = self.tail[0]
        while at != self.head[0]:
            entry = <const Entry *>(self.ring + (at & (self.size - 1)))
            position = entry.position or (last if at < self.sealed[0] else 0)
            if entry.open and position:
                data = PyBytes_FromStringAndSize(<const char *>entry + sizeof(Entry), entry.length)
                found.append((entry.shard, position, data))
            at += entry_size(entry.length)
        publish(self.tail, at)
        return found

    def check(self):
        """Raise AssertionError if an invariant is broken. O(size)"""
        cdef const Entry *entry
        cdef uint64_t at = self.tail[0]
        assert self.head[0] - at <= self.size
        while at != self.head[0]:
            entry = <const Entry *>(self.ring + (at & (self.size - 1)))
            assert (at & (self.size - 1)) + entry_size(entry.length) <= self.size
            assert entry.shard != FILLS or not entry.open
            at += entry_size(entry.length)
            assert at <= self.head[0]
