"""Lines for MONITOR, made, put in order and read; the contract is in feed.pxd."""

from protocol.commands import F

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t
from libc.stdio cimport snprintf
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memchr, memcpy

from protocol.buffer cimport Buffer, buffer_append, buffer_consume, buffer_free, buffer_reserve
from protocol.native cimport CLOCK_MONOTONIC, CLOCK_REALTIME, clock_ns, likely, unlikely
from protocol.resp cimport Span
from protocol.table cimport NativeTable

cdef extern from "strings.h" nogil:
    int strncasecmp(const char *, const char *, size_t)

cdef enum:
    BYTES_MAX = 64 << 20
    TAKEN_BYTES_MAX = 4 << 20           # in one message
    BEHIND_SHARE = 8                    # of `bytes_max`
    HEAD_BYTES_MAX = 64                 # of a line before its client
    KEEP_BYTES = 1 << 20                # a larger empty buffer is given back

cdef const char *DIGITS = b"0123456789abcdef"
cdef bytes REDACTED = b'"(redacted)"'


cdef struct Source:
    const char *at
    const char *end
    int64_t time_ns                     # of the next line


cdef bint is_word(const char *data, size_t n, const char *word, size_t length) noexcept:
    return n == length and strncasecmp(data, word, n) == 0


cdef void append_quoted(Buffer *out, const char *data, size_t n) noexcept nogil:
    """As redis-server prints an argument: what is no printable ASCII is escaped."""
    cdef char *p = buffer_reserve(out, 4 * n + 2)
    cdef char *start = p
    cdef size_t i
    cdef uint8_t c
    p[0] = c'"'
    p += 1
    for i in range(n):
        c = <uint8_t>data[i]
        if likely(c >= 0x20 and c < 0x7F and c != c'"' and c != c"\\"):
            p[0] = <char>c
            p += 1
            continue
        p[0] = c"\\"
        if c == c'"' or c == c"\\":
            p[1] = <char>c
        elif c == c"\n":
            p[1] = c"n"
        elif c == c"\r":
            p[1] = c"r"
        elif c == c"\t":
            p[1] = c"t"
        elif c == 7:
            p[1] = c"a"
        elif c == 8:
            p[1] = c"b"
        else:
            p[1] = c"x"
            p[2] = DIGITS[c >> 4]
            p[3] = DIGITS[c & 15]
            p += 2
        p += 2
    p[0] = c'"'
    out.used += p + 1 - start


