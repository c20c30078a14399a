"""A worker's dispatcher: collects commands into runs, and delegates the rest to its parts.

Invariants, and where they are kept:
- A client's replies are in request order: the session's ring.
- A client's commands execute in order: its batches leave in one round (flushing).
- A client's messages are published in order: one shard at a time has them in flight (routing).
- Lock requests keep the global order, so they never use the bulk link (state).
- Bytes in flight are bounded per client (session) and per shard (batches).
- So is a client's shard time in flight (pacing).
- Messages from a dead shard process are ignored: the epoch (receiving).
"""

from actors.ipc.pressure import PRESSURE
from protocol.commands import F
from sessions.push.subscriptions import subscribe_message

from libc.stdint cimport int32_t, int64_t, uint8_t, uint32_t, uint64_t

from actors.ipc.contention cimport contention_in
from actors.ipc.mailbox cimport Link
from actors.ipc.move_targets cimport clear_row
from actors.ipc.pressure_level cimport window_bytes
from actors.ipc.rounds cimport Rounds
from protocol.cross cimport CROSS_COMPUTE
from protocol.envelope cimport (
    CANCEL_ENDED, MESSAGE_CANCEL, MESSAGE_TURN, RUN_INTERNAL, RUN_LOCKS, RUN_REPLY_OFF, RUN_WAIT,
    TURN_END, TURN_PAUSE, CancelHeader, CommandHeader, TurnHeader,
)
from protocol.backpressure cimport CANCEL_SUSPENSION
from protocol.native cimport unlikely
from protocol.native_knobs cimport exceeds
from protocol.resp cimport Span
from protocol.table cimport CommandSpec, NativeTable
from router.worker.dispatch.batches cimport Batches, await_replies, mark_due, some_are_busy
from router.worker.dispatch.bulk cimport BULK_BYTES
from router.worker.dispatch.bundler cimport may_follow
from router.worker.dispatch.busy_reads cimport abandon_reads
from router.worker.dispatch.cancellation cimport cancel_blocked, cancel_runs, unblock_client
from router.worker.dispatch.dataset cimport is_large
from router.worker.dispatch.flushing cimport limit_round, send_batches, send_control, send_round
from router.worker.dispatch.move_guard cimport (
    guard_command, guard_exec, guard_watch, link_command, move_targets, some_move_is_blocked,
    unlink_command,
)
from router.worker.dispatch.multi cimport (
    awaits_coordinator, queue_command, route_exec, route_unwatch, route_watch,
)
from router.worker.dispatch.receiving cimport receive_replies
from router.worker.dispatch.rerouting cimport (
    may_follow_script, reroute, runs_in_worker, stops_pipeline,
)
from router.worker.dispatch.routing cimport (
    KEYLESS, SEVERAL_SHARDS, must_wait, refuse_if_unavailable, route, route_keyless,
    waits_to_publish,
)
from router.worker.dispatch.state cimport RUN_COMMANDS_MAX, WorkerState, close_run, duplicate
from router.worker.dispatch.topology cimport attach_shard, detach_shard, resize
from sessions.buffers.queue cimport add_command
from sessions.buffers.ring cimport ring_is_empty, ring_last
from sessions.core.session cimport ATTENTION_SCRIPT, HOLD, STATE_BLOCKED, TAKEN, WAIT, Session
from sessions.net.hangups cimport watch_session
from sessions.push.subscriptions cimport Subscriptions
from sessions.push.tracking cimport Trackers

cdef uint32_t FLAG_WRITE = F.WRITE
cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS  # EVAL, FCALL and their relatives
cdef uint32_t FLAGS_MAY_STOP = F.BLOCKING | F.NO_MANDATORY_KEYS
cdef uint32_t FLAGS_WRITES = F.WRITE | F.NO_MANDATORY_KEYS
cdef uint32_t FLAG_DENYOOM = F.DENYOOM
cdef uint32_t FLAG_FAST = F.FAST
cdef uint32_t FLAG_READONLY = F.READONLY
cdef uint32_t FLAGS_READS = F.READONLY | F.NO_MANDATORY_KEYS

# These can return the same value again and again. Other writes return at most what they remove.
WRITES_THAT_READ = frozenset({
    "GETEX", "LMOVE", "RPOPLPUSH", "SORT", "GEORADIUS", "GEORADIUSBYMEMBER", "XREADGROUP", "XCLAIM",
    "XAUTOCLAIM", "LMOVEM", "ZMOVE", "ZMOVEMEMBER",
})


cdef inline bint is_paced(WorkerState worker, Session session) noexcept:
    return worker.pacer is not None and session.pinned < 0


