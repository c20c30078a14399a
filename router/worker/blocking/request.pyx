"""See request.pxd."""

from protocol.errors import LOADING
from protocol.replies import replies
from router.worker.transactions.merge import bulk, items
from router.worker.transactions.shard_client import ShardAbsent, ShardLost
from router.worker.transactions.async_transaction import REFUSED, ClientGone
from shards.arguments.timeouts import duration_ms, timeout_index, timeout_ms

from libc.stdint cimport int32_t, int64_t, uint16_t
from libc.stdlib cimport strtoll
from libc.string cimport strchr

from actors.ipc.delegations cimport (
    CELL_ARMED, CELL_OPEN, CELL_TAKEN, CELLS_MAX, Terms, cell_change, cell_close,
)
from actors.ipc.departures cimport has_departed
from protocol.buffer cimport Buffer, buffer_append
from protocol.cross cimport CROSS_MOVE_MANY, CROSS_PER_STREAM, is_move
from protocol.envelope cimport (
    RUN_LOCKS, RUN_MULTI, RUN_NO_TOUCH, RUN_QUIET, RUN_RELEASE, RUN_REPLY_OFF,
)
from protocol.native cimport CLOCK_MONOTONIC, clock_ns
from protocol.native_knobs cimport Knob, exceeds, knob
from protocol.reply cimport reply_bulk, reply_header
from protocol.slots cimport key_slot
from protocol.timestamps cimport expiry_time, latest
from router.worker.dispatch.flushing cimport send_round
from router.worker.transactions.transaction cimport Transaction, queue_of
from sessions.buffers.queue cimport CommandQueue, add_command
from sessions.core.session cimport STATE_CLOSED

cdef enum:
    DELEGATED_KEYS_MAX = 256

# Of a command's arguments.
cdef Knob DELEGATED_BYTES_MAX = knob("delegated-bytes", 16 << 10, lowest=8)

cdef Buffer scratch = Buffer(NULL, 0, 0)        # for terms
cdef list END = [b"SHARDIS.TURN", b"END"]
cdef list PAUSE = [b"SHARDIS.TURN", b"PAUSE"]
cdef list RESUME = [b"SHARDIS.TURN", b"RESUME"]


cdef class Request(Transaction):
    def __cinit__(self):
        self.shards = []
        self.woken_by = self.cell = -1

    cdef int parse(self) except -1:
        cdef Py_ssize_t at = 1
        cdef bytes timeout = self.args[timeout_index(self.command, self.args)]
        self.awaited = self.keys[:1] if is_move(self.strategy) else self.keys
        if self.strategy != CROSS_PER_STREAM:
            cross = self.command.cross
            self.wanted = [cross.type]
            if self.strategy == CROSS_MOVE_MANY and cross.length_min is not None:
                self.wanted = [b"%b:%d" % (cross.type, cross.length_min(self.args))]
            self.timeout_ms = timeout_ms(timeout, 0)
            return 0
        while at + 2 < self.keys_at:
            option = self.args[at].upper()
            if option == b"GROUP":
                self.group = self.args[at + 1]
            at += 3 if option == b"GROUP" else 1 if option == b"NOACK" else 2
        self.wanted = [b"stream"] if self.group is None else [b"stream", b"GROUP", self.group]
        self.timeout_ms = duration_ms(timeout, 0)
        return 0

    cdef int32_t shard_of(self, bytes key) noexcept:
        return self.dispatcher.owner[key_slot(key, len(key))]

    cdef dict by_shard(self, list keys):
        cdef dict groups = {}
        for key in keys:
            shard = self.shard_of(key)
            if shard in groups:
                (<list>groups[shard]).append(key)
            else:
                groups[shard] = [key]
        return groups

    cdef int tell(self, int32_t shard, list args, int key_at) except -1:
        return self.send(
            shard, RUN_REPLY_OFF, add_command(None, self.dispatcher.table, args, key_at))

    cdef int require(self, shards) except -1:
        for shard in shards:
            absence = self.dispatcher.absence(shard)
            if absence is not None:
                raise ShardAbsent(absence)
        return 0

    cdef dict take_replies(self):
        self.require_all()
        return {shard: replies(self.replies_of(shard)) for shard in self.participants}

    # Delegation

    cdef bytes delegate(self, shards):
        if not may_delegate(self):
            return b""
        if self.cell < 0:
            self.cell = self.cells.allocate()
            if self.cell < 0:
                return b""
        self.tag = self.cells.arm(self.cell, shards)
        return terms_of(self)

    cdef void open_delegation(self) noexcept:
        if self.cell >= 0:
            cell_change(&self.cells.row().cells[self.cell], self.tag, CELL_ARMED, CELL_OPEN)

    cdef int32_t revoke(self) noexcept:
        cdef int state = 0
        if self.cell >= 0:
            state = cell_close(&self.cells.row().cells[self.cell], self.tag)
        return state - CELL_TAKEN if state >= CELL_TAKEN else -1

    cdef int end_delegation(self, list stale) except -1:
        if self.cell >= 0:
            self.cells.release(self.cell, self.id, stale)
        self.cell = -1
        return 0

    # Places in the wait queues

    cdef int join(self) except -1:
        cdef list head = [b"SHARDIS.WAIT"]
        if self.shards and not self.is_partial:
            return self.resume_places()
        if not self.queued_ns:
            self.queued_ns = clock_ns(CLOCK_MONOTONIC)
        elif self.takes:
            head = self.requeue_command()
            self.is_suspended = True
        places = self.places()
        self.shards, self.is_partial = list(places), False
        for shard, args in places.items():
            self.tell(shard, head + args, 0)
        return self.resume_places()

    def places(self):
        """SHARDIS.WAIT's arguments for each shard."""
        return {shard: [*self.wanted, b"KEYS", *keys]
                for shard, keys in self.by_shard(self.awaited).items()}

    def requeue_command(self):
        return [b"SHARDIS.REQUEUE", b"%d" % self.id, b"%d" % self.caller.database,
                b"%d" % self.queued_ns]

    cdef int leave_with_runs(self, shards) except -1:
        for shard in shards:
            if shard in self.shards:
                self.shards.remove(shard)
                self.tell(shard, END, 0)
        self.is_partial = True
        self.is_undisturbed = self.is_suspended = False
        return 0

    cpdef int leave(self) except -1:
        for shard in self.shards:
            self.dispatcher.send_turn(shard, self.id, True)
        self.shards = []
        self.woken_by = -1
        self.is_undisturbed = self.is_suspended = False
        return 0

    cdef int decline(self) except -1:
        for shard in self.shards:
            self.dispatcher.send_turn(shard, self.id, False)
        self.woken_by = -1
        self.is_undisturbed = False
        return 0

    cdef int resume_places(self) except -1:
        if self.is_suspended:
            self.is_suspended = False
            for shard in self.shards:
                self.tell(shard, RESUME, 0)
        return 0


