"""What moves_native shares with the other handlers of lists."""

from libc.stdint cimport int64_t

from protocol.buffer cimport Buffer
from shards.types.list cimport List

cdef void reply_elements(Buffer *out, List *list, int64_t first, int64_t count,
                         bint backwards, bint header) noexcept nogil
