"""Batches of runs in, batches of replies out; see executor.pxd and protocol/envelope.pxd.

    for each window of up to 16 commands, across runs:
        pass 1  hash the first key, prefetch its slot's place; then the table; its bucket; the entry
        pass 2  run_one (runner.pxd), by way of answers.pxd
    one reply message per link and pass over the ready links

inbox.pxd decides which message is next; answers.pxd has what is sent, parked.pxd the runs
that must wait for keys or bytes.

While a worker is stalled (answers.pxd) its clients' runs are parked. The worker's own runs (RUN_INTERNAL)
still execute: others may wait for what only they can end. Lock-free reads that it passes on to a
client (RUN_FOR_CLIENT) are parked too.
"""

from operator import itemgetter

from actors.ipc.rounds import port_receiver
from persistence.commit.debts import WAITING

cimport cython
from libc.stdint cimport INT64_MAX, int64_t, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memset

from actors.ipc.contention cimport Contention, contention_in
from actors.ipc.mailbox cimport Link
from actors.ipc.hold_board cimport reset_holds
from actors.ipc.rounds cimport Rounds, hold_table
from actors.ipc.unread cimport UnreadInput
from protocol.bundles cimport is_bundle
from protocol.envelope cimport (
    MESSAGE_CANCEL, MESSAGE_READ, MESSAGE_RUNS, MESSAGE_SUBSCRIBE, MESSAGE_TURN, PART_DONE,
    RUN_AT_ONCE, RUN_ATOMIC, RUN_BULK, RUN_TRANSACTION, TRANSACTION_COUNTER_BITS, TURN_END,
    CancelHeader, CommandHeader, ReadHeader, RequestHeader, RunHeader, TurnHeader, parts_left,
    run_size,
)
from protocol.native cimport likely, prefetch, unlikely
from protocol.native_knobs cimport Knob, exceeds, knob
from protocol.table cimport CommandSpec
from shards.execution.batch.answers cimport Answers, Peer, is_suspended, peer_of
from shards.execution.batch.inbox cimport Inbox, Source
from shards.execution.state.locks cimport (
    MODE_ALONE, MODE_CHANGES, MODE_READS_ALL, MODE_SHARES, Locks, Ticket,
)
from shards.execution.batch.parked cimport (
    ParkedRuns, has_parked, is_pinned, is_untouched, should_defer,
)
from shards.execution.batch.subscribing cimport apply_subscriptions
from shards.execution.call.delegates cimport Delegates, must_publish
from shards.execution.call.runner cimport Runner, is_clock_stopped, load_key
from shards.execution.call.serving cimport has_notes
from shards.execution.state.waiting cimport Transaction, commands_of, headers_of, label_of
from shards.keyspace.keyspace cimport (
    Key, store_prefetch_bucket, store_prefetch_entry, store_prefetch_table,
)
from shards.keyspace.ttls cimport has_ttls
from shards.lane.wall_clock cimport wall_ms

cdef enum:
    WINDOW = 16
    MESSAGES_MAX = 64                   # answered by one reply
    SHARED_REPLY_RUNS = 4               # see `is_reply_due`
    SERVICE_MESSAGES_MAX = 256          # taken in one go: then control messages and the cron have theirs
    SERVICE_MS_MAX = 20                 # the same limit in time, for slow commands
    CONTINUED_BYTES_MIN = 16 << 10      # such a message may be one of many from a long pipeline

# After so much work, the clients that are done get their replies without waiting for the rest of the
# message. Until they have them, they give the other shards nothing to do.
cdef Knob EARLY_REPLY_US = knob("early-reply-microseconds", 500, lowest=1)


cdef struct Step:
    const char *raw
    const CommandHeader *header
    Key key
    const RunHeader *run
    bint first
    uint32_t left                       # commands of its run after it


cdef inline Delegates delegates_of(Executor executor):
    return <Delegates>executor.serving.delegates


cdef int settle(Executor executor) except -1:
    """Tell the other shards whether everything that was admitted is complete. O(links)"""
    cdef bint is_settled = not (executor.locks.tickets or has_notes(executor.serving))
    for peer in executor.answers.peers:
        is_settled = is_settled and not (<Peer>peer).runs
    if is_settled:
        delegates_of(executor).publish_settled()
    return 0


