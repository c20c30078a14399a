"""Native handlers of the commands that moves.py declares.

Each writes its reply first. That has a copy of the elements, from which it fills the target.
"""

from libc.stdint cimport int64_t, uint32_t, uint64_t
from libc.string cimport memcmp

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.numbers cimport format_double
from protocol.reply cimport insert_header, reply_bulk, reply_null_array
from shards.commands.arguments_native cimport (
    fail, fail_arity, fail_syntax, read_at_least, read_choice, read_timeout,
)
from shards.commands.common_native cimport NEVER_WAITS, is_word, reply_wrong_type, wait_for
from shards.commands.list_native cimport reply_elements
from shards.commands.zset_native cimport (
    RANGE_SCORE, RangeQuery, read_range, reply_double, seek_query,
)
from shards.keyspace.keyspace cimport (
    TYPE_LIST, TYPE_ZSET, Entry, Key, entry_type, store_read, store_write,
)
from shards.lane.effects cimport log_argument
from shards.lane.events cimport (
    EVENT_DEL, EVENT_LPOP, EVENT_LPUSH, EVENT_RPOP, EVENT_RPUSH, EVENT_ZADD, EVENT_ZPOPMAX,
    EVENT_ZPOPMIN, EVENT_ZREM, Event,
)
from shards.lane.handler cimport (
    NATIVE_BLOCKS, NATIVE_DONE, WANTS_LIST, WANTS_ZSET, Arg, Argv, NativeLane, Shard, key_at,
    shard_changed, shard_log, shard_log_arg, shard_log_number, shard_logs, shard_notify,
)
from shards.types.list cimport List, list_count, list_delete_range, list_grow, list_push
from shards.types.zset cimport (
    ADD_SAME, SortedCursor, SortedItem, SortedSet, sorted_add, sorted_expect, sorted_find,
    sorted_item, sorted_length, sorted_remove, sorted_remove_ranks, sorted_step,
)
from shards.views.list cimport list_keep, list_keep_rest, list_of
from shards.views.zset cimport sorted_fresh, sorted_keep, sorted_keep_rest, sorted_of

cdef enum:
    DOUBLE_BYTES_MAX = 128
    KEPT_BYTES_MAX = 64 << 10   # of `moved`, between commands

cdef struct Moved:              # an element in the reply
    size_t offset
    size_t length
    double score

cdef struct Ends:               # the two keys of a move
    Entry *source
    Entry *target               # NULL if it is missing, or not to be opened
    Key target_key
    bint is_same

cdef Buffer moved = Buffer(NULL, 0, 0)      # the running command's array of Moved
cdef const char *BAD_COUNT = b"ERR count should be greater than 0"


cdef inline void add_moved(size_t offset, size_t length, double score) noexcept nogil:
    cdef Moved one = Moved(offset, length, score)
    buffer_append(&moved, &one, sizeof(one))


cdef inline int end_move() noexcept nogil:
    moved.used = 0
    if moved.size > KEPT_BYTES_MAX:
        buffer_free(&moved)
    return NATIVE_DONE


cdef inline bint has_type(const Entry *entry, int type, Buffer *out) noexcept nogil:
    """Whether a key is missing or of this type. False after an error reply."""
    if entry != NULL and entry_type(entry) != type:
        reply_wrong_type(out)
        return False
    return True


cdef bint open_source(Shard *shard, const Argv *argv, int type, bint peeks, Ends *ends,
                      Buffer *out) noexcept:
    cdef const Arg *name = &argv.args[2]
    ends.target = NULL
    ends.is_same = (name.length == argv.key.length
                    and memcmp(name.data, argv.key.data, name.length) == 0)
    if peeks:
        ends.source = store_read(shard.store, &argv.key, True)
    else:
        ends.source = store_write(shard.store, &argv.key)
    return has_type(ends.source, type, out)


