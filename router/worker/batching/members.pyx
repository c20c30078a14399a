"""See members.pxd."""

from protocol.commands import F, Place
from protocol.probes import ENDS_EXEC, IN_EXEC, MAY_BLOCK, STANDALONE

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memchr, memcpy, memmove, memset

from protocol.buffer cimport buffer_append, buffer_free, buffer_reserve
from protocol.envelope cimport CommandHeader
from protocol.native cimport unlikely
from protocol.replies cimport skip
from protocol.reply cimport reply_bulk, reply_header
from protocol.resp cimport SCAN_COMMAND, Progress, Scan, Span, scan
from protocol.slots cimport key_slot
from protocol.table cimport KEYS_NONE, CommandSpec, takes
from router.worker.dispatch.batches cimport Batches
from sessions.buffers.input cimport input_data, input_size, input_skip
from sessions.buffers.queue cimport CommandQueue, split_command
from sessions.core.session cimport STATE_BARRIER, Session

cdef enum:
    KEYS_MAX = 4096                 # of one command
    PLAIN_COMMANDS_MAX = 8          # in a row, between two of a pipeline that need a batch
    REQUEST_BYTES_MAX = 4 << 20     # of a command or EXEC, which then fills a batch by itself

cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS
cdef uint32_t FLAGS_KEYLESS = F.NO_MANDATORY_KEYS | F.PUBSUB
cdef uint32_t FLAG_BLOCKING = F.BLOCKING
cdef uint32_t FLAG_DENYOOM = F.DENYOOM
cdef uint32_t FLAGS_NOT_PIPELINED = F.BLOCKING | F.PUBSUB | F.INTERNAL
cdef int PLACE_SHARD = Place.SHARD.value


cdef bint spans_shards(Batches dispatcher, int32_t id, const char *raw) noexcept:
    """Whether the scanned command has keys on several shards."""
    cdef uint32_t indexes[KEYS_MAX]
    cdef const Span *key
    cdef int32_t i, shard, first = 0
    cdef int32_t count = dispatcher.table.key_indexes(
        id, raw, dispatcher.scan.spans, dispatcher.scan.argc, indexes, KEYS_MAX)
    for i in range(count if 1 < count <= <int32_t>KEYS_MAX else 0):
        key = &dispatcher.scan.spans[indexes[i]]
        shard = dispatcher.owner[key_slot(raw + key.offset, key.length)]
        if i and shard != first:
            return True
        first = shard
    return False


