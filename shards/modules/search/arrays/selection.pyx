"""Sorts rows by several columns, and selects the first ones.

Values ascend in this order: null, numbers, strings, lists, NaN. Missing values come last in
either direction, and so do nulls with `nulls_last`. Rows that tie keep their order.
"""

cimport cython
from cpython.array cimport array
from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE
from cpython.float cimport PyFloat_AS_DOUBLE
from cpython.mem cimport PyMem_Free, PyMem_Malloc
from cpython.object cimport PyObject
from cpython.tuple cimport PyTuple_GET_ITEM, PyTuple_GET_SIZE
from libc.math cimport NAN, ceil
from libc.stdint cimport UINT32_MAX, UINT64_MAX, uint32_t, uint64_t
from libc.string cimport memcmp, memset

from shards.modules.search.arrays.columns cimport (
    Coded, Reader, bits_of, is_gap, new_numbers, new_rows, numbers_of, object_at, reader_of,
    rows_of,
)

import os

from protocol.checkpoints import checkpoint

cdef enum Kind:
    NULL_VALUE, NUMBER, STRING, LIST, NOT_A_NUMBER, ABSENT

cdef enum:
    KIND_BITS = 3
    INSERTION_SORT_MAX = 12
    SPARE_ENTRIES = 64
    ROWS_PER_CHECKPOINT = 4096
    PREFIX_BYTES = 7        # of a string, that fit into a prefix whole
    PREFIXED_BYTES_MAX = 128    # strings with longer common beginnings are compared directly
    FULL_SORT_DIVISOR = 8   # to select this fraction of the rows or more, hold all of them

ctypedef struct SortKey:
    Reader column
    bint descends

ctypedef struct Entry:
    uint64_t prefix     # of the value that is being sorted by; it decides most comparisons
    uint32_t row

cdef uint64_t PIVOT_SEED = int.from_bytes(os.urandom(8), "little")


cdef inline Kind kind_of_number(double number) noexcept:
    if number == number:
        return NUMBER
    return ABSENT if is_gap(number) else NOT_A_NUMBER


cdef inline Kind kind_of(value, bint nulls_last) noexcept:
    if type(value) is bytes:
        return STRING
    if type(value) is float:
        return kind_of_number(PyFloat_AS_DOUBLE(value))
    if type(value) is tuple:
        return LIST
    return NULL_VALUE if value is None and not nulls_last else ABSENT


cdef inline int sign(double a, double b) noexcept:
    return <int>(a > b) - <int>(a < b)


cdef int compare_alike(a, b, Kind kind) noexcept:
    cdef Py_ssize_t i
    cdef PyObject *x
    cdef PyObject *y
    cdef int order
    if kind == NUMBER:
        return sign(PyFloat_AS_DOUBLE(a), PyFloat_AS_DOUBLE(b))
    if kind == STRING:
        i = min(PyBytes_GET_SIZE(a), PyBytes_GET_SIZE(b))
        order = memcmp(PyBytes_AS_STRING(a), PyBytes_AS_STRING(b), i)
        return order or sign(PyBytes_GET_SIZE(a), PyBytes_GET_SIZE(b))
    if kind != LIST:
        return 0
    for i in range(min(PyTuple_GET_SIZE(a), PyTuple_GET_SIZE(b))):
        x, y = PyTuple_GET_ITEM(a, i), PyTuple_GET_ITEM(b, i)
        kind = kind_of(<object>x, True)
        order = <int>kind - <int>kind_of(<object>y, True)
        order = order or compare_alike(<object>x, <object>y, kind)
        if order:
            return order
    return sign(PyTuple_GET_SIZE(a), PyTuple_GET_SIZE(b))


cdef inline uint64_t prefix_of(Kind kind, uint64_t bits, bint descends) noexcept:
    if kind == ABSENT:
        return UINT64_MAX
    bits = <uint64_t>kind << (64 - KIND_BITS) | bits >> KIND_BITS
    return ~bits if descends else bits


cdef inline uint64_t number_prefix(double number, bint descends) noexcept:
    if number != number:
        return prefix_of(kind_of_number(number), 0, descends)
    cdef uint64_t bits = bits_of(number + 0.0)  # -0 becomes 0
    return prefix_of(NUMBER, ~bits if bits >> 63 else bits | 1ULL << 63, descends)