cdef bint open_target(Shard *shard, const Argv *argv, int type, bint peeks, Ends *ends,
                      Buffer *out) noexcept:
    if ends.source != NULL and not peeks:
        key_at(shard, &argv.args[2], &ends.target_key)
        ends.target = store_write(shard.store, &ends.target_key)
    return has_type(ends.target, type, out)


cdef inline bint open_sorted(Shard *shard, const Argv *argv, bint peeks, Ends *ends,
                             Buffer *out) noexcept:
    return (open_source(shard, argv, TYPE_ZSET, peeks, ends, out)
            and open_target(shard, argv, TYPE_ZSET, peeks, ends, out))


cdef inline int reply_nothing(const Shard *shard, Buffer *out) noexcept nogil:
    reply_null_array(out, shard.resp)
    return NATIVE_DONE


# Lists

cdef struct ListMove:
    bint from_tail
    bint to_tail
    bint is_exact
    bint is_bulk                # the elements keep their order
    int64_t count
    int64_t deadline_ms


cdef bint read_list_move(const Shard *shard, const Argv *argv, bint blocks, ListMove *move,
                         Buffer *out) noexcept nogil:
    cdef const Arg *options = &argv.args[5 + blocks]
    move[0] = ListMove(False, False, False, False, 1, NEVER_WAITS)
    if not (read_choice(&argv.args[3], b"left", b"right", &move.from_tail, out)
            and read_choice(&argv.args[4], b"left", b"right", &move.to_tail, out)
            and (not blocks or read_timeout(shard, &argv.args[5], &move.deadline_ms, out))):
        return False
    if argv.argc == 5 + <uint32_t>blocks:
        return True
    if argv.argc != 8 + <uint32_t>blocks:
        fail_syntax(out)
        return False
    return (read_choice(options, b"count", b"exactly", &move.is_exact, out)
            and read_at_least(options + 1, 1, &move.count, out, BAD_COUNT)
            and read_choice(options + 2, b"obo", b"bulk", &move.is_bulk, out))


cdef uint64_t find_elements(const Buffer *out, size_t at) noexcept nogil:
    """Note the bulk strings from offset `at` on in `moved`. Returns their total length."""
    cdef size_t length, total = 0
    while at < out.used:
        at += 1
        length = 0
        while out.data[at] != c"\r":
            length = 10 * length + <size_t>(out.data[at] - c"0")
            at += 1
        add_moved(at + 2, length, 0)
        at += length + 4
        total += length
    return total


cdef void log_pop(Shard *shard, const Argv *argv, bint at_tail, int64_t count) noexcept nogil:
    shard_log(shard, 3, b"RPOP" if at_tail else b"LPOP", 4)
    shard_log_arg(shard, &argv.args[1])
    shard_log_number(shard, count)


