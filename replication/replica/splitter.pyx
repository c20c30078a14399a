"""Cuts the primary's stream into rounds.

    splitter.feed(data)
    round = splitter.split()        again if the round could not start: the slot map may change
    splitter.consume(round)         once it has committed

A *unit* is one command, or a whole MULTI/EXEC block. Rounds consist of whole units. All units
before a bad one are handed out before `split` raises.

An option that we do not know only shows when a shard runs the command. So the first use of each
command with a given number of arguments gets a round of its own, which `may_fail`. So may a round
with a RESTORE, whose payload only a shard can check.

A large round is consumed as soon as it holds its locks, so that its input is freed before the
shards make their copies. Until then, a large transaction is only an *outline*, without its parts.
`consume` fills those in while it releases the input, so the commands are never in memory twice.
"""

from replication.replica.errors import BadData, TooLarge, printable

cimport cython
from libc.stdint cimport SIZE_MAX, UINT32_MAX, int32_t, int64_t, uint16_t, uint32_t
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport likely, unlikely
from protocol.native_knobs cimport Knob, at_least, knob, observed
from protocol.numbers cimport parse_int64
from protocol.resp cimport (
    SCAN_ERROR, SCAN_MORE, Limits, Progress, Scan, Span, scan, scan_free, scan_init,
)
from protocol.table cimport NativeTable
from replication.replica.round cimport Part, Round
from replication.replica.routing cimport Routing
from sessions.stats.counts cimport CommandCounts
from sessions.stats.feed cimport Feed
from shards.memory.moves cimport (
    MOVE_BYTES_MIN, MOVE_STEP_BYTES, buffer_discard, moved_to_bytes, release_range,
)

UNIT_BYTES_MAX = 1 << 30

cdef enum:
    LINE_BYTES_MAX = 64 << 10
    SHAPES = 32                 # per command

# Readers wait for one round at most.
cdef Knob ROUND_BYTES = knob("replica-round-bytes", 256 << 10, lowest=256)
# Each takes a round trip to the shards.
cdef Knob ROUND_WAVES = knob("replica-round-waves", 16, lowest=2)


cdef int drop_text(Round round) except -1:
    cdef Part part
    for part in round.table:
        if part is not None:
            buffer_free(&part.text)
    return 0