cdef inline uint64_t object_prefix(value, bint descends, bint nulls_last,
                                   Py_ssize_t offset) noexcept:
    cdef Kind kind = kind_of(value, nulls_last)
    cdef uint64_t bits = 0
    cdef Py_ssize_t i
    if kind == NUMBER:
        return number_prefix(PyFloat_AS_DOUBLE(value), descends)
    if kind == STRING:
        for i in range(min(PyBytes_GET_SIZE(value) - offset, 8)):
            bits |= <uint64_t><unsigned char>PyBytes_AS_STRING(value)[offset + i] << (56 - 8 * i)
    return prefix_of(kind, bits, descends)


cdef inline uint64_t row_prefix(const SortKey *key, uint32_t row, bint nulls_last,
                                Py_ssize_t offset) noexcept:
    if key.column.is_numeric:
        return number_prefix(key.column.numbers[row], key.descends)
    return object_prefix(<object>object_at(&key.column, row), key.descends, nulls_last, offset)


cdef inline int compare_rows(const SortKey *key, uint32_t a, uint32_t b, bint nulls_last) noexcept:
    cdef const Reader *column = &key.column
    cdef PyObject *x
    cdef PyObject *y
    cdef Kind first, second
    cdef int order
    if column.is_numeric:
        first, second = kind_of_number(column.numbers[a]), kind_of_number(column.numbers[b])
        order = <int>first - <int>second or sign(column.numbers[a], column.numbers[b])
    else:
        x, y = object_at(column, a), object_at(column, b)
        if x == y:
            return 0
        first, second = kind_of(<object>x, nulls_last), kind_of(<object>y, nulls_last)
        order = <int>first - <int>second or compare_alike(<object>x, <object>y, first)
    return -order if key.descends and first != ABSENT and second != ABSENT else order


cdef inline Entry *move_below(Entry *low, Entry *high, uint64_t prefix) noexcept:
    """Move the entries with lower prefixes to the front, and return their end."""
    cdef Entry *at = low
    cdef Entry entry
    while at < high:
        entry = at[0]
        at[0] = low[0]
        low[0] = entry
        low += <int>(entry.prefix < prefix)
        at += 1
    return low


cdef void *allocate(size_t size) except NULL:
    cdef void *block = PyMem_Malloc(size)
    if block == NULL:
        raise MemoryError
    return block


