"""Native handlers that compute a sorted set: unions, intersections, differences and ZRANGESTORE.

A result borrows its members from the sources. It is built in full before it replaces the
destination, which may therefore be a source too.
"""

from libc.math cimport NAN, isnan
from libc.stdint cimport UINT32_MAX, int64_t, uint32_t, uint64_t
from libc.stdlib cimport calloc, free, malloc, qsort
from libc.string cimport memcmp, memcpy, memset

from protocol.buffer cimport Buffer, buffer_free, buffer_reserve
from protocol.envelope cimport RUN_INTERNAL
from protocol.native cimport compare_bytes, fatal, out_of_memory, unlikely
from protocol.numbers cimport parse_double
from protocol.reply cimport reply_header, reply_integer
from shards.commands.arguments_native cimport (
    fail, fail_naming, fail_syntax, read_at_least, read_integer,
)
from shards.commands.common_native cimport is_word, reply_wrong_type
from shards.commands.zset_native cimport RANGE_ANY, RangeQuery, read_query, reply_member, seek_query
from shards.kernels.ranking cimport Ranked, rank, ranking_new, score_key
from shards.keyspace.entry cimport TYPE_SET, TYPE_ZSET, Entry, entry_type
from shards.keyspace.store cimport Key, Store, store_clear, store_read, store_write
from shards.lane.events cimport (
    EVENT_DEL, EVENT_NONE, EVENT_ZDIFFSTORE, EVENT_ZINTERSTORE, EVENT_ZRANGESTORE,
    EVENT_ZUNIONSTORE, Event,
)
from shards.lane.handler cimport NATIVE_DONE, Arg, Argv, NativeLane, Shard, key_at, shard_changed
from shards.memory.siphash cimport siphash13
from shards.types.dict cimport DictRules, dict_hash
from shards.types.kinds cimport ENCODING_LISTPACK
from shards.types.listpack cimport Element, element_text
from shards.types.scoreleaf cimport Scored
from shards.types.scorenames cimport PREFETCHED_MEMBERS_MAX, names_prefetch_buckets
from shards.types.scoretree cimport Zset, ZsetCursor, zcursor_score, zset_find
from shards.types.set cimport Set, SetIterator, set_has, set_length, set_next
from shards.types.zset cimport (
    SortedCursor, SortedItem, SortedSet, sorted_fill, sorted_find, sorted_item, sorted_length,
    sorted_seek_rank, sorted_step,
)
from shards.views.set cimport set_load
from shards.views.zset cimport sorted_fresh, sorted_keep, sorted_of, sorted_open

cdef enum:
    SLOTS_MIN = 64
    DIGITS_BYTES = 1000

cdef enum Operation:
    UNION
    INTERSECTION
    DIFFERENCE
    CARDINALITY                 # of the intersection

cdef enum Aggregate:
    AGGREGATE_SUM
    AGGREGATE_MIN
    AGGREGATE_MAX
    AGGREGATE_COUNT             # the sum of the weights

cdef struct Source:             # a sorted set, a set whose scores are all 1, or a missing key
    uint64_t length
    int64_t full_length         # more than `length` if another shard has trimmed it
    uint32_t position           # among the arguments
    double weight
    bint is_set
    Set set
    SortedSet sorted

cdef struct Reader:             # zeroed: before the first member of a source
    uint64_t position
    SetIterator iterator
    SortedCursor cursor

cdef struct Batch:              # the next members of a source, which are looked up together
    uint32_t count
    SortedItem items[PREFETCHED_MEMBERS_MAX]
    uint64_t hashes[PREFETCHED_MEMBERS_MAX]
    const DictRules *rules      # of those hashes; NULL if there are none

cdef struct Query:
    Source *sources
    uint32_t count
    Aggregate aggregate
    bint with_scores
    int64_t limit               # 0: none

cdef struct Digits:             # the text of members that their sources store as integers
    Digits *previous
    size_t used
    char data[DIGITS_BYTES]

