"""Forms batches: whatever arrives while one batch is in flight becomes the next.

A lone client gets a batch of one at once. Batches advance whenever the dispatcher is about to
flush, so their requests share its messages. Batches on a hot key run one at a time in the whole
server, so their size decides the throughput: the next one waits briefly for clients to come back.
When enough commands wait for other keys, they start a second batch, which another shard executes.

Members are strangers to each other, and must not suffer for long from each other's keys or shards.
A batch that takes longer than STALL_SECONDS stops holding up its queue. If it has not committed
yet, or one of its shards is unavailable, it is split into independent groups. Members that need
its keys still wait here. Their own batches would only lengthen the wait for those keys, until all
batches stalled and had one member each.
"""

from protocol.commands import F, Place
from protocol.errors import LOADING, CommandError
from protocol.probes import COST_SHIFT
from protocol.client.requests import encode
from protocol.strategies import PerKey, Stepwise
from protocol.value_use import value_rules
from router.worker.batching.hints import Hints
from router.worker.batching.sampling import DENSE
from router.worker.calls.log import UNDECLARED_KEYS_MAX
from shards.arguments.timeouts import timeout_index

cimport cython
from cpython.dict cimport PyDict_Values
from libc.stdint cimport int64_t, uint32_t, uint64_t

from protocol.cross cimport CROSS_PER_STREAM
from protocol.envelope cimport RUN_NO_TOUCH, RUN_REPLY_OFF
from protocol.native cimport CLOCK_MONOTONIC, clock_ns
from router.worker.batching.batch cimport Batch, discard_speculation
from router.worker.batching.members cimport (
    BYTES_MAX, KEY_BYTES_MAX, Command, Member, command_count, independent_groups, shard_of,
)
from router.worker.transactions.transaction cimport Caller, Pool
from router.worker.dispatch.dispatch cimport WorkerDispatcher
from sessions.buffers.queue cimport MANY_SHARDS, CommandQueue, split_command
from sessions.core.session cimport TRACKING_NOLOOP, Session

COMMANDS_MAX = 512
PIPELINED_MAX = 64              # consecutive commands of a client that join one batch
OVERLAP_COMMANDS_MIN = 64       # on other keys, that are worth a batch beside the one in flight
MEMBER_GROWTH_BYTES = 64 << 10  # an estimate: the largest value that a batch copies
STALL_SECONDS = 0.05
LINGER_CLIENTS_MIN = 8
LINGER_SHARE = 0.85             # of the clients seen during the last batch, that end the wait
LINGER_SECONDS = 0.002

cdef enum:
    IN_FLIGHT_MAX = 2           # batches per queue
    READY_STREAK_MIN = 32
    COPIED_BYTES_MAX = 8 << 10  # per command; with more, pipelines join in shorter stretches
    SHARED_BYTES_MAX = 128 << 10    # allowed anyway for scripts, whose next calls may share them
    REVIEW_EVERY = 17           # batches with undeclared keys

cdef enum Handling:             # of a command that needs more than one shard
    IGNORED = 0
    COUNTED = 1
    BATCHED_FOR_EVENTS = 2      # only to keep keyspace events in order
    BATCHED = 3

cdef uint32_t FLAG_SCRIPT = F.NO_MANDATORY_KEYS
cdef uint32_t FLAG_BLOCKING = F.BLOCKING
cdef uint32_t FLAG_DENYOOM = F.DENYOOM
cdef uint32_t FLAG_PUBSUB = F.PUBSUB
cdef uint32_t FLAG_WRITE = F.WRITE


cdef int handling_of(command) except -1:
    if command.name == "EXEC":
        return BATCHED
    if command.place is not Place.SHARD or isinstance(command.cross, Stepwise):
        return IGNORED
    if not command.keys or F.PUBSUB in command.flags:
        return COUNTED
    if isinstance(command.cross, PerKey):
        return BATCHED_FOR_EVENTS if F.WRITE in command.flags else COUNTED
    return BATCHED


