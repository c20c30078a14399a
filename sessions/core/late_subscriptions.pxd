"""When a pipelined SUBSCRIBE may count from its time of arrival (sessions/buffers/arrival).

The messages published since then are replayed to it, but its client's own must not be. So a session
forgets that time whenever one of its earlier commands may publish.
"""

from libc.string cimport memcmp
from posix.strings cimport strncasecmp

from protocol.table cimport CommandSpec
from sessions.core.rules cimport ClientRules

cdef enum:
    PUBLISHING_FLAGS = 1 << 14 | 1 << 19    # F.MAY_REPLICATE and F.NO_MANDATORY_KEYS (scripts)
    SEARCHED_BYTES_MAX = 512                # of the input behind a PUBLISH


cdef inline bint may_publish(ClientRules rules, const CommandSpec *spec) noexcept:
    return spec.flags & PUBLISHING_FLAGS or spec.id == rules.exec_id


cdef inline bint may_subscribe_to(const char *channel, size_t length, const char *rest,
                                  size_t n) noexcept:
    """False only if this input has no pattern subscription and cannot name the channel."""
    cdef size_t i
    if n > SEARCHED_BYTES_MAX:
        return True
    for i in range(n):
        if rest[i] in b"\\\"'":      # an inline command can spell a name in many ways
            return True
        if rest[i] in b"pP" and n - i >= 4 and strncasecmp(rest + i, b"psub", 4) == 0:
            return True
        if n - i >= length and (length == 0 or (
                rest[i] == channel[0] and memcmp(rest + i, channel, length) == 0)):
            return True
    return False
