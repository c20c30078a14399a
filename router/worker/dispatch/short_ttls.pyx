"""See short_ttls.pxd."""

from protocol.instants import TTL_IN_MILLISECONDS, TTL_IN_OPTION, TTL_IN_SECONDS

from libc.stdint cimport int64_t, uint32_t
from libc.stdlib cimport strtol
from libc.string cimport strncasecmp

from protocol.envelope cimport CommandHeader
from protocol.numbers cimport parse_int64
from protocol.table cimport NativeTable

cdef enum Syntax:
    NO_TTL
    SECONDS                     # right after the key
    MILLISECONDS                # likewise
    OPTION                      # after EX or PX
    OVERWRITES = 4              # a flag beside these: with up to five words it ignores the old key

cdef dict COMMANDS = {
    SECONDS: TTL_IN_SECONDS,
    MILLISECONDS: TTL_IN_MILLISECONDS,
    OPTION: TTL_IN_OPTION,
}


cdef bytes ttl_syntaxes(NativeTable table):
    syntaxes = bytearray(table.count)
    for syntax, names in COMMANDS.items():
        for name in names:
            if name in table.table:
                syntaxes[table.table[name].id] = syntax
                if name in ("SET", "SETEX", "PSETEX"):
                    syntaxes[table.table[name].id] |= OVERWRITES
    return bytes(syntaxes)


cdef bint starts_ttl(const char *raw, char syntax, int64_t ms_max) noexcept:
    """`raw` is valid RESP. A value that looks like an option only causes needless locks."""
    cdef char *at = NULL
    cdef long index, length, count = strtol(raw + 1, &at, 10)
    cdef int64_t ttl = 0, unit_ms = 0
    syntax &= ~OVERWRITES
    if syntax == OPTION and count < 4:
        return False
    for index in range(count if syntax == OPTION else min(count, 3)):
        length = strtol(at + 3, &at, 10)
        at += 2
        if unit_ms and parse_int64(at, length, &ttl) and 0 < ttl <= ms_max // unit_ms:
            return True
        unit_ms = 0
        if syntax != OPTION:
            if index == 1:
                unit_ms = 1000 if syntax == SECONDS else 1
        elif length == 2 and strncasecmp(at, b"EX", 2) == 0:
            unit_ms = 1000
        elif length == 2 and strncasecmp(at, b"PX", 2) == 0:
            unit_ms = 1
        at += length
    return False


cdef bint needs_own_time(const CommandHeader *headers, uint32_t count, const char *raw,
                         const char *syntaxes) noexcept:
    cdef const CommandHeader *header
    cdef char syntax, words_min
    for header in headers[:count]:
        syntax = syntaxes[header.id]
        if syntax != NO_TTL:
            words_min = 4 if syntax & ~OVERWRITES == OPTION else 0
            if syntax & OVERWRITES and count == 1:
                words_min = 6
            if raw[2] != c"\r" or raw[1] - c"0" >= words_min:
                return True
        raw += header.length
    return False
