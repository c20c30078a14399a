"""Scripts in a shard: `redis.call` straight into run_one.

A script runs inside the `run_one` of its EVAL, with the clock frozen. Its calls are counted, timed
and logged like other commands, but their AOF records form one unit (shards/lane/effects). Clients
blocked on a key that it creates are served after it ends.

With several shards, a script may need a remote key, or one that a transaction has locked. It is
then rolled back (shards/execution/undo), and its worker runs it (router/worker/scripts/scripts).

`rehearse` executes a batch speculatively and rolls it back (router/worker/batching/batch).
"""

import logging

from lua.flags import ScriptFlags
from lua.session import ScriptSession
from persistence.migration.parcel import end_small, unpack, unpack_small
from protocol.commands import F, Place
from protocol.errors import INTERNAL_ERROR, CommandError
from protocol.probes import DONE, IN_EXEC, LACKS_KEYS, MAY_BLOCK, UNKNOWN_SCRIPT
from protocol.requests import encode
from sessions.cluster.routes import script_error
from shards.lane.context import NeedKeys

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free
from libc.string cimport memset

from lua.interpreter cimport CALL_DONE, CALL_ENDS, CALL_REFUSED, RUN_ENDED, Caller
from lua.machine cimport SCRIPT_BUSY, SCRIPT_CROSS_SLOT, SCRIPT_WROTE, Machine
from actors.ipc.page cimport WORKERS_MAX, SharedPage, page_shard
from lua.functions cimport Functions
from lua.scripts cimport (
    EVALUATE_DIGEST, EVALUATE_FUNCTION, EVALUATE_READ_ONLY, Scripts,
)
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.envelope cimport RUN_NO_TOUCH, CommandHeader
from protocol.native cimport likely, ticks, unlikely
from protocol.reply cimport Reply, reply_bulk, reply_error, reply_header, reply_integer
from protocol.slots cimport key_slot
from protocol.table cimport EXTRACT_MIGRATE, CommandSpec
from shards.execution.batch.executor cimport Executor
from shards.execution.state.locks cimport MODE_READS_ALL, Locks, Ticket
from shards.execution.batch.late_locks cimport backdate, order_of
from shards.execution.batch.parked cimport ParkedRuns, is_untouched
from shards.execution.scripts.rehearsals cimport Rehearsal, probe_keys, spent_ns
from shards.execution.scripts.writes cimport Writes
from shards.execution.call.runner cimport (
    CALL_PORT, GUARD_MEMORY, GUARD_SLOTS, Call, Runner, owns_slot, parse_command,
)
from shards.execution.call.tickets cimport ticket_of_command
from shards.execution.state.waiting cimport Transaction
from shards.execution.undo.undo cimport Undo, deferred_for, is_tentative
from sessions.buffers.queue cimport CommandQueue, split_command
from sessions.cluster.gate cimport NO_SLOT, Gate, gate_serves
from shards.keyspace.keyspace cimport Key
from sessions.stats.feed cimport Feed
from sessions.core.session cimport Session
from shards.lane.context cimport Context
from shards.lane.effects cimport AUDIENCE_ALL, effects_attach, effects_detach
from shards.lane.handler cimport (
    NATIVE_DONE, NATIVE_ELSEWHERE, Arg, Argv, NativeLane, Shard, key_at,
)

cdef enum:
    ARGS_KEEP = 4096
    # A batch is cut after the request that exceeds one of these.
    REHEARSED_BYTES_MAX = 60 << 10      # of writes, or of replies
    REHEARSED_NS_MAX = 4_000_000
    CLOCK_EVERY = 16                    # requests
    REPLIES_BYTES_MAX = 32 << 20        # a request with more is unfit

cdef dict HOW = {
    "EVAL": 0, "EVALSHA": EVALUATE_DIGEST, "FCALL": EVALUATE_FUNCTION,
    "EVAL_RO": EVALUATE_READ_ONLY, "EVALSHA_RO": EVALUATE_DIGEST | EVALUATE_READ_ONLY,
    "FCALL_RO": EVALUATE_FUNCTION | EVALUATE_READ_ONLY,
}

cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_ARBITRARY_KEYS = F.TOUCHES_ARBITRARY_KEYS
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS
cdef uint32_t FLAG_PUBSUB = F.PUBSUB
cdef uint32_t NO_WRITES = ScriptFlags.NO_WRITES
cdef uint8_t PLACE_SHARD = Place.SHARD.value
cdef uint8_t PLACE_FANOUT = Place.FANOUT.value
cdef uint8_t PLACE_ADMIN = Place.ADMIN.value
cdef uint8_t PLACE_SESSION = Place.SESSION.value
cdef bytes SOURCE = b"lua"           # who MONITOR says has called
cdef const char *NOT_HERE = b"This Redis command is not allowed from script"
cdef const char *NOT_LOCAL = b"Script attempted to access a non local key in a cluster node"
cdef const char *DOWN = b"Script attempted to execute a command while the cluster is down"
cdef const char *DOWN_READS = (
    b"Script attempted to execute a write command while the cluster is down and readonly")
cdef const char *NOT_ONE_SLOT = b"Script attempted to access keys that do not hash to the same slot"

cdef bytes NOT_WITHOUT_NATIVES = b"ERR Cross-shard scripts require 'native-lane yes'"

logger = logging.getLogger("shardis")


cdef bint leaves_node(ShardScripts scripts, const CommandSpec *spec) except -1:
    """Refuse a script's command if this cluster node does not serve its keys."""
    cdef Runner runner = scripts.runner
    cdef Gate gate = <Gate>runner.gate
    cdef Machine *m = scripts.machine
    cdef uint8_t client = scripts.inner.cluster
    cdef int32_t slot = gate.slot_of(spec, m.raw.data, m.spans, m.argc)
    cdef bytes error
    if slot == NO_SLOT:
        return False
    if slot < 0 or not gate_serves(gate, slot, spec.flags, client, runner.shard.store.now_ms):
        if slot >= 0 and not spec.flags & FLAG_PUBSUB and not owns_slot(runner, slot) and gate.routes.is_open(slot):
            return False        # another shard has the keys, so the worker will run the script
        error = gate.refusal(spec.id, m.raw.data, client)
        if error is not None:
            error = script_error(error)
            m.refusal = error
            return True
    return changes_slot(scripts, slot)


cdef bint changes_slot(ShardScripts scripts, int32_t slot) noexcept:
    """Refuse a command in a cluster if its script has used another slot before."""
    if not scripts.machine.flags & SCRIPT_CROSS_SLOT:
        if 0 <= scripts.slot != slot:
            scripts.machine.refusal = NOT_ONE_SLOT
            return True
        scripts.slot = slot
    return False


cdef Call outer_call(Runner runner, int resp) noexcept:
    """A Call with the settings of the running Python handler."""
    cdef Call call
    memset(&call, 0, sizeof(call))
    call.tracker = runner.tracker
    call.database = runner.shard.database
    call.flags = runner.shard.flags
    call.user = runner.user
    call.resp = <uint8_t>resp
    return call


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


cdef bytes error_code(bytes reply):
    return reply[1:].partition(b"\r")[0].partition(b" ")[0]