cdef struct Result:             # it holds at most the sources' distinct members
    const uint64_t *seed        # of sorted sets, so that a stored result needs no second hash
    Buffer members              # of Scored. A score of NaN: removed
    Digits *digits
    size_t count
    uint32_t *slots             # an open-addressing index for `find`: a member's position + 1
    size_t slot_count
    bint is_hashed              # the members were added by `find`


# Sources

cdef inline bint next_item(const Source *source, Reader *reader, SortedItem *item) noexcept nogil:
    cdef Element element
    if reader.position == source.length:
        return False
    if source.is_set:
        set_next(&source.set, &reader.iterator, &element)
        item.member = element_text(&element, item.scratch, &item.length)
        item.score = 1
    else:
        if reader.position:
            sorted_step(&reader.cursor, False)
        else:
            sorted_seek_rank(&source.sorted, 0, &reader.cursor)
        sorted_item(&reader.cursor, item)
    reader.position += 1
    return True


cdef inline const Zset *tree_of(const Source *source) noexcept nogil:
    """NULL unless the source is a large sorted set."""
    if source.length == 0 or source.is_set or source.sorted.encoding == ENCODING_LISTPACK:
        return NULL
    return <const Zset *>source.sorted.value


cdef bint next_batch(const Source *source, Reader *reader, const Source *probed,
                     const Source *end, Batch *batch) noexcept nogil:
    """Read members that will be looked up in the sources from `probed` to `end`."""
    cdef const Zset *zset = NULL
    cdef uint32_t i
    batch.count, batch.rules = 0, NULL
    while batch.count < PREFETCHED_MEMBERS_MAX and next_item(
            source, reader, &batch.items[batch.count]):
        batch.count += 1
    while probed < end and zset == NULL:
        zset = tree_of(probed)
        probed += 1
    if zset != NULL:
        batch.rules = zset.members.rules
        for i in range(batch.count):
            batch.hashes[i] = dict_hash(zset.members, batch.items[i].member, batch.items[i].length)
        names_prefetch_buckets(zset.members, batch.hashes, batch.count)
    return batch.count > 0


cdef inline bint find_score(const Source *source, const Batch *batch, uint32_t at,
                            double *score) noexcept nogil:
    cdef const SortedItem *item = &batch.items[at]
    cdef const Zset *zset = tree_of(source)
    cdef ZsetCursor cursor
    score[0] = 1
    if source.length == 0:
        return False
    if source.is_set:
        return set_has(&source.set, item.member, item.length)
    if zset == NULL or zset.members.rules != batch.rules:
        return sorted_find(&source.sorted, item.member, item.length, score, NULL)
    if not zset_find(zset, batch.hashes[at], item.member, item.length, &cursor):
        return False
    score[0] = zcursor_score(&cursor)
    return True


cdef int by_size(const void *left, const void *right) noexcept nogil:
    """Redis adds up scores in this order, which affects rounding."""
    cdef const Source *a = <const Source *>left
    cdef const Source *b = <const Source *>right
    if a.full_length != b.full_length:
        return -1 if a.full_length < b.full_length else 1
    return (a.position > b.position) - (a.position < b.position)


cdef bint open_sources(Shard *shard, const Arg *names, Query *query, Buffer *out) noexcept:
    cdef Source *source
    cdef Entry *entry
    cdef Key key
    cdef uint32_t i
    for i in range(query.count):
        source = &query.sources[i]
        memset(source, 0, sizeof(Source))
        source.position = i
        source.weight = 1
        key_at(shard, &names[i], &key)
        entry = store_read(shard.store, &key, True)
        if entry == NULL:
            continue
        source.is_set = entry_type(entry) == TYPE_SET
        if source.is_set:
            set_load(shard.store, &key, entry, &source.set)
            source.length = set_length(&source.set)
        elif entry_type(entry) == TYPE_ZSET:
            sorted_of(shard.store, key.database, entry, &source.sorted)
            source.length = sorted_length(&source.sorted)
        else:
            reply_wrong_type(out)
            return False
        source.full_length = <int64_t>source.length
    return True


