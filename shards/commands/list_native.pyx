"""Native handlers of the commands that list.py declares."""

from protocol.version import REPORTED

from libc.stdint cimport INT64_MIN, UINT64_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memcmp

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.native cimport likely, unlikely
from protocol.reply cimport (
    reply_bulk, reply_bulk_integer, reply_header, reply_integer, reply_null, reply_null_array,
)
from shards.commands.arguments_native cimport (
    PopRequest, clamp_range, fail, fail_arity, fail_syntax, read_at_least, read_choice, read_count,
    read_integer, read_pop_request, read_timeout,
)
from shards.commands.common_native cimport (
    NEVER_WAITS, first_of, is_word, reply_wrong_type, wait_for,
)
from shards.lane.events cimport (
    EVENT_DEL, EVENT_LINSERT, EVENT_LPOP, EVENT_LPUSH, EVENT_LREM, EVENT_LSET, EVENT_LTRIM,
    EVENT_RPOP, EVENT_RPUSH,
)
from shards.lane.handler cimport (
    NATIVE_DONE, WANTS_LIST, Arg, Argv, NativeLane, Shard, key_at, shard_changed, shard_notify,
    shard_log, shard_log_arg, shard_log_number, shard_logs,
)
from shards.keyspace.keyspace cimport (
    TYPE_LIST, Entry, Key, entry_encoding, entry_pointer, entry_type, store_find, store_read,
    store_value_length, store_write,
)
from shards.types.kinds cimport ENCODING_LISTPACK
from shards.types.list cimport (
    List, ListWalk, list_count, list_delete_range, list_grow, list_peek, list_pop, list_push,
    list_seek, walk_close, walk_delete, walk_equals, walk_get, walk_insert, walk_next,
    walk_previous, walk_replace,
)
from shards.types.listpack cimport (
    Element, Listpack, element_text, listpack_get, listpack_seek, listpack_skip,
)
from shards.views.list cimport list_keep, list_keep_rest, list_of

cdef const char *NOT_NEGATABLE = (
    b"ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807")


cdef inline void reply_element(Buffer *out, const Element *element) noexcept nogil:
    if element.data != NULL:
        reply_bulk(out, element.data, element.length)
    else:
        reply_bulk_integer(out, element.number)


cdef inline bint is_list(const Entry *entry) noexcept nogil:
    return likely(entry_type(entry) == TYPE_LIST)


cdef inline uint64_t magnitude(int64_t number) noexcept nogil:
    return -<uint64_t>number if number < 0 else <uint64_t>number


cdef void reply_elements(Buffer *out, List *list, int64_t first, int64_t count,
                         bint backwards, bint header) noexcept nogil:
    """An array of `count` elements from `first` on, which are there; or only these."""
    cdef ListWalk walk
    cdef Element element
    cdef int64_t left = count
    if header:
        reply_header(out, c"*", count)
    if count == 0:
        return
    list_seek(list, first, &walk)
    while True:
        walk_get(&walk, &element)
        reply_element(out, &element)
        left -= 1
        if left == 0:
            break
        if backwards:
            walk_previous(&walk)
        else:
            walk_next(&walk)
    walk_close(&walk)


cdef void reply_pack(Buffer *out, Listpack *pack, int64_t first, int64_t count) noexcept nogil:
    """The same forwards in a listpack, which most lists are."""
    cdef const uint8_t *p = listpack_seek(pack, first)
    cdef Element element
    cdef int64_t i
    reply_header(out, c"*", count)
    for i in range(count):
        listpack_get(p, &element)
        reply_element(out, &element)
        p = listpack_skip(p)


# Pushing

cdef int push(Shard *shard, const Argv *argv, Buffer *out, bint at_tail,
              bint only_existing) noexcept:
    cdef Entry *entry = store_write(shard.store, &argv.key)
    cdef List list
    cdef uint64_t total = 0
    cdef uint32_t i
    if entry != NULL:
        if unlikely(not is_list(entry)):
            return reply_wrong_type(out)
    elif only_existing:
        reply_integer(out, 0)
        return NATIVE_DONE
    for i in range(2, argv.argc):
        total += argv.args[i].length
    list_of(shard.store, argv.key.database, entry, &list)
    list_grow(&list, total, argv.argc - 2)
    for i in range(2, argv.argc):
        list_push(&list, argv.args[i].data, argv.args[i].length, at_tail)
    list_keep(shard.store, &argv.key, entry, &list)
    shard_changed(shard, &argv.key, EVENT_RPUSH if at_tail else EVENT_LPUSH, argv.argc - 2)
    reply_integer(out, <int64_t>list_count(&list))
    return NATIVE_DONE


