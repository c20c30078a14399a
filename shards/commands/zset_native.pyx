"""Native handlers of the single-key and popping commands that zset.py declares, except ZSCAN."""

from libc.stdint cimport int64_t, uint8_t, uint32_t, uint64_t
from libc.stdlib cimport free
from libc.string cimport memmove, memset

from protocol.buffer cimport Buffer, buffer_append, buffer_reserve
from protocol.copying cimport copy_bytes
from protocol.native cimport likely, unlikely
from protocol.numbers cimport format_double, parse_double
from protocol.reply cimport (
    reply_bulk, reply_header, reply_integer, reply_null, reply_null_array,
)
from shards.commands.arguments_native cimport (
    PopRequest, clamp_range, fail, fail_arity, fail_syntax, read_count, read_integer,
    read_pop_request, read_timeout,
)
from shards.commands.common_native cimport (
    NEVER_WAITS, first_of, is_word, reply_wrong_type, wait_for,
)
from shards.commands.drawing cimport (
    SPARSE_SHARE, Seen, read_draws, reply_draws, seen_add, seen_new,
)
from shards.lane.context cimport Context
from shards.lane.context_handler cimport add_with_context
from shards.lane.events cimport (
    EVENT_DEL, EVENT_ZADD, EVENT_ZINCR, EVENT_ZPOPMAX, EVENT_ZPOPMIN, EVENT_ZREM,
    EVENT_ZREMRANGEBYLEX, EVENT_ZREMRANGEBYRANK, EVENT_ZREMRANGEBYSCORE, Event,
)
from shards.lane.handler cimport (
    NATIVE_DONE, WANTS_ZSET, Arg, Argv, NativeLane, Shard, shard_changed, shard_notify, shard_log,
    shard_log_arg, shard_log_number, shard_logs,
)
from shards.keyspace.keyspace cimport TYPE_ZSET, Entry, Key, entry_type, store_random
from shards.arguments.ranges cimport lex_end, score_end
from shards.types.dict cimport dict_hash
from shards.types.kinds cimport ENCODING_LISTPACK
from shards.types.scorenames cimport CACHED_MEMBERS_MAX, PREFETCHED_MEMBERS_MAX, names_prefetch
from shards.types.scoretree cimport BY_LEX, BY_SCORE, Zset, ZsetRange, zset_count
from shards.types.zset cimport (
    ADD_GT, ADD_INCREMENT, ADD_INSERTED, ADD_LT, ADD_NAN, ADD_NX, ADD_REFUSED, ADD_UPDATED, ADD_XX,
    Added, SortedCursor, SortedItem, SortedSet, sorted_add, sorted_count_ahead, sorted_count_range,
    sorted_expect, sorted_find, sorted_item, sorted_length, sorted_random, sorted_remove,
    sorted_remove_at, sorted_remove_range, sorted_remove_ranks, sorted_seek_range,
    sorted_seek_rank, sorted_step,
)
from shards.views.zset cimport sorted_fresh, sorted_keep, sorted_keep_rest, sorted_of, sorted_open

cdef enum:
    DOUBLE_BYTES_MAX = 128
    FRAME_BYTES_MAX = 32            # what RESP puts around a member and its score
    SHORT_BYTES_MAX = 99            # a length of two digits
    SAMPLED_MAX = 512               # members of a set that is walked for a sample
    SCORES_KEPT = 32                # of a ZADD, read once; more are read twice


cdef inline char *put_line_end(char *at) noexcept nogil:
    at[0], at[1] = c"\r", c"\n"
    return at + 2


