"""What a script calls while it is rehearsed; see rehearsals.pxd."""

from protocol.commands import F

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport uint32_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport CommandHeader
from protocol.native cimport likely, unlikely
from protocol.reply cimport reply_bulk, reply_header
from protocol.slots cimport key_slot
from protocol.table cimport KEYS_RANGE, CommandSpec
from shards.execution.state.locks cimport Ticket
from shards.execution.call.runner cimport Call, Runner, owns_slot
from shards.keyspace.keyspace cimport store_hash
from shards.lane.handler cimport Arg

cdef enum:
    SLOW_NS = 5_000_000         # a script that runs for longer is not rehearsed: others wait for all of it

cdef uint32_t FLAG_WRITE = F.WRITE
cdef frozenset UNREPEATABLE = frozenset({
    "SPOP",                     # takes what chance says
    "MOVE", "COPY",             # may need another database, of which nothing is lent
})
# Those that may write in several shards: each is told its own part.
cdef frozenset DIVISIBLE = frozenset({
    "DEL", "UNLINK", "MSET", "SMOVE", "LMOVE", "BLMOVE", "RPOPLPUSH", "BRPOPLPUSH",
})


@cython.final
cdef class Rehearsal:
    """One of a transaction's scripts, which run one after another."""

    def __cinit__(self, Runner runner not None, Ticket ticket not None, uint32_t database):
        self.runner = runner
        self.ticket = ticket
        self.database = database
        if ticket.count:
            self.home_slot = ticket.wants[0].slot
        self._index()
        self.lacking = {}
        self.large = []

    def __dealloc__(self):
        free(self.places)
        buffer_free(&self.headers)
        buffer_free(&self.raw)

    cdef int _index(self) except -1:
        cdef uint32_t i, at, size = 4
        while size < 2 * self.ticket.count:
            size *= 2
        self.places = <uint32_t *>calloc(size, sizeof(uint32_t))
        if self.places == NULL:
            raise MemoryError
        self.mask = size - 1
        for i in range(self.ticket.count):
            at = <uint32_t>self.ticket.wants[i].hash & self.mask
            while self.places[at]:
                at = (at + 1) & self.mask
            self.places[at] = i + 1
        return 0

    cdef bint admits(self, const CommandSpec *spec, const Call *call, bint logged) except -1:
        cdef bint writes = spec.flags & FLAG_WRITE != 0
        self.hits = self.runner.shard.store.hits
        self.misses = self.runner.shard.store.misses
        if unlikely(call.database != self.database or not logged):
            return False
        if unlikely(not call.keyed):
            return self.runner.table.table.by_id[call.id].name == "PUBLISH"
        if unlikely(spec.incomplete and call.argv.argc > 2):
            return False                # it may need keys that it does not name
        if unlikely(writes and self.runner.table.table.by_id[call.id].name in UNREPEATABLE):
            return False
        if likely(spec.key_mode == KEYS_RANGE and spec.key_first == spec.key_last):
            if likely(self.holds(call.argv.key.data, call.argv.key.length)):
                return True
            self.note_lacking(call)
            return False
        names = [PyBytes_FromStringAndSize(call.argv.args[i].data, call.argv.args[i].length)
                 for i in range(call.argv.argc)]
        for at in self.runner.table.keys(call.id, names):
            if not self.holds(PyBytes_AS_STRING(names[at]), PyBytes_GET_SIZE(names[at])):
                self.note_lacking(call)
                return False
        return (
            not writes or self.in_one_shard(spec, call)
            or self.runner.table.table.by_id[call.id].name in DIVISIBLE
        )

    cdef int note_lacking(self, const Call *call) except -1:
        cdef const Arg *arg
        cdef list lacking = []
        names = [PyBytes_FromStringAndSize(call.argv.args[i].data, call.argv.args[i].length)
                 for i in range(call.argv.argc)]
        for at in self.runner.table.keys(call.id, names) or ():
            arg = &call.argv.args[<uint32_t>at]
            if self.runner.is_foreign(arg.data, arg.length, key_slot(arg.data, arg.length)) \
                    or not self.holds(arg.data, arg.length):
                if names[at] in self.large:
                    self.needs_large = True
                    return 0
                lacking.append(names[at])
        self.lacking.update(dict.fromkeys(lacking))
        return 0

    cdef bint holds(self, const char *key, size_t n) noexcept:
        """Whether a key is locked for the transaction. What is not ours has been found to be lent."""
        cdef uint64_t hash
        cdef uint32_t at
        if not owns_slot(self.runner, key_slot(key, n)):
            return True
        hash = store_hash(self.runner.shard.store, key, n)
        at = <uint32_t>hash & self.mask
        while self.places[at]:
            if self.ticket.wants[self.places[at] - 1].hash == hash:
                return True
            at = (at + 1) & self.mask
        return False

    cdef bint in_one_shard(self, const CommandSpec *spec, const Call *call) except -1:
        """Whether all keys of a command are ours, or have one slot."""
        cdef uint32_t slot
        cdef bint ours = True, alike = True
        if spec.key_mode == KEYS_RANGE and spec.key_first == spec.key_last:
            return True
        names = [PyBytes_FromStringAndSize(call.argv.args[i].data, call.argv.args[i].length)
                 for i in range(call.argv.argc)]
        for at in self.runner.table.keys(call.id, names):
            slot = key_slot(PyBytes_AS_STRING(names[at]), PyBytes_GET_SIZE(names[at]))
            ours = ours and owns_slot(self.runner, slot)
            alike = alike and slot == call.argv.key.slot
        return ours or alike

    cdef int note(self, const CommandSpec *spec, const Call *call, const Buffer *reply) except -1:
        cdef CommandHeader header
        if call.keyed and not spec.flags & FLAG_WRITE:
            if likely(self.runner.shard.store.misses == self.misses) or not self.in_one_shard(spec, call):
                return 0
        # Its lookups count where it is repeated.
        self.runner.shard.store.hits = self.hits
        self.runner.shard.store.misses = self.misses
        if reply.data[0] == c"-":
            return 0
        if unlikely(call.keyed and not self.in_one_shard(spec, call)):
            return self.note_parts(call, reply)
        memset(&header, 0, sizeof(header))
        header.length = <uint32_t>call.argv.raw_length
        header.id = call.id
        header.slot = self.home_slot
        if call.keyed:
            header.key_offset = <uint32_t>(call.argv.key.data - call.argv.raw)
            header.key_length = <uint32_t>call.argv.key.length
            header.slot = <uint16_t>call.argv.key.slot
        buffer_append(&self.headers, &header, sizeof(header))
        buffer_append(&self.raw, call.argv.raw, call.argv.raw_length)
        return 0

    cdef int note_parts(self, const Call *call, const Buffer *reply) except -1:
        """What each shard is to do of a command that writes in several: as in router/worker/commands/multi_shard."""
        cdef str name = self.runner.table.table.by_id[call.id].name
        cdef list words = [PyBytes_FromStringAndSize(call.argv.args[i].data, call.argv.args[i].length)
                           for i in range(call.argv.argc)]
        cdef bytes answer
        if name in ("DEL", "UNLINK"):
            for key in words[1:]:
                self.add([words[0], key])
        elif name == "MSET":
            for at in range(1, len(words), 2):
                self.add([words[0], words[at], words[at + 1]])
        elif name == "SMOVE":
            if reply.data[1] == c"1":
                self.add([b"SADD", words[2], words[3]])
                self.add([b"SREM", words[1], words[3]])
        elif reply.data[0] == c"$" and reply.data[1] != c"-":
            answer = PyBytes_FromStringAndSize(reply.data, reply.used)
            taken_from, put_at = (
                (b"RIGHT", b"LEFT") if name.endswith("RPOPLPUSH") else (words[3].upper(), words[4].upper()))
            self.add([b"LPUSH" if put_at == b"LEFT" else b"RPUSH", words[2],
                      answer[answer.index(b"\n") + 1:len(answer) - 2]])
            self.add([b"SHARDIS.POP", words[1], taken_from])
        return 0

    cdef int add(self, list words, Py_ssize_t key_at=1) except -1:
        """Have a command repeated whose only key is the argument `key_at`."""
        cdef CommandHeader header
        cdef size_t start = self.raw.used
        cdef Py_ssize_t i
        cdef bytes word
        memset(&header, 0, sizeof(header))
        reply_header(&self.raw, c"*", len(words))
        for i, word in enumerate(words):
            reply_bulk(&self.raw, word, len(word))
            if i == key_at:
                header.key_length = <uint32_t>len(word)
                header.key_offset = <uint32_t>(self.raw.used - start) - header.key_length - 2
                header.slot = <uint16_t>key_slot(word, len(word))
        header.id = <uint16_t>self.runner.table.lookup_list(words)
        header.length = <uint32_t>(self.raw.used - start)
        buffer_append(&self.headers, &header, sizeof(header))
        return 0

    cdef bint is_slow(self) noexcept:
        return spent_ns() - self.began_ns > SLOW_NS
