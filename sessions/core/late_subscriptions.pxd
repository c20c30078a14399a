"""When a pipelined SUBSCRIBE may count from its time of arrival (sessions/buffers/arrival).

The messages published since then are replayed to it, but neither its client's own nor those that it
got before a RESET. So input that is read along with such a command loses its time of arrival, and
input that is read later counts from the end of that command at the earliest.
"""

from libc.stdint cimport INT64_MAX, int64_t
from libc.string cimport memcmp
from posix.strings cimport strncasecmp

from protocol.native cimport CLOCK_REALTIME, clock_ns, unlikely
from protocol.table cimport CommandSpec
from sessions.buffers.ring cimport ring_is_empty
from sessions.core.rules cimport ClientRules
from sessions.core.state cimport STATE_BARRIER, ClientState

cdef enum:
    PUBLISHING_FLAGS = 1 << 14 | 1 << 19    # F.MAY_REPLICATE and F.NO_MANDATORY_KEYS (scripts)
    SEARCHED_BYTES_MAX = 512                # of the input behind a PUBLISH
    SESSIONS_MAX = 1 << 17                  # further ones share entries

# By session slot: when its last such command ended, or INT64_MAX while one is in flight.
cdef int64_t replay_limits[SESSIONS_MAX]


cdef inline int64_t *replay_limit(ClientState session) noexcept:
    return &replay_limits[session.slot & (SESSIONS_MAX - 1)]


cdef inline void suspend_replay(ClientState session) noexcept:
    replay_limit(session)[0] = INT64_MAX


cdef inline void resume_replay(ClientState session) noexcept:
    """Call whenever the session's last command in flight may have ended."""
    if unlikely(replay_limit(session)[0] == INT64_MAX) and ring_is_empty(&session.ring) and (
            session.waits_for_barrier or not session.state & STATE_BARRIER):
        replay_limit(session)[0] = clock_ns(CLOCK_REALTIME)


cdef inline void limit_arrival(ClientState session) noexcept:
    """Call after each read."""
    cdef int64_t limit_ns = replay_limit(session)[0]
    if unlikely(0 < session.arrived_ns < limit_ns):
        session.arrived_ns = 0 if limit_ns == INT64_MAX else limit_ns


cdef inline void stop_replay(ClientState session) noexcept:
    """Suspend it, and also replay nothing to the input that has been read."""
    suspend_replay(session)
    session.arrived_ns = 0
    if session.subscribed is not None:
        session.subscribed.arrivals = None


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
