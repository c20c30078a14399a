"""Reads the AOFs of all shards together, to find their greatest consistent cut.

A unit is accepted once everything that it depends on has been. When no log can advance, the
scanners stand at the cut, and the parts left in the table belong to incomplete transactions.

A transaction leaves the table with its last part. A log that has put too many parts there is ahead
of the others, and waits for them. The table thus stays small even in the released formats, which
have no dependencies.
"""

cimport cython
from cpython.ref cimport PyObject
from libc.stdint cimport uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc

from persistence.aof.scanner cimport LoggedPart, Scanner
from protocol.native cimport out_of_memory, unlikely

cdef enum:
    FIRST_BUCKET_BITS = 4
    FIRST_LEAD = 64             # unmatched parts per log; doubled whenever that stops all logs

cdef struct Node:
    Node *next                  # in its bucket, where a transaction's latest part comes first
    LoggedPart part
    uint32_t shard
    uint32_t found              # parts of its transaction, up to and including this one

cdef struct Reader:
    PyObject *scanner           # borrowed; NULL: the log has ended
    uint64_t sequence           # accepted so far
    size_t unmatched            # its parts in the table
    bint has_unit               # read, but not accepted yet


@cython.final
cdef class Merge:
    """`scanners` has None for a log that is not read. `sequences` is where each log stands."""

    cdef list scanners
    cdef Reader *readers
    cdef int shards
    cdef Node **buckets
    cdef int bits
    cdef size_t count
    cdef readonly size_t peak   # of `count`

    def __cinit__(self, scanners, sequences):
        cdef Scanner scanner
        self.scanners = list(scanners)
        self.shards = len(self.scanners)
        self.bits = FIRST_BUCKET_BITS
        self.readers = <Reader *>calloc(self.shards, sizeof(Reader))
        self.buckets = <Node **>calloc(1 << self.bits, sizeof(Node *))
        if self.readers == NULL or self.buckets == NULL:
            raise MemoryError
        for shard, scanner in enumerate(self.scanners):
            self.readers[shard].sequence = sequences[shard]
            if scanner is not None:
                if scanner.shards != self.shards:
                    raise ValueError("the scanner expects another shard count")
                self.readers[shard].scanner = <PyObject *>scanner

    def __dealloc__(self):
        cdef Node *node
        cdef size_t i
        for i in range(<size_t>1 << self.bits if self.buckets != NULL else 0):
            while self.buckets[i] != NULL:
                node = self.buckets[i]
                self.buckets[i] = node.next
                free(node)
        free(self.buckets)
        free(self.readers)

    def run(self):
        """Advance to the cut, without holding the GIL. O(commands + writes * shards)"""
        cdef size_t lead = FIRST_LEAD
        cdef bint moved = True, is_held
        cdef int shard
        with nogil:
            while moved:
                moved = is_held = False
                for shard in range(self.shards):
                    while self.is_ready(shard):
                        if self.readers[shard].unmatched >= lead:
                            is_held = True
                            break
                        self.accept(shard, <Scanner>self.readers[shard].scanner)
                        moved = True
                if is_held and not moved:
                    lead *= 2
                    moved = True

    cdef inline bint is_ready(self, int shard) noexcept nogil:
        """Whether the log has a next unit whose dependencies are met."""
        cdef Reader *reader = &self.readers[shard]
        cdef int other
        if reader.scanner == NULL:
            return False
        if not reader.has_unit and not (<Scanner>reader.scanner).read_unit():
            reader.scanner = NULL
            return False
        reader.has_unit = True
        for other in range(self.shards if (<Scanner>reader.scanner).is_sequenced else 0):
            if (<Scanner>reader.scanner).needs[other] > self.readers[other].sequence:
                return False
        return True

    cdef inline void accept(self, int shard, Scanner scanner) noexcept nogil:
        cdef size_t i
        for i in range(scanner.parts.used // sizeof(LoggedPart)):
            self.insert(shard, <const LoggedPart *>scanner.parts.data + i)
        scanner.accept_unit()
        self.readers[shard].sequence = scanner.sequence
        self.readers[shard].has_unit = False

    cdef inline Node **bucket(self, uint64_t number) noexcept nogil:
        return &self.buckets[number * 0x9E3779B97F4A7C15ULL >> 64 - self.bits]

    cdef void insert(self, int shard, const LoggedPart *part) noexcept nogil:
        cdef Node **link = self.bucket(part.number)
        cdef Node *node = link[0]
        while node != NULL and node.part.number != part.number:
            node = node.next
        cdef uint32_t found = 1 if node == NULL else node.found + 1
        if found >= part.participants:
            self.remove(link, part.number)
            return
        node = <Node *>malloc(sizeof(Node))
        if node == NULL:
            out_of_memory(sizeof(Node))
        node[0] = Node(link[0], part[0], shard, found)
        link[0] = node
        self.readers[shard].unmatched += 1
        self.count += 1
        self.peak = max(self.peak, self.count)
        if unlikely(self.count >> self.bits):
            self.grow()

    cdef void remove(self, Node **link, uint64_t number) noexcept nogil:
        cdef Node *node
        while link[0] != NULL:
            node = link[0]
            if node.part.number == number:
                link[0] = node.next
                self.readers[node.shard].unmatched -= 1
                self.count -= 1
                free(node)
            else:
                link = &node.next

    cdef void grow(self) noexcept nogil:
        cdef Node **old = self.buckets
        cdef Node **link
        cdef size_t i, size = <size_t>1 << self.bits
        self.bits += 1
        self.buckets = <Node **>calloc(2 * size, sizeof(Node *))
        if self.buckets == NULL:
            out_of_memory(2 * size * sizeof(Node *))
        for i in range(size):
            while old[i] != NULL:
                link = self.bucket(old[i].part.number)
                while link[0] != NULL:      # append, to keep the order
                    link = &link[0].next
                link[0] = old[i]
                old[i] = old[i].next
                link[0].next = NULL
        free(old)

    def add(self, parts):
        """Take over the `unmatched` parts of a merge that stopped where this one starts. O(them)"""
        cdef LoggedPart part
        for shard, part.start, part.end, part.number, part.participants in parts:
            if not 0 <= shard < self.shards:
                raise IndexError("no such shard")
            self.insert(shard, &part)

    def unmatched(self):
        """Yield (shard, start, end, number, participants) for each part in the table. O(table)"""
        cdef const Node *node
        cdef size_t i
        for i in range(<size_t>1 << self.bits):
            node = self.buckets[i]
            while node != NULL:
                yield (node.shard, node.part.start, node.part.end, node.part.number,
                       node.part.participants)
                node = node.next

    def check(self):
        """Raise AssertionError if an invariant is broken. O(table)"""
        cdef const Node *node
        cdef size_t i
        counts, found = [0] * self.shards, {}
        for i in range(<size_t>1 << self.bits):
            node = self.buckets[i]
            while node != NULL:
                assert self.bucket(node.part.number) == &self.buckets[i]
                assert node.found < node.part.participants
                assert found.get(node.part.number, node.found + 1) == node.found + 1
                found[node.part.number] = node.found
                counts[node.shard] += 1
                node = node.next
        assert set(found.values()) <= {1} and sum(counts) == self.count
        assert counts == [self.readers[shard].unmatched for shard in range(self.shards)]
