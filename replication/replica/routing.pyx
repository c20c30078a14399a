"""Routes replicated commands to shards; see routing.pxd."""

import contextlib

from persistence.aof import search_commands
from persistence.aof.unsupported import command_refusal
from protocol.commands import F, Place
from protocol.errors import CommandError
from protocol.client.requests import encode
from protocol.strategies import Selection
from protocol.settings.timeseries import COMPACTION, default_rules, stated_compaction
from replication.replica.cluster_commands import NAMES, translate
from replication.replica.errors import BadData, printable
from replication.replica.framing import FRAMING
from replication.replica.parts import APPENDS

cimport cython
from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t
from libc.string cimport strlen, strncasecmp

from protocol.buffer cimport buffer_append, buffer_free, buffer_reserve
from protocol.cross cimport (
    CROSS_ALL_OR_NONE, CROSS_COMPUTE, CROSS_MOVE, CROSS_PER_KEY, CROSS_RENAME,
    TRAIT_MAY_LEAVE_DATABASE,
)
from shards.series_tables.links cimport is_append, mark_linked, needs_links
from protocol.native cimport likely, unlikely
from protocol.numbers cimport format_int64, parse_int64
from protocol.reply cimport reply_bulk, reply_header
from protocol.resp cimport Scan, Span
from protocol.slots cimport SLOTS, key_slot
from protocol.table cimport (
    ACCESS_READ, ACCESS_WRITE, EXTRACT_MIGRATE, KEYS_RANGE, UNKNOWN_SUBCOMMAND, CommandSpec,
    KeySpec, NativeTable, takes,
)
from replication.replica.round cimport Part, Round, wave_of

cdef enum Kind:
    UNSUPPORTED
    IGNORED
    DATABASE                    # selects one
    OPTIONS                     # of the link
    GLOBAL                      # runs in every shard
    MESSAGE
    KEYED

cdef enum:
    NONE = 0xFFFFFFFF           # key or shard

cdef uint32_t FLAG_LINKED = F.LINKED
cdef uint32_t SHARED_KEYS_MAX = 32  # so many consecutive keys are searched for those of one part

cdef dict FRAMING_KINDS = {"ignored": IGNORED, "database": DATABASE, "options": OPTIONS}


cdef int kind_of(command, const CommandSpec *spec) except -1:
    if command.name in FRAMING:
        return FRAMING_KINDS[FRAMING[command.name]]
    if command.flags & (F.INTERNAL | F.NO_MANDATORY_KEYS) or spec.extractor == EXTRACT_MIGRATE:
        return UNSUPPORTED
    if command.place is Place.FANOUT:
        return GLOBAL if command.is_broadcast or command.group == "scripting" else UNSUPPORTED
    if command.place is not Place.SHARD:
        return UNSUPPORTED
    if F.PUBSUB in command.flags:
        return MESSAGE if command.publishes else UNSUPPORTED
    return KEYED if command.flags & (F.WRITE | F.READONLY) else UNSUPPORTED


