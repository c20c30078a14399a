"""See ties.pxd.

The sort is that of Bentley and McIlroy, "Engineering a Sort Function" (1993). Its thresholds,
pivots and swaps all decide the order of ties, so none of them can be tuned
(tests/differential/test_ties.py).
"""

from shards.kernels.ranking cimport Ranked, Tie

cdef enum:
    PARTITION_MIN = 7           # fewer entries are sorted by insertion
    MEDIAN_OF_3_MIN = 8
    MEDIAN_OF_9_MIN = 41


cdef inline int compare(const Ranked *a, const Ranked *b, Tie tie) noexcept nogil:
    if a.key != b.key:
        return -1 if a.key < b.key else 1
    return 0 if tie == NULL else tie(a.item, b.item)


cdef inline void exchange(Ranked *a, Ranked *b, size_t count) noexcept nogil:
    cdef size_t i
    for i in range(count):
        a[i], b[i] = b[i], a[i]


cdef inline Ranked *median(Ranked *a, Ranked *b, Ranked *c, Tie tie) noexcept nogil:
    cdef bint ascends = compare(a, b, tie) < 0
    if (compare(b, c, tie) if ascends else compare(c, b, tie)) < 0:
        return b
    return c if ascends == (compare(a, c, tie) < 0) else a


cdef inline Ranked *choose_pivot(Ranked *entries, size_t count, Tie tie) noexcept nogil:
    cdef Ranked *middle = entries + count // 2
    cdef Ranked *last = entries + count - 1
    cdef size_t step = count // 8
    if count < MEDIAN_OF_3_MIN:
        return middle
    if count < MEDIAN_OF_9_MIN:
        return median(entries, middle, last, tie)
    return median(median(entries, entries + step, entries + 2 * step, tie),
                  median(middle - step, middle, middle + step, tie),
                  median(last - 2 * step, last - step, last, tie), tie)


cdef (size_t, size_t) partition(Ranked *entries, size_t count, Tie tie) noexcept nogil:
    """Arrange the entries as lower than, equal to and higher than a pivot. Count the outer groups.

    Equal entries gather at both ends during the scan, and then move to the middle.
    """
    cdef size_t left = 1, right = count, front = 1, back = count
    cdef int order
    exchange(entries, choose_pivot(entries, count, tie), 1)
    while left < right:
        order = compare(entries + left, entries, tie)
        if order == 0:
            exchange(entries + front, entries + left, 1)
            front += 1
        elif order > 0:
            while left < right and (order := compare(entries + right - 1, entries, tie)) >= 0:
                right -= 1
                if order == 0:
                    back -= 1
                    exchange(entries + right, entries + back, 1)
            if left == right:
                break
            right -= 1
            exchange(entries + left, entries + right, 1)
        left += 1
    cdef size_t lower = left - front, higher = back - left
    cdef size_t moved = min(front, lower)
    exchange(entries, entries + left - moved, moved)
    moved = min(count - back, higher)
    exchange(entries + left, entries + count - moved, moved)
    return lower, higher


cdef void sort_part(Ranked *entries, size_t count, const Ranked *start, const Ranked *end,
                    Tie tie) noexcept nogil:
    """Only the smaller side of a pivot recurses, so the depth is O(log count) for any input."""
    cdef size_t lower, higher, i, at
    while entries < end and start < entries + count:
        if count < PARTITION_MIN:
            for i in range(1, count):
                at = i
                while at and compare(entries + at - 1, entries + at, tie) > 0:
                    exchange(entries + at - 1, entries + at, 1)
                    at -= 1
            return
        lower, higher = partition(entries, count, tie)
        if lower < higher:
            sort_part(entries, lower, start, end, tie)
            entries += count - higher
        else:
            sort_part(entries + count - higher, higher, start, end, tie)
        count = max(lower, higher)


cdef void sort_range(Ranked *entries, size_t count, size_t start, size_t end,
                     Tie tie) noexcept nogil:
    if start < end:
        sort_part(entries, count, entries + start, entries + end, tie)


cdef bint has_ties(const Ranked *entries, size_t count, size_t start, size_t end,
                   Tie tie) noexcept nogil:
    cdef size_t i, nearest
    if start == end:
        return False
    for i in range(count):
        nearest = start if i < start else min(i, end) - 1
        if i != start and compare(entries + i, entries + nearest, tie) == 0:
            return True
    return False
