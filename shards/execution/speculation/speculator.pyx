"""See speculator.pxd."""

from persistence.migration.parcel import end_small, unpack, unpack_small
from protocol.commands import F, Place
from protocol.probes import DONE, ENDS_EXEC, IN_EXEC, LACKS_KEYS, MAY_BLOCK
from shards.lane.context import NeedKeys

cimport cython
from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcpy, memset

from lua.interpreter cimport Caller
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport CommandHeader
from protocol.native cimport ticks
from protocol.native_knobs cimport Knob, exceeds, knob
from protocol.oversize cimport OVERSIZE_BYTES_MIN, REPLY_FOR_CLIENT
from protocol.reply cimport Reply, reply_bulk, reply_header, reply_integer
from protocol.table cimport CommandSpec
from sessions.buffers.queue cimport CommandQueue
from sessions.stats.feed cimport Feed
from shards.execution.batch.answers cimport Answers
from shards.execution.call.prefetching cimport prefetch_commands
from shards.execution.call.runner cimport Call, Runner, parse_command
from shards.execution.call.script_stats cimport ScriptStats, error_code
from shards.execution.speculation.attempt cimport Attempt, spent_ns
from shards.execution.speculation.callers cimport TAG_BITS, TAG_TRACKS, with_callers
from shards.execution.state.waiting cimport Transaction
from shards.execution.undo.undo cimport Undo
from shards.keyspace.keyspace cimport Store
from shards.lane.context cimport Context
from shards.lane.effects cimport LISTEN_REPLICAS, effects_attach, effects_detach

cdef enum:
    # A batch is cut after the request that exceeds this.
    BATCH_NS_MAX = 4_000_000
    CLOCK_EVERY = 16                    # requests

# A batch is cut after the request with which its writes or replies exceed this.
cdef Knob BATCH_BYTES_MAX = knob("speculation-batch-bytes", 60 << 10, lowest=64)
# A request with more cannot run speculatively.
cdef Knob REPLIES_BYTES_MAX = knob("speculation-reply-bytes", 32 << 20, lowest=16)

cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS
cdef uint8_t PLACE_SESSION = Place.SESSION.value


@cython.final
cdef class Speculator:
    def __dealloc__(self):
        buffer_free(&self.args)

    def run(self, bytes headers not None, bytes raw not None, bytes roles not None,
            dict flags not None, bint explores, list copies not None, Reply reply not None):
        """See SHARDIS.SPECULATE."""
        cdef Runner runner = self.runner
        cdef Context context = runner.context
        cdef Store *store = runner.shard.store
        cdef int database = context.database
        cdef Attempt attempt = Attempt(
            runner, self.answers.serving, (<Transaction>context.transaction).ticket, flags,
            explores)
        cdef CommandQueue writes = attempt.writes.queue
        cdef Reply replies = Reply(reply.resp)
        cdef uint32_t ran = 0
        cdef size_t count = len(headers) // sizeof(CommandHeader)
        cdef list copied = [], ends = [], lines = []
        cdef dict importing = {}
        # Not the time of the grants: an undeclared key may have been used since then.
        runner.move_to(attempt.ticket.position, False)
        cdef int64_t timestamp = runner.timestamp()
        runner.freeze_time(timestamp)
        counts = runner.counts()
        prefetch_commands(store, database, <const CommandHeader *><char *>headers, count, raw)
        try:
            for some in copies:
                copied += unpack_small(context, some, [], importing)
            runner.lend(copied)
            published = begin(self, attempt)
            try:
                ran = run_requests(self, headers, raw, roles, replies, ends, lines)
            finally:
                rollback(self, published)
        finally:
            context.database = database
            now_ms, store.now_ms = store.now_ms, 0      # copies do not expire
            used = [end_small(context, some) for some in copies]
            for key in attempt.guessed:
                context.clear(key)
            store.now_ms = now_ms
            for key, value in importing.items():
                unpack(context, key, value)
            runner.end_loan()
        if attempt.lacking:
            read = [key for key, is_read in attempt.lacking.items() if is_read]
            outcome = [LACKS_KEYS, list(attempt.lacking), read, attempt.ticket.position]
        elif ran:
            if ends:
                tags = roles[count:]
                writes = with_callers(
                    writes, runner.table, ends, <const uint64_t *><const char *>tags,
                    0 if attempt.writes.announced else FLAG_WRITE)
            outcome = [DONE, replies.take(), contents(&attempt.times), contents(&writes.headers),
                       contents(&writes.raw), used, attempt.blocked, ran, timestamp, lines]
        else:
            outcome = attempt.refusal
        if outcome[0] != DONE:
            runner.take_back_counts(counts)
        reply_nested(reply.out, outcome)

    def act_for(self, uint64_t tag):
        """See SHARDIS.BEHALF."""
        cdef Answers answers = self.answers
        if answers.part_open:
            answers.run.client_id = tag >> TAG_BITS
            answers.run.tracks = tag & TAG_TRACKS
            answers.call.client_id = answers.run.client_id
            answers.call.tracker = tracker_of(self, tag)

    cdef bint run_command(self, Call *call, Buffer *out) except -1:
        """Run a command or script, given its id and RESP; False if it cannot run speculatively."""
        cdef Runner runner = self.runner
        cdef const CommandSpec *spec = &runner.table.specs[call.id]
        cdef size_t start = out.used
        if spec.flags & FLAG_SCRIPT or spec.place == PLACE_SESSION:
            parse_command(&self.args, call.argv.raw, call.argv.raw_length, &call.argv)
            return self.delegate(self.scripts, call, out)
        runner.load(call, &self.args, call.argv.raw, call.argv.raw_length)
        if not self.attempt.admits(call):
            return False
        runner.depth += 1
        runner.shard.adopt = NULL
        try:
            runner.run_inline(call, out)
        except NeedKeys:
            return False
        finally:
            runner.depth -= 1
        return self.attempt.note(call, out.data + start, out.used - start)


