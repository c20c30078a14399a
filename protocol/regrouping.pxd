"""What a process knows about changes of the key groups since the server started.

The rules change only while there is one shard, where slots decide nothing but a key's table. The
shard changes first, and then relinks its entries in steps (shards/keyspace/relinking). A slot that
was computed earlier is only a hint for the store, which corrects it after a miss.

A SCAN goes in slot order, so it misses a key that is relinked from ahead of it to behind it. But a
change moves each key at most once, so one more pass finds that key. A cursor therefore holds the
generation that its pass makes up for, and a scan ends with the pass of the current generation:

    bits 0-13 slot    14-19 pass    20-63 position in the slot's table

Passes repeat after 63 generations, so a scan must not stay open for that many changes.
"""

from libc.stdint cimport uint8_t, uint32_t, uint64_t

from protocol.slot_rules cimport SLOT_MASK, Rules, slot_under

cdef enum:
    PASS_SHIFT = 14
    PASS_BITS = 6
    PASSES = 63

cdef struct Changes:
    uint32_t generation         # how often the rules have changed
    bint relinking              # some entries are still where `former` puts them
    uint8_t touched[256]        # the first bytes of all rules that were ever added or removed
    Rules former

cdef Changes changes


cdef inline bint may_have_moved(const char *key, size_t n) noexcept nogil:
    return changes.generation != 0 and n != 0 and changes.touched[<uint8_t>key[0]] != 0


cdef inline bint is_relinking() noexcept nogil:
    return changes.relinking


cdef inline uint32_t former_slot(const char *key, size_t n) noexcept nogil:
    """The slot before the last change. Valid while `is_relinking`."""
    return slot_under(&changes.former, key, n)


cdef inline uint64_t scan_cursor(uint64_t position, uint64_t this_pass) noexcept nogil:
    """A client's cursor, given one of `store_walk`."""
    return (position >> PASS_SHIFT << PASS_BITS | this_pass) << PASS_SHIFT | position & SLOT_MASK


cdef inline uint64_t position_of(uint64_t cursor) noexcept nogil:
    return cursor >> (PASS_SHIFT + PASS_BITS) << PASS_SHIFT | cursor & SLOT_MASK


cdef inline uint64_t pass_of(uint64_t cursor) noexcept nogil:
    return cursor >> PASS_SHIFT & PASSES


cdef inline uint64_t pass_for(uint32_t generation) noexcept nogil:
    return (generation - 1) % PASSES + 1 if generation else 0


cdef inline uint64_t first_pass() noexcept nogil:
    """The pass of the last change that is complete."""
    return pass_for(changes.generation - changes.relinking)


cdef inline uint64_t next_pass(uint64_t this_pass) noexcept nogil:
    """The cursor that follows the end of a pass: the start of another one, or 0."""
    cdef uint64_t last = pass_for(changes.generation)
    if this_pass == last:
        return 0
    return scan_cursor(0, last if this_pass == first_pass() else first_pass())
