"""See withheld.pxd."""

cimport cython
from libc.string cimport memcpy, memset

from actors.ipc.hold_board cimport Posting, lift_hold, post_hold
from persistence.aof.log cimport PARTICIPANTS_MAX
from protocol.buffer cimport buffer_append, buffer_free
from protocol.counters cimport COUNTER_START
from protocol.envelope cimport ForwardEntry
from protocol.native cimport CLOCK_MONOTONIC, clock_ns, likely
from sessions.push.ordering cimport FORWARD_HOLD, FORWARD_LIFT
from shards.keyspace.store cimport LISTEN_RECORDS
from shards.lane.channels cimport Member


@cython.final
@cython.internal
cdef class Hold:
    cdef uint32_t serial
    cdef int64_t began_ns, ended_ns
    cdef Posting posting
    cdef dict entries           # member -> list of bytes, which is empty if they were sent ahead


cdef bytes take_from(Buffer *out, size_t offset):
    cdef bytes taken = out.data[offset:out.used]
    out.used = offset
    return taken


cdef int add_entries(Channels channels, Hold hold, uint32_t member, bytes entries) except -1:
    """The member must be due, as it is after these entries were taken from it."""
    cdef Member *receiver = &channels.members[member]
    cdef list kept = hold.entries.setdefault(member, [])
    cdef ForwardEntry marker
    memset(&marker, 0, sizeof(marker))
    marker.kind, marker.number, marker.channel = FORWARD_HOLD, hold.serial, sizeof(Posting)
    marker.time_ns = (<const ForwardEntry *><const char *>entries).time_ns
    if receiver.counter != NULL:
        marker.message = <uint32_t>len(entries)
    else:
        kept.append(entries)
    buffer_append(&receiver.out, &marker, sizeof(marker))
    buffer_append(&receiver.out, &hold.posting, sizeof(Posting))
    buffer_append(&receiver.out, <const char *>entries, marker.message)
    return 0


@cython.final
cdef class Withheld:
    """What one shard withholds."""

    def __cinit__(self, Channels channels not None):
        self.channels = channels
        self.holds = {}
        self.serial = COUNTER_START

    def __dealloc__(self):
        buffer_free(&self.offsets)

    cdef void begin(self, const Store *store, uint64_t number) noexcept:
        cdef Member *member
        self.began_ns = self.offsets.used = 0
        if store.listening & LISTEN_RECORDS and number & PARTICIPANTS_MAX > 1:
            self.began_ns = clock_ns(CLOCK_MONOTONIC)
            self.recent_mark = self.channels.recent.mark()
            for member in self.channels.members[:self.channels.count]:
                buffer_append(&self.offsets, &member.out.used, sizeof(size_t))

    cdef int end(self, uint64_t id) except -1:
        cdef Channels channels = self.channels
        cdef const size_t *offsets = <const size_t *>self.offsets.data
        cdef uint32_t i
        if not self.began_ns or likely(
                not channels.due and channels.recent.mark() == self.recent_mark):
            return 0
        cdef Hold hold = Hold.__new__(Hold)
        self.serial += 1
        hold.serial, hold.entries = self.serial, {}
        hold.began_ns, hold.ended_ns = self.began_ns, clock_ns(CLOCK_MONOTONIC)
        hold.posting = Posting(0, 0, -1) if self.table == NULL else post_hold(self.table, id)
        self.holds[id] = hold
        for i in range(self.offsets.used // sizeof(size_t)):
            if channels.members[i].out.used > offsets[i]:
                add_entries(channels, hold, i, take_from(&channels.members[i].out, offsets[i]))
        return 0

    cdef int release(self, uint64_t id) except -1:
        cdef Hold hold = self.holds.pop(id, None) if self.holds else None
        cdef uint32_t member
        if likely(hold is None):
            return 0
        if self.table != NULL:
            lift_hold(self.table, id)
        for member, entries in hold.entries.items():
            if entries:
                self.channels.put([(member, b"".join(entries))])
            self.channels._append(
                &self.channels.members[member], FORWARD_LIFT, hold.serial, NULL, 0, NULL, 0)
        return 0

    cdef int catch_up(self, uint32_t member, uint32_t number, dict names, int64_t since) except -1:
        """The messages that a new subscriber has missed may be withheld too. O(those * holds)"""
        cdef Buffer *out = &self.channels._member(member).out
        cdef size_t before = out.used, at = 0, size
        cdef ForwardEntry entry
        cdef Hold hold
        self.channels.catch_up(member, number, names, since)
        cdef bytes missed = take_from(out, before) if self.holds else b""
        while at < <size_t>len(missed):
            memcpy(&entry, <const char *>missed + at, sizeof(entry))
            size = sizeof(entry) + entry.channel + entry.message
            for hold in self.holds.values():
                if hold.began_ns <= entry.time_ns <= hold.ended_ns:
                    add_entries(self.channels, hold, member, missed[at:at + size])
                    break
            else:
                buffer_append(out, <const char *>missed + at, size)
            at += size
        return 0

    cdef int forget(self, uint32_t member) except -1:
        for hold in self.holds.values():
            (<Hold>hold).entries.pop(member, None)
        return self.channels.forget(member)

    def check(self, transactions: dict) -> None:
        """Raise AssertionError unless all holds belong to committed transactions. O(holds)"""
        cdef Hold hold
        for id, hold in self.holds.items():
            assert id in transactions and transactions[id].committed
            assert all([member < self.channels.count for member in hold.entries])