@cython.final
cdef class ShardScripts(Caller):
    """The scripts of one shard incarnation."""

    cdef Runner runner
    cdef readonly Scripts scripts
    cdef readonly Functions functions
    cdef Machine *machine               # of the script that runs, once it has called something
    cdef bint may_move                  # it may be run elsewhere
    cdef public bint is_hosted          # a script in a worker called the running command
    cdef bint is_full                   # memory was above maxmemory when it began
    cdef Call inner                     # what the script calls
    cdef Buffer args                    # storage for its Args
    # (arguments, database, RESP version, client id) -> the router's raw reply; or None
    cdef public object ask_router
    cdef object session                 # stands for the client where a command wants one
    cdef uint64_t turn                  # counts scripts;
    cdef uint64_t session_turn          # the last one for which that was wanted
    cdef int32_t slot                   # of the script's keys, at a shard's own port; -1: none yet
    cdef bint down                      # the cluster is, which concerns only that port:
    cdef bint reads_when_down           # cluster-allow-reads-when-down
    cdef ParkedRuns parked              # whose locks hold for scripts, too
    cdef list published                 # what was to be sent to subscribers before it began
    cdef Feed feed                      # None: nobody monitors
    cdef Undo undo                      # of the running script, if `may_move`
    cdef Rehearsal rehearsal            # to which it belongs; or None
    cdef bytes how                      # by command id: lua.scripts.Evaluation
    cdef Buffer outer_args              # storage for the Args of a call from Python
    # The running script's share of the stats, for a rollback:
    cdef uint32_t *calls                # owned, by command id
    cdef uint64_t call_count            # their sum
    cdef uint64_t slow_count            # entries in the slow log
    cdef list failures                  # (command id, code of its error, whether it was refused)

    def __cinit__(self, Runner runner not None, size_t bytes_max):
        self.runner = runner
        self.scripts = Scripts(runner.table, self, bytes_max)
        self.functions = Functions(runner.table, self, bytes_max)
        self.session = ScriptSession(runner.context.table, runner.context.databases, runner.context.settings)
        self.undo = Undo(runner.keyspace)
        self.calls = <uint32_t *>calloc(runner.table.count, sizeof(uint32_t))
        if self.calls == NULL:
            raise MemoryError
        self.failures = []
        self.how = bytes([HOW.get(command.name, 0) for command in runner.table.table.by_id])
        runner.shard.scripts = <void *>self
        runner.context.scripts = self

    def __dealloc__(self):
        buffer_free(&self.args)
        buffer_free(&self.outer_args)
        free(self.calls)

    def run(self, list arguments not None, int how, Reply reply not None):
        """`evaluate` for the Python handlers."""
        cdef bytes raw = encode(arguments)
        cdef Call call = outer_call(self.runner, reply.resp)
        call.id = <uint16_t>self.runner.table.lookup_list(arguments)
        call.cluster = self.runner.cluster
        parse_command(&self.outer_args, raw, len(raw), &call.argv)
        if self.evaluate(&call, how, reply.out) == NATIVE_ELSEWHERE:
            raise CommandError(NOT_WITHOUT_NATIVES)

    def probe(self, list keys not None, bint copies):
        """See SHARDIS.PROBE and SHARDIS.COPIES."""
        return probe_keys(self.runner, self.parked.serving, keys, copies)

    def lacking(self, list keys not None, list remote not None):
        """The undeclared keys that the running command may not use yet; see `Context.need`."""
        cdef Transaction transaction = self.runner.context.transaction
        cdef Key key
        if self.rehearsal is not None:
            return [] if self.rehearsal.admits_keys(keys) else keys
        if self.machine != NULL and self.may_move:
            return keys                 # a batch will lock them
        if transaction is None or transaction.ticket.mode & MODE_READS_ALL:
            return remote
        for name in keys:
            key = self.runner.keyspace.key(name, 0)
            if owns_slot(self.runner, key.slot) and not self.parked.locks.holds(transaction.ticket, key.hash):
                remote.append(name)
        return remote

    def backdate(self, int64_t position, list keys not None):
        """See SHARDIS.BACKDATE."""
        return backdate(self.runner, position, keys)

    def order(self, int shards, list keys not None):
        """See SHARDIS.ORDER."""
        return order_of(self.runner, self.parked.locks, shards, keys)

    def rehearse(self, bytes headers not None, bytes raw not None, bytes roles not None,
                 dict flags not None, bint explores, list parcels not None, Reply reply not None):
        """Run a batch with copies of other shards' keys, and roll it back; see SHARDIS.REHEARSE."""
        cdef Runner runner = self.runner
        cdef Context context = runner.context
        cdef int database = context.database
        cdef Rehearsal rehearsal = Rehearsal(
            runner, self.parked.serving, (<Transaction>context.transaction).ticket, flags, explores)
        cdef Writes writes = rehearsal.writes
        cdef Reply replies = Reply(reply.resp)
        cdef uint32_t ran = 0
        cdef list lent = [], large = []
        cdef dict aside = {}
        runner.freeze_time(runner.shard.store.now_ms)
        self.session.freeze(runner.shard.store.now_ms)
        counts = runner.counts()
        try:
            for some in parcels:
                lent += unpack_small(context, some, large, aside)
            rehearsal.large.update(large)
            runner.lend(lent)
            self.published = self.parked.answers.channels.mark()
            self.undo.begin()
            effects_attach(runner.shard.store, &writes.consumer)
            self.rehearsal = rehearsal
            if self.accounts is not None:
                self.accounts.denials.hold()
            try:
                if context.feed is None or not (<Feed>context.feed).on:     # MONITOR would see retries
                    ran = self._run_all(headers, raw, roles, replies.resp, replies.out)
            finally:
                self.rehearsal = None
                effects_detach(runner.shard.store, &writes.consumer)
                rehearsal.lock_found()
                self._settle_denials(rehearsal.lacking)
                self._end_counting(True)    # of one that has not come to its end
                self.undo.put_back()
                self.parked.answers.channels.take_since(self.published)
                self.parked.serving.take_notes()
        finally:
            context.database = database
            now_ms, runner.shard.store.now_ms = runner.shard.store.now_ms, 0    # copies do not expire
            used = [end_small(context, some) for some in parcels]
            for key in rehearsal.guessed:
                context.clear(key)
            runner.shard.store.now_ms = now_ms
            for key, parcel in aside.items():
                unpack(context, key, parcel)
            runner.end_loan()
        if rehearsal.lacking:
            outcome = [LACKS_KEYS, list(rehearsal.lacking), rehearsal.ticket.position]
        elif ran:
            outcome = [DONE, replies.take(), contents(&rehearsal.times), contents(&writes.queue.headers),
                       contents(&writes.queue.raw), used, rehearsal.blocked, ran, now_ms]
        else:
            outcome = rehearsal.refusal
        if outcome[0] != DONE:
            runner.take_back_counts(counts)
        reply_nested(reply.out, outcome)

    cdef int _settle_denials(self, bint ended) except -1:
        """Note whatever users were denied; not if it is tried again: `ended`."""
        if self.accounts is not None:
            if ended:
                self.accounts.denials.held.clear()
            self.accounts.denials.settle()
        return 0

    cdef bint _rehearse_one(self, Call *call, Buffer *out) except -1:
        """Run a command or script, given its id and RESP; False if it cannot run speculatively."""
        cdef Runner runner = self.runner
        cdef size_t start = out.used
        if runner.table.specs[call.id].flags & FLAG_SCRIPT:
            parse_command(&self.outer_args, call.argv.raw, call.argv.raw_length, &call.argv)
            return self.evaluate(call, self.how[call.id], out) != NATIVE_ELSEWHERE
        if runner.table.specs[call.id].place == PLACE_SESSION:
            self._run_in_session(call.id, call.argv.raw, call.resp, out)
            return True
        runner.load(call, &self.outer_args, call.argv.raw, call.argv.raw_length)
        if not self.rehearsal.admits(call):
            return False
        runner.depth += 1
        runner.shard.adopt = NULL
        try:
            runner.run_inline(call, out)
        except NeedKeys:
            return False
        finally:
            runner.depth -= 1
        return self.rehearsal.note(call, out.data + start, out.used - start)

    cdef uint32_t _run_all(self, bytes headers, bytes raw, bytes roles, int resp,
                           Buffer *out) except? 0xFFFFFFFF:
        """Run requests (a command, script or EXEC each) until the batch is cut; return how many."""
        cdef Rehearsal rehearsal = self.rehearsal
        cdef CommandQueue writes = rehearsal.writes.queue
        cdef Runner runner = self.runner
        cdef const CommandHeader *header = <const CommandHeader *>PyBytes_AS_STRING(headers)
        cdef const char *role = PyBytes_AS_STRING(roles)
        cdef char in_exec = IN_EXEC, may_block = MAY_BLOCK
        cdef int64_t first_ns = spent_ns()
        cdef size_t start, out_used = 0
        cdef uint64_t hits = runner.shard.store.hits, misses = runner.shard.store.misses
        cdef uint64_t begun, elapsed_ns
        cdef uint32_t i, ran = 0, written = 0
        cdef list counted = []      # errors of scripts, which their worker counts
        cdef Call call = outer_call(runner, resp)
        cdef bint fits
        call.client_id = self.parked.answers.run.client_id
        call.argv.raw = raw
        held = [] if self.accounts is None else self.accounts.denials.held
        denials = len(held)
        for i in range(<uint32_t>PyBytes_GET_SIZE(roles)):
            start = out.used
            call.id = header[i].id
            call.argv.raw_length = header[i].length
            rehearsal.began_ns = rehearsal.progress = 0
            begun = runner.begun = ticks()
            fits = self._rehearse_one(&call, out)
            elapsed_ns = <uint64_t>((ticks() - begun) * runner.ns_per_tick)
            buffer_append(&rehearsal.times, &elapsed_ns, sizeof(elapsed_ns))
            if len(held) > denials and call.client_id == 0:
                fits = False        # ACL LOG has to name the client, which only its worker knows
            call.argv.raw += header[i].length
            if runner.shard.counted:
                runner.shard.counted = False
                counted.append(error_code(out.data[start:out.used]))
            if not rehearsal.lacking and (not fits or out.used > REPLIES_BYTES_MAX):
                writes.truncate(written)
                out.used = out_used
                runner.shard.store.hits, runner.shard.store.misses = hits, misses
                del held[denials:]
                break
            if role[i] == in_exec and out.used <= REPLIES_BYTES_MAX:
                continue
            if fits and role[i] == may_block and (out.data[start] == c"_" or out.data[start + 1] == c"-"):
                out.used = start
                runner.shard.store.hits, runner.shard.store.misses = hits, misses
                if not runner.table.specs[call.id].flags & FLAG_WRITE:      # its keymiss events
                    writes.truncate(written)
                rehearsal.blocked.append(i)
                rehearsal.times.used -= sizeof(elapsed_ns)
            ran += 1
            self._end_counting(False)
            while counted:
                self._take_back_error(counted.pop())
            written, out_used = writes.count, out.used
            hits, misses, denials = runner.shard.store.hits, runner.shard.store.misses, len(held)
            # Blocked clients are served when the locks are released, before the next request.
            if rehearsal.writes.wakes or max(writes.raw.used, out_used) > REHEARSED_BYTES_MAX:
                break
            if (rehearsal.began_ns or ran % CLOCK_EVERY == 0) and spent_ns() - first_ns > REHEARSED_NS_MAX:
                break
        return ran

    cdef int evaluate(self, const Call *outer, int how, Buffer *out) noexcept:
        """Run EVAL or one of its relatives; `how`: lua.scripts.Evaluation.

        NATIVE_ELSEWHERE: nothing has happened, as it needs keys that are not here, or locked; else
        its reply, maybe an error.
        """
        cdef Runner runner = self.runner
        cdef Shard shard = runner.shard
        cdef uint64_t begun = runner.begun, next_ms_ticks = runner.next_ms_ticks
        cdef size_t start = out.used
        cdef uint64_t hits = shard.store.hits, misses = shard.store.misses
        cdef bint ended = False, holds
        memset(&self.inner, 0, sizeof(Call))
        self.inner.flags = outer.flags & (RUN_NO_TOUCH | CALL_PORT)
        self.inner.database = outer.database
        self.inner.user = outer.user
        self.inner.cluster = outer.cluster
        self.inner.client_id = outer.client_id
        self.inner.tracker = outer.tracker
        self.inner.transaction = outer.transaction
        self.inner.session = outer.session
        self.turn += 1
        self.slot = <int32_t>outer.argv.key.slot if outer.keyed else -1
        self.act_for(outer.user, outer.client_id, <Session>outer.session if outer.session != NULL else None)
        self.command = outer.id
        self.feed = runner.context.feed
        if likely(self.feed is not None and not self.feed.on):
            self.feed = None
        runner.next_ms_ticks = <uint64_t>-1     # its clock stands still
        runner.depth += 1
        runner.shard.adopt = NULL
        # With other shards beside this one, what is missing here may be there.
        self.may_move = runner.guards & GUARD_SLOTS and not outer.flags & CALL_PORT
        if self.may_move and self.parked.answers.running is not None:
            runner.script_position = self.parked.answers.running.position
        holds = self.limited and self.may_move and self.rehearsal is None
        if unlikely(holds):
            self.accounts.denials.hold()
        self.is_full = runner.guards & GUARD_MEMORY and not runner.memory_limit.make_room()
        self.scripts.is_full = self.functions.is_full = self.is_full
        self.scripts.cluster = self.functions.cluster = outer.flags & CALL_PORT or outer.cluster
        # What can't be rehearsed may well run here.
        self.scripts.may_move = self.functions.may_move = self.may_move and self.rehearsal is None
        try:
            if how & EVALUATE_FUNCTION:
                ended = self.functions.evaluate(
                    outer.argv.args, outer.argv.argc, how & EVALUATE_READ_ONLY, outer.resp, out
                ) == RUN_ENDED
            else:
                ended = self.scripts.evaluate(
                    outer.argv.args, outer.argv.argc, how, outer.resp, out) == RUN_ENDED
        except CommandError as error:
            ended = self.may_move and error.message.startswith(b"NOSCRIPT")
            out.used = start
            if not ended:
                reply_error(out, PyBytes_AS_STRING(error.message), PyBytes_GET_SIZE(error.message))
            elif self.rehearsal is not None:
                self.rehearsal.refusal = [UNKNOWN_SCRIPT]
        except Exception:
            logger.exception("Internal error while running a script")
            out.used = start
            reply_error(out, PyBytes_AS_STRING(<bytes>INTERNAL_ERROR), PyBytes_GET_SIZE(<bytes>INTERNAL_ERROR))
        if unlikely(holds):
            self._settle_denials(ended)
        if self.undo.begun and self.rehearsal is None:
            if ended:
                shard.store.hits, shard.store.misses = hits, misses
                self.undo.put_back()
                self.parked.answers.channels.take_since(self.published)
            else:
                self.undo.forget()
        if unlikely(self.feed is not None):
            if ended:
                self.feed.retract()     # its worker will note what it calls
            else:
                self.feed.settle()
            self.feed = None
        if self.rehearsal is None:
            self._end_counting(ended)
        runner.script_position = 0
        runner.depth -= 1
        runner.shard = shard
        runner.shard.counted = (
            not ended and self.machine != NULL and self.machine.counted and out.data[start] == c"-")
        self.machine = NULL
        runner.shard.store.no_touch = outer.flags & RUN_NO_TOUCH != 0
        runner.begun = begun
        runner.next_ms_ticks = next_ms_ticks
        if unlikely(self.args.size + self.outer_args.size > ARGS_KEEP * sizeof(Arg)):
            buffer_free(&self.args)
            buffer_free(&self.outer_args)
        return NATIVE_ELSEWHERE if ended else NATIVE_DONE

    cdef int call(self, Machine *m, int32_t id) noexcept:
        cdef uint64_t slow_count = self.runner.slow_count
        cdef int result
        self.machine = m
        try:
            result = self._call(id)
            if m.reply.used and self.may_move:      # it has run
                self.calls[id] += 1
                self.call_count += 1
                self.slow_count += self.runner.slow_count - slow_count
                if unlikely(m.reply.data[0] == c"-"):
                    self.failures.append((id, error_code(contents(&m.reply)), False))
            if unlikely(self.feed is not None) and m.reply.used:
                self.feed.note(id, SOURCE, self.inner.database, m.raw.data, m.spans, m.argc)
        except NeedKeys:
            return self._call_elsewhere()
        except Exception:
            logger.exception("Internal error in a command called by a script")
            m.refusal = b"internal error"
            return CALL_REFUSED
        return result

    cdef int _call(self, int32_t id) except -1:
        cdef Runner runner = self.runner
        cdef Machine *m = self.machine
        cdef const CommandSpec *spec = &runner.table.specs[id]
        cdef Call *call = &self.inner
        if unlikely(spec.place != PLACE_SHARD):
            if spec.place == PLACE_SESSION:
                return self._call_session(id)
            if self.may_move:
                return CALL_ENDS
            if spec.place != PLACE_FANOUT:
                if spec.place == PLACE_ADMIN and self.ask_router is not None:
                    return self._call_router(id)
                m.refusal = NOT_HERE
                return CALL_REFUSED
        if unlikely(self.may_move and (
                spec.extractor == EXTRACT_MIGRATE       # its worker need not hold up the shard
                or spec.flags & FLAG_ARBITRARY_KEYS)):  # SCAN: others have some, too
            return CALL_ENDS
        if unlikely(call.cluster) and leaves_node(self, spec):
            return CALL_REFUSED
        call.id = <uint16_t>id
        call.resp = m.resp
        runner.load(call, &self.args, m.raw.data, m.raw.used)
        if likely(call.keyed):
            if unlikely(runner.guards) and self.rehearsal is None and (
                    runner.is_foreign(call.argv.key.data, call.argv.key.length, call.argv.key.slot)
                    or runner.foreign(call)):
                return self._call_elsewhere()
            if unlikely(call.flags & CALL_PORT) and self._leaves_slot(call):
                return CALL_REFUSED
        elif unlikely(call.flags & CALL_PORT) and spec.flags & FLAG_PUBSUB and spec.route_at:
            # A shard channel has a slot, as a key has.
            call.argv.key.slot = key_slot(call.argv.args[1].data, call.argv.args[1].length)
            if not owns_slot(runner, call.argv.key.slot):
                return self._call_elsewhere()
            if self._leaves_slot(call):
                return CALL_REFUSED
        if unlikely(self.rehearsal is not None):
            if m.replication != AUDIENCE_ALL or not self.rehearsal.admits(call):
                return CALL_ENDS
        elif unlikely(self.may_move):
            if self._is_locked(spec, call) or (runner.script_position and is_overtaken(self, call)):
                return CALL_ENDS
            if not self.undo.begun:
                self.undo.begin()
                self.published = self.parked.answers.channels.mark()
        if unlikely(self.is_full) and self.lacks_memory(m, spec.flags):
            return CALL_REFUSED
        if spec.flags & FLAG_WRITE:
            m.flags |= SCRIPT_WROTE
        if unlikely(m.replication != AUDIENCE_ALL):
            run_restricted(runner, call, &m.reply, m.replication)
        else:
            runner.run_inline(call, &m.reply)
        if unlikely(self.rehearsal is not None) and not self.rehearsal.note(call, m.reply.data, m.reply.used):
            return CALL_ENDS
        return CALL_DONE

    cdef bint interrupt(self, Machine *m) noexcept:
        return (self.rehearsal is not None and self.rehearsal.is_slow(self.busy_ms)) or self.is_killed(m)

    cdef int _call_elsewhere(self) except -1:
        """A key is another shard's: the worker runs the whole script, or there is an error."""
        if self.may_move:
            return CALL_ENDS
        if not self._is_down():
            self.machine.refusal = NOT_LOCAL
        return CALL_REFUSED

    cdef bint _is_down(self) noexcept:
        """Whether the cluster's state refuses the command that is called at this shard's own port."""
        cdef bint writes = self.runner.table.specs[self.machine.called].flags & FLAG_WRITE != 0
        if likely(not self.down) or not self.inner.flags & CALL_PORT or (self.reads_when_down and not writes):
            return False
        self.machine.refusal = DOWN_READS if self.reads_when_down else DOWN
        return True

    cdef bint _leaves_slot(self, const Call *call) except -1:
        """Whether a node of a Redis Cluster would refuse a command for the slots of its keys."""
        cdef const Arg *key
        cdef uint32_t i
        for i in range(1, self.runner.find_keys(call.id, &call.argv)):
            key = &call.argv.args[self.runner.key_indexes[i]]
            if key_slot(key.data, key.length) != call.argv.key.slot:
                self.machine.refusal = NOT_LOCAL
                return True
        return self._is_down() or changes_slot(self, call.argv.key.slot)

    cdef bint _is_locked(self, const CommandSpec *spec, const Call *call) except -1:
        """Whether a transaction has locked what a command needs. Nobody waits in the middle of a script."""
        cdef Ticket ticket
        cdef Ticket running = self.parked.answers.running
        cdef Locks locks = self.parked.locks
        if likely(locks.tickets == 0) or is_untouched(self.parked, spec, &call.argv.key):
            return False
        cdef CommandHeader header = CommandHeader(call.argv.raw_length, 0, 0, call.id, 0)
        ticket = ticket_of_command(self.runner, &header, call.argv.raw, None)
        return locks.blocks(ticket) and (running is None or not locks.frees(running, ticket))

    cdef int _call_session(self, int32_t id) except -1:
        """A command that no key or shard is needed for."""
        cdef Machine *m = self.machine
        session = self.session
        if self.session_turn != self.turn:
            self.session_turn = self.turn
            session.freeze(self.runner.shard.store.now_ms)
            session.come_by(<Session>self.inner.session if self.inner.session != NULL else None)
        if m.flags & SCRIPT_BUSY:
            session.freeze()
        session.database = self.inner.database
        self._run_in_session(id, m.raw.data, m.resp, &m.reply)
        self.inner.database = session.database
        self.runner.note_unblocked(<uint16_t>id, &m.reply)
        return CALL_DONE

    cdef int _run_in_session(self, int32_t id, const char *raw, int resp, Buffer *out) except -1:
        cdef Reply reply = Reply(resp)
        cdef size_t start = out.used
        self.session.resp = resp
        reply.out = out
        try:
            self.runner.table.table.by_id[id].handler(self.session, split_command(raw), reply)
        except CommandError as error:
            out.used = start
            reply.error(error.message)
        return 0

    cdef int _call_router(self, int32_t id) except -1:
        """INFO and its like: the router answers, and may want this shard's own figures for that."""
        cdef Runner runner = self.runner
        cdef Machine *m = self.machine
        cdef int64_t now_ms = runner.shard.store.now_ms
        cdef uint64_t begun = runner.begun, next_ms_ticks = runner.next_ms_ticks
        try:
            answer = self.ask_router(
                split_command(m.raw.data), self.inner.database, m.resp, self.inner.client_id)
        finally:
            runner.shard.store.now_ms = now_ms
            runner.begun = begun
            runner.next_ms_ticks = next_ms_ticks
        buffer_append(&m.reply, PyBytes_AS_STRING(answer), PyBytes_GET_SIZE(answer))
        return CALL_ENDS if self.is_killed(m) else CALL_DONE

    cdef void note_refusal(self, Machine *m) noexcept:
        """Count it as redis-server counts an error that a script has caused."""
        cdef bytes text = m.refusal
        self.machine = m
        code = text[1:].partition(b" ")[0] if text.startswith(b"-") else b"ERR"
        self.runner.errors[code] = self.runner.errors.get(code, 0) + 1
        if m.called >= 0:
            self.runner.rejected[m.called] += 1
        if self.may_move:
            self.failures.append((m.called, code, True))

    cdef int _end_counting(self, bint ended) except -1:
        """The script is over; `ended`: it runs elsewhere, where all that it calls is counted anew."""
        cdef Runner runner = self.runner
        cdef int32_t id
        if not (self.call_count or self.failures):
            return 0
        if ended:
            runner.commands_processed -= self.call_count
            runner.truncate_slow_log(runner.slow_count - self.slow_count)
            for id in range(<int32_t>runner.table.count):
                runner.calls[id] -= self.calls[id]
            for id, code, refused in self.failures:
                self._take_back_error(code)
                if not refused:
                    runner.failed[id] -= 1
                elif id >= 0:
                    runner.rejected[id] -= 1
        memset(self.calls, 0, runner.table.count * sizeof(uint32_t))
        self.call_count, self.slow_count, self.failures = 0, 0, []
        return 0

    cdef int _take_back_error(self, bytes code) except -1:
        self.runner.errors[code] -= 1
        if not self.runner.errors[code]:
            del self.runner.errors[code]
        return 0

    @property
    def deprecated_api(self):
        return self.runner.context.settings.lua_enable_deprecated_api

    @property
    def runs(self):
        """Whether a script has called the present command."""
        return self.machine != NULL or self.is_hosted

    def only_reads(self, bytes how not None, bytes name not None):
        """Whether a script (EVALSHA) or a function (FCALL) declares no-writes; None: it is not known."""
        flags = self.flags_of(how, name)
        return None if flags is None else flags & NO_WRITES != 0

    def flags_of(self, bytes how not None, bytes name not None):
        """The ScriptFlags of a script (EVALSHA) or a function (FCALL), or None if it is unknown."""
        if how == b"FCALL":
            function = self.functions.function(name)
            return None if function is None else function.flags
        return self.scripts.flags_of(name)

    def join_cluster(self, cluster):
        """Let all scripts see that the server is a cluster node."""
        self.session.server_cluster = cluster

    def set_down(self, bint down, bint reads_when_down):
        """At this shard's own port scripts may not reach keys while the cluster is down, or not write."""
        self.down = down
        self.reads_when_down = reads_when_down

    @property
    def statistics(self):
        """For INFO: see router.stats.ShardStats."""
        libraries = self.functions.libraries.values()
        return {
            "lua_bytes": self.scripts.interpreter.used,
            "scripts": len(self.scripts),
            "script_bytes": self.scripts.bytes,
            "function_lua_bytes": self.functions.used,
            "functions": sum([len(library.functions) for library in libraries]),
            "libraries": len(libraries),
            "library_bytes": sum([len(library.code) for library in libraries]),
        }

    def functions_to_change(self):
        """The libraries, saved first if the running transaction may be rolled back."""
        if is_tentative(self.runner.shard.store):
            deferred_for(self.runner.shard.store, SavedLibraries).save(self.functions)
        return self.functions

    def join(self, Executor executor not None, SharedPage page=None, notes=None, int index=0):
        """Mind what is locked in this shard, and tell the server of scripts that run for long."""
        self.parked = executor.parked
        self.page = page
        self.notes = notes
        if page is not None:
            self.process = <int>WORKERS_MAX + index
            self.figures = page_shard(page, index)