cdef bint begin_line(Feed feed) noexcept:
    """Write a line's header and timestamp; False if the buffer has overflowed."""
    cdef LineHeader header = LineHeader(clock_ns(CLOCK_MONOTONIC), 0)
    cdef int64_t now_us = clock_ns(CLOCK_REALTIME) // 1000
    cdef char *p
    if unlikely(feed.lines.used > feed.bytes_max):
        feed.overrun = True
        feed.settled = 0
        buffer_free(&feed.lines)
    if unlikely(feed.overrun):
        return False
    feed.last = feed.lines.used
    buffer_append(&feed.lines, &header, sizeof(header))
    p = buffer_reserve(&feed.lines, HEAD_BYTES_MAX)
    feed.lines.used += snprintf(p, HEAD_BYTES_MAX, "+%lld.%06lld", <long long>(now_us // 1_000_000),
                                <long long>(now_us % 1_000_000))
    return True


@cython.final
cdef class Feed:
    def __cinit__(self, NativeTable table not None):
        cdef uint32_t i
        self.bytes_max = BYTES_MAX
        self.hidden = <uint8_t *>calloc(table.count, 1)
        if self.hidden == NULL:
            raise MemoryError
        for i in range(table.count):
            self.hidden[i] = F.ADMIN in table.table.by_id[i].flags
        self.auth_id, self.hello_id, self.migrate_id = [
            table.table[name].id if name in table.table else -1
            for name in ("AUTH", "HELLO", "MIGRATE")
        ]

    def __dealloc__(self):
        free(self.hidden)
        buffer_free(&self.lines)

    @property
    def size(self):
        return self.settled

    @property
    def is_behind(self):
        return self.settled > self.bytes_max // <size_t>BEHIND_SHARE

    cdef bint begin(self, uint32_t id, bytes source, uint32_t database) except -1:
        """Begin a line; whether the command has one."""
        cdef char *p
        if self.hidden[id] or not begin_line(self):
            return False
        p = buffer_reserve(&self.lines, HEAD_BYTES_MAX)
        self.lines.used += snprintf(p, HEAD_BYTES_MAX, " [%u ", <unsigned>database)
        buffer_append(&self.lines, PyBytes_AS_STRING(source), PyBytes_GET_SIZE(source))
        buffer_append(&self.lines, b"]", 1)
        return True

    cdef void end(self) noexcept:
        cdef LineHeader header
        buffer_append(&self.lines, b"\r\n", 2)
        memcpy(&header, self.lines.data + self.last, sizeof(header))
        header.length = <uint32_t>(self.lines.used - self.last - sizeof(header))
        memcpy(self.lines.data + self.last, &header, sizeof(header))

    cdef uint32_t secrets_after(self, uint32_t id, uint32_t i, uint32_t argc, const char *word,
                                size_t n) noexcept:
        """How many arguments after this one must not be shown."""
        if <int32_t>id == self.auth_id:
            return argc - 1 if i == 0 else 0
        if <int32_t>id == self.hello_id:
            return 2 if i >= 2 and argc - i > 2 and is_word(word, n, b"AUTH", 4) else 0
        if i < 6 or argc - i < 2:
            return 0
        return 1 if is_word(word, n, b"AUTH", 4) else 2 if is_word(word, n, b"AUTH2", 5) else 0

    cdef int note(self, uint32_t id, bytes source, uint32_t database, const char *raw,
                  const Span *spans, uint32_t argc) except -1:
        cdef uint32_t i, secrets = 0
        cdef bint secretive = <int32_t>id in (self.auth_id, self.hello_id, self.migrate_id)
        if not self.begin(id, source, database):
            return 0
        for i in range(argc):
            buffer_append(&self.lines, b" ", 1)
            if unlikely(secrets):
                secrets -= 1
                buffer_append(&self.lines, PyBytes_AS_STRING(REDACTED), PyBytes_GET_SIZE(REDACTED))
                continue
            append_quoted(&self.lines, raw + spans[i].offset, spans[i].length)
            if unlikely(secretive):
                secrets = self.secrets_after(id, i, argc, raw + spans[i].offset, spans[i].length)
        self.end()
        return 0

    def note_arguments(self, uint32_t id, bytes source not None, uint32_t database,
                       list args not None):
        cdef bytes raw = b"".join(args)
        cdef uint32_t i, argc = <uint32_t>len(args)
        cdef size_t at = 0
        cdef Span *spans = <Span *>malloc((argc + 1) * sizeof(Span))
        if spans == NULL:
            raise MemoryError
        for i in range(argc):
            spans[i].offset = at
            spans[i].length = PyBytes_GET_SIZE(args[i])
            at += spans[i].length
        try:
            self.note(id, source, database, PyBytes_AS_STRING(raw), spans, argc)
        finally:
            free(spans)

    def cut(self, size_t start):
        """Remove and return the lines from this offset on, settled or not."""
        cdef bytes lines = b""
        if start < self.lines.used:
            lines = self.lines.data[start:self.lines.used]
            self.lines.used = start
            self.settled = min(self.settled, start)
        return lines

    def replay(self, bytes lines not None):
        """Add lines that another process has `cut`, with the current time."""
        cdef LineHeader header
        cdef const char *at = lines
        cdef const char *end = at + len(lines)
        cdef const char *text
        while at < end:
            text = NULL
            if <size_t>(end - at) > sizeof(header):
                memcpy(&header, at, sizeof(header))
                at += sizeof(header)
                if 2 < header.length <= <size_t>(end - at):
                    text = <const char *>memchr(at, c" ", header.length - 2)
            if text == NULL:
                raise ValueError("malformed MONITOR line")
            at += header.length
            if begin_line(self):
                buffer_append(&self.lines, text, at - 2 - text)
                self.end()

    cdef void retract(self) noexcept:
        self.lines.used = self.settled

    cdef void keep_last(self) noexcept:
        if self.last > self.settled and self.lines.used > self.last:
            buffer_consume_between(&self.lines, self.settled, self.last)
            self.last = self.settled

    cdef int settle(self) except -1:
        self.settled = self.lines.used
        if unlikely(not self.told and (self.settled or self.overrun)):
            self.told = True
            if self.on_due is not None:
                self.on_due()
        return 0

    def settle_all(self):
        """`settle`, for who has noted lines by `note_arguments`."""
        self.settle()

    def take(self, size_t bytes_max=TAKEN_BYTES_MAX):
        cdef LineHeader header
        cdef size_t n = self.settled
        cdef int64_t until_ns = 0
        cdef bint overrun = self.overrun
        self.retract()
        if unlikely(n > bytes_max):
            n = 0
            while n == 0 or n < bytes_max:
                memcpy(&header, self.lines.data + n, sizeof(header))
                n += sizeof(header) + header.length
                until_ns = header.time_ns
        lines = PyBytes_FromStringAndSize(self.lines.data, n) if n else b""
        buffer_consume(&self.lines, n)
        self.settled = self.lines.used
        self.told = self.settled != 0       # the router comes again by itself
        self.overrun = False
        if self.settled == 0 and self.lines.size > KEEP_BYTES:
            buffer_free(&self.lines)
        return lines, until_ns, overrun

    def discard(self):
        """Free the lines that nobody is going to take."""
        self.retract()
        buffer_free(&self.lines)
        self.settled = 0
        self.told = self.overrun = False

    def check(self):
        """Raise AssertionError if an invariant is broken. O(bytes)"""
        cdef LineHeader header
        cdef size_t at = 0
        ends = {0}
        while at < self.lines.used:
            assert self.lines.used - at > sizeof(header)
            memcpy(&header, self.lines.data + at, sizeof(header))
            at += sizeof(header) + header.length
            ends.add(at)
        assert at == self.lines.used
        assert self.settled in ends


cdef void buffer_consume_between(Buffer *buffer, size_t start, size_t end) noexcept:
    cdef Buffer tail
    tail.data = buffer.data + start
    tail.used = buffer.used - start
    tail.size = tail.used
    buffer_consume(&tail, end - start)
    buffer.used = start + tail.used


cdef void look(Source *source) noexcept:
    cdef LineHeader header
    if source.at < source.end:
        memcpy(&header, source.at, sizeof(header))
        source.time_ns = header.time_ns


def merge(sources, int64_t until_ns):
    cdef list blobs = list(sources)
    cdef uint32_t i, best, count = <uint32_t>len(blobs)
    cdef Source *all = <Source *>calloc(count + 1, sizeof(Source))
    cdef Buffer out
    cdef LineHeader header
    cdef size_t early = 0
    cdef bytes blob
    if all == NULL:
        raise MemoryError
    out.data = NULL
    out.used = out.size = 0
    for i in range(count):
        blob = blobs[i]
        all[i].at = PyBytes_AS_STRING(blob)
        all[i].end = all[i].at + PyBytes_GET_SIZE(blob)
        look(&all[i])
    while True:
        best = count
        for i in range(count):
            if all[i].at < all[i].end and (best == count or all[i].time_ns < all[best].time_ns):
                best = i
        if best == count:
            break
        memcpy(&header, all[best].at, sizeof(header))
        if header.time_ns <= until_ns:
            early = out.used + sizeof(header) + header.length
        buffer_append(&out, all[best].at, sizeof(header) + header.length)
        all[best].at += sizeof(header) + header.length
        look(&all[best])
    free(all)
    try:
        lines = PyBytes_FromStringAndSize(out.data, out.used) if out.used else b""
        return lines[:early], lines[early:]
    finally:
        buffer_free(&out)


def text(bytes lines not None, int64_t since_ns):
    cdef const char *at = PyBytes_AS_STRING(lines)
    cdef const char *end = at + PyBytes_GET_SIZE(lines)
    cdef LineHeader header
    cdef Buffer out
    out.data = NULL
    out.used = out.size = 0
    while at < end:
        memcpy(&header, at, sizeof(header))
        at += sizeof(header)
        if header.time_ns >= since_ns:
            buffer_append(&out, at, header.length)
        at += header.length
    try:
        return PyBytes_FromStringAndSize(out.data, out.used) if out.used else b""
    finally:
        buffer_free(&out)