cdef Ticket request(Executor executor, dict keys, uint8_t mode, owner):
    cdef Ticket ticket = executor.locks.ticket(keys, mode, owner)
    executor.locks.request(ticket)
    return ticket


cdef int64_t main_client(Source source) noexcept:
    """The client whose run covers the middle of a large message, with its link; or else -1."""
    cdef const char *data = source.message.data
    cdef size_t at = sizeof(RequestHeader), size = source.message.size
    if likely(size < CONTINUED_BYTES_MIN) or (<const RequestHeader *>data).kind != MESSAGE_RUNS:
        return -1
    while at + run_size(<const RunHeader *>(data + at)) < size // 2:
        at += run_size(<const RunHeader *>(data + at))
    return <int64_t>source.number << 32 | (<const RunHeader *>(data + at)).client


cdef void skip_admitted(Executor executor) noexcept:
    """Move the shard's clock past the positions that had nothing for it."""
    cdef int64_t admitted = executor.inbox.rounds.progress[executor.inbox.shard].admitted
    if not (executor.orphans or 0 < executor.marker <= admitted):
        executor.locks.position = max(executor.locks.position, admitted)
        executor.store.position = max(executor.store.position, admitted)


cdef int discard_function_runs(functions) except -1:
    """Reset all library variables: a dead worker cannot say which functions it has speculated."""
    for library in functions.libraries.values():
        for name in library.functions:
            functions.discard_run(name)
    return 0


cdef inline bint is_reply_due(Answers answers, uint64_t since, bint has_backlog) noexcept:
    """Each reply wakes the worker, so a backlog of slow commands is answered a few at a time."""
    cdef Runner runner = answers.runner
    cdef size_t elapsed_us = <size_t>((runner.begun - since) * runner.ns_per_tick * 0.001)
    if has_backlog and answers.parts < SHARED_REPLY_RUNS:
        elapsed_us //= <size_t>SHARED_REPLY_RUNS
    return runner.clock is None and exceeds(elapsed_us, EARLY_REPLY_US)


cdef int reply_early(Answers answers, Peer peer) except -1:
    """Send the replies so far, unless that would cost an fsync."""
    if getattr(peer.link, "awaits_fsync", False):
        return 0
    answers.send()
    if answers.outgoing.may_hold:
        answers.outgoing.end()
        answers.outgoing.begin()
    return 0


cdef inline bint has_unpolled(Answers answers) except -1:
    return len(answers.outgoing.unpolled) != 0 or len(answers.unpolled_bulk) != 0


