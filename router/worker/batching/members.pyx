"""One client's share of a batch: a command, an EXEC, or consecutive scripts of a pipeline."""

from protocol.commands import F, Place
from protocol.probes import ENDS_EXEC, IN_EXEC, STANDALONE

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport CommandHeader
from protocol.native cimport unlikely
from protocol.replies cimport skip
from protocol.reply cimport reply_bulk, reply_header
from protocol.resp cimport SCAN_COMMAND, Progress, scan
from protocol.slots cimport key_slot
from protocol.table cimport CommandSpec
from router.worker.dispatch.batches cimport Batches
from sessions.buffers.input cimport input_skip
from sessions.buffers.queue cimport MANY_SHARDS, CommandQueue, split_command
from sessions.core.session cimport Session

cdef enum:
    KEYS_MAX = 4096                 # of one command
    REQUEST_BYTES_MAX = 4 << 20     # of a command or EXEC, which then fills a batch by itself

cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS
cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAGS_KEYLESS = F.NO_MANDATORY_KEYS | F.PUBSUB
cdef int PLACE_SHARD = Place.SHARD.value


cdef int append_bulks(Buffer *out, list args) except -1:
    cdef bytes arg
    for arg in args:
        reply_bulk(out, PyBytes_AS_STRING(arg), PyBytes_GET_SIZE(arg))
    return 0


@cython.final
cdef class Member:
    """The command that a session waits for, and the commands that run with it."""

    cdef readonly Session session
    cdef readonly object command
    cdef readonly list args
    cdef readonly bint has_shard            # a script that one shard could run
    cdef readonly dict keys                 # key -> shard
    cdef readonly list scripts              # the text, digest or name of each
    cdef readonly size_t key_bytes
    cdef readonly uint32_t count            # of commands
    cdef Batches dispatcher
    cdef Buffer headers                     # a CommandHeader per command
    cdef Buffer raw                         # the commands in RESP
    cdef readonly bint is_exec              # the commands are the session's MULTI queue
    cdef size_t bytes_max
    cdef size_t key_bytes_max

    def __cinit__(self, Batches dispatcher not None, Session session not None, command,
                  list args not None, bint has_shard, size_t bytes_max, size_t key_bytes_max):
        self.dispatcher = dispatcher
        self.has_shard = has_shard
        self.session = session
        self.command = command
        self.args = args
        self.keys = {}
        self.scripts = []
        self.is_exec = command.id == dispatcher.exec_id
        self.bytes_max = bytes_max
        self.key_bytes_max = key_bytes_max

    def __dealloc__(self):
        buffer_free(&self.headers)
        buffer_free(&self.raw)

    def __len__(self):
        return self.count

    @property
    def was_returned(self):
        """Whether a shard gave the command back, rather than the session having just parsed it."""
        return self.session.running_bytes == 0

    def take_command(self):
        """Take the session's command; False if it exceeds a limit or a shard is down. O(bytes)"""
        cdef Buffer raw
        cdef bytes arg
        cdef size_t size = 0
        for arg in self.args:
            size += PyBytes_GET_SIZE(arg)
        if size > (self.bytes_max if self.has_shard else <size_t>REQUEST_BYTES_MAX):
            return False
        memset(&raw, 0, sizeof(raw))
        try:
            reply_header(&raw, c"*", len(self.args))
            append_bulks(&raw, self.args)
            return self._scan(raw.data, raw.used) and self._add(self.command.id, raw.data)
        finally:
            buffer_free(&raw)

    def take_scripts(self, uint32_t count_max, unfit):
        """Also take the scripts that come next in the session's input.

        unfit: tells by a script's text, digest or name that it cannot be batched; or None.
        """
        cdef Batches dispatcher = self.dispatcher
        cdef const char *raw
        cdef int32_t id = -1
        while (self.count < count_max and self.raw.used < self.bytes_max
               and self.key_bytes < self.key_bytes_max):
            raw = self.session.next_script(self.bytes_max - self.raw.used, &id)
            if raw == NULL or (unfit is not None and unfit(self._argument(raw, 1))):
                break
            if not self._add(id, raw):
                break
            input_skip(&self.session.input, dispatcher.scan.length)

    @property
    def is_independent(self):
        """Whether it is an EXEC that can be split by shard, as no command spans several."""
        cdef CommandQueue queue = self.session.waiting
        return self.is_exec and not queue.mixed

    @property
    def is_small_write(self):
        """Whether it is an EXEC that writes, and fits into a lock request with others."""
        cdef CommandQueue queue = self.session.waiting
        return (queue.shard == MANY_SHARDS and queue.raw.used <= self.bytes_max
                and queue.flags & (FLAG_WRITE | FLAGS_KEYLESS) == FLAG_WRITE)

    def take_exec(self):
        """Copy the MULTI queue; False if a command concerns more than its keys. O(bytes)"""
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
        if dispatcher.table.specs[id].flags & FLAG_SCRIPT:
            self.scripts.append(self._argument(raw, 1))
        header.id = <uint16_t>id
        header.length = <uint32_t>dispatcher.scan.length
        buffer_append(&self.headers, &header, sizeof(header))
        buffer_append(&self.raw, raw, header.length)
        self.count += 1
        return True

    def calls(self):
        """The arguments of each command. O(bytes)"""
        cdef const CommandHeader *header = <const CommandHeader *>self.headers.data
        cdef list calls = []
        cdef size_t at = 0
        cdef uint32_t i
        for i in range(self.count):
            calls.append(split_command(self.raw.data + at))
            at += header[i].length
        return calls

    def put_back(self, uint32_t done):
        """Return the scripts after the first `done` to the session's input."""
        cdef const CommandHeader *header = <const CommandHeader *>self.headers.data
        cdef size_t at = 0
        cdef uint32_t i
        if self.is_exec or done >= self.count:
            return
        for i in range(done):
            at += header[i].length
        self.session.put_back(PyBytes_FromStringAndSize(self.raw.data + at, self.raw.used - at))
        self.raw.used = at
        self.headers.used = done * sizeof(CommandHeader)
        self.count = done

    cdef size_t _answer(self, const char *replies, size_t n, size_t at,
                        uint64_t nanoseconds) except? 0:
        """Give the client its replies, which begin at `at`; return where they end."""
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


