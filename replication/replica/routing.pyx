"""Routes replicated commands to shards; see routing.pxd."""

from persistence.aof.unsupported import command_refusal
from protocol.commands import F, Place
from replication.replica.errors import BadData, printable

cimport cython
from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t
from libc.string cimport strlen

from protocol.buffer cimport buffer_append, buffer_free, buffer_reserve
from protocol.native cimport likely, unlikely
from protocol.numbers cimport parse_int64
from protocol.reply cimport reply_bulk, reply_header
from protocol.resp cimport Scan, Span
from protocol.slots cimport SLOTS, key_slot
from protocol.table cimport (
    ACCESS_READ, ACCESS_WRITE, KEYS_RANGE, UNKNOWN_SUBCOMMAND, CommandSpec, NativeTable, takes,
)
from replication.replica.round cimport Part, Round, wave_of

cdef enum Kind:
    UNSUPPORTED
    IGNORED
    SELECT
    REPLCONF
    GLOBAL                      # runs in every shard
    PUBLISH
    KEYED                       # this and all that follow have keys
    EACH_KEY
    EACH_PAIR
    MSETEX
    SMOVE
    LMOVE
    RENAME
    SORT
    GEORADIUS

cdef dict KINDS = {
    "PING": IGNORED, "MULTI": IGNORED, "EXEC": IGNORED, "SELECT": SELECT, "REPLCONF": REPLCONF,
    "SCRIPT|LOAD": GLOBAL, "SCRIPT|FLUSH": GLOBAL, "PUBLISH": PUBLISH, "SPUBLISH": PUBLISH,
    "DEL": EACH_KEY, "UNLINK": EACH_KEY, "MSET": EACH_PAIR, "MSETNX": EACH_PAIR, "MSETEX": MSETEX,
    "SMOVE": SMOVE, "LMOVE": LMOVE, "RPOPLPUSH": LMOVE, "RENAME": RENAME, "RENAMENX": RENAME,
    "SORT": SORT, "GEORADIUS": GEORADIUS, "GEORADIUSBYMEMBER": GEORADIUS, "MIGRATE": UNSUPPORTED,
    "CLUSTER|SETSLOT": IGNORED,     # Valkey sends it; it changes no data
}


cdef int kind_of(command) except -1:
    if command.name in KINDS:
        return KINDS[command.name]
    if command.flags & (F.INTERNAL | F.NO_MANDATORY_KEYS):
        return UNSUPPORTED
    if command.place is Place.FANOUT and F.WRITE in command.flags:
        return GLOBAL
    if command.place is Place.SHARD and command.flags & (F.WRITE | F.READONLY):
        return KEYED
    return UNSUPPORTED


@cython.final
cdef class Routing:
    def __cinit__(self, NativeTable table not None, uint32_t databases):
        self.table = table
        self.databases = databases
        self.shard_count = 1
        self.kinds = bytes([kind_of(table.table.by_id[id]) for id in range(table.count)])

    def __dealloc__(self):
        buffer_free(&self.scratch)

    def set_slots(self, ranges, uint32_t shard_count):
        """Route by these (first, last, shard) from now on."""
        cdef uint32_t first, last, shard, slot
        self.shard_count = shard_count
        for first, last, shard in ranges:
            assert last < SLOTS and shard < shard_count
            for slot in range(first, last + 1):
                self.owners[slot] = <uint16_t>shard

    cdef int add(self, Round round, int32_t id, const char *raw, const Scan *scanned) except -1:
        cdef const CommandSpec *spec
        cdef uint32_t slot
        cdef uint16_t short_id = <uint16_t>id
        cdef uint8_t kind
        self.round, self.raw, self.scanned = round, raw, scanned
        if unlikely(id < 0):
            name = b" ".join(words(self)[:2 if id == UNKNOWN_SUBCOMMAND else 1])
            reason = command_refusal(words(self))
            raise BadData(f"unknown command '{printable(name)}'" + (
                f": {printable(reason.encode())}" if reason else ""))
        spec = &self.table.specs[id]
        if unlikely(not takes(spec, scanned.argc)):
            raise refusal(self, "wrong number of arguments for")
        kind = (<const uint8_t *>self.kinds)[id]
        if likely(kind == KEYED and spec.key_mode == KEYS_RANGE and spec.key_first == spec.key_last
                  and <uint32_t>spec.key_first < scanned.argc):
            slot = slot_at(self, spec.key_first)
            return copy(self, round.part(wave_of(round, slot), self.owners[slot]))
        if kind == PUBLISH:
            return copy(self, round.part(round.waves - 1, 0))
        if kind == GLOBAL:
            return add_everywhere(self)
        if kind >= KEYED:
            find_keys(self, spec, kind)
            if kind == SORT and self.shard_count > 1 and has_patterns(self):
                add_sort(self)
            elif add_unsplit(self):
                return 0
            else:
                add_split(self, kind)
        elif kind == SELECT:
            select(self)
        elif kind == REPLCONF:
            round.wants_ack |= scanned.argc > 1 and word(self, 1).upper() == b"GETACK"
        elif kind != IGNORED:
            raise refusal(self, "unsupported command")
        buffer_append(&round.uncounted, &short_id, sizeof(short_id))
        return 0