@cython.final
cdef class Executor:
    """The executor of one shard incarnation: its workers' links, and what came by them."""

    def __cinit__(self, Runner runner not None, uint32_t epoch=1):
        self.runner = runner
        self.store = runner.shard.store
        self.epoch = epoch
        self.answers = Answers(runner, epoch)
        self.parked = ParkedRuns(self.answers)
        self.bundles = Bundles(self.parked)
        self.serving = self.answers.serving
        self.watches = self.answers.watches
        self.tracking = self.answers.tracking
        self.locks = self.serving.locks
        self.transactions = self.serving.transactions
        self.inbox = Inbox()
        self.orphans = []
        self.awaited = set()

    def join(self, Rounds rounds not None, int shard):
        """Admit requests in the order of `rounds`. Call this before `add_links`."""
        cdef Contention *contention = contention_in(rounds.base, rounds.size) + shard
        memset(contention, 0, sizeof(Contention))
        self.bundles.contention = self.parked.contention = self.serving.table.contention = contention
        self.serving.withheld.table = hold_table(rounds, shard)
        reset_holds(self.serving.withheld.table)
        self.inbox.join(rounds, shard, self.epoch)
        delegates_of(self).join(rounds, shard)
        self.runner.timeline = rounds.timeline(self.runner.clock)
        self.unread = UnreadInput(rounds)
        self.runner.admitted = &self.locks.position
        skip_admitted(self)
        self.take_position()

    def add_links(self, Link link, Link bulk_link, worker=None, uint32_t epoch=0, port=None):
        """A peer's two links, with its index and epoch if it is a worker, or the shard whose port it is.

        Returns their number, maybe one that has become free.
        """
        cdef uint32_t number = self.answers.add_links(link, bulk_link)
        self.inbox.add(number, link, worker, epoch)
        receiver = worker if port is None else port_receiver(port)
        if receiver is not None and self.inbox.rounds is not None:
            self.answers.channels.set_counter(
                number, self.inbox.rounds.announcements_for(receiver) + self.inbox.shard)
        return number

    def remove_links(self, uint32_t link):
        """The worker has gone: forget what has come from it and not been executed. O(parked)

        What it had locked stays locked until `resolve`. Returns the links, for closing.
        """
        cdef Peer peer = peer_of(self.answers, link)
        links = peer.link, peer.bulk_link
        peer.link = peer.bulk_link = peer.outlet.link = None
        cdef Source source = self.inbox.by_link[link]
        if source.outbox != NULL:
            delegates_of(self).forget_worker(source.worker)
        self.inbox.remove(link)
        self.bundles.forget_link(link)
        self.parked.remove_links(link)
        self.watches.forget_link(link)
        self.tracking.forget_link(link)
        self.serving.withheld.forget(link)
        self._heard_from(link)
        return links

    def await_members(self, list links not None):
        """Execute nothing for clients until each of these links has said what its own hear.

        A message that was published before that would not reach them. See `serve_all`.
        """
        cdef Peer peer
        self.awaited = set(links)
        for peer in self.answers.peers:
            peer.stalled = peer.link is not None

    def serve_all(self):
        """Serve clients, whoever has said nothing. `has_more` is true if anybody waited."""
        cdef Peer peer
        if not self.awaited:
            return
        self.awaited = set()
        for link, peer in enumerate(self.answers.peers):
            if peer.link is not None:
                peer.stalled = False
                self.parked.unpark(link)
        self.parked.has_more = True

    cdef int _heard_from(self, uint32_t link) except -1:
        if link in self.awaited:
            if len(self.awaited) == 1:
                self.answers.send()     # what is served now may be for others
                self.serve_all()
                self.answers.out_link = link
            else:
                self.awaited.remove(link)
        return 0

    def report_debts_to(self, callback):
        """Call this with each SHARDIS.RELEASE that carries debts, before its locks are released."""
        self.parked.on_debts = callback

    def open_transactions(self, uint64_t coordinator):
        """{id: its number if it is committed, else 0} of those that a coordinator's incarnation has
        left here. A bundle that has yet to execute has WAITING instead. O(transactions)
        """
        cdef bytes run
        found = dict.fromkeys(self.bundles.waiting(), WAITING)
        for _, run in self.orphans:
            if is_bundle(<const RunHeader *><char *>run):
                found[label_of(<const RunHeader *><char *>run).id] = WAITING
        for id, transaction in self.transactions.items():
            found[id] = transaction.number if transaction.committed else 0
        return {id: found[id] for id in found if id >> TRANSACTION_COUNTER_BITS == coordinator}

    def adopt(self, list runs not None):
        """Take over the (position, run) pairs in a dead worker's journal. `remove_links` follows.

        A COMMIT is executed now. A one-phase write that has not arrived takes its place in the order.
        """
        cdef bytes run
        for position, run in runs:
            if (<const RunHeader *><char *>run).flags & RUN_AT_ONCE != RUN_AT_ONCE:
                self.parked.adopt_commit(run)
            elif position > max(self.round_position, self.inbox.started):
                self.orphans.append((position, run))
        self.orphans.sort(key=itemgetter(0))

    cdef int _admit_orphans(self, int64_t before) except -1:
        cdef bytes run
        while self.orphans and self.orphans[0][0] < before:
            position, run = self.orphans.pop(0)
            self.store.position = max(self.store.position, <int64_t>position)
            self.locks.position = max(self.locks.position, <int64_t>position)
            if is_bundle(<const RunHeader *><char *>run):
                self.bundles.adopt(<const RunHeader *><char *>run, position)
            else:
                self.parked.adopt_write(run)
        return 0

    def complete(self, transactions, times=()):
        """Execute what is held of transactions whose coordinator has died, given as (id, number).

        `times` has (id, time of the commit) from the other shards. They stay locked. O(parts)
        """
        if not self.take_position_in_order():
            self.take_position()
        for id, time_ms in times:
            if id in self.transactions:
                (<Transaction>self.transactions[id]).time_ms = time_ms
        for id, number in transactions:
            self.parked.complete(self.transactions.get(id), number)

    def end_transactions(self, ids):
        """Let go of what these have locked; what is held of them is forgotten. O(locks)"""
        for id in ids:
            if not self.bundles.end(id) and id in self.transactions:
                if not self.transactions[id].committed and self.runner.context.scripts is not None:
                    discard_function_runs(self.runner.context.scripts.functions)
                self.serving.end_transaction(self.transactions.pop(id))
        self.parked.run_granted()
        self.answers.send()

    def lock_alone(self, owner):
        """Request the whole shard. If the ticket has to wait, `owner` is called with it later."""
        return request(self, {}, MODE_ALONE, owner)

    def lock_reads(self, owner):
        """The same, but others may read beside it."""
        return request(self, {}, MODE_READS_ALL, owner)

    def lock_keys(self, dict keys not None, owner):
        """Ask for keys, each alone (True) or shared, as `lock_alone` does for the whole shard."""
        cdef uint8_t mode = MODE_CHANGES if True in keys.values() else MODE_SHARES
        return request(self, keys, mode, owner)

    def unlock(self, Ticket ticket not None):
        """Give a ticket back, granted or not, and let those go on who waited for it."""
        self.locks.let_go(ticket)
        self.parked.run_granted()

    def sweep_tracking(self):
        """Due a few times a second while somebody tracks keys; see Tracking.sweep."""
        self.tracking.sweep()
        self.answers.send()

    @property
    def has_more(self):
        """Whether `serve_ready` is due although no link may become readable."""
        return (self.parked.has_more or has_unpolled(self.answers)
                or len(self.parked.long_reads.readers) > 0)

    @property
    def unfinished(self):
        """How many runs are parked, or are long reads."""
        return len(self.parked.long_reads.readers) + len(self.bundles.waiting()) + sum(
            [sum(map(len, (<Peer>peer).runs.values())) for peer in self.answers.peers])

    @property
    def readers(self):
        """Those of the long reads in progress, for tests."""
        return list(self.parked.long_reads.readers)

    # -- commands that wait

    def expire_waiters(self):
        """Answer commands whose time is up; the next deadline, in monotonic ms, or 0."""
        next_ms = self.serving.expire()
        self.parked.run_granted()
        self.answers.send()
        return next_ms

    def serve_waiters(self):
        """Let commands go on that wait for what was changed outside of commands."""
        if has_notes(self.serving):
            self.runner.start_batch()
            self.answers.serve_waiters()
            self.parked.run_granted()
        self.answers.send()

    # -- batches

    cpdef int wake(self, uint32_t link) except -1:
        """A main link has become readable. `serve_ready` is due."""
        return self.inbox.wake(link)

    cpdef int wake_bulk(self, uint32_t link) except -1:
        """The same for a bulk link."""
        self.answers.unpolled_bulk.add(link)
        return 0

    def serve(self, uint32_t link):
        """`wake`, then `serve_ready`."""
        self.wake(link)
        self.serve_ready()

    def service(self):
        """`serve_ready` for all links, readable or not. O(links)"""
        for link in range(len(self.answers.peers)):
            self.wake(link)
            self.wake_bulk(link)
        total = self.serve_ready()
        while has_unpolled(self.answers) and total < SERVICE_MESSAGES_MAX:
            total += self.serve_ready()
        return total

    cpdef int serve_ready(self) except -1:
        """One pass: execute what has come on the woken links, and answer. Returns the message count.

        No other link is read. If `has_more` is true afterwards, as after either SERVICE limit,
        the caller owes another call.
        """
        cdef int total
        self.parked.has_more = False
        self.answers.outgoing.begin()
        try:
            if unlikely(has_unpolled(self.answers)):
                self._poll_again()
            if unlikely(len(self.parked.deferred) > 0):
                self.inbox.horizon = self.inbox.rounds.latest() + 1
            total = self._serve()
            if unlikely(len(self.parked.deferred) > 0):
                self.answers.outgoing.end()     # the replies so far need not wait for a slice
                self.answers.outgoing.begin()
                skip_admitted(self)
                self.parked.run_deferred()
            if unlikely(len(self.locks.granted) > 0):
                self.parked.run_granted()
                self.answers.send()
            if unlikely(must_publish(delegates_of(self))):
                settle(self)
            if unlikely(self.locks.tickets or self.bundles.locked_since_ms):
                self.bundles.publish_lock_age()
        finally:
            self.answers.outgoing.end()
        if unlikely(len(self.parked.long_reads.readers) > 0):
            self.parked.long_reads.run_slice()
        return total

    cdef int _poll_again(self) except -1:
        """Read the links that give no wake-up for what they have (actors/ipc/mailbox, rule 4)."""
        cdef Answers answers = self.answers
        while answers.unpolled_bulk:
            link = answers.unpolled_bulk.pop()
            if peer_of(answers, link).bulk_link is not None:
                self.parked.receive_bulk(link)
        while answers.outgoing.unpolled:
            self.inbox.wake(answers.outgoing.unpolled.pop())
        return 0

    def catch_up(self):
        """Admit the rounds numbered so far, also those that a dead worker never finished sending."""
        if self.inbox.rounds is not None:
            self.inbox.horizon = self.inbox.rounds.latest() + 1
            self._serve(INT64_MAX)

    def advance_clock(self):
        """Admit the rounds in flight if they hold back the time of work outside commands."""
        self.runner.start_batch()
        if is_clock_stopped(self.runner):
            self.inbox.horizon = self.inbox.rounds.take() + 1
            self.serve_ready()
            skip_admitted(self)
            self.runner.start_batch()

    def use_expiry_time(self):
        """Set the clock so that no request in flight can miss an unlocked key that has expired."""
        self.runner.start_batch()
        if self.locks.has_whole:
            self.runner.freeze_time(0)
        elif self.locks.mode_waiters:
            self.runner.move_to((<Ticket>next(iter(self.locks.mode_waiting))).position, False)

    def set_marker(self, int64_t position, callback):
        """Call back after admitting all rounds before this position, and before any later one.

        The callback may request locks, but not execute commands. Position 0 removes the marker.
        """
        self.marker = position
        self.on_marker = callback

    def seek_marker(self):
        """The marker's position is taken: reach it even if no later round comes. Sets `has_more`."""
        self.inbox.horizon = self.inbox.rounds.latest() + 1
        self.parked.has_more = True

    cdef bint _is_at_marker(self, Source next) noexcept:
        return ((next is not None and next.position > self.marker)
                or self.inbox.rounds.progress[self.inbox.shard].admitted >= self.marker)

    cdef int _serve(self, int64_t ms_max=SERVICE_MS_MAX) except -1:
        cdef int taken = 0, total = 0   # messages since the last reply, and in all
        cdef uint16_t answered = 0
        cdef uint32_t link = 0
        cdef Source source
        cdef int64_t began_ms = 0, now_ms = 0
        cdef bint yields = False
        cdef int64_t client, started_ms
        cdef dict spent_ms = None       # by client, so that a pipeline's messages share one slice
        while True:
            source = None if yields else self.inbox.next()
            if taken and (source is None or source.number != link or taken == MESSAGES_MAX
                          or self.orphans or self.marker):
                self._reply(link, answered)
                taken = answered = 0
                continue
            if unlikely(self.marker) and self._is_at_marker(source):
                self._admit_orphans(self.marker)
                callback = self.on_marker
                self.set_marker(0, None)
                callback()
            if unlikely(len(self.orphans) > 0):
                self._admit_orphans(
                    source.position if source is not None else 0 if self.inbox.horizon else INT64_MAX)
            if source is None:
                self.parked.has_more |= yields
                return total
            if taken == 0:
                self.runner.start_batch()
                self.answers.out_link = link = source.number
                now_ms = self.runner.system_ms()
                began_ms = began_ms or now_ms
            else:
                self.runner.move_to(self.locks.position, False)
            client, started_ms = main_client(source), now_ms
            if unlikely(client >= 0):
                spent_ms = spent_ms or {}
                started_ms -= <int64_t>spent_ms.get(client, 0)
            self.parked.started_ms = started_ms
            try:
                answered += self._take(link, source.message.data, source.message.size, source.position)
            finally:
                source.release()
            if unlikely(must_publish(delegates_of(self))):
                settle(self)
            taken += 1
            total += 1
            now_ms = self.runner.system_ms()
            if unlikely(client >= 0):
                spent_ms[client] = now_ms - started_ms
            yields = total == SERVICE_MESSAGES_MAX or now_ms - began_ms > ms_max

    cdef int _reply(self, uint32_t link, uint16_t answered) except -1:
        self.answers.taken = answered
        self.answers.send()
        if unlikely(len(self.locks.granted) > 0):
            self.parked.run_granted()
        return 0

    cdef bint _take(self, uint32_t link, const char *data, size_t n, int64_t position) except -1:
        """A message has come. Whether it is one that is answered."""
        cdef const RequestHeader *header = <const RequestHeader *>data
        cdef const TurnHeader *turn = <const TurnHeader *>data
        if header.epoch != self.epoch:      # all kinds have it at the same offset
            return False
        if unlikely(header.kind != MESSAGE_RUNS):
            if header.kind == MESSAGE_READ:
                self._note_read(link, <const ReadHeader *>data)
            elif header.kind == MESSAGE_CANCEL:
                self.parked.cancel(link, <const CancelHeader *>data)
            elif header.kind == MESSAGE_TURN:
                self.serving.take_turn(turn.id, turn.action == TURN_END)
            elif header.kind == MESSAGE_SUBSCRIBE:
                self._subscribe(link, data, n)
            return False
        self.answers.channels.recent.unread = self.unread
        self.round_position = position
        self.round_first = header.first
        if unlikely(is_clock_stopped(self.runner)):
            self.runner.move_to(max(position, self.locks.position), False)
            if wall_ms(self.store) != self.store.now_ms and has_ttls(self.store):
                self.parked.started_ms = 0      # defer whatever may be deferred, at once
        self._execute_runs(link, data + sizeof(RequestHeader), data + n)
        if self.inbox.rounds is not None:
            self.inbox.rounds.mark_admitted(self.inbox.shard, self.round_last)
        return True

    cdef void _reach(self, const RunHeader *run) noexcept:
        self.round_last = self.round_position + <uint32_t>(run.order - self.round_first)
        self.store.position = max(self.store.position, self.round_last)
        self.locks.position = max(self.locks.position, self.round_last)
        cdef int64_t position = self.locks.position
        cdef bint pins = is_pinned(run)
        if pins:
            position += parts_left(run) - 1
        if position > self.runner.valid_until or (pins and not is_clock_stopped(self.runner)):
            self.runner.move_to(position, pins)
        elif is_clock_stopped(self.runner):
            self.runner.keep_time(position, pins)
        else:
            self.runner.position = position

    cpdef void take_position(self) noexcept:
        """Order what this shard writes next, outside any round, after everything so far."""
        if self.inbox.rounds is not None:
            self.store.position = self.inbox.rounds.take()

    def take_position_in_order(self):
        """Like `take_position`, after admitting the pipelined writes that it would reorder.

        This executes commands. Returns False, and takes no position, if one has yet to arrive.
        """
        cdef Rounds rounds = self.inbox.rounds
        if rounds is None:
            return True
        cdef int64_t position = rounds.take()
        cdef bint has_served = True
        while rounds.awaits_overtakable(self.inbox.shard, position):
            if not has_served:
                return False
            self.inbox.horizon = max(self.inbox.horizon, position + 1)
            has_served = self.serve_ready() != 0
        self.store.position = max(self.store.position, position)
        return True

    cdef int _note_read(self, uint32_t link, const ReadHeader *header) except -1:
        cdef Peer peer = peer_of(self.answers, link)
        peer.unread -= min(peer.unread, header.bytes)
        if unlikely(self.tracking.table.told[link].lost):
            self.tracking.table.due = True
        # Not at once: with little room, each parked run would be cut to pieces.
        if peer.stalled and peer.unread <= self.answers.unread_bytes_max // 2:
            peer.stalled = False
            self.answers.channels.lose(link)
            self.answers.send()     # what is granted by and by may go to others
            self.parked.unpark(link)
            self.answers.out_link = link
        return 0

    cdef int _subscribe(self, uint32_t link, const char *data, size_t n) except -1:
        """A worker's clients want to hear more, or less."""
        apply_subscriptions(self.serving.withheld, link, data, n)
        if unlikely(len(self.awaited) > 0):
            self._heard_from(link)
        return 0

    cdef int _execute_runs(self, uint32_t link, const char *data, const char *end) except -1:
        """Execute or park each of these runs."""
        cdef Step steps[WINDOW]
        cdef Step *step
        cdef Answers answers = self.answers
        cdef Peer peer = peer_of(answers, link)
        cdef Locks locks = self.locks
        cdef const CommandSpec *specs = self.runner.table.specs
        cdef const char *cursor = data      # of the next run
        cdef const RunHeader *run = NULL    # the one being gathered
        cdef const CommandHeader *header = NULL     # of its next command
        cdef const char *raw = NULL         # and that command's bytes
        cdef uint32_t left = 0              # commands of it not yet gathered
        cdef uint32_t count, tickets
        cdef uint32_t i
        cdef bint first = False, stalled
        cdef bint locked = False            # its next command may have to wait
        cdef uint64_t replied = self.runner.begun
        cdef Key *key
        while left or cursor < end:
            if unlikely(locked):
                locked = False
                if answers.part_open:
                    answers.park_part()
                self._reach(run)
                self.parked.run_rest_or_park(link, run, run.commands - left, raw)
                left = 0
                continue
            count = 0
            while count < WINDOW:
                if left == 0:
                    if cursor >= end:
                        break
                    run = <const RunHeader *>cursor
                    if unlikely(run.flags & (RUN_BULK | RUN_TRANSACTION | RUN_ATOMIC) != 0
                                or peer.stalled or has_parked(peer, run.client)
                                or is_suspended(peer, run) or should_defer(self.parked, run)):
                        if count:
                            break           # what is gathered comes first
                        self._reach(run)
                        if is_bundle(run):
                            self.bundles.take(link, run, self.round_position)
                        else:
                            self.parked.run_or_park(link, run)
                        cursor += run_size(run)
                        continue
                    header = headers_of(run)
                    raw = commands_of(run)
                    left = run.commands
                    first = True
                    cursor += run_size(run)
                step = &steps[count]
                step.header = header
                key = &step.key
                load_key(key, self.store, run.database, header, raw)
                if likely(header.key_offset != 0 and self.store.databases[key.database] != NULL):
                    prefetch(&self.store.databases[key.database].keys[key.slot])
                if unlikely(locks.tickets != 0) and not is_untouched(
                        self.parked, &specs[header.id], key):
                    locked = True
                    break
                step.raw = raw
                step.run = run
                step.first = first
                step.left = left - 1
                first = False
                raw += header.length
                header += 1
                left -= 1
                count += 1
            for i in range(count):
                if likely(steps[i].header.key_offset != 0):
                    store_prefetch_table(self.store, &steps[i].key)
            for i in range(count):
                if likely(steps[i].header.key_offset != 0):
                    store_prefetch_bucket(self.store, &steps[i].key)
            for i in range(count):
                if likely(steps[i].header.key_offset != 0):
                    store_prefetch_entry(self.store, &steps[i].key)
            tickets = locks.tickets
            for i in range(count):
                step = &steps[i]
                if step.first:
                    self._reach(step.run)
                    answers.open_part(step.run)
                # Looked up again: a SWAPDB may have run since the key was prefetched.
                step.key.database = self.store.physical[answers.run.database]
                answers.execute(step.header, &step.key, step.raw)
                if step.left == 0:
                    answers.close_part(PART_DONE, 0)
                    if (i + 1 < count or left or cursor < end) and unlikely(is_reply_due(
                            answers, replied, i + SHARED_REPLY_RUNS < count or cursor < end)):
                        reply_early(answers, peer)
                        replied = self.runner.begun
                    stalled = peer.stalled or is_suspended(peer, step.run)
                else:
                    stalled = unlikely(answers.out.used > answers.cut_at) and answers.cut_part()
                if likely(not stalled and locks.tickets == tickets
                          and not should_defer(self.parked, step.run)):
                    continue
                # Drop the window: the worker is stalled, a blocked client has locked its keys, or
                # the run needs a later time.
                run = step.run
                cursor = <const char *>run + run_size(run)
                raw = step.raw + step.header.length
                left = step.left
                locked = left != 0
                break
        return 0
