"""Makes a command on the target of a blocked cross-shard move wait for the move, if it is woken.

A push locks only the source, and the woken move locks its target two hops later. A command that
follows the push could reach the target in between. So workers publish the slots of these targets
(actors/ipc/move_targets), and a command that uses one is preceded by a *fence*: a request to the
source's shard that queues behind the reservations there.

A fence holds no lock when its command runs. If a shard is unavailable, the command goes ahead.
"""

cimport cython
from libc.stdint cimport int32_t, uint16_t, uint32_t

from actors.ipc.move_targets cimport (
    NO_SOURCE, SEVERAL_SOURCES, MoveTargets, is_target, set_source,
)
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
    CHAIN_MAX = 8               # moves that feed each other, and are waited for in turn

cdef uint16_t ONE_SHOT = RUN_LOCKS | RUN_KEYS | RUN_WAIT | RUN_RELEASE
cdef list FENCE = [b"SHARDIS.FENCE"]

cdef class Fences


@cython.final
cdef class Fence(Transaction):
    cdef Fences fences
    cdef Session session
    cdef list steps             # sets of shards yet to be asked, the last one first
    cdef set slots              # that it covers
    cdef set shards             # of all steps
    cdef size_t input_bytes     # that the session had when it stopped
    cdef bint has_new_input
    cdef uint32_t sequence      # of the session's first run that has not been checked

    cdef bint ask(self) except -1:
        """Send the next step; False if there is none."""
        while self.steps and not self.participants:
            self.begin()
            for shard in self.steps.pop():
                if self.dispatcher.own_absence(shard) is None:
                    self.send(shard, ONE_SHOT, add_command(None, self.dispatcher.table, FENCE, 0))
        self.on_answered = self._proceed if self.participants else None
        return len(self.participants) > 0

    def _proceed(self):
        self.is_released = self.is_answered()
        self.release()
        if self.ask():
            return
        self.fences.waiting.remove(self)
        self.sequence = self.session.ring.tail
        self.session.state &= ~STATE_SHARD_FULL
        self.has_new_input = input_size(&self.session.input) != self.input_bytes
        self.fences.passed = self
        try:
            self.session.resume()
        finally:
            self.fences.passed = None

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
        return self.dispatcher.run_shard not in self.shards and self.slots.issuperset(slots)


@cython.final
cdef class Fences:
    """A worker's blocked moves, and its clients that wait for those of any worker."""

    cdef WorkerDispatcher dispatcher
    cdef Pool pool
    cdef dict moves             # target slot -> source slot -> count
    cdef set waiting
    cdef Fence passed           # while its session is being resumed

    def __init__(self, Pool pool not None):
        self.pool = pool
        self.dispatcher = pool.dispatcher
        self.moves = {}
        self.waiting = set()

    def count_move(self, int source, int target, int change):
        """A move between these slots has blocked (1), or has ended (-1)."""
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

    def has_move_between(self, list keys not None):
        """Whether a blocked move may lead from one of these keys to another."""
        cdef set slots = {key_slot(key, len(key)) for key in keys}
        cdef set sources = self.sources_of(slots)
        return ALL_SLOTS in sources or not sources.isdisjoint(slots)

    cdef list steps_for(self, set slots):
        """The shards of the sources, then those of the moves that feed them, and so on."""
        cdef set sources = {ALL_SLOTS} if ALL_SLOTS in slots else self.sources_of(slots)
        cdef set seen = set()
        cdef list steps = []
        cdef int32_t slot
        while sources and len(steps) < CHAIN_MAX:
            if ALL_SLOTS in sources:
                steps.append(set(range(self.dispatcher.shard_count)))
            else:
                steps.append({self.dispatcher.owner[slot] for slot in sources})
            seen |= sources
            sources = self.sources_of(sources) - seen
        return steps

    def stops(self, Session session not None, list slots not None):
        """Stop a session whose next command uses these target slots, unless it may go ahead."""
        cdef Fence fence = self.passed
        if fence is not None and fence.session is session and fence.covers(slots):
            return False
        self.dispatcher.finish(session)
        if not ring_is_empty(&session.ring):    # a push may have no place in the order yet
            await_replies(session)
            return True
        fence = Fence(self.pool)
        fence.fences, fence.session, fence.slots = self, session, set(slots)
        fence.caller = Caller(False, False, 0, 2, 0, 0, RUN_NO_TOUCH, False)
        fence.steps = self.steps_for(fence.slots)
        fence.shards = set().union(*fence.steps)
        fence.input_bytes = self.dispatcher.scan.length + session.unparsed
        if not fence.ask():
            return False
        self.waiting.add(fence)
        session.state |= STATE_SHARD_FULL
        return True

    def give_up(self):
        """Stop waiting for shards that are busy or stuck."""
        cdef Fence fence
        for fence in list(self.waiting):
            if any([self.dispatcher.own_absence(shard) for shard in fence.participants]):
                fence._proceed()
