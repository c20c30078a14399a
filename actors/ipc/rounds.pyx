"""See rounds.pxd."""

cimport cython
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport INT64_MAX, int64_t, uint32_t
from libc.string cimport memchr, memcpy
from posix.mman cimport (
    MAP_ANONYMOUS, MAP_FAILED, MAP_NORESERVE, MAP_SHARED, PROT_READ, PROT_WRITE, mmap, munmap,
)

from actors.ipc.contention cimport Contention, contention_in
from actors.ipc.delegations cimport Delegations, delegations_in, reset_worker
from actors.ipc.hold_board cimport HoldTable
from actors.ipc.move_targets cimport MoveTargets
from actors.ipc.page cimport LINE_BYTES, SHARDS_MAX, WORKERS_MAX, atomic_add, atomic_store
from actors.ipc.shared_state cimport SharedState, shared_state
from actors.ipc.timeline cimport Timeline, TimeSpans, time_spans_in
from protocol.counters cimport COUNTER_START
from protocol.native cimport CLOCK_REALTIME, clock_ns

cdef extern from * nogil:
    """
    #define ROUNDS_LOAD(p) __atomic_load_n((p), __ATOMIC_SEQ_CST)
    #define ROUNDS_STORE(p, v) __atomic_store_n((p), (v), __ATOMIC_SEQ_CST)
    #define ROUNDS_FENCE() __atomic_thread_fence(__ATOMIC_ACQ_REL)
    """
    int64_t load "ROUNDS_LOAD"(const int64_t *at)
    void store "ROUNDS_STORE"(int64_t *at, int64_t value)
    void fence "ROUNDS_FENCE"()
    bint swap_if "__sync_bool_compare_and_swap"(int64_t *at, int64_t old, int64_t new)

cdef int64_t AHEAD_US_MAX = 1000    # of TIME; with more, the system clock has stepped back
cdef size_t RECEIVERS_MAX = <size_t>WORKERS_MAX + <size_t>SHARDS_MAX

assert sizeof(Outbox) % <size_t>LINE_BYTES == sizeof(SharedState) % <size_t>LINE_BYTES == 0


cdef int64_t raise_to(int64_t *at, int64_t value) noexcept nogil:
    """An atomic maximum. Returns the result."""
    cdef int64_t old = load(at)
    while old < value and not swap_if(at, old, value):
        old = load(at)
    return max(old, value)


cdef inline bint has_overtakable(const Progress *row) noexcept nogil:
    return load(&row.unnumbered) or load(&row.overtakable) > load(&row.admitted)


def port_receiver(int shard):
    """The receiver index of a shard's own port. That of a worker is its own index."""
    return <int>WORKERS_MAX + shard


