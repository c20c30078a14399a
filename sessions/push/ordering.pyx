"""Pub/sub messages in publication order; see ordering.pxd."""

from bisect import bisect_left

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_FromStringAndSize
from libc.stdint cimport INT64_MAX, int32_t, int64_t, uint32_t
from libc.string cimport memcpy, memset

from actors.ipc.hold_board cimport Posting, is_lifted
from actors.ipc.page cimport SHARDS_MAX, atomic_load
from actors.ipc.rounds cimport Rounds, hold_table
from protocol.counters cimport COUNTER_START
from protocol.envelope cimport FORWARD_KNOWN, ForwardEntry

cdef enum:
    WAITING_BYTES_MAX = 64 << 20        # with more, entries are delivered without waiting
    ENTRY_OVERHEAD_BYTES = 192          # the Python objects that hold one


cdef extern from * nogil:
    """
    #define ORDERING_FENCE() __atomic_thread_fence(__ATOMIC_SEQ_CST)
    """
    void fence "ORDERING_FENCE"()


@cython.final
@cython.internal
cdef class Hold:
    cdef Posting posting
    cdef int64_t time_ns        # newer entries wait for it; INT64_MAX once it was skipped
    cdef list chunks            # of entries


cdef int64_t open_lifted(MessageOrder order) except? -1:
    """Take the entries of lifted holds, and return the earliest time of the others. O(holds)"""
    cdef int64_t earliest = INT64_MAX
    cdef Hold hold
    for (shard, number), hold in list(order.holds.items()):
        if order.rounds is not None and is_lifted(hold_table(order.rounds, shard), &hold.posting):
            order.lift(shard, number)
        else:
            earliest = min(earliest, hold.time_ns)
    return earliest


@cython.final
cdef class MessageOrder:
    """The entries that one process has received and not yet delivered."""

    def __cinit__(self):
        self.waiting = []
        self.holds = {}

    def __len__(self):
        return len(self.waiting)

    def join(self, Rounds rounds not None, int receiver):
        """Use the counters of this receiver (actors/ipc/rounds)."""
        cdef int shard
        for shard in range(<int>SHARDS_MAX):
            self.received[shard] = COUNTER_START
        self.announced = rounds.announcements_for(receiver)
        self.rounds = rounds

    def skip(self, int32_t shard):
        """Stop waiting for what a shard has announced so far, as when its link is replaced."""
        if not 0 <= shard < <int32_t>SHARDS_MAX:
            raise ValueError(f"invalid shard index {shard}")
        self.shards = max(self.shards, shard + 1)
        for (holder, _), hold in self.holds.items():
            if holder == shard:
                (<Hold>hold).time_ns = INT64_MAX
        if self.announced != NULL:
            self.received[shard] = <uint32_t>atomic_load(&self.announced[shard])

    def drop_holds(self, int32_t shard):
        """Forget a dead shard's holds that are not lifted, and return whether it had any."""
        open_lifted(self)
        return bool([self.holds.pop(hold) for hold in list(self.holds) if hold[0] == shard])

    def awaited(self):
        """The shards that have a batch in flight, or withhold one. O(shards + holds)"""
        holders = {hold[0] for hold in self.holds}
        return [one for one in range(self.shards) if is_in_flight(self, one) or one in holders]

    def confirm_last(self, int32_t shard, uint32_t number):
        """Confirm a subscription behind a dead shard's waiting entries; False if it has none.

        Those were counted without that subscription. O(entries)
        """
        cdef ForwardEntry entry
        if not any([waiter[1] == shard for waiter in self.waiting]):
            return False
        memset(&entry, 0, sizeof(entry))
        entry.time_ns = self.newest_ns[shard]
        entry.kind = FORWARD_KNOWN
        entry.number = number
        self.add(shard, &entry, b"")
        return True

    cdef int add(self, int32_t shard, const ForwardEntry *entry, const char *body) except -1:
        cdef size_t size = <size_t>entry.channel + entry.message
        cdef bytes whole = PyBytes_FromStringAndSize(NULL, sizeof(ForwardEntry) + size)
        memcpy(PyBytes_AS_STRING(whole), entry, sizeof(ForwardEntry))
        memcpy(PyBytes_AS_STRING(whole) + sizeof(ForwardEntry), body, size)
        self.arrivals += 1
        self.waiting.append((entry.time_ns, shard, self.arrivals, whole))
        self.waiting_bytes += len(whole) + <size_t>ENTRY_OVERHEAD_BYTES
        self.newest_ns[shard] = max(self.newest_ns[shard], entry.time_ns)
        return 0

    cdef int hold(self, int32_t shard, const ForwardEntry *entry, const char *body) except -1:
        cdef Hold hold = self.holds.get((shard, entry.number))
        if entry.channel != sizeof(Posting):
            raise ValueError("pub/sub hold without a posting")
        if hold is None:
            hold = self.holds[shard, entry.number] = Hold.__new__(Hold)
            hold.time_ns, hold.chunks = entry.time_ns, []
            memcpy(&hold.posting, body, sizeof(Posting))
        hold.chunks.append(PyBytes_FromStringAndSize(body + sizeof(Posting), entry.message))
        return 0

    cdef int lift(self, int32_t shard, uint32_t number) except -1:
        cdef Hold hold = self.holds.pop((shard, number), None)
        cdef ForwardEntry entry
        cdef bytes chunk
        cdef size_t at
        for chunk in () if hold is None else hold.chunks:
            at = 0
            while at < <size_t>len(chunk):
                memcpy(&entry, PyBytes_AS_STRING(chunk) + at, sizeof(entry))
                self.add(shard, &entry, PyBytes_AS_STRING(chunk) + at + sizeof(entry))
                at += sizeof(entry) + <size_t>entry.channel + entry.message
        return 0

    cdef list take_ready(self):
        cdef int64_t until_ns = INT64_MAX
        cdef int32_t shard
        cdef list ready = self.waiting
        fence()     # a counter that is incremented after this belongs to newer entries
        cdef int64_t held_ns = open_lifted(self) if self.holds else INT64_MAX
        if self.waiting_bytes <= <size_t>WAITING_BYTES_MAX:
            for shard in range(self.shards):
                if is_in_flight(self, shard):
                    until_ns = min(until_ns, self.newest_ns[shard])
            if held_ns != INT64_MAX:
                until_ns = min(until_ns, held_ns - 1)
        if until_ns <= self.delivered_ns:
            return []
        ready.sort()
        if until_ns == INT64_MAX:
            self.waiting = []
            self.waiting_bytes = 0
        else:
            count = bisect_left(ready, (until_ns + 1,))
            ready, self.waiting = ready[:count], ready[count:]
            for waiter in ready:
                self.waiting_bytes -= len(waiter[3]) + <size_t>ENTRY_OVERHEAD_BYTES
        if ready:
            self.delivered_ns = max(self.delivered_ns, <int64_t>ready[len(ready) - 1][0])
        return ready

    def check(self):
        """Raise AssertionError if an invariant is broken. O(entries)"""
        assert self.waiting_bytes == sum(
            [len(waiter[3]) + <size_t>ENTRY_OVERHEAD_BYTES for waiter in self.waiting])
        for time_ns, shard, _, _ in self.waiting:
            assert time_ns <= self.newest_ns[<int32_t>shard]
