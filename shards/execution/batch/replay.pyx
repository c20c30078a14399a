"""Replay: the commands of a log, run again when a shard starts.

They go through `run_one` like all others, as commands of the server's own: nothing is counted or
refused, and a key expires only when the log says so. What is between MULTI
and EXEC runs only if EXEC is there. Annotations are skipped: recovery has already removed
whatever must not run (persistence/aof/recovery).
"""

from persistence.aof import search_commands
from persistence.aof.unsupported import command_refusal
from persistence.migration.staging import STAGING_PREFIX
from protocol.commands import F, Place
from protocol.settings.json_rules import SHARDIS_0_2
from protocol.modules import module_of
from protocol.reply import Reply
from protocol.client.requests import encode

cimport cython
from cpython.buffer cimport PyBUF_SIMPLE, PyBuffer_Release, PyObject_GetBuffer
from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.ref cimport PyObject
from libc.stdint cimport INT64_MAX, int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memchr, memcmp, memset

from actors.ipc.mailbox cimport Message
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport RUN_INTERNAL
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, likely, unlikely
from protocol.numbers cimport parse_int64
from protocol.resp cimport (
    SCAN_COMMAND, SCAN_MORE, Limits, Progress, Scan, scan, scan_free, scan_init,
)
from protocol.table cimport CommandSpec, NativeTable, takes
from shards.execution.call.runner cimport GUARD_SLOTS, RAN_BLOB, Call, Runner
from shards.execution.state.waiting cimport Transaction
from shards.keyspace.keyspace cimport Key, Store, blob_release
from shards.keyspace.keyspace cimport (
    store_find, store_prefetch_bucket, store_prefetch_entry, store_prefetch_table,
)
from shards.lane.effects cimport effects_begin, effects_end
from shards.lane.handler cimport Shard
from shards.lane.keyspace_events cimport KeyspaceEvents
from shards.memory.assembly cimport Assembly
from shards.memory.blob cimport blob_references
from shards.memory.moves cimport MOVE_STEP_BYTES, release_range

cdef enum:
    WINDOW = 16                 # commands whose keys are prefetched together
    ANNOTATION_BYTES_MAX = 1024
    LINE_BYTES_MAX = 65536      # of a length
    ROUND = 64                  # windows between two looks at the clock
    SELECT_0_BYTES = 23
    OUT_KEEP_BYTES = 1 << 20
    FAILURES_MAX = 1024         # distinct ones that a replicated part reports


cdef const char *SELECT_0 = b"*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n"
cdef uint8_t PLACE_SHARD = Place.SHARD.value
cdef uint8_t PLACE_FANOUT = Place.FANOUT.value
cdef uint32_t FLAG_PROTECTED = F.PROTECTED.value
cdef uint32_t FLAG_PUBSUB = F.PUBSUB.value
cdef uint32_t FLAG_INTERNAL = F.INTERNAL.value
cdef uint32_t FLAG_LINKED = F.LINKED.value


class ReplayError(Exception):
    """The log can't be right from `offset` on; the text says what is there."""

    def __init__(self, text, offset):
        super().__init__(text)
        self.offset = offset


class UnsupportedData(ReplayError):
    """The log is intact, but a newer server wrote data to it that this one cannot hold."""


def run_part(Runner runner not None, bytes raw not None, uint64_t number, uint32_t database,
             int64_t time_ms):
    """Run commands as one part of a transaction, at its time, logged as such. O(these)"""
    cdef Replay part = Replay(runner, raw)
    cdef Transaction transaction = Transaction.__new__(Transaction)
    part.database = database
    transaction.number = number
    runner.context.transaction = transaction    # which has what its commands borrow
    part.time_ms = time_ms
    effects_begin(part.store, database, NULL, 0, 0, number)
    try:
        part.step(0)
    finally:
        effects_end(part.store)
        runner.context.transaction = None
        runner.start_batch()


