"""See timeline.pxd."""

cimport cython
from libc.stdint cimport int64_t

from actors.ipc.delegations cimport shared_load, swap_if
from protocol.native cimport CLOCK_REALTIME, clock_ns

cdef enum:
    CLOSED = 1
    LAP_BITS = 16
    LAP_MASK = (1 << LAP_BITS) - 1
    RETRY = -2                  # another process has changed the spans

SPANS_KEPT = SPANS_MAX - 1


cdef inline TimeSpan *span_at(TimeSpans *spans, int64_t index) noexcept:
    return &spans.ring[index & (SPANS_MAX - 1)]


cdef inline int64_t last_of(TimeSpans *spans, int64_t index) noexcept:
    return shared_load(&span_at(spans, index).end) >> 1


cdef inline int64_t lap_of(int64_t index) noexcept:
    return (index // SPANS_MAX + 1) & LAP_MASK


cdef inline int64_t oldest_before(int64_t newest) noexcept:
    """The ring's remaining entry may already hold the next span."""
    return max(newest - SPANS_MAX + 2, 0)


cdef int64_t search(Timeline timeline, int64_t position, int64_t newest) noexcept:
    """The time of a position that is in a span before the newest; or RETRY."""
    cdef TimeSpans *spans = timeline.spans
    cdef int64_t low = oldest_before(newest), high = newest - 1, middle
    while low < high:
        middle = (low + high) // 2
        if last_of(spans, middle) < position:
            low = middle + 1
        else:
            high = middle
    timeline.fixed_until = last_of(spans, low)
    cdef int64_t time = shared_load(&span_at(spans, low).time)
    return time >> LAP_BITS if shared_load(&spans.newest) == newest else <int64_t>RETRY


cdef int64_t try_time_of(Timeline timeline, int64_t position, int64_t now_ms, bint pins) except -1:
    """Return the time, or take one step towards it and return RETRY."""
    cdef TimeSpans *spans = timeline.spans
    cdef int64_t newest = shared_load(&spans.newest)
    cdef TimeSpan *span = span_at(spans, newest)
    cdef TimeSpan *following = span_at(spans, newest + 1)
    cdef int64_t following_end = shared_load(&following.end)
    cdef int64_t end = shared_load(&span.end), time = shared_load(&span.time)
    cdef int64_t previous = last_of(spans, newest - 1)
    if shared_load(&spans.newest) != newest:
        return RETRY
    if following_end > end:
        swap_if(&spans.newest, newest, newest + 1)
    elif time & LAP_MASK != lap_of(newest):
        # Read only now that the span is visible: a shard that missed it used an earlier time.
        if timeline.clock is None:
            now_ms = clock_ns(CLOCK_REALTIME) // 1_000_000
        else:
            now_ms = timeline.clock()
        swap_if(&span.time, time, now_ms << LAP_BITS | lap_of(newest))
    elif position <= previous:
        return search(timeline, position, newest)
    elif position <= end >> 1:
        timeline.fixed_until = end >> 1
        return time >> LAP_BITS
    elif not end & CLOSED and time >> LAP_BITS != now_ms:
        swap_if(&span.end, end, end | CLOSED)   # so that no later pin gets an earlier time
    elif not pins:
        timeline.fixed_until = 0
        return now_ms
    elif end & CLOSED:
        swap_if(&following.end, following_end, position << 1)
    elif swap_if(&span.end, end, position << 1):
        timeline.fixed_until = position
        return now_ms
    return RETRY


@cython.final
cdef class Timeline:
    """One shard's handle on the times of all positions."""

    def __init__(self):
        raise TypeError("use Rounds.timeline")

    cpdef int64_t time_of(self, int64_t position, int64_t now_ms, bint pins) except -1:
        cdef int64_t time_ms = RETRY
        while time_ms == RETRY:
            time_ms = try_time_of(self, max(position, 1), now_ms, pins)
        return time_ms

    def check(self):
        """Raise AssertionError if an invariant is broken. No other process may be running."""
        cdef int64_t index, newest = self.spans.newest
        for index in range(oldest_before(newest), newest):
            assert span_at(self.spans, index).end & CLOSED
            assert span_at(self.spans, index).time & LAP_MASK == lap_of(index)
            assert last_of(self.spans, index) < last_of(self.spans, index + 1)
