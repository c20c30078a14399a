"""The body of SORT and SORT_RO.

It runs under a Python handler and not as a native one, because a pattern may refer to keys that
have to be fetched first, which raises NeedKeys.
"""

import re

from persistence.rdb.dump import as_restore
from protocol.errors import SYNTAX, WRONG_TYPE, CommandError
from protocol.slots import key_slot
from protocol.version import REPORTED
from shards.arguments.options import int64
from shards.commands.propagation import is_own_aof
from shards.views.hash import HashView
from shards.views.list import ListView
from shards.views.set import SetView
from shards.views.zset import ZsetView

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from libc cimport errno
from libc.locale cimport LC_COLLATE, setlocale
from libc.math cimport isnan
from libc.stdint cimport int64_t, uint64_t
from libc.stdlib cimport free, strtod
from libc.string cimport strchr, strcmp, strcoll, strlen, strstr

from protocol.native cimport compare_bytes
from protocol.numbers cimport parse_int64, parse_short_decimal
from protocol.reply cimport Reply, reply_bulk, reply_header, reply_null
from shards.kernels.ranking cimport Ranked, Tie, rank, ranking_new, score_key, text_key
from shards.kernels.ties cimport has_ties, sort_range
from shards.keyspace.entry cimport entry_encoding
from shards.keyspace.keyspace cimport (
    TYPE_HASH, TYPE_LIST, TYPE_SET, TYPE_STRING, TYPE_ZSET, Entry, Key, Keyspace, entry_string,
    entry_type, store_prefetch_bucket, store_prefetch_entry, store_prefetch_table, store_read,
)
from shards.lane.context cimport Context
from shards.types.kinds cimport ENCODING_HT
from shards.views.field_expiry cimport has_due_fields

cdef extern from "<strings.h>" nogil:
    int strcasecmp(const char *, const char *)

DENIED = b"ERR %b option of SORT denied in Cluster mode%b."
OTHER_SLOTS = b" when keys formed by the pattern may be in different slots"
TAGGED = re.compile(rb"[^{*]*\{[^}*]+\}")
NOT_A_NUMBER = b"ERR One or more scores can't be converted into double"

cdef enum:
    WINDOW = 16                 # keys that are prefetched together

cdef struct Item:
    const char *text            # breaks ties between scores; NULL sorts first
    size_t length


@cython.final
cdef class Sort:
    """One call, and its options."""

    cdef Context ctx
    cdef bint alpha, descending
    # A replay would see an expired field that is only hidden, or could order ties differently.
    cdef bint replay_may_differ
    cdef int64_t start, limit
    cdef bytes by, store
    cdef list gets


def sort_key(Context ctx not None, list args not None, bint may_store, Reply reply not None):
    """Sort a key's elements, then reply with them or store them, or what GET makes of them."""
    cdef Sort sort = parse(ctx, args, may_store)
    cdef list result = select(sort, args[1])
    if sort.gets:
        result = dereference(sort, sort.gets, result)
    if sort.store is None:
        reply_header(reply.out, c"*", len(result))
        for value in result:
            if value is None:
                reply_null(reply.out, reply.resp)
            else:
                reply_bulk(reply.out, PyBytes_AS_STRING(value), PyBytes_GET_SIZE(value))
        return
    if result:
        ListView.store(ctx, sort.store, [value or b"" for value in result])
        ctx.changed(sort.store, b"sortstore", len(result))
    elif ctx.clear(sort.store):
        ctx.changed(sort.store, b"del")
    else:
        sort.replay_may_differ = False
    if sort.replay_may_differ and ctx.logs:
        ctx.propagate(as_restore(ctx, sort.store))
    reply.integer(len(result))


