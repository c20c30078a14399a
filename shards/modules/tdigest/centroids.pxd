"""The arithmetic of Dunning's merging t-digest: compressing centroids, and estimating from them.

Replies equal RedisBloom's to the last digit, so the order of floating-point operations matters.
"""

from libc.math cimport M_PI, NAN, INFINITY, ceil, floor, isfinite, log
from libc.stdint cimport int64_t, uint32_t
from libc.stdlib cimport qsort
from libc.string cimport memcmp

cdef enum:
    SORT_DEPTH_MAX = 96

cdef struct Centroid:
    double mean
    int64_t weight

cdef struct Summary:            # compressed centroids, sorted by mean
    const Centroid *nodes
    uint32_t count
    double weight
    double least
    double greatest


cdef inline uint32_t capacity_of(uint32_t compression) noexcept nogil:
    return 6 * compression + 10


cdef inline void swap(Centroid *one, Centroid *other) noexcept nogil:
    one[0], other[0] = other[0], one[0]


cdef inline int compare(const void *one, const void *other) noexcept nogil:
    cdef double left = (<const Centroid *>one).mean, right = (<const Centroid *>other).mean
    return (left > right) - (left < right) or memcmp(one, other, sizeof(Centroid))


cdef inline void sort(Centroid *nodes, size_t count, double bound, int depth) noexcept nogil:
    """Quicksort by mean, none of which is below `bound`. O(n log n)

    The order of equal means decides which centroids merge. Lomuto partitions around the middle
    element give RedisBloom's order. A pivot at the bound needs no scan, so duplicates are cheap.
    """
    cdef size_t i, smaller
    cdef bint is_smaller
    cdef double pivot
    while count > 2:
        if depth == SORT_DEPTH_MAX:
            qsort(nodes, count, sizeof(Centroid), compare)
            return
        swap(&nodes[(count - 1) // 2], &nodes[count - 1])
        pivot, smaller = nodes[count - 1].mean, 0
        if pivot > bound:
            depth += 1
            for i in range(count - 1):      # without a branch, which would be unpredictable
                is_smaller = nodes[i].mean < pivot
                swap(&nodes[i - ((i - smaller) & -<size_t>is_smaller)], &nodes[i])
                smaller += is_smaller
            sort(nodes, smaller, bound, depth)
        swap(&nodes[smaller], &nodes[count - 1])
        nodes += smaller + 1
        count -= smaller + 1
        bound = pivot
    if count == 2 and nodes[0].mean > nodes[1].mean:
        swap(&nodes[0], &nodes[1])


cdef inline void absorb(Centroid *node, const Centroid *above) noexcept nogil:
    node.weight += above.weight
    cdef double share, mean = node.mean + (above.mean - node.mean) * above.weight / node.weight
    if not isfinite(mean):
        share = <double>above.weight / node.weight
        mean = max(node.mean, node.mean * (1 - share) + above.mean * share)
    node.mean = min(mean, above.mean)


cdef inline uint32_t merge_neighbours(Centroid *nodes, uint32_t count, double total,
                                      double scale) noexcept nogil:
    """Grow each centroid while its scaled weight is within q(1 - q) at both of its ends."""
    cdef double below = 0, joined, first, last
    cdef uint32_t i, kept = 0
    for i in range(1, count):
        joined = <double>nodes[kept].weight + <double>nodes[i].weight
        # Sums beyond 2^53 may round to more than the total, and then no scale would merge.
        first, last = min(below / total, 1.0), min((below + joined) / total, 1.0)
        if joined * scale <= first * (1 - first) and joined * scale <= last * (1 - last):
            absorb(&nodes[kept], &nodes[i])
        else:
            below += nodes[kept].weight
            kept += 1
            nodes[kept] = nodes[i]
    return kept + 1


cdef inline uint32_t compress(Centroid *nodes, uint32_t count, double total,
                              uint32_t compression) noexcept nogil:
    """Sort and merge in place. Returns the new count, which leaves room to add. O(n log n)"""
    if count < 2:
        return count
    sort(nodes, count, -INFINITY, 0)
    cdef double scale = compression / (2 * M_PI * total * log(total))
    count = merge_neighbours(nodes, count, total, scale)
    while count >= capacity_of(compression) - 1:    # only with extreme weights
        scale /= 2
        count = merge_neighbours(nodes, count, total, scale)
    return count


# Estimates. A centroid's weight is spread around its mean, unless it is a single observation.
# Each takes O(centroids), and is NaN for an empty summary.

cdef inline double point_mass(const Centroid *node) noexcept nogil:
    """The weight on either side of the mean that takes no part in interpolation."""
    return 0.5 if node.weight == 1 else 0


cdef inline double half(const Centroid *node) noexcept nogil:
    return <double>node.weight / 2


cdef inline double tail_value(const Centroid *node, double extreme, double rank) noexcept nogil:
    """Interpolate between the extreme, which is one observation, and the outermost centroid."""
    if rank <= 1:
        return extreme
    return extreme + (rank - 1) / (half(node) - 1) * (node.mean - extreme)


cdef inline double quantile(const Summary *summary, double fraction) noexcept nogil:
    if summary.count < 2:
        return summary.nodes.mean if summary.count else NAN
    cdef const Centroid *left = summary.nodes
    cdef const Centroid *last = left + summary.count - 1
    cdef double rank = fraction * summary.weight, at = half(left), gap, before, after, value
    if rank < max(at, 1.0):
        return tail_value(left, summary.least, rank)
    if rank > summary.weight - 1 or (last.weight > 1 and summary.weight - rank <= half(last)):
        return tail_value(last, summary.greatest, summary.weight - rank)
    while left < last:
        gap = half(left) + half(left + 1)
        if at + gap > rank:
            before = rank - at - point_mass(left)
            after = at + gap - rank - point_mass(left + 1)
            if before < 0 or after <= 0:
                return left.mean if before < 0 else left[1].mean
            value = (left.mean * after + left[1].mean * before) / (after + before)
            return max(left.mean, value) if value < left[1].mean else left[1].mean
        at += gap
        left += 1
    return summary.greatest


cdef inline double tail_weight(const Centroid *node, double extreme, double value) noexcept nogil:
    if value == extreme:
        return 0.5
    return 1 + (value - extreme) / (node.mean - extreme) * (half(node) - 1)


cdef inline double cdf(const Summary *summary, double value) noexcept nogil:
    """The fraction of observations below the value, plus half of those equal to it."""
    if summary.count == 0:
        return NAN
    if not summary.least <= value <= summary.greatest:
        return value > summary.greatest
    if summary.count == 1:
        return 0.5
    cdef const Centroid *left = summary.nodes
    cdef const Centroid *last = left + summary.count - 1
    cdef double below = 0, equal = 0, spread, part
    if value < left.mean:
        return tail_weight(left, summary.least, value) / summary.weight
    if value > last.mean:
        return 1 - tail_weight(last, summary.greatest, value) / summary.weight
    while left < last and left.mean < value and left[1].mean <= value:
        below += left.weight
        left += 1
    if left == last:
        return 1 - 0.5 / summary.weight
    if left.mean == value:
        while left <= last and left.mean == value:
            equal += left.weight
            left += 1
        return (below + equal / 2) / summary.weight
    spread = half(left) + half(left + 1) - point_mass(left) - point_mass(left + 1)
    part = spread * (value - left.mean) / (left[1].mean - left.mean)
    if not isfinite(part):
        part = spread * ((value / 2 - left.mean / 2) / (left[1].mean / 2 - left.mean / 2))
    return (below + half(left) + point_mass(left) + part) / summary.weight


cdef inline double trimmed_mean(const Summary *summary, double low, double high) noexcept nogil:
    if summary.count < 2:
        return summary.nodes.mean if summary.count else NAN
    cdef double first = floor(summary.weight * low), end = ceil(summary.weight * high)
    cdef double below = 0, total = 0, counted = 0, weight, inside
    cdef uint32_t i
    for i in range(summary.count):
        weight = summary.nodes[i].weight
        inside = min(max(weight - max(first - below, 0.0), 0.0), max(end - below, 0.0))
        total += summary.nodes[i].mean * inside
        counted += inside
        below += weight
        if below >= end:
            break
    return total / counted
