"""Finds the best completions of a prefix by branch and bound, with RediSearch's scores.

Equal scores are ordered by text. The texts of a subtree lie between two of its ancestors', and so
begin with what those have in common. A fuzzy search skips the subtree if that is too far off.
"""

from libc.math cimport exp, sqrt
from libc.stdint cimport INT32_MAX, uint32_t
from libc.stdlib cimport qsort

from protocol.buffer cimport Buffer, buffer_append
from shards.modules.suggestions.dictionary cimport (
    Bytes, Dictionary, Node, compare_texts, folded, take_character, text_of,
)

cdef enum:
    PREFIX_BYTES_MAX = 200
    PREFIX_CHARACTERS_MAX = 100
    HEAD_CHARACTERS_MAX = 101   # with one that a typo has left out
    TOO_FAR = 2                 # edits

cdef struct Head:               # the first characters of a text, folded
    const Node *node
    int n
    uint32_t codes[HEAD_CHARACTERS_MAX]

cdef struct Candidate:
    const Node *node
    float score

cdef struct Completion:
    Head prefix
    int prefix_bytes
    bint is_fuzzy
    size_t wanted
    Buffer found                # at most twice as many Candidates as are wanted
    Candidate cutoff            # the last one wanted so far; no node while there are too few


cdef inline void read_head(Head *head, Bytes text, int limit) noexcept nogil:
    head.n = 0
    while text.n and head.n < limit:
        head.codes[head.n] = folded(take_character(&text))
        head.n += 1


cdef inline int shared_length(const uint32_t *one, const uint32_t *other, int n) noexcept nogil:
    cdef int i = 0
    while i < n and one[i] == other[i]:
        i += 1
    return i


cdef inline int prefix_order(const Head *head, const Head *prefix) noexcept nogil:
    """Negative if a text is before those with the prefix, and positive if it is after them."""
    cdef int i = shared_length(head.codes, prefix.codes, min(head.n, prefix.n))
    if i == prefix.n:
        return 0
    return -1 if i == head.n or head.codes[i] < prefix.codes[i] else 1


cdef inline bint continues(const Head *prefix, int start, const uint32_t *codes, int n,
                           bint is_open) noexcept nogil:
    cdef int rest = prefix.n - start, known = min(rest, n)
    return (is_open or n >= rest) and shared_length(&prefix.codes[start], codes, known) >= known


cdef inline int distance(const Head *prefix, const uint32_t *codes, int n,
                         bint is_open) noexcept nogil:
    """The edits, up to TOO_FAR, that give a text the prefix. `is_open`: anything may follow it."""
    cdef int i = shared_length(codes, prefix.codes, min(n, prefix.n))
    if i == prefix.n or (i == n and is_open):
        return 0
    if (continues(prefix, i + 1, codes + i, n - i, is_open)
            or continues(prefix, i + 1, codes + i + 1, n - i - 1, is_open)
            or continues(prefix, i, codes + i + 1, n - i - 1, is_open)):
        return 1
    return TOO_FAR


cdef inline float weighted(float score, int edits, int length_difference) noexcept nogil:
    if edits:
        score = score * exp(-2.0)
    return score / sqrt(1 + max(length_difference, -length_difference))


cdef inline bint is_folded(Bytes text) noexcept nogil:
    cdef uint32_t code
    while text.n:
        code = take_character(&text)
        if code != folded(code):
            return False
    return True


cdef inline int by_rank(const void *first, const void *second) noexcept nogil:
    cdef const Candidate *one = <const Candidate *>first
    cdef const Candidate *other = <const Candidate *>second
    if one.score == other.score:
        return compare_texts(text_of(one.node), text_of(other.node))
    return -1 if one.score > other.score else 1


cdef inline size_t keep_best(Completion *search) noexcept nogil:
    cdef size_t count = search.found.used // sizeof(Candidate)
    if count:
        qsort(search.found.data, count, sizeof(Candidate), by_rank)
    if count >= search.wanted:
        search.found.used = search.wanted * sizeof(Candidate)
        search.cutoff = (<Candidate *>search.found.data)[search.wanted - 1]
    return min(count, search.wanted)


cdef inline void consider(Completion *search, const Head *head) noexcept nogil:
    cdef const Node *node = head.node
    cdef int edits = distance(&search.prefix, head.codes, head.n, False)
    if edits > search.is_fuzzy:
        return
    cdef Candidate candidate = Candidate(node, node.score)
    if edits == 0 and head.n == search.prefix.n and is_folded(text_of(node)):
        candidate.score = INT32_MAX
    # RediSearch compares the text's characters with the prefix's bytes.
    candidate.score = weighted(candidate.score, edits, node.characters - search.prefix_bytes)
    if search.cutoff.node == NULL or by_rank(&candidate, &search.cutoff) < 0:
        buffer_append(&search.found, &candidate, sizeof(candidate))
        if search.found.used == 2 * search.wanted * sizeof(Candidate):
            keep_best(search)


cdef inline bint is_promising(const Completion *search, const Node *node, const Head *low,
                              const Head *high) noexcept nogil:
    """Whether a subtree may have a match that ranks before the cutoff."""
    cdef int after = -1 if low.node == NULL else prefix_order(low, &search.prefix)
    cdef int edits = after > 0 or (high.node != NULL and prefix_order(high, &search.prefix) < 0)
    if edits and (not search.is_fuzzy or TOO_FAR == distance(
            &search.prefix, low.codes, shared_length(low.codes, high.codes, min(low.n, high.n)),
            True)):
        return False
    if search.cutoff.node == NULL or (edits == 0 and node.characters_min <= search.prefix.n):
        return True             # the prefix itself ranks first, whatever its score
    cdef Candidate best = Candidate(low.node, weighted(
        max(node.score_max, 0), edits, max(node.characters_min - search.prefix_bytes, 0)))
    if low.node == NULL:
        return best.score >= search.cutoff.score
    return by_rank(&best, &search.cutoff) < 0


cdef inline void visit(Completion *search, const Node *node, const Head *low,
                       const Head *high) noexcept nogil:
    cdef Head head
    if node == NULL or not is_promising(search, node, low, high):
        return
    head.node = node
    read_head(&head, text_of(node), search.prefix.n + 1)
    consider(search, &head)
    cdef const Node *left = node.children[0]
    cdef const Node *right = node.children[1]
    if left != NULL and right != NULL and right.score_max > left.score_max:
        visit(search, right, &head, high)
        visit(search, left, low, &head)
    else:
        visit(search, left, low, &head)
        visit(search, right, &head, high)


cdef inline size_t complete(Completion *search, const Dictionary *dictionary) noexcept nogil:
    """Fill `found`, best first, and return its count. Typically O(wanted x log n)"""
    cdef Head unbounded
    unbounded.node = NULL
    unbounded.n = 0
    visit(search, dictionary.root, &unbounded, &unbounded)
    return keep_best(search)