cdef Sort parse(Context ctx, list args, bint may_store):
    """Read the options. In a cluster, none may refer to further keys."""
    cdef Sort sort = Sort.__new__(Sort)
    cdef Py_ssize_t at = 2, left
    cdef const char *name
    sort.ctx = ctx
    sort.limit = -1
    sort.gets = []
    while at < len(args):
        name = PyBytes_AS_STRING(args[at])
        at += 1
        left = len(args) - at
        if not strcasecmp(name, b"ASC"):
            sort.descending = False
        elif not strcasecmp(name, b"DESC"):
            sort.descending = True
        elif not strcasecmp(name, b"ALPHA"):
            sort.alpha = True
        elif not strcasecmp(name, b"LIMIT") and left >= 2:
            sort.start, sort.limit = int64(args[at]), int64(args[at + 1])
            at += 2
        elif not strcasecmp(name, b"BY") and left:
            if ctx.cluster and has_star(args[at]):
                require_same_slot(b"BY", args[at], args[1])
            if sort.by is None or has_star(sort.by):    # as in Redis, nothing overrides BY nosort
                sort.by = args[at]
            at += 1
        elif not strcasecmp(name, b"GET") and left:
            if ctx.cluster:
                require_same_slot(b"GET", args[at], args[1])
            sort.gets.append(args[at])
            at += 1
        elif not strcasecmp(name, b"STORE") and left and may_store:
            sort.store = args[at]
            at += 1
        else:
            raise CommandError(SYNTAX)
    return sort


cdef inline bint has_star(bytes pattern) noexcept:
    return strchr(pattern, c"*") != NULL


cdef (int64_t, int64_t) window(Sort sort, int64_t count) noexcept:
    """The first of `count` elements that LIMIT selects, and the one after the last."""
    cdef int64_t start = min(max(sort.start, <int64_t>0), count)
    return start, start + sort.limit if 0 <= sort.limit < count - start else count


cdef list select(Sort sort, bytes name):
    """The selected elements in order. An unsorted list or sorted set costs only those."""
    cdef Context ctx = sort.ctx
    cdef Key key = ctx.keyspace.key(name, ctx.database)
    cdef Entry *entry = ctx.keyspace.live_entry(&key)
    cdef bint sorts = sort.by is None or has_star(sort.by)
    cdef int64_t start, end, count
    cdef list elements
    if entry != NULL and entry_type(entry) == TYPE_LIST:
        view = ListView.open(ctx, name)
        if not sorts:
            count = len(view)
            start, end = window(sort, count)
            if start == end:
                return []
            if sort.descending:
                return view.range(count - end, count - start - 1)[::-1]
            return view.range(start, end - 1)
        elements = view.range(0, -1)
    elif entry != NULL and entry_type(entry) == TYPE_ZSET:
        view = ZsetView.open(ctx, name)
        view.unpack()
        if not sorts:
            start, end = window(sort, len(view))
            if start == end:
                return []
            return [member for member, _ in view.slice(start, end - 1, sort.descending)]
        elements = [member for member, _ in view.items()]
    elif entry != NULL and entry_type(entry) == TYPE_SET:
        is_hashed = entry_encoding(entry) == ENCODING_HT
        elements = SetView.open(ctx, name).members()
        if sort.store is not None or (ctx.scripts is not None and ctx.scripts.runs):
            # A set's order is random, and must not affect what is stored or what a script does.
            if not sorts:
                sorts, sort.alpha, sort.by = True, True, None
            elif sort.alpha and sort.by is not None and is_hashed:
                elements.sort()     # ties depend on this order; other encodings keep Redis's
    elif store_read(ctx.keyspace.store, &key, True) == NULL:
        return []
    else:
        raise CommandError(WRONG_TYPE)
    start, end = window(sort, len(elements))
    return in_order(sort, elements, start, end) if sorts else elements[start:end]


cpdef tuple split_pattern(bytes pattern):
    """The key's name before and after the `*`, and the field after a `->`; None without a `*`."""
    cdef const char *text = pattern
    cdef const char *star = strchr(text, c"*")
    if star == NULL:
        return None
    cdef const char *arrow = strstr(star + 1, b"->")
    if arrow == NULL or arrow[2] == 0:
        return text[:star - text], pattern[star + 1 - text:], None
    return text[:star - text], text[star + 1 - text:arrow - text], pattern[arrow + 2 - text:]