cdef uint32_t run_requests(Speculator self, bytes headers, bytes raw, bytes roles, Reply replies,
                           list ends, list lines) except? 0xFFFFFFFF:
    """Run requests until the batch is cut; return how many.

    If `roles` is followed by tags, `ends` gets the number of writes after each command. With
    MONITOR, `lines` gets the calls of each command that has a reply.
    """
    cdef Buffer *out = replies.out
    cdef uint32_t count = len(headers) // sizeof(CommandHeader)
    cdef bint has_tags = len(roles) > count
    cdef uint64_t tag = 0
    # Tracking clients and replicas must see each write in its place.
    cdef bint may_defer = not (has_tags or self.runner.shard.store.listening & LISTEN_REPLICAS)
    cdef Feed feed = self.runner.context.feed
    cdef bint is_monitored = feed is not None and feed.on
    cdef size_t mark = feed.lines.used if is_monitored else 0
    cdef Attempt attempt = self.attempt
    cdef CommandQueue writes = attempt.writes.queue
    cdef Runner runner = self.runner
    cdef Store *store = runner.shard.store
    cdef const CommandHeader *header = <const CommandHeader *><const char *>headers
    cdef const char *role = roles
    cdef char in_exec = IN_EXEC, ends_exec = ENDS_EXEC, may_block = MAY_BLOCK
    cdef int64_t first_ns = spent_ns()
    cdef size_t start, out_used = 0, times_used = 0
    cdef uint64_t hits = store.hits, misses = store.misses
    cdef uint64_t begun, elapsed_ns
    cdef uint32_t i, ran = 0, written = 0
    cdef list counted = []      # errors of scripts, which their worker counts
    cdef Call call = outer_call(runner, replies.resp)
    cdef bint fits
    call.client_id = self.answers.run.client_id
    call.flags |= REPLY_FOR_CLIENT
    call.argv.raw = raw
    held = [] if self.scripts.accounts is None else self.scripts.accounts.denials.held
    cdef Py_ssize_t denials = len(held)
    for i in range(count):
        start = out.used
        call.id = header[i].id
        call.argv.raw_length = header[i].length
        attempt.began_ns = attempt.progress = 0
        attempt.in_exec = role[i] == in_exec or role[i] == ends_exec
        if i == 0 or role[i - 1] != in_exec:
            runner.request_us = 0
        begun = runner.begun = ticks()
        if has_tags:
            memcpy(&tag, role + count + i * sizeof(tag), sizeof(tag))
            call.tracker = tracker_of(self, tag)
        attempt.writes.may_defer = may_defer and (
            role[i] == in_exec or runner.table.specs[call.id].flags & FLAG_SCRIPT)
        fits = self.run_command(&call, out) and (role[i] == in_exec or attempt.end_request())
        if has_tags:
            ends.append(writes.count)
        if is_monitored:    # the worker shows them if the batch commits
            lines.append(feed.cut(mark))
        elapsed_ns = <uint64_t>((ticks() - begun) * runner.ns_per_tick)
        buffer_append(&attempt.times, &elapsed_ns, sizeof(elapsed_ns))
        if len(held) > denials and call.client_id == 0:
            fits = False        # ACL LOG has to name the client, which only its worker knows
        call.argv.raw += header[i].length
        if runner.shard.counted:
            runner.shard.counted = False
            counted.append(error_code(out.data[start:out.used]))
        if not attempt.lacking and (not fits or is_too_large(runner, out.used)):
            writes.truncate(written)
            out.used, attempt.times.used = out_used, times_used
            store.hits, store.misses = hits, misses
            del held[denials:]
            attempt.has_dropped = True
            break
        if role[i] == in_exec and not is_too_large(runner, out.used):
            continue
        if fits and role[i] == may_block and is_null(out.data + start):
            out.used = start
            store.hits, store.misses = hits, misses
            if not runner.table.specs[call.id].flags & FLAG_WRITE:      # its keymiss events
                writes.truncate(written)
                if has_tags:
                    ends[i] = written
            attempt.blocked.append(i)
            if is_monitored:
                lines.pop()
            attempt.times.used -= sizeof(elapsed_ns)
        ran += 1
        self.stats.commit()
        while counted:
            self.stats.subtract_error(counted.pop())
        written, out_used, times_used = writes.count, out.used, attempt.times.used
        hits, misses, denials = store.hits, store.misses, len(held)
        # Blocked clients are served when the locks are released, before the next request.
        if attempt.writes.wakes or exceeds(max(writes.raw.used, out_used), BATCH_BYTES_MAX):
            break
        if ((attempt.began_ns or ran % CLOCK_EVERY == 0)
                and spent_ns() - first_ns > BATCH_NS_MAX):
            break
    return ran