# Reading the command

cdef bytes word(Routing self, uint32_t index):
    cdef const Span *span = &self.scanned.spans[index]
    return self.raw[span.offset:span.offset + span.length]


cdef list words(Routing self):
    return [word(self, index) for index in range(self.scanned.argc)]


cdef object refusal(Routing self, str reason):
    return BadData(f"{reason} '{printable(word(self, 0))}'")


cdef inline uint32_t slot_at(Routing self, uint32_t index) noexcept:
    cdef const Span *span = &self.scanned.spans[index]
    return key_slot(self.raw + span.offset, span.length)


cdef int find_keys(Routing self, const CommandSpec *spec, uint8_t kind) except -1:
    cdef size_t size = <size_t>self.scanned.argc * (spec.key_spec_count + 1)    # specs may overlap
    cdef const Span *spans = self.scanned.spans
    cdef uint32_t i, argc = self.scanned.argc
    self.indexes = <uint32_t *>buffer_reserve(&self.scratch, size * (2 * sizeof(uint32_t) + 1))
    self.slots = self.indexes + size
    self.accesses = <uint8_t *>(self.slots + size)
    self.key_count = self.table.key_accesses(
        spec.id, self.raw, spans, argc, self.indexes, self.accesses, <uint32_t>size)
    if kind == GEORADIUS:
        find_store_option(self, -spec.arity)
    elif self.key_count == 0:   # the ACL rules see no key in a PFMERGE without sources
        if self.table.key_indexes(spec.id, self.raw, spans, argc, self.indexes, 1) != 1:
            raise refusal(self, "no valid keys in")
        self.key_count = 1
    for i in range(self.key_count):
        self.slots[i] = slot_at(self, self.indexes[i])
    return 0


cdef int find_store_option(Routing self, uint32_t at) except -1:
    """The last STORE or STOREDIST wins, whereas the key specs name the first of each."""
    self.key_count, self.indexes[0], self.accesses[0] = 1, 1, ACCESS_READ
    while at + 1 < self.scanned.argc:
        if word(self, at).upper() in (b"STORE", b"STOREDIST"):
            at += 1
            self.accesses[self.key_count - 1] = ACCESS_READ
            self.indexes[self.key_count], self.accesses[self.key_count] = at, ACCESS_WRITE
            self.key_count += 1
        at += 1
    return 0


cdef bint has_patterns(Routing self) except -1:
    return b"*" in b"".join(words(self)[2:])


cdef bint is_left(Routing self, uint32_t index) except -1:
    side = word(self, index).upper()
    if side != b"LEFT" and side != b"RIGHT":
        raise refusal(self, "syntax error in")
    return side == b"LEFT"


cdef int select(Routing self) except -1:
    cdef bytes text = word(self, 1)
    cdef int64_t number = -1
    if not parse_int64(text, len(text), &number) or not 0 <= number < self.databases:
        raise BadData(f"SELECT {printable(text)}, but 'databases' is {self.databases}")
    self.round.database = <int32_t>number
    return 0


# Writing commands

cdef inline int copy(Routing self, Part part) noexcept:
    buffer_append(&part.text, self.raw, self.scanned.length)
    return 0


cdef inline void put(Routing self, Part part, uint32_t index) noexcept:
    cdef const Span *span = &self.scanned.spans[index]
    reply_bulk(&part.text, self.raw + span.offset, span.length)


cdef inline void put_text(Part part, const char *text) noexcept:
    reply_bulk(&part.text, text, strlen(text))


cdef inline size_t begin(Part part, uint32_t argc) noexcept:
    """Start a command that stays out of the stats; returns its offset in the part."""
    cdef size_t start = part.text.used
    buffer_append(&part.text, b"#-\n", 3)
    reply_header(&part.text, c"*", argc)
    return start


cdef inline Part part_of(Routing self, uint32_t key):
    return self.round.part(wave_of(self.round, self.slots[key]), self.owners[self.slots[key]])


cdef size_t begin_on(Routing self, Part part, uint32_t argc, const char *name,
                     uint32_t key) noexcept:
    cdef size_t start = begin(part, argc)
    put_text(part, name)
    put(self, part, self.indexes[key])
    return start


cdef int add_everywhere(Routing self) except -1:
    cdef uint32_t shard, wave = self.round.fence()
    cdef Part part
    for shard in range(self.shard_count):
        part = self.round.part(wave, shard)
        if shard:
            buffer_append(&part.text, b"#-\n", 3)
        copy(self, part)
    return 0