cdef bint may_delegate(Request request) except -1:
    cdef size_t size = 0
    if (is_move(request.strategy) or not request.dispatcher.coordinator.orders_all
            or len(request.keys) > DELEGATED_KEYS_MAX):
        return False
    for arg in request.args:
        size += len(<bytes>arg)
    return not exceeds(size, DELEGATED_BYTES_MAX)


cdef bytes terms_of(Request request):
    cdef uint16_t shard
    cdef bytes arg
    cdef Terms terms = Terms(
        tag=request.tag, client_id=request.caller.client,
        cell=request.dispatcher.outbox.worker * CELLS_MAX + request.cell, user=request.caller.user,
        command_id=request.command.id, flags=request.caller.flags,
        keys_at=request.keys_at, key_count=len(request.keys), resp=request.caller.resp)
    scratch.used = 0
    buffer_append(&scratch, &terms, sizeof(terms))
    for key in request.keys:
        shard = request.shard_of(key)
        buffer_append(&scratch, &shard, sizeof(shard))
    reply_header(&scratch, c"*", len(request.args))
    for arg in request.args:
        reply_bulk(&scratch, arg, len(arg))
    return scratch.data[:scratch.used]


# Steps of an attempt. These generators yield until the shards have answered.

cdef int64_t position_in(bytes reply, int index) noexcept:
    """One of the numbers in a reply to SHARDIS.ORDER; 0 if it is an error."""
    cdef const char *at = reply
    if at[0] != c"*":
        return 0
    for _ in range(index + 1):
        at = strchr(at, c":") + 1
    return strtoll(at, NULL, 10)


cdef bint is_overtaken(dict grants) except -1:
    """Whether the global order rules out the locks that a woken command was just granted.

    It comes before the requests that wait behind its reserved keys. It cannot also come after
    them, or after later ones, in another shard.
    """
    cdef int64_t waiting
    for shard, grant in grants.items():
        waiting = position_in(grant[1], 0)
        for other, other_grant in grants.items():
            if other != shard and 0 < waiting <= position_in(other_grant[1], 1):
                return True
    return False


cdef int suspend(Request request, list granted) except -1:
    """Release all locks and reservations, but stay in line."""
    cdef CommandQueue release = add_command(None, request.dispatcher.table, [b"SHARDIS.RELEASE"], 0)
    for shard in request.shards:
        if shard in granted:
            request.tell(shard, PAUSE, 0)
        else:
            request.dispatcher.send_turn(shard, request.id, False)
    for shard in granted:
        request.send(shard, RUN_RELEASE | RUN_REPLY_OFF, release)
    request.is_suspended = True
    return 0


cdef int64_t limited(int64_t timestamp, int64_t limit_ms) noexcept:
    return limit_ms if limit_ms < expiry_time(timestamp) else timestamp