@cython.final
@cython.freelist(64)
cdef class Member:
    def __cinit__(self):
        self.keys = {}

    def __dealloc__(self):
        buffer_free(&self.headers)
        buffer_free(&self.raw)

    cdef bint take_command(self) except -1:
        cdef bytes arg
        cdef size_t size = 0
        for arg in self.args:
            size += PyBytes_GET_SIZE(arg)
        if size > (<size_t>BYTES_MAX if self.has_shard else <size_t>REQUEST_BYTES_MAX):
            return False
        buffer_reserve(&self.raw, size + 16 * len(self.args))
        reply_header(&self.raw, c"*", len(self.args))
        for arg in self.args:
            reply_bulk(&self.raw, PyBytes_AS_STRING(arg), PyBytes_GET_SIZE(arg))
        size, self.raw.used = self.raw.used, 0      # `_add` takes it where it is
        if not self._scan(self.raw.data, size):
            return False
        cdef const CommandSpec *spec = &self.dispatcher.table.specs[self.id]
        if spec.incomplete and memchr(self.raw.data + 1, c"*", size - 1):
            return False                            # a SORT pattern
        if spec.flags & FLAG_BLOCKING:
            self.may_block = self.dispatcher.may_block(spec, self.raw.data)
        return self._add(self.id, self.raw.data)

    cdef int take_pipeline(self, uint32_t count_max, skips) except -1:
        cdef Batches dispatcher = self.dispatcher
        cdef Session session = self.session
        cdef const char *raw
        cdef size_t at = 0
        cdef uint32_t seen = 0, wanted = 0
        cdef int32_t id
        if (session.attention or session.state != STATE_BARRIER or dispatcher.renames is not None
                or self.raw.used >= BYTES_MAX):
            return 0
        while self.count + seen < count_max and seen - wanted <= PLAIN_COMMANDS_MAX:
            id = self._scan_input(at, BYTES_MAX - self.raw.used)
            if id < 0:
                break
            raw = input_data(&session.input) + at
            at += dispatcher.scan.length
            seen += 1
            if dispatcher.table.specs[id].flags & FLAG_SCRIPT:
                if skips is not None and skips(self._argument(raw, 1)):
                    break
                wanted = seen
            if spans_shards(dispatcher, id, raw):
                wanted = seen
                self.spanning = self.spanning or []
                self.spanning.append(seen)
        while wanted and self.key_bytes < KEY_BYTES_MAX:
            id = self._scan_input(0, at)
            if id < 0 or not self._add(id, input_data(&session.input)):
                break
            input_skip(&session.input, dispatcher.scan.length)
            wanted -= 1
        return 0

    cdef int32_t _scan_input(self, size_t at, size_t bytes_max) except -2:
        """The command at this offset of the input; -1 unless it is whole and may join a batch."""
        cdef Batches dispatcher = self.dispatcher
        cdef size_t size = min(input_size(&self.session.input), bytes_max)
        cdef Scan *found = &dispatcher.scan
        cdef Progress progress
        if at >= size:
            return -1
        cdef const char *raw = input_data(&self.session.input) + at
        memset(&progress, 0, sizeof(progress))
        if (raw[0] != c"*" or scan(found, &progress, &dispatcher.limits, raw, size - at)
                != SCAN_COMMAND or found.argc == 0):
            return -1
        cdef int32_t id = dispatcher.table.lookup(raw, found.spans, found.argc)
        if id < 0:
            return -1
        cdef const CommandSpec *spec = &dispatcher.table.specs[id]
        if (spec.place != PLACE_SHARD or spec.key_mode == KEYS_NONE or spec.incomplete
                or spec.flags & FLAGS_NOT_PIPELINED or not takes(spec, found.argc)
                or (spec.flags & FLAG_DENYOOM and dispatcher.memory_full())):
            return -1
        return id

    cdef bint watches_are_in_place(self) except -1:
        cdef bytes key
        for (_, key), shard in self.session.watched.items() if self.session.watched else ():
            if self.dispatcher.owner[key_slot(key, len(key))] != shard:
                return False
        return True

    cdef bint take_exec(self) except -1:
        cdef CommandQueue queue = self.session.waiting
        cdef const char *raw = queue.raw.data
        cdef const CommandHeader *header
        cdef const CommandSpec *spec
        cdef uint32_t i
        if queue.rechecks or queue.count == 0:
            return False
        for i in range(queue.count):
            header = queue.header(i)
            spec = &self.dispatcher.table.specs[header.id]
            if spec.place != PLACE_SHARD or not (header.key_offset or spec.flags & FLAGS_KEYLESS):
                return False
            if not (self._scan(raw, header.length) and self._add(header.id, raw)):
                return False
            raw += header.length
        for (_, key), shard in self.session.watched.items() if self.session.watched else ():
            self.keys[key] = shard
        return True

    cdef bint _scan(self, const char *raw, size_t n) noexcept:
        cdef Progress progress
        memset(&progress, 0, sizeof(progress))
        return self.raw.used + n <= REQUEST_BYTES_MAX and scan(
            &self.dispatcher.scan, &progress, &self.dispatcher.no_limits, raw, n) == SCAN_COMMAND

    cdef bytes _argument(self, const char *raw, uint32_t at):
        return PyBytes_FromStringAndSize(
            raw + self.dispatcher.scan.spans[at].offset, self.dispatcher.scan.spans[at].length)

    cdef bint _add(self, int32_t id, const char *raw) except -1:
        """Take the command that was just scanned, unless it has too many keys. O(its bytes)"""
        cdef Batches dispatcher = self.dispatcher
        cdef uint32_t indexes[KEYS_MAX]
        cdef CommandHeader header
        cdef bytes key
        cdef uint16_t slot
        cdef int32_t i
        cdef int32_t count = dispatcher.table.key_indexes(
            id, raw, dispatcher.scan.spans, dispatcher.scan.argc, indexes, KEYS_MAX)
        if count < 0 or count > <int32_t>KEYS_MAX:
            return False
        memset(&header, 0, sizeof(header))
        for i in range(count):
            key = self._argument(raw, indexes[i])
            slot = <uint16_t>key_slot(key, len(key))
            if unlikely(not dispatcher.shards[dispatcher.owner[slot]].up):
                return False
            self.keys[key] = dispatcher.owner[slot]
            self.key_bytes += len(key)
            if i == 0:
                header.slot = slot
                header.key_offset = <uint32_t>dispatcher.scan.spans[indexes[0]].offset
                header.key_length = <uint32_t>len(key)
                self.name = key if self.name is None else self.name
        if dispatcher.table.specs[id].flags & FLAG_SCRIPT:
            self.has_scripts = True
            if self.is_exec or self.count == 0:
                self.name = self._argument(raw, 1) if self.is_exec else self.args[1]
        header.id = <uint16_t>id
        header.length = <uint32_t>dispatcher.scan.length
        buffer_append(&self.headers, &header, sizeof(header))
        memmove(buffer_reserve(&self.raw, header.length), raw, header.length)
        self.raw.used += header.length
        self.count += 1
        return True

    cdef list calls(self):
        """The arguments of each command. O(bytes)"""
        cdef const CommandHeader *header = <const CommandHeader *>self.headers.data
        cdef list calls = []
        cdef size_t at = 0
        cdef uint32_t i
        if self.count == 1 and not self.is_exec:
            return [self.args]
        for i in range(self.count):
            calls.append(split_command(self.raw.data + at))
            at += header[i].length
        return calls

    cdef int put_back(self, uint32_t done) except -1:
        cdef const CommandHeader *header = <const CommandHeader *>self.headers.data
        cdef size_t at = 0
        cdef uint32_t i
        if self.is_exec or done >= self.count:
            return 0
        for i in range(done):
            at += header[i].length
        self.session.put_back(PyBytes_FromStringAndSize(self.raw.data + at, self.raw.used - at))
        self.raw.used = at
        self.headers.used = done * sizeof(CommandHeader)
        self.count = done
        return 0

    cdef size_t answer(self, const char *replies, size_t n, size_t at,
                       uint64_t nanoseconds) except? 0:
        cdef Batches dispatcher = self.dispatcher
        cdef const CommandHeader *header = <const CommandHeader *>self.headers.data
        cdef const char *raw = self.raw.data
        cdef size_t first = at
        cdef Py_ssize_t end
        cdef uint32_t done = 0
        cdef bytes reply
        while done < self.count and at < n:
            end = skip(replies, n, at)
            if end < 0:
                raise ValueError("malformed reply from a shard")
            dispatcher.counts.count_call(header[done].id, nanoseconds)
            if unlikely(replies[at] == c"-"):
                dispatcher.counts.count_failure(
                    header[done].id, PyBytes_FromStringAndSize(replies + at + 1, end - at - 3))
            if unlikely(<int64_t>(nanoseconds // 1000) >= dispatcher.slow_us):
                dispatcher.note_slow(
                    self.session, header[done].id, split_command(raw), nanoseconds // 1000)
            raw += header[done].length
            at = end
            done += 1
        reply = PyBytes_FromStringAndSize(replies + first, at - first)
        if self.is_exec:
            reply = b"*%d\r\n%b" % (done, reply)
            dispatcher.counts.count_call(dispatcher.exec_id, nanoseconds * done)
            self.session.end_multi()
            if self.watches:
                self.session.end_watches()      # the batch has told the shards
        elif done < self.count:
            self.put_back(done)
        self.session.complete_barrier(reply)
        return at


cdef list joined(list members):
    cdef Member one
    cdef size_t count = 0, size = 0
    cdef char standalone = STANDALONE, in_exec = IN_EXEC, ends_exec = ENDS_EXEC
    for one in members:
        count += one.count
        size += one.raw.used
    cdef bytes headers = PyBytes_FromStringAndSize(NULL, count * sizeof(CommandHeader))
    cdef bytes raw = PyBytes_FromStringAndSize(NULL, size)
    cdef bytes roles = PyBytes_FromStringAndSize(NULL, count)
    count = size = 0
    for one in members:
        memcpy(<CommandHeader *><char *>headers + count, one.headers.data, one.headers.used)
        memcpy(<char *>raw + size, one.raw.data, one.raw.used)
        memset(<char *>roles + count, in_exec if one.is_exec else standalone, one.count)
        count += one.count
        size += one.raw.used
        if one.is_exec:
            (<char *>roles)[count - 1] = ends_exec
        elif one.may_block:
            (<char *>roles)[count - 1] = MAY_BLOCK
    return [headers, raw, roles]


cdef object root_of(dict parents, member):
    while parents[member] is not member:
        member = parents[member]
    return member


cdef list independent_groups(list members):
    cdef dict parents = {}, first_users = {}, groups = {}
    cdef Member member
    for member in members:
        parents[member] = member
        shards = frozenset(member.keys.values())
        for key in member.keys:
            first = first_users.setdefault((shards, key), member)
            parents[root_of(parents, member)] = root_of(parents, first)
    for member in members:
        groups.setdefault(root_of(parents, member), []).append(member)
    return list(groups.values())