@cython.final
@cython.internal
cdef class Sorter:
    """The caller keeps the columns alive."""

    cdef SortKey *keys
    cdef Py_ssize_t key_count, length
    cdef bint nulls_last
    cdef Entry *entries
    cdef uint64_t *code_prefixes
    cdef uint64_t random

    def __cinit__(self, list keys not None, bint nulls_last):
        if not keys:
            raise ValueError("no columns to sort by")
        self.keys = <SortKey *>allocate(len(keys) * sizeof(SortKey))
        self.length, self.nulls_last, self.random = len(keys[0][0]), nulls_last, PIVOT_SEED
        for column, descends in keys:
            if len(column) != self.length:
                raise ValueError("the columns differ in length")
            self.keys[self.key_count] = SortKey(reader_of(column), descends)
            self.key_count += 1

    def __dealloc__(self):
        PyMem_Free(self.keys)
        PyMem_Free(self.entries)
        PyMem_Free(self.code_prefixes)

    cdef bint row_precedes(self, uint32_t a, uint32_t b) noexcept:
        cdef Py_ssize_t i
        cdef int order
        for i in range(self.key_count):
            order = compare_rows(self.keys + i, a, b, self.nulls_last)
            if order:
                return order < 0
        return a < b

    cdef inline Entry *pick(self, Entry *low, Entry *high) noexcept:
        self.random = self.random * 6364136223846793005ULL + 1442695040888963407ULL
        return low + ((self.random >> 32) * <uint64_t>(high - low) >> 32)

    cdef inline bint precedes(self, Entry a, Entry b) noexcept:
        if a.prefix != b.prefix:
            return a.prefix < b.prefix
        return self.row_precedes(a.row, b.row)

    cdef void sort(self, Entry *low, Entry *high, const Entry *start, const Entry *end) noexcept:
        """Quicksort [low, high), but only the partitions that overlap [start, end)."""
        cdef Entry *at
        cdef Entry *split
        cdef Entry pivot, entry
        while high - low > INSERTION_SORT_MAX:
            if high <= start or end <= low:
                return
            at = self.pick(low, high)
            pivot = at[0]
            at[0] = (high - 1)[0]
            at = split = low
            while at < high - 1:    # swaps unconditionally, which avoids a mispredicted branch
                entry = at[0]
                at[0] = split[0]
                split[0] = entry
                split += <int>self.precedes(entry, pivot)
                at += 1
            at[0] = split[0]
            split[0] = pivot
            if split - low < high - split:
                self.sort(low, split, start, end)
                low = split + 1
            else:
                self.sort(split + 1, high, start, end)
                high = split
        at = low
        while at < high:
            entry, split = at[0], at
            while split > low and self.precedes(entry, (split - 1)[0]):
                split[0] = (split - 1)[0]
                split -= 1
            split[0] = entry
            at += 1

    cdef void sort_by_prefix(self, Entry *low, Entry *high, const Entry *start, const Entry *end,
                             Py_ssize_t key, Py_ssize_t offset) except *:
        """As `sort`, but ties get new prefixes instead of comparisons: a multikey quicksort."""
        cdef Entry *split
        cdef uint64_t pivot
        while high - low > INSERTION_SORT_MAX:
            if high <= start or end <= low:
                return
            if high - low > ROWS_PER_CHECKPOINT:
                checkpoint()
            pivot = self.pick(low, high).prefix
            split = move_below(low, high, pivot)
            if split == low:    # the pivot is the least
                split = high if pivot == UINT64_MAX else move_below(low, high, pivot + 1)
                self.sort_ties(low, split, start, end, key, offset)
                low = split
            elif split - low < high - split:
                self.sort_by_prefix(low, split, start, end, key, offset)
                low = split
            else:
                self.sort_by_prefix(split, high, start, end, key, offset)
                high = split
        self.sort(low, high, start, end)

    cdef void sort_ties(self, Entry *low, Entry *high, const Entry *start, const Entry *end,
                        Py_ssize_t key, Py_ssize_t offset) except *:
        """Continue with the next bytes of their strings, the next column, or their row numbers."""
        cdef Entry *at = low + 1
        if at == high or high <= start:
            return
        while at < high and not compare_rows(self.keys + key, low.row, at.row, self.nulls_last):
            at += 1
        if at == high:
            key, offset = key + 1, 0
        elif (offset < PREFIXED_BYTES_MAX and not self.keys[key].column.is_numeric
                and type(<object>object_at(&self.keys[key].column, low.row)) is bytes):
            offset += PREFIX_BYTES
        else:
            self.sort(low, high, start, end)
            return
        at = low
        while at < high:
            at.prefix = at.row
            if key < self.key_count:
                at.prefix = row_prefix(self.keys + key, at.row, self.nulls_last, offset)
            at += 1
        self.sort_by_prefix(low, high, start, end, key, offset)


cdef Py_ssize_t next_candidate(const SortKey *key, const uint64_t *by_code, Entry bar,
                               Py_ssize_t row) noexcept:
    """Skip rows that follow `bar` by their first value alone, as most do."""
    cdef const double *numbers = key.column.numbers
    cdef const uint32_t *codes = key.column.codes
    cdef Py_ssize_t end = key.column.length
    cdef double limit, direction = -1 if key.descends else 1
    if key.column.is_numeric:
        limit = direction * numbers[bar.row]
        while row < end and direction * numbers[row] > limit:
            row += 1
    elif by_code != NULL:
        while row < end and by_code[codes[row]] > bar.prefix:
            row += 1
    return row


