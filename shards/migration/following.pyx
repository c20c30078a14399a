"""Large values on their way to another shard, which go on changing: `Following`.

    lent = following.begin(database, key)       the value is copied as it is now, piece by piece;
                                                what is logged of it from now on is kept apart
    following.copied()                          all pieces have been sent
    following.take()                            what was logged since, to be run there after them

A consumer of effects (shards/lane/effects), attached when the first large value is about to go. What
changes of a value while it is copied is told to persistence/snapshot/frozen before.

Contract
1. Nobody has locked the key when `begin` is called: what was changed under a lock may be logged later,
   though the copy has it already.
2. A followed key is in `changes.apart`. When it gets another value or none, when a command has changed it
   that needs other keys or is not logged, or when too much is logged, it is followed no longer, and is in
   `changes.keys`: it has to be sent anew.
3. Commands with the Move strategy are kept as what they do to the followed collection.
4. What Redis's log leaves out of a stream's groups is sent all the same: how many entries one has
   read, consumers that have got nothing yet, and how often and when a consumer has read its history.
"""

from collections import deque

from protocol.client.requests import encode

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize, PyBytes_GET_SIZE
from libc.stdint cimport INT64_MAX, int32_t, int64_t, uint8_t, uint32_t
from libc.string cimport memset

from persistence.snapshot.frozen cimport Frozen, frozen_leave, frozen_touch
from persistence.migration.parcel import lend
from persistence.migration.parcel cimport Lent
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.cross cimport CROSS_MOVE
from protocol.native_knobs cimport Knob, at_least, knob
from protocol.numbers cimport parse_int64
from protocol.resp cimport SCAN_COMMAND, Limits, Progress, Scan, Span, scan, scan_free, scan_init
from protocol.slots cimport key_slot
from protocol.table cimport ACCESS_READ, NativeTable
from shards.migration.leaving cimport Changes
from shards.keyspace.entry cimport (
    TYPE_LIST, TYPE_STREAM, Entry, entry_pointer, entry_type,
)
from shards.keyspace.keyspace cimport Key, Keyspace
from shards.keyspace.store cimport (
    LISTEN_BEFORE, LISTEN_CHANGED, LISTEN_COMMANDS, LISTEN_RECORDS, LISTEN_REMOVED, RemoveReason,
    Store, store_find,
)
from shards.lane.effects cimport (
    AUDIENCE_AOF, Consumer, EffectsState, Record, effects_attach, effects_detach, logical_database,
)
from shards.lane.events cimport EVENT_GROUP_STATE, EVENT_XGROUP_CREATECONSUMER, Event
from shards.lane.wall_clock cimport wall_ms
from shards.types.list cimport List, list_count, list_peek
from shards.types.listpack cimport Element, element_text
from shards.types.idtree cimport (
    Id, IdCursor, idcursor_entry, idcursor_next, idtree_seek_first,
)
from shards.types.stream cimport Consumer as Reader
from shards.types.stream cimport Group, Pending, Stream, group_consumer, stream_group, stream_has
from shards.views.list cimport list_of

cdef enum:
    KEYS_AT_ONCE = 64           # of one command that are looked at; one with more is not followed

# Of commands that are sent together.
cdef Knob CHUNK_BYTES = knob("move-catch-up-bytes", 64 << 10, lowest=64)

# A JSON document of this size is not followed: it could only be copied at once, which would stall.
cdef Knob STREAM_BYTES = knob("move-document-bytes", 1 << 20, lowest=0)

BYTES_MAX = 64 << 20
"""Of commands that wait to be sent: a value of which more is logged is sent anew."""


cdef struct Hook:
    void *following             # borrowed: the Following that it is part of
    Frozen *frozen              # what is being copied, or NULL
    uint8_t slots[16384]        # 1: a key that is followed may be there
    bint has_reads              # of groups, by the command that runs


cdef void on_before_node(void *owner, const void *structure, const void *node) noexcept nogil:
    cdef Frozen *frozen = (<Hook *>owner).frozen
    if frozen == NULL:
        return
    if frozen.structure != structure:
        return
    if node == structure:
        frozen_leave(frozen)    # the key has another structure from now on
    else:
        frozen_touch(frozen, node)


