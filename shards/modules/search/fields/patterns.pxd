"""Wildcard and fuzzy matching of one term. Both count UTF-8 characters, not bytes."""

from libc.stdint cimport uint8_t, uint16_t, uint32_t, uint64_t

cdef enum:                      # the elements of a pattern, besides literal bytes
    ANY_CHARACTER = 256
    ANY_BYTES = 257

cdef enum:
    BYTES_PER_CHECK = 1 << 15   # that are compared between two calls of `check`

cdef struct Text:
    const uint8_t *start
    const uint8_t *end


cdef inline bint is_continuation(uint8_t byte) noexcept:
    return byte & 0xc0 == 0x80


cdef inline uint32_t take_character(Text *text) noexcept:
    """Consume a character, and return its bytes as a number. An invalid byte is a character."""
    cdef uint32_t character = text.start[0]
    cdef int at, size = 1
    if 0xc2 <= character <= 0xf4:
        size = 2 + (character >= 0xe0) + (character >= 0xf0)
        for at in range(1, size):
            if text.start + at == text.end or not is_continuation(text.start[at]):
                character, size = text.start[0], 1
                break
            character = character << 8 | text.start[at]
    text.start += size
    return character


cdef inline int count_work(size_t *work, size_t size, check) except -1:
    work[0] += size
    if work[0] > BYTES_PER_CHECK:
        work[0] = 0
        check()
    return 0


cdef inline bint matches_pattern(const uint16_t *pattern, size_t size, Text text, size_t *work,
                                 check) except -1:
    """Only the latest asterisk is ever retried. O(pattern * text)"""
    cdef size_t at = 0, after_star = 0
    cdef const uint8_t *retry = NULL
    while text.start < text.end:
        if at < size and pattern[at] == text.start[0]:
            text.start += 1
        elif at < size and pattern[at] == ANY_BYTES:
            after_star, retry = at + 1, text.start
            if after_star == size:
                return True
        elif at < size and pattern[at] == ANY_CHARACTER and not is_continuation(text.start[0]):
            text.start += 1
            while text.start < text.end and is_continuation(text.start[0]):
                text.start += 1
        elif retry == NULL:
            return False
        else:
            count_work(work, text.start - retry, check)
            retry += 1
            at, text.start = after_star, retry
            continue
        at += 1
    while at < size and pattern[at] == ANY_BYTES:
        at += 1
    return at == size


cdef inline bint within_distance(Text one, Text other, int limit) noexcept:
    """Whether at most `limit` edits turn one text into the other. O(3^limit * length)"""
    cdef Text rest = one, other_rest = other
    while one.start < one.end and other.start < other.end:
        if take_character(&rest) != take_character(&other_rest):
            return limit > 0 and (within_distance(rest, other_rest, limit - 1)
                                  or within_distance(rest, other, limit - 1)
                                  or within_distance(one, other_rest, limit - 1))
        one, other = rest, other_rest
    rest = one if one.start < one.end else other
    while limit and rest.start < rest.end:
        take_character(&rest)
        limit -= 1
    return rest.start == rest.end


cdef inline uint64_t character_bit(uint32_t character) noexcept:
    return 1ULL << (character & 31)


cdef inline uint64_t pair_bit(uint32_t previous, uint32_t character) noexcept:
    cdef uint32_t pair = (previous * 0x01000193U + character) * 0x9e3779b1U
    return 1ULL << (32 + (pair >> 27))


cdef inline uint64_t signature_of(Text text) noexcept:
    """Two 32-bit Bloom filters: of the characters, and above it, of the adjacent pairs."""
    cdef uint64_t signature = 0
    cdef uint32_t character, previous = 0
    while text.start < text.end:
        character = take_character(&text)
        signature |= character_bit(character) | pair_bit(previous, character)
        previous = character
    return signature


cdef inline uint32_t without_lowest(uint32_t bits, bint applies) noexcept:
    return bits & (bits - <uint32_t>applies)


cdef inline bint may_lose(uint32_t characters, uint32_t pairs, int edits) noexcept:
    """Whether 1 to 3 edits can clear these bits. Each removes one character and two pairs.

    It has no branch, so that a loop around it is vectorized.
    """
    characters = without_lowest(without_lowest(characters, True), edits > 1)
    characters = without_lowest(characters, edits > 2)
    pairs = without_lowest(without_lowest(pairs, True), True)
    pairs = without_lowest(without_lowest(pairs, edits > 1), edits > 1)
    pairs = without_lowest(without_lowest(pairs, edits > 2), edits > 2)
    return characters | pairs == 0


cdef inline bint may_become(uint64_t signature, uint64_t other, int edits) noexcept:
    cdef uint64_t lost = signature & ~other
    return may_lose(<uint32_t>lost, lost >> 32, edits)
