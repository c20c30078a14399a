"""Selectors as bits and patterns; see permissions.pxd."""

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc
from libc.string cimport memcmp, memset

from protocol.commands import F
from protocol.glob cimport glob_match
from protocol.native cimport likely, out_of_memory, unlikely
from protocol.resp cimport Span
from protocol.table cimport (
    ACCESS_BOTH, ACCESS_READ, ACCESS_VARIES, CHANNELS_FIRST, CHANNELS_NONE, CHANNELS_PATTERNS,
    KEYS_NONE, KEYS_RANGE, Arguments, CommandSpec, NativeTable,
)

cdef extern from "strings.h" nogil:
    int strncasecmp(const char *, const char *, size_t)

cdef enum:
    KEYS_ON_STACK = 64

cdef uint32_t FLAG_NO_AUTH = F.NO_AUTH
cdef bytes SPECIAL = b"*?[\\"

# A hello message makes a sentinel log in at the address that it names, and can replace the primary.
# So publishing one takes the right to run one of these commands, which can replace it anyway.
FAILOVER_COMMANDS = ("REPLICAOF", "SLAVEOF", "SENTINEL|IS-MASTER-DOWN-BY-ADDR")
cdef Pattern HELLO_CHANNEL


cdef void *allocate(size_t count, size_t size) noexcept:
    cdef void *memory = calloc(count + 1, size)
    if memory == NULL:
        out_of_memory(count * size)
    return memory


cdef void compile_pattern(Pattern *pattern, bytes text, uint8_t access):
    """`text` has to be kept."""
    cdef bytes start = text.removesuffix(b"*") if text.endswith(b"*") else text
    pattern.data = PyBytes_AS_STRING(text)
    pattern.length = <uint32_t>PyBytes_GET_SIZE(text)
    pattern.access = access
    pattern.kind = PATTERN_GLOB
    if not any(sign in start for sign in SPECIAL):
        pattern.kind = PATTERN_TEXT if start is text else PATTERN_PREFIX
        pattern.length = <uint32_t>len(start)


cdef inline bint matches(const Pattern *pattern, const char *data, size_t n) noexcept nogil:
    if likely(pattern.kind == PATTERN_PREFIX):
        return n >= pattern.length and memcmp(data, pattern.data, pattern.length) == 0
    if pattern.kind == PATTERN_TEXT:
        return n == pattern.length and memcmp(data, pattern.data, n) == 0
    return glob_match(pattern.data, pattern.length, data, n, False)


compile_pattern(&HELLO_CHANNEL, b"__sentinel__:hello", ACCESS_BOTH)


cdef inline bint key_permitted(const Selector *selector, const char *key, size_t n,
                               uint8_t access) noexcept nogil:
    cdef uint32_t i
    for i in range(selector.key_count):
        if access & ~selector.keys[i].access == 0 and matches(&selector.keys[i], key, n):
            return True
    return selector.all_keys


cdef bint channel_permitted(const Selector *selector, const char *channel, size_t n,
                            bint is_pattern) noexcept nogil:
    """A channel must match; a pattern must be one of those that are allowed, literally."""
    cdef uint32_t i
    cdef const Pattern *pattern
    cdef size_t length
    for i in range(selector.channel_count):
        pattern = &selector.channels[i]
        if not is_pattern:
            if matches(pattern, channel, n):
                return True
            continue
        length = pattern.length + (pattern.kind == PATTERN_PREFIX)
        if n == length and memcmp(channel, pattern.data, n) == 0:
            return True
    return selector.all_channels


cdef inline bint command_permitted(const Selector *selector, const CommandSpec *spec,
                                   const char *raw, const Span *spans,
                                   uint32_t argc) noexcept nogil:
    cdef uint32_t i
    cdef const FirstArgument *first
    if likely(selector.commands[spec.id >> 6] >> (spec.id & 63) & 1) or spec.flags & FLAG_NO_AUTH:
        return True
    if argc > 1:
        for i in range(selector.first_count):
            first = &selector.firsts[i]
            if (first.id == spec.id and first.length == spans[1].length
                    and strncasecmp(first.data, raw + spans[1].offset, first.length) == 0):
                return True
    return False


cdef uint32_t refused_key(const Selector *selector, const char *raw, const Span *spans,
                          const uint32_t *indexes, const uint8_t *accesses,
                          uint32_t count) noexcept nogil:
    """The first argument that is a key which the selector does not allow; 0: it allows all."""
    cdef uint32_t i
    cdef const Span *key
    for i in range(count):
        key = &spans[indexes[i]]
        if not key_permitted(selector, raw + key.offset, key.length, accesses[i]):
            return indexes[i]
    return 0