cdef void on_removed(void *owner, Store *store, const Key *key, Entry *entry,
                     RemoveReason reason) noexcept nogil:
    if (<Hook *>owner).slots[key.slot]:
        lose((<Hook *>owner).following, store, key)


cdef void lose(void *following, Store *store, const Key *key) noexcept with gil:
    (<Following>following).lose(
        logical_database(store, key.database), PyBytes_FromStringAndSize(key.data, key.length))


cdef void on_emptied(void *owner, Store *store, uint32_t database) noexcept with gil:
    (<Following>(<Hook *>owner).following).end()


cdef void on_swapped(void *owner, Store *store, uint32_t first, uint32_t second) noexcept with gil:
    (<Following>(<Hook *>owner).following).end()


cdef void on_changed(void *owner, Store *store, const Key *key, Event event,
                     int64_t count) noexcept nogil:
    if (<const EffectsState *>store.hooks.effects).excluded & AUDIENCE_AOF and (
            (<Hook *>owner).slots[key.slot]):
        lose((<Hook *>owner).following, store, key)     # redis.set_repl: there may be no record
    elif (event == EVENT_GROUP_STATE or event == EVENT_XGROUP_CREATECONSUMER) and (
            (<Hook *>owner).slots[key.slot]):
        note_read((<Hook *>owner).following, store, key, event == EVENT_XGROUP_CREATECONSUMER)


cdef void note_read(void *following, Store *store, const Key *key, bint is_new) noexcept with gil:
    (<Following>following).note_read(
        <const EffectsState *>store.hooks.effects, logical_database(store, key.database),
        PyBytes_FromStringAndSize(key.data, key.length), is_new)


cdef void on_end(void *owner, Store *store) noexcept nogil:
    if (<Hook *>owner).has_reads:
        tell_reads((<Hook *>owner).following)


cdef void tell_reads(void *following) noexcept with gil:
    (<Following>following).tell_reads()


cdef void on_record(void *owner, const Record *record) noexcept nogil:
    if record.length:
        follow((<Hook *>owner).following, record)


cdef void follow(void *following, const Record *record) noexcept with gil:
    (<Following>following).follow(record.data, record.length, record.database)


@cython.final
cdef class Followed:
    """What is logged of one key, and not sent."""

    cdef Buffer text
    cdef object chunks          # of what is before that
    cdef bint peeked            # the record under way has a command that says what is there by now

    def __cinit__(self):
        self.chunks = deque()

    def __dealloc__(self):
        buffer_free(&self.text)

    cdef bytes cut(self):
        text = PyBytes_FromStringAndSize(self.text.data, self.text.used)
        self.text.used = 0
        return text

    cdef size_t size(self):
        return self.text.used + sum([len(chunk) for chunk in self.chunks])


