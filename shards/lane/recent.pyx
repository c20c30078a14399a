"""What was published a moment ago; the contract is in recent.pxd."""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memcpy

from protocol.buffer cimport buffer_append, buffer_consume, buffer_free
from protocol.envelope cimport FORWARD_MISSED, TO_CHANNEL, TO_PATTERN, ForwardEntry
from protocol.glob cimport glob_match
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, unlikely

cdef enum:
    RECENT_BYTES_MAX = 2 << 20


cdef inline size_t length_before(const char *end) noexcept nogil:
    """Of the entry that ends here, without this length itself."""
    cdef size_t length
    memcpy(&length, end - sizeof(size_t), sizeof(size_t))
    return length


@cython.final
cdef class Recent:
    def __cinit__(self):
        self.bytes_max = RECENT_BYTES_MAX

    def __dealloc__(self):
        buffer_free(&self.entries)

    cdef void note(self, const ForwardEntry *entry, const char *channel,
                   const char *message) noexcept nogil:
        """Keep a copy. O(its bytes), amortised"""
        cdef size_t length = sizeof(ForwardEntry) + entry.channel + entry.message
        if unlikely(length > self.bytes_max):
            return
        if unlikely(self.entries.used + length + sizeof(size_t) > 2 * self.bytes_max):
            self._drop()
        buffer_append(&self.entries, entry, sizeof(ForwardEntry))
        buffer_append(&self.entries, channel, entry.channel)
        buffer_append(&self.entries, message, entry.message)
        buffer_append(&self.entries, &length, sizeof(size_t))

    cdef void _drop(self) noexcept nogil:
        """Forget what is older than the last `bytes_max`."""
        cdef size_t start = self.entries.used, before
        while start:
            before = start - length_before(self.entries.data + start) - sizeof(size_t)
            if self.entries.used - before > self.bytes_max:
                break
            start = before
        self.dropped += start
        buffer_consume(&self.entries, start)

    cdef int find(self, dict names, int64_t since, uint32_t number, Buffer *out) except -1:
        cdef size_t end = self.entries.used, at = end, before, length
        cdef const char *data
        cdef ForwardEntry entry
        while at:
            before = at - length_before(self.entries.data + at) - sizeof(size_t)
            memcpy(&entry, self.entries.data + before, sizeof(ForwardEntry))
            if entry.time_ns < since:
                break
            at = before
        while at < end:
            data = self.entries.data + at
            memcpy(&entry, data, sizeof(ForwardEntry))
            length = sizeof(ForwardEntry) + entry.channel + entry.message
            at += length + sizeof(size_t)
            if is_meant(names, &entry, data + sizeof(ForwardEntry)):
                entry.kind = FORWARD_MISSED
                entry.number = number
                buffer_append(out, &entry, sizeof(ForwardEntry))
                buffer_append(out, data + sizeof(ForwardEntry), length - sizeof(ForwardEntry))
        return 0

    # -- of what may be undone

    cdef uint64_t mark(self) noexcept:
        return self.dropped + self.entries.used

    cdef bytes take_since(self, uint64_t mark):
        """What was noted since `mark` was not published, at least for now. O(that)"""
        cdef size_t before = <size_t>(mark - self.dropped) if mark > self.dropped else 0
        cdef bytes taken = PyBytes_FromStringAndSize(
            self.entries.data + before, self.entries.used - before)
        self.entries.used = before
        return taken

    cdef int put(self, bytes entries) except -1:
        """It is published now."""
        cdef const char *data = PyBytes_AS_STRING(entries)
        cdef const char *end = data + PyBytes_GET_SIZE(entries)
        cdef ForwardEntry entry
        while data < end:
            memcpy(&entry, data, sizeof(ForwardEntry))
            entry.time_ns = clock_ns(CLOCK_MONOTONIC)
            data += sizeof(ForwardEntry)
            self.note(&entry, data, data + entry.channel)
            data += <size_t>entry.channel + entry.message + sizeof(size_t)
        return 0

    def check(self):
        """Raise AssertionError if an invariant is broken. O(entries)"""
        cdef size_t at = self.entries.used, length
        cdef ForwardEntry entry
        cdef int64_t latest = 0
        assert self.entries.used <= 2 * self.bytes_max
        while at:
            length = length_before(self.entries.data + at)
            assert length + sizeof(size_t) <= at
            at -= length + sizeof(size_t)
            memcpy(&entry, self.entries.data + at, sizeof(ForwardEntry))
            assert length == sizeof(ForwardEntry) + entry.channel + entry.message
            assert latest == 0 or entry.time_ns <= latest
            latest = entry.time_ns


cdef bint is_meant(dict names, const ForwardEntry *entry, const char *channel) except -1:
    """Whether who wants to hear these names wants to hear this. O(names)"""
    cdef bytes name = PyBytes_FromStringAndSize(channel, entry.channel)
    if name in names.get(entry.kind, ()):
        return True
    if entry.kind == TO_CHANNEL:
        for pattern in names.get(<int>TO_PATTERN, ()):
            if glob_match(pattern, PyBytes_GET_SIZE(pattern), channel, entry.channel, False):
                return True
    return False