cdef bint read_full_lengths(const Shard *shard, const Argv *argv, uint32_t *at, Query *query,
                            Buffer *out) noexcept nogil:
    """Read the option that router/worker/commands/reduction adds for trimmed sources, if any."""
    cdef const Arg *word = &argv.args[at[0]]
    cdef uint32_t i
    if (shard.flags & RUN_INTERNAL and argv.argc - at[0] > query.count
            and is_word(word, b"shardis.lengths", 15)):
        at[0] += 1 + query.count
        for i in range(query.count):
            if not read_integer(word + 1 + i, &query.sources[i].full_length, out):
                return False
    return True


cdef bint parse_aggregate(const Arg *word, Aggregate *aggregate) noexcept nogil:
    if is_word(word, b"sum", 3):
        aggregate[0] = AGGREGATE_SUM
    elif is_word(word, b"min", 3):
        aggregate[0] = AGGREGATE_MIN
    elif is_word(word, b"max", 3):
        aggregate[0] = AGGREGATE_MAX
    elif is_word(word, b"count", 5):
        aggregate[0] = AGGREGATE_COUNT
    else:
        return False
    return True


cdef bint read_options(const Argv *argv, uint32_t at, Operation operation, bint stores,
                       Query *query, Buffer *out) noexcept nogil:
    cdef bint weighs = operation == UNION or operation == INTERSECTION
    cdef const Arg *word
    cdef uint32_t i, left
    while at < argv.argc:
        word = &argv.args[at]
        at += 1
        left = argv.argc - at
        if weighs and left >= query.count and is_word(word, b"weights", 7):
            for i in range(query.count):
                if not parse_double(word[i + 1].data, word[i + 1].length, &query.sources[i].weight):
                    fail(out, b"ERR weight value is not a float")
                    return False
            at += query.count
        elif (weighs and left and is_word(word, b"aggregate", 9)
              and parse_aggregate(word + 1, &query.aggregate)):
            at += 1
        elif operation != CARDINALITY and not stores and is_word(word, b"withscores", 10):
            query.with_scores = True
        elif operation == CARDINALITY and left and is_word(word, b"limit", 5):
            if not read_at_least(word + 1, 0, &query.limit, out, b"ERR LIMIT can't be negative"):
                return False
            at += 1
        else:
            fail_syntax(out)
            return False
    return True


# Results

cdef inline Result new_result(const Store *store) noexcept nogil:
    return Result(&store.zset_rules.seed[0], Buffer(NULL, 0, 0), NULL, 0, NULL, 0, False)


cdef inline Scored *member_at(const Result *result, size_t position) noexcept nogil:
    return <Scored *>result.members.data + position


cdef const char *keep_digits(Result *result, const SortedItem *item) noexcept nogil:
    cdef Digits *digits = result.digits
    if digits == NULL or digits.used + item.length > DIGITS_BYTES:
        digits = <Digits *>malloc(sizeof(Digits))
        if digits == NULL:
            out_of_memory(sizeof(Digits))
        digits.previous, digits.used = result.digits, 0
        result.digits = digits
    digits.used += item.length
    return <const char *>memcpy(digits.data + digits.used - item.length, item.member, item.length)


cdef inline void append(Result *result, const SortedItem *item, double score,
                        uint64_t hash) noexcept nogil:
    cdef const char *name = item.member
    if unlikely(name == item.scratch):
        name = keep_digits(result, item)
    (<Scored *>buffer_reserve(&result.members, sizeof(Scored)))[0] = Scored(
        name, item.length, score, hash)
    result.members.used += sizeof(Scored)
    result.count += 1


cdef inline size_t home_slot(const Result *result, uint64_t hash) noexcept nogil:
    """A set is read in the order of the low bits, which would make linear probing quadratic."""
    return (hash >> 32) & (result.slot_count - 1)