cdef int move_elements(Shard *shard, const Argv *argv, Buffer *out, bint blocks,
                       bint peeks) noexcept:
    cdef ListMove move
    cdef Ends ends
    cdef List list
    cdef int64_t i, length = 0
    cdef size_t start = out.used
    cdef const Moved *one
    if not (read_list_move(shard, argv, blocks, &move, out)
            and open_source(shard, argv, TYPE_LIST, peeks, &ends, out)):
        return NATIVE_DONE
    if ends.source != NULL:
        list_of(shard.store, argv.key.database, ends.source, &list)
        length = <int64_t>list_count(&list)
    if length < (move.count if move.is_exact else 1):
        if peeks or not (blocks and shard.may_block):
            return reply_nothing(shard, out)
        wait_for(shard, 1, 2, WANTS_LIST, move.deadline_ms)
        shard.block.length_min = <uint64_t>move.count if move.is_exact else 0
        return NATIVE_BLOCKS
    if not open_target(shard, argv, TYPE_LIST, peeks, &ends, out):
        return NATIVE_DONE
    cdef int64_t count = min(move.count, length)
    cdef int64_t first = length - count if move.from_tail else 0
    cdef bint reverses = not move.is_bulk and move.from_tail == move.to_tail
    reply_elements(out, &list, first + count - 1 if reverses else first, count, reverses, True)
    if peeks:
        return NATIVE_DONE
    while out.data[start] != c"$":
        start += 1
    cdef uint64_t total = find_elements(out, start)

    # A replica must not empty a list that moves into itself, or the key would lose its TTL.
    cdef bint pops_first = ends.is_same and count < length
    cdef bint is_gone = False
    if pops_first and shard_logs(shard):
        log_pop(shard, argv, move.from_tail, count)
    list_delete_range(&list, <uint64_t>first, <uint64_t>count)
    if not ends.is_same:
        is_gone = list_keep_rest(shard.store, &argv.key, ends.source, &list)
        list_of(shard.store, argv.key.database, ends.target, &list)
    list_grow(&list, total, <uint64_t>count)
    if shard_logs(shard):
        shard_log(shard, 2 + <uint32_t>count, b"RPUSH" if move.to_tail else b"LPUSH", 5)
        shard_log_arg(shard, &argv.args[2])
    for i in range(count):
        one = <const Moved *>moved.data + (i if move.to_tail else count - 1 - i)
        list_push(&list, out.data + one.offset, one.length, move.to_tail)
        if shard_logs(shard):
            log_argument(shard.store, out.data + one.offset, one.length)
    if ends.is_same:
        list_keep_rest(shard.store, &argv.key, ends.source, &list)
    else:
        list_keep(shard.store, &ends.target_key, ends.target, &list)
    if not pops_first and shard_logs(shard):
        log_pop(shard, argv, not move.to_tail if ends.is_same else move.from_tail, count)
    shard_changed(
        shard, &ends.target_key, EVENT_RPUSH if move.to_tail else EVENT_LPUSH, <uint64_t>count)
    shard_notify(shard, &argv.key, EVENT_RPOP if move.from_tail else EVENT_LPOP)
    if is_gone:
        shard_notify(shard, &argv.key, EVENT_DEL)
    return end_move()


