"""Tells whether KEYS and flushes may take long. It is a hint: a wrong answer only costs time."""

from actors.ipc.page cimport SharedPage

# `database` is -1 for all together. `page` is None in tests. O(shards)
cdef bint is_large(SharedPage page, int database) except -1
