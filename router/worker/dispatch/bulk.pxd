from protocol.native_knobs cimport Knob

cdef Knob BULK_BYTES
cdef Knob LENT_BYTES_MAX