cdef int lmovem(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return move_elements(shard, argv, out, False, False)


cdef int blmovem(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return move_elements(shard, argv, out, True, False)


# Sorted sets

cdef void reply_moved(const Shard *shard, const char *member, size_t n, double score,
                      Buffer *out) noexcept nogil:
    buffer_append(out, b"*2\r\n", 4)
    reply_bulk(out, member, n)
    add_moved(out.used - 2 - n, n, score)
    reply_double(out, shard.resp, score)


cdef void log_members(Shard *shard, const Argv *argv, Event event, const Moved *members,
                      uint32_t count, const Buffer *out) noexcept nogil:
    cdef char text[DOUBLE_BYTES_MAX]
    cdef Moved one
    if event == EVENT_ZREM:
        shard_log(shard, 2 + count, b"ZREM", 4)
        shard_log_arg(shard, &argv.args[1])
        for one in members[:count]:
            log_argument(shard.store, out.data + one.offset, one.length)
    else:
        shard_log(shard, 3, b"ZPOPMAX" if event == EVENT_ZPOPMAX else b"ZPOPMIN", 7)
        shard_log_arg(shard, &argv.args[1])
        shard_log_number(shard, count)
    shard_log(shard, 2 + 2 * count, b"ZADD", 4)
    shard_log_arg(shard, &argv.args[2])
    for one in members[:count]:
        log_argument(shard.store, text, <size_t>format_double(text, one.score))
        log_argument(shard.store, out.data + one.offset, one.length)


cdef int finish_members(Shard *shard, const Argv *argv, Ends *ends, SortedSet *source, Event event,
                        size_t start, bint peeks, Buffer *out) noexcept:
    """Add the members in `moved`, which have left the source, to the target. End the reply."""
    cdef const Moved *members = <const Moved *>moved.data
    cdef uint32_t count = <uint32_t>(moved.used // sizeof(Moved))
    cdef uint64_t changes = 0
    cdef SortedSet target
    cdef Moved one
    cdef double result
    cdef bint is_gone
    if count == 0:
        return reply_nothing(shard, out)
    if not peeks:
        is_gone = sorted_keep_rest(shard.store, &argv.key, ends.source, source)
        if ends.target == NULL:
            sorted_fresh(shard.store, argv.key.database, &target, count, members.length)
        else:
            sorted_of(shard.store, argv.key.database, ends.target, &target)
            sorted_expect(&target, count)
        for one in members[:count]:
            changes += sorted_add(
                &target, 0, one.score, out.data + one.offset, one.length, &result) != ADD_SAME
        sorted_keep(shard.store, &ends.target_key, ends.target, &target)
        shard_changed(shard, &argv.key, event, count)
        if is_gone:
            shard_notify(shard, &argv.key, EVENT_DEL)
        shard_changed(shard, &ends.target_key, EVENT_ZADD, changes)
        if shard_logs(shard):
            log_members(shard, argv, event, members, count, out)
    insert_header(out, start, count)
    return end_move()


cdef bint read_selection(const Shard *shard, const Argv *argv, bint blocks, RangeQuery *query,
                         int64_t *deadline_ms, Buffer *out) noexcept nogil:
    """Parse ZMOVE or BZMOVE."""
    cdef uint32_t at = 4 + blocks
    query.by_rank = blocks or not is_word(&argv.args[3], b"byscore", 7)
    query.backwards = False
    query.first = query.offset = 0
    query.limit = 1 if query.by_rank else -1
    if query.by_rank:
        if not (read_choice(&argv.args[3], b"min", b"max", &query.backwards, out)
                and (not blocks or read_timeout(shard, &argv.args[4], deadline_ms, out))):
            return False
    else:
        at = 6
        if argv.argc < at:
            fail_arity(out, argv)
            return False
        if not read_range(&argv.args[4], &argv.args[5], RANGE_SCORE, &query.range, out):
            return False
    if argv.argc == at + 2 and is_word(&argv.args[at], b"count", 5):
        if not read_at_least(&argv.args[at + 1], 1, &query.limit, out, BAD_COUNT):
            return False
    elif argv.argc != at:
        fail_syntax(out)
        return False
    query.last = query.limit - 1
    return True


cdef int move_range(Shard *shard, const Argv *argv, Buffer *out, bint blocks, bint peeks) noexcept:
    cdef RangeQuery query
    cdef int64_t deadline_ms = 0
    cdef Ends ends
    cdef SortedSet source
    cdef SortedCursor cursor
    cdef SortedItem item
    cdef Moved one
    cdef size_t start = out.used
    cdef uint64_t i, first
    if not (read_selection(shard, argv, blocks, &query, &deadline_ms, out)
            and open_sorted(shard, argv, peeks, &ends, out)):
        return NATIVE_DONE
    if ends.source == NULL and blocks and shard.may_block and not peeks:
        return wait_for(shard, 1, 2, WANTS_ZSET, deadline_ms)
    if ends.source == NULL or ends.is_same:
        return reply_nothing(shard, out)
    sorted_of(shard.store, argv.key.database, ends.source, &source)
    cdef uint64_t count = seek_query(&source, &query, &cursor)
    for i in range(count):
        if i:
            sorted_step(&cursor, query.backwards)
        sorted_item(&cursor, &item)
        reply_moved(shard, item.member, item.length, item.score, out)
    if query.by_rank and not peeks:
        first = sorted_length(&source) - count if query.backwards else 0
        sorted_remove_ranks(&source, first, first + count - 1)
    elif not peeks:
        for one in (<const Moved *>moved.data)[:count]:
            sorted_remove(&source, out.data + one.offset, one.length)
    cdef Event event = EVENT_ZPOPMAX if query.backwards else EVENT_ZPOPMIN
    return finish_members(
        shard, argv, &ends, &source, event if query.by_rank else EVENT_ZREM, start, peeks, out)


cdef int zmove(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return move_range(shard, argv, out, False, False)


cdef int bzmove(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return move_range(shard, argv, out, True, False)


cdef struct Named:              # the arguments of ZMOVEMEMBER
    const Arg *members
    int64_t count
    bint if_absent              # NX
    bint if_present             # XX


cdef bint read_named(const Argv *argv, Named *named, Buffer *out) noexcept nogil:
    cdef const Arg *word
    cdef int64_t at = 3
    named[0] = Named(NULL, 0, False, False)
    while at < argv.argc:
        word = &argv.args[at]
        if is_word(word, b"nx", 2) and not named.if_absent:
            named.if_absent = True
        elif is_word(word, b"xx", 2) and not named.if_present:
            named.if_present = True
        elif is_word(word, b"members", 7) and named.members == NULL and at + 1 < argv.argc:
            if not read_at_least(word + 1, 1, &named.count, out,
                                 b"ERR Number of members must be a positive integer"):
                return False
            if named.count > argv.argc - at - 2:
                fail(out, b"ERR The `num-members` parameter must match the number of arguments")
                return False
            named.members = word + 2
            at += 1 + named.count
        else:
            break
        at += 1
    if at < argv.argc or named.members == NULL:
        fail_syntax(out)
    elif named.if_absent and named.if_present:
        fail(out, b"ERR XX and NX options at the same time are not compatible")
    else:
        return True
    return False


cdef int move_named(Shard *shard, const Argv *argv, Buffer *out, bint peeks) noexcept:
    cdef Named named
    cdef Ends ends
    cdef SortedSet source, target
    cdef Arg member
    cdef double score, other
    cdef size_t start = out.used
    if not read_named(argv, &named, out):
        return NATIVE_DONE
    if not open_sorted(shard, argv, peeks, &ends, out):
        return NATIVE_DONE
    if ends.source == NULL or ends.is_same:
        return reply_nothing(shard, out)
    sorted_of(shard.store, argv.key.database, ends.source, &source)
    if ends.target != NULL:
        sorted_of(shard.store, argv.key.database, ends.target, &target)
    for member in named.members[:named.count]:
        if sorted_length(&source) == 0:
            break
        if (named.if_absent or named.if_present) and not peeks and named.if_present != (
                ends.target != NULL
                and sorted_find(&target, member.data, member.length, &other, NULL)):
            continue
        if sorted_find(&source, member.data, member.length, &score, NULL):
            reply_moved(shard, member.data, member.length, score, out)
            if not peeks:
                sorted_remove(&source, member.data, member.length)
    return finish_members(shard, argv, &ends, &source, EVENT_ZREM, start, peeks, out)


cdef int zmovemember(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return move_named(shard, argv, out, False)


cdef int peek(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Argv inner = argv[0]
    inner.args += 2
    inner.argc -= 2
    cdef bint blocks = is_word(inner.args, b"blmovem", 7) or is_word(inner.args, b"bzmove", 6)
    if is_word(inner.args, b"lmovem", 6) or is_word(inner.args, b"blmovem", 7):
        return move_elements(shard, &inner, out, blocks, True)
    if is_word(inner.args, b"zmovemember", 11):
        return move_named(shard, &inner, out, True)
    return move_range(shard, &inner, out, blocks, True)


def register(NativeLane lane):
    """Add this family's native handlers to a shard's lane."""
    lane.add("LMOVEM", lmovem)
    lane.add("BLMOVEM", blmovem)
    lane.add("ZMOVE", zmove)
    lane.add("BZMOVE", bzmove)
    lane.add("ZMOVEMEMBER", zmovemember)
    lane.add("SHARDIS.PEEK", peek)