@cython.final
cdef class Queue:
    """Members that can share a batch."""

    cdef bytes kind             # their Caller
    cdef list members
    cdef list parked            # members that need a key of a stalled batch
    cdef int in_flight
    cdef object linger          # the timer that ends the wait for `expected` members; or None
    cdef Py_ssize_t expected
    cdef size_t examined        # commands that were waiting at the last `take_disjoint`


cdef Queue leave_queue(Batch batch):
    """Stop holding up the batch's queue; return it, or None if it held none."""
    cdef Queue queue = batch.queue
    if queue is not None:
        queue.in_flight -= 1
        batch.queue = None
    return queue


cdef bint is_hot(Queue queue, list members) except -1:
    """Whether a queue has many clients, and a batch's first and last member share a key."""
    cdef Member first = members[0], last = members[len(members) - 1]
    if len(members) + len(queue.members) < LINGER_CLIENTS_MIN or first is last:
        return False
    return not set(first.keys).isdisjoint(last.keys)


cdef list compatible(Queue queue):
    """The members that may share a batch, which are moved to the front of their queue.

    All watches are checked before any member runs, so members that watch must not share keys.
    """
    cdef list now = [], later = []
    cdef set keys = set()
    cdef Member member = queue.members[0]
    if not member.watches:
        return queue.members
    for member in queue.members:
        if keys.isdisjoint(member.keys):
            keys.update(member.keys)
            now.append(member)
        else:
            later.append(member)
    queue.members = now + later
    return now


cdef Py_ssize_t take_disjoint(Queue queue, list running) except -1:
    """Move the members that need no key of the queue's batches to its front; how many, or 0 if few.

    Nobody overtakes a member with which it shares a key. O(keys)
    """
    cdef set taken = set()
    cdef list now = [], later = []
    cdef Batch batch
    cdef Member member
    for batch in running:
        for member in batch.members if batch.queue is queue else ():
            taken.update(member.keys)
    for member in queue.members:
        if taken.isdisjoint(member.keys):
            now.append(member)
        else:
            taken.update(member.keys)
            later.append(member)
    if command_count(now) < OVERLAP_COMMANDS_MIN:
        return 0
    queue.members = now + later
    return len(now)


cdef bint make_way(Batch batch) except -1:
    """Let the next batch request its locks in the messages that commit this one; whether it may."""
    cdef Queue queue = batch.queue
    if not (batch.is_committed and queue is not None and queue.members):
        return False
    if batch.is_cut or is_hot(queue, batch.members):
        return False
    leave_queue(batch)
    return True