cdef uint32_t refused_channel(const Selector *selector, const CommandSpec *spec, const char *raw,
                              const Span *spans, uint32_t argc) noexcept nogil:
    """The same for channels."""
    cdef uint32_t i, end = argc
    if spec.channels == CHANNELS_FIRST and argc > 2:
        end = 2
    for i in range(1, end):
        if not channel_permitted(selector, raw + spans[i].offset, spans[i].length,
                                 spec.channels == CHANNELS_PATTERNS):
            return i
    return 0


cdef bint is_hello(const CommandSpec *spec, const char *raw, const Span *spans,
                   uint32_t argc) noexcept nogil:
    return (spec.channels == CHANNELS_FIRST and argc > 1
            and matches(&HELLO_CHANNEL, raw + spans[1].offset, spans[1].length))


cdef bint may_fail_over(Permissions permissions) noexcept with gil:
    """Whether any selector allows one of FAILOVER_COMMANDS, with any arguments."""
    cdef uint32_t i, id
    commands = permissions.table.table
    for name in FAILOVER_COMMANDS:
        if name in commands:
            id = commands[name].id
            for i in range(permissions.count):
                if permissions.selectors[i].commands[id >> 6] >> (id & 63) & 1:
                    return True
    return False


cdef class Permissions:
    def __cinit__(self, NativeTable table not None, uint32_t number, bytes name not None):
        self.table = table
        self.number = number
        self.name = name
        self.texts = []

    def __init__(self, table: object, number: int, name: bytes) -> None:
        pass

    def __dealloc__(self):
        self._free()

    cdef void _free(self) noexcept:
        cdef uint32_t i
        for i in range(self.count):
            free(self.selectors[i].commands)
            free(self.selectors[i].keys)
            free(self.selectors[i].channels)
            free(self.selectors[i].firsts)
        free(self.selectors)
        self.selectors = NULL
        self.count = 0

    def assign(self, list selectors not None):
        """Replace the rights by those of these selectors. O(commands, patterns)"""
        cdef Selector *selector
        cdef bytes text
        cdef uint32_t i, words = (self.table.count + 63) // 64
        cdef Py_ssize_t at
        cdef list texts = []
        cdef bint limited = True
        self._free()
        self.selectors = <Selector *>allocate(<size_t>len(selectors), sizeof(Selector))
        for bits, keys, channels, firsts in selectors:
            selector = &self.selectors[self.count]
            self.count += 1
            selector.commands = <uint64_t *>allocate(words, sizeof(uint64_t))
            memset(selector.commands, 0xFF if bits is None else 0, words * sizeof(uint64_t))
            if bits is not None:
                for i in range(min(<uint32_t>(len(bits) * 8), self.table.count)):
                    if bits[i // 8] >> (i % 8) & 1:
                        selector.commands[i // 64] |= <uint64_t>1 << (i % 64)
            selector.all_keys = keys is None
            selector.all_channels = channels is None
            selector.keys = <Pattern *>allocate(<size_t>len(keys or ()), sizeof(Pattern))
            for pattern, access in keys or ():
                text = pattern
                texts.append(text)
                compile_pattern(&selector.keys[selector.key_count], text, access)
                selector.key_count += 1
            selector.channels = <Pattern *>allocate(<size_t>len(channels or ()), sizeof(Pattern))
            for text in channels or ():
                texts.append(text)
                compile_pattern(&selector.channels[selector.channel_count], text, ACCESS_BOTH)
                selector.channel_count += 1
            selector.firsts = <FirstArgument *>allocate(<size_t>len(firsts), sizeof(FirstArgument))
            for id, text in firsts:
                texts.append(text)
                selector.firsts[selector.first_count].id = id
                selector.firsts[selector.first_count].data = PyBytes_AS_STRING(text)
                selector.firsts[selector.first_count].length = <uint32_t>PyBytes_GET_SIZE(text)
                selector.first_count += 1
            if bits is None and keys is None and channels is None:
                limited = False
            selector.reads_all_keys = keys is None or any(
                pattern == b"*" and access & ACCESS_READ for pattern, access in keys)
        self.texts = texts
        self.limited = limited

    def revoke(self):
        self._free()
        self.limited = True
        self.gone = True

    cdef int check(self, const CommandSpec *spec, const char *raw, const Span *spans, uint32_t argc,
                   uint32_t *at) noexcept nogil:
        """O(patterns), for each key of the command and each selector."""
        cdef const Selector *selector = self.selectors
        cdef const Span *key
        at[0] = 0
        if likely(
            self.count == 1 and spec.key_mode == KEYS_RANGE and spec.key_first == spec.key_last
            and spec.key_access < ACCESS_VARIES and spec.channels == CHANNELS_NONE
        ):
            if unlikely(not command_permitted(selector, spec, raw, spans, argc)):
                return DENIED_COMMAND
            key = &spans[spec.key_first]
            if likely(key_permitted(selector, raw + key.offset, key.length, spec.key_access)):
                return PERMITTED
            at[0] = spec.key_first
            return DENIED_KEY
        return self._check_all(spec, raw, spans, argc, False, at)

    cdef int _check_all(self, const CommandSpec *spec, const char *raw, const Span *spans,
                        uint32_t argc, bint reading_all, uint32_t *at) noexcept nogil:
        """`reading_all`: only by selectors that allow to read all keys."""
        cdef uint32_t stack[KEYS_ON_STACK]
        cdef uint8_t accesses_on_stack[KEYS_ON_STACK]
        cdef uint32_t *indexes = stack
        cdef uint8_t *accesses = accesses_on_stack
        cdef void *memory = NULL
        cdef int32_t keys = -1              # not looked for yet
        cdef int verdict, worst = DENIED_COMMAND
        cdef uint32_t i, index, size
        cdef const Selector *selector
        for i in range(self.count):
            selector = &self.selectors[i]
            if reading_all and not selector.reads_all_keys:
                continue
            if not command_permitted(selector, spec, raw, spans, argc):
                continue                    # the least of all reasons
            index = 0
            verdict = PERMITTED
            if not selector.all_keys and spec.key_mode != KEYS_NONE:
                if keys < 0:
                    keys = self.table.key_accesses(
                        spec.id, raw, spans, argc, indexes, accesses, KEYS_ON_STACK)
                    if unlikely(keys > KEYS_ON_STACK):
                        size = <uint32_t>keys
                        memory = malloc(size * (sizeof(uint32_t) + 1))
                        if memory == NULL:
                            out_of_memory(size * (sizeof(uint32_t) + 1))
                        indexes = <uint32_t *>memory
                        accesses = <uint8_t *>(indexes + size)
                        keys = self.table.key_accesses(
                            spec.id, raw, spans, argc, indexes, accesses, size)
                index = refused_key(selector, raw, spans, indexes, accesses, <uint32_t>keys)
                if index:
                    verdict = DENIED_KEY
            if verdict == PERMITTED and not selector.all_channels and spec.channels:
                index = refused_channel(selector, spec, raw, spans, argc)
                if index:
                    verdict = DENIED_CHANNEL
            if verdict == PERMITTED:
                worst = PERMITTED
                break
            if verdict > worst or (verdict == worst and index > at[0]):
                worst = verdict
                at[0] = index
        free(memory)
        if worst == PERMITTED and is_hello(spec, raw, spans, argc) and not may_fail_over(self):
            worst, at[0] = DENIED_CHANNEL, 1
        return worst

    # -- for Python

    def verdict(self, list args not None):
        cdef Arguments given = Arguments(args)
        cdef uint32_t at = 0
        cdef int reason
        cdef int32_t id = self.table.lookup(given.data, given.spans, given.count)
        if id < 0:
            raise ValueError("unknown command")
        if not self.limited:
            return PERMITTED, 0
        reason = self.check(&self.table.specs[id], given.data, given.spans, given.count, &at)
        return reason, 0 if reason == PERMITTED else at

    def may_read_any_key(self, list args not None):
        cdef Arguments given = Arguments(args)
        cdef uint32_t at = 0
        cdef int32_t id = self.table.lookup(given.data, given.spans, given.count)
        if not self.limited:
            return True
        return id >= 0 and self._check_all(
            &self.table.specs[id], given.data, given.spans, given.count, True, &at) == PERMITTED

    def may_read_key(self, bytes key not None):
        cdef uint32_t i
        for i in range(self.count):
            if key_permitted(&self.selectors[i], key, len(key), ACCESS_READ):
                return True
        return not self.limited

    def permits_channel(self, bytes channel not None, bint pattern):
        cdef uint32_t i
        cdef const char *data = PyBytes_AS_STRING(channel)
        cdef size_t n = PyBytes_GET_SIZE(channel)
        if not self.limited:
            return True
        for i in range(self.count):
            if channel_permitted(&self.selectors[i], data, n, pattern):
                return True
        return False


globals().update(
    PERMITTED=PERMITTED,
    DENIED_COMMAND=DENIED_COMMAND,
    DENIED_KEY=DENIED_KEY,
    DENIED_CHANNEL=DENIED_CHANNEL,
)
