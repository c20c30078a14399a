"""The document frequencies of a pattern's expansions on one shard, packed into bytes.

    the count (32 bits), a Row for each expansion in the order of their texts, the texts
"""

from libc.stdint cimport uint32_t
from libc.string cimport memcpy

from protocol.native cimport compare_bytes

cdef packed struct Row:
    uint32_t end                # of its text
    uint32_t documents


cdef inline uint32_t frequency_in(bytes table, const char *text, size_t length) noexcept:
    """0 if the table lacks the text. O(log N)"""
    cdef uint32_t middle, start, low = 0, high = 0
    cdef int order
    memcpy(&high, <const char *>table, sizeof(high))
    cdef const Row *rows = <const Row *>(<const char *>table + sizeof(high))
    cdef const char *texts = <const char *>(rows + high)
    while low < high:
        middle = low + (high - low) // 2
        start = rows[middle - 1].end if middle else 0
        order = compare_bytes(texts + start, rows[middle].end - start, text, length)
        if order == 0:
            return rows[middle].documents
        if order < 0:
            low = middle + 1
        else:
            high = middle
    return 0
