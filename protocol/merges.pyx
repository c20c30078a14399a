"""Merges the raw replies of several shards into one, by Redis's response policies."""

from protocol.replies import ReplyError, elements
from protocol.strategies import Response

from libc.stdint cimport int64_t
from libc.string cimport memchr

from protocol.numbers cimport parse_int64

cdef object DEFAULT = Response.DEFAULT
cdef object ONE_SUCCEEDED = Response.ONE_SUCCEEDED
cdef object ALL_SUCCEEDED = Response.ALL_SUCCEEDED
cdef object AGG_SUM = Response.AGG_SUM
cdef object SPECIAL = Response.SPECIAL
cdef object AGG_MAX = Response.AGG_MAX
cdef object AGG_LOGICAL_OR = Response.AGG_LOGICAL_OR


cdef inline bint is_error(const char *reply) noexcept:
    return reply[0] == c"-" or reply[0] == c"!"


cdef bytes first_error(list replies):
    cdef bytes reply
    for reply in replies:
        if is_error(reply):
            return reply
    return None


cdef int64_t read_header(bytes reply, Py_ssize_t *at, char kind) except? -1:
    cdef const char *start = <const char *>reply + at[0]
    cdef const char *end = <const char *>memchr(start, c"\n", len(reply) - at[0])
    cdef int64_t number = 0
    if (end == NULL or end - start < 3 or start[0] != kind
            or not parse_int64(start + 1, end - start - 2, &number)):
        raise ReplyError(f"expected '{kind:c}' and a number")
    at[0] += end + 1 - start
    return number


cdef inline int64_t integer(bytes reply) except? -1:
    cdef Py_ssize_t at = 0
    return read_header(reply, &at, c":")


cdef bytes concatenate(list replies):
    cdef list pieces = [None]
    cdef int64_t count = 0
    cdef Py_ssize_t at
    for reply in replies:
        at = 0
        count += max(read_header(reply, &at, c"*"), 0)
        pieces.append(memoryview(reply)[at:])
    pieces[0] = b"*%d\r\n" % count
    return b"".join(pieces)


cdef bytes extreme(list replies, bint largest):
    """The smallest or largest integer. Arrays are merged element by element."""
    cdef bytes reply, best = replies[0]
    if replies.count(best) == len(replies):
        return best
    if best.startswith(b"*"):
        rows = [elements(reply) or [] for reply in replies]
        return b"*%d\r\n%b" % (
            len(rows[0]), b"".join([extreme(list(column), largest) for column in zip(*rows)]))
    for reply in replies:
        if (integer(reply) > integer(best)) == largest:
            best = reply
    return best


cpdef bytes merge(policy, list replies):
    """Merge by a response policy. By default, arrays are concatenated. O(bytes)

    Of several errors the first one wins, so that a repeated call answers the same.
    Raises ReplyError if the replies do not fit the policy.
    """
    cdef bytes reply
    cdef int64_t total = 0
    if policy is ONE_SUCCEEDED:
        for reply in replies:
            if not is_error(reply):
                return reply
    if (reply := first_error(replies)) is not None:
        return reply
    if policy is ALL_SUCCEEDED or len(replies) == 1:
        return replies[0]
    if policy is AGG_SUM:
        for reply in replies:
            total += integer(reply)
        return b":%d\r\n" % total
    if policy is DEFAULT:
        return concatenate(replies)
    if policy is SPECIAL:
        raise ReplyError("the special response policy needs a merge function")
    return extreme(replies, policy is AGG_MAX or policy is AGG_LOGICAL_OR)


cpdef bytes merge_fan_out(strategy, list args, list replies):
    """Merge as a FanOut declares. `args` is only needed by a merge function."""
    how = strategy.merge
    if type(how) is Response:
        return merge(how, replies)
    return first_error(replies) or how(args, replies)
