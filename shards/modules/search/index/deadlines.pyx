"""When the documents of an index expire."""

cimport cython
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from libc.stdint cimport INT64_MAX, int64_t, uint32_t

NEVER = INT64_MAX


@cython.final
cdef class Deadlines:
    """A tournament tree: leaf `capacity + id` has a deadline, and a node its children's minimum.

    A deadline is the last millisecond in which the key exists.
    """

    cdef int64_t *nodes
    cdef size_t capacity        # a power of two, or 0 until the first deadline
    cdef readonly int64_t earliest

    def __cinit__(self):
        self.earliest = INT64_MAX

    def __dealloc__(self):
        PyMem_Free(self.nodes)

    def get(self, uint32_t doc_id):
        """O(1)"""
        return self.nodes[self.capacity + doc_id] if doc_id < self.capacity else INT64_MAX

    def set(self, uint32_t doc_id, int64_t deadline_ms):
        """NEVER removes the deadline. Amortized O(log N)"""
        if doc_id >= self.capacity:
            if deadline_ms == INT64_MAX:
                return
            self.grow(doc_id)
        cdef size_t node = self.capacity + doc_id
        while node and self.nodes[node] != deadline_ms:
            self.nodes[node] = deadline_ms
            deadline_ms = min(deadline_ms, self.nodes[node ^ 1])
            node //= 2
        self.earliest = self.nodes[1]

    def expired(self, int64_t now_ms, Py_ssize_t limit):
        """The lowest ids whose deadline has passed, in order. O(M log N) for M ids"""
        cdef list found = []
        if self.capacity:
            self.collect(1, now_ms, limit, found)
        return found

    def memory(self):
        """Allocated bytes. O(1)"""
        return 2 * self.capacity * sizeof(int64_t)

    def check(self):
        """Assert the invariants. O(N)"""
        cdef size_t node
        for node in range(1, self.capacity):
            assert self.nodes[node] == min(self.nodes[2 * node], self.nodes[2 * node + 1])
        assert self.earliest == (self.nodes[1] if self.capacity else INT64_MAX)

    cdef int collect(self, size_t node, int64_t now_ms, Py_ssize_t limit, list found) except -1:
        if self.nodes[node] >= now_ms or len(found) >= limit:
            return 0
        if node >= self.capacity:
            found.append(node - self.capacity)
            return 0
        self.collect(2 * node, now_ms, limit, found)
        return self.collect(2 * node + 1, now_ms, limit, found)

    cdef int grow(self, uint32_t doc_id) except -1:
        cdef size_t capacity = 1, i
        while capacity <= doc_id:
            capacity *= 2
        cdef int64_t *nodes = <int64_t *>PyMem_Malloc(2 * capacity * sizeof(int64_t))
        if nodes == NULL:
            raise MemoryError
        nodes[0] = INT64_MAX    # the root's sibling
        for i in range(capacity):
            nodes[capacity + i] = self.nodes[self.capacity + i] if i < self.capacity else INT64_MAX
        for i in range(capacity - 1, 0, -1):
            nodes[i] = min(nodes[2 * i], nodes[2 * i + 1])
        PyMem_Free(self.nodes)
        self.nodes, self.capacity = nodes, capacity
        return 0