cdef int add_sort(Routing self) except -1:
    """BY and GET may read any key, so the command runs between two waves."""
    cdef Round round = self.round
    cdef uint32_t wave = round.fence()
    round.sorts[wave] = home_of(self), round.database, words(self)
    round.shards.update(range(self.shard_count))
    round.part(wave, 0)         # the wave must exist, even if it is empty
    round.floor = wave + 1
    return 0


cdef uint32_t join(Routing self, uint32_t home) except? 0:
    """The first wave in which a shard has its own keys ready, and the exports of the others."""
    cdef uint32_t i, wave = 0
    for i in range(self.key_count):
        wave = max(wave, wave_of(self.round, self.slots[i]) + (self.owners[self.slots[i]] != home))
    for i in range(self.key_count):
        if self.owners[self.slots[i]] == home:
            self.round.delay(self.slots[i], wave)
    return wave


cdef bint add_unsplit(Routing self) except -1:
    cdef uint32_t i, home = self.owners[self.slots[0]]
    for i in range(1, self.key_count):
        if self.owners[self.slots[i]] != home:
            return False
    copy(self, self.round.part(join(self, home), home))
    return True


cdef int add_split(Routing self, uint8_t kind) except -1:
    cdef uint32_t i
    cdef Part part
    cdef bint plain
    if kind == EACH_KEY:
        for i in range(self.key_count):
            part = part_of(self, i)
            begin(part, 2)
            put(self, part, 0)
            put(self, part, self.indexes[i])
    elif kind == EACH_PAIR or kind == MSETEX:
        add_sets(self)
    elif kind == SMOVE:
        for i in range(2):
            part = part_of(self, i)
            begin_on(self, part, 3, b"SADD" if i else b"SREM", i)
            put(self, part, 3)
    elif kind == LMOVE:
        plain = self.scanned.argc == 3
        add_move(self, b"LPOP" if not plain and is_left(self, 3) else b"RPOP",
                 b"LPUSH" if plain or is_left(self, 4) else b"RPUSH")
    elif kind == RENAME:
        add_move(self, b"SHARDIS.RENAMEFROM", b"SHARDIS.RENAMETO")
    else:
        add_with_copies(self, home_of(self))
    return 0


cdef int add_sets(Routing self) except -1:
    """One SET per pair, each with the expiry options that follow the pairs."""
    cdef uint32_t i, at, end = self.indexes[self.key_count - 1] + 2
    cdef Part part
    if end > self.scanned.argc:
        raise refusal(self, "wrong number of arguments for")
    cdef list options = [
        at for at in range(end, self.scanned.argc) if word(self, at).upper() not in (b"NX", b"XX")
    ]
    for i in range(self.key_count):
        part = part_of(self, i)
        begin_on(self, part, 3 + len(options), b"SET", i)
        put(self, part, self.indexes[i] + 1)
        for at in options:
            put(self, part, at)
    return 0


cdef int add_move(Routing self, const char *take, const char *give) except -1:
    """Take something out of the first key, and add it to the second."""
    cdef uint32_t home = self.owners[self.slots[1]]
    cdef Part part = part_of(self, 0)
    value = self.round.export(part)
    begin_on(self, part, 2, take, 0)
    part = self.round.part(join(self, home), home)
    start = begin_on(self, part, 3, give, 1)
    part.imports.append((start, part.text.used, value, 1))
    return 0


cdef int32_t home_of(Routing self) except -1:
    """The shard of the one key that the command writes."""
    cdef uint32_t i, written = 0, slot = 0
    for i in range(self.key_count):
        if self.accesses[i] & ACCESS_WRITE:
            slot = self.slots[i]
            written += 1
    if written != 1:
        raise refusal(self, "unsupported cross-shard command")
    return self.owners[slot]


cdef int add_with_copies(Routing self, uint32_t home) except -1:
    """Run the command where it writes, with copies of the keys that it reads elsewhere."""
    cdef uint32_t i
    cdef Part part
    cdef list foreign = [i for i in range(self.key_count) if self.owners[self.slots[i]] != home]
    first = len(self.round.values)
    for i in foreign:
        part = part_of(self, i)
        self.round.export(part)
        begin_on(self, part, 2, b"SHARDIS.PACK", i)
    part = self.round.part(join(self, home), home)
    start = begin(part, 2 + self.scanned.argc + 2 * len(foreign))
    count = b"%d" % self.scanned.argc
    put_text(part, b"SHARDIS.USING")
    put_text(part, count)
    for i in range(self.scanned.argc):
        put(self, part, i)
    for i in foreign:
        put(self, part, self.indexes[i])
    part.imports.append((start, part.text.used, first, len(foreign)))
    return 0