@cython.final
cdef class Routing:
    def __cinit__(self, NativeTable table not None, uint32_t databases):
        self.table = table
        self.databases = databases
        self.shard_count = 1
        self.large = set()
        self.kinds = bytes([
            kind_of(table.table.by_id[id], &table.specs[id]) for id in range(table.count)])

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
            if word(self, 0).upper() in NAMES:
                return add_cluster_command(self)
            if word(self, 0).upper() in search_commands.NAMES:
                return add_translated(self, search_commands.translate(words(self)))
            name = b" ".join(words(self)[:2 if id == UNKNOWN_SUBCOMMAND else 1])
            reason = command_refusal(words(self))
            raise BadData(f"unknown command '{printable(name)}'" + (
                f": {printable(reason.encode())}" if reason else ""))
        spec = &self.table.specs[id]
        if unlikely(not takes(spec, scanned.argc)):
            raise refusal(self, "wrong number of arguments for")
        kind = (<const uint8_t *>self.kinds)[id]
        if (unlikely(spec.flags & FLAG_LINKED) and kind == KEYED and self.shard_count > 1
                and add_linked(self, spec)):
            buffer_append(&round.uncounted, &short_id, sizeof(short_id))
            return 0
        if likely(kind == KEYED and spec.key_mode == KEYS_RANGE and spec.key_first == spec.key_last
                  and <uint32_t>spec.key_first < scanned.argc):
            slot = slot_at(self, spec.key_first)
            return copy(self, round.part(wave_of(round, slot), self.owners[slot]))
        if kind == MESSAGE:
            return copy(self, round.part(round.waves - 1, 0))
        if kind == GLOBAL:
            return add_everywhere(self)
        if kind == KEYED:
            find_keys(self, spec)
            if spec.incomplete and self.shard_count > 1 and may_find_keys(self, spec):
                add_step(self, spec)
            elif add_unsplit(self):
                return 0
            else:
                add_split(self, spec)
        elif kind == DATABASE:
            select(self)
        elif kind == OPTIONS:
            round.wants_ack |= scanned.argc > 1 and word(self, 1).upper() == b"GETACK"
        elif kind == UNSUPPORTED and word(self, 0).upper() in NAMES:
            add_cluster_command(self)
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


cdef int find_keys(Routing self, const CommandSpec *spec) except -1:
    cdef size_t size = <size_t>self.scanned.argc * (spec.key_spec_count + 1)    # specs may overlap
    cdef const Span *spans = self.scanned.spans
    cdef uint32_t i, argc = self.scanned.argc
    self.indexes = <uint32_t *>buffer_reserve(&self.scratch, size * (2 * sizeof(uint32_t) + 1))
    self.slots = self.indexes + size
    self.accesses = <uint8_t *>(self.slots + size)
    self.key_count = self.table.key_accesses(
        spec.id, self.raw, spans, argc, self.indexes, self.accesses, <uint32_t>size)
    if self.key_count > 1 and spec.strategy == CROSS_COMPUTE:
        find_destination_option(self, spec)
    elif self.key_count == 0:   # the ACL rules see no key if an optional range of keys is empty
        if self.table.key_indexes(spec.id, self.raw, spans, argc, self.indexes, 1) != 1:
            raise refusal(self, "no valid keys in")
        self.key_count = 1
    for i in range(self.key_count):
        self.slots[i] = slot_at(self, self.indexes[i])
    return 0


cdef void find_destination_option(Routing self, const CommandSpec *spec) noexcept:
    """Of options that name a destination the last wins, but key specs find the first of each."""
    cdef const KeySpec *keys = &self.table.key_specs[spec.key_spec_first]
    cdef const Span *span
    cdef uint32_t i, at = <uint32_t>-spec.arity
    if spec.key_spec_count < 2 or not keys[1].keyword_length:
        return
    self.key_count = 1
    while at + 1 < self.scanned.argc:
        span = &self.scanned.spans[at]
        at += 1
        for i in range(1, spec.key_spec_count):
            if span.length == keys[i].keyword_length and not strncasecmp(
                    self.raw + span.offset, keys[i].keyword, span.length):
                self.accesses[self.key_count - 1] = ACCESS_READ
                self.indexes[self.key_count], self.accesses[self.key_count] = at, ACCESS_WRITE
                self.key_count += 1
                at += 1
                break


cdef inline object strategy_of(Routing self, const CommandSpec *spec):
    return self.table.table.by_id[spec.id].cross


cdef bint may_find_keys(Routing self, const CommandSpec *spec) except -1:
    """Whether a command with incomplete key specs may use keys that it does not name."""
    only_if = strategy_of(self, spec).only_if
    return only_if is None or not only_if(words(self))


cdef inline uint32_t owner_of(Routing self, uint32_t key) noexcept:
    return self.owners[self.slots[key]]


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


cdef inline void put_number(Part part, int64_t number) noexcept:
    cdef char digits[24]
    reply_bulk(&part.text, digits, <size_t>format_int64(digits, number))


