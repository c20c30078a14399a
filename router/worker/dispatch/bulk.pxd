from protocol.native_knobs cimport Knob

cdef Knob BULK_BYTES
