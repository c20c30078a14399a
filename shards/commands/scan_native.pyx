"""Native handlers of KEYS, SCAN, HSCAN, SSCAN and ZSCAN.

As in Redis, a small collection is returned whole, and a missing key hides mistakes in the options.
"""

from protocol.version import REPORTED

from libc.math cimport fabs
from libc.stdint cimport UINT64_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.stdio cimport snprintf
from libc.string cimport memchr, memcpy, memmove, memset
from posix.strings cimport strncasecmp

from protocol.buffer cimport Buffer, buffer_append, buffer_free
from protocol.glob cimport glob_match
from protocol.numbers cimport format_double, format_int64, parse_int64
from protocol.regrouping cimport first_pass, next_pass, pass_of, position_of, scan_cursor
from protocol.reply cimport insert_header, reply_bulk, reply_header, reply_integer
from protocol.slots cimport SLOTS, key_slot
from shards.commands.arguments_native cimport fail, fail_syntax, read_integer
from shards.commands.common_native cimport is_word, reply_wrong_type
from shards.commands.hash_access cimport OPENED, WRONG, Opened, open_to_read
from shards.keyspace.entry cimport (
    FLAG_EXPIRES, TYPE_SET, Entry, entry_expire_ms, entry_key, entry_type,
)
from shards.keyspace.hidden cimport is_hidden
from shards.keyspace.store cimport (
    REMOVED_EXPIRED, Key, Store, store_find, store_is_expired, store_look, store_read, store_remove,
    store_walk,
)
from shards.keyspace.table cimport EntryList, entries_free
from shards.lane.handler cimport NATIVE_DONE, Arg, Argv, NativeLane, Shard, key_at
from shards.types.hash cimport Hash, HashItem, hash_length, hash_scan
from shards.types.kinds cimport ENCODING_LISTPACK
from shards.types.listpack cimport Element, element_text
from shards.types.registry cimport type_name
from shards.types.scoreleaf cimport Leaf, leaf_member, leaf_score
from shards.types.scoretree cimport Zset, zset_scan
from shards.types.set cimport Set, set_scan
from shards.types.zset cimport (
    SortedCursor, SortedItem, SortedSet, sorted_item, sorted_seek_rank, sorted_step,
)
from shards.views.set cimport set_load
from shards.views.zset cimport sorted_open

cdef enum:
    DEFAULT_COUNT = 10
    BUCKETS_PER_ITEM = 10       # a call visits at most this many times COUNT buckets
    LISTED_KEYS = 256           # KEYS walks about so many at a time
    HEADER_BYTES_MAX = 64
    DOUBLE_BYTES_MAX = 128

cdef struct Scan:
    Buffer *out
    uint64_t cursor
    int64_t count
    const Arg *pattern          # NULL: everything matches
    const Arg *type             # NULL: any
    bint without_values
    int64_t visited             # items, whether or not they match
    int64_t written             # elements of the reply

cdef struct Page:               # what a SCAN has found
    EntryList keys              # to return
    Buffer slots                # of the keys visited
    Buffer hit_slots            # of those whose type was looked up
    Buffer names                # to look up afterwards, each behind its length

# Visit the items at the cursor, and return the next cursor.
ctypedef uint64_t (*Step)(const void *collection, Scan *scan) noexcept nogil


cdef bint has_74() noexcept with gil:
    return REPORTED.has_74


cdef bint parse_cursor(const Arg *arg, uint64_t *cursor) noexcept nogil:
    """As strtoul reads it. Since Redis 7.4, it may follow spaces, but not be empty or negative."""
    cdef size_t i = 0
    cdef uint64_t digit
    cdef int64_t number
    cursor[0] = 0
    if arg.length == 0 or arg.data[0] == 0:
        return not has_74()
    while i + 1 < arg.length and arg.data[i] in b" \t\n\v\f\r":
        i += 1
    if i and not has_74():
        return False
    cdef bint negative = arg.data[i] == c"-"
    if negative and parse_int64(arg.data, arg.length, &number) and has_74():
        return False
    cdef size_t start = i + (negative or arg.data[i] == c"+")
    i = start
    while i < arg.length and arg.data[i] != 0:
        digit = <uint64_t>(arg.data[i] - c"0")
        if digit > 9 or cursor[0] > (UINT64_MAX - digit) // 10:
            return False
        cursor[0] = cursor[0] * 10 + digit
        i += 1
    if negative:
        cursor[0] = -cursor[0]
    return i > start