cdef inline size_t begin(Part part, uint32_t argc) noexcept:
    """Start a command that stays out of the stats; returns its offset in the part."""
    cdef size_t start = part.text.used
    buffer_append(&part.text, b"#-\n", 3)
    reply_header(&part.text, c"*", argc)
    return start


cdef inline Part part_of(Routing self, uint32_t key):
    return self.round.part(wave_of(self.round, self.slots[key]), owner_of(self, key))


cdef size_t begin_on(Routing self, Part part, uint32_t argc, const char *name,
                     uint32_t key) noexcept:
    cdef size_t start = begin(part, argc)
    put_text(part, name)
    put(self, part, self.indexes[key])
    return start


cdef size_t put_command(Part part, list args, uint32_t imported=0) except? 0:
    """Write a strategy's command, without the arguments that are to be imported."""
    cdef size_t start = begin(part, <uint32_t>len(args) + imported)
    cdef bytes arg
    for arg in args:
        reply_bulk(&part.text, arg, len(arg))
    return start


cdef Part importing_part(Routing self, uint32_t key, uint32_t wave):
    """The part in which a key can import what was exported in a wave."""
    self.round.delay(self.slots[key], max(wave_of(self.round, self.slots[key]), wave + 1))
    return part_of(self, key)


# Strategies

cdef int add_cluster_command(Routing self) except -1:
    command, notice = translate(words(self))
    if notice is not None:
        self.round.notices = self.round.notices or []
        self.round.notices.append(notice)
    return add_translated(self, command)


cdef int add_translated(Routing self, list command) except -1:
    """Run this in every shard, in place of the primary's command."""
    cdef uint32_t shard, wave
    cdef bytes text
    if command is not None:
        text, wave = b"#-\n" + encode(command), self.round.fence()
        for shard in range(self.shard_count):
            buffer_append(&self.round.part(wave, shard).text, <const char *>text, len(text))
    return 0


cdef int add_everywhere(Routing self) except -1:
    cdef uint32_t shard, wave = self.round.fence()
    cdef Part part
    for shard in range(self.shard_count):
        part = self.round.part(wave, shard)
        if shard:
            buffer_append(&part.text, b"#-\n", 3)
        copy(self, part)
    return 0


cdef int add_step(Routing self, const CommandSpec *spec) except -1:
    cdef Round round = self.round
    cdef uint32_t wave = round.fence()
    round.steps[wave] = round.database, spec.id, words(self)
    round.shards.update(range(self.shard_count))
    round.part(wave, 0)         # the wave must exist, even if it is empty
    round.floor = wave + 1
    return 0


cdef int mark_new_links(list args) except -1:
    """Mark the keys that the primary's ts-compaction-policy links, as ours may differ."""
    cdef bytes key
    with contextlib.suppress(ValueError):   # a client's own words, which the shard ignores
        for rule in default_rules(stated_compaction(args)[0]):
            for key in args[1], rule.destination(args[1]):
                mark_linked(key, len(key))
    return 0


cdef bint add_linked(Routing self, const CommandSpec *spec) except -1:
    """Add a step if the command needs one. Consecutive appends share theirs."""
    cdef Round round = self.round
    if unlikely(self.scanned.argc > 6) and COMPACTION in (word(self, 4), word(self, 5)):
        mark_new_links(words(self))
    step = round.steps.get(round.floor - 1) if round.waves == round.floor else None
    if is_append(spec) and step is not None and step[:2] == (round.database, APPENDS):
        step[2].append((spec.id, words(self)))
        return True
    if not needs_links(spec, self.raw):
        return False
    add_step(self, spec)
    if is_append(spec):
        round.steps[round.floor - 1] = round.database, APPENDS, [(spec.id, words(self))]
    return True