def run_followed(Runner runner not None, bytes raw not None, uint32_t database, bytes key not None):
    """Run what another shard has logged of a key that is on its way here, hidden. O(the commands)

    It is logged as if a client had sent it, and nothing else tells of it. False: one has failed, or
    the key is not here any more, and would have come back as a part of itself.
    """
    cdef Replay commands = Replay(runner, raw)
    cdef Store *store = commands.store
    cdef Key native = runner.keyspace.key(key, database)
    if store_find(store, &native) == NULL:
        return False
    cdef uint64_t changes = store.changes, hits = store.hits, misses = store.misses
    commands.database = database
    commands.is_migration = True
    commands.step(0)
    store.changes = changes
    store.hits = hits
    store.misses = misses
    return commands.errors == 0


def run_replicated(Runner runner not None, raw, bint is_ordered):
    """Run commands from the primary inside the current command. O(these)

    Unlike those of an AOF they count in the stats, unless the annotation `#-` precedes them.
    Returns the joined replies of those annotated `#>`, a list of announcements, and a list with the
    name and error of each failure. If `raw` is an Assembly, a string that fills most of it is
    stored without a copy, and otherwise its pages are released as the commands run. A leading `#J`
    selects the JSONPath rules of 0.2.0.

    With `is_ordered`, nothing is published. The announcements are then the commands that would do
    so, each after the number in the last annotation `#=`.
    """
    cdef Replay part = Replay(runner, raw)
    cdef Shard outer = runner.shard
    functions = runner.context.scripts.functions
    limited, functions.limited = functions.limited, False
    part.replicated = part.counts_next = True
    cdef KeyspaceEvents events = runner.context.keyspace_events
    captured = events.captured
    part.failures = {}
    part.announcements = []
    if is_ordered:
        part.events = events.captured = []
    if isinstance(raw, Assembly):
        part.adoptable.holder, part.adoptable.size = <PyObject *>raw, part.size
    if runner.last_use is not None:     # a round without locks counts as a use of every key
        runner.last_use.start = max(runner.last_use.start, outer.store.position)
    runner.depth += 1
    try:
        part.step(0)
    finally:
        runner.depth -= 1
        runner.shard = outer
        functions.limited = limited
        events.captured = captured
    exported = PyBytes_FromStringAndSize(part.exported.data, part.exported.used)
    return exported, part.announcements, [word for failure in part.failures for word in failure]


cdef inline bint is_timestamp(const char *line) noexcept:
    return line[1] == c"T" and line[2] == c"S"


cdef struct Step:
    Call call
    bint exports
    int64_t sequence
    Buffer args