def give_replies(list members not None, bytes replies not None, uint64_t nanoseconds):
    """Deal consecutive replies out to the first members; return how many got any.

    The last one's unanswered scripts return to its input. nanoseconds: the time of each command.
    """
    cdef Member one
    cdef size_t at = 0, n = PyBytes_GET_SIZE(replies)
    cdef uint32_t answered = 0
    for one in members:
        if at == n:
            break
        at = one._answer(PyBytes_AS_STRING(replies), n, at, nanoseconds)
        answered += 1
    return answered


def in_command_order(list members not None, dict replies not None):
    """Join the replies that each shard gave to its share of the members' commands."""
    cdef dict cursors = {shard: iter(some) for shard, some in replies.items()}
    cdef list ordered = []
    cdef Member one
    cdef uint32_t i
    for one in members:
        for i in range(one.count):
            shard = one.dispatcher.owner[(<const CommandHeader *>one.headers.data)[i].slot]
            ordered.append(next(cursors[shard]))
    return b"".join(ordered)


def take_first(waiting, size_t count_max, size_t bytes_max, size_t key_bytes_max):
    """Remove from a deque as many members as fit into one batch, at least one."""
    cdef list members = []
    cdef size_t count = 0, size = 0, key_bytes = 0
    cdef Member one
    while waiting:
        one = waiting[0]
        count += one.count
        size += one.raw.used
        key_bytes += one.key_bytes
        if members and (count > count_max or size > bytes_max or key_bytes > key_bytes_max):
            break
        members.append(waiting.popleft())
    return members


def joined(list members not None):
    """The headers and the RESP of all their commands."""
    cdef Member one
    cdef list headers = [], raw = []
    for one in members:
        headers.append(PyBytes_FromStringAndSize(one.headers.data, one.headers.used))
        raw.append(PyBytes_FromStringAndSize(one.raw.data, one.raw.used))
    return b"".join(headers), b"".join(raw)


def roles_of(list members not None):
    """A byte for each of their commands that tells where EXECs end; see protocol/probes."""
    cdef bytearray roles = bytearray()
    cdef Member one
    cdef uint32_t i
    for one in members:
        for i in range(one.count):
            roles.append(
                STANDALONE if not one.is_exec else IN_EXEC if i + 1 < one.count else ENDS_EXEC)
    return bytes(roles)


def keys_by_shard(list members not None):
    """All their keys, each once, by shard."""
    cdef Member one
    cdef dict keys = {}, by_shard = {}
    cdef list some
    cdef bytes key
    for one in members:
        keys.update(one.keys)
    for key, shard in keys.items():
        some = by_shard.get(shard)
        if some is None:
            some = by_shard[shard] = []
        some.append(key)
    return by_shard


def with_keys(list keys not None, command):
    """A run of one internal command that takes these keys as its arguments. O(bytes)"""
    cdef CommandQueue queue = CommandQueue.__new__(CommandQueue)
    cdef CommandHeader header
    cdef Buffer raw
    cdef bytes key = keys[0]
    memset(&raw, 0, sizeof(raw))
    header.key_length = <uint32_t>len(key)
    header.slot = <uint16_t>key_slot(key, len(key))
    reply_header(&raw, c"*", len(keys) + 1)
    append_bulks(&raw, [command.name.encode(), key])
    header.key_offset = <uint32_t>raw.used - header.key_length - 2
    append_bulks(&raw, keys[1:])
    header.id = command.id
    header.length = <uint32_t>raw.used
    queue.add(&header, raw.data, 0, 0)      # it changes nothing, whatever its flags say
    buffer_free(&raw)
    return queue