cdef bint begin(const Arg *cursor, Scan *scan, Buffer *out) noexcept nogil:
    memset(scan, 0, sizeof(Scan))
    scan.out = out
    scan.count = DEFAULT_COUNT
    if parse_cursor(cursor, &scan.cursor):
        return True
    fail(out, b"ERR invalid cursor")
    return False


cdef inline void set_pattern(Scan *scan, const Arg *pattern) noexcept nogil:
    scan.pattern = NULL if pattern.length == 1 and pattern.data[0] == c"*" else pattern


cdef bint read_options(const Argv *argv, Scan *scan, Step step) noexcept nogil:
    """`step` is NULL for SCAN."""
    cdef bint has_key = step != NULL
    cdef uint32_t at = 3 if has_key else 2
    cdef const Arg *word
    while at < argv.argc:
        word = &argv.args[at]
        at += 1
        if (step == step_hash and is_word(word, b"novalues", 8)) or (
                step == step_zset and is_word(word, b"noscores", 8)):
            scan.without_values = True
            continue
        if is_word(word, b"novalues", 8) and has_74():
            fail(scan.out, b"ERR NOVALUES option can only be used in HSCAN")
            return False
        if at < argv.argc and is_word(word, b"match", 5):
            set_pattern(scan, word + 1)
        elif at < argv.argc and not has_key and is_word(word, b"type", 4):
            scan.type = word + 1
        elif at == argv.argc or not is_word(word, b"count", 5):
            fail_syntax(scan.out)
            return False
        elif not read_integer(word + 1, &scan.count, scan.out):
            return False
        elif scan.count < 1:
            fail_syntax(scan.out)
            return False
        at += 1
    return True


cdef inline void write(Scan *scan, const char *data, size_t n) noexcept nogil:
    reply_bulk(scan.out, data, n)
    scan.written += 1


cdef inline bint matches(const Scan *scan, const char *name, size_t n) noexcept nogil:
    return scan.pattern == NULL or glob_match(
        scan.pattern.data, scan.pattern.length, name, n, False)


cdef inline bint visit(Scan *scan, const char *name, size_t n) noexcept nogil:
    """Write a field or member if it matches."""
    scan.visited += 1
    if not matches(scan, name, n):
        return False
    write(scan, name, n)
    return True


cdef void reply_cursor(const Scan *scan) noexcept nogil:
    cdef char text[24]
    cdef int n = snprintf(text, sizeof(text), b"%llu", <unsigned long long>scan.cursor)
    reply_bulk(scan.out, text, n)