def leading(list keys not None, Py_ssize_t count, bint nulls_last=False, Py_ssize_t start=0):
    """The first `count` rows by some (column, descends) pairs, without the first `start`.

    Expected O(rows + M log M) for M results
    """
    cdef Sorter sorter = Sorter(keys, nulls_last)
    cdef SortKey key = sorter.keys[0]
    cdef Py_ssize_t i, held = 0
    cdef Entry entry, bar = Entry(UINT64_MAX, 0)
    cdef bint has_bar = False
    cdef uint64_t *by_code = NULL
    count = min(count, sorter.length)
    if not 0 <= start < count:
        return new_rows(0)
    cdef Py_ssize_t capacity = min(2 * count + SPARE_ENTRIES, sorter.length + 1)
    if count * FULL_SORT_DIVISOR >= sorter.length:
        capacity = sorter.length + 1
    cdef Entry *entries = <Entry *>allocate(capacity * sizeof(Entry))
    sorter.entries = entries
    column = keys[0][0]
    if type(column) is Coded and 2 * len(column.dictionary) < sorter.length:
        by_code = <uint64_t *>allocate(len(column.dictionary) * sizeof(uint64_t))
        sorter.code_prefixes = by_code
        for i, value in enumerate((<Coded>column).dictionary):
            by_code[i] = object_prefix(value, key.descends, nulls_last, 0)
    i = -1
    while True:
        i += 1
        if has_bar:
            i = next_candidate(&key, by_code, bar, i)
        if i == sorter.length:
            break
        entry.row = i
        if by_code != NULL:
            entry.prefix = by_code[key.column.codes[i]]
        else:
            entry.prefix = row_prefix(&key, i, nulls_last, 0)
        if entry.prefix > bar.prefix or (has_bar and not sorter.precedes(entry, bar)):
            continue
        entries[held] = entry
        held += 1
        if held == capacity:
            sorter.sort(entries, entries + held, entries + count - 1, entries + count)
            held, bar, has_bar = count, entries[count - 1], True
    sorter.sort_by_prefix(entries, entries + held, entries + start, entries + count, 0, 0)
    cdef array rows = new_rows(count - start)
    for i in range(count - start):
        rows.data.as_uints[i] = entries[start + i].row
    return rows


def first_of_groups(list keys not None, array groups not None, Py_ssize_t count):
    """The first row of each of `count` non-empty groups, with nulls last. O(rows)"""
    cdef Sorter sorter = Sorter(keys, True)
    cdef const uint32_t *group = rows_of(groups, sorter.length, count)
    cdef array rows = new_rows(count)
    cdef uint32_t *best = rows.data.as_uints
    cdef Py_ssize_t i
    if count:
        memset(best, 0xFF, count * sizeof(uint32_t))
    for i in range(sorter.length):
        if best[group[i]] == UINT32_MAX or sorter.row_precedes(i, best[group[i]]):
            best[group[i]] = i
    return rows


def quantiles(array groups not None, Py_ssize_t count, array numbers not None, double fraction):
    """The nearest-rank quantile of each group's numbers; NaN without any. Expected O(rows)"""
    if not 0 <= fraction <= 1:
        raise ValueError("the fraction must be from 0 to 1")
    cdef Sorter sorter = Sorter([(numbers, False)], False)
    cdef const double *number = numbers_of(numbers, sorter.length)
    cdef const uint32_t *group = rows_of(groups, sorter.length, count)
    cdef array bounds = new_rows(count + 1), found = new_numbers(count)
    cdef uint32_t *starts = bounds.data.as_uints
    cdef Entry *low
    cdef Entry *wanted
    cdef Py_ssize_t i, size
    sorter.entries = <Entry *>allocate(sorter.length * sizeof(Entry))
    for i in range(sorter.length):
        starts[group[i]] += 1
    for i in range(count):
        starts[i + 1] += starts[i]
    for i in range(sorter.length):
        starts[group[i]] -= 1
        sorter.entries[starts[group[i]]] = Entry(number_prefix(number[i], False), i)
    for i in range(count):
        low, size = sorter.entries + starts[i], starts[i + 1] - starts[i]
        found.data.as_doubles[i] = NAN
        if size:
            wanted = low + max(<Py_ssize_t>ceil(fraction * size) - 1, 0)
            sorter.sort_by_prefix(low, low + size, wanted, wanted + 1, 0, 0)
            found.data.as_doubles[i] = number[wanted.row]
    return found
