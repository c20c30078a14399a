"""Scripts in a shard: `redis.call` straight into run_one.

A script runs inside the `run_one` of its EVAL, with the clock frozen. Its calls are counted, timed
and logged like other commands, but their AOF records form one unit (shards/lane/effects). Clients
blocked on a key that it creates are served after it ends.

With several shards, a script may need a remote key, or one that a transaction has locked. It is
then rolled back (shards/execution/undo), and its worker runs it (router/worker/scripts/scripts).

The undo log also runs while script-time-limit is set, or while a script could use up the free
memory (lua/memory_watch), so that it can be stopped.

The only shard of a server also runs the scripts of a worker's transaction: see SHARDIS.EVAL.

In a batch (shards/execution/speculation), the running attempt decides which calls may run.
"""

import logging

from lua.held_log import HeldLog
from lua.session import ScriptSession
from protocol.commands import F, Place, allows_rollback
from protocol.errors import CROSS_SLOT, INTERNAL_ERROR, CommandError
from protocol.probes import UNKNOWN_SCRIPT
from sessions.cluster.routes import script_error
from shards.execution.batch.subscribing import register as register_subscribing
from shards.execution.scripts.calls import register as register_calls
from shards.execution.speculation.lock_queries import LockQueries
from shards.execution.state.watches import register as register_watches
from shards.lane.context import NeedKeys

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from libc.stdint cimport int32_t, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memset

from lua.interpreter cimport CALL_DONE, CALL_ENDS, CALL_REFUSED, RUN_ENDED, Caller, Interpreter
from lua.machine cimport SCRIPT_BUSY, SCRIPT_CROSS_SLOT, SCRIPT_WROTE, Machine
from actors.ipc.page cimport WORKERS_MAX, SharedPage, atomic_add, page_shard
from actors.ipc.script_removals cimport script_removals
from lua.functions cimport Functions
from lua.run_state cimport RunState, change_since, save_state, undo_change
from lua.scripts cimport (
    EVALUATE_DIGEST, EVALUATE_FUNCTION, EVALUATE_READ_ONLY, Scripts,
)
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.confined cimport is_confined
from protocol.envelope cimport RUN_ATOMIC, RUN_INTERNAL, RUN_MULTI, RUN_NO_TOUCH, CommandHeader
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, likely, ticks, unlikely
from protocol.reply cimport Reply, reply_error
from protocol.slots cimport key_slot
from protocol.table cimport EXTRACT_MIGRATE, CommandSpec
from protocol.unlimited cimport RUN_UNLIMITED
from shards.execution.batch.executor cimport Executor
from shards.execution.state.locks cimport Locks, Ticket
from shards.execution.batch.parked cimport ParkedRuns, is_untouched
from shards.execution.call.runner cimport (
    CALL_PORT, GUARD_MEMORY, GUARD_SLOTS, Call, Runner, owns_slot,
)
from shards.execution.call.script_stats cimport ScriptStats, error_code
from shards.execution.call.tickets cimport ticket_of_command
from shards.execution.speculation.attempt cimport Attempt
from shards.execution.speculation.speculator cimport Speculator, new_speculator, settle_denials
from shards.execution.undo.undo cimport Undo, deferred_for, is_tentative
from sessions.buffers.queue cimport split_command
from sessions.cluster.gate cimport NO_SLOT, Gate, gate_refresh, gate_serves
from shards.keyspace.keyspace cimport Key, Store
from sessions.stats.feed cimport Feed
from sessions.core.session cimport Session
from shards.lane cimport wall_clock
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context, arg_list
from shards.lane.effects cimport AUDIENCE_ALL
from shards.lane.handler cimport (
    NATIVE_DONE, NATIVE_ELSEWHERE, Arg, Argv, NativeLane, Shard, key_at,
)

cdef enum:
    ARGS_KEEP = 4096
    SPECULATED_MAX = 16     # batches whose changes to the Lua state can still be undone

# Of an undo log that is only kept to stop a script. It includes deleted values.
UNDO_BYTES_MAX = 2 << 30

