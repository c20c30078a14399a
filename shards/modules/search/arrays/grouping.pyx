"""Numbers the distinct values of columns, and reduces numbers by group. All are O(rows).

A numbering is a pair of arrays: each row's group, and each group's first row.
"""

from cpython.array cimport array, resize
from cpython.mem cimport PyMem_Calloc, PyMem_Free
from libc.math cimport INFINITY, NAN, isfinite
from libc.stdint cimport uint32_t, uint64_t

from shards.modules.search.arrays.columns cimport (
    Coded, bits_of, is_gap, new_numbers, new_rows, numbers_of, rows_of,
)

import os

from shards.modules.search.arrays.columns import row_range, take, to_list

cdef enum:
    TABLE_BITS_MIN = 10
    SUM_LEVELS = 3

ctypedef struct Keys:       # either numbers, or one or two arrays of codes
    const double *numbers
    const uint32_t *low
    const uint32_t *high
    bint is_exact

cdef uint64_t HASH_SEED = int.from_bytes(os.urandom(8), "little")


cdef inline uint64_t key_at(const Keys *keys, Py_ssize_t row) noexcept:
    if keys.numbers == NULL:
        return keys.low[row] | (<uint64_t>keys.high[row] << 32 if keys.high != NULL else 0)
    cdef double number = keys.numbers[row]
    if keys.is_exact or is_gap(number):
        return bits_of(number)
    return bits_of(number + 0.0 if number == number else NAN)


cdef inline uint32_t *find_slot(uint32_t *table, int bits, const Keys *keys,
                                const uint32_t *firsts, Py_ssize_t row) noexcept:
    """Linear probing. A slot holds a group's number plus 1, or 0."""
    cdef uint64_t key = key_at(keys, row), at = (key ^ HASH_SEED) * 0x9E3779B97F4A7C15ULL
    at = (at ^ at >> 32) * 0xD6E8FEB86659FD93ULL >> (64 - bits)
    while table[at] and key_at(keys, firsts[table[at] - 1]) != key:
        at = (at + 1) & ((1ULL << bits) - 1)
    return &table[at]


cdef tuple number_keys(Keys keys, Py_ssize_t length):
    cdef array groups = new_rows(length), first_rows = new_rows(length)
    cdef uint32_t *firsts = first_rows.data.as_uints
    cdef uint32_t *table = NULL
    cdef uint32_t *slot
    cdef Py_ssize_t row, group, count = 0, capacity = 0
    cdef int bits = TABLE_BITS_MIN - 2
    for row in range(length):
        if count == capacity:
            bits += 2
            capacity = <Py_ssize_t>1 << (bits - 1)
            PyMem_Free(table)
            table = <uint32_t *>PyMem_Calloc(2 * capacity, sizeof(uint32_t))
            if table == NULL:
                raise MemoryError
            for group in range(count):
                find_slot(table, bits, &keys, firsts, firsts[group])[0] = group + 1
        slot = find_slot(table, bits, &keys, firsts, row)
        if not slot[0]:
            firsts[count] = row
            count += 1
            slot[0] = count
        groups.data.as_uints[row] = slot[0] - 1
    PyMem_Free(table)
    resize(first_rows, count)
    return groups, first_rows


cdef tuple number_codes(Coded column):
    cdef Py_ssize_t row, count = 0, length = len(column.codes), limit = len(column.dictionary)
    cdef const uint32_t *codes = column.codes.data.as_uints
    if limit > 8 * length:
        return number_keys(Keys(NULL, codes, NULL, True), length)
    cdef array groups = new_rows(length), firsts = new_rows(limit), by_code = new_rows(limit)
    cdef uint32_t *table = by_code.data.as_uints
    cdef uint32_t *out = groups.data.as_uints
    for row in range(length):
        if not table[codes[row]]:
            firsts.data.as_uints[count] = row
            count += 1
            table[codes[row]] = count
        out[row] = table[codes[row]] - 1
    resize(firsts, count)
    return groups, firsts


cdef identity(value, bint is_exact):
    if type(value) is float:
        if <double>value != <double>value or (is_exact and <double>value == 0):
            return repr(value)
    elif type(value) is tuple:
        return tuple([identity(element, is_exact) for element in <tuple>value])
    elif value is Ellipsis and not is_exact:
        return None
    return value