cdef void grow_index(Result *result, size_t count) noexcept nogil:
    """Make room for `count` members in all."""
    cdef size_t i, at
    if count >= UINT32_MAX:
        fatal("a sorted set has too many members")
    free(result.slots)
    result.slot_count = SLOTS_MIN
    while result.slot_count <= 2 * count:
        result.slot_count *= 2
    result.slots = <uint32_t *>calloc(result.slot_count, sizeof(uint32_t))
    if result.slots == NULL:
        out_of_memory(result.slot_count * sizeof(uint32_t))
    result.is_hashed = True
    for i in range(result.count):
        at = home_slot(result, member_at(result, i).hash)
        while result.slots[at]:
            at = (at + 1) & (result.slot_count - 1)
        result.slots[at] = <uint32_t>(i + 1)


cdef inline Scored *find(Result *result, const SortedItem *item, bint adds) noexcept nogil:
    """The member of that name, or NULL. With `adds`, a missing one is added with its score."""
    cdef uint64_t hash = siphash13(result.seed, item.member, item.length)
    cdef Scored *member
    if unlikely(2 * result.count >= result.slot_count):
        grow_index(result, result.count)
    cdef size_t at = home_slot(result, hash)
    while result.slots[at]:
        member = member_at(result, result.slots[at] - 1)
        if member.hash == hash and member.length == item.length and memcmp(
                member.member, item.member, item.length) == 0:
            return member
        at = (at + 1) & (result.slot_count - 1)
    if adds:
        append(result, item, item.score, hash)
        result.slots[at] = <uint32_t>result.count
    return NULL


cdef int by_name(const void *left, const void *right) noexcept nogil:
    cdef const Scored *a = <const Scored *>left
    cdef const Scored *b = <const Scored *>right
    return compare_bytes(a.member, a.length, b.member, b.length)


cdef void sort(Result *result) noexcept nogil:
    """Drop the removed members and sort the rest. Nothing can be added or found afterwards."""
    cdef Ranked *order = ranking_new(result.count)
    cdef Buffer sorted = Buffer(NULL, 0, 0)
    cdef size_t i, kept = 0
    cdef Scored *member
    free(result.slots)
    for i in range(result.count):
        member = member_at(result, i)
        if not isnan(member.score):
            order[kept] = Ranked(score_key(member.score), member)
            kept += 1
    rank(order, kept, kept, by_name)
    member = <Scored *>buffer_reserve(&sorted, kept * sizeof(Scored))
    for i in range(kept):
        member[i] = (<const Scored *>order[i].item)[0]
    free(order)
    buffer_free(&result.members)
    result.members, result.count = sorted, kept