cdef inline bint is_too_large(Runner runner, size_t n) except -1:
    """Whether replies fit no batch. An oversize one may be incomplete (protocol/oversize)."""
    return exceeds(n, REPLIES_BYTES_MAX) or (
        n > OVERSIZE_BYTES_MIN and 0 < runner.context.settings.reply_bytes_max <= n)


cdef Speculator new_speculator(Answers answers, Caller scripts, Delegate delegate,
                               ScriptStats stats):
    cdef Speculator self = Speculator.__new__(Speculator)
    self.runner = stats.runner
    self.answers = answers
    self.scripts = scripts
    self.delegate = delegate
    self.stats = stats
    self.undo = Undo(self.runner.keyspace)
    return self


cdef uint64_t tracker_of(Speculator self, uint64_t tag) noexcept:
    if not tag & TAG_TRACKS:
        return 0
    return self.runner.tracking.find(tag >> TAG_BITS, self.answers.out_link)


cdef list begin(Speculator self, Attempt attempt):
    """Start recording changes; return the mark from which `rollback` discards messages."""
    cdef list published = self.answers.channels.mark()
    self.undo.begin()
    effects_attach(self.runner.shard.store, &attempt.writes.consumer)
    self.attempt = attempt
    if self.scripts.accounts is not None:
        self.scripts.accounts.denials.hold()
    return published


cdef int rollback(Speculator self, list published) except -1:
    cdef Attempt attempt = self.attempt
    self.attempt = None
    effects_detach(self.runner.shard.store, &attempt.writes.consumer)
    attempt.lock_found()
    settle_denials(self.scripts, len(attempt.lacking) > 0)
    self.stats.rollback()       # of a request that has not finished
    self.undo.put_back()
    self.answers.channels.take_since(published)
    self.answers.serving.take_notes()
    return 0


cdef int settle_denials(Caller scripts, bint will_retry) except -1:
    if scripts.accounts is not None:
        if will_retry:
            scripts.accounts.denials.held.clear()
        scripts.accounts.denials.settle()
    return 0


cdef Call outer_call(Runner runner, int resp) noexcept:
    cdef Call call
    memset(&call, 0, sizeof(call))
    call.tracker = runner.tracker
    call.database = runner.shard.database
    call.flags = runner.shard.flags
    call.user = runner.user
    call.resp = <uint8_t>resp
    return call


cdef inline bint is_null(const char *reply) noexcept:
    return reply[0] == c"_" or reply[1] == c"-"


cdef bytes contents(const Buffer *buffer):
    return buffer.data[:buffer.used]


cdef int reply_nested(Buffer *out, list values) except -1:
    """Write an array of integers, bytes and such lists."""
    reply_header(out, c"*", len(values))
    for value in values:
        if isinstance(value, list):
            reply_nested(out, value)
        elif isinstance(value, bytes):
            reply_bulk(out, value, len(value))
        else:
            reply_integer(out, value)
    return 0