cdef list dereference(Sort sort, list patterns, list elements):
    """For each element and pattern: itself (`#`), a string, a field of a hash, or None."""
    cdef Py_ssize_t i, at, count = len(patterns)
    cdef list values = [None] * (count * len(elements)), keys = []
    cdef list parts = [split_pattern(pattern) for pattern in patterns]
    cdef bytes element, head, tail
    for i in range(count):
        if parts[i] is None:
            if not strcmp(PyBytes_AS_STRING(patterns[i]), b"#"):
                values[i::count] = elements
            continue
        head, tail, _ = parts[i]
        at = i
        for element in elements:
            values[at] = name = head + element + tail
            keys.append(name)
            at += count
    if keys:
        sort.ctx.need(keys)
        for at in range(0, len(values), WINDOW):
            look_up_window(sort, values, at, parts)
    return values


cdef int look_up_window(Sort sort, list values, Py_ssize_t first, list parts) except -1:
    """Replace names by their values. Prefetching lets their cache misses overlap."""
    cdef Keyspace keyspace = sort.ctx.keyspace
    cdef Key keys[WINDOW]
    cdef Py_ssize_t places[WINDOW]
    cdef Py_ssize_t i, at, count = 0
    for at in range(first, min(first + WINDOW, len(values))):
        if parts[at % len(parts)] is not None:
            keys[count] = keyspace.key(values[at], sort.ctx.database)
            places[count] = at
            store_prefetch_table(keyspace.store, &keys[count])
            count += 1
    for i in range(count):
        store_prefetch_bucket(keyspace.store, &keys[i])
    for i in range(count):
        store_prefetch_entry(keyspace.store, &keys[i])
    for i in range(count):
        at = places[i]
        values[at] = look_up(sort, keyspace, keys[i], values[at], parts[at % len(parts)][2])
    return 0


cdef bytes look_up(Sort sort, Keyspace keyspace, Key key, bytes name, bytes field):
    """A string, or with `field` a value in a hash. Any lookup counts as a hit or a miss."""
    cdef char scratch[24]
    cdef size_t length = 0
    cdef const char *data
    cdef Entry *entry = NULL if field is None else keyspace.live_entry(&key)
    if entry != NULL and entry_type(entry) == TYPE_HASH:
        value = HashView.open(sort.ctx, name).get(field)
        if value is None and has_due_fields(keyspace.store, keyspace.live_entry(&key)):
            sort.replay_may_differ = True
        return value
    entry = store_read(keyspace.store, &key, True)
    if entry == NULL or field is not None or entry_type(entry) != TYPE_STRING:
        return None
    data = entry_string(entry, scratch, &length)
    return data[:length]


cdef double score_of(bytes weight) except? -1:
    cdef double score = 0
    cdef int64_t integer = 0
    cdef char *end = NULL
    if parse_int64(PyBytes_AS_STRING(weight), PyBytes_GET_SIZE(weight), &integer):
        return <double>integer
    if parse_short_decimal(PyBytes_AS_STRING(weight), PyBytes_GET_SIZE(weight), &score):
        return score
    errno.errno = 0
    score = strtod(weight, &end)
    if end[0] or errno.errno == errno.ERANGE or isnan(score):
        raise CommandError(NOT_A_NUMBER)
    return score


