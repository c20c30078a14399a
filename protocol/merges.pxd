"""See merges.pyx."""

from libc.stdint cimport int64_t

cdef bytes first_error(list replies)
# Consume an integer reply, or the header of an array or bulk string. Raises ReplyError.
cdef int64_t read_header(bytes reply, Py_ssize_t *at, char kind) except? -1
cpdef bytes merge(policy, list replies)
cpdef bytes merge_fan_out(strategy, list args, list replies)