def lock_and_read(Request request, dict keys, dict reads, bint checks_order, bint insists=True):
    """Lock keys, and run reads without side effects; their replies. All are by shard.

    The reads see the time of the commit. Only a woken pop leaves each shard the time of its grant,
    as it writes to one shard and must not be later than the requests behind its reservation.

    checks_order: it depends on keys of several shards besides those that are reserved.
    insists: if not, returns None rather than wait for a lock.
    """
    cdef bint waits = not request.shards or not request.takes
    cdef bytes how = b"w" if request.takes else b"r", clock
    cdef list commands, lock, granted
    cdef dict grants
    request.require(keys)
    request.is_undisturbed = False
    checks_order = checks_order and len(keys) > 1
    while True:
        for shard, some in keys.items():
            lock = [b"SHARDIS.LOCK", b"wait" if waits else b"try", b"keys"]
            for key in some:
                lock += key, how
            commands = [lock]
            if checks_order:
                commands.append([b"SHARDIS.ORDER", b"%d" % request.dispatcher.shard_count, *some])
            request.send(shard, RUN_LOCKS | RUN_QUIET | RUN_NO_TOUCH,
                         queue_of(request.dispatcher.table, commands + reads[shard]))
        yield
        grants = request.take_replies()
        granted = [shard for shard in keys if grants[shard][0] != REFUSED]
        if waits or (len(granted) == len(keys) and not (checks_order and is_overtaken(grants))):
            break
        if not insists:
            return None
        suspend(request, granted)
        waits = True
    cdef int64_t timestamp = 0
    times = {}
    for shard in keys:
        clock = grants[shard][0]
        if clock[0] != c":":
            raise ShardAbsent(LOADING)
        times[shard] = strtoll(<char *>clock + 1, NULL, 10)
        timestamp = latest(timestamp, times[shard])
    request.time_ms = timestamp if waits or checks_order else 0
    for shard in keys:
        if checks_order and not waits and (limit_ms := position_in(grants[shard][1], 2)):
            request.time_ms = limited(request.time_ms, limit_ms)
        del grants[shard][:1 + checks_order]
    stale = [shard for shard in keys if request.time_ms not in (0, times[shard])]
    if stale:
        for shard in stale:
            request.send(shard, RUN_MULTI | RUN_QUIET | RUN_NO_TOUCH,
                         queue_of(request.dispatcher.table, reads[shard]))
        yield
        repeated = request.take_replies()
        for shard in stale:
            grants[shard] = repeated[shard]
    return grants


def commit(Request request, list steps, bint leaves, bytes reply=None):
    """Commit (shard, command) pairs and request the release; the commands' replies.

    leaves: it gives up its places in the participants. Otherwise it takes them.
    reply: the client's, if it is known. It is sent as early as a batch would send it.
    """
    cdef dict parts = {}, outcome
    cdef list found
    for shard, command in steps:
        parts.setdefault(shard, []).append(command)
    cdef bint announces = len(parts) > 1 and request.dispatcher.coordinator.orders_events
    for shard, commands in parts.items():
        if announces:
            commands = [[b"SHARDIS.SILENT", *command] for command in commands]
        parts[shard] = queue_of(request.dispatcher.table, commands)
    request.stage(parts, 0, -1)
    if not request.can_commit():
        request.prepare()
        yield
    if request.session.state & STATE_CLOSED or (
            request.queued_ns and has_departed(request.dispatcher.sequencer, request.session.id)):
        raise ClientGone
    if request.is_lost:
        raise ShardLost
    request.require_all()
    if leaves:              # ahead of the commit, with which the locks may go
        request.leave_with_runs({**request.participants, **parts})
    else:
        request.join()
    request.keeps_locks = announces
    request.commit()
    if len(parts) == 1:     # atomic by itself, so a crash leaves nothing to resolve
        request.pool.committing.discard(request)
        request.unlock()
    elif request.is_released and reply is not None and not request.session.tracking:
        # Once the round has its position, it survives this worker and precedes later commands.
        request.dispatcher.receive_due |= send_round(request.dispatcher, True)
        request.reply = reply
    yield
    if len(parts) == 1:
        outcome = {shard: request.replies_of(shard)}
        if outcome[shard].startswith(REFUSED):
            raise ShardLost
    else:
        outcome = request.outcome()
    outcome = {shard: replies(raw) for shard, raw in outcome.items()}
    found = [outcome[shard].pop(0) for shard, _ in steps]
    if announces:
        answers = [[bulk(item) for item in items(one)] for one in found]
        found = [answer[0] for answer in answers]
        events = [word for answer in answers for word in answer[1:]]
        if events:
            request.tell(min(parts), [b"SHARDIS.ANNOUNCE", *events], 0)
            yield
    request.unlock()
    return found
