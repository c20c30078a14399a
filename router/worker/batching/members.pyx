"""See members.pxd."""

from protocol.commands import F, Place
from protocol.probes import ENDS_EXEC, IN_EXEC, STANDALONE

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memcpy, memmove, memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.envelope cimport CommandHeader
from protocol.native cimport unlikely
from protocol.replies cimport skip
from protocol.reply cimport reply_bulk, reply_header
from protocol.resp cimport SCAN_COMMAND, Progress, scan
from protocol.slots cimport key_slot
from protocol.table cimport CommandSpec
from router.worker.dispatch.batches cimport Batches
from sessions.buffers.input cimport input_skip
from sessions.buffers.queue cimport CommandQueue, split_command

cdef enum:
    KEYS_MAX = 4096                 # of one command
    REQUEST_BYTES_MAX = 4 << 20     # of a command or EXEC, which then fills a batch by itself

cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS
cdef uint32_t FLAGS_KEYLESS = F.NO_MANDATORY_KEYS | F.PUBSUB
cdef int PLACE_SHARD = Place.SHARD.value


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
        return self._scan(self.raw.data, size) and self._add(self.id, self.raw.data)

    cdef int take_scripts(self, uint32_t count_max, skips) except -1:
        cdef Batches dispatcher = self.dispatcher
        cdef const char *raw
        cdef int32_t id = -1
        while (self.count < count_max and self.raw.used < BYTES_MAX
               and self.key_bytes < KEY_BYTES_MAX):
            raw = self.session.next_script(BYTES_MAX - self.raw.used, &id)
            if raw == NULL or (skips is not None and skips(self._argument(raw, 1))):
                break
            if not self._add(id, raw):
                break
            input_skip(&self.session.input, dispatcher.scan.length)
        return 0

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
                self.name = self.name if self.has_scripts else key
        if dispatcher.table.specs[id].flags & FLAG_SCRIPT:
            self.has_scripts = True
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
            self.session.discard()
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
