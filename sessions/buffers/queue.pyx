"""A client's queued commands; see queue.pxd."""

cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport int32_t, uint16_t, uint32_t

from actors.ipc.pieces cimport release_pages
from protocol.buffer cimport buffer_append, buffer_free, buffer_reserve
from protocol.envelope cimport CommandHeader
from protocol.native cimport unlikely
from protocol.reply cimport reply_bulk, reply_header
from protocol.slots cimport key_slot

cdef enum:
    FIRST_BYTES = 512
    KEEP_BYTES = 4096           # larger buffers are given back after EXEC
    TAKEN_BYTES_MAX = 1 << 20   # then their pages are freed
    HEAP_BYTES_MAX = 8 << 20    # growing further in the heap would leave each smaller copy behind
    MAPPED_BYTES = 64 << 20     # malloc always maps this much, and then grows it without copying


cdef list split_command(const char *raw):
    cdef const char *p = raw + 1
    cdef size_t argc = 0, length
    cdef list arguments = []
    while p[0] != c"\r":
        argc = argc * 10 + <size_t>(p[0] - c"0")
        p += 1
    p += 2
    while argc:
        argc -= 1
        p += 1
        length = 0
        while p[0] != c"\r":
            length = length * 10 + <size_t>(p[0] - c"0")
            p += 1
        p += 2
        arguments.append(PyBytes_FromStringAndSize(p, length))
        p += length + 2
    return arguments


cdef CommandQueue add_command(CommandQueue queue, NativeTable table, list args, int key_at):
    cdef bytes arg = args[0]
    cdef CommandHeader header = CommandHeader(0, 0, 0, <uint16_t>table.find(arg, len(arg)), 0)
    cdef int i
    if queue is None:
        queue = CommandQueue.__new__(CommandQueue)
        buffer_reserve(&queue.raw, FIRST_BYTES)
    cdef size_t start = queue.raw.used
    reply_header(&queue.raw, c"*", len(args))
    for i, arg in enumerate(args):
        reply_bulk(&queue.raw, arg, len(arg))
        if key_at and i == key_at:
            header.key_length = <uint32_t>len(arg)
            header.key_offset = <uint32_t>(queue.raw.used - start) - header.key_length - 2
            header.slot = <uint16_t>key_slot(arg, len(arg))
    header.length = <uint32_t>(queue.raw.used - start)
    buffer_append(&queue.headers, &header, sizeof(header))
    queue.count += 1
    return queue


@cython.final
cdef class CommandQueue:
    def __cinit__(self):
        self.clear()

    def __dealloc__(self):
        buffer_free(&self.headers)
        buffer_free(&self.raw)

    def __len__(self):
        return self.count

    def __getitem__(self, int at):
        """One command's arguments. O(bytes)"""
        return self.commands()[at][1]

    def __iter__(self):
        """Each command's arguments. O(bytes)"""
        return iter([arguments for _, arguments in self.commands()])

    @property
    def command_bytes(self):
        return self.raw.used

    def ids(self):
        """The distinct command IDs. O(commands)"""
        cdef uint32_t at
        return {self.header(at).id for at in range(self.count)}

    def count_of(self, ids):
        """The number of commands that have one of these IDs. O(commands)"""
        cdef uint32_t at
        return len([at for at in range(self.count) if self.header(at).id in ids])

    def update_slots(self):
        """Compute the commands' slots again, after the key groups have changed. O(commands)"""
        cdef const char *raw = self.raw.data
        cdef CommandHeader *header
        cdef uint32_t at
        for at in range(self.count):
            header = <CommandHeader *>self.header(at)
            if header.key_offset:
                header.slot = <uint16_t>key_slot(raw + header.key_offset, header.key_length)
            raw += header.length

    cdef void clear(self) noexcept:
        if self.raw.size > KEEP_BYTES or self.headers.size > KEEP_BYTES:
            buffer_free(&self.headers)
            buffer_free(&self.raw)
        self.headers.used = 0
        self.raw.used = 0
        self.count = 0
        self.flags = 0
        self.shard = NO_SHARD
        self.mixed = False
        self.failed = False
        self.asks_router = False
        self.rechecks = False
        self.slot = -1
        self.crosses_slots = False
        self.argument_bytes = 0

    cdef void truncate(self, uint32_t count) noexcept:
        """Remove the commands after the first `count`. O(these)"""
        while self.count > count:
            self.count -= 1
            self.raw.used -= self.header(self.count).length
            self.headers.used -= sizeof(CommandHeader)

    cdef void add(self, const CommandHeader *header, const char *raw, uint32_t flags,
                  size_t argument_bytes) noexcept:
        if self.failed:
            return              # EXEC will do nothing: no sense in keeping more
        buffer_append(&self.headers, header, sizeof(CommandHeader))
        if unlikely(self.raw.used + header.length > HEAP_BYTES_MAX) and (
                self.raw.size < MAPPED_BYTES):
            buffer_reserve(&self.raw, <size_t>MAPPED_BYTES - self.raw.used)
        buffer_append(&self.raw, raw, header.length)
        self.count += 1
        self.flags |= flags
        self.argument_bytes += argument_bytes

    cdef void note_shard(self, int32_t shard) noexcept:
        if self.shard == NO_SHARD:
            self.shard = shard
        elif self.shard != shard:
            self.shard = MANY_SHARDS

    cdef void note_slot(self, uint16_t slot) noexcept:
        if self.slot < 0:
            self.slot = slot
        elif self.slot != slot:
            self.crosses_slots = True

    cdef const CommandHeader *header(self, uint32_t i) noexcept:
        return <const CommandHeader *>self.headers.data + i

    cdef list commands(self):
        """Each command's id and arguments. O(bytes)"""
        cdef const char *raw = self.raw.data
        cdef const CommandHeader *header
        cdef list found = []
        cdef uint32_t i
        for i in range(self.count):
            header = self.header(i)
            found.append((header.id, split_command(raw)))
            raw += header.length
        return found

    def take_commands(self):
        """Like `commands`, but it frees their pages as it goes. Clear the queue next. O(bytes)"""
        cdef const char *raw = self.raw.data
        cdef const char *kept = raw
        cdef list found = []
        cdef uint32_t i
        for i in range(self.count):
            found.append((self.header(i).id, split_command(raw)))
            raw += self.header(i).length
            if unlikely(raw - kept > TAKEN_BYTES_MAX):
                release_pages(kept, raw)
                kept = raw
        return found

    def check(self):
        """Raise AssertionError if an invariant is broken. O(commands)"""
        cdef const CommandHeader *header
        cdef size_t length = 0
        cdef uint32_t i
        assert self.headers.used == self.count * sizeof(CommandHeader)
        for i in range(self.count):
            header = self.header(i)
            assert header.key_offset + <size_t>header.key_length <= header.length
            length += header.length
        assert self.raw.used == length