cdef uint32_t wave_at(Routing self, uint32_t home, uint32_t but) noexcept:
    """The first wave in which a shard has its own keys ready, and the exports of the others."""
    cdef uint32_t i, wave = 0
    for i in range(self.key_count):
        if i != but:
            wave = max(wave, wave_of(self.round, self.slots[i]) + (owner_of(self, i) != home))
    return wave


cdef uint32_t join(Routing self, uint32_t home, uint32_t but=NONE) except? 0:
    """Make home's keys wait for `wave_at`, and return it."""
    cdef uint32_t i, wave = wave_at(self, home, but)
    for i in range(self.key_count):
        if owner_of(self, i) == home:
            self.round.delay(self.slots[i], wave)
    return wave


cdef bint add_unsplit(Routing self) except -1:
    cdef uint32_t i, home = owner_of(self, 0)
    for i in range(1, self.key_count):
        if owner_of(self, i) != home:
            return False
    copy(self, self.round.part(join(self, home), home))
    return True


cdef int add_split(Routing self, const CommandSpec *spec) except -1:
    try:
        if spec.strategy == CROSS_PER_KEY:
            add_per_key(self, spec.key_step)
        elif spec.strategy == CROSS_ALL_OR_NONE:
            add_all(self, self.table.table.by_id[spec.id])
        elif spec.strategy == CROSS_MOVE:
            add_move(self, strategy_of(self, spec))
        elif spec.strategy == CROSS_RENAME:
            add_rename(self)
        elif spec.strategy == CROSS_COMPUTE:
            add_compute(self, spec)
        else:
            add_step(self, spec)
    except CommandError:
        raise refusal(self, "invalid arguments for") from None
    return 0


cdef int add_per_key(Routing self, uint32_t step) except -1:
    """Keys that go to the same part share a command, unless their events have to be ordered."""
    cdef uint32_t i, at, count, first, end
    cdef Part part
    if self.indexes[self.key_count - 1] + step > self.scanned.argc:
        raise refusal(self, "wrong number of arguments for")
    for first in range(self.key_count):
        if self.indexes[first] == NONE:
            continue
        end = first + 1 if self.round.is_ordered else min(first + SHARED_KEYS_MAX, self.key_count)
        count = 0
        for i in range(first, end):
            count += shares_part(self, i, first)
        part = part_of(self, first)
        begin(part, 1 + count * step)
        put(self, part, 0)
        for i in range(first, end):
            if shares_part(self, i, first):
                for at in range(self.indexes[i], self.indexes[i] + step):
                    put(self, part, at)
                self.indexes[i] = NONE
    return 0


cdef inline bint shares_part(Routing self, uint32_t key, uint32_t other) noexcept:
    """Whether a key has yet to be added, and belongs into the same part as another."""
    return (self.indexes[key] != NONE and owner_of(self, key) == owner_of(self, other)
            and wave_of(self.round, self.slots[key]) == wave_of(self.round, self.slots[other]))


cdef int add_all(Routing self, command) except -1:
    cdef list args = words(self)
    cdef uint32_t i, at, step = command.keys[0].step
    command.cross.must_exist(args, 0)
    for i in range(self.key_count):
        at = self.indexes[i]
        put_command(part_of(self, i), command.cross.write(args, args[at:at + step]))
    return 0


cdef int add_move(Routing self, move) except -1:
    cdef Round round = self.round
    cdef list args = words(self), take = move.take(args), give = move.give(args)
    cdef Part part
    if move.element_at:
        put_command(part_of(self, 0), take)
        put_command(part_of(self, 1), [*give, args[move.element_at]])
        return 0
    round.sequence += 1         # the target's events come first
    part = part_of(self, 0)
    value = round.export(part)
    put_command(part, move.peek(args))
    put_command(part, take)
    round.sequence -= 2
    part = importing_part(self, 1, wave_of(round, self.slots[0]))
    round.sequence += 1
    start = put_command(part, give, 1)
    part.imports.append((start, part.text.used, value, 1))
    return 0