@cython.final
cdef class Rounds:
    """Created before the first fork. Only the pages in use take memory."""

    def __cinit__(self):
        cdef size_t header = 2 * <size_t>LINE_BYTES + sizeof(SharedState) + <size_t>WORKERS_MAX
        cdef size_t addressed = <size_t>SHARDS_MAX * <size_t>WORKERS_MAX
        cdef size_t announcements = RECEIVERS_MAX * <size_t>SHARDS_MAX
        self.size = (header + <size_t>SHARDS_MAX * sizeof(Progress)
                     + (addressed + announcements) * sizeof(int64_t)
                     + <size_t>WORKERS_MAX * sizeof(Outbox)
                     + <size_t>SHARDS_MAX * (sizeof(HoldTable) + sizeof(Contention))
                     + sizeof(TimeSpans) + sizeof(Delegations) + sizeof(MoveTargets))
        cdef void *base = mmap(NULL, self.size, PROT_READ | PROT_WRITE,
                               MAP_SHARED | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0)
        if base == MAP_FAILED:
            raise MemoryError("cannot map shared memory for the workers' outboxes")
        self.base = <char *>base
        self.counters = <Counters *>self.base
        self.joins = <int64_t *>(self.base + <size_t>LINE_BYTES)
        self.joined = <char *>(shared_state(self.base) + 1)
        self.progress = <Progress *>(self.base + header)
        self.addressed = <int64_t *>(self.progress + <size_t>SHARDS_MAX)
        self.announcements = self.addressed + addressed
        self.outboxes = <Outbox *>(self.announcements + announcements)

    def __dealloc__(self):
        if self.base != NULL:
            munmap(self.base, self.size)

    cpdef int64_t latest(self) noexcept:
        return load(&self.counters.latest)

    cdef int64_t take(self) noexcept nogil:
        return atomic_add(&self.counters.latest, 1)

    def timeline(self, clock=None):
        """A new handle on the times of these positions. `clock` replaces the system's in tests."""
        cdef Timeline timeline = Timeline.__new__(Timeline)
        timeline.rounds = self
        timeline.clock = clock
        timeline.spans = time_spans_in(self.base, self.size)
        return timeline

    def next_time(self, int64_t time_us, bint is_exact=False):
        """The TIME of a request that holds its keys: `time_us`, or just after the latest so far.

        is_exact: `time_us` already follows that of every earlier request on these keys.
        """
        cdef int64_t *latest = &shared_state(self.base).time_us
        cdef int64_t before, after
        while True:
            before = load(latest)
            after = time_us
            if time_us <= before <= clock_ns(CLOCK_REALTIME) // 1000 + AHEAD_US_MAX:
                if is_exact:
                    return time_us
                after = before + 1
            if swap_if(latest, before, after):
                return after

    def skip_to(self, int64_t position):
        """Take a future position, skipping those before it. False if it is taken already."""
        cdef int64_t latest = self.latest()
        while latest < position:
            if swap_if(&self.counters.latest, latest, position):
                return True
            latest = self.latest()
        return False

    def admitted(self, int shards):
        """The position up to which these shards have admitted everything. O(workers * shards)"""
        cdef int64_t lowest = self.latest()
        cdef int shard
        cdef list workers = self.workers()
        for shard in range(min(shards, <int>SHARDS_MAX)):
            lowest = self._admitted_by(shard, workers, lowest)
        return lowest

    cdef int64_t _admitted_by(self, int shard, list workers, int64_t limit) except -1:
        cdef int64_t done = load(&self.progress[shard].admitted), position = 0
        cdef int worker
        for worker in workers:
            if done < limit and may_have_round(self, shard, worker, done) and self.look(
                &self.outboxes[worker], shard, <uint32_t>self.progress[shard].epoch, done,
                limit + 1, &position,
            ) != NOTHING:
                return done
        return limit

    def awaits_overtakable(self, int shard, int64_t position):
        """Whether a shard may have to admit an overtakable run up to this position."""
        if not 0 <= shard < <int>SHARDS_MAX:
            raise ValueError(f"invalid shard index {shard}")
        return has_overtakable(&self.progress[shard]) and (
            self._admitted_by(shard, self.workers(), position) < position)

    cpdef int64_t ordered(self) except -1:
        """A position up to which no write has overtaken one that has yet to run. It never falls.

        The replication stream may pass a stalled shard up to here, and so only writes up to here
        are acknowledged (sessions/net/held). O(shards)
        """
        cdef int64_t lowest = self.latest()
        cdef int shard, shards = <int>load(&self.counters.overtaken_shards)
        cdef const Contention *contention = contention_in(self.base, self.size)
        cdef list workers = None
        for shard in range(shards):
            if has_overtakable(&self.progress[shard]):
                workers = workers or self.workers()
                lowest = self._admitted_by(shard, workers, lowest)
        for shard in range(shards):     # afterwards, because a gap begins during an admission
            if load(&contention[shard].gap_end) > lowest:
                return load(&self.counters.ordered)
        return raise_to(&self.counters.ordered, lowest)

    cdef int64_t version(self) noexcept nogil:
        return load(self.joins)

    def workers(self):
        """The workers that have ever started."""
        cdef char *end = self.joined + <size_t>WORKERS_MAX
        cdef char *at = <char *>memchr(self.joined, True, end - self.joined)
        cdef list workers = []
        while at != NULL:
            workers.append(at - self.joined)
            at = <char *>memchr(at + 1, True, end - at - 1)
        return workers

    def last_of(self, int worker):
        """The position of a dead worker's latest round; 0 if that was incomplete."""
        if not 0 <= worker < <int>WORKERS_MAX:
            raise ValueError(f"invalid worker index {worker}")
        return self.number(&self.outboxes[worker])

    cdef int64_t *announcements_for(self, int receiver) except NULL:
        if not 0 <= receiver < <int>RECEIVERS_MAX:
            raise ValueError(f"invalid receiver index {receiver}")
        cdef int64_t *row = self.announcements + <size_t>receiver * <size_t>SHARDS_MAX
        cdef int shard
        for shard in range(<int>SHARDS_MAX):    # on first use, so that unused rows take no memory
            swap_if(&row[shard], 0, COUNTER_START)
        return row

    # The worker's side

    cdef Outbox *join(self, int worker, uint32_t epoch) except NULL:
        cdef int shard
        if not 0 <= worker < <int>WORKERS_MAX:
            raise ValueError(f"invalid worker index {worker}")
        cdef Outbox *outbox = &self.outboxes[worker]
        store(&outbox.epoch, epoch)     # first: a shard that misses the old rounds sees this
        outbox.worker = worker
        if self.joined[worker]:
            for shard in range(<int>SHARDS_MAX):
                self.forget(outbox, shard)
            reset_worker(delegations_in(self.base, self.size), worker, self.latest())
        self.joined[worker] = True
        atomic_add(self.joins, 1)
        return outbox

    cdef void begin(self, Outbox *outbox) noexcept nogil:
        store(&outbox.state, 0)
        fence()
        outbox.serial += 1
        outbox.used = 0

    cdef void add(self, Outbox *outbox, int shard, uint32_t epoch, const char *data,
                  size_t n) noexcept nogil:
        cdef Address *address = &outbox.addresses[shard]
        atomic_store(addressed_at(self, shard, outbox.worker), INT64_MAX)  # `seal` publishes it
        address.serial = outbox.serial
        address.epoch = epoch
        address.length = 0
        if n <= <size_t>COPY_BYTES_MAX - outbox.used:
            memcpy(outbox.copy + outbox.used, data, n)
            address.offset = <uint32_t>outbox.used
            address.length = <uint32_t>n
            outbox.used += n

    cdef void seal(self, Outbox *outbox, uint32_t span) noexcept nogil:
        outbox.span = span
        store(&outbox.state, -outbox.serial)

    cdef int64_t number(self, Outbox *outbox) noexcept nogil:
        """The position of the sealed round. Whoever asks first, worker or shard, assigns it."""
        cdef int64_t state = load(&outbox.state)
        cdef int64_t span = outbox.span
        if state < 0:
            swap_if(&outbox.state, state, atomic_add(&self.counters.latest, span) - span + 1)
            state = load(&outbox.state)
        return state

    cdef void expect_overtakable(self, int shard) noexcept nogil:
        raise_to(&self.counters.overtaken_shards, shard + 1)
        atomic_add(&self.progress[shard].unnumbered, 1)

    cdef void place_overtakable(self, int shard, int64_t position) noexcept nogil:
        raise_to(&self.progress[shard].overtakable, position)
        atomic_add(&self.progress[shard].unnumbered, -1)

    cdef void mark_sent(self, Outbox *outbox, int shard, int64_t position) noexcept nogil:
        store(&outbox.addresses[shard].sent, position)
        atomic_store(addressed_at(self, shard, outbox.worker), position)

    cdef void forget(self, Outbox *outbox, int shard) noexcept nogil:
        store(&outbox.state, 0)
        store(&outbox.addresses[shard].sent, 0)

    cdef void end_gap(self, int shard, uint32_t epoch) noexcept nogil:
        if load(&self.progress[shard].epoch) == epoch:
            store(&contention_in(self.base, self.size)[shard].gap_end, 0)

    # The shard's side

    cdef void mark_admitted(self, int shard, int64_t position) noexcept nogil:
        if position > self.progress[shard].admitted:
            store(&self.progress[shard].admitted, position)

    cdef Finding look(self, Outbox *outbox, int shard, uint32_t epoch, int64_t after,
                      int64_t before, int64_t *position) noexcept nogil:
        # `sent` is read last: if the worker has moved on since `state` was read, `sent` covers the
        # old round, and the new one will be numbered after `before`.
        cdef Address *address = &outbox.addresses[shard]
        cdef int64_t state = self.number(outbox)
        cdef bint due = after < state < before and address.serial == outbox.serial
        cdef bint copied = address.length != 0
        if address.epoch != epoch:
            return NOTHING
        fence()
        due = due and load(&outbox.state) == state
        if load(&address.sent) > after:
            return ON_THE_LINK
        if not due:
            return NOTHING
        position[0] = state
        return IN_THE_OUTBOX if copied else ON_THE_LINK

    cdef bytes fetch(self, Outbox *outbox, int shard, int64_t position):
        cdef Address address = outbox.addresses[shard]
        fence()
        if load(&outbox.state) != position:
            return None
        data = PyBytes_FromStringAndSize(outbox.copy + address.offset, address.length)
        fence()
        return data if load(&outbox.state) == position else None

    def check(self):
        """Raise AssertionError if an invariant is broken. No other process may be running."""
        cdef const Outbox *outbox
        cdef const Address *address
        cdef int shard
        assert self.counters.ordered <= self.latest()
        for worker in self.workers():
            outbox = &self.outboxes[<int>worker]
            assert outbox.used <= <size_t>COPY_BYTES_MAX
            assert outbox.state == -outbox.serial or 0 <= outbox.state <= self.latest()
            for shard in range(<int>SHARDS_MAX):
                address = &outbox.addresses[shard]
                assert 0 <= address.sent <= self.latest() and address.serial <= outbox.serial
                if address.serial == outbox.serial and address.length:
                    assert address.offset + address.length <= outbox.used
