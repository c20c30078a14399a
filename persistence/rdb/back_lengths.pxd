"""Converts between the two widths that a listpack's back-length can have.

An element of exactly 2**14 - 1, 2**21 - 1 or 2**28 - 1 bytes fills its back-length. Most servers,
and shardis in memory, put a zero byte before it: the *wide* form. Redis 8.8 and Valkey 9.1 leave
that byte out (redis/redis#15151, reverted in #16099; valkey-io/valkey#3601): the *narrow* form. No
RDB version marks the difference, and each of those servers reads only its own form.
"""

from libc.stdint cimport uint64_t

from persistence.rdb.reader cimport Text


cdef bint convert(Text *text, bint narrow) noexcept nogil
# Whether `text` is a valid listpack in either form. If so, it is now wide, with `count` elements.
cdef bint accept_listpack(Text *text, uint64_t *count) noexcept nogil