cdef int add_rename(Routing self) except -1:
    """The source's event falls between the target's, so in an ordered round it is raised there."""
    cdef bint is_ordered = self.round.is_ordered
    cdef Part part = part_of(self, 0)
    value = self.round.export(part)
    begin_on(self, part, 3, b"SHARDIS.RENAMEFROM", 0)
    put_number(part, not is_ordered)
    part = importing_part(self, 1, wave_of(self.round, self.slots[0]))
    start = begin_on(self, part, 3 + is_ordered, b"SHARDIS.RENAMETO", 1)
    if is_ordered:
        put(self, part, self.indexes[0])
    part.imports.append((start, part.text.used, value, 1))
    return 0


cdef int add_compute(Routing self, const CommandSpec *spec) except -1:
    cdef uint32_t i, home, target = NONE
    for i in range(self.key_count):
        if self.accesses[i] & ACCESS_WRITE:
            target = i
    if target == NONE:
        return add_step(self, spec)
    selection = strategy_of(self, spec).selective
    if self.accesses[target] & ACCESS_READ or spec.traits & TRAIT_MAY_LEAVE_DATABASE:
        return add_using(self, owner_of(self, target), target, False)
    if selection is Selection.RANGE:
        return add_using(self, owner_of(self, target == 0), target, False)
    home = NONE
    if selection is not None and self.large:
        for i in range(self.key_count):
            if i != target and word(self, self.indexes[i]) in self.large:
                if home != NONE and home != owner_of(self, i):
                    return add_step(self, spec)
                home = owner_of(self, i)
    if home == NONE:
        home = best_home(self, target)
    return add_using(self, home, target, selection is not None)


cdef uint32_t best_home(Routing self, uint32_t target) noexcept:
    """The shard of the source that is ready last, or the destination's if that is no slower.

    Home's sources wait for the others. Were the destination always home, commands with the same
    sources would make these wait for each other in turn, and take one wave each.
    """
    cdef uint32_t i, wave, latest = 0, home = NONE, destination = owner_of(self, target)
    cdef bint is_shared = False, has_source = False
    for i in range(self.key_count):
        if i != target:
            is_shared |= home != NONE and home != owner_of(self, i)
            has_source |= owner_of(self, i) == destination
            wave = wave_of(self.round, self.slots[i])
            if home == NONE or wave > latest:
                home, latest = owner_of(self, i), wave
    if is_shared and (
            not has_source or wave_at(self, destination, target) <= wave_at(self, home, target)):
        return destination
    return home


cdef int add_using(Routing self, uint32_t home, uint32_t target, bint only_small) except -1:
    """Run the command at home, with copies of the sources elsewhere."""
    cdef Round round = self.round
    cdef bint is_away = owner_of(self, target) != home
    cdef uint32_t i, wave, copies = 0
    cdef Part part
    first = len(round.values)
    for i in range(self.key_count):
        if i != target and owner_of(self, i) != home:
            part = part_of(self, i)
            value = round.export(part)
            begin_on(self, part, 2, b"SHARDIS.PACKSMALL" if only_small else b"SHARDIS.PACK", i)
            if only_small:
                round.assumed_small[value] = word(self, self.indexes[i])
            copies += 1
    wave = join(self, home, target if is_away else NONE)
    part = round.part(wave, home)
    value = round.export(part) if is_away else None
    start = begin(part, 3 + self.scanned.argc + 2 * copies)
    put_text(part, b"SHARDIS.USING")
    put_number(part, self.indexes[target] if is_away else 0)
    put_number(part, self.scanned.argc)
    for i in range(self.scanned.argc):
        put(self, part, i)
    for i in range(self.key_count):
        if i != target and owner_of(self, i) != home:
            put(self, part, self.indexes[i])
    if copies:
        part.imports.append((start, part.text.used, first, copies))
    if is_away:
        part = importing_part(self, target, wave)
        start = begin_on(self, part, 3, b"SHARDIS.RESULT", target)
        part.imports.append((start, part.text.used, value, 1))
    return 0
