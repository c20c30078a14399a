"""The native IdTree for Python."""

from libc.stdint cimport uint16_t, uint64_t, uintptr_t

from shards.memory.allocation cimport Pool
from shards.types.idtree cimport (
    IDTREE_FANOUT, Id, IdCursor, IdEntry, IdTree, SEEK_GREATER, SEEK_GREATER_OR_EQUAL, SEEK_LESS,
    SEEK_LESS_OR_EQUAL, idcursor_entry, idcursor_next, idcursor_previous, idtree_check,
    idtree_clear, idtree_find, idtree_footprint, idtree_init, idtree_insert, idtree_remove,
    idtree_seek, idtree_seek_first, idtree_seek_last,
)


cdef Id make_id(object pair) except *:
    cdef Id id
    id.ms, id.sequence = pair
    return id


cdef object triple(const IdEntry *entry):
    return (entry.id.ms, entry.id.sequence), <uintptr_t>entry.value


cdef void collect(void *context, Id id, void *value) noexcept with gil:
    (<list>context).append(((id.ms, id.sequence), <uintptr_t>value))


cdef dict SEEKS = {
    "<": SEEK_LESS, "<=": SEEK_LESS_OR_EQUAL, ">=": SEEK_GREATER_OR_EQUAL, ">": SEEK_GREATER,
}


cdef class IdTreeProbe:
    """An IdTree for Python, from (ms, sequence) to integers."""

    cdef Pool pool
    cdef uint64_t total
    cdef IdTree tree

    def __cinit__(self, uint16_t fanout=IDTREE_FANOUT):
        if fanout < 4:
            raise ValueError("the fanout is too low")
        self.pool.total = &self.total
        idtree_init(&self.tree)
        self.tree.fanout = fanout

    def __dealloc__(self):
        idtree_clear(&self.pool, &self.tree, NULL, NULL)

    def __len__(self):
        return <Py_ssize_t>self.tree.count

    @property
    def used_memory(self):
        """What the pool has counted, which is the tree and nothing else."""
        return self.pool.bytes

    @property
    def height(self):
        return self.tree.height

    def insert(self, id, uintptr_t value):
        """True if it was not there; otherwise nothing is changed."""
        return idtree_insert(&self.pool, &self.tree, make_id(id), <void *>value)

    def find(self, id):
        """The value or None."""
        cdef IdEntry *entry = idtree_find(&self.tree, make_id(id))
        return None if entry == NULL else <uintptr_t>entry.value

    def remove(self, id):
        """The value or None."""
        cdef void *value
        if not idtree_remove(&self.pool, &self.tree, make_id(id), &value):
            return None
        return <uintptr_t>value

    def seek(self, id, how, *, int count=1, bint reverse=False):
        """Up to `count` (id, value) from the one that is <, <=, >= or > the id on.

        Without an id: from the first or, in reverse, the last.
        """
        cdef IdCursor cursor
        cdef list found = []
        cdef bint more
        if id is None:
            more = (idtree_seek_last(&self.tree, &cursor) if reverse
                    else idtree_seek_first(&self.tree, &cursor))
        else:
            more = idtree_seek(&self.tree, make_id(id), SEEKS[how], &cursor)
        while more and len(found) < count:
            found.append(triple(idcursor_entry(&cursor)))
            more = idcursor_previous(&cursor) if reverse else idcursor_next(&cursor)
        return found

    def clear(self):
        """Remove all; returns what was there, in order."""
        cdef list found = []
        idtree_clear(&self.pool, &self.tree, collect, <void *>found)
        return found

    def check(self):
        """Every invariant. O(n). AssertionError."""
        idtree_check(&self.tree)
        assert self.pool.bytes == idtree_footprint(&self.tree), "the pool and the tree disagree"
        assert self.total == self.pool.bytes