cdef tuple number_objects(list values, bint is_exact):
    cdef array groups = new_rows(len(values)), firsts = new_rows(len(values))
    cdef dict seen = {}
    cdef Py_ssize_t row
    unused = <object>0
    for row, value in enumerate(values):
        group = seen.setdefault(identity(value, is_exact), unused)
        if group is unused:
            firsts.data.as_uints[len(seen) - 1] = row
            unused = <object>len(seen)
        groups.data.as_uints[row] = group
    resize(firsts, len(seen))
    return groups, firsts


def distinct(column, bint is_exact=False):
    """The numbering of a column. Unless it is exact, -0 is 0 and a missing value is null."""
    cdef Py_ssize_t length = len(column)
    if type(column) is list:
        return number_objects(column, is_exact)
    if type(column) is not Coded:
        return number_keys(Keys(numbers_of(column, length), NULL, NULL, is_exact), length)
    groups, firsts = number_codes(column)
    if column.is_borrowed:      # an index has no duplicates in its dictionaries
        return groups, firsts
    merged, kept = number_objects(to_list(take(column, firsts)), is_exact)
    return take(merged, groups), take(firsts, kept)


def distinct_pairs(array first not None, array second not None):
    """The numbering of the combinations of two arrays of groups."""
    cdef Py_ssize_t length = len(first)
    cdef Keys keys = Keys(NULL, rows_of(first, length, -1), rows_of(second, length, -1), True)
    return number_keys(keys, length)


def tally(array groups not None, Py_ssize_t count, array weights=None):
    """The number of rows in each group, or the sum of their integer weights."""
    cdef Py_ssize_t row, length = len(groups)
    cdef const uint32_t *group = rows_of(groups, length, count)
    cdef const double *weight = NULL
    if weights is not None:
        weight = numbers_of(weights, length)
    cdef array totals = new_numbers(count)
    cdef double *total = totals.data.as_doubles
    for row in range(length):
        total[group[row]] += 1 if weight == NULL else weight[row]
    return totals


def extremes(array groups not None, Py_ssize_t count, array numbers not None, bint is_maximum):
    """The least or greatest number of each group, ignoring NaN."""
    cdef Py_ssize_t row, length = len(groups)
    cdef const uint32_t *group = rows_of(groups, length, count)
    cdef const double *number = numbers_of(numbers, length)
    cdef array found = array("d", [-INFINITY if is_maximum else INFINITY]) * count
    cdef double *best = found.data.as_doubles
    for row in range(length):
        if (number[row] > best[group[row]]) if is_maximum else (number[row] < best[group[row]]):
            best[group[row]] = number[row] + 0.0
    return found


def condense_sums(array groups not None, Py_ssize_t count, array terms not None,
                  array weights=None):
    """Fewer (groups, terms, weights) with exactly the same sums. It ignores NaN.

    Row i is group i's rounded sum, with all its weight. Further rows hold what rounding lost:
    Knuth's TwoSum yields each addition's exact error, which the next level accumulates.
    """
    cdef Py_ssize_t row, level, length = len(groups)
    cdef const uint32_t *group = rows_of(groups, length, count)
    cdef const double *term = numbers_of(terms, length)
    cdef const double *weight = NULL
    if weights is not None:
        weight = numbers_of(weights, length)
    cdef array levels = new_numbers(SUM_LEVELS * count), totals = new_numbers(count)
    cdef double *sums = levels.data.as_doubles
    cdef double *total = totals.data.as_doubles
    cdef double rest, before, after, added, error
    owners, remainders = <object>row_range(0, count), <object>new_numbers(0)
    for row in range(length):
        rest = term[row]
        if rest != rest:
            continue
        total[group[row]] += 1 if weight == NULL else weight[row]
        for level in range(SUM_LEVELS):
            before = sums[level * count + group[row]]
            after = before + rest
            added = after - before
            error = (before - (after - added)) + (rest - added)
            if not isfinite(error):
                break
            sums[level * count + group[row]], rest = after, error
            if rest == 0:
                break
        if rest != 0:
            owners.append(group[row])
            remainders.append(rest)
    for row in range(count, SUM_LEVELS * count):
        if sums[row] != 0:
            owners.append(row % count)
            remainders.append(sums[row])
    return owners, levels[:count] + remainders, totals + new_numbers(len(remainders))


def split(array groups not None, Py_ssize_t count, list values not None):
    """The values of each group, in their order."""
    cdef const uint32_t *group = rows_of(groups, len(values), count)
    cdef list parts = [[] for _ in range(count)]
    cdef Py_ssize_t row
    for row, value in enumerate(values):
        (<list>parts[group[row]]).append(value)
    return parts