cdef void reverse(Result *result) noexcept nogil:
    cdef Scored *members = member_at(result, 0)
    cdef size_t i, last = result.count - 1
    for i in range(result.count // 2):
        members[i], members[last - i] = members[last - i], members[i]


cdef void release(Result *result) noexcept nogil:
    cdef Digits *digits
    buffer_free(&result.members)
    while result.digits != NULL:
        digits, result.digits = result.digits, result.digits.previous
        free(digits)


cdef void reply_result(const Result *result, bint with_scores, int resp,
                       Buffer *out) noexcept nogil:
    cdef const Scored *member
    cdef size_t i
    reply_header(out, c"*", <int64_t>result.count * (2 if with_scores and resp == 2 else 1))
    for i in range(result.count):
        member = member_at(result, i)
        reply_member(out, resp, member.member, member.length, member.score, with_scores)


cdef void store_result(Shard *shard, const Arg *name, Result *result, Event event,
                       Buffer *out) noexcept:
    """Replace a key of any type. An empty result deletes it."""
    cdef Scored *members = member_at(result, 0)
    cdef SortedSet set
    cdef Key key
    cdef size_t i, longest = 0
    key_at(shard, name, &key)
    reply_integer(out, <int64_t>result.count)
    if result.count == 0:
        shard_changed(shard, &key, EVENT_DEL, store_clear(shard.store, &key))
        return
    for i in range(result.count):
        longest = max(longest, members[i].length)
    sorted_fresh(shard.store, key.database, &set, result.count, longest)
    if set.encoding != ENCODING_LISTPACK and not result.is_hashed:
        for i in range(result.count):
            members[i].hash = siphash13(result.seed, members[i].member, members[i].length)
    sorted_fill(&set, members, result.count)
    store_write(shard.store, &key)
    sorted_keep(shard.store, &key, NULL, &set)
    shard_changed(shard, &key, event, 1)


# Operations

cdef inline double or_zero(double score) noexcept nogil:
    """Redis takes inf - inf and inf * 0 for 0."""
    return 0 if isnan(score) else score


cdef inline double weighted(const Query *query, const Source *source, double score) noexcept nogil:
    return source.weight if query.aggregate == AGGREGATE_COUNT else source.weight * score


cdef inline double aggregated(const Query *query, double score, double other) noexcept nogil:
    if query.aggregate == AGGREGATE_MIN:
        return other if other < score else score
    if query.aggregate == AGGREGATE_MAX:
        return other if other > score else score
    return or_zero(score + other)


cdef void unite(const Query *query, Result *result) noexcept nogil:
    """O(members of all)"""
    cdef Reader reader
    cdef SortedItem item
    cdef Scored *member
    cdef uint32_t i
    cdef size_t expected = query.sources[query.count - 1].length
    if query.count > 1:
        expected += query.sources[query.count - 2].length
    grow_index(result, min(expected, <size_t>UINT32_MAX - 1))
    for i in range(query.count):
        memset(&reader, 0, sizeof(reader))
        while next_item(&query.sources[i], &reader, &item):
            item.score = or_zero(weighted(query, &query.sources[i], item.score))
            member = find(result, &item, True)
            if member != NULL:
                member.score = aggregated(query, member.score, item.score)


cdef int64_t intersect(const Query *query, Result *result) noexcept nogil:
    """Count the common members, and collect them unless `result` is NULL. O(smallest * sources)"""
    cdef const Source *sources = query.sources
    cdef Reader reader
    cdef Batch batch
    cdef double score, other
    cdef int64_t found = 0
    cdef uint32_t i, at
    memset(&reader, 0, sizeof(reader))
    while next_batch(sources, &reader, sources + 1, sources + query.count, &batch):
        for at in range(batch.count):
            score = or_zero(weighted(query, sources, batch.items[at].score))
            for i in range(1, query.count):
                if not find_score(&sources[i], &batch, at, &other):
                    break
                score = aggregated(query, score, weighted(query, &sources[i], other))
            else:
                if result != NULL:
                    append(result, &batch.items[at], score, 0)
                found += 1
                if found == query.limit:
                    return found
    return found


cdef void subtract(const Query *query, Result *result) noexcept nogil:
    """Each other source is probed or read, whichever is less work. O(members of all) at most"""
    cdef const Source *first = &query.sources[0]
    cdef Reader reader
    cdef Batch batch
    cdef SortedItem item
    cdef Scored *member
    cdef double score
    cdef uint32_t i, at
    cdef uint32_t larger = 1        # the others are sorted by size; this is the first probed one
    while larger < query.count and 2 * query.sources[larger].length <= first.length:
        larger += 1
    memset(&reader, 0, sizeof(reader))
    while next_batch(first, &reader, first + larger, first + query.count, &batch):
        for at in range(batch.count):
            for i in range(larger, query.count):
                if find_score(&query.sources[i], &batch, at, &score):
                    break
            else:
                if larger == 1:
                    append(result, &batch.items[at], batch.items[at].score, 0)
                else:
                    find(result, &batch.items[at], True)
    cdef size_t left = result.count
    for i in range(1, larger):
        memset(&reader, 0, sizeof(reader))
        while left and next_item(&query.sources[i], &reader, &item):
            member = find(result, &item, False)
            if member != NULL and not isnan(member.score):
                member.score = NAN
                left -= 1


cdef void evaluate(Shard *shard, const Argv *argv, Query *query, Operation operation, Event event,
                   Buffer *out) noexcept:
    cdef Result result = new_result(shard.store)
    cdef uint32_t fixed = operation == DIFFERENCE
    qsort(query.sources + fixed, query.count - fixed, sizeof(Source), by_size)
    if operation == CARDINALITY:
        reply_integer(out, intersect(query, NULL))
        return
    if operation == UNION:
        unite(query, &result)
    elif operation == INTERSECTION:
        intersect(query, &result)
    else:
        subtract(query, &result)
    sort(&result)
    if event == EVENT_NONE:
        reply_result(&result, query.with_scores, shard.resp, out)
    else:
        store_result(shard, &argv.args[1], &result, event, out)
    release(&result)


cdef int combine(Shard *shard, const Argv *argv, Buffer *out, Operation operation,
                 Event event) noexcept:
    """With an event, the first argument is the destination. Keys are checked before options."""
    cdef bint stores = event != EVENT_NONE
    cdef uint32_t first = 3 if stores else 2
    cdef Buffer storage = Buffer(NULL, 0, 0)
    cdef int64_t count
    if not read_integer(&argv.args[first - 1], &count, out):
        return NATIVE_DONE
    if count < 1:
        return fail_naming(out, b"ERR at least 1 input key is needed for ", argv)
    if count > <int64_t>(argv.argc - first):
        return fail_syntax(out)
    cdef Source *sources = <Source *>buffer_reserve(&storage, <size_t>count * sizeof(Source))
    cdef Query query = Query(sources, <uint32_t>count, AGGREGATE_SUM, False, 0)
    cdef uint32_t options = first + query.count
    if (open_sources(shard, &argv.args[first], &query, out)
            and read_full_lengths(shard, argv, &options, &query, out)
            and read_options(argv, options, operation, stores, &query, out)):
        evaluate(shard, argv, &query, operation, event, out)
    buffer_free(&storage)
    return NATIVE_DONE


cdef int zunion(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return combine(shard, argv, out, UNION, EVENT_NONE)


cdef int zunionstore(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return combine(shard, argv, out, UNION, EVENT_ZUNIONSTORE)


cdef int zinter(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return combine(shard, argv, out, INTERSECTION, EVENT_NONE)


cdef int zinterstore(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return combine(shard, argv, out, INTERSECTION, EVENT_ZINTERSTORE)


cdef int zintercard(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return combine(shard, argv, out, CARDINALITY, EVENT_NONE)


cdef int zdiff(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return combine(shard, argv, out, DIFFERENCE, EVENT_NONE)


cdef int zdiffstore(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return combine(shard, argv, out, DIFFERENCE, EVENT_ZDIFFSTORE)


cdef int zrangestore(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef RangeQuery query
    cdef Result result = new_result(shard.store)
    cdef SortedSet set
    cdef SortedCursor cursor
    cdef SortedItem item
    cdef Key key
    cdef bint right
    if not read_query(argv, 3, RANGE_ANY, False, True, &query, out):
        return NATIVE_DONE
    key_at(shard, &argv.args[2], &key)
    cdef Entry *entry = sorted_open(shard.store, &key, False, &set, &right)
    if not right:
        return reply_wrong_type(out)
    cdef uint64_t count = seek_query(&set, &query, &cursor) if entry != NULL else 0
    buffer_reserve(&result.members, count * sizeof(Scored))
    while result.count < count:
        if result.count:
            sorted_step(&cursor, query.backwards)
        sorted_item(&cursor, &item)
        append(&result, &item, item.score, 0)
    if query.backwards:
        reverse(&result)
    store_result(shard, &argv.args[1], &result, EVENT_ZRANGESTORE, out)
    release(&result)
    return NATIVE_DONE


def register(NativeLane lane):
    """Add these native handlers to a shard's lane."""
    lane.add("ZUNION", zunion)
    lane.add("ZUNIONSTORE", zunionstore)
    lane.add("ZINTER", zinter)
    lane.add("ZINTERSTORE", zinterstore)
    lane.add("ZINTERCARD", zintercard)
    lane.add("ZDIFF", zdiff)
    lane.add("ZDIFFSTORE", zdiffstore)
    lane.add("ZRANGESTORE", zrangestore)
