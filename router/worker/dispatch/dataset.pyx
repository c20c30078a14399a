"""See dataset.pxd."""

from actors.ipc.page cimport PROCESS_KEYS, PROCESS_USED_MEMORY, SharedPage, page_sum
from protocol.native_knobs cimport Knob, at_least, knob

cdef enum:
    BYTES_PER_KEY = 4096        # so much memory counts as one more key

cdef Knob LARGE_KEYS = knob("large-dataset-keys", 1 << 14, lowest=0)


cdef bint is_large(SharedPage page) noexcept:
    if page is None:
        return at_least(0, LARGE_KEYS)
    return at_least(
        page_sum(page, PROCESS_KEYS) + page_sum(page, PROCESS_USED_MEMORY) // BYTES_PER_KEY,
        LARGE_KEYS)
