"""Hold and merge a shard's messages; the contract is in outgoing.pxd."""

cimport cython
from libc.stdint cimport uint8_t, uint32_t
from libc.string cimport memcpy, memmove, memset

from actors.ipc.loans cimport Loans, loans_fill
from actors.ipc.mailbox cimport Link
from protocol.buffer cimport Buffer, buffer_append, buffer_free, buffer_reserve
from protocol.claim_part cimport CLAIMS
from protocol.envelope cimport (
    FORWARDS, MESSAGE_CLAIM, MESSAGE_FORWARD, MESSAGE_REPLIES, ForwardHeader, PartHeader,
    ReplyHeader,
)
from protocol.native cimport likely, unlikely
from protocol.native_knobs cimport Knob, exceeds, knob
from shards.keyspace.store cimport LISTEN_RECORDS

cdef enum:
    KEEP_BYTES = 64 << 10               # a larger buffer is freed once it has been sent

# For all peers together.
cdef Knob HELD_BYTES_MAX = knob("held-reply-bytes", 256 << 10, lowest=64)


cdef inline PartHeader part_of(uint32_t kind, size_t n) noexcept:
    cdef PartHeader part
    memset(&part, 0, sizeof(part))
    part.client = kind
    part.bytes = <uint32_t>n
    return part


cdef void wrap_as_replies(Buffer *message) noexcept:
    """Turn a forward message into a reply message with one FORWARDS part."""
    cdef size_t n = message.used - sizeof(ForwardHeader)
    cdef size_t head = sizeof(ReplyHeader) + sizeof(PartHeader)
    cdef PartHeader part = part_of(FORWARDS, n)
    cdef ReplyHeader header = ReplyHeader(
        kind=MESSAGE_REPLIES, reserved=0, messages=0, epoch=(<ForwardHeader *>message.data).epoch,
        parts=1, durable=0, position=0)
    buffer_reserve(message, head)
    memmove(message.data + head, message.data + sizeof(ForwardHeader), n)
    memcpy(message.data, &header, sizeof(header))
    memcpy(message.data + sizeof(header), &part, sizeof(part))
    message.used = head + n


cdef bint merge(Buffer *message, const char *data, size_t n) noexcept:
    """Append one message to another, unless their kinds rule that out."""
    cdef uint8_t first = message.data[0], second = data[0]
    cdef const ReplyHeader *added = <const ReplyHeader *>data
    cdef ReplyHeader *header
    cdef PartHeader part
    if first == MESSAGE_FORWARD and second == MESSAGE_REPLIES:
        wrap_as_replies(message)
        first = MESSAGE_REPLIES
    header = <ReplyHeader *>message.data
    if first == MESSAGE_REPLIES and second == MESSAGE_REPLIES:
        header.messages += added.messages
        header.parts += added.parts
        header.durable = added.durable
        header.position = added.position
        buffer_append(message, data + sizeof(ReplyHeader), n - sizeof(ReplyHeader))
        return True
    if first == MESSAGE_REPLIES and second == MESSAGE_CLAIM:
        header.parts += 1
        part = part_of(CLAIMS, n)
        buffer_append(message, &part, sizeof(part))
        buffer_append(message, data, n)
        return True
    if second != MESSAGE_FORWARD or first not in (MESSAGE_REPLIES, MESSAGE_FORWARD):
        return False
    if first == MESSAGE_REPLIES:
        header.parts += 1
        part = part_of(FORWARDS, n - sizeof(ForwardHeader))
        buffer_append(message, &part, sizeof(part))
    buffer_append(message, data + sizeof(ForwardHeader), n - sizeof(ForwardHeader))
    return True


cdef int transmit(Outgoing outgoing, Outlet outlet, const char *data, size_t n,
                  Loans *loans=NULL) except -1:
    if likely(outlet.link is not None):
        if likely(loans == NULL):
            outlet.link.send(data, n)
        else:
            outlet.link.send_lent(<char *>data, n, loans)
        if unlikely(not outlet.link.wakes):
            outgoing.unpolled.add(outlet.number)
    return 0


cdef int drain(Outgoing outgoing, Outlet outlet) except -1:
    cdef bytes earlier
    if unlikely(len(outlet.earlier) > 0):
        for earlier in outlet.earlier:
            transmit(outgoing, outlet, earlier, len(earlier))
        outlet.earlier = []
    transmit(outgoing, outlet, outlet.message.data, outlet.message.used)
    outlet.message.used = 0
    outlet.pushes = False
    if outlet.message.size > KEEP_BYTES:
        buffer_free(&outlet.message)
    return 0


cdef int flush(Outgoing outgoing) except -1:
    cdef Outlet outlet
    for outlet in outgoing.held:
        if outlet.pushes:
            drain(outgoing, outlet)
    for outlet in outgoing.held:
        if outlet.message.used:
            drain(outgoing, outlet)
    del outgoing.held[:]
    outgoing.held_bytes = 0
    outgoing.changes = outgoing.store.changes
    return 0


cdef inline bint has_records(Outgoing outgoing) noexcept:
    return outgoing.store.listening & LISTEN_RECORDS and outgoing.store.changes != outgoing.changes


@cython.final
cdef class Outlet:
    def __cinit__(self, Link link, uint32_t number):
        self.link = link
        self.number = number
        self.earlier = []

    def __dealloc__(self):
        buffer_free(&self.message)


@cython.final
cdef class Outgoing:
    """The messages of one shard incarnation. Its owner sets `store`."""

    def __cinit__(self):
        self.held = []
        self.unpolled = set()

    cdef void begin(self) noexcept:
        self.may_hold = True
        self.changes = self.store.changes

    cdef int end(self) except -1:
        self.may_hold = False
        return flush(self) if self.held_bytes else 0

    cdef Py_ssize_t send(self, Outlet outlet, const char *data, size_t n, bint is_push,
                         Loans *loans) except -1:
        cdef size_t before = outlet.message.used
        if not self.may_hold or not (self.held_bytes or is_push or has_records(self)):
            transmit(self, outlet, data, n, loans)
            return n
        if unlikely(exceeds(self.held_bytes + n, HELD_BYTES_MAX)):
            flush(self)
            transmit(self, outlet, data, n, loans)
            return n
        if unlikely(loans != NULL):
            loans_fill(loans, <char *>data)
        outlet.pushes |= is_push
        if before == 0:
            self.held.append(outlet)
        elif merge(&outlet.message, data, n):
            self.held_bytes += outlet.message.used - before
            return outlet.message.used - before
        else:
            outlet.earlier.append(outlet.message.data[:before])
            outlet.message.used = 0
        buffer_append(&outlet.message, data, n)
        self.held_bytes += n
        return n