cdef bint is_overtaken(ShardScripts scripts, const Call *call) except -1:
    """Whether a later request has used an undeclared key while the script waited for its locks."""
    cdef Ticket ticket = scripts.parked.answers.running
    cdef Runner runner = scripts.runner
    cdef Key key
    cdef uint32_t i
    for i in range(runner.find_keys(call.id, &call.argv)):
        key_at(&runner.shard, &call.argv.args[runner.key_indexes[i]], &key)
        if (not scripts.parked.locks.holds(ticket, key.hash)
                and runner.last_used(key.hash) > ticket.position):
            return True
    return False


class SavedLibraries:
    """The libraries as they were before a transaction in undo mode changed them."""

    functions = None

    def save(self, functions):
        if self.functions is None:
            self.functions, self.codes = functions, functions.codes

    def commit(self):
        pass

    def rollback(self):
        limited, self.functions.limited = self.functions.limited, False
        self.functions.restore(self.codes, b"FLUSH")
        self.functions.limited = limited


cdef int run_restricted(Runner runner, Call *call, Buffer *out, int audience) except -1:
    """`run_one` after redis.set_repl has excluded the AOF, the replicas or both."""
    with runner.context.effects.only(audience):
        return runner.run_inline(call, out)


cdef int evaluate(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    """The native handler of EVAL and its relatives."""
    cdef ShardScripts scripts = <ShardScripts>shard.scripts
    cdef const Call *call = <const Call *>argv      # its first field
    return scripts.evaluate(call, scripts.how[call.id], out)


def register(NativeLane lane not None):
    for name in HOW:
        lane.add(name, evaluate)
