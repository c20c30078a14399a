"""When keys were last used; see last_use.pxd."""

cimport cython
from libc.stdint cimport int64_t, uint64_t

cdef enum:
    CLOCK_STEP_US_MIN = 1_000_000   # a reading that much earlier means the clock was set back


cdef inline Reading *reading_at(LastUse table, uint64_t index) noexcept:
    return &table.readings[index & (READINGS - 1)]


@cython.final
cdef class LastUse:
    def __cinit__(self, int64_t start):
        self.start = start

    cpdef void note(self, uint64_t hash, int64_t position) noexcept:
        """Record a use. O(1)"""
        cdef Use *use = &self.uses[hash & (USES - 1)]
        if use.hash == hash:
            use.position = max(use.position, position)
        else:
            use.others = max(use.others, use.position)
            use.hash = hash
            use.position = position

    cpdef int64_t of(self, uint64_t hash) noexcept:
        """The latest position at which the key may have been used. O(1)"""
        cdef const Use *use = &self.uses[hash & (USES - 1)]
        return max(self.start, use.others, use.position if use.hash == hash else 0)

    cpdef void note_time(self, int64_t position, int64_t time_us) noexcept:
        """Record the TIME that a request has read. O(1), amortized"""
        cdef Reading last = reading_at(self, self.end - 1)[0]
        if time_us < last.time_us - CLOCK_STEP_US_MIN:
            self.first = self.end
        elif time_us <= last.time_us:
            if position >= last.position:
                return
            time_us = last.time_us
        while self.end != self.first and reading_at(self, self.end - 1).position >= position:
            self.end -= 1
        if self.end - self.first == READINGS:
            reading_at(self, self.first + 1).position = reading_at(self, self.first).position
            self.first += 1
        reading_at(self, self.end)[0] = Reading(position, time_us)
        self.end += 1

    cpdef int64_t time_until(self, int64_t position) noexcept:
        """The latest TIME that a request up to this position may have read. O(log readings)"""
        cdef uint64_t low = self.first, high = self.end, middle
        while low < high:
            middle = (low + high) // 2
            if reading_at(self, middle).position <= position:
                low = middle + 1
            else:
                high = middle
        return 0 if low == self.first else reading_at(self, low - 1).time_us
