"""Numbers a shard's AOF writes, and records what each depends on (docs/internals/formats.md).

A write depends on everything that other shards had published when it was sealed. A shard publishes
a write before any client can see its effects, so these dependencies include whatever a client knew
when it sent the write. They have no cycles, because sealing comes before publishing.
"""

from libc.stdint cimport uint64_t
from libc.string cimport memcpy

from actors.ipc.aof_board cimport BoardMemory, LogProgress, load_acquire, store_release
from actors.ipc.page cimport SHARDS_MAX
from protocol.buffer cimport Buffer, buffer_reserve
from protocol.native cimport unlikely

cdef enum:
    ENTRIES_BYTES_MAX = 900     # of one line; Redis reads comments of under 1,024 bytes
    ENTRY_BYTES_MAX = 96        # including the end of its line

cdef struct Sequencer:
    BoardMemory *board          # NULL: this is the only shard, whose AOF needs no comments
    LogProgress *own
    int shards
    uint64_t slot_map           # these four are what the file already says
    uint64_t proposed_map
    uint64_t published[SHARDS_MAX]
    uint64_t synced[SHARDS_MAX]


cdef inline void put_text(Buffer *out, const char *text, size_t n) noexcept nogil:
    """The caller has reserved the space."""
    memcpy(out.data + out.used, text, n)
    out.used += n


cdef inline void put_number(Buffer *out, char prefix, uint64_t value) noexcept nogil:
    """The caller has reserved the space."""
    cdef uint64_t rest = value
    out.data[out.used] = prefix
    out.used += 2
    while rest >= 10:
        rest //= 10
        out.used += 1
    cdef char *at = out.data + out.used - 1
    while value >= 10:
        at[0] = c"0" + value % 10
        value //= 10
        at -= 1
    at[0] = c"0" + value


cdef inline bint has_new_map(const Sequencer *sequencer) noexcept nogil:
    return (load_acquire(&sequencer.board.proposed_map) != sequencer.proposed_map
            or load_acquire(&sequencer.board.slot_map) != sequencer.slot_map)


cdef inline void append_seal(Sequencer *sequencer, Buffer *out) noexcept nogil:
    """Append the comment that ends a write. O(shards)"""
    cdef LogProgress *peer
    cdef uint64_t published, synced
    cdef int shard
    buffer_reserve(out, 2 * ENTRY_BYTES_MAX)
    # The map is read first, so that this write depends on all that its change depended on.
    if unlikely(has_new_map(sequencer)):
        sequencer.proposed_map = load_acquire(&sequencer.board.proposed_map)
        sequencer.slot_map = load_acquire(&sequencer.board.slot_map)
        put_text(out, b"#MAP", 4)
        put_number(out, c" ", sequencer.slot_map)
        put_number(out, c" ", sequencer.proposed_map)
        put_text(out, b"\r\n", 2)
    store_release(&sequencer.own.assigned, sequencer.own.assigned + 1)
    cdef size_t line = out.used
    put_text(out, b"#W", 2)
    put_number(out, c" ", sequencer.own.assigned)
    for shard in range(sequencer.shards):
        peer = &sequencer.board.logs[shard]
        synced = load_acquire(&peer.synced)     # first, so that it never exceeds the other
        published = load_acquire(&peer.published)
        if peer == sequencer.own or (
                published == sequencer.published[shard] and synced == sequencer.synced[shard]):
            continue
        buffer_reserve(out, ENTRY_BYTES_MAX)
        if unlikely(out.used - line > ENTRIES_BYTES_MAX):
            out.data[line + 1] = c"+"           # the comment continues on the next line
            line = out.used + 2
            put_text(out, b"\r\n#W", 4)
            put_number(out, c" ", sequencer.own.assigned)
        put_number(out, c" ", shard)
        put_number(out, c":", published - sequencer.published[shard])
        if synced != sequencer.synced[shard]:
            put_number(out, c",", synced - sequencer.synced[shard])
        sequencer.published[shard] = published
        sequencer.synced[shard] = synced
    put_text(out, b"\r\n", 2)
