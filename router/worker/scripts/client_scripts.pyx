"""The scripts that one client has sent one after another, to run together with those of others."""

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport CommandHeader
from protocol.native cimport unlikely
from protocol.replies cimport skip
from protocol.resp cimport SCAN_COMMAND, Progress, scan
from protocol.slots cimport key_slot
from router.worker.dispatch.batches cimport Batches
from sessions.buffers.input cimport input_skip
from sessions.buffers.queue cimport CommandQueue, split_command
from sessions.core.session cimport Session
from shards.execution.scripts.rehearsals cimport REHEARSED_KEYS_MAX


@cython.final
cdef class ClientScripts:
    """The first script, which its session waits for, and those that were next in the input."""

    cdef readonly Session session
    cdef readonly object command            # of the first one,
    cdef readonly list args                 # and its arguments
    cdef readonly bint has_shard            # that could run it alone
    cdef readonly dict keys                 # of all: key -> its shard
    cdef readonly size_t key_bytes
    cdef Batches dispatcher
    cdef Buffer headers                     # CommandHeader of each,
    cdef Buffer raw                         # and its bytes
    cdef readonly uint32_t count

    def __cinit__(self, Batches dispatcher not None, Session session not None, command,
                  list args not None, bint has_shard):
        self.dispatcher = dispatcher
        self.has_shard = has_shard
        self.session = session
        self.command = command
        self.args = args
        self.keys = {}

    def __dealloc__(self):
        buffer_free(&self.headers)
        buffer_free(&self.raw)

    def __len__(self):
        return self.count

    @property
    def size(self):
        """The bytes of all scripts."""
        return self.raw.used

    def gather(self, bytes first not None, uint32_t count_max, size_t bytes_max,
               size_t key_bytes_max, unfit):
        """Take the first one, given in RESP, and what follows it; False: it can't be rehearsed.

        unfit: says of a script's text, digest or name whether it is known that it can't; or None.
        """
        cdef Batches dispatcher = self.dispatcher
        cdef Progress progress
        cdef const char *raw = PyBytes_AS_STRING(first)
        cdef size_t n = PyBytes_GET_SIZE(first)
        cdef int32_t id = -1
        memset(&progress, 0, sizeof(progress))
        if (
            n > bytes_max
            or scan(&dispatcher.scan, &progress, &dispatcher.no_limits, raw, n) != SCAN_COMMAND
            or not self._add(self.command.id, raw, key_bytes_max, unfit)
        ):
            return False
        while self.count < count_max:
            raw = self.session.next_script(bytes_max - self.raw.used, &id)
            if raw == NULL or not self._add(id, raw, key_bytes_max, unfit):
                break
            input_skip(&self.session.input, dispatcher.scan.length)
        return True

    cdef bint _add(self, int32_t id, const char *raw, size_t key_bytes_max, unfit) except -1:
        """Take the script that was scanned, if it has not too many keys. O(its bytes)"""
        cdef Batches dispatcher = self.dispatcher
        cdef uint32_t indexes[REHEARSED_KEYS_MAX]
        cdef CommandHeader header
        cdef const char *data
        cdef size_t n, key_bytes = self.key_bytes
        cdef int32_t i, shard
        cdef int32_t count = dispatcher.table.key_indexes(
            id, raw, dispatcher.scan.spans, dispatcher.scan.argc, indexes, REHEARSED_KEYS_MAX)
        if count < 0 or count > <int32_t>REHEARSED_KEYS_MAX:
            return False
        for i in range(count):
            key_bytes += dispatcher.scan.spans[indexes[i]].length
        if key_bytes > key_bytes_max:
            return False
        if unlikely(unfit is not None):
            data = raw + dispatcher.scan.spans[1].offset
            if unfit(PyBytes_FromStringAndSize(data, dispatcher.scan.spans[1].length)):
                return False
        for i in range(count):
            data = raw + dispatcher.scan.spans[indexes[i]].offset
            n = dispatcher.scan.spans[indexes[i]].length
            shard = dispatcher.owner[key_slot(data, n)]
            if unlikely(not dispatcher.shards[shard].up):
                return False
            self.keys[PyBytes_FromStringAndSize(data, n)] = shard
        self.key_bytes = key_bytes
        memset(&header, 0, sizeof(header))
        header.id = <uint16_t>id
        header.length = <uint32_t>dispatcher.scan.length
        buffer_append(&self.headers, &header, sizeof(header))
        buffer_append(&self.raw, raw, header.length)
        self.count += 1
        return True

    def calls(self):
        """The words of each script's call. O(bytes)"""
        cdef const CommandHeader *header = <const CommandHeader *>self.headers.data
        cdef list calls = []
        cdef size_t at = 0
        cdef uint32_t i
        for i in range(self.count):
            calls.append(split_command(self.raw.data + at))
            at += header[i].length
        return calls

    def put_back(self, uint32_t done):
        """Have the session parse those anew that come after the first `done` ones."""
        cdef const CommandHeader *header = <const CommandHeader *>self.headers.data
        cdef size_t at = 0
        cdef uint32_t i
        done = min(done, self.count)
        for i in range(done):
            at += header[i].length
        if at < self.raw.used:
            self.session.put_back(PyBytes_FromStringAndSize(self.raw.data + at, self.raw.used - at))
        self.raw.used = at
        self.headers.used = done * sizeof(CommandHeader)
        self.count = done

    cdef size_t _answer(self, const char *replies, size_t n, size_t at,
                        uint64_t nanoseconds) except? 0:
        """Give the client its replies, which begin at `at`, if there are any; where they end."""
        cdef Batches dispatcher = self.dispatcher
        cdef const CommandHeader *header = <const CommandHeader *>self.headers.data
        cdef const char *raw = self.raw.data
        cdef size_t first = at
        cdef Py_ssize_t end
        cdef uint32_t done = 0
        while done < self.count and at < n:
            end = skip(replies, n, at)
            if end < 0:
                raise ValueError("a shard sent a broken reply")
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
        if done < self.count:
            self.put_back(done)
        if done:
            self.session.complete_barrier(PyBytes_FromStringAndSize(replies + first, at - first))
        return at


