"""Argument parsing and error replies for native handlers, with Redis's texts.

A `fail` function writes an error and returns NATIVE_DONE, for the handler to return. A `read`
function returns False after it has written an error.
"""

from libc.stdint cimport int64_t, uint32_t

from protocol.buffer cimport Buffer
from shards.lane.handler cimport Arg, Argv, Shard

cdef enum ExpiryKind:
    EXPIRY_NONE = 0
    EXPIRY_EX
    EXPIRY_PX
    EXPIRY_EXAT
    EXPIRY_PXAT

cdef struct PopRequest:         # `numkeys key [key ...] side [COUNT count]`
    uint32_t end                # the index after the last key
    bint at_end                 # RIGHT or MAX
    int64_t count

cdef int fail(Buffer *out, const char *message) noexcept nogil
cdef int fail_syntax(Buffer *out) noexcept nogil
cdef int fail_arity(Buffer *out, const Argv *argv) noexcept nogil
cdef int fail_expire_time(Buffer *out, const Argv *argv) noexcept nogil
# The message, then the argument up to its first NUL.
cdef int fail_quoting(Buffer *out, const char *message, const Arg *arg) noexcept nogil
# The message, then "'name' command".
cdef int fail_naming(Buffer *out, const char *message, const Argv *argv) noexcept nogil

# For context handlers: raises CommandError, with the usual message if `message` is NULL.
cdef int64_t integer_from(const Arg *arg, const char *message) except? -1

cdef bint read_integer(const Arg *arg, int64_t *value, Buffer *out) noexcept nogil
# `message` is also the error for an argument that is no integer.
cdef bint read_at_least(const Arg *arg, int64_t least, int64_t *value, Buffer *out,
                        const char *message) noexcept nogil
cdef bint read_count(const Arg *arg, int64_t *count, Buffer *out) noexcept nogil    # 0 or more
# One of two lower-case words.
cdef bint read_choice(const Arg *arg, const char *first, const char *second, bint *is_second,
                      Buffer *out) noexcept nogil
# A timeout in seconds as a Unix time in ms; 0 means none.
cdef bint read_timeout(const Shard *shard, const Arg *arg, int64_t *deadline_ms,
                       Buffer *out) noexcept nogil
# `at` is the index of numkeys; `first` and `second` name the sides.
cdef bint read_pop_request(const Argv *argv, uint32_t at, const char *first, const char *second,
                           PopRequest *request, Buffer *out) noexcept nogil

cdef ExpiryKind expiry_kind(const Arg *arg) noexcept nogil
# The value of an expiry option as a Unix time in ms. False: it overflows.
cdef bint expiry_to_ms(const Shard *shard, ExpiryKind kind, int64_t *value) noexcept nogil
# Clamp two indexes, which count from the end if negative, to a collection. False: no element
# lies between them.
cdef bint clamp_range(int64_t length, int64_t *first, int64_t *last) noexcept nogil