cdef dict HOW = {
    "EVAL": 0, "EVALSHA": EVALUATE_DIGEST, "FCALL": EVALUATE_FUNCTION,
    "EVAL_RO": EVALUATE_READ_ONLY, "EVALSHA_RO": EVALUATE_DIGEST | EVALUATE_READ_ONLY,
    "FCALL_RO": EVALUATE_FUNCTION | EVALUATE_READ_ONLY,
}

cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_ARBITRARY_KEYS = F.TOUCHES_ARBITRARY_KEYS
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS
cdef uint32_t FLAG_PUBSUB = F.PUBSUB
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
        if (slot >= 0 and not spec.flags & FLAG_PUBSUB and not owns_slot(runner, slot)
                and gate.routes.is_open(slot)):
            return False        # another shard has the keys, so the worker will run the script
        error = gate.refusal(spec.id, m.raw.data, client)
        if error is not None:
            error = script_error(error, runner.table.table.by_id[spec.id].name)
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


@cython.final
cdef class WorkerScript:
    """The state of one SHARDIS.EVAL."""

    cdef str obstacle                   # why its transaction cannot be rolled back; or ""
    cdef bytes stop_error
    cdef list shown                     # id, database and RESP of each call, for MONITOR


@cython.final
cdef class ShardScripts(Caller):
    """The scripts of one shard incarnation."""

    cdef Runner runner
    cdef readonly Scripts scripts
    cdef readonly Functions functions
    cdef Machine *machine               # of the script that runs, once it has called something
    cdef bint may_move                  # it may be run elsewhere
    cdef bint is_undoable               # the undo log covers its calls; always if `may_move`
    cdef str why_not_undoable
    cdef public uint64_t undo_bytes_max
    cdef uint64_t kept_before           # in other undo logs
    cdef Py_ssize_t guarded_calls       # see `guard`
    cdef dict calls                     # since then, by the hash of a script's name or text
    cdef int64_t data_before            # `data_bytes` when the script began
    cdef bytes reversible               # by command id
    # For a rerun of their EXEC: {address of the command: (error, ticks)} of stopped scripts.
    cdef readonly dict stopped
    cdef public object runaways         # a Runaways; None without an event loop
    cdef public bint is_hosted          # a script in a worker called the running command
    cdef WorkerScript for_worker        # or None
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
    cdef readonly Undo undo             # of the running script or its EXEC, if `is_undoable`
    cdef Attempt attempt                # the speculative execution that it is part of; or None
    cdef bytes how                      # by command id: lua.scripts.Evaluation
    cdef ScriptStats stats
    cdef size_t lua_bytes               # as last reported
    cdef object held                    # the running script's HeldLog, or None
    cdef object hold_line               # `_hold_line`, bound once
    cdef dict speculated                # Traces by transaction id, oldest first
    cdef readonly Speculator speculator
    cdef readonly object lock_queries

    def __cinit__(self, Runner runner not None, size_t bytes_max):
        self.runner = runner
        self.scripts = Scripts(runner.table, self, bytes_max)
        self.functions = Functions(runner.table, self, bytes_max)
        self.session = ScriptSession(
            runner.context.table, runner.context.databases, runner.context.settings)
        self.undo = Undo(runner.keyspace)
        self.stats = ScriptStats(runner)
        self.hold_line = self._hold_line
        self.speculated = {}
        self.how = bytes([HOW.get(command.name, 0) for command in runner.table.table.by_id])
        self.reversible = bytes(map(allows_rollback, runner.table.table.by_id))
        self.stopped = {}
        self.undo_bytes_max = UNDO_BYTES_MAX
        runner.shard.scripts = <void *>self
        runner.context.scripts = self

    def __dealloc__(self):
        buffer_free(&self.args)

    def guard(self, Py_ssize_t calls):
        """Give each script's next so many calls an undo log, because they could fill the memory."""
        self.guarded_calls, self.calls = calls, {}

    def lacking(self, list keys not None, remote_of not None):
        """The undeclared keys that the running command may not use yet; see `Context.need`."""
        if self.speculator is None:     # nothing is ever locked
            return remote_of(keys)
        if self.speculator.attempt is not None:
            return [] if self.speculator.attempt.admits_keys(keys) else keys
        if self.machine != NULL and self.may_move:
            return keys                 # a batch will lock them
        return remote_of(keys) + self.lock_queries.unlocked(keys)

    cdef int evaluate(self, const Call *outer, int how, Buffer *out) noexcept:
        """Run EVAL or one of its relatives; `how`: lua.scripts.Evaluation.

        NATIVE_ELSEWHERE: nothing has happened, as it needs keys that are not here, or locked; else
        its reply, maybe an error.
        """
        cdef Runner runner = self.runner
        cdef Shard shard = runner.shard
        cdef uint64_t begun = runner.begun, next_ms_ticks = runner.next_ms_ticks
        cdef bint in_block = self.undo.begun    # its EXEC commits or rolls back
        cdef bint in_exec = outer.flags & RUN_ATOMIC or (
            outer.flags & CALL_PORT and outer.flags & RUN_MULTI)
        cdef size_t start = out.used
        cdef uint64_t hits = shard.store.hits, misses = shard.store.misses
        cdef bint ended = False, is_stopped, holds
        cdef Interpreter interpreter = None     # only if the run may be discarded
        cdef RunState state
        if unlikely(in_block) and <size_t>outer.argv.raw in self.stopped:
            message, elapsed = self.stopped[<size_t>outer.argv.raw]
            reply_error(out, message, len(message))
            runner.begun -= <uint64_t>elapsed      # for the slow log
            return NATIVE_DONE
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
        self.act_for(outer.user, outer.client_id,
                     <Session>outer.session if outer.session != NULL else None)
        self.command = outer.id
        self.feed = runner.context.feed
        if likely(self.feed is not None and not self.feed.on) or self.for_worker is not None:
            self.feed = None
        runner.next_ms_ticks = <uint64_t>-1     # its clock stands still
        runner.depth += 1
        runner.shard.adopt = NULL
        # With other shards beside this one, what is missing here may be there.
        self.may_move = runner.guards & GUARD_SLOTS and not outer.flags & CALL_PORT and not (
            outer == &self.parked.answers.call and is_confined(&self.parked.answers.run)
        ) and self.for_worker is None
        if self.may_move and self.parked.answers.running is not None:
            runner.script_position = self.parked.answers.running.position
        holds = self.limited and self.may_move and self.attempt is None
        if unlikely(holds):
            self.accounts.denials.hold()
        # As in Redis, an EXEC checks the limit once, before its first command.
        if runner.guards & GUARD_MEMORY and not in_exec:
            runner.memory_limit.make_room()
        if self.attempt is not None:
            in_exec = self.attempt.in_exec
        elif not in_exec:
            runner.request_us = 0
        self.is_full = runner.guards & GUARD_MEMORY and runner.memory_limit.is_full
        self.scripts.is_full = self.functions.is_full = self.is_full and not in_exec
        self.scripts.cluster = self.functions.cluster = outer.flags & CALL_PORT or outer.cluster
        # What cannot run speculatively may well run here.
        self.scripts.may_move = self.functions.may_move = self.may_move and self.attempt is None
        start_clock(self, outer)
        if self.is_undoable:
            interpreter = interpreter_of(self, how)
        if interpreter is not None:
            save_state(interpreter, &state)
            if self.may_move:
                interpreter.log = self.hold_line
        try:
            if how & EVALUATE_FUNCTION:
                if is_tentative(shard.store):
                    tentative_runs(self).functions.add(
                        outer.argv.args[1].data[:outer.argv.args[1].length])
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
            elif self.attempt is not None:
                self.attempt.refusal = [UNKNOWN_SCRIPT]
        except Exception:
            logger.exception("Internal error while running a script")
            out.used = start
            reply_error(out, PyBytes_AS_STRING(<bytes>INTERNAL_ERROR),
                        PyBytes_GET_SIZE(<bytes>INTERNAL_ERROR))
        self.deadline_ns = 0
        is_stopped = self.stop_error is not None
        if unlikely(is_stopped):
            ended = settle_stop(self, outer, in_block, ticks() - begun, out)
        if unlikely(holds):
            settle_denials(self, ended)
        if self.undo.begun and not in_block:
            if ended:
                shard.store.hits, shard.store.misses = hits, misses
            if ended or is_stopped:
                self.undo.put_back()
                self.parked.answers.channels.take_since(self.published)
            else:
                self.undo.forget()
        if interpreter is not None:
            interpreter.log = None
            change = change_since(interpreter, &state)
            if unlikely(change is not None or self.held is not None):
                settle_trace(self, how, change, ended or is_stopped)
        if unlikely(self.feed is not None):
            if ended:
                self.feed.retract()     # its worker will note what it calls
            else:
                self.feed.settle()
            self.feed = None
        if self.attempt is None and self.may_move:
            if ended:
                self.stats.rollback()
            else:
                self.stats.commit()
        runner.script_position = 0
        runner.depth -= 1
        runner.shard = shard
        runner.shard.counted = (
            not ended and self.machine != NULL and self.machine.counted and out.data[start] == c"-")
        self.machine = NULL
        runner.shard.store.no_touch = outer.flags & RUN_NO_TOUCH != 0
        runner.begun = begun
        runner.next_ms_ticks = next_ms_ticks
        if unlikely(self.args.size > ARGS_KEEP * sizeof(Arg)):
            buffer_free(&self.args)
        return NATIVE_ELSEWHERE if ended else NATIVE_DONE

    cdef int call(self, Machine *m, int32_t id) noexcept:
        cdef uint64_t slow_count = self.runner.slow_count
        cdef int result
        self.machine = m
        try:
            result = self._call(id)
            if m.reply.used and self.may_move:      # it has run
                self.stats.calls[id] += 1
                self.stats.call_count += 1
                self.stats.slow_count += self.runner.slow_count - slow_count
                if unlikely(m.reply.data[0] == c"-"):
                    self.stats.failures.append((id, error_code(m.reply.data[:m.reply.used]), False))
            if unlikely(self.feed is not None) and m.reply.used:
                self.feed.note(id, SOURCE, self.inner.database, m.raw.data, m.spans, m.argc)
            if unlikely(self.for_worker is not None) and m.reply.used:
                show_to_worker(self, id)
        except NeedKeys:
            return self._call_elsewhere()
        except Exception:
            logger.exception("Internal error in a command called by a script")
            m.refusal = b"internal error"
            return CALL_REFUSED
        if unlikely(self.is_undoable and not self.may_move) and (
                self.runner.shard.store.kept.bytes > self.kept_before + self.undo_bytes_max):
            end_undo(self, f"its undo log has exceeded {self.undo_bytes_max} bytes")
        return CALL_ENDS if result != CALL_ENDS and ends_after_call(self, m) else result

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
                    check_reversible(self, id)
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
            if unlikely(runner.guards) and self.attempt is None and (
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
        if unlikely(self.attempt is not None):
            if m.replication != AUDIENCE_ALL or not self.attempt.admits(call):
                return CALL_ENDS
        elif unlikely(self.may_move):
            if self._is_locked(spec, call) or (runner.script_position and is_overtaken(self, call)):
                return CALL_ENDS
            begin_undo(self)
        elif unlikely(self.is_undoable) and check_reversible(self, id):
            begin_undo(self)
        if unlikely(self.is_full) and self.lacks_memory(m, spec.flags):
            return CALL_REFUSED
        if spec.flags & FLAG_WRITE:
            m.flags |= SCRIPT_WROTE
        runner.begun = ticks()      # the Lua code before it is not this command's time
        if unlikely(m.replication != AUDIENCE_ALL):
            run_restricted(runner, call, &m.reply, m.replication)
        else:
            runner.run_inline(call, &m.reply)
        if unlikely(self.attempt is not None) and not self.attempt.note(
                call, m.reply.data, m.reply.used):
            return CALL_ENDS
        return CALL_DONE

    cdef bint interrupt(self, Machine *m) noexcept:
        if m.flags & SCRIPT_BUSY:       # as in Redis, TIME advances only here
            self.session.now_us = self.runner.read_time(True)
        if self.attempt is not None:    # never busy: it would escape a kill by moving to its worker
            return is_too_slow_for_batch(self)
        if self.held is not None and (m.flags & SCRIPT_BUSY or self.held.is_due()):
            self.held.write()
            self.held = None
        return self.is_killed(m)

    cdef bytes check_memory(self):
        cdef bytes reason = Caller.check_memory(self)
        if reason is None or self.may_move or self.limit_ms or not is_undo_log_the_cause(self):
            return reason
        end_undo(self, "its undo log did not fit in memory")
        return None

    cdef str obstacle(self):
        return None if self.is_undoable else self.why_not_undoable

    def _hold_line(self, *line):
        self.held = self.held or HeldLog()
        self.held.lines.append(line)

    def discard_speculation(self, transaction_id, list functions not None):
        """See SHARDIS.DISCARD."""
        undo_traces(self, self.speculated.pop(transaction_id, []))
        for name in functions:
            self.functions.discard_run(name)

    cdef int _call_elsewhere(self) except -1:
        """A key is another shard's: the worker runs the whole script, or there is an error."""
        if self.may_move:
            return CALL_ENDS
        if not self._is_down():
            self.machine.refusal = NOT_LOCAL
        return CALL_REFUSED

    cdef bint _is_down(self) noexcept:
        """Whether the cluster's state refuses the running command at this shard's own port."""
        cdef bint writes = self.runner.table.specs[self.machine.called].flags & FLAG_WRITE != 0
        if likely(not self.down) or not self.inner.flags & CALL_PORT or (
                self.reads_when_down and not writes):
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
                error = script_error(CROSS_SLOT, self.runner.table.table.by_id[call.id].name)
                self.machine.refusal = error
                return True
        return self._is_down() or changes_slot(self, call.argv.key.slot)

    cdef bint _is_locked(self, const CommandSpec *spec, const Call *call) except -1:
        """Whether a transaction has locked what a command needs. A script cannot wait for it."""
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
            session.now_us = self.runner.read_time()
            session.come_by(<Session>self.inner.session if self.inner.session != NULL else None)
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
        cdef int64_t now_ms = runner.shard.store.now_ms, lag_ms = wall_clock.expiry_lag_ms
        cdef uint64_t begun = runner.begun, next_ms_ticks = runner.next_ms_ticks
        try:
            answer = self.ask_router(
                split_command(m.raw.data), self.inner.database, m.resp, self.inner.client_id)
        finally:
            runner.shard.store.now_ms, wall_clock.expiry_lag_ms = now_ms, lag_ms
            runner.begun = begun
            runner.next_ms_ticks = next_ms_ticks
        buffer_append(&m.reply, PyBytes_AS_STRING(answer), PyBytes_GET_SIZE(answer))
        return CALL_ENDS if self.is_killed(m) else CALL_DONE

    cdef void note_refusal(self, Machine *m) noexcept:
        """Count it as redis-server counts an error that a script has caused."""
        self.machine = m
        self.stats.reject(m.called, m.refusal, self.may_move)

    @property
    def deprecated_api(self):
        return self.runner.context.settings.lua_enable_deprecated_api

    @property
    def runs(self):
        """Whether a script has called the present command."""
        return self.machine != NULL or self.is_hosted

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
        """While the cluster is down, scripts at this shard's port may use no keys, or only read."""
        self.down = down
        self.reads_when_down = reads_when_down

    def reset_statistics(self):
        self.scripts.evicted = 0

    @property
    def statistics(self):
        """For INFO: see router.stats.ShardStats."""
        libraries = self.functions.libraries.values()
        if self.scripts.interpreter.machine.used != self.lua_bytes:
            self.lua_bytes = self.scripts.interpreter.used      # this collects the garbage
        return {
            "lua_bytes": self.lua_bytes,
            "scripts": len(self.scripts),
            "evicted_scripts": self.scripts.evicted,
            "script_bytes": self.scripts.bytes,
            "function_lua_bytes": self.functions.used,
            "functions": sum([len(library.functions) for library in libraries]),
            "libraries": len(libraries),
            "library_bytes": sum([len(library.code) for library in libraries]),
        }

    def deferred(self, type kind):
        """The undo log's instance of a class (see undo.pxd); None if nothing can be rolled back."""
        if is_tentative(self.runner.shard.store):
            return deferred_for(self.runner.shard.store, kind)
        return None

    def functions_to_change(self):
        """The libraries, saved first if the running transaction may be rolled back."""
        if is_tentative(self.runner.shard.store):
            deferred_for(self.runner.shard.store, SavedLibraries).save(self.functions)
        return self.functions

    def join(self, Executor executor not None, SharedPage page=None, notes=None, int index=0):
        """Mind what is locked in this shard, and tell the server of scripts that run for long."""
        self.parked = executor.parked
        if executor.inbox.rounds is not None:
            self.share_state(executor.inbox.rounds)
            atomic_add(script_removals(executor.inbox.rounds), 1)   # it starts without any
        self.speculator = new_speculator(executor.answers, self, speculate, self.stats)
        self.lock_queries = LockQueries(self.runner, executor.serving)
        self.page = page
        self.notes = notes
        if page is not None:
            self.process = <int>WORKERS_MAX + index
            self.figures = page_shard(page, index)


cdef inline bytes script_of(const Call *outer):
    return outer.argv.args[1].data[:outer.argv.args[1].length]


cdef bint is_guarded(ShardScripts scripts, const Call *outer) noexcept:
    script = hash(script_of(outer))
    cdef Py_ssize_t calls = scripts.calls.get(script, 0)
    if calls < scripts.guarded_calls:
        scripts.calls[script] = calls + 1
    return calls < scripts.guarded_calls


cdef void start_clock(ShardScripts scripts, const Call *outer) noexcept:
    """Apply script-time-limit. An exempt script keeps its undo log, for SCRIPT KILL ROLLBACK."""
    cdef Store *store = scripts.runner.shard.store
    cdef int64_t limit_ms = scripts.limit_ms
    scripts.begin_checks()
    scripts.is_undoable = scripts.may_move
    scripts.why_not_undoable = "it has no undo log"
    if unlikely(scripts.for_worker is not None):
        scripts.why_not_undoable = scripts.for_worker.obstacle
        scripts.is_undoable = not scripts.why_not_undoable
    elif store.replaying or likely(limit_ms == 0) and not (
            scripts.guarded_calls and is_guarded(scripts, outer)):
        return
    scripts.is_undoable |= not is_tentative(store)
    scripts.kept_before = store.kept.bytes
    scripts.data_before = data_bytes(store)
    if limit_ms and not outer.flags & RUN_UNLIMITED:
        if scripts.runaways is not None and scripts.runaways.stops and scripts.for_worker is None:
            limit_ms = scripts.runaways.limit_ms(script_of(outer), limit_ms)
        scripts.deadline_ns = clock_ns(CLOCK_MONOTONIC) + limit_ms * 1_000_000


cdef inline int64_t data_bytes(const Store *store) noexcept:
    return <int64_t>store.used_memory - <int64_t>store.kept.bytes


cdef bint is_undo_log_the_cause(ShardScripts scripts) noexcept:
    """Whether the undo log is most of what a script holds, as when it replaces keys."""
    cdef Store *store = scripts.runner.shard.store
    if not scripts.undo.begun:
        return False
    cdef int64_t growth = data_bytes(store) - scripts.data_before + <int64_t>scripts.machine.used
    return growth < <int64_t>(store.kept.bytes - scripts.kept_before)


cdef inline bint ends_after_call(ShardScripts scripts, Machine *m) noexcept:
    if unlikely(0 < scripts.deadline_ns <= clock_ns(CLOCK_MONOTONIC)):
        return scripts.interrupt(m)
    if likely(not scripts.is_check_due()):
        return False
    # Slow calls are no reason to leave a batch: they would be slower from a worker.
    return scripts.is_killed(m) if scripts.attempt is None else scripts.check_memory() is not None


cdef inline int begin_undo(ShardScripts scripts) except -1:
    if not scripts.undo.begun and scripts.for_worker is None:   # else its transaction has one
        scripts.undo.begin()
        scripts.published = scripts.runner.context.channels.mark()
    return 0


cdef void end_undo(ShardScripts scripts, str reason) noexcept:
    """Commit what a script that cannot move has written so far. It cannot be stopped any more."""
    scripts.is_undoable = False
    scripts.why_not_undoable = reason
    scripts.undo.forget()


cdef inline bint check_reversible(ShardScripts scripts, int32_t id) except -1:
    """Call this before a command runs. Returns whether the script can still be rolled back."""
    if scripts.is_undoable and unlikely(not (<const char *>scripts.reversible)[id]):
        name = scripts.runner.table.table.by_id[id].name.replace("|", " ")
        end_undo(scripts, f"{name} cannot be undone")
    return scripts.is_undoable


cdef bint is_too_slow_for_batch(ShardScripts scripts) noexcept:
    """Whether its worker should run it instead. Only that knows whether the time limit applies."""
    cdef int64_t patience_ms = scripts.busy_ms
    if scripts.check_memory() is not None:
        return True
    if scripts.deadline_ns:
        if clock_ns(CLOCK_MONOTONIC) >= scripts.deadline_ns:
            return True
        patience_ms = min(patience_ms or scripts.limit_ms, scripts.limit_ms)
    return scripts.attempt.is_slow(patience_ms)


cdef bint settle_stop(ShardScripts scripts, const Call *outer, bint in_block, uint64_t elapsed,
                      Buffer *out) except -1:
    """Answer a script that was stopped. True: its EXEC has to be rolled back and rerun instead."""
    if scripts.held is not None:
        scripts.held.write()
        scripts.held = None
    if scripts.for_worker is not None:
        scripts.for_worker.stop_error = scripts.report_stop()
        return False
    if scripts.runaways is not None:
        scripts.stop_error = scripts.runaways.note_stop(
            script_of(outer), scripts.limit_ms, scripts.stop_error)
    cdef bytes message = scripts.report_stop()
    if in_block:
        scripts.stopped[<size_t>outer.argv.raw] = message, elapsed
    else:
        reply_error(out, message, len(message))
    return in_block


cdef bint speculate(Caller caller, const Call *call, Buffer *out) except -1:
    """The speculator's Delegate."""
    cdef ShardScripts scripts = <ShardScripts>caller
    cdef int status
    if scripts.runner.table.specs[call.id].place == PLACE_SESSION:
        scripts.session.now_us = scripts.runner.read_time()
        scripts._run_in_session(call.id, call.argv.raw, call.resp, out)
        return True
    scripts.attempt = scripts.speculator.attempt
    status = scripts.evaluate(call, scripts.how[call.id], out)
    scripts.attempt = None
    return status != NATIVE_ELSEWHERE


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


@cython.final
cdef class Trace:
    """What one run has left outside the keyspace."""

    cdef int how                # selects the interpreter; a reference would outlive SCRIPT FLUSH
    cdef bytes change           # see lua/run_state; or None
    cdef object held            # a HeldLog, or None
    cdef size_t times_used      # its place in a speculative execution: see Attempt.times


cdef inline Interpreter interpreter_of(ShardScripts scripts, int how):
    """None for a function while there are no libraries."""
    return scripts.functions.interpreter if how & EVALUATE_FUNCTION else scripts.scripts.interpreter


cdef int undo_traces(ShardScripts scripts, list traces) except -1:
    cdef Trace trace
    for trace in reversed(traces):
        undo_change(interpreter_of(scripts, trace.how), trace.change)
    return 0


cdef int settle_trace(ShardScripts scripts, int how, bytes change, bint is_discarded) except -1:
    """Undo or keep what a run has left, or defer that to the end of its EXEC or batch."""
    cdef Trace trace
    held, scripts.held = scripts.held, None
    if is_discarded:
        undo_change(interpreter_of(scripts, how), change)
    elif is_tentative(scripts.runner.shard.store):
        trace = Trace.__new__(Trace)
        trace.how, trace.change, trace.held = how, change, held
        if scripts.attempt is not None:
            trace.times_used = scripts.attempt.times.used
        tentative_runs(scripts).traces.append(trace)
    elif held is not None:
        held.write()
    return 0


@cython.final
cdef class TentativeRuns:
    """The scripts that an EXEC or a speculative execution has run."""

    cdef ShardScripts scripts
    cdef Attempt attempt
    cdef set functions          # names
    cdef list traces
    cdef str obstacle           # why a worker may no longer roll them back; or None

    def commit(self):
        cdef Trace trace
        for trace in self.traces:
            if trace.held is not None:
                trace.held.write()
                trace.held = None

    def rollback(self):
        """A successful speculation is rolled back too, and its writes are applied afterwards."""
        cdef Attempt attempt = self.attempt
        cdef dict speculated = self.scripts.speculated
        cdef Py_ssize_t kept = 0
        if attempt is None or attempt.lacking or attempt.has_dropped:
            for name in self.functions:
                self.scripts.functions.discard_run(name)
        if attempt is not None and not attempt.lacking:
            for trace in self.traces:
                kept += (<Trace>trace).times_used < attempt.times.used
        undo_traces(self.scripts, self.traces[kept:])
        if kept:
            del self.traces[kept:]
            self.commit()
            speculated[self.scripts.runner.context.transaction.id] = self.traces
            if len(speculated) > SPECULATED_MAX:
                del speculated[next(iter(speculated))]


cdef TentativeRuns tentative_runs(ShardScripts scripts):
    cdef TentativeRuns runs = deferred_for(scripts.runner.shard.store, TentativeRuns)
    if runs.scripts is None:
        runs.scripts, runs.attempt = scripts, scripts.attempt
        runs.functions, runs.traces = set(), []
    return runs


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


cdef int evaluate(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    """The native handler of EVAL and its relatives."""
    cdef ShardScripts scripts = <ShardScripts>shard.scripts
    cdef const Call *call = <const Call *>argv      # its first field
    return scripts.evaluate(call, scripts.how[call.id], out)


cdef int show_to_worker(ShardScripts scripts, int32_t id) except -1:
    cdef Feed feed = scripts.runner.context.feed
    cdef Buffer *raw = &scripts.machine.raw
    if feed is not None and feed.on:
        scripts.for_worker.shown += b"%d" % id, b"%d" % scripts.inner.database, raw.data[:raw.used]
    return 0


cdef int evaluate_for_worker(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    """The native handler of SHARDIS.EVAL."""
    cdef ShardScripts scripts = <ShardScripts>shard.scripts
    cdef Runner runner = scripts.runner
    cdef TentativeRuns runs = tentative_runs(scripts)
    cdef WorkerScript script = WorkerScript.__new__(WorkerScript)
    cdef Call call = (<const Call *>argv)[0]
    cdef Shard outer = runner.shard
    cdef Buffer scratch = Buffer(NULL, 0, 0)
    cdef Reply reply = Reply(call.resp)
    cdef int64_t full_ms = scripts.limit_ms
    cdef bytes raw, obstacle, answer
    raw, obstacle, limit_ms, time_us, cluster = arg_list(argv, 1)
    script.obstacle = runs.obstacle or obstacle.decode()
    script.stop_error, script.shown = b"", []
    runner.request_us = int(time_us)
    call.id = <uint16_t>runner.table.lookup_list(split_command(raw))
    call.flags = call.flags & RUN_NO_TOUCH | RUN_INTERNAL | (RUN_ATOMIC if runner.request_us else 0)
    if runner.gate is not None:
        call.cluster = int(cluster)
        gate_refresh(<Gate>runner.gate)
    runner.load(&call, &scratch, raw, len(raw))
    scripts.for_worker, scripts.limit_ms = script, int(limit_ms)
    runner.depth += 1
    runner.shard.adopt = NULL
    try:
        runner.run_inline(&call, reply.out)
        answer = reply.take()
        if runner.shard.counted:        # the worker counts a script's error
            scripts.stats.subtract_error(error_code(answer))
    finally:
        runner.depth -= 1
        runner.shard = outer
        runner.request_us = 0
        scripts.for_worker, scripts.limit_ms = None, full_ms
        buffer_free(&scratch)
    runs.obstacle = scripts.obstacle()
    reply.out = out
    reply.bulks([answer, script.stop_error, *script.shown])
    return NATIVE_DONE


def register(NativeLane lane not None):
    register_calls(lane)
    register_subscribing(lane)
    register_watches(lane)
    add_with_context(lane, "SHARDIS.EVAL", evaluate_for_worker)
    for name in HOW:
        add_with_context(lane, name, evaluate)