@cython.final
@cython.no_gc_clear
cdef class Following:
    """The large values among the keys of `changes`; see the module."""

    cdef Changes changes
    cdef Keyspace keyspace
    cdef object context
    cdef NativeTable table
    cdef Consumer consumer
    cdef Hook hook
    cdef bint attached
    cdef Scan scanned
    cdef Limits limits
    cdef int32_t select_id, xclaim_id, xgroup_id, xreadgroup_id
    cdef dict reads             # (database, key, group, consumer) -> whether of its history
    cdef dict followed          # (database, key) -> Followed
    cdef object waiting         # those of which something was logged: an ordered set
    cdef Lent lent              # the copy under way, or None
    cdef tuple copying          # whose that is
    cdef size_t bytes_max
    cdef readonly size_t waiting_bytes  # of commands that are to be sent

    def __cinit__(self, Changes changes not None, runner, size_t bytes_max=BYTES_MAX):
        self.changes = changes
        self.context = runner.context
        self.keyspace = runner.keyspace
        self.table = runner.table
        self.bytes_max = bytes_max
        self.followed = {}
        self.waiting = {}
        self.reads = {}
        scan_init(&self.scanned)
        self.limits.bulk_bytes_max = self.limits.inline_bytes_max = INT64_MAX // 2
        commands = self.table.table
        self.select_id = commands["SELECT"].id
        self.xclaim_id = commands["XCLAIM"].id
        self.xgroup_id = commands["XGROUP"].id
        self.xreadgroup_id = commands["XREADGROUP"].id
        memset(&self.hook, 0, sizeof(Hook))
        self.hook.following = <void *>self
        memset(&self.consumer, 0, sizeof(Consumer))
        self.consumer.owner = &self.hook
        self.consumer.wants = (
            LISTEN_BEFORE | LISTEN_CHANGED | LISTEN_REMOVED | LISTEN_RECORDS | LISTEN_COMMANDS)
        self.consumer.before_node = on_before_node
        self.consumer.removed = on_removed
        self.consumer.emptied = on_emptied
        self.consumer.swapped = on_swapped
        self.consumer.record = on_record
        self.consumer.changed = on_changed
        self.consumer.end = on_end

    def __dealloc__(self):
        self.close()
        scan_free(&self.scanned)

    def close(self):
        """Follow nothing any more. More than once does no harm."""
        self.end()
        if self.attached and self.keyspace.store.hooks.effects != NULL:
            effects_detach(self.keyspace.store, &self.consumer)
        self.attached = False

    def end(self):
        """All has to be sent anew."""
        self.copied()
        self.changes.apart.clear()
        self.followed.clear()
        self.waiting.clear()
        self.waiting_bytes = 0

    # The copy

    def begin(self, int database, bytes key not None):
        """What gives the value piece by piece (Lent); or its parcel, if it has become a small one.

        A Streamed value is not followed: it must be sent anew once it is in `changes.keys`.
        """
        if not self.attached:
            effects_attach(self.keyspace.store, &self.consumer)
            self.attached = True
        self.keyspace.store.replaying = True    # it moves even if expired: a replica must keep it
        try:
            found = lend(self.context, key, database, STREAM_BYTES.value)
        finally:
            self.keyspace.store.replaying = False
        if isinstance(found, Lent):
            self.lent = found
            self.copying = database, key
            self.hook.frozen = self.lent.frozen
            self.hook.slots[key_slot(PyBytes_AS_STRING(key), PyBytes_GET_SIZE(key))] = 1
            self.followed[self.copying] = Followed()
            self.changes.apart.add(self.copying)
        return found

    def copied(self):
        """No copy is under way any more."""
        self.hook.frozen = NULL
        if self.lent is not None:
            self.lent.end()
        self.lent = None
        self.copying = None

    @property
    def is_copying(self):
        """Whether the copy that was begun last is still of use."""
        return self.lent is not None

    # What is logged

    def take(self):
        """(database, key, commands): the next ones to run where the copy is; None: there are none."""
        cdef Followed followed
        for place in self.waiting:
            if place != self.copying:
                break
        else:
            return None
        followed = self.followed[place]
        commands = followed.chunks.popleft() if followed.chunks else followed.cut()
        self.waiting_bytes -= len(commands)
        if not followed.chunks and followed.text.used == 0:
            del self.waiting[place]
        return (*place, commands)

    @property
    def keys(self):
        """Those of which something waits to be sent."""
        return list(self.waiting)

    cpdef lose(self, int database, bytes key):
        """A key is followed no longer, if it was: it has to be sent anew."""
        cdef tuple place = (database, key)
        cdef Followed followed = self.followed.pop(place, None)
        if followed is None:
            return
        if place == self.copying:
            self.copied()
        self.waiting_bytes -= followed.size()
        self.waiting.pop(place, None)
        self.changes.apart.discard(place)
        self.changes.note(database, key)

    cdef int follow(self, const char *data, size_t n, int64_t database) except -1:
        """Keep what these commands do to followed keys. O(the commands)"""
        cdef Progress progress
        cdef const char *end = data + n
        cdef int32_t id
        cdef list peeked = []
        cdef dict claims = {}
        if not self.followed:
            return 0
        while data < end:
            memset(&progress, 0, sizeof(progress))
            found = scan(&self.scanned, &progress, &self.limits, data, end - data)
            assert found == SCAN_COMMAND, "a broken record"
            id = self.table.lookup(data, self.scanned.spans, self.scanned.argc)
            if id == self.select_id:
                parse_int64(data + self.scanned.spans[1].offset, self.scanned.spans[1].length,
                            &database)
            elif id >= 0:
                self._follow_command(id, data, <int>database, peeked)
                if id == self.xclaim_id:
                    claims[database, self._word(data, 1), self._word(data, 2)] = None
            data += self.scanned.length
        for database, key, group in claims:
            self._tell_read(<int>database, key, group)
        for followed in peeked:
            (<Followed>followed).peeked = False
        return 0

    cdef bytes _word(self, const char *data, uint32_t index):
        """An argument of the command that was scanned."""
        cdef const Span *span = &self.scanned.spans[index]
        return PyBytes_FromStringAndSize(data + span.offset, span.length)

    cdef int _tell_read(self, int database, bytes key, bytes name) except -1:
        """Keep how far a group of a followed stream has read by now."""
        cdef tuple place = (database, key)
        cdef Followed followed = self.followed.get(place)
        cdef Key native = self.keyspace.key(key, database)
        cdef Entry *entry = store_find(self.keyspace.store, &native)
        cdef const Group *group
        if followed is None or entry == NULL or entry_type(entry) != TYPE_STREAM:
            return 0
        group = stream_group(
            <const Stream *>entry_pointer(entry), PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name))
        if group == NULL:
            return 0
        return self._add_words(followed, place, [
            b"XGROUP", b"SETID", key, name, b"%d-%d" % (group.last_id.ms, group.last_id.sequence),
            b"ENTRIESREAD", b"%d" % group.entries_read,
        ])

    cdef int note_read(self, const EffectsState *state, int database, bytes key,
                       bint is_new) except -1:
        """Note what the command that runs has done to a group if it is not logged. O(its arguments)

        is_new: it has made a consumer.
        """
        cdef Progress progress
        cdef int32_t id
        cdef uint32_t i, first, streams, group = 2
        cdef bint history = False
        if (database, key) not in self.followed or state.raw == NULL:
            return 0
        memset(&progress, 0, sizeof(progress))
        if scan(&self.scanned, &progress, &self.limits, state.raw, state.raw_length) != SCAN_COMMAND:
            return 0
        id = self.table.lookup(state.raw, self.scanned.spans, self.scanned.argc)
        if id == self.xgroup_id or self.scanned.argc < 4:
            return 0
        if id == self.xreadgroup_id:
            first = 1
            while (word := self._word(state.raw, first).upper()) != b"STREAMS":
                if word == b"GROUP":
                    group = first + 1
                first += 3 if word == b"GROUP" else 1 if word == b"NOACK" else 2
            first += 1
            streams = (self.scanned.argc - first) // 2
            for i in range(first, first + streams):
                if self._word(state.raw, i) == key and self._word(state.raw, i + streams) != b">":
                    history = True
        if is_new or history:
            place = (
                database, key, self._word(state.raw, group), self._word(state.raw, group + 1))
            self.reads[place] = history or self.reads.get(place, False)
            self.hook.has_reads = True
        return 0

    cdef int tell_reads(self) except -1:
        """Keep what was read by the command that has ended. O(what is pending for its consumer)"""
        cdef Key native
        cdef Entry *entry
        cdef Stream *stream
        cdef Group *group
        cdef Reader *reader
        cdef const Pending *pending
        cdef IdCursor cursor
        cdef Id id
        cdef bint more
        self.hook.has_reads = False
        reads, self.reads = self.reads, {}
        for (database, key, name, consumer), history in reads.items():
            place = database, key
            native = self.keyspace.key(key, database)
            entry = store_find(self.keyspace.store, &native)
            if place not in self.followed or entry == NULL or entry_type(entry) != TYPE_STREAM:
                continue
            stream = <Stream *>entry_pointer(entry)
            group = stream_group(stream, PyBytes_AS_STRING(name), PyBytes_GET_SIZE(name))
            reader = NULL
            if group != NULL:
                reader = group_consumer(
                    group, PyBytes_AS_STRING(consumer), PyBytes_GET_SIZE(consumer))
            if reader == NULL:
                continue
            commands = [[b"XGROUP", b"CREATECONSUMER", key, name, consumer]]
            more = history and idtree_seek_first(&reader.pending, &cursor)
            while more:
                pending = <const Pending *>idcursor_entry(&cursor).value
                id = idcursor_entry(&cursor).id
                if pending.delivered_ms == wall_ms(self.keyspace.store) and stream_has(stream, id):
                    commands.append([
                        b"XCLAIM", key, name, consumer, b"0", b"%d-%d" % (id.ms, id.sequence),
                        b"TIME", b"%d" % pending.delivered_ms,
                        b"RETRYCOUNT", b"%d" % pending.deliveries, b"JUSTID",
                    ])
                more = idcursor_next(&cursor)
            for words in commands:
                if place in self.followed:      # it may be too much
                    self._add_words(self.followed[place], place, words)
        return 0

    cdef int _add_words(self, Followed followed, tuple place, list words) except -1:
        cdef bytes text = encode(words)
        return self._add(followed, place, PyBytes_AS_STRING(text), PyBytes_GET_SIZE(text))

    cdef int _follow_command(self, int32_t id, const char *data, int database,
                             list peeked) except -1:
        cdef uint32_t indexes[KEYS_AT_ONCE]
        cdef uint8_t accesses[KEYS_AT_ONCE]
        cdef const Span *spans = self.scanned.spans
        cdef const Span *name
        cdef Followed followed
        cdef int32_t count = self.table.key_accesses(
            id, data, spans, self.scanned.argc, indexes, accesses, KEYS_AT_ONCE)
        cdef int32_t i
        if count > KEYS_AT_ONCE:
            count = KEYS_AT_ONCE        # more keys than that are deleted, or set: `lose` knows
        for i in range(count):
            name = &spans[indexes[i]]
            if not self.hook.slots[key_slot(data + name.offset, name.length)]:
                continue
            key = PyBytes_FromStringAndSize(data + name.offset, name.length)
            followed = self.followed.get((database, key))
            if followed is None:
                continue
            if count > 1 and accesses[i] == ACCESS_READ:
                continue
            if followed.peeked:
                self.lose(database, key)
            elif count == 1:
                self._add(followed, (database, key), data, self.scanned.length)
            elif not self._add_move(followed, (database, key), id, data, i, peeked):
                self.lose(database, key)
        return 0

    cdef int _add(self, Followed followed, tuple place, const char *data, size_t n) except -1:
        buffer_append(&followed.text, data, n)
        self.waiting[place] = None
        self.waiting_bytes += n
        if self.waiting_bytes > self.bytes_max:
            self.lose(*place)
        elif at_least(followed.text.used, CHUNK_BYTES):
            followed.chunks.append(followed.cut())
        return 0

    cdef bint _add_move(self, Followed followed, tuple place, int32_t id, const char *data,
                        int32_t which, list peeked) except -1:
        """Keep what a command between two collections does to one; False: it is no such command."""
        cdef list words = [self._word(data, i) for i in range(self.scanned.argc)]
        if self.table.specs[id].strategy != CROSS_MOVE:
            return False
        if words[1] == words[2]:
            if which == 0:
                self._add(followed, place, data, self.scanned.length)
            return True
        move = self.table.table.by_id[id].cross
        command = move.give(words) if which else move.take(words)
        if which and move.element_at:
            command.append(words[move.element_at])
        elif which:
            if command[0] not in (b"LPUSH", b"RPUSH"):      # only a push tells where the element is
                return False
            element = self._end_of(place, command[0] == b"RPUSH")
            if element is None:
                return False
            command.append(element)
            followed.peeked = True
            peeked.append(followed)
        self._add_words(followed, place, command)
        return True

    cdef bytes _end_of(self, tuple place, bint at_tail):
        """The element at an end of a list, as it is now."""
        cdef Store *store = self.keyspace.store
        cdef Key key = self.keyspace.key(place[1], place[0])
        cdef Entry *entry = store_find(store, &key)
        cdef Element element
        cdef const char *data
        cdef char digits[24]
        cdef size_t n = 0
        cdef List list
        if entry == NULL or entry_type(entry) != TYPE_LIST:
            return None
        list_of(store, key.database, entry, &list)
        list_peek(&list, at_tail, &element)
        data = element_text(&element, digits, &n)
        return PyBytes_FromStringAndSize(data, n)