def give_replies(list scripts not None, bytes replies not None, uint64_t nanoseconds):
    """Give clients the replies of their scripts, one after another; how many have got some.

    What is left of the last one's scripts is put back into its session's input. nanoseconds: what
    each script counts as.
    """
    cdef ClientScripts one
    cdef size_t at = 0, n = PyBytes_GET_SIZE(replies)
    cdef uint32_t answered = 0
    for one in scripts:
        if at == n:
            break
        at = one._answer(PyBytes_AS_STRING(replies), n, at, nanoseconds)
        answered += 1
    return answered


def joined(list scripts not None):
    """The headers, and the bytes, of all."""
    cdef ClientScripts one
    cdef list headers = [], raw = []
    for one in scripts:
        headers.append(PyBytes_FromStringAndSize(one.headers.data, one.headers.used))
        raw.append(PyBytes_FromStringAndSize(one.raw.data, one.raw.used))
    return b"".join(headers), b"".join(raw)


def keys_by_shard(list scripts not None):
    """All keys, each once, by shard."""
    cdef ClientScripts one
    cdef dict keys = {}, by_shard = {}
    cdef list some
    cdef bytes key
    for one in scripts:
        keys.update(one.keys)
    for key, shard in keys.items():
        some = by_shard.get(shard)
        if some is None:
            some = by_shard[shard] = []
        some.append(key)
    return by_shard


def with_keys(command, list keys not None):
    """An internal command whose arguments are keys, as the one of a run. O(bytes)"""
    cdef CommandQueue queue = CommandQueue.__new__(CommandQueue)
    cdef CommandHeader header
    cdef Buffer raw
    cdef bytes key = keys[0], name = command.name.encode(), head
    memset(&raw, 0, sizeof(raw))
    head = b"*%d\r\n$%d\r\n%b\r\n" % (len(keys) + 1, len(name), name)
    buffer_append(&raw, PyBytes_AS_STRING(head), PyBytes_GET_SIZE(head))
    memset(&header, 0, sizeof(header))
    header.id = command.id
    header.key_length = <uint32_t>PyBytes_GET_SIZE(key)
    header.key_offset = <uint32_t>(PyBytes_GET_SIZE(head) + len(b"$%d\r\n" % len(key)))
    header.slot = <uint16_t>key_slot(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
    for key in keys:
        head = b"$%d\r\n" % len(key)
        buffer_append(&raw, PyBytes_AS_STRING(head), PyBytes_GET_SIZE(head))
        buffer_append(&raw, PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))
        buffer_append(&raw, b"\r\n", 2)
    header.length = <uint32_t>raw.used
    queue.add(&header, raw.data, 0, 0)      # it changes nothing, whatever its flags say
    buffer_free(&raw)
    return queue