@cython.final
cdef class Replay:
    """The commands of `data` (from `start` on), on their way into a runner's keyspace."""

    cdef Runner runner
    cdef Store *store
    cdef NativeTable table
    cdef Py_buffer view
    cdef const char *data
    cdef Scan scanned
    cdef Limits limits
    cdef Step steps[WINDOW]
    cdef uint32_t count
    cdef const Call *call               # the one that is running, or NULL
    cdef Buffer out
    cdef uint32_t database
    cdef int64_t time_ms                # when all of it happens; 0: now
    cdef readonly size_t size
    cdef readonly size_t offset         # of the next command
    cdef readonly size_t valid          # what is before it is whole
    cdef readonly bint truncated        # the end is missing, from `valid` on
    cdef readonly bint in_multi         # that is an EXEC
    cdef size_t exec_at                 # where the EXEC is of the MULTI that runs; 0: none does
    cdef readonly uint64_t commands
    cdef readonly uint64_t errors       # commands that were answered with one
    cdef readonly bytes first_error
    cdef public int json_rules          # of an AOF's writer at `offset`; see protocol/settings/json_rules
    cdef bint is_migration              # see run_followed
    cdef bint replicated                # see run_replicated for this and the next seven
    cdef bint counts_next
    cdef bint exports_next
    cdef Buffer exported
    cdef dict failures                  # an ordered set of (command name, error)
    cdef int64_t sequence
    cdef list events                    # of the running command; None: they are published
    cdef list announcements
    cdef Message adoptable              # its holder is borrowed; NULL: values are copied
    cdef size_t released                # of `adoptable`
    cdef set staging_keys               # see persistence/migration/staging; None: none so far
    cdef int32_t select_id
    cdef int32_t multi_id
    cdef int32_t exec_id

    def __cinit__(self, Runner runner not None, data, size_t start=0):
        PyObject_GetBuffer(data, &self.view, PyBUF_SIMPLE)
        self.runner = runner
        self.store = runner.shard.store
        self.table = runner.table
        self.data = <const char *>self.view.buf
        self.size = self.view.len
        self.offset = self.valid = start
        self.json_rules = SHARDIS_0_2
        scan_init(&self.scanned)
        self.limits.bulk_bytes_max = INT64_MAX // 2
        self.limits.inline_bytes_max = LINE_BYTES_MAX
        table = self.table.table
        self.select_id = table["SELECT"].id
        self.multi_id = table["MULTI"].id
        self.exec_id = table["EXEC"].id

    def __dealloc__(self):
        cdef int i
        for i in range(<int>WINDOW):
            buffer_free(&self.steps[i].args)
        buffer_free(&self.out)
        buffer_free(&self.exported)
        scan_free(&self.scanned)
        if self.view.obj is not None:
            PyBuffer_Release(&self.view)

    def close(self):
        """Let the data go."""
        if self.view.obj is not None:
            PyBuffer_Release(&self.view)
        self.data = NULL
        self.call = NULL
        self.size = self.offset = 0

    @property
    def running(self):
        """The RESP and the first key of the command that is running, or None. O(its size)"""
        if self.call == NULL:
            return None
        key = self.call.argv.key.data[:self.call.argv.key.length] if self.call.keyed else b""
        return self.call.argv.raw[:self.call.argv.raw_length], key

    def step(self, int64_t budget_us):
        """Go on for about so long (0: to the end); whether all has been run. Raises ReplayError."""
        cdef int64_t until = clock_ns(CLOCK_MONOTONIC) + budget_us * 1000
        cdef int windows = 0
        cdef bint more = True
        cdef uint32_t guards = self.runner.guards
        cdef int64_t bulk_bytes_max = self.runner.shard.bulk_bytes_max
        settings = self.runner.context.settings
        settings_bytes_max = settings.proto_max_bulk_len
        self._set_clock()
        self.runner.guards = guards & GUARD_SLOTS if self.replicated else 0
        self.store.replaying = self.time_ms == 0    # else it has never run, and says when a key has gone
        if self.store.replaying:                    # the limit may have been higher then
            self.runner.shard.bulk_bytes_max = settings.proto_max_bulk_len = INT64_MAX
        is_aof = self.store.replaying and not (self.replicated or self.is_migration)
        settings.old_json_rules = self.json_rules if is_aof else 0
        try:
            while more:
                more = self._gather()
                self._run()
                if unlikely(self.adoptable.holder != NULL):
                    self._release_done()
                windows += 1
                if windows == ROUND:
                    windows = 0
                    self._set_clock()
                    if budget_us and clock_ns(CLOCK_MONOTONIC) >= until:
                        break
            if not more and self.staging_keys is not None:
                self._delete_staging_keys()
        finally:
            self.store.replaying = settings.old_json_rules = False
            self.runner.shard.bulk_bytes_max = bulk_bytes_max
            settings.proto_max_bulk_len = settings_bytes_max
            self.runner.guards = guards
            if self.out.size > OUT_KEEP_BYTES:
                buffer_free(&self.out)
        return not more

    cdef void _release_done(self) noexcept:
        """Return the pages of the commands that have run, unless a value has adopted some."""
        cdef int own = 2        # the Assembly and `view`
        if (self.offset - self.released >= MOVE_STEP_BYTES
                and blob_references((<Assembly>self.adoptable.holder).blob) == own):
            release_range(self.data, self.data + self.released, self.data + self.offset)
            self.released = self.offset

    cdef int _note_if_staging(self, bytes key) except -1:
        is_aof = self.store.replaying and not (self.replicated or self.is_migration)
        if is_aof and key.startswith(STAGING_PREFIX):
            self.staging_keys = self.staging_keys or set()
            self.staging_keys.add(key)
        return 0

    cdef int _delete_staging_keys(self) except -1:
        """Those that are left were never committed. SWAPDB may have moved them."""
        for database in range(self.store.database_count):
            if self.runner.keyspace.size(database):
                self.runner.context.database = database
                self.runner.run_arguments([b"DEL", *self.staging_keys], Reply(2))
        self.staging_keys = None
        return 0

    cdef int _set_clock(self) except -1:
        self.runner.start_batch()
        if self.time_ms:
            self.runner.freeze_time(self.time_ms)
        return 0

    cdef int _scan(self, size_t at) except -1:
        """Look at the command there: SCAN_COMMAND, or SCAN_MORE if its end is missing."""
        cdef Progress progress
        cdef int found
        memset(&progress, 0, sizeof(progress))
        if self.data[at] != c"*":
            raise ReplayError("no command", at)
        found = scan(&self.scanned, &progress, &self.limits, self.data + at, self.size - at)
        if found != SCAN_COMMAND and found != SCAN_MORE:
            text = self.scanned.error[:self.scanned.error_length]
            raise ReplayError(text.decode(errors="replace"), at)
        return found

    cdef bint _gather(self) except -1:
        """Fill the window; False at the end of the log."""
        cdef int32_t id
        cdef int found
        cdef const char *raw
        self.count = 0
        while self.count < WINDOW:
            if self.offset >= self.size:
                return False
            raw = self.data + self.offset
            if unlikely(raw[0] == c"#"):
                if not self._pass_annotation():
                    return False
                continue
            # Every part of a cross-shard transaction has a SELECT, which is not worth parsing.
            if self.size - self.offset >= SELECT_0_BYTES and not memcmp(
                    raw, SELECT_0, SELECT_0_BYTES):
                self.database = 0
                self._advance(SELECT_0_BYTES)
                continue
            found = self._scan(self.offset)
            if unlikely(found == SCAN_MORE):
                self.truncated = True
                return False
            if unlikely(self.scanned.argc == 0):
                raise ReplayError("empty command", self.offset)
            id = self.table.lookup(raw, self.scanned.spans, self.scanned.argc)
            if unlikely(id < 0):
                if self._run_translated():
                    continue
                self._refuse_unsupported(self.offset, b"")
                name = PyBytes_FromStringAndSize(
                    raw + self.scanned.spans[0].offset,
                    min(self.scanned.spans[0].length, <size_t>128),
                )
                raise ReplayError(
                    f"Unknown command '{name.decode(errors='replace')}'", self.offset)
            if unlikely(not takes(&self.table.specs[id], self.scanned.argc)):
                name = self.table.table.by_id[id].name
                raise ReplayError(f"wrong number of arguments for '{name}'", self.offset)
            if unlikely(id == self.select_id):
                self._select(raw)
            elif unlikely(id == self.multi_id):
                # Its commands run when they come up, as nobody looks on: all that counts is that
                # EXEC is there.
                self.exec_at = self._find_exec(self.offset + self.scanned.length)
                if self.exec_at == 0:
                    self.truncated = self.in_multi = True
                    return False
                self._scan(self.offset)
            elif unlikely(id == self.exec_id):
                self.exec_at = 0
            elif unlikely(not self._runs_here(id)):
                self._note_error(b"ERR %b is not allowed in an AOF"
                                 % self.table.table.by_id[id].name.encode())
            else:
                self._take(raw, id)
            self._advance(self.scanned.length)
        return True

    cdef inline void _advance(self, size_t length) noexcept:
        self.offset += length
        if likely(self.exec_at == 0):
            self.valid = self.offset

    cdef inline bint _runs_here(self, int32_t id) noexcept:
        """Whether a command is a log's; others expect a client, a worker or the router."""
        cdef const CommandSpec *spec = &self.table.specs[id]
        if spec.flags & FLAG_INTERNAL:
            return (self.time_ms != 0 or self.replicated or self.is_migration   # our own
                    or spec.flags & FLAG_LINKED != 0
                    or self.table.table.by_id[id].name == "SHARDIS.ASSEMBLE")
        return (spec.place == PLACE_SHARD or spec.place == PLACE_FANOUT) \
            and not spec.flags & FLAG_PROTECTED

    cdef list _words(self, size_t at):
        self._scan(at)
        return [
            PyBytes_FromStringAndSize(
                self.data + at + self.scanned.spans[i].offset, self.scanned.spans[i].length)
            for i in range(self.scanned.argc)
        ]

    cdef bint _run_translated(self) except -1:
        """Apply or skip the next command if it is one of RediSearch's own."""
        cdef list args = self._words(self.offset)
        cdef size_t length = self.scanned.length
        if args[0].upper() not in search_commands.NAMES:
            return False
        args = search_commands.translate(args)
        if args is not None:
            if not takes(&self.table.specs[self.table.lookup_list(args)], len(args)):
                raise ReplayError(f"wrong number of arguments for '{args[0].decode()}'", self.offset)
            self._run()
            self.runner.context.database = self.database
            self.runner.run_arguments(args, Reply(2))   # it logs its failure
        self._advance(length)
        return True

    cdef int _refuse_unsupported(self, size_t at, bytes error) except -1:
        """Stop at an unknown or failed command if skipping it would drop a newer server's data."""
        if not self.store.replaying:
            return 0
        reason = command_refusal(self._words(at), error)
        if reason is not None:
            raise UnsupportedData(reason, at)
        return 0

    cdef int _note_error(self, bytes message) except -1:
        self.errors += 1
        if self.first_error is None:
            self.first_error = message
        return 0

    cdef size_t _find_exec(self, size_t at) except? 1:
        """Where the next EXEC is; 0: there is none."""
        while at < self.size:
            if self.data[at] == c"#":
                at = self._line_end(at)
                if at == 0:
                    return 0
                continue
            if self._scan(at) == SCAN_MORE:
                return 0
            if self.scanned.argc == 1 and self.table.lookup(
                    self.data + at, self.scanned.spans, 1) == self.exec_id:
                return at
            at += self.scanned.length
        return 0

    cdef size_t _line_end(self, size_t at) except? 1:
        cdef size_t n = min(self.size - at, <size_t>ANNOTATION_BYTES_MAX)
        cdef const char *end = <const char *>memchr(self.data + at, c"\n", n)
        if end == NULL:
            if n < ANNOTATION_BYTES_MAX:
                return 0
            raise ReplayError("unterminated annotation", at)
        return end + 1 - self.data

    cdef bint _pass_annotation(self) except -1:
        cdef size_t end = self._line_end(self.offset)
        if end == 0:
            self.truncated = True
            return False
        if self.replicated and self.data[self.offset + 1] == c"=":
            parse_int64(self.data + self.offset + 2, end - self.offset - 3, &self.sequence)
        elif self.replicated and self.data[self.offset + 1] == c"J":
            self.runner.context.settings.old_json_rules = self.data[self.offset + 2] - c"@"
        elif self.replicated:
            self.counts_next = False
            self.exports_next |= self.data[self.offset + 1] == c">"
        elif self.json_rules != SHARDIS_0_2 and not is_timestamp(self.data + self.offset):
            self._run()     # the last commands that Redis has logged
            self.json_rules = self.runner.context.settings.old_json_rules = SHARDIS_0_2
        self._advance(end - self.offset)
        return True

    cdef int _select(self, const char *raw) except -1:
        cdef int64_t number = -1
        if self.scanned.argc == 2:
            parse_int64(raw + self.scanned.spans[1].offset, self.scanned.spans[1].length, &number)
        if number < 0 or number >= self.store.database_count:
            raise ReplayError("SELECT index is out of range", self.offset)
        self.database = <uint32_t>number
        return 0

    cdef int _take(self, const char *raw, int32_t id) except -1:
        """Put the scanned command into the window."""
        cdef Step *step = &self.steps[self.count]
        cdef Call *call = &step.call
        memset(call, 0, sizeof(Call))
        call.id = <uint16_t>id
        call.flags = 0 if self.counts_next else RUN_INTERNAL
        step.exports = self.exports_next
        step.sequence = self.sequence
        self.counts_next, self.exports_next = self.replicated, False
        call.resp = 2
        call.database = self.database
        self.runner.load(call, &step.args, raw, self.scanned.length)
        if likely(call.keyed):
            store_prefetch_table(self.store, &call.argv.key)
            if unlikely(call.argv.key.length and call.argv.key.data[0] == 0):
                self._note_if_staging(call.argv.key.data[:call.argv.key.length])
        self.count += 1
        return 0

    cdef int _run(self) except -1:
        cdef Runner runner = self.runner
        cdef Call *call
        cdef uint32_t i
        cdef uint64_t hits
        for i in range(self.count):
            if likely(self.steps[i].call.keyed):
                store_prefetch_bucket(self.store, &self.steps[i].call.argv.key)
        for i in range(self.count):
            if likely(self.steps[i].call.keyed):
                store_prefetch_entry(self.store, &self.steps[i].call.argv.key)
        runner.shard.adopt = &self.adoptable if self.adoptable.holder != NULL else NULL
        for i in range(self.count):
            self.call = call = &self.steps[i].call
            call.argv.key.database = self.store.physical[call.database]    # SWAPDB may have run
            self.out.used = 0
            hits = self.store.hits
            if unlikely(self.events is not None) and self.table.specs[call.id].flags & FLAG_PUBSUB:
                self._announce(&self.steps[i], call.argv.raw[:call.argv.raw_length])
                continue
            if unlikely(runner.run_one(call, &self.out) & RAN_BLOB):
                blob_release(runner.shard.blob)
                runner.shard.blob = NULL
            if unlikely(self.out.used and self.out.data[0] == c"-"):
                self._note_failure(call)
            if unlikely(self.steps[i].exports):
                buffer_append(&self.exported, self.out.data, self.out.used)
                if not self.table.specs[call.id].flags & FLAG_INTERNAL:
                    self.store.hits = hits      # a look at a key that its command writes
            if unlikely(self.events is not None) and self.events:
                text = b"#-\n" + encode([b"SHARDIS.ANNOUNCE", *self.events])
                self._announce(&self.steps[i], text)
                self.events.clear()
        self.call = NULL
        self.commands += self.count
        self.count = 0
        return 0

    cdef int _announce(self, const Step *step, bytes text) except -1:
        self.announcements += b"%d" % step.sequence, text
        return 0

    cdef int _note_failure(self, const Call *call) except -1:
        error = PyBytes_FromStringAndSize(self.out.data + 1, self.out.used - 3)
        name = self.table.table.by_id[call.id].name.encode()
        if name == b"SHARDIS.USING":
            name = call.argv.args[3].data[:call.argv.args[3].length].upper()
        try:
            if not self.table.specs[call.id].flags & FLAG_INTERNAL:
                self._refuse_unsupported(call.argv.raw - self.data, error)
        except UnsupportedData as reason:
            # A write that Redis has logged succeeded there, so skipping it would lose it.
            if not self.replicated and (not self.json_rules & SHARDIS_0_2
                                        or not module_of(name.decode(errors="replace"))):
                raise
            error = str(reason).encode()
        if self.replicated and len(self.failures) < FAILURES_MAX:
            self.failures[name, error] = None
        return self._note_error(error)
