"""The consumer of a shard's effects that writes the replicas' records to its ring.

Contract
1. A record is published when it is made, so before any reply that depends on it: either it is in
   the ring, or the ring is marked as behind.
2. The shard never waits. What does not fit is spilled to private memory until the next `flush`.
3. Beyond the spill limit all records are discarded and the ring is marked as overflowed. The
   largest record does not count, so a value of any size can be replicated.
4. The last consumer of a record may destroy it, so a large one is moved and not copied.
"""

cimport cython
from libc.stdint cimport int64_t, uint32_t, uint64_t

from actors.ipc.confirmations cimport Confirmations, Words, count_write
from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport likely, unlikely
from replication.stream.ring cimport (
    RING_BEHIND, RING_CLOSED, RING_CURRENT, RING_OVERFLOWED, Frame, Ring, RingView, load_acquire,
    ring_room, ring_write, store_release,
)
from shards.keyspace.keyspace cimport Keyspace
from shards.keyspace.store cimport LISTEN_RECORDS, Store
from shards.lane.effects cimport (
    LISTEN_PUBLISHED, LISTEN_REPLICAS, Consumer, Record, effects_attach, effects_detach,
)
from shards.memory.moves cimport (
    MOVE_BYTES_MIN, buffer_append_moved, buffer_discard, release_range,
)

cdef extern from "<sys/socket.h>" nogil:
    ssize_t send(int, const void *, size_t, int)
    const int MSG_DONTWAIT
    const int MSG_NOSIGNAL

cdef enum:
    SPILL_BYTES_MAX = 256 << 20

cdef struct Output:
    const Store *store
    const Consumer *consumer
    RingView ring
    int wakeup_fd
    Words *confirmations        # or NULL
    Buffer spill
    size_t flushed              # bytes at the start of `spill` that are in the ring
    size_t largest              # record since `spill` was last empty
    size_t spill_max


cdef void on_record(void *owner, const Record *record) noexcept nogil:
    cdef Output *output = <Output *>owner
    cdef Frame frame
    frame.stamp = output.store.position
    frame.transaction = record.transaction
    frame.length = record.length
    frame.database = record.database
    frame.last_database = record.last_database
    publish(output, &frame, record.data, output.consumer.next == NULL)


cdef inline void publish(Output *output, const Frame *frame, const char *data,
                         bint may_move) noexcept nogil:
    cdef RingView *ring = &output.ring
    if likely(ring.shared.state == RING_CURRENT
              and sizeof(Frame) + frame.length <= ring_room(ring)):
        ring_write(ring, frame, sizeof(Frame))
        ring_write(ring, data, frame.length)
    elif ring.shared.state <= RING_BEHIND:
        spill(output, frame, data, may_move)
    if output.confirmations != NULL:
        count_write(output.confirmations, sizeof(Frame) + frame.length)
    if unlikely(load_acquire(&ring.shared.sleeping)):
        wake(output)


cdef void wake(Output *output) noexcept nogil:
    store_release(&output.ring.shared.sleeping, 0)
    if output.wakeup_fd >= 0:
        send(output.wakeup_fd, b"!", 1, MSG_DONTWAIT | MSG_NOSIGNAL)


cdef void spill(Output *output, const Frame *frame, const char *data, bint may_move) noexcept nogil:
    output.largest = max(output.largest, <size_t>frame.length)
    if output.spill.used - output.flushed + frame.length > output.spill_max + output.largest:
        end_spill(output, RING_OVERFLOWED)
        return
    store_release(&output.ring.shared.state, RING_BEHIND)
    buffer_append(&output.spill, frame, sizeof(Frame))
    if may_move:
        buffer_append_moved(&output.spill, data, frame.length)
    else:
        buffer_append(&output.spill, data, frame.length)
    flush_spill(output)


cdef void flush_spill(Output *output) noexcept nogil:
    cdef size_t n = min(output.spill.used - output.flushed, ring_room(&output.ring))
    cdef const char *first = output.spill.data + output.flushed
    ring_write(&output.ring, first, n)
    if n and output.largest >= MOVE_BYTES_MIN:
        release_range(output.spill.data, first, first + n)
    output.flushed += n
    if output.flushed == output.spill.used:
        end_spill(output, RING_CURRENT)
    elif output.flushed > output.spill.used // 2:
        buffer_discard(&output.spill, output.flushed)
        output.flushed = 0


cdef void end_spill(Output *output, uint64_t state) noexcept nogil:
    buffer_free(&output.spill)
    output.flushed = output.largest = 0
    store_release(&output.ring.shared.state, state)


@cython.final
@cython.no_gc_clear
cdef class Producer:
    cdef Ring ring
    cdef Keyspace keyspace      # None while detached
    cdef Consumer consumer
    cdef Output output
    cdef Confirmations board

    def __cinit__(self, Ring ring not None, size_t spill_bytes_max=SPILL_BYTES_MAX):
        self.ring = ring
        self.output.ring = ring.view
        self.output.consumer = &self.consumer
        self.output.wakeup_fd = -1
        self.output.spill_max = spill_bytes_max
        self.consumer.owner = &self.output
        self.consumer.record = on_record

    def __dealloc__(self):
        self.detach()
        buffer_free(&self.output.spill)

    def attach(self, Keyspace keyspace not None, *, bint published):
        assert self.keyspace is None
        self.keyspace = keyspace
        self.output.store = keyspace.store
        self.consumer.wants = <uint32_t>LISTEN_RECORDS | <uint32_t>LISTEN_REPLICAS
        if published:
            self.consumer.wants |= LISTEN_PUBLISHED
        effects_attach(keyspace.store, &self.consumer)

    cpdef void detach(self) noexcept:
        if self.keyspace is not None and self.keyspace.store.hooks.effects != NULL:
            effects_detach(self.keyspace.store, &self.consumer)
        self.keyspace = None

    def count_in(self, Confirmations board not None):
        self.board, self.output.confirmations = board, board.words

    def wake_through(self, int fd):
        self.output.wakeup_fd = fd

    def add(self, int64_t stamp, uint64_t transaction, uint32_t database, uint32_t last_database,
            bytes data not None):
        cdef Frame frame = Frame(stamp, transaction, len(data), database, last_database)
        publish(&self.output, &frame, data, False)

    def flush(self):
        if self.output.spill.used and ring_room(&self.output.ring):
            flush_spill(&self.output)
            wake(&self.output)
        return self.output.spill.used == 0

    @property
    def spilled_bytes(self):
        """What waits for room in the ring, except the largest record."""
        cdef size_t waiting = self.output.spill.used - self.output.flushed
        return waiting - min(waiting, self.output.largest)

    @property
    def read_bytes(self):
        return load_acquire(&self.output.ring.shared.read)

    def overflow(self):
        """Discard all records, as beyond the spill limit."""
        end_spill(&self.output, RING_OVERFLOWED)
        wake(&self.output)

    def close(self):
        self.detach()
        if self.output.ring.shared.state == RING_CURRENT:
            store_release(&self.output.ring.shared.state, RING_CLOSED)

    def check(self):
        cdef Output *output = &self.output
        self.ring.check()
        assert (output.spill.used > 0) == (output.ring.shared.state == RING_BEHIND)
        assert output.flushed <= output.spill.used // 2
        assert (output.spill.used - output.flushed
                <= output.spill_max + output.largest + sizeof(Frame))
