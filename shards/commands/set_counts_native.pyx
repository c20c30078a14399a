"""Native handlers of SINTERCARD, SUNIONCARD and SDIFFCARD."""

from libc.stdint cimport UINT64_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_free
from protocol.reply cimport reply_integer
from shards.commands.arguments_native cimport fail, fail_syntax, read_at_least
from shards.commands.common_native cimport is_word
from shards.commands.set_native cimport open_sets
from shards.kernels.hll cimport REGISTER_COUNT, estimate_of, register_of
from shards.lane.handler cimport NATIVE_DONE, Argv, NativeLane, Shard
from shards.types.kinds cimport ENCODING_HT
from shards.types.listpack cimport Element, element_text
from shards.types.set cimport (
    Set, SetIterator, set_add_element, set_free, set_has_element, set_length, set_make_as,
    set_next, set_visit,
)
from shards.types.set_algebra cimport set_subtract, set_visit_common

# Count the members of a combination of sets, up to a limit. A missing set has the value NULL.
ctypedef uint64_t (*Counter)(Set *sets, size_t count, uint64_t limit) noexcept nogil


cdef inline uint64_t length_of(const Set *set) noexcept nogil:
    return set_length(set) if set.value != NULL else 0


cdef uint64_t count_common(Set *sets, size_t count, uint64_t limit) noexcept nogil:
    return set_visit_common(sets, count, limit, NULL, NULL)


cdef uint64_t count_union(Set *sets, size_t count, uint64_t limit) noexcept nogil:
    """O(members outside the largest set), which is not copied."""
    cdef SetIterator iterator
    cdef Element member
    cdef size_t i
    for i in range(1, count):
        if length_of(&sets[i]) > length_of(sets):
            sets[0], sets[i] = sets[i], sets[0]
    cdef uint64_t found = length_of(sets)
    cdef Set seen = sets[0]
    if count > 2:
        set_make_as(&seen, ENCODING_HT)
    for i in range(1, count):
        memset(&iterator, 0, sizeof(iterator))
        while found < limit and sets[i].value != NULL and set_next(&sets[i], &iterator, &member):
            if not set_has_element(sets, &member):
                found += count == 2 or set_add_element(&seen, &member)
    if count > 2:
        set_free(&seen)
    return found


cdef void raise_register(void *maxima, const Element *member) noexcept nogil:
    cdef char scratch[24]
    cdef size_t n
    cdef int value
    cdef const char *text = element_text(member, scratch, &n)
    cdef uint8_t *maximum = <uint8_t *>maxima + register_of(<const uint8_t *>text, n, &value)
    maximum[0] = max(maximum[0], <uint8_t>value)


cdef uint64_t estimate_union(Set *sets, size_t count, uint64_t limit) noexcept nogil:
    """A HyperLogLog's estimate. O(members), in constant space"""
    cdef uint8_t maxima[<int>REGISTER_COUNT]
    cdef size_t i
    memset(maxima, 0, sizeof(maxima))
    for i in range(count):
        if sets[i].value != NULL:
            set_visit(&sets[i], raise_register, maxima)
    return <uint64_t>estimate_of(maxima)


cdef uint64_t count_difference(Set *sets, size_t count, uint64_t limit) noexcept nogil:
    """O(members of the first * sets), or O(members of all) if that is far less."""
    cdef SetIterator iterator
    cdef Element member
    cdef Set result = sets[0]
    cdef uint64_t found = 0, total = 0
    cdef size_t i
    for i in range(count):
        total += length_of(&sets[i])
    if min(length_of(sets), limit) * (count - 1) > 4 * total:
        result.value = NULL
        set_subtract(&result, sets, count)
        found = set_length(&result)
        set_free(&result)
        return found
    memset(&iterator, 0, sizeof(iterator))
    while found < limit and sets.value != NULL and set_next(sets, &iterator, &member):
        for i in range(1, count):
            if sets[i].value != NULL and set_has_element(&sets[i], &member):
                break
        else:
            found += 1
    return found


cdef int reply_count(Shard *shard, const Argv *argv, Buffer *out, Counter counter) noexcept:
    cdef Buffer storage = Buffer(NULL, 0, 0)
    cdef int64_t count, limit = 0
    cdef bint is_union = counter == count_union
    if not read_at_least(&argv.args[1], 1, &count, out, b"ERR numkeys should be greater than 0"):
        return NATIVE_DONE
    if count > <int64_t>argv.argc - 2:
        return fail(out, b"ERR Number of keys can't be greater than number of args")
    cdef uint32_t at = 2 + <uint32_t>count
    while at < argv.argc:
        if is_union and is_word(&argv.args[at], b"approx", 6):
            counter = estimate_union
            at += 1
        elif at + 1 == argv.argc or not is_word(&argv.args[at], b"limit", 5):
            return fail_syntax(out)
        elif read_at_least(&argv.args[at + 1], 0, &limit, out, b"ERR LIMIT can't be negative"):
            at += 2
        else:
            return NATIVE_DONE
    cdef uint64_t most = <uint64_t>limit if limit else UINT64_MAX
    cdef Set *sets = open_sets(shard, &argv.args[2], <uint32_t>count, &storage, out)
    if sets != NULL:
        reply_integer(out, <int64_t>min(counter(sets, <size_t>count, most), most))
    buffer_free(&storage)
    return NATIVE_DONE


cdef int sintercard(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return reply_count(shard, argv, out, count_common)


cdef int sunioncard(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return reply_count(shard, argv, out, count_union)


cdef int sdiffcard(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return reply_count(shard, argv, out, count_difference)


def register(NativeLane lane):
    """Add these native handlers to a shard's lane."""
    lane.add("SINTERCARD", sintercard)
    lane.add("SUNIONCARD", sunioncard)
    lane.add("SDIFFCARD", sdiffcard)
