"""What MONITOR shows: a line for each command that a client of this process runs.

    retract, note   a command has been admitted: its line, which counts from `settle` on
    settle          the session has taken the command, and goes on after it
    retract         it has not: it was refused, or will be looked at again
    take            all lines that count, for the router (router/control/clients/monitor_stream.py):
                    it puts those of all processes in one order, and hands them to those who have
                    clients that monitor

Lines of commands that no session scans (an EXEC's, a script's) come by `note_arguments`.
While nobody monitors, `on` is false and nobody calls any of it.
"""

from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t

from protocol.buffer cimport Buffer
from protocol.resp cimport Span
from protocol.table cimport NativeTable

cdef packed struct LineHeader:  # before each line, which begins with + and ends with CR LF
    int64_t time_ns             # monotonic, which all processes of a machine share
    uint32_t length

cdef class Feed:
    cdef public bint on
    cdef public size_t bytes_max            # of lines that nobody has taken
    cdef public object on_due               # called when there is something to take again
    cdef Buffer lines
    cdef size_t settled                     # bytes of `lines` that count
    cdef size_t last                        # where the last line begins
    cdef bint told                          # by on_due
    cdef bint overrun                       # lines were lost, as nobody took them
    cdef uint8_t *hidden                    # owned, by command id: it is not shown
    cdef int32_t auth_id
    cdef int32_t hello_id
    cdef int32_t migrate_id

    cdef int note(self, uint32_t id, bytes source, uint32_t database, const char *raw,
                  const Span *spans, uint32_t argc) except -1
    cdef void retract(self) noexcept
    cdef void keep_last(self) noexcept      # an EXEC that has run none of its commands
    cdef int settle(self) except -1
    cdef bint begin(self, uint32_t id, bytes source, uint32_t database) except -1
    cdef void end(self) noexcept
    cdef uint32_t secrets_after(self, uint32_t id, uint32_t i, uint32_t argc, const char *word,
                                size_t n) noexcept