cdef inline int note_wait(WorkerDispatcher dispatcher, uint64_t elapsed_ns, const uint64_t *times,
                          Py_ssize_t count) except -1:
    cdef uint64_t nanoseconds
    if <int64_t>(elapsed_ns // 1000) >= dispatcher.slow_us:
        for nanoseconds in times[:count]:
            elapsed_ns -= min(elapsed_ns, nanoseconds)
        dispatcher.monitor.note_wait(elapsed_ns // 1000)
    return 0


@cython.final
cdef class Batcher:
    """The batch queues of one worker."""

    cdef public bint is_enabled
    cdef public object on_unconfirmed   # gets the first time in `unconfirmed`, or 0; may be None
    cdef dict unconfirmed       # when batches were answered that the shards have yet to confirm
    cdef readonly object hints
    cdef WorkerDispatcher dispatcher
    cdef object host
    cdef object clients
    cdef object sampler
    cdef bytes handling         # by command id
    cdef bytes value_rules
    cdef list arrived
    cdef dict queues            # by kind
    cdef list running           # batches
    cdef list stalled           # those of them that have no queue, and have not committed
    cdef set stalled_keys       # None: not collected yet
    cdef Pool pool
    cdef bint has_timer
    cdef bint finds_keys        # the last batch had undeclared keys, so overlaps are unpredictable
    cdef int until_sample
    cdef uint32_t lookahead     # up to PIPELINED_MAX; lower while long stretches do not pay
    cdef uint64_t dependent, batches, batched, batch_ns, with_undeclared

    def __init__(self, host, sampler):
        self.is_enabled = True
        self.hints = Hints()
        self.dispatcher = host.dispatcher
        self.host = host
        self.clients = host.clients
        self.sampler = sampler
        self.dispatcher.coordinator.on_sample = sampler.prefixes.note_exec
        self.handling = bytes([handling_of(command) for command in host.table.by_id])
        self.value_rules = value_rules(host.table)
        self.arrived = []
        self.queues = {}
        self.running = []
        self.stalled = []
        self.unconfirmed = {}
        self.lookahead = PIPELINED_MAX
        self.pool = host.transactions.pool
        self.until_sample = sampler.interval

    @property
    def stats(self):
        return {"dependent": self.dependent, "batches": self.batches, "batched": self.batched,
                "batch_us": self.batch_ns // 1000, "cross_prefixes": self.sampler.prefixes.top()}

    def reset_stats(self):
        self.dependent = self.batches = self.batched = self.batch_ns = 0

    def take(self, Session session not None, list args not None):
        """Take over the command that a session waits for; False if it is never batched."""
        cdef WorkerDispatcher dispatcher = self.dispatcher
        cdef int id = session.last_command
        cdef bint is_exec = id == dispatcher.exec_id
        cdef Member member
        if self.handling[id] != IGNORED and dispatcher.shard_count > 1:
            if self._count(session.waiting.count + 2 if is_exec else 1):
                self.sampler.note(session.waiting if is_exec else [args])
        if self.handling[id] < BATCHED_FOR_EVENTS or not self.is_enabled:
            return False
        if dispatcher.table.specs[id].flags & FLAG_BLOCKING and self._will_block(id, args):
            return False
        member = Member.__new__(Member)
        member.dispatcher = dispatcher
        member.session = session
        member.id = id
        member.args = args
        member.value_rules = self.value_rules
        member.is_exec = is_exec
        member.watches = is_exec and bool(session.watched)
        # It has to be able to return to the session's input without a trace.
        member.has_shard = (
            session.gathers_scripts and dispatcher.table.specs[id].flags & FLAG_SCRIPT
            and not (dispatcher.renames or session.debugs or session.tracker is not None
                     or session.run_flags & RUN_REPLY_OFF))
        if member.has_shard:
            dispatcher.feed.retract()   # MONITOR shows it when the batch commits
        session.gathers_scripts = False
        self.arrived.append(member)     # for later: the session is still using the shared scanner
        if dispatcher.on_flush is None:
            dispatcher.on_flush = self._advance
            self.clients.has_batches = True
        return True

    cdef bint _will_block(self, int id, list args) except -1:
        """Whether a command probably blocks, which spares it the detour through `_admit`."""
        if self.hints.streak > READY_STREAK_MIN or (
                self.dispatcher.table.specs[id].strategy == CROSS_PER_STREAM
                and not timeout_index(self.host.table.by_id[id], args)):
            return False
        positions = self.dispatcher.table.keys(id, args)
        return bool(positions) and hash(args[positions[0]]) not in self.hints.ready

    def note_dependent(self, bytes raw not None):
        """Count a dependent command that the coordinator runs, and has added to its own total."""
        if self._count(0):
            self.sampler.note([split_command(raw)])

    cdef bint _count(self, uint32_t commands) except -1:
        """Count a dependent request; whether to sample it."""
        self.dependent += 1
        self.dispatcher.coordinator.commands += commands
        self.until_sample -= 1
        if self.until_sample:
            return False
        self.until_sample = self.sampler.interval
        return True

    def give_up(self):
        """Abort the uncommitted batches that need a busy or stuck shard."""
        cdef Batch batch
        for batch in self.running:
            absence = self.dispatcher.absence_of(batch.participants)
            if absence is not None and not batch.is_committed:
                batch.error = CommandError(absence)

    def pipelining(self):
        """The sessions whose later commands are in a batch, and may return to their input."""
        cdef list groups = [(<Queue>queue).members for queue in self.queues.values()]
        groups += [(<Queue>queue).parked for queue in self.queues.values()]
        groups += [(<Batch>batch).members for batch in self.running]
        return {(<Member>one).session for members in groups for one in members
                if len((<Member>one).commands) > 1 and not (<Member>one).is_exec}

    def _advance(self):
        cdef bint again = True
        while again:
            again = False
            while self.arrived:
                self._enqueue()
            for queue in PyDict_Values(self.queues):
                self._launch_from(queue)
            for batch in self.running[:]:
                again |= self._step(batch)
            if self.stalled:
                again |= self._unpark()
            again |= len(self.arrived) > 0
        if not self.running and not self.queues:
            self.dispatcher.on_flush = None
            self.clients.has_batches = False

    cdef int _enqueue(self) except -1:
        cdef WorkerDispatcher dispatcher = self.dispatcher
        cdef list arrived = self.arrived
        cdef Member member
        cdef Session session
        cdef Queue queue
        cdef uint64_t client
        cdef bint splits
        # A pause or a slot migration needs the batches in flight to end.
        cdef bint is_off = (dispatcher.open_slots is not None
                            or self.clients.released is not None or self.clients.settling)
        skips = self.hints.skips if self.hints.backoff else None
        self.arrived = []
        for member in arrived:
            session = member.session
            splits = member.is_exec and not (
                session.waiting.mixed or session.tracking
                or dispatcher.coordinator.must_order_events(
                    session.waiting.header(0), session.waiting.count)
                or (member.watches and dispatcher.feed.on))
            if is_off or not self._admit(member, splits, skips):
                self._unbatch(member)
                continue
            # A script could write a key that another member watches.
            client = session.id if member.has_scripts and member.watches else 0
            member.caller = Caller(
                splits, member.watches, session.database, session.resp, session.permissions.number,
                client, session.run_flags & RUN_NO_TOUCH, False)
            kind = (<char *>&member.caller)[:sizeof(Caller)]
            if session.tracking:    # their batches answer later, and mark their writes
                kind += b"n" if session.tracking & TRACKING_NOLOOP else b"t"
            queue = self.queues.get(kind)
            if queue is None:
                queue = self.queues[kind] = Queue.__new__(Queue)
                queue.kind = kind
                queue.members, queue.parked = [], []
            queue.members.append(member)
        return 0

    cdef bint _admit(self, Member member, bint splits, skips) except -1:
        """Load the member's commands; False if it has to run on its own."""
        cdef Session session = member.session
        cdef CommandQueue queued = session.waiting
        if session.debugs:
            return False
        if splits and (
                session.watched or queued.shard != MANY_SHARDS or queued.raw.used > BYTES_MAX
                or queued.flags & (FLAG_WRITE | FLAG_SCRIPT | FLAG_PUBSUB) != FLAG_WRITE):
            return False
        if member.is_exec:
            return (member.watches_are_in_place() and member.take_exec()
                    and not self._is_sampled(member))
        if self.handling[member.id] != BATCHED and not self.dispatcher.coordinator.orders_events:
            return False
        if (not member.take_command() or member.name is None or self._is_sampled(member)
                or (skips and skips(member.name))):
            return False
        if session.running_bytes == 0 and not member.has_scripts:   # a shard gave it back
            return False
        if member.may_block:
            # A detour through a batch could cost a client its place among the blocked ones.
            return hash(member.name) in self.hints.ready or self.hints.streak > READY_STREAK_MIN
        if not session.tracking:    # invalidations must follow the reply that caused them
            member.take_pipeline(self.lookahead, skips)
        return not member.has_scripts or len(member.commands) > 1 or not self._avoids_copy(member)

    cdef bint _is_sampled(self, Member member) except -1:
        """Whether it should run in the worker, to show the keys of a script without KEYS."""
        cdef Command command
        cdef set names = None
        if member.has_shard or not member.has_scripts:
            return False
        for command in member.commands:
            if command.script is not None and not command.header.key_offset:
                names = names or set()
                names.add(command.script)
        return names is not None and any(
            [self.host.scripts.homes.should_sample(name) for name in names])

    cdef bint _avoids_copy(self, Member member) except -1:
        """Whether a script should run in the worker. Concurrent ones share their copies instead."""
        return (self.hints.costly and not self.host.barriers and self.hints.is_costly(member.name)
                and self.host.scripts.beats_copies(self.host.table.by_id[member.id], member.args))

    cdef int _weigh_copies(self, Batch batch, Member member) except -1:
        """Note what a batch has copied for its only command."""
        cdef int cost = 0
        if member.has_scripts and not member.is_exec:
            for key, flags in batch.flags.items():
                if shard_of(self.dispatcher, key) != batch.home:
                    cost += flags >> COST_SHIFT
        if cost and self.host.scripts.note_copies(
                self.host.table.by_id[member.id], member.args, cost):
            self.hints.found_costly(member.name)
        return 0

    def _unbatch(self, Member member):
        cdef Session session = member.session
        session.gathers_scripts = False
        member.put_back(1)
        if member.has_shard:
            if self.dispatcher.feed.on:     # or it would come straight back
                self.dispatcher.script_backoff.setdefault(session.slot, 1)
            session.put_back(encode(member.args))
            session.complete_barrier(b"")       # the session parses it again, for its shard
        else:
            self.host.run_alone(session, self.host.table.by_id[member.id], member.args)

    cdef list _unbatch_flagged(self, list members, uint32_t flags):
        """Unbatch the members that have a command with one of these flags; return the rest."""
        cdef list rest = []
        cdef Member member
        cdef Command command
        for member in members:
            for command in member.commands:
                if self.dispatcher.table.specs[command.header.id].flags & flags:
                    self._unbatch(member)
                    break
            else:
                rest.append(member)
        return rest

    cdef int _launch_from(self, Queue queue) except -1:
        cdef size_t count, size, key_bytes, count_max = COMMANDS_MAX
        cdef size_t overlap_min = OVERLAP_COMMANDS_MIN
        cdef Py_ssize_t taken
        cdef Member member
        if queue.linger is not None:
            if len(queue.members) < queue.expected:
                return 0
            queue.linger.cancel()
            queue.linger = None
        if self.dispatcher.memory_full():       # on their own, they get the OOM error
            queue.members = self._unbatch_flagged(queue.members, FLAG_DENYOOM)
        if self.stalled and queue.members and not queue.in_flight:
            self._park(queue)
        while queue.members and queue.in_flight < IN_FLIGHT_MAX:
            taken = count = size = key_bytes = 0
            for member in compatible(queue):
                count += len(member.commands)
                size += member.size
                key_bytes += member.key_bytes
                if taken and (count > count_max or size > BYTES_MAX or key_bytes > KEY_BYTES_MAX):
                    break
                taken += 1
            if queue.in_flight and taken == len(queue.members):
                if self.finds_keys or count < max(overlap_min, 2 * queue.examined):
                    return 0
                queue.examined = count
                taken = take_disjoint(queue, self.running)
                if not taken:
                    return 0
            queue.examined = 0
            queue.in_flight += 1
            self._launch(queue.members[:taken], queue)
            del queue.members[:taken]
        if queue.in_flight == 0 and not queue.parked:
            del self.queues[queue.kind]
        return 0

    cdef int _note_stall(self, Batch batch) except -1:
        self.stalled.append(batch)
        self.stalled_keys = None
        return 0

    cdef int _park(self, Queue queue) except -1:
        cdef list free = []
        cdef Member member
        if self.stalled_keys is None:
            self.stalled_keys = set()
            for batch in self.stalled:
                for member in (<Batch>batch).members:
                    self.stalled_keys.update(member.keys)
        for member in queue.members:
            (free if self.stalled_keys.isdisjoint(member.keys) else queue.parked).append(member)
        queue.members = free
        return 0

    cdef bint _unpark(self) except -1:
        """Requeue the parked members if a stall has ended, or they may be due an error."""
        cdef Queue queue
        cdef list stalled = []
        if self.dispatcher.absence_of(range(self.dispatcher.shard_count)) is None:
            stalled = [one for one in self.stalled
                       if (<Batch>one).steps is not None and not (<Batch>one).is_committed]
        if len(stalled) == len(self.stalled):
            return False
        self.stalled, self.stalled_keys = stalled, None
        for queue in self.queues.values():
            queue.members[:0], queue.parked = queue.parked, []
        return True

    cdef int _launch(self, list members, Queue queue) except -1:
        """Start a batch. Without a queue, it is split from another one."""
        cdef Batch batch = Batch.__new__(Batch, members)
        batch.dispatcher = self.dispatcher
        batch.pool = self.pool
        batch.hints = self.hints
        batch.unbatch = self._unbatch
        batch.queue = queue
        batch.is_split = queue is None
        batch.overlaps = queue is not None and queue.in_flight > 1
        batch.is_full = queue is not None and len(members) < len(queue.members)
        batch.started_ns = clock_ns(CLOCK_MONOTONIC)
        self.running.append(batch)
        if batch.is_split:
            self._note_stall(batch)
        if not self.has_timer:
            self.has_timer = True
            self.host.loop.call_later(STALL_SECONDS / 2, self._tick)
        return 0

    cdef int _split(self, list members) except -1:
        """Start a batch for each independent group, unless together they could exceed maxmemory."""
        room = self.host.bytes_until_oom()
        if self.dispatcher.memory_full() or (
                room is not None and room < len(members) * MEMBER_GROWTH_BYTES):
            members = self._unbatch_flagged(members, FLAG_DENYOOM | FLAG_SCRIPT)
        for group in independent_groups(members):
            self._launch(group, None)
        return 0

    cdef int _linger(self, Queue queue, list members) except -1:
        """Wait for these members' clients to return, if they share a hot key."""
        cdef Py_ssize_t clients = len(members) + len(queue.members)
        if not queue.in_flight and is_hot(queue, members):
            queue.expected = min(
                int(clients * LINGER_SHARE), COMMANDS_MAX // len((<Member>members[0]).commands))
            queue.linger = self.host.loop.call_later(LINGER_SECONDS, self._end_linger, queue)
        return 0

    def _end_linger(self, Queue queue):
        queue.linger = None
        self.host.schedule_flush()

    def _tick(self):
        """Take stalled batches out of their queues."""
        cdef Batch batch
        self.has_timer = False
        for batch in self.running:
            batch.age += 1
            if batch.age > 2 and leave_queue(batch) is not None:
                self._note_stall(batch)
                if not batch.is_committed and len(independent_groups(batch.members)) > 1:
                    batch.error = CommandError(LOADING)
                self.host.schedule_flush()
            self.has_timer |= batch.queue is not None
        if self.has_timer:
            self.host.loop.call_later(STALL_SECONDS / 2, self._tick)

    cdef bint _step(self, Batch batch) except -1:
        """Advance a batch as far as its shards have answered; whether its queue may proceed."""
        cdef Member member
        failure = batch.error
        try:
            while failure is None:
                if not batch.is_answered():
                    return self._finish(batch) if batch.may_answer else make_way(batch)
                if next(batch.steps, True):
                    break
        except Exception as error:
            failure = error
        batch.steps = None
        if failure is not None:
            discard_speculation(batch)
        batch.release()
        self.running.remove(batch)
        if self.unconfirmed.pop(batch, 0):
            self._report_unconfirmed()
        if failure is None:
            return batch.is_finished or self._finish(batch)
        leave_queue(batch)
        if not isinstance(failure, CommandError):
            for member in batch.members:
                if batch.is_committed:      # its commands must not run again
                    member.session.abort()
                else:
                    member.put_back(1)
                if member.is_exec:
                    member.session.discard()
                self.host.fail_barrier(
                    member.session, self.host.table.by_id[member.id], member.args, failure)
            return True
        if batch.is_split:
            batch.expel(batch.members, False)       # each gets its own error
        self._split(batch.members)
        return True

    cdef bint _finish(self, Batch batch) except -1:
        """Answer the members that have run, and hand the others to the next batch."""
        cdef list members = batch.members[:]
        cdef Queue queue = leave_queue(batch)
        self.dispatcher.is_urgent |= batch.may_answer
        if batch.may_answer and batch.steps is not None and self.on_unconfirmed is not None:
            self.unconfirmed[batch] = clock_ns(CLOCK_MONOTONIC)
            self._report_unconfirmed()
        self._answer(batch, clock_ns(CLOCK_MONOTONIC) - batch.started_ns)
        if queue is None:
            self._split(batch.members)
        elif batch.members:
            queue.members[:0] = batch.members
        elif members and not batch.is_full:
            self._linger(queue, members)
        batch.members = []
        batch.may_answer = False
        batch.is_finished = True
        return True

    cdef int _report_unconfirmed(self) except -1:
        self.on_unconfirmed(next(iter(self.unconfirmed.values()), 0))
        return 0

    cdef int _answer(self, Batch batch, uint64_t elapsed_ns) except -1:
        """Answer the members that have run, and remove them."""
        cdef Py_ssize_t count = command_count(batch.members), done = 0, answered = 0, copied = 0, i
        cdef Member member
        cdef Command command
        cdef bytes times = batch.times or b""
        self.finds_keys = len(batch.undeclared) > 0
        if batch.undeclared and batch.replies:
            self._learn(batch)
        if count == 1 and batch.flags:
            self._weigh_copies(batch, batch.members[0])
        for member in batch.members:
            if done == len(batch.replies):
                break
            member.answer(
                batch.replies[done:done + len(member.commands)], <uint64_t *><char *>times + done)
            answered += 1
            done += len(member.commands)
            for i in range(1, 0 if member.is_exec else len(member.commands)):
                command = member.commands[i]
                self.batched += command.spans_shards
                if command.spans_shards and self._count(1):
                    self.sampler.note([split_command(command.raw)])
        for copies in batch.copies.values():
            copied += len(copies)
        if answered and (<Member>batch.members[0]).has_scripts:
            copied -= <Py_ssize_t>SHARED_BYTES_MAX
        if 2 * done < count or copied > count * COPIED_BYTES_MAX:
            self.lookahead = max(self.lookahead // 2, 1)
        elif self.lookahead < PIPELINED_MAX:
            self.lookahead += 1
        del batch.members[:answered]
        self.batches += 1
        note_wait(self.dispatcher, elapsed_ns, <uint64_t *><char *>times, done)
        self.batched += answered
        self.batch_ns += elapsed_ns
        return 0

    cdef int _learn(self, Batch batch) except -1:
        """Scripts have used undeclared keys, and their clients' next ones probably will too."""
        self.with_undeclared += 1
        cdef bint reviews = self.with_undeclared % REVIEW_EVERY == 0
        cdef Member member = batch.members[self.with_undeclared % len(batch.members)]
        if reviews or self.sampler.interval == DENSE:
            self.sampler.report([*member.keys, *batch.undeclared])
            names = {(<Member>one).name for one in batch.members
                     if one is member or (<Member>one).has_scripts}
            self.sampler.prefixes.note_script(
                list(member.keys), batch.undeclared,
                1 if self.sampler.interval == DENSE else REVIEW_EVERY, is_mixed=len(names) > 1)
        if len(batch.undeclared) > UNDECLARED_KEYS_MAX * command_count(batch.members) and len(
                {shard_of(self.dispatcher, key) for key in batch.undeclared}) > 1:
            self.host.scripts.homes.postpone(member.name)   # a sample would lock the whole server
        for member in batch.members:
            # Skip the attempt on a single shard, except now and then.
            member.session.gathers_scripts = member.has_scripts and not (member.is_exec or reviews)
        return 0
