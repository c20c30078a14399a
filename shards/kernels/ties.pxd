"""Orders equal entries as Redis does, and tells whether their order matters to a result.

Redis sorts a whole result with libc's qsort, which is stable in glibc, as `rank` is. For a part of
a result, as with LIMIT or COUNT, it has a quicksort of its own. That is not stable, but it is
deterministic, and Redis replicates the command. So its replica must reorder ties the same way.

Both functions take the entries and `tie` of ranking.pxd, and a range from `start` to `end` - 1.
"""

from shards.kernels.ranking cimport Ranked, Tie

# Put the entries that belong in the range there, in order. The others stay on their side of it.
# O(count + n log n) on average, for n entries in the range.
cdef void sort_range(Ranked *entries, size_t count, size_t start, size_t end,
                     Tie tie) noexcept nogil
# Whether an entry in the range, which must be sorted, is equal to any other entry. O(count)
cdef bint has_ties(const Ranked *entries, size_t count, size_t start, size_t end,
                   Tie tie) noexcept nogil