cdef int lpush(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return push(shard, argv, out, False, False)


cdef int rpush(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return push(shard, argv, out, True, False)


cdef int lpushx(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return push(shard, argv, out, False, True)


cdef int rpushx(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return push(shard, argv, out, True, True)


# Popping

cdef int pop(Shard *shard, const Argv *argv, Buffer *out, bint at_tail) noexcept:
    cdef Entry *entry
    cdef List list
    cdef Element element
    cdef int64_t length
    cdef int64_t count = 1
    cdef bint gone
    if unlikely(argv.argc > 2):
        if argv.argc > 3:
            return fail_arity(out, argv)
        if not read_count(&argv.args[2], &count, out):
            return NATIVE_DONE
    entry = store_write(shard.store, &argv.key)
    if entry == NULL:
        if argv.argc == 2:
            reply_null(out, shard.resp)
        else:
            reply_null_array(out, shard.resp)
        return NATIVE_DONE
    if unlikely(not is_list(entry)):
        return reply_wrong_type(out)
    list_of(shard.store, argv.key.database, entry, &list)
    if likely(argv.argc == 2):
        list_peek(&list, at_tail, &element)
        reply_element(out, &element)
        list_pop(&list, at_tail)
    elif count == 0:
        reply_header(out, c"*", 0)
        return NATIVE_DONE
    else:
        length = <int64_t>list_count(&list)
        if count > length:
            count = length
        reply_elements(out, &list, length - 1 if at_tail else 0, count, at_tail, True)
        list_delete_range(&list, length - count if at_tail else 0, count)
    gone = list_keep_rest(shard.store, &argv.key, entry, &list)
    shard_changed(shard, &argv.key, EVENT_RPOP if at_tail else EVENT_LPOP, count)
    if unlikely(gone):
        shard_notify(shard, &argv.key, EVENT_DEL)
    return NATIVE_DONE


cdef int lpop(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return pop(shard, argv, out, False)


cdef int rpop(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return pop(shard, argv, out, True)


# Moving

cdef inline bint read_sides(const Argv *argv, bint *from_tail, bint *to_tail,
                            Buffer *out) noexcept nogil:
    return (read_choice(&argv.args[3], b"left", b"right", from_tail, out)
            and read_choice(&argv.args[4], b"left", b"right", to_tail, out))


cdef int move(Shard *shard, const Argv *argv, Buffer *out, bint from_tail, bint to_tail,
              int64_t deadline) noexcept:
    cdef const Arg *source = &argv.args[1]
    cdef const Arg *name = &argv.args[2]
    cdef Entry *entry = store_write(shard.store, &argv.key)
    cdef Entry *target
    cdef Key key
    cdef List list
    cdef Element element
    cdef char scratch[24]
    cdef const char *data
    cdef size_t n
    cdef bint gone = False
    if entry == NULL:
        if deadline != NEVER_WAITS and shard.may_block:
            return wait_for(shard, 1, 2, WANTS_LIST, deadline)
        reply_null(out, shard.resp)
        return NATIVE_DONE
    if unlikely(not is_list(entry)):
        return reply_wrong_type(out)
    key_at(shard, name, &key)
    target = store_write(shard.store, &key)
    if unlikely(target != NULL and not is_list(target)):
        return reply_wrong_type(out)

    list_of(shard.store, argv.key.database, entry, &list)
    list_peek(&list, from_tail, &element)
    data = element_text(&element, scratch, &n)
    reply_bulk(out, data, n)
    # The element dies with the pop; the reply has it still, before its line end.
    data = out.data + out.used - 2 - n
    list_pop(&list, from_tail)
    if source.length == name.length and memcmp(source.data, name.data, name.length) == 0:
        list_grow(&list, n, 1)
        list_push(&list, data, n, to_tail)
        list_keep_rest(shard.store, &argv.key, entry, &list)
    else:
        gone = list_keep_rest(shard.store, &argv.key, entry, &list)
        target = store_find(shard.store, &key)
        list_of(shard.store, key.database, target, &list)
        list_grow(&list, n, 1)
        list_push(&list, data, n, to_tail)
        list_keep(shard.store, &key, target, &list)
    shard_changed(shard, &key, EVENT_RPUSH if to_tail else EVENT_LPUSH, 1)
    shard_notify(shard, &argv.key, EVENT_RPOP if from_tail else EVENT_LPOP)
    if unlikely(gone):
        shard_notify(shard, &argv.key, EVENT_DEL)
    return NATIVE_DONE


cdef void log_move(Shard *shard, const Argv *argv, const char *name, size_t n,
                   uint32_t argc) noexcept nogil:
    """Log a move that was made without waiting: the same words but the time to wait."""
    cdef uint32_t i
    shard_log(shard, argc, name, n)
    for i in range(1, argc):
        shard_log_arg(shard, &argv.args[i])


cdef int lmove(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef bint from_tail = False, to_tail = False
    if not read_sides(argv, &from_tail, &to_tail, out):
        return NATIVE_DONE
    return move(shard, argv, out, from_tail, to_tail, NEVER_WAITS)


cdef int blmove(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef uint64_t changes = shard.store.changes
    cdef int status
    cdef int64_t deadline
    cdef bint from_tail = False, to_tail = False
    if not read_sides(argv, &from_tail, &to_tail, out):
        return NATIVE_DONE
    if not read_timeout(shard, &argv.args[5], &deadline, out):
        return NATIVE_DONE
    status = move(shard, argv, out, from_tail, to_tail, deadline)
    if shard_logs(shard) and shard.store.changes != changes:
        log_move(shard, argv, b"LMOVE", 5, 5)
    return status


cdef int rpoplpush(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return move(shard, argv, out, True, False, NEVER_WAITS)


cdef int brpoplpush(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef uint64_t changes = shard.store.changes
    cdef int status
    cdef int64_t deadline
    if not read_timeout(shard, &argv.args[3], &deadline, out):
        return NATIVE_DONE
    status = move(shard, argv, out, True, False, deadline)
    if shard_logs(shard) and shard.store.changes != changes:
        log_move(shard, argv, b"RPOPLPUSH", 9, 3)
    return status


# The first list of several

cdef int pop_first(Shard *shard, const Argv *argv, Buffer *out, uint32_t at, uint32_t end,
                   bint at_tail, int64_t count, int64_t deadline) noexcept:
    """Take from the first of the keys at..end - 1 that exists. A count of 0: one, no array."""
    cdef uint32_t first = at
    cdef Entry *entry
    cdef Key key
    cdef List list
    cdef int64_t taken, length
    cdef bint gone
    entry = first_of(shard, argv, &at, end, &key)
    if entry == NULL:
        if deadline != NEVER_WAITS and shard.may_block:
            return wait_for(shard, first, end, WANTS_LIST, deadline)
        reply_null_array(out, shard.resp)
        return NATIVE_DONE
    if unlikely(not is_list(entry)):
        return reply_wrong_type(out)
    list_of(shard.store, key.database, entry, &list)
    length = <int64_t>list_count(&list)
    taken = min(max(count, <int64_t>1), length)
    reply_header(out, c"*", 2)
    reply_bulk(out, argv.args[at].data, argv.args[at].length)
    reply_elements(out, &list, length - 1 if at_tail else 0, taken, at_tail, count != 0)
    list_delete_range(&list, <uint64_t>(length - taken if at_tail else 0), <uint64_t>taken)
    gone = list_keep_rest(shard.store, &key, entry, &list)
    shard_changed(shard, &key, EVENT_RPOP if at_tail else EVENT_LPOP, <uint64_t>taken)
    if unlikely(gone):
        shard_notify(shard, &key, EVENT_DEL)
    if shard_logs(shard):
        shard_log(shard, 3 if count else 2, b"RPOP" if at_tail else b"LPOP", 4)
        shard_log_arg(shard, &argv.args[at])
        if count:
            shard_log_number(shard, taken)
    return NATIVE_DONE


cdef int lmpop(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef PopRequest request
    if not read_pop_request(argv, 1, b"left", b"right", &request, out):
        return NATIVE_DONE
    return pop_first(shard, argv, out, 2, request.end, request.at_end, request.count, NEVER_WAITS)


cdef int blmpop(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef PopRequest request
    cdef int64_t deadline = 0
    if not (read_pop_request(argv, 2, b"left", b"right", &request, out)
            and read_timeout(shard, &argv.args[1], &deadline, out)):
        return NATIVE_DONE
    return pop_first(shard, argv, out, 3, request.end, request.at_end, request.count, deadline)


cdef int pop_waiting(Shard *shard, const Argv *argv, Buffer *out, bint at_tail) noexcept:
    cdef int64_t deadline
    if not read_timeout(shard, &argv.args[argv.argc - 1], &deadline, out):
        return NATIVE_DONE
    return pop_first(shard, argv, out, 1, argv.argc - 1, at_tail, 0, deadline)


cdef int blpop(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return pop_waiting(shard, argv, out, False)


cdef int brpop(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return pop_waiting(shard, argv, out, True)


# Editing

cdef int lset(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const Arg *value = &argv.args[3]
    cdef Entry *entry = store_write(shard.store, &argv.key)
    cdef List list
    cdef ListWalk walk
    cdef int64_t index
    if entry == NULL:
        return fail(out, b"ERR no such key")
    if unlikely(not is_list(entry)):
        return reply_wrong_type(out)
    if not read_integer(&argv.args[2], &index, out):
        return NATIVE_DONE
    list_of(shard.store, argv.key.database, entry, &list)
    list_grow(&list, value.length, 1)       # as in Redis, even if the index is out of range
    if not list_seek(&list, index, &walk):
        list_keep(shard.store, &argv.key, entry, &list)
        return fail(out, b"ERR index out of range")
    walk_replace(&walk, value.data, value.length)
    list_keep_rest(shard.store, &argv.key, entry, &list)
    shard_changed(shard, &argv.key, EVENT_LSET, 1)
    buffer_append(out, b"+OK\r\n", 5)
    return NATIVE_DONE


cdef int linsert(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const Arg *pivot = &argv.args[3]
    cdef const Arg *value = &argv.args[4]
    cdef List list
    cdef ListWalk walk
    cdef bint behind
    if not read_choice(&argv.args[2], b"before", b"after", &behind, out):
        return NATIVE_DONE
    cdef Entry *entry = store_write(shard.store, &argv.key)
    if entry == NULL:
        reply_integer(out, 0)
        return NATIVE_DONE
    if unlikely(not is_list(entry)):
        return reply_wrong_type(out)
    list_of(shard.store, argv.key.database, entry, &list)
    list_grow(&list, value.length, 1)       # as in Redis, even if the pivot is missing
    cdef bint found = list_seek(&list, 0, &walk)
    while found and not walk_equals(&walk, pivot.data, pivot.length):
        found = walk_next(&walk)
    if found:
        walk_insert(&walk, behind, value.data, value.length)
    list_keep(shard.store, &argv.key, entry, &list)
    shard_changed(shard, &argv.key, EVENT_LINSERT, found)
    reply_integer(out, <int64_t>list_count(&list) if found else -1)
    return NATIVE_DONE


cdef int lrem(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef const Arg *value = &argv.args[3]
    cdef List list
    cdef ListWalk walk
    cdef int64_t count
    cdef uint64_t removed = 0
    cdef bint gone
    if not read_integer(&argv.args[2], &count, out):
        return NATIVE_DONE
    if unlikely(count == INT64_MIN) and REPORTED.has_74:
        return fail(out, NOT_NEGATABLE)
    cdef Entry *entry = store_write(shard.store, &argv.key)
    if entry == NULL:
        reply_integer(out, 0)
        return NATIVE_DONE
    if unlikely(not is_list(entry)):
        return reply_wrong_type(out)
    cdef bint backwards = count < 0
    cdef uint64_t limit = UINT64_MAX if count == 0 else magnitude(count)
    list_of(shard.store, argv.key.database, entry, &list)
    cdef bint more = list_seek(&list, -1 if backwards else 0, &walk)
    while more and removed < limit:
        if walk_equals(&walk, value.data, value.length):
            removed += 1
            more = walk_delete(&walk, backwards)
        else:
            more = walk_previous(&walk) if backwards else walk_next(&walk)
    if more:
        walk_close(&walk)
    if removed:
        gone = list_keep_rest(shard.store, &argv.key, entry, &list)
        shard_changed(shard, &argv.key, EVENT_LREM, removed)
        if gone:
            shard_notify(shard, &argv.key, EVENT_DEL)
    reply_integer(out, <int64_t>removed)
    return NATIVE_DONE


cdef int ltrim(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef List list
    cdef int64_t start = 0, stop = 0, length
    cdef uint64_t removed
    cdef bint gone
    if not (read_integer(&argv.args[2], &start, out) and read_integer(&argv.args[3], &stop, out)):
        return NATIVE_DONE
    cdef Entry *entry = store_write(shard.store, &argv.key)
    if entry != NULL:
        if unlikely(not is_list(entry)):
            return reply_wrong_type(out)
        list_of(shard.store, argv.key.database, entry, &list)
        length = <int64_t>list_count(&list)
        if clamp_range(length, &start, &stop):
            removed = list_delete_range(&list, <uint64_t>stop + 1, <uint64_t>(length - stop - 1))
            removed += list_delete_range(&list, 0, <uint64_t>start)
        else:
            removed = list_delete_range(&list, 0, <uint64_t>length)
        gone = list_keep_rest(shard.store, &argv.key, entry, &list)
        if removed:
            shard_changed(shard, &argv.key, EVENT_LTRIM, removed)
        else:
            shard_notify(shard, &argv.key, EVENT_LTRIM)     # as Redis does
        if gone:
            shard_notify(shard, &argv.key, EVENT_DEL)
    buffer_append(out, b"+OK\r\n", 5)
    return NATIVE_DONE


# Reading

cdef int llen(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry = store_read(shard.store, &argv.key, True)
    if entry == NULL:
        reply_integer(out, 0)
    elif unlikely(not is_list(entry)):
        return reply_wrong_type(out)
    else:
        reply_integer(out, <int64_t>store_value_length(shard.store, entry))
    return NATIVE_DONE


cdef int lindex(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry
    cdef List list
    cdef ListWalk walk
    cdef Element element
    cdef int64_t index
    entry = store_read(shard.store, &argv.key, True)
    if entry == NULL:
        reply_null(out, shard.resp)
        return NATIVE_DONE
    if unlikely(not is_list(entry)):
        return reply_wrong_type(out)
    if not read_integer(&argv.args[2], &index, out):
        return NATIVE_DONE
    list_of(shard.store, argv.key.database, entry, &list)
    if list_seek(&list, index, &walk):
        walk_get(&walk, &element)
        reply_element(out, &element)
        walk_close(&walk)
    else:
        reply_null(out, shard.resp)
    return NATIVE_DONE


cdef int lrange(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Entry *entry
    cdef List list
    cdef int64_t start, stop, length
    if not read_integer(&argv.args[2], &start, out):
        return NATIVE_DONE
    if not read_integer(&argv.args[3], &stop, out):
        return NATIVE_DONE
    entry = store_read(shard.store, &argv.key, True)
    if entry == NULL:
        reply_header(out, c"*", 0)
        return NATIVE_DONE
    if unlikely(not is_list(entry)):
        return reply_wrong_type(out)
    length = <int64_t>store_value_length(shard.store, entry)
    if not clamp_range(length, &start, &stop):
        reply_header(out, c"*", 0)
    elif entry_encoding(entry) == ENCODING_LISTPACK:
        reply_pack(out, <Listpack *>entry_pointer(entry), start, stop - start + 1)
    else:
        list_of(shard.store, argv.key.database, entry, &list)
        reply_elements(out, &list, start, stop - start + 1, False, True)
    return NATIVE_DONE


cdef struct Search:             # the options of LPOS
    int64_t rank
    int64_t count               # -1: not given; 0: all
    int64_t length_max          # 0: no limit


cdef bint read_search(const Argv *argv, Search *search, Buffer *out) noexcept nogil:
    cdef const Arg *word
    cdef uint32_t i
    search[0] = Search(1, -1, 0)
    for i in range(3, argv.argc, 2):
        word = &argv.args[i]
        if i + 1 < argv.argc and is_word(word, b"count", 5):
            if not read_at_least(word + 1, 0, &search.count, out, b"ERR COUNT can't be negative"):
                return False
        elif i + 1 < argv.argc and is_word(word, b"maxlen", 6):
            if not read_at_least(word + 1, 0, &search.length_max, out,
                                 b"ERR MAXLEN can't be negative"):
                return False
        elif i + 1 == argv.argc or not is_word(word, b"rank", 4):
            fail_syntax(out)
            return False
        elif not read_integer(word + 1, &search.rank, out):
            return False
        elif search.rank == INT64_MIN:
            fail(out, NOT_NEGATABLE)
            return False
        elif search.rank == 0:
            fail(out, b"ERR RANK can't be zero: use 1 to start from the first match, 2 from the "
                      b"second ... or use negative to start from the end of the list")
            return False
    return True


cdef int64_t reply_positions(List *list, const Arg *value, const Search *search,
                             Buffer *out) noexcept nogil:
    """Write the matching indexes, without a header, and return their number."""
    cdef ListWalk walk
    cdef int64_t length = <int64_t>list_count(list), seen = 0, found = 0
    cdef uint64_t skipped = magnitude(search.rank) - 1
    cdef bint backwards = search.rank < 0
    cdef bint more = list_seek(list, -1 if backwards else 0, &walk)
    while more and (search.length_max == 0 or seen < search.length_max):
        if walk_equals(&walk, value.data, value.length):
            if skipped:
                skipped -= 1
            else:
                reply_integer(out, length - seen - 1 if backwards else seen)
                found += 1
                if search.count < 0 or found == search.count:
                    break
        seen += 1
        more = walk_previous(&walk) if backwards else walk_next(&walk)
    if more:
        walk_close(&walk)
    return found


cdef int lpos(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Search search
    cdef List list
    cdef Buffer positions = Buffer(NULL, 0, 0)
    cdef int64_t found = 0
    if not read_search(argv, &search, out):
        return NATIVE_DONE
    cdef Entry *entry = store_read(shard.store, &argv.key, True)
    if entry != NULL:
        if unlikely(not is_list(entry)):
            return reply_wrong_type(out)
        list_of(shard.store, argv.key.database, entry, &list)
        found = reply_positions(
            &list, &argv.args[2], &search, out if search.count < 0 else &positions)
    if search.count >= 0:
        reply_header(out, c"*", found)
        if found:
            buffer_append(out, positions.data, positions.used)
            buffer_free(&positions)
    elif not found:
        reply_null(out, shard.resp)
    return NATIVE_DONE


def register(NativeLane lane):
    """Add this family's native handlers to a shard's lane."""
    lane.add("LPUSH", lpush)
    lane.add("RPUSH", rpush)
    lane.add("LPUSHX", lpushx)
    lane.add("RPUSHX", rpushx)
    lane.add("LPOP", lpop)
    lane.add("RPOP", rpop)
    lane.add("LLEN", llen)
    lane.add("LINDEX", lindex)
    lane.add("LRANGE", lrange)
    lane.add("LMOVE", lmove)
    lane.add("BLMOVE", blmove)
    lane.add("RPOPLPUSH", rpoplpush)
    lane.add("BRPOPLPUSH", brpoplpush)
    lane.add("LMPOP", lmpop)
    lane.add("BLMPOP", blmpop)
    lane.add("BLPOP", blpop)
    lane.add("BRPOP", brpop)
    lane.add("LSET", lset)
    lane.add("LINSERT", linsert)
    lane.add("LREM", lrem)
    lane.add("LTRIM", ltrim)
    lane.add("LPOS", lpos)
