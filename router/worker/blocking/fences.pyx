"""Makes a command on the target of a blocked cross-shard move wait for the move, if it is woken.

A push locks only the source, and the woken move locks its target two hops later. A command that
follows the push could reach the target in between. So workers publish the slots of these targets
(actors/ipc/move_targets), and a command that uses one is preceded by a *fence*: a request to the
source's shard that queues behind the reservations there.

While blocked commands meet at a junction, one wake-up can cause or overtake another. Then a command
on any of their slots needs a fence on all busy shards, repeated until none has woken a client.

A fence holds no lock when its command runs. If a shard is unavailable, the command goes ahead.
"""

cimport cython
from libc.stdint cimport int32_t, int64_t, uint16_t, uint32_t

from actors.ipc.delegations cimport ShardRow, delegations_in, shared_load
from actors.ipc.move_targets cimport (
    NO_SOURCE, ROLE_LINK, SEVERAL_SOURCES, MoveTargets, TargetRow, activity, add_roles,
    feeds_own_shard, follows_other_move, has_junction, is_junction, is_target, set_source,
    source_role,
)
from actors.ipc.page cimport atomic_load
from actors.ipc.rounds cimport Rounds, may_have_round
from protocol.envelope cimport RUN_KEYS, RUN_LOCKS, RUN_NO_TOUCH, RUN_RELEASE, RUN_WAIT
from protocol.slots cimport key_slot
from router.worker.dispatch.batches cimport await_replies
from router.worker.dispatch.dispatch cimport WorkerDispatcher
from router.worker.dispatch.move_guard cimport ALL_SLOTS, move_targets
from router.worker.transactions.transaction cimport Caller, Pool, Transaction
from sessions.buffers.input cimport input_size
from sessions.buffers.queue cimport add_command
from sessions.buffers.ring cimport Pending, ring_at, ring_is_empty
from sessions.core.session cimport STATE_SHARD_FULL, Session

cdef enum:
    PASSES_MAX = 256            # of one fence; each covers at least one move of a chain
    MIXED_LINE_PASSES = 2       # a local move may queue for a locked target, behind the first pass
    NO_TARGET = -1

cdef uint16_t ONE_SHOT = RUN_LOCKS | RUN_KEYS | RUN_WAIT | RUN_RELEASE
cdef list FENCE = [b"SHARDIS.FENCE"]

cdef class Fences


cdef bint is_idle(WorkerDispatcher worker, int shard) except -1:
    """Whether a shard has completed all its rounds and their wake-ups."""
    cdef Rounds rounds = worker.sequencer
    cdef const ShardRow *row = &delegations_in(rounds.base, rounds.size).shards[shard]
    cdef int64_t settled = shared_load(&row.settled)
    for index in rounds.workers():
        if may_have_round(rounds, shard, index, settled):
            return False
    return worker.coordinator.orders_all