cdef inline bint is_window_full(WorkerState worker, Session session) noexcept:
    """A client with nothing in flight begins a new window."""
    if worker.run_shard >= 0 or not ring_is_empty(&session.ring):
        return worker.pacer.is_full(session.slot)
    worker.pacer.begin(
        session.slot, session.id, worker.now_ms, worker.single, window_bytes(worker.level))
    return False


cdef inline bint awaits_window(WorkerState worker, Session session) except -1:
    """Stop a client whose window is full, until all its requests are answered."""
    if unlikely(is_window_full(worker, session)):
        session.sent_bulk = True    # nothing follows the open run, so its shard may defer it
        worker.finish(session)
        await_replies(session)
        return True
    return False


cdef inline void charge(WorkerState worker, Session session, const CommandSpec *spec,
                        uint32_t variant) noexcept:
    if worker.single and not (<const char *>(<WorkerDispatcher>worker).returns_data)[spec.id]:
        return
    cdef bint may_be_slow = not worker.single and not spec.flags & FLAG_FAST and (
        spec.flags & FLAGS_READS != 0 or spec.strategy == CROSS_COMPUTE)
    worker.pacer.charge(session.slot, spec.id + variant, may_be_slow)


cdef inline uint32_t script_code(WorkerState worker, const char *raw) noexcept:
    """A cheap hash of the scanned script's text, digest or name."""
    cdef const Span *name = &worker.scan.spans[1]
    return name.length + <uint8_t>raw[name.offset] + 3 * <uint8_t>raw[
        name.offset + name.length // 2]


cdef class WorkerDispatcher(WorkerState):
    """The Dispatcher of an I/O worker."""

    def __cinit__(self, NativeTable table, int shard_count):
        self.linked = {}
        self.returns_data = bytes([
            F.WRITE not in command.flags or command.name in WRITES_THAT_READ
            for command in table.table.by_id])
        self.trackers = Trackers(self, shard_count)
        self.subscriptions = Subscriptions(self, may_queue=True)
        (<Subscriptions>self.subscriptions).sorts = shard_count > 1

    def __init__(self, table, shard_count):
        """A dispatcher with an order of its own, which reserves much address space."""
        self.join(Rounds(), 0, 1)

    @staticmethod
    def joined(table, shard_count, rounds, worker, epoch):
        """A dispatcher that shares the server's order from the start."""
        dispatcher = WorkerDispatcher.__new__(WorkerDispatcher, table, shard_count)
        dispatcher.join(rounds, worker, epoch)
        return dispatcher

    def join(self, Rounds rounds not None, int worker, uint32_t epoch):
        """Share one order with the other workers. Call this before anything is sent."""
        self.outbox = rounds.join(worker, epoch)
        self.sequencer = self.coordinator.bundler.rounds = rounds
        self.coordinator.bundler.contention = contention_in(rounds.base, rounds.size)
        clear_row(move_targets(self), worker)
        (<Subscriptions>self.subscriptions).order.join(rounds, worker)

    @property
    def rounds(self):
        return self.sequencer

    def set_slots(self, ranges):
        Batches.set_slots(self, ranges)
        self.coordinator.planner.update_ranges()

    def set_shard_count(self, int32_t count):
        resize(self, count)

    def shard_up(self, int32_t shard, uint32_t epoch, Link link, Link bulk_link):
        attach_shard(self, shard, epoch, link, bulk_link)

    def shard_down(self, int32_t shard):
        return detach_shard(self, shard)

    @property
    def is_full(self):
        """Whether commands that need memory are refused."""
        return self.memory_full() != 0

    def is_large(self, int database):
        """Whether a database, or with -1 the whole dataset, may take long to flush."""
        return is_large(self.page, database)

    cdef int submit(self, Session session, const CommandSpec *spec, const char *raw,
                    size_t length) except -1:
        if is_paced(self, session):
            if awaits_window(self, session):
                return WAIT
            charge(self, session, spec, script_code(self, raw) if spec.flags & FLAG_SCRIPT else 0)
        if unlikely(some_move_is_blocked(self)) and guard_command(self, session, spec, raw):
            return WAIT
        cdef CommandHeader *header = &self.headers[self.run_count]
        cdef int followed
        cdef int32_t shard = route(self, session, spec, raw, length, header)
        if unlikely(shard == KEYLESS):
            shard = route_keyless(self, session, spec, raw)
            if shard < 0:
                self.finish(session)
                await_replies(session)
                return WAIT
        cdef bint stops = False
        if unlikely(spec.flags & FLAGS_MAY_STOP) and session.pinned < 0:
            stops = stops_pipeline(self, session, shard, spec, raw, length)
            if (spec.flags & FLAG_SCRIPT and shard >= 0
                    and (stops or session.attention & ATTENTION_SCRIPT)     # else it is confined
                    and waits_to_publish(self, session, shard, spec.flags)):
                return WAIT
        if unlikely(stops or shard != self.run_shard or raw != self.run_end
                    or self.run_count == RUN_COMMANDS_MAX or exceeds(length, BULK_BYTES)):
            close_run(self, session, shard >= 0)
            limit_round(self, session)
            if unlikely(stops) and spec.flags & FLAG_SCRIPT:
                if runs_in_worker(self, session, shard):
                    return HOLD
                if unlikely(self.open_slots is not None):
                    shard = SEVERAL_SHARDS      # it may use undeclared keys
            if unlikely(shard < 0):
                if spec.flags & FLAG_DENYOOM and session.pinned < 0 and self.memory_full():
                    session._refuse(spec.id, PRESSURE.oom_error)
                    return TAKEN
                return HOLD if stops else self.coordinator.begin(session, spec, raw)
            if unlikely(may_follow(self.coordinator.bundler, session)) and not stops:
                followed = self.coordinator.follow(session, header, raw)
                if followed != HOLD:
                    return followed
            if unlikely(must_wait(self, session, shard) and session.pinned < 0):
                return HOLD
            if unlikely(not self.shards[shard].up or some_are_busy(self)) and refuse_if_unavailable(
                self, session, spec.id, shard,
                # A client whose own script is unanswered waits for it instead of getting BUSY.
                stops or session.pinned < 0 and (
                    not session.attention & ATTENTION_SCRIPT or ring_is_empty(&session.ring)),
            ):
                return TAKEN
            if unlikely(stops or (length > BULK_BYTES.value and not session.run_flags & RUN_LOCKS)):
                return self._submit_single(session, shard, header, raw, stops)
            self.headers[0] = header[0]
            self.run_shard = shard
            self.run_start = raw
            self.run_writes = False
            self.run_only_reads = True
        self.run_count += 1
        self.run_writes |= (spec.flags & FLAGS_WRITES) != 0
        session.unplaced_writes -= (spec.flags & FLAGS_WRITES) != 0
        self.run_only_reads &= spec.flags & FLAGS_READS == FLAG_READONLY
        self.run_end = raw + length
        return TAKEN

    cdef int _submit_single(self, Session session, int32_t shard, const CommandHeader *header,
                            const char *raw, bint blocks) except -1:
        """Send a large command, or one that blocks the session until answered, as its own run."""
        cdef uint32_t flags = self.table.specs[header.id].flags
        cdef uint32_t run_flags = session.run_flags
        cdef char *memory = NULL
        if blocks and flags & FLAG_SCRIPT:      # it comes back if it needs other shards
            run_flags |= RUN_WAIT               # see envelope.may_defer
            self.scripts[session.slot] = header.id, raw[:header.length]
        elif blocks:
            watch_session(self.sequencer, session)
            link_command(self, session, &self.table.specs[header.id], raw)
        if exceeds(header.length, BULK_BYTES):
            if session.input.buffer.used // 2 <= header.length:     # the link keeps all of it
                memory = session.detach_input(raw, header.length)
            if memory == NULL:
                raw = memory = duplicate(raw, header.length)
        # A blocked command counts as a write: its client is disconnected if the shard dies.
        self._append_run(session, shard, 1, header, raw, header.length, memory, run_flags,
                         blocks or flags & FLAG_WRITE)
        if blocks:
            session.state |= STATE_BLOCKED
            if unlikely(session.input_ended):
                cancel_blocked(self, session, CANCEL_ENDED)
        return TAKEN

    cdef bint follows(self, Session session, const CommandSpec *spec, const char *raw) except -1:
        return may_follow_script(self, session, spec, raw)

    def run_returned(self, Session session not None):
        reroute(self, session)

    cdef int queue(self, Session session, const CommandSpec *spec, const char *raw,
                   size_t length) except -1:
        return queue_command(self, session, spec, raw, length)

    cdef int submit_exec(self, Session session, const char *raw) except -1:
        cdef size_t unparsed = session.unparsed
        cdef uint32_t i
        if is_paced(self, session):
            if awaits_window(self, session):
                return WAIT
            for i in range(session.waiting.count):
                charge(self, session, &self.table.specs[session.waiting.header(i).id], 0)
        if unlikely(some_move_is_blocked(self)) and guard_exec(self, session):
            return WAIT
        session.unparsed = unparsed
        return route_exec(self, session, raw)

    cdef int submit_watch(self, Session session, const CommandSpec *spec,
                          const char *raw) except -1:
        if is_paced(self, session) and awaits_window(self, session):
            return WAIT
        if unlikely(some_move_is_blocked(self)) and guard_watch(self, session, spec, raw):
            return WAIT
        return route_watch(self, session, spec, raw)

    cdef int unwatch(self, Session session) except -1:
        return route_unwatch(self, session)

    cdef int end_blocking(self, Session session, uint8_t action) except -1:
        return cancel_blocked(self, session, action)

    def unblock(self, Session session not None, bint error):
        return unblock_client(self, session, error)

    cdef int cancel(self, Session session) except -1:
        if self.coordinator.long_reads:     # later: finishing one may remove the session
            self.host.loop.call_soon(self.coordinator.cancel_long_reads)
        return cancel_runs(self, session)

    cdef int remove(self, Session session) except -1:
        if session in self.abandoned:
            self.lingering.add(session)
            return 0
        session.unwatch()       # only now: a WATCH or an EXEC may have been in flight
        self.last_watches.pop(session.slot, None)
        self.scripts.pop(session.slot, None)
        self.script_backoff.pop(session.slot, None)
        unlink_command(self, session)
        return Batches.remove(self, session)

    cdef int end_suspension(self, Session session, int32_t shard) except -1:
        cdef CancelHeader header = CancelHeader(
            MESSAGE_CANCEL, CANCEL_SUSPENSION, [0, 0], self.shards[shard].epoch, session.slot, 0)
        if self.shards[shard].up:
            send_control(self, shard, &header, sizeof(header))
        return 0

    def refuse_busy_reads(self):
        """Answer BUSY to the reads in flight to a shard whose script has become busy."""
        abandon_reads(self)

    def trim_idle(self):
        """Release idle buffers, including those of transactions."""
        self.trimmed_bytes += self.coordinator.trim()
        super().trim_idle()

    cdef bint flush(self) except -1:
        return send_batches(self)

    def send_kept(self):
        """Send the batches that `flush` is holding back."""
        send_round(self, True)

    def post(self):
        """`flush`, for drivers in Python."""
        send_batches(self)

    cdef int receive(self) except -1:
        return receive_replies(self)

    cdef void link_due(self, int32_t shard) noexcept:
        mark_due(self, shard, False)

    def wake(self, int32_t shard, bint bulk):
        """The file descriptor of a shard's link has become readable."""
        mark_due(self, shard, bulk)

    def collect(self):
        """Take what the shards have sent, without waiting for wake-ups; for drivers in Python."""
        for shard in range(self.shard_count):
            self.wake(shard, False)
            self.wake(shard, True)
        receive_replies(self)

    def hearing_shards(self):
        """The shards that must be told about subscriptions."""
        return [i for i in range(self.shard_count) if self.shards[i].up]

    def send_subscriptions(
            self, int32_t shard, uint32_t number, bytes entries not None, int64_t since_ns=0):
        """Send a shard this worker's subscriptions. It acknowledges them unless `number` is 0."""
        cdef bytes message = subscribe_message(self.shards[shard].epoch, number, entries, since_ns)
        send_control(self, shard, <const char *>message, len(message))

    def may_queue_change(self, Session session not None):
        """Whether a change of subscriptions may travel among the client's other commands.

        Several shards would execute it at different times: see sessions/push/queued_changes.pxd.
        It has no keys, so it would also overtake a block that the coordinator is running.
        """
        return (self.single and self.shards[0].up and self.gate is None
                and not awaits_coordinator(session)
                and not (is_paced(self, session) and is_window_full(self, session)))

    def queue_subscriptions(
            self, Session session not None, uint32_t number, bytes entries not None,
            int64_t since_ns):
        """As `send_subscriptions`, but to the only shard, and in the client's order."""
        message = subscribe_message(self.shards[0].epoch, number, entries, since_ns)
        limit_round(self, session)
        self._append_queue(
            session, 0, add_command(None, self.table, [b"SHARDIS.SUBSCRIBE", message], 0),
            RUN_INTERNAL | RUN_REPLY_OFF, 1)
        ring_last(&session.ring).muted = True

    def send_turn(self, int32_t shard, uint64_t id, bint ends):
        """Pause or end a blocked command's reservation in a shard."""
        cdef TurnHeader header = TurnHeader(
            MESSAGE_TURN, TURN_END if ends else TURN_PAUSE, [0, 0], self.shards[shard].epoch, id)
        if self.shards[shard].up:
            send_control(self, shard, &header, sizeof(header))
            self.host.schedule_flush()

    def statistics(self):
        """Messages and commands sent to each shard, bytes in flight."""
        return [
            {
                "messages": self.shards[i].messages,
                "commands": self.shards[i].commands,
                "bytes_in_flight": self.shards[i].bytes_in_flight,
            }
            for i in range(self.shard_count)
        ]