@cython.final
cdef class Splitter:
    """The received part of the stream that has not been applied yet."""

    cdef Routing routing
    cdef NativeTable table
    cdef size_t round_bytes
    cdef int32_t database
    cdef Buffer input
    cdef size_t consumed
    cdef Scan scanned
    cdef Limits limits
    cdef int32_t id             # of the scanned command
    cdef int32_t multi_id, exec_id, select_id, restore_id
    cdef bytearray shapes       # whether seen before, by command id and number of arguments
    cdef bint is_outline        # the last round has lost some of its parts' text
    cdef set new_shapes         # in the last round
    cdef public char old_json_rules     # see Round
    cdef readonly bint may_fail  # the last round must be able to roll back
    # How far an incomplete first unit has been scanned, so that a large one takes linear time.
    cdef size_t resume_at
    cdef Progress resume

    def __cinit__(self, Routing routing not None, int database,
                  size_t round_bytes=ROUND_BYTES.value):
        self.routing = routing
        self.table = routing.table
        self.database = database
        self.round_bytes = round_bytes
        self.shapes = bytearray(self.table.count * SHAPES)
        scan_init(&self.scanned)
        self.limits.bulk_bytes_max = UINT32_MAX     # `split` raises TooLarge before that
        self.limits.inline_bytes_max = LINE_BYTES_MAX
        self.multi_id = self.table.table["MULTI"].id
        self.exec_id = self.table.table["EXEC"].id
        self.restore_id = self.table.table["RESTORE"].id
        self.new_shapes = set()
        self.select_id = self.table.table["SELECT"].id

    def __dealloc__(self):
        buffer_free(&self.input)
        scan_free(&self.scanned)

    @property
    def pending(self):
        """Bytes that were fed and not consumed."""
        return self.input.used - self.consumed

    def feed(self, bytes data not None):
        self._compact()
        buffer_append(&self.input, <const char *>data, len(data))

    def clear(self):
        """Free the input. The splitter cannot be used afterwards."""
        buffer_free(&self.input)
        self.consumed = 0

    cdef void _compact(self) noexcept:
        buffer_discard(&self.input, self.consumed)
        self.consumed = 0

    def split(self):
        """The next round; None until a unit is complete. Raises LinkError. O(its bytes)"""
        cdef size_t length = 0
        cdef Round round
        try:
            round = self._build(self.round_bytes, &length)
        except BadData:
            if length == 0:
                raise
            round = self._build(length, &length)
        if length == 0:
            if self.pending > UNIT_BYTES_MAX:
                raise TooLarge(f"A command or transaction exceeds {UNIT_BYTES_MAX} bytes, a full "
                               "sync is needed")
            return None
        observed(length >= self.round_bytes, ROUND_BYTES)
        round.length, round.is_large = length, length >= MOVE_BYTES_MIN
        if not round.is_large:
            round.raw = self.input.data[self.consumed:self.consumed + length]
        if self.is_outline and round.assumed_small:     # it may be retried, so it keeps its input
            self._fill_in(round, 0)
        elif self.is_outline:
            round.table = None
        return round

    def consume(self, Round round not None, size_t keep_bytes=SIZE_MAX):
        """Move past the round that `split` returned last. A large one keeps so much of its end."""
        keep_bytes = min(keep_bytes, round.length)
        if round.table is None:
            self._fill_in(round, round.length - keep_bytes)
        self.consumed += round.length
        if round.is_large:
            round.raw = moved_to_bytes(self.input.data + self.consumed - keep_bytes, keep_bytes)
            self._compact()
        self.database = round.database
        for shape in self.new_shapes:
            self.shapes[shape] = 1

    def report(self, Round round not None, CommandCounts counts not None, Feed feed not None,
               bytes source not None):
        """Add a round to the command stats and to MONITOR. Call it before `consume`."""
        cdef size_t at
        cdef int64_t database = self.database
        cdef const char *raw
        cdef const Span *spans
        for at in range(round.uncounted.used // sizeof(uint16_t)):
            counts.count_call((<const uint16_t *>round.uncounted.data)[at], 0)
        at = 0
        while feed.on and at < round.length:
            raw = self._rescan(at)
            spans = self.scanned.spans
            at += self.scanned.length
            if self.id >= 0:
                if self.id == self.select_id:
                    parse_int64(raw + spans[1].offset, spans[1].length, &database)
                feed.note(self.id, source, <uint32_t>database, raw, spans, self.scanned.argc)
                feed.settle()

    cdef Round _build(self, size_t limit, size_t *length):
        """`length` covers the units that were added, also if the next one raises."""
        cdef Round round = Round(self.routing.shard_count, self.database, self.routing.is_ordered)
        cdef size_t at = 0, end, outlined
        round.old_json_rules = self.old_json_rules
        length[0] = 0
        self.may_fail = self.is_outline = False
        self.new_shapes.clear()
        while at < limit and not at_least(round.waves, ROUND_WAVES) and not self.new_shapes:
            end = self._unit_end(at)
            if end == 0:
                break
            if likely(end - at == self.scanned.length):
                self._add(round, self.input.data + self.consumed + at)
                at = end
            outlined = at if end - at >= MOVE_BYTES_MIN else end
            while at < end:
                self._add(round, self._rescan(at))
                at += self.scanned.length
                if unlikely(at >= outlined + MOVE_STEP_BYTES):
                    self.is_outline, outlined = True, at
                    drop_text(round)
            if self.new_shapes and length[0]:
                return self._build(length[0], length)
            length[0] = at
        return round

    cdef int _fill_in(self, Round outline, size_t disposable) except -1:
        """Divide an outline's commands again, and release the first `disposable` bytes of input."""
        cdef Round round = Round(outline.shard_count, self.database, outline.is_ordered)
        cdef const char *first = self.input.data + self.consumed
        cdef size_t at = 0, released = 0
        round.old_json_rules = outline.old_json_rules
        while at < outline.length:
            self._add(round, self._rescan(at))
            at += self.scanned.length
            if min(at, disposable) >= released + MOVE_STEP_BYTES:
                release_range(first, first + released, first + min(at, disposable))
                released = min(at, disposable)
        assert round.shards == outline.shards and round.waves == outline.waves
        outline.table = round.table
        return 0

    cdef inline int _add(self, Round round, const char *raw) except -1:
        cdef char *seen = self.shapes
        cdef size_t shape
        if likely(self.scanned.argc):
            self.routing.add(round, self.id, raw, &self.scanned)
            if unlikely(self.id < 0):       # a cluster command that only other servers declare
                return 0
            shape = self.id * SHAPES + self.scanned.argc % SHAPES
            if unlikely(not seen[shape]):
                self.new_shapes.add(shape)
            self.may_fail |= not seen[shape] or self.id == self.restore_id
        return 0

    cdef size_t _unit_end(self, size_t start) except? 0:
        """Where the unit ends; 0: it is incomplete."""
        cdef size_t at = start + self.resume_at
        cdef Progress progress = self.resume
        self.resume_at = 0
        memset(&self.resume, 0, sizeof(Progress))
        while self._scan(at, &progress):
            if at == start:
                if unlikely(self.id == self.exec_id):
                    raise BadData("EXEC without MULTI")
                if likely(self.id != self.multi_id):
                    return at + self.scanned.length
            elif self.id == self.exec_id:
                return at + self.scanned.length
            elif self.id == self.multi_id:
                raise BadData("nested MULTI")
            at += self.scanned.length
            memset(&progress, 0, sizeof(Progress))
        if start == 0:
            self.resume_at, self.resume = at, progress
        return 0

    cdef const char *_rescan(self, size_t at) except NULL:
        cdef Progress progress
        memset(&progress, 0, sizeof(Progress))
        self._scan(at, &progress)
        return self.input.data + self.consumed + at

    cdef bint _scan(self, size_t at, Progress *progress) except -1:
        """Whether there is a whole command. A keepalive newline is one without arguments."""
        cdef size_t n = self.input.used - self.consumed - at
        cdef const char *raw
        cdef const char *end
        cdef uint32_t i
        cdef int found
        if n == 0:
            return False
        raw = self.input.data + self.consumed + at
        if unlikely(raw[0] != c"*"):
            if raw[0] != c"\n":
                raise BadData(f"Protocol error: expected '*', got '{printable(raw[:1])}'")
            self.id, self.scanned.argc, self.scanned.length = -1, 0, 1
            return True
        found = scan(&self.scanned, progress, &self.limits, raw, n)
        if found == SCAN_MORE:
            return False
        if unlikely(found == SCAN_ERROR):
            text = printable(self.scanned.error[:self.scanned.error_length])
            raise BadData(text.removeprefix("ERR "))
        if unlikely(self.scanned.argc == 0):
            raise BadData("Protocol error: empty command")
        for i in range(self.scanned.argc):      # the scanner skips these bytes, as Redis does
            end = raw + self.scanned.spans[i].offset + self.scanned.spans[i].length
            if unlikely(end[0] != c"\r" or end[1] != c"\n"):
                raise BadData("Protocol error: an argument does not end with CRLF")
        self.id = self.table.lookup(raw, self.scanned.spans, self.scanned.argc)
        return True
