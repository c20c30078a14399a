"""Tells whether KEYS and flushes may take long. It is a hint: a wrong answer only costs time."""

from actors.ipc.page cimport SharedPage

# `page` is None in tests. O(processes)
cdef bint is_large(SharedPage page) noexcept