@cython.final
cdef class Fence(Transaction):
    cdef Fences fences
    cdef Session session        # or None
    cdef list ended             # without a session: the moves that stay published until it passes
    cdef set slots              # that it covers
    cdef set shards
    cdef int passes_left
    cdef int64_t wakeups        # when the last pass began
    cdef int64_t activity       # likewise
    cdef size_t input_bytes     # that the session had when it stopped
    cdef bint has_new_input
    cdef uint32_t sequence      # of the session's first run that has not been checked

    cdef bint ask(self) except -1:
        """Begin the next pass; False if none is needed."""
        cdef MoveTargets *targets = move_targets(self.dispatcher)
        cdef bint is_global = ALL_SLOTS in self.slots
        while self.passes_left and self.wakeups != atomic_load(&targets.wakeups):
            self.passes_left -= 1
            self.wakeups, self.activity = atomic_load(&targets.wakeups), activity(targets)
            self.begin()
            for shard in self.shards:
                if self.dispatcher.own_absence(shard) is None and not (
                        is_global and is_idle(self.dispatcher, shard)):
                    self.send(shard, ONE_SHOT, add_command(None, self.dispatcher.table, FENCE, 0))
            if self.participants:
                self.on_answered = self._proceed
                return True
        self.on_answered = None
        if is_global:
            targets.rows[self.dispatcher.outbox.worker].fenced = self.activity
        return False

    def _proceed(self):
        self.is_released = self.is_answered()
        self.release()
        if self.ask():
            return
        self.fences.waiting.remove(self)
        if self.session is None:
            self.fences.retire(self.ended)
            return
        cdef TargetRow *row = &move_targets(self.dispatcher).rows[self.dispatcher.outbox.worker]
        self.sequence = self.session.ring.tail
        self.session.state &= ~STATE_SHARD_FULL
        self.has_new_input = input_size(&self.session.input) != self.input_bytes
        self.fences.passed = self
        row.is_covered = ALL_SLOTS in self.slots and not self.has_new_input
        try:
            self.session.resume()
        finally:
            self.fences.passed, row.is_covered = None, False

    cdef bint covers(self, list slots) except -1:
        """Whether the next command of the resumed session needs no fence of its own.

        It must have arrived before this fence left, and nothing since may have pushed to a source.
        """
        cdef const Pending *pending
        if self.has_new_input and not (
                ring_is_empty(&self.session.ring) and self.dispatcher.run_shard < 0):
            return False
        while self.sequence != self.session.ring.tail:
            pending = ring_at(&self.session.ring, self.sequence)
            if not pending.done and (pending.shard < 0 or pending.shard in self.shards):
                return False
            self.sequence += 1
        return self.dispatcher.run_shard not in self.shards and (
            ALL_SLOTS in self.slots or self.slots.issuperset(slots))


