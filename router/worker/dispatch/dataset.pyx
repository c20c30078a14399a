"""See dataset.pxd."""

from actors.ipc.page cimport SharedPage
from protocol.native_knobs cimport Knob, at_least, knob

cdef Knob LARGE_KEYS = knob("large-dataset-keys", 1 << 14, lowest=0)


cdef bint is_large(SharedPage page, int database) except -1:
    if page is None:
        return at_least(0, LARGE_KEYS)
    return at_least(page.database_weight(database), LARGE_KEYS)