cdef list in_order(Sort sort, list elements, Py_ssize_t start, Py_ssize_t end):
    """A slice of the sorted elements.

    Elements can tie only with BY and ALPHA. They then keep their order in either direction, unless
    LIMIT leaves some elements out (shards/kernels/ties.pxd).

    Unless the result is stored, ALPHA compares texts by the locale, and only up to a NUL.
    """
    cdef Py_ssize_t i, count = len(elements)
    cdef list weights = elements if sort.by is None else dereference(sort, [sort.by], elements)
    cdef list texts = weights if sort.alpha else elements
    cdef Item *items = <Item *>PyMem_Malloc(count * sizeof(Item))
    cdef bint collates = sort.alpha and sort.store is None and not has_byte_order()
    cdef Tie tie = by_text_descending if sort.descending else by_text
    cdef bint may_tie = sort.alpha and sort.by is not None
    cdef size_t skipped
    cdef uint64_t key
    if collates:
        tie = by_locale_descending if sort.descending else by_locale
    if items == NULL:
        raise MemoryError
    cdef Ranked *order = ranking_new(count)
    try:
        for i in range(count):
            items[i] = item_of(texts[i], sort.alpha and sort.store is None)
        skipped = common_prefix(items, count) if sort.alpha else 0
        for i in range(count):
            if not sort.alpha:
                key = score_key(0 if weights[i] is None else score_of(weights[i]))
            elif items[i].text == NULL:
                key = 0
            elif collates:
                key = 1
            else:
                key = text_key(items[i].text + skipped, items[i].length - skipped)
            order[i] = Ranked(~key if sort.descending else key, &items[i])
        if may_tie and end - start < count and not is_own_aof(sort.ctx):
            sort_range(order, count, start, end, tie)
        else:
            rank(order, count, count if may_tie else end, tie)
        if may_tie and sort.store is not None and sort.ctx.logs:
            sort.replay_may_differ |= has_ties(order, count, start, end, tie)
        return [elements[<const Item *>order[i].item - items] for i in range(start, end)]
    finally:
        free(order)
        PyMem_Free(items)


cdef inline Item item_of(bytes text, bint ends_at_nul) noexcept:
    if text is None:
        return Item(NULL, 0)
    cdef const char *data = PyBytes_AS_STRING(text)
    return Item(data, strlen(data) if ends_at_nul else <size_t>PyBytes_GET_SIZE(text))


cdef size_t common_prefix(const Item *items, size_t count) noexcept nogil:
    """How many bytes all texts begin with."""
    cdef const char *first = NULL
    cdef size_t i, same, common = 0
    for i in range(count):
        if items[i].text == NULL:
            continue
        if first == NULL:
            first, common = items[i].text, items[i].length
        same = 0
        while same < min(common, items[i].length) and items[i].text[same] == first[same]:
            same += 1
        common = same
    return common


cdef int by_text(const void *left, const void *right) noexcept nogil:
    cdef const Item *a = <const Item *>left
    cdef const Item *b = <const Item *>right
    if a.text == NULL or b.text == NULL:
        return (a.text != NULL) - (b.text != NULL)
    return compare_bytes(a.text, a.length, b.text, b.length)


cdef int by_text_descending(const void *left, const void *right) noexcept nogil:
    return by_text(right, left)


cdef inline bint has_byte_order() noexcept:
    """See actors/system/collation.py."""
    return strcmp(setlocale(LC_COLLATE, NULL), b"C") == 0


cdef int by_locale(const void *left, const void *right) noexcept nogil:
    cdef const Item *a = <const Item *>left
    cdef const Item *b = <const Item *>right
    return by_text(a, b) if a.text == NULL or b.text == NULL else strcoll(a.text, b.text)


cdef int by_locale_descending(const void *left, const void *right) noexcept nogil:
    return by_locale(right, left)


cdef int require_same_slot(bytes option, bytes pattern, bytes key) except -1:
    """In cluster mode, a pattern needs the key's hash tag before its `*`."""
    tagged = TAGGED.match(pattern)
    is_local = pattern == b"#" or (tagged is not None and key_slot(tagged[0]) == key_slot(key))
    if not (is_local and REPORTED.has_74):
        raise CommandError(DENIED % (option, OTHER_SLOTS if REPORTED.has_74 else b""))
    return 0
