"""Rounds and their parts; see round.pxd."""

from protocol.client.requests import encode

cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport uint32_t
from libc.stdlib cimport calloc, free

from protocol.buffer cimport buffer_append, buffer_free, buffer_reserve
from protocol.native cimport unlikely
from protocol.native_knobs cimport Knob, exceeds, knob
from protocol.numbers cimport format_int64
from protocol.slots cimport SLOTS
from shards.memory.moves cimport take_piece

cdef Knob PIECE_BYTES = knob("replica-piece-bytes", 1 << 20, lowest=256)


@cython.final
cdef class Part:
    """What one shard runs in one wave, in the format of SHARDIS.APPLY."""

    def __cinit__(self):
        self.exports = []
        self.imports = []

    def __dealloc__(self):
        buffer_free(&self.text)


cdef bytes complete(Part part, list values):
    """A part with its imports filled in. An import is dropped if its export found nothing."""
    cdef size_t at = 0, start, end
    cdef Py_ssize_t first, count
    cdef list pieces = []
    cdef bytes value
    for start, end, first, count in part.imports:
        for value in values[first:first + count]:
            if value[0] != c"$" or value[1] == c"-":
                pieces.append(part.text.data[at:start])
                break
        else:
            pieces.append(part.text.data[at:end])
            pieces += values[first:first + count]
        at = end
    pieces.append(PyBytes_FromStringAndSize(part.text.data + at, part.text.used - at))
    return b"".join(pieces)


@cython.final
cdef class Round:
    def __cinit__(self, uint32_t shard_count, int database, bint is_ordered):
        self.is_ordered = is_ordered
        self.shard_count = shard_count
        self.database = database
        self.waves = 1
        self.shards = set()
        self.steps = {}
        self.assumed_small = {}
        self.table = [None] * shard_count
        self.values = []

    def __dealloc__(self):
        free(self.slot_waves)
        buffer_free(&self.uncounted)

    def parts(self, uint32_t wave):
        """The commands of a wave by shard. All earlier waves must have been `answered`."""
        row = self.table[wave * self.shard_count:(wave + 1) * self.shard_count]
        return {
            shard: complete(part, self.values) for shard, part in enumerate(row) if part is not None
        }

    def take_pieces(self, uint32_t wave):
        """Yield (shard, piece) for a wave's large parts without imports, which end up empty."""
        cdef Part part
        cdef size_t taken = 0
        for shard in range(self.shard_count):
            part = self.table[wave * self.shard_count + shard]
            if part is not None and not part.imports and exceeds(part.text.used, PIECE_BYTES):
                while part.text.used:
                    yield shard, take_piece(&part.text, &taken, PIECE_BYTES.value)

    def answered(self, uint32_t wave, uint32_t shard, list replies not None):
        """Record the raw replies of a part's exports. Returns the keys that were too large."""
        cdef Part part = self.table[wave * self.shard_count + shard]
        cdef list large = []
        cdef bytes reply
        for index, reply in zip(part.exports, replies, strict=True):
            self.values[index] = reply
            if unlikely(reply[0] == c":"):
                large.append(self.assumed_small[index])
        return large

    def check(self):
        """Raise AssertionError unless every value is exported before it is imported."""
        cdef Part part
        exported = {}
        for at, part in enumerate(self.table):
            if part is None:
                continue
            wave, shard = divmod(at, self.shard_count)
            assert shard in self.shards
            exported.update(dict.fromkeys(part.exports, wave))
            for start, end, first, count in part.imports:
                assert start < end <= part.text.used
                for index in range(first, first + count):
                    assert exported.pop(index, wave) < wave
        assert not exported and len(self.table) == self.waves * self.shard_count

    cdef Part part(self, uint32_t wave, uint32_t shard):
        cdef Part part
        cdef bytes rules, select
        while unlikely(wave >= self.waves):
            self.table += [None] * self.shard_count
            self.waves += 1
        part = <Part>self.table[wave * self.shard_count + shard]
        if unlikely(part is None):
            part = self.table[wave * self.shard_count + shard] = Part()
            self.shards.add(shard)
            if self.old_json_rules:
                rules = b"#J%c\n" % (c"@" + self.old_json_rules)
                buffer_append(&part.text, <const char *>rules, len(rules))
        if unlikely(part.database != self.database):
            part.database = self.database
            select = encode([b"SELECT", b"%d" % self.database])
            buffer_append(&part.text, <const char *>select, len(select))
        if unlikely(self.is_ordered):
            buffer_append(&part.text, b"#=", 2)
            part.text.used += format_int64(buffer_reserve(&part.text, 24), self.sequence)
            buffer_append(&part.text, b"\n", 1)
            self.sequence += 1
        return part

    cdef int delay(self, uint32_t slot, uint32_t wave) except -1:
        if wave <= self.floor:
            return 0
        if self.slot_waves == NULL:
            self.slot_waves = <uint32_t *>calloc(SLOTS, sizeof(uint32_t))
            if self.slot_waves == NULL:
                raise MemoryError
        self.slot_waves[slot] = wave
        return 0

    cdef uint32_t fence(self) noexcept:
        self.floor = max(self.floor, self.waves - 1)
        return self.floor

    cdef Py_ssize_t export(self, Part part) except -1:
        buffer_append(&part.text, b"#>\n", 3)
        part.exports.append(len(self.values))
        self.values.append(None)
        return len(self.values) - 1