@cython.final
cdef class Fences:
    """A worker's blocked moves, and its clients that wait for those of any worker."""

    cdef WorkerDispatcher dispatcher
    cdef Pool pool
    cdef dict moves             # target slot -> source slot -> count
    cdef dict sources           # (slot, whether the moves are local) -> count
    cdef set waiting
    cdef list ended             # (source, target) for the next fence; None if none is in flight
    cdef Fence passed           # while its session is being resumed

    def __init__(self, Pool pool not None):
        self.pool = pool
        self.dispatcher = pool.dispatcher
        self.moves, self.sources = {}, {}
        self.waiting = set()

    cpdef count_move(self, int source, int target, int change, bint is_local=False):
        """A move between these slots has blocked (1), or has ended (-1)."""
        cdef tuple key = (source, is_local)
        cdef int before = self.sources.pop(key, 0)
        if before + change:
            self.sources[key] = before + change
        if before == 0 or before + change == 0:
            add_roles(move_targets(self.dispatcher), self.dispatcher.outbox.worker, source,
                      change * source_role(is_local))
        if target != NO_TARGET:
            self.count_target(source, target, change)

    cdef int count_target(self, int source, int target, int change) except -1:
        cdef dict sources = self.moves.setdefault(target, {})
        cdef uint16_t entry = SEVERAL_SOURCES
        sources[source] = count = sources.get(source, 0) + change
        if not count:
            del sources[source]
        if not sources:
            del self.moves[target]
            entry = NO_SOURCE
        elif len(sources) == 1:
            entry = next(iter(sources)) + 1
        set_source(move_targets(self.dispatcher), self.dispatcher.outbox.worker, target, entry)
        return 0

    def end_move(self, int source, int target):
        """A move has taken an element. It stays published while it may be waking other clients."""
        cdef const MoveTargets *targets = move_targets(self.dispatcher)
        if not targets.roles[target] and targets.roles[source] < ROLE_LINK:
            if not feeds_own_shard(targets, source):
                return self.count_move(source, target, -1)
            self.count_target(source, target, -1)
            target = NO_TARGET  # local moves may still be waiting for its source to be unlocked
        if self.ended is not None:
            self.ended.append((source, target))
        else:
            self.ended = [(source, target)]
            self.retire([])

    cdef int retire(self, list moves) except -1:
        """Withdraw these moves, and start the fence for those that have ended since."""
        for source, target in moves:
            self.count_move(source, target, -1)
        if not self.ended:
            self.ended = None
            return 0
        moves, self.ended = self.ended, []
        cdef Fence fence = self.start({ALL_SLOTS})
        if fence is None:
            return self.retire(moves)
        fence.ended = moves
        return 0

    cdef set sources_of(self, set slots):
        """The slots from which moves lead to these; ALL_SLOTS stands for unknown ones."""
        cdef const MoveTargets *targets = move_targets(self.dispatcher)
        cdef set sources = set()
        cdef uint16_t entry
        cdef int slot, worker
        for slot in slots:
            if slot == ALL_SLOTS or not is_target(targets, slot):
                continue
            for worker in self.dispatcher.sequencer.workers():
                entry = targets.rows[worker].sources[slot]
                if entry != NO_SOURCE:
                    sources.add(ALL_SLOTS if entry == SEVERAL_SOURCES else entry - 1)
        return sources

    def earlier_sources(self, bytes source not None, bytes target not None):
        """The slots that an EXEC has filled before a woken move's source, the last one first."""
        cdef const MoveTargets *targets = move_targets(self.dispatcher)
        cdef int slot = key_slot(source, len(source))
        cdef dict found = {}
        if follows_other_move(targets, slot, key_slot(target, len(target))):
            while slot >= 0 and slot not in found:      # concurrent EXECs can leave a cycle
                found[slot] = None
                slot = targets.written_after[slot] - 1
        return list(found)[1:] if slot < 0 else []

    def has_move_between(self, list keys not None):
        """Whether a blocked move may lead from one of these keys to another."""
        cdef set slots = {key_slot(key, len(key)) for key in keys}
        cdef set sources = self.sources_of(slots)
        return ALL_SLOTS in sources or not sources.isdisjoint(slots)

    cdef Fence start(self, set slots):
        """Send a fence for these target slots; None if there is no shard to ask."""
        cdef set sources = slots if ALL_SLOTS in slots else self.sources_of(slots)
        cdef Fence fence = Fence(self.pool)
        cdef int32_t slot
        fence.fences, fence.slots, fence.wakeups = self, slots, -1
        fence.caller = Caller(False, False, 0, 2, 0, 0, RUN_NO_TOUCH, False)
        fence.passes_left = PASSES_MAX if has_junction(move_targets(self.dispatcher)) else 1
        if ALL_SLOTS in sources:
            fence.shards = set(range(self.dispatcher.shard_count))
        else:
            fence.shards = {self.dispatcher.owner[slot] for slot in sources}
            for slot in sources:
                if feeds_own_shard(move_targets(self.dispatcher), slot):
                    fence.passes_left = max(fence.passes_left, <int>MIXED_LINE_PASSES)
        if not fence.ask():
            return None
        self.waiting.add(fence)
        return fence

    def stops(self, Session session not None, list slots not None):
        """Stop a session whose next command uses these target slots, unless it may go ahead."""
        cdef Fence fence = self.passed
        if fence is not None and fence.session is session and fence.covers(slots):
            return False
        self.dispatcher.finish(session)
        if not ring_is_empty(&session.ring):    # a push may have no place in the order yet
            await_replies(session)
            return True
        input_bytes = self.dispatcher.scan.length + session.unparsed
        fence = self.start(set(slots))
        if fence is None:
            return False
        fence.session, fence.input_bytes = session, input_bytes
        session.state |= STATE_SHARD_FULL
        return True

    def give_up(self):
        """Stop waiting for shards that are busy or stuck."""
        cdef Fence fence
        for fence in list(self.waiting):
            if any([self.dispatcher.own_absence(shard) for shard in fence.participants]):
                fence._proceed()

    def check(self):
        """Raise AssertionError if the shared tables are inconsistent. O(slots * workers)"""
        cdef const MoveTargets *targets = move_targets(self.dispatcher)
        cdef list workers = self.dispatcher.sequencer.workers()
        cdef int64_t roles, rows
        cdef int slot, worker
        for slot in range(16384):
            roles = rows = 0
            for worker in workers:
                assert targets.rows[worker].roles[slot] >= 0
                roles += targets.rows[worker].roles[slot]
                rows += targets.rows[worker].sources[slot] != NO_SOURCE
            assert roles == targets.roles[slot] and rows == targets.rows_with[slot]
            assert targets.junctions[slot >> 6] >> (slot & 63) & 1 or not is_junction(targets, slot)