cdef int run(const Argv *argv, Scan *scan, const void *collection, Step step) noexcept nogil:
    """Write the elements, then insert the cursor and their count before them."""
    cdef Buffer *out = scan.out
    cdef size_t start = out.used, end, n
    cdef int64_t buckets = 0
    cdef char text[HEADER_BYTES_MAX]
    if collection == NULL:
        buffer_append(out, b"*2\r\n$1\r\n0\r\n*0\r\n", 15)
        return NATIVE_DONE
    if not read_options(argv, scan, step):
        return NATIVE_DONE
    while True:
        scan.cursor = step(collection, scan)
        buckets += 1
        if scan.cursor == 0 or max(scan.visited, buckets // BUCKETS_PER_ITEM) >= scan.count:
            break
    end = out.used
    reply_header(out, c"*", 2)
    reply_cursor(scan)
    reply_header(out, c"*", scan.written)
    n = out.used - end
    memcpy(text, out.data + end, n)
    memmove(out.data + start + n, out.data + start, end - start)
    memcpy(out.data + start, text, n)
    return NATIVE_DONE


cdef void visit_field(void *context, const HashItem *item) noexcept nogil:
    cdef Scan *scan = <Scan *>context
    if visit(scan, item.field, item.field_length) and not scan.without_values:
        write(scan, item.value, item.value_length)


cdef uint64_t step_hash(const void *hash, Scan *scan) noexcept nogil:
    return hash_scan(<const Hash *>hash, scan.cursor, visit_field, scan)


cdef int hscan(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Scan scan
    cdef Hash hash
    if not begin(&argv.args[2], &scan, out):
        return NATIVE_DONE
    cdef Opened opened = open_to_read(shard, argv, out, &hash)
    if opened == WRONG:
        return NATIVE_DONE
    return run(argv, &scan, &hash if opened == OPENED and hash_length(&hash) else NULL, step_hash)


cdef void visit_member(void *context, const Element *member) noexcept nogil:
    cdef char scratch[24]
    cdef size_t n
    cdef const char *data = element_text(member, scratch, &n)
    visit(<Scan *>context, data, n)


cdef uint64_t step_set(const void *set, Scan *scan) noexcept nogil:
    return set_scan(<const Set *>set, scan.cursor, visit_member, scan)


cdef int sscan(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Scan scan
    cdef Set set
    if not begin(&argv.args[2], &scan, out):
        return NATIVE_DONE
    cdef Entry *entry = store_read(shard.store, &argv.key, True)
    if entry != NULL and entry_type(entry) != TYPE_SET:
        return reply_wrong_type(out)
    set_load(shard.store, &argv.key, entry, &set)
    return run(argv, &scan, &set if entry != NULL else NULL, step_set)


cdef void visit_scored(void *context, const Leaf *leaf, uint32_t place) noexcept nogil:
    """Redis 7.2 prints these scores with 17 digits, unlike those of a listpack."""
    cdef double score = leaf_score(leaf, place)
    cdef char text[DOUBLE_BYTES_MAX]
    cdef size_t n
    cdef const char *member = leaf_member(leaf, place, &n)
    if not visit(<Scan *>context, member, n) or (<Scan *>context).without_values:
        return
    if 0 < fabs(score) < 1e15 and score == <int64_t>score:
        n = <size_t>format_int64(text, <int64_t>score)
    else:
        n = <size_t>snprintf(text, sizeof(text), b"%.17g", score)
    write(<Scan *>context, text, n)


cdef uint64_t step_zset(const void *collection, Scan *scan) noexcept nogil:
    cdef const SortedSet *set = <const SortedSet *>collection
    cdef SortedCursor cursor
    cdef SortedItem item
    cdef char text[DOUBLE_BYTES_MAX]
    if set.encoding != ENCODING_LISTPACK:
        return zset_scan(<Zset *>set.value, scan.cursor, visit_scored, scan)
    cdef bint more = sorted_seek_rank(set, 0, &cursor)
    while more:
        sorted_item(&cursor, &item)
        if visit(scan, item.member, item.length) and not scan.without_values:
            write(scan, text, <size_t>format_double(text, item.score))
        more = sorted_step(&cursor, False)
    return 0


cdef int zscan(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    cdef Scan scan
    cdef SortedSet set
    cdef bint right
    if not begin(&argv.args[2], &scan, out):
        return NATIVE_DONE
    cdef Entry *entry = sorted_open(shard.store, &argv.key, False, &set, &right)
    if not right:
        return reply_wrong_type(out)
    return run(argv, &scan, &set if entry != NULL else NULL, step_zset)


cdef bint has_type(const Entry *entry, const Arg *wanted) noexcept:
    """A NUL ends the argument. As in Redis 7.2, an unknown type matches nothing."""
    cdef bytes name = type_name(entry_type(entry))
    cdef const char *end = <const char *>memchr(wanted.data, 0, wanted.length)
    cdef size_t n = wanted.length if end == NULL else <size_t>(end - wanted.data)
    return n == <size_t>len(name) and strncasecmp(name, wanted.data, n) == 0


cdef void append_slot(Buffer *slots, const char *name, size_t n) noexcept nogil:
    cdef uint32_t slot = key_slot(name, n)
    cdef uint8_t packed[2]
    packed[0], packed[1] = slot & 0xFF, slot >> 8
    buffer_append(slots, packed, sizeof(packed))


cdef void fill_page(Shard *shard, Scan *scan, Page *page, bint is_partial) noexcept:
    """Advance the cursor, and filter the keys that it passes. Nothing is changed. O(COUNT)"""
    cdef Store *store = shard.store
    cdef uint32_t database = store.physical[shard.database]
    cdef const char *name
    cdef size_t n, kept = 0
    cdef bint is_expired
    cdef Entry *entry
    if store.databases[database] != NULL and is_hidden(
            store.databases[database].keys_tree, scan.cursor % SLOTS):
        scan.cursor %= SLOTS        # it points into another shard's slot
    scan.cursor = store_walk(
        store, database, False, scan.cursor, scan.count, 0, SLOTS - 1, &page.keys)
    for entry in page.keys.entries[:page.keys.count]:
        name = entry_key(entry, &n)
        is_expired = store_is_expired(store, entry)
        if is_partial and not is_expired:
            append_slot(&page.slots, name, n)
        if not matches(scan, name, n):
            continue
        if is_expired or (scan.type != NULL and not is_partial):
            buffer_append(&page.names, &n, sizeof(n))
            buffer_append(&page.names, name, n)
        elif scan.type != NULL:
            append_slot(&page.hit_slots, name, n)
        if not is_expired and (scan.type == NULL or has_type(entry, scan.type)):
            page.keys.entries[kept] = entry
            kept += 1
    page.keys.count = kept


cdef void look_up(Shard *shard, const Buffer *names, bint counts) noexcept:
    """Remove the expired ones among these keys. With `counts`, each is a hit or a miss."""
    cdef size_t at = 0
    cdef Entry *entry
    cdef Arg name
    cdef Key key
    while at < names.used:
        memcpy(&name.length, names.data + at, sizeof(size_t))
        name.data = names.data + at + sizeof(size_t)
        at += sizeof(size_t) + name.length
        key_at(shard, &name, &key)
        if counts:
            store_look(shard.store, &key)
            continue
        entry = store_find(shard.store, &key)
        if entry != NULL:
            store_remove(shard.store, &key, entry, REMOVED_EXPIRED)


cdef int scan_keys(Shard *shard, const Argv *argv, Buffer *out, bint is_partial) noexcept:
    """Reply to SCAN, or with this shard's part of it: see protocol/scan_pages."""
    cdef Scan scan
    cdef Page page
    cdef Entry *entry
    cdef const char *name
    cdef size_t n
    if not (begin(&argv.args[1], &scan, out) and read_options(argv, &scan, NULL)):
        return NATIVE_DONE
    memset(&page, 0, sizeof(page))
    page.keys.pool = shard.store.scratch.pool
    cdef uint64_t this_pass = pass_of(scan.cursor) if scan.cursor else first_pass()
    cdef uint64_t restart = next_pass(this_pass) if scan.cursor else 0
    cdef bint has_passes = this_pass or restart
    scan.cursor = position_of(scan.cursor)
    fill_page(shard, &scan, &page, is_partial)
    if scan.cursor:
        scan.cursor = scan_cursor(scan.cursor, this_pass)
    elif not is_partial:
        scan.cursor = restart
    if is_partial:
        reply_header(out, c"*", 4 + (page.hit_slots.used != 0) + 2 * has_passes)
        reply_integer(out, scan.cursor)
        reply_integer(out, scan.count)
        if has_passes:
            reply_integer(out, this_pass)
            reply_integer(out, restart)
        reply_bulk(out, page.slots.data if page.slots.used else <char *>b"", page.slots.used)
        if page.hit_slots.used:
            reply_bulk(out, page.hit_slots.data, page.hit_slots.used)
    else:
        reply_header(out, c"*", 2)
        reply_cursor(&scan)
    reply_header(out, c"*", page.keys.count)
    for entry in page.keys.entries[:page.keys.count]:
        name = entry_key(entry, &n)
        reply_bulk(out, name, n)
    entries_free(&page.keys)
    look_up(shard, &page.names, scan.type != NULL)
    buffer_free(&page.slots)
    buffer_free(&page.hit_slots)
    buffer_free(&page.names)
    return NATIVE_DONE


cdef int scan_all(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return scan_keys(shard, argv, out, False)


cdef int scan_partial(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    return scan_keys(shard, argv, out, True)


cdef int list_keys(Shard *shard, const Argv *argv, Buffer *out) noexcept:
    """KEYS in one piece. For a large database, see shards/execution/batch/key_listing.pyx."""
    cdef Store *store = shard.store
    cdef EntryList *found = &store.scratch
    cdef size_t n, start = out.used
    cdef const char *name
    cdef Entry *entry
    cdef Scan scan
    memset(&scan, 0, sizeof(Scan))
    scan.out = out
    set_pattern(&scan, &argv.args[1])
    while True:
        found.count = 0
        scan.cursor = store_walk(store, store.physical[shard.database], False, scan.cursor,
                                 LISTED_KEYS, 0, SLOTS - 1, found)
        for entry in found.entries[:found.count]:
            if not entry.key_flags & FLAG_EXPIRES or entry_expire_ms(entry) >= store.now_ms:
                name = entry_key(entry, &n)
                visit(&scan, name, n)
        if scan.cursor == 0:
            break
    insert_header(out, start, scan.written)
    return NATIVE_DONE


def register(NativeLane lane):
    """Add these native handlers to a shard's lane."""
    lane.add("KEYS", list_keys)
    lane.add("SCAN", scan_all)
    lane.add("SHARDIS.SCAN", scan_partial)
    lane.add("HSCAN", hscan)
    lane.add("SSCAN", sscan)
    lane.add("ZSCAN", zscan)
