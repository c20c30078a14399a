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
from shards.views.hash import HashView
from shards.views.list import ListView
from shards.views.set import SetView
from shards.views.zset import ZsetView

cimport cython
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from libc cimport errno
from libc.math cimport isnan
from libc.stdint cimport int64_t
from libc.stdlib cimport strtod
from libc.string cimport memcpy, strchr, strcmp, strlen, strstr

from protocol.native cimport compare_bytes
from protocol.numbers cimport parse_int64
from protocol.reply cimport Reply, reply_bulk, reply_header, reply_null
from shards.keyspace.entry cimport entry_encoding
from shards.keyspace.keyspace cimport (
    TYPE_HASH, TYPE_LIST, TYPE_SET, TYPE_STRING, TYPE_ZSET, Entry, Key, Keyspace, entry_string,
    entry_type, store_read,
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

cdef struct Item:
    double score
    const char *text            # breaks ties between scores; NULL sorts first
    size_t length
    Py_ssize_t index            # of its element


@cython.final
cdef class Sort:
    """One call, and its options."""

    cdef Context ctx
    cdef bint alpha, descending
    # A replay would see an expired field that is only hidden, or a set in another encoding.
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
            sort.by = args[at]
            if ctx.cluster and has_star(sort.by):
                require_same_slot(b"BY", sort.by, args[1])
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
            elif sort.alpha and sort.by is not None:
                sort.replay_may_differ = True
                if is_hashed:
                    elements.sort()     # ties keep this order; other encodings keep Redis's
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
    cdef Keyspace keyspace = sort.ctx.keyspace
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
        for at in range(len(values)):
            if parts[at % count] is not None:
                values[at] = look_up(sort, keyspace, values[at], parts[at % count][2])
    return values


cdef bytes look_up(Sort sort, Keyspace keyspace, bytes name, bytes field):
    """A string, or with `field` a value in a hash. Any lookup counts as a hit or a miss."""
    cdef Key key = keyspace.key(name, sort.ctx.database)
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
    cdef int64_t integer = 0
    cdef char *end = NULL
    if parse_int64(weight, len(weight), &integer):
        return <double>integer
    errno.errno = 0
    cdef double score = strtod(weight, &end)
    if end[0] or errno.errno == errno.ERANGE or isnan(score):
        raise CommandError(NOT_A_NUMBER)
    return score


cdef list in_order(Sort sort, list elements, Py_ssize_t start, Py_ssize_t end):
    """A slice of the sorted elements. O(n log n)

    Texts are compared as in the C locale, and only up to a NUL unless the result is stored.
    """
    cdef Py_ssize_t i, count = len(elements)
    cdef list weights = elements if sort.by is None else dereference(sort, [sort.by], elements)
    cdef Item *items = <Item *>PyMem_Malloc((count + count // 2) * sizeof(Item))
    cdef bytes text
    if items == NULL:
        raise MemoryError
    try:
        for i in range(count):
            items[i] = Item(0, NULL, 0, i)
            text = weights[i]
            if not sort.alpha:
                items[i].score = 0 if text is None else score_of(text)
                text = elements[i]
            if text is not None:
                items[i].text = PyBytes_AS_STRING(text)
                items[i].length = (strlen(items[i].text) if sort.alpha and sort.store is None
                                   else <size_t>len(text))
        merge_sort(items, items + count, count, -1 if sort.descending else 1)
        return [elements[items[i].index] for i in range(start, end)]
    finally:
        PyMem_Free(items)


cdef inline int compare(const Item *a, const Item *b) noexcept nogil:
    if a.score != b.score:
        return 1 if a.score > b.score else -1
    if a.text == NULL or b.text == NULL:
        return (a.text != NULL) - (b.text != NULL)
    return compare_bytes(a.text, a.length, b.text, b.length)


cdef void merge_sort(Item *items, Item *spare, Py_ssize_t count, int direction) noexcept nogil:
    """Equal items keep their order in either direction. `spare` has space for half of them."""
    cdef Py_ssize_t half = count // 2, left = 0, right = half, at = 0
    if count < 2:
        return
    merge_sort(items, spare, half, direction)
    merge_sort(items + half, spare, count - half, direction)
    memcpy(spare, items, half * sizeof(Item))
    while left < half:
        if right < count and compare(&spare[left], &items[right]) * direction > 0:
            items[at] = items[right]
            right += 1
        else:
            items[at] = spare[left]
            left += 1
        at += 1


cdef int require_same_slot(bytes option, bytes pattern, bytes key) except -1:
    """In cluster mode, a pattern needs the key's hash tag before its `*`."""
    tagged = TAGGED.match(pattern)
    is_local = pattern == b"#" or (tagged is not None and key_slot(tagged[0]) == key_slot(key))
    if not (is_local and REPORTED.has_74):
        raise CommandError(DENIED % (option, OTHER_SLOTS if REPORTED.has_74 else b""))
    return 0