cdef inline char *put_short_header(char *at, size_t n) noexcept nogil:
    """The header of a bulk string of at most SHORT_BYTES_MAX. Returns its end."""
    at[0] = c"$"
    at[1] = <char>(c"0" + n // 10)
    at += 1 + (n > 9)
    at[0] = <char>(c"0" + n % 10)
    return put_line_end(at + 1)


cdef inline char *put_double(char *at, int resp, double value) noexcept nogil:
    """Format it in place. For RESP2 that takes a guess at the length of the header."""
    if resp > 2:
        at[0] = c","
        return put_line_end(at + 1 + format_double(at + 1, value))
    cdef char *text = at + 4 + (value >= 1e9)
    cdef size_t n = <size_t>format_double(text, value)
    if text != at + 4 + (n > 9):
        memmove(at + 4 + (n > 9), text, n)
    return put_line_end(put_short_header(at, n) + n)


cdef void reply_double(Buffer *out, int resp, double value) noexcept nogil:
    """A score: a bulk string in RESP2, a double in RESP3."""
    cdef char *end = put_double(
        buffer_reserve(out, DOUBLE_BYTES_MAX + FRAME_BYTES_MAX), resp, value)
    out.used = <size_t>(end - out.data)


cdef inline void write_member(Buffer *out, int resp, const char *member, size_t n, double score,
                              bint with_score, bint is_nested) noexcept nogil:
    cdef size_t room = SHORT_BYTES_MAX + DOUBLE_BYTES_MAX + FRAME_BYTES_MAX
    cdef char *at
    if is_nested:
        buffer_append(out, b"*2\r\n", 4)
    if likely(n <= SHORT_BYTES_MAX):
        at = put_short_header(buffer_reserve(out, room), n)
        copy_bytes(at, member, n)
        at = put_line_end(at + n)
    else:
        reply_bulk(out, member, n)
        at = buffer_reserve(out, room)
    if with_score:
        at = put_double(at, resp, score)
    out.used = <size_t>(at - out.data)


cdef void reply_member(Buffer *out, int resp, const char *member, size_t n, double score,
                       bint with_score) noexcept nogil:
    write_member(out, resp, member, n, score, with_score, with_score and resp > 2)


cdef inline void reply_empty(Buffer *out) noexcept nogil:
    buffer_append(out, b"*0\r\n", 4)


cdef inline bint score_of(const Arg *arg, double *score) noexcept nogil:
    return parse_double(arg.data, arg.length, score)


cdef inline void prefetch_members(const SortedSet *set, const Arg *members, uint32_t stride,
                                  uint32_t at, uint32_t count) noexcept nogil:
    """Call before looking up member `at` of `count`, so that their cache misses overlap."""
    cdef const Zset *zset = <const Zset *>set.value
    cdef uint64_t hashes[PREFETCHED_MEMBERS_MAX]
    cdef uint32_t i
    if (at % PREFETCHED_MEMBERS_MAX or count - at < 2 or set.encoding == ENCODING_LISTPACK
            or zset_count(zset) <= CACHED_MEMBERS_MAX):
        return
    members += at * stride
    count = min(count - at, <uint32_t>PREFETCHED_MEMBERS_MAX)
    for i in range(count):
        hashes[i] = dict_hash(zset.members, members[i * stride].data, members[i * stride].length)
    names_prefetch(zset.members, zset.leaves, hashes, count)


cdef int add_members(Shard *shard, const Argv *argv, Buffer *out, uint32_t at, int flags,
                     bint show_changed) noexcept:
    """ZADD without INCR, its options read."""
    cdef double scores[SCORES_KEPT]
    cdef double score = 0, result
    cdef uint32_t count = (argv.argc - at) // 2
    cdef uint32_t i
    cdef uint64_t inserted = 0, updated = 0
    cdef const Arg *member
    cdef SortedSet set
    cdef Entry *entry
    cdef Added outcome
    cdef bint right
    for i in range(count):
        if not score_of(&argv.args[at + 2 * i], &score):
            return fail(out, b"ERR value is not a valid float")
        if i < SCORES_KEPT:
            scores[i] = score
    entry = sorted_open(shard.store, &argv.key, True, &set, &right)
    if unlikely(not right):
        return reply_wrong_type(out)
    if entry == NULL:
        if flags & ADD_XX:
            reply_integer(out, 0)
            return NATIVE_DONE
        sorted_fresh(shard.store, argv.key.database, &set, count, argv.args[at + 1].length)
    else:
        sorted_expect(&set, count)
    for i in range(count):
        if i < SCORES_KEPT:
            score = scores[i]
        else:
            score_of(&argv.args[at + 2 * i], &score)
        prefetch_members(&set, &argv.args[at + 1], 2, i, count)
        member = &argv.args[at + 2 * i + 1]
        outcome = sorted_add(&set, flags, score, member.data, member.length, &result)
        inserted += outcome == ADD_INSERTED
        updated += outcome == ADD_UPDATED
    sorted_keep(shard.store, &argv.key, entry, &set)
    if inserted + updated:
        shard_changed(shard, &argv.key, EVENT_ZADD, inserted + updated)
    reply_integer(out, <int64_t>(inserted + updated if show_changed else inserted))
    return NATIVE_DONE


cdef int increment(Shard *shard, const Argv *argv, Buffer *out, uint32_t at, int flags) noexcept:
    """ZINCRBY, and ZADD with INCR."""
    cdef double score = 0, result = 0
    cdef const Arg *member = &argv.args[at + 1]
    cdef SortedSet set
    cdef Entry *entry
    cdef Added outcome
    cdef bint right
    if not score_of(&argv.args[at], &score):
        return fail(out, b"ERR value is not a valid float")
    entry = sorted_open(shard.store, &argv.key, True, &set, &right)
    if unlikely(not right):
        return reply_wrong_type(out)
    if entry == NULL:
        if flags & ADD_XX:
            reply_null(out, shard.resp)
            return NATIVE_DONE
        sorted_fresh(shard.store, argv.key.database, &set, 1, member.length)
    else:
        sorted_expect(&set, 1)
    outcome = sorted_add(&set, flags | ADD_INCREMENT, score, member.data, member.length, &result)
    sorted_keep(shard.store, &argv.key, entry, &set)
    if outcome == ADD_INSERTED or outcome == ADD_UPDATED:
        shard_changed(shard, &argv.key, EVENT_ZINCR, 1)
    if unlikely(outcome == ADD_NAN):
        return fail(out, b"ERR resulting score is not a number (NaN)")
    if outcome == ADD_REFUSED:
        reply_null(out, shard.resp)
    else:
        reply_double(out, shard.resp, result)
    return NATIVE_DONE


cdef int add(Shard *shard, const Argv *argv, Buffer *out, bint increments) noexcept:
    cdef int flags = 0
    cdef bint show_changed = False
    cdef uint32_t at = 2
    cdef const Arg *option
    while at < argv.argc:
        option = &argv.args[at]
        # An option begins with a letter, and scores hardly ever do.
        if likely(option.length == 0 or option.data[0] <= c"9"):
            break
        if is_word(option, b"nx", 2):
            flags |= ADD_NX
        elif is_word(option, b"xx", 2):
            flags |= ADD_XX
        elif is_word(option, b"gt", 2):
            flags |= ADD_GT
        elif is_word(option, b"lt", 2):
            flags |= ADD_LT
        elif is_word(option, b"ch", 2):
            show_changed = True
        elif is_word(option, b"incr", 4):
            increments = True
        else:
            break
        at += 1
    if at == argv.argc or (argv.argc - at) % 2:
        return fail_syntax(out)
    if flags & ADD_NX and flags & ADD_XX:
        return fail(out, b"ERR XX and NX options at the same time are not compatible")
    if (flags & ADD_NX and flags & (ADD_GT | ADD_LT)) or (flags & ADD_GT and flags & ADD_LT):
        return fail(out, b"ERR GT, LT, and/or NX options at the same time are not compatible")
    if increments:
        if argv.argc - at > 2:
            return fail(out, b"ERR INCR option supports a single increment-element pair")
        return increment(shard, argv, out, at, flags)
    return add_members(shard, argv, out, at, flags, show_changed)


cdef int zadd(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return add(shard, argv, out, False)


cdef int zincrby(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return add(shard, argv, out, True)


cdef int zcard(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef SortedSet set
    cdef bint right
    cdef Entry *entry = sorted_open(shard.store, &argv.key, False, &set, &right)
    if unlikely(not right):
        return reply_wrong_type(out)
    reply_integer(out, <int64_t>sorted_length(&set) if entry != NULL else 0)
    return NATIVE_DONE


cdef int reply_scores(Shard *shard, const Argv *argv, Buffer *out, bint as_array) noexcept:
    cdef SortedSet set
    cdef bint right
    cdef double score
    cdef uint32_t i
    cdef Entry *entry = sorted_open(shard.store, &argv.key, False, &set, &right)
    if unlikely(not right):
        return reply_wrong_type(out)
    if as_array:
        reply_header(out, c"*", argv.argc - 2)
    for i in range(2, argv.argc):
        if entry != NULL:
            prefetch_members(&set, &argv.args[2], 1, i - 2, argv.argc - 2)
        if entry != NULL and sorted_find(
                &set, argv.args[i].data, argv.args[i].length, &score, NULL):
            reply_double(out, shard.resp, score)
        else:
            reply_null(out, shard.resp)
    return NATIVE_DONE


cdef int zscore(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return reply_scores(shard, argv, out, False)


cdef int zmscore(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return reply_scores(shard, argv, out, True)


cdef int rank_of(Shard *shard, const Argv *argv, Buffer *out, bint backwards) noexcept:
    cdef SortedSet set
    cdef bint right
    cdef double score
    cdef uint64_t rank
    cdef const Arg *member = &argv.args[2]
    cdef Entry *entry
    cdef bint with_score = argv.argc == 4
    if argv.argc > 4:
        return fail_arity(out, argv)
    if with_score and not is_word(&argv.args[3], b"withscore", 9):
        return fail_syntax(out)
    entry = sorted_open(shard.store, &argv.key, False, &set, &right)
    if unlikely(not right):
        return reply_wrong_type(out)
    if entry == NULL or not sorted_find(&set, member.data, member.length, &score, &rank):
        if with_score:
            reply_null_array(out, shard.resp)
        else:
            reply_null(out, shard.resp)
        return NATIVE_DONE
    if backwards:
        rank = sorted_length(&set) - 1 - rank
    if with_score:
        reply_header(out, c"*", 2)
    reply_integer(out, <int64_t>rank)
    if with_score:
        reply_double(out, shard.resp, score)
    return NATIVE_DONE


cdef int zrank(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return rank_of(shard, argv, out, False)


cdef int zrevrank(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return rank_of(shard, argv, out, True)


cdef int zrem(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef SortedSet set
    cdef bint right
    cdef uint32_t i
    cdef uint64_t removed = 0
    cdef Entry *entry = sorted_open(shard.store, &argv.key, True, &set, &right)
    if unlikely(not right):
        return reply_wrong_type(out)
    if entry != NULL:
        for i in range(2, argv.argc):
            prefetch_members(&set, &argv.args[2], 1, i - 2, argv.argc - 2)
            removed += sorted_remove(&set, argv.args[i].data, argv.args[i].length)
            if sorted_length(&set) == 0:
                break
        right = sorted_keep_rest(shard.store, &argv.key, entry, &set)
        if removed:
            shard_changed(shard, &argv.key, EVENT_ZREM, removed)
            if right:
                shard_notify(shard, &argv.key, EVENT_DEL)
    reply_integer(out, <int64_t>removed)
    return NATIVE_DONE


cdef void reply_members(Buffer *out, int resp, SortedCursor *cursor, uint64_t count,
                        bint backwards, bint with_scores) noexcept nogil:
    """So many members from a cursor on, which there are, with the array around them."""
    cdef SortedItem item
    reply_header(out, c"*",
                 <int64_t>(count * 2 if with_scores and resp == 2 else count))
    while count:
        sorted_item(cursor, &item)
        write_member(out, resp, item.member, item.length, item.score, with_scores,
                     with_scores and resp > 2)
        count -= 1
        if count:
            sorted_step(cursor, backwards)


cdef void take(Shard *shard, const Key *key, Entry *entry, SortedSet *set, Buffer *out,
               uint64_t count, bint last, bint nested) noexcept:
    """Remove so many members, which there are, from an end, and write them and their scores."""
    cdef SortedCursor cursor
    cdef SortedItem item
    cdef uint64_t i, length = sorted_length(set)
    sorted_seek_rank(set, length - 1 if last else 0, &cursor)
    for i in range(count):
        if i:
            sorted_step(&cursor, last)
        sorted_item(&cursor, &item)
        write_member(out, shard.resp, item.member, item.length, item.score, True, nested)
    if count == 1:
        sorted_remove_at(set, &cursor)
    else:
        sorted_remove_ranks(set, length - count if last else 0, length - 1 if last else count - 1)
    nested = sorted_keep_rest(shard.store, key, entry, set)
    shard_changed(shard, key, EVENT_ZPOPMAX if last else EVENT_ZPOPMIN, count)
    if nested:
        shard_notify(shard, key, EVENT_DEL)


cdef int pop(Shard *shard, const Argv *argv, Buffer *out, bint last) noexcept:
    cdef SortedSet set
    cdef bint right
    cdef int64_t count = 1
    cdef uint64_t left
    cdef bint nested = argv.argc == 3 and shard.resp > 2
    cdef Entry *entry
    if argv.argc > 3:
        return fail_syntax(out)
    if argv.argc == 3 and not read_count(&argv.args[2], &count, out):
        return NATIVE_DONE
    entry = sorted_open(shard.store, &argv.key, True, &set, &right)
    if unlikely(not right):
        return reply_wrong_type(out)
    if entry == NULL or count == 0:
        reply_empty(out)
        return NATIVE_DONE
    left = min(<uint64_t>count, sorted_length(&set))
    reply_header(out, c"*", <int64_t>(left if nested else left * 2))
    take(shard, &argv.key, entry, &set, out, left, last, nested)
    return NATIVE_DONE


cdef int zpopmin(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return pop(shard, argv, out, False)


cdef int zpopmax(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return pop(shard, argv, out, True)


cdef int pop_first(Shard *shard, const Argv *argv, Buffer *out, uint32_t at, uint32_t end,
                   bint last, int64_t count, int64_t deadline) noexcept:
    """Pop from the first of the keys at..end - 1 that exists. A count of 0: one, and flat."""
    cdef uint32_t first = at
    cdef SortedSet set
    cdef Entry *entry
    cdef Key key
    cdef uint64_t taken
    entry = first_of(shard, argv, &at, end, &key)
    if entry == NULL:
        if deadline != NEVER_WAITS and shard.may_block:
            return wait_for(shard, first, end, WANTS_ZSET, deadline)
        reply_null_array(out, shard.resp)
        return NATIVE_DONE
    if unlikely(entry_type(entry) != TYPE_ZSET):
        return reply_wrong_type(out)
    sorted_of(shard.store, key.database, entry, &set)
    taken = min(<uint64_t>max(count, <int64_t>1), sorted_length(&set))
    reply_header(out, c"*", 2 if count else 3)
    reply_bulk(out, argv.args[at].data, argv.args[at].length)
    if count:
        reply_header(out, c"*", <int64_t>taken)
    take(shard, &key, entry, &set, out, taken, last, count != 0)
    if shard_logs(shard):
        shard_log(shard, 3 if count else 2, b"ZPOPMAX" if last else b"ZPOPMIN", 7)
        shard_log_arg(shard, &argv.args[at])
        if count:
            shard_log_number(shard, <int64_t>taken)
    return NATIVE_DONE


cdef int zmpop(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef PopRequest request
    if not read_pop_request(argv, 1, b"min", b"max", &request, out):
        return NATIVE_DONE
    return pop_first(shard, argv, out, 2, request.end, request.at_end, request.count, NEVER_WAITS)


cdef int bzmpop(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef PopRequest request
    cdef int64_t deadline = 0
    if not (read_pop_request(argv, 2, b"min", b"max", &request, out)
            and read_timeout(shard, &argv.args[1], &deadline, out)):
        return NATIVE_DONE
    return pop_first(shard, argv, out, 3, request.end, request.at_end, request.count, deadline)


cdef int pop_waiting(Shard *shard, const Argv *argv, Buffer *out, bint last) noexcept:
    cdef int64_t deadline
    if not read_timeout(shard, &argv.args[argv.argc - 1], &deadline, out):
        return NATIVE_DONE
    return pop_first(shard, argv, out, 1, argv.argc - 1, last, 0, deadline)


cdef int bzpopmin(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return pop_waiting(shard, argv, out, False)


cdef int bzpopmax(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return pop_waiting(shard, argv, out, True)


cdef bint read_range(const Arg *minimum, const Arg *maximum, RangeBy by, ZsetRange *range,
                     Buffer *out) noexcept nogil:
    """Two ends, by score or by member."""
    memset(range, 0, sizeof(ZsetRange))
    if by == RANGE_SCORE:
        range.by = BY_SCORE
        if (score_end(minimum.data, minimum.length, &range.min_score, &range.min_exclusive)
                and score_end(maximum.data, maximum.length, &range.max_score,
                              &range.max_exclusive)):
            return True
        fail(out, b"ERR min or max is not a float")
        return False
    range.by = BY_LEX
    if (lex_end(minimum.data, minimum.length, &range.min_member, &range.min_length,
                &range.min_infinite, &range.min_exclusive)
            and lex_end(maximum.data, maximum.length, &range.max_member, &range.max_length,
                        &range.max_infinite, &range.max_exclusive)):
        return True
    fail(out, b"ERR min or max not valid string range item")
    return False


cdef bint read_query(const Argv *argv, uint32_t at, RangeBy by, bint backwards, bint stores,
                     RangeQuery *query, Buffer *out) noexcept nogil:
    cdef bint may_reverse = by == RANGE_ANY
    cdef uint32_t i = at + 2
    cdef const Arg *option
    query.with_scores = False
    query.offset = 0
    query.limit = -1
    while i < argv.argc:
        option = &argv.args[i]
        if not stores and is_word(option, b"withscores", 10):
            query.with_scores = True
        elif is_word(option, b"limit", 5) and i + 2 < argv.argc:
            if not (read_integer(option + 1, &query.offset, out)
                    and read_integer(option + 2, &query.limit, out)):
                return False
            i += 2
        elif may_reverse and not backwards and is_word(option, b"rev", 3):
            backwards = True
        elif by == RANGE_ANY and is_word(option, b"byscore", 7):
            by = RANGE_SCORE
        elif by == RANGE_ANY and is_word(option, b"bylex", 5):
            by = RANGE_LEX
        else:
            fail_syntax(out)
            return False
        i += 1
    query.backwards = backwards
    query.by_rank = by == RANGE_ANY or by == RANGE_RANK
    if query.by_rank and query.limit != -1:
        fail(out, b"ERR syntax error, LIMIT is only supported in combination with either BYSCORE "
                  b"or BYLEX")
        return False
    if query.with_scores and by == RANGE_LEX:
        fail(out, b"ERR syntax error, WITHSCORES not supported in combination with BYLEX")
        return False
    if query.by_rank:
        return (read_integer(&argv.args[at], &query.first, out)
                and read_integer(&argv.args[at + 1], &query.last, out))
    return read_range(
        &argv.args[at + backwards], &argv.args[at + 1 - backwards], by, &query.range, out)


cdef uint64_t seek_query(const SortedSet *set, const RangeQuery *query,
                         SortedCursor *cursor) noexcept nogil:
    cdef int64_t first, last, length
    if query.by_rank:
        first, last, length = query.first, query.last, <int64_t>sorted_length(set)
        if not clamp_range(length, &first, &last):
            return 0
        sorted_seek_rank(set, <uint64_t>(length - 1 - first if query.backwards else first), cursor)
        return <uint64_t>(last - first + 1)
    if query.offset < 0 or query.limit == 0 or not sorted_seek_range(
            set, &query.range, query.backwards, <uint64_t>query.offset, cursor):
        return 0
    return sorted_count_ahead(&query.range, cursor, query.backwards, <uint64_t>query.limit)


cdef int show_range(Shard *shard, const Argv *argv, Buffer *out, RangeBy by,
                    bint backwards) noexcept:
    cdef RangeQuery query
    cdef SortedSet set
    cdef SortedCursor cursor
    cdef bint right
    if not read_query(argv, 2, by, backwards, False, &query, out):
        return NATIVE_DONE
    cdef Entry *entry = sorted_open(shard.store, &argv.key, False, &set, &right)
    if unlikely(not right):
        return reply_wrong_type(out)
    cdef uint64_t count = seek_query(&set, &query, &cursor) if entry != NULL else 0
    reply_members(out, shard.resp, &cursor, count, query.backwards, query.with_scores)
    return NATIVE_DONE


cdef int zrange(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return show_range(shard, argv, out, RANGE_ANY, False)


cdef int zrevrange(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return show_range(shard, argv, out, RANGE_RANK, True)


cdef int zrangebyscore(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return show_range(shard, argv, out, RANGE_SCORE, False)


cdef int zrevrangebyscore(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return show_range(shard, argv, out, RANGE_SCORE, True)


cdef int zrangebylex(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return show_range(shard, argv, out, RANGE_LEX, False)


cdef int zrevrangebylex(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return show_range(shard, argv, out, RANGE_LEX, True)


cdef int count_between(Shard *shard, const Argv *argv, Buffer *out, RangeBy by) noexcept:
    cdef SortedSet set
    cdef ZsetRange range
    cdef bint right
    cdef Entry *entry
    if not read_range(&argv.args[2], &argv.args[3], by, &range, out):
        return NATIVE_DONE
    entry = sorted_open(shard.store, &argv.key, False, &set, &right)
    if unlikely(not right):
        return reply_wrong_type(out)
    reply_integer(out, <int64_t>sorted_count_range(&set, &range) if entry != NULL else 0)
    return NATIVE_DONE


cdef int zcount(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return count_between(shard, argv, out, RANGE_SCORE)


cdef int zlexcount(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return count_between(shard, argv, out, RANGE_LEX)


cdef int remove_range(Shard *shard, const Argv *argv, Buffer *out, RangeBy by,
                      Event event) noexcept:
    cdef SortedSet set
    cdef ZsetRange range
    cdef int64_t first = 0, last = 0
    cdef uint64_t removed = 0
    cdef bint right, gone
    if by == RANGE_RANK:
        if not (read_integer(&argv.args[2], &first, out)
                and read_integer(&argv.args[3], &last, out)):
            return NATIVE_DONE
    elif not read_range(&argv.args[2], &argv.args[3], by, &range, out):
        return NATIVE_DONE
    cdef Entry *entry = sorted_open(shard.store, &argv.key, True, &set, &right)
    if unlikely(not right):
        return reply_wrong_type(out)
    if entry != NULL:
        if by != RANGE_RANK:
            removed = sorted_remove_range(&set, &range)
        elif clamp_range(<int64_t>sorted_length(&set), &first, &last):
            removed = sorted_remove_ranks(&set, <uint64_t>first, <uint64_t>last)
        gone = sorted_keep_rest(shard.store, &argv.key, entry, &set)
        shard_changed(shard, &argv.key, event, removed)
        if gone:
            shard_notify(shard, &argv.key, EVENT_DEL)
    reply_integer(out, <int64_t>removed)
    return NATIVE_DONE


cdef int zremrangebyrank(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return remove_range(shard, argv, out, RANGE_RANK, EVENT_ZREMRANGEBYRANK)


cdef int zremrangebyscore(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return remove_range(shard, argv, out, RANGE_SCORE, EVENT_ZREMRANGEBYSCORE)


cdef int zremrangebylex(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return remove_range(shard, argv, out, RANGE_LEX, EVENT_ZREMRANGEBYLEX)


# Chance

cdef size_t reply_drawn(Buffer *out, int resp, const SortedCursor *cursor,
                        bint with_scores) noexcept nogil:
    """Returns the length of the member."""
    cdef SortedItem item
    sorted_item(cursor, &item)
    reply_member(out, resp, item.member, item.length, item.score, with_scores)
    return item.length


cdef void reply_sample(Shard *shard, Buffer *out, const SortedSet *set, uint64_t count,
                       bint with_scores) noexcept nogil:
    """`count` different members, in their order. O(n)"""
    cdef SortedCursor cursor
    cdef uint64_t left = sorted_length(set)
    sorted_seek_rank(set, 0, &cursor)
    while count:
        # Each choice of so many of those that are left is as likely as any other.
        if (store_random(shard.store) >> 16) % left < count:
            reply_drawn(out, shard.resp, &cursor, with_scores)
            count -= 1
        left -= 1
        if count:
            sorted_step(&cursor, False)


cdef void reply_few(Shard *shard, Buffer *out, const SortedSet *set, uint64_t count,
                    bint with_scores) noexcept nogil:
    """`count` different members of a much larger set. Expected O(count)"""
    cdef SortedCursor cursor
    cdef Seen seen = seen_new(count)
    while count:
        sorted_random(set, store_random(shard.store), &cursor)
        if seen_add(&seen, <uint8_t *>cursor.at.leaf + cursor.at.index if cursor.pack == NULL
                    else cursor.p):
            reply_drawn(out, shard.resp, &cursor, with_scores)
            count -= 1
    free(seen.slots)


cdef uint64_t draw(Shard *shard, const void *set, uint64_t count, bint with_values,
                   Buffer *out) noexcept nogil:
    cdef SortedCursor cursor
    cdef uint64_t size = 0
    for _ in range(count):
        sorted_random(<const SortedSet *>set, store_random(shard.store), &cursor)
        size += reply_drawn(out, shard.resp, &cursor, with_values)
    return size


cdef int zrandmember(Context ctx, Shard *shard, const Argv *argv, Buffer *out) except -1:
    cdef SortedSet set
    cdef SortedCursor cursor
    cdef bint right, with_scores = argv.argc == 4
    cdef int64_t count = 1
    cdef uint64_t length
    cdef Entry *entry
    if not read_draws(argv, b"withscores", &count, out):
        return NATIVE_DONE
    entry = sorted_open(shard.store, &argv.key, False, &set, &right)
    if unlikely(not right):
        return reply_wrong_type(out)
    if argv.argc == 2:
        if entry == NULL:
            reply_null(out, shard.resp)
        else:
            sorted_random(&set, store_random(shard.store), &cursor)
            reply_drawn(out, shard.resp, &cursor, False)
        return NATIVE_DONE
    if entry == NULL or count == 0:
        reply_empty(out)
        return NATIVE_DONE
    length = sorted_length(&set)
    if count > 0 and <uint64_t>count >= length:
        sorted_seek_rank(&set, length - 1, &cursor)
        reply_members(out, shard.resp, &cursor, length, True, with_scores)
    elif count > 0:
        reply_header(out, c"*", count * 2 if with_scores and shard.resp == 2 else count)
        if length > SAMPLED_MAX and <uint64_t>count * SPARSE_SHARE <= length:
            reply_few(shard, out, &set, <uint64_t>count, with_scores)
        else:
            reply_sample(shard, out, &set, <uint64_t>count, with_scores)
    else:
        reply_draws(ctx, shard, argv, draw, &set, <uint64_t>-count, out)
    return NATIVE_DONE


def register(NativeLane lane):
    """Add this family's native handlers to a shard's lane."""
    lane.add("ZADD", zadd)
    lane.add("ZINCRBY", zincrby)
    lane.add("ZCARD", zcard)
    lane.add("ZSCORE", zscore)
    lane.add("ZRANK", zrank)
    lane.add("ZREVRANK", zrevrank)
    lane.add("ZREM", zrem)
    lane.add("ZPOPMIN", zpopmin)
    lane.add("ZPOPMAX", zpopmax)
    lane.add("ZRANGE", zrange)
    lane.add("ZREVRANGE", zrevrange)
    lane.add("ZRANGEBYSCORE", zrangebyscore)
    lane.add("ZREVRANGEBYSCORE", zrevrangebyscore)
    lane.add("ZMPOP", zmpop)
    lane.add("BZMPOP", bzmpop)
    lane.add("BZPOPMIN", bzpopmin)
    lane.add("BZPOPMAX", bzpopmax)
    lane.add("ZRANGEBYLEX", zrangebylex)
    lane.add("ZREVRANGEBYLEX", zrevrangebylex)
    lane.add("ZCOUNT", zcount)
    lane.add("ZLEXCOUNT", zlexcount)
    add_with_context(lane, "ZRANDMEMBER", zrandmember)
    lane.add("ZMSCORE", zmscore)
    lane.add("ZREMRANGEBYRANK", zremrangebyrank)
    lane.add("ZREMRANGEBYSCORE", zremrangebyscore)
    lane.add("ZREMRANGEBYLEX", zremrangebylex)
