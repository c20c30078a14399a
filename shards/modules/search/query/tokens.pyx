"""Finds a query's words in a document's text, which it splits as fields/words does."""

from shards.modules.search.fields.words import fold, unescape

cimport cython
from cpython.array cimport array, clone, resize_smart
from libc.stdint cimport uint8_t, uint32_t

cdef enum:
    FILTER_POWER = 14           # the filter has 2 to the power of this many bits
    FILTER_BYTES = 2048
    BYTES_PER_CHECK = 1 << 16
    TOKENS_PER_CHECK = 1024     # as limits.ITEMS_PER_CHECK

cdef array NO_OFFSETS = array("I")
cdef uint8_t FOLDED[256]        # 0 for a separator
for byte in range(256):
    FOLDED[byte] = bytes([byte]).lower()[0] if byte > 127 or chr(byte).isalnum() else 0
FOLDED[ord("_")] = ord("_")


cdef inline uint32_t bit_of(const uint8_t *word, size_t size) noexcept:
    """A hash of the length and of three bytes, which takes no loop."""
    cdef uint32_t code = (FOLDED[word[0]] << 24 | FOLDED[word[size // 2]] << 16
                          | FOLDED[word[size - 1]] << 8 | <uint8_t>size)
    return code * 0x9e3779b1U >> 32 - FILTER_POWER


cdef array split(const uint8_t *text, size_t size, check):
    """The offsets at which tokens start and end. Only a backslash takes a branch."""
    cdef array bounds = clone(NO_OFFSETS, 0, False)
    cdef uint32_t *offsets
    cdef size_t end, at = 0, count = 0
    cdef bint is_word, was_word = False
    while at < size:
        if at:
            check()
        end = min(at + BYTES_PER_CHECK, size)
        resize_smart(bounds, count + end - at + 1)
        offsets = bounds.data.as_uints
        while at < end:
            offsets[count] = at
            is_word = FOLDED[text[at]] != 0
            if text[at] == c"\\" and at + 1 < size:
                is_word = True
                at += 1
            count += is_word != was_word
            was_word = is_word
            at += 1
        offsets[count] = size
    resize_smart(bounds, count + was_word)
    return bounds


cdef inline bint is_plain(const uint8_t *word, size_t size) noexcept:
    cdef uint8_t byte
    for byte in word[:size]:
        if byte >= 0x80 or byte == c"\\":
            return False
    return True


@cython.final
cdef class WordFinder:
    """A Bloom filter rules out most ASCII words without creating an object for them."""

    cdef set words
    cdef uint8_t bits[FILTER_BYTES]

    def __cinit__(self, set words not None):
        cdef bytes word
        cdef uint32_t bit
        self.words = words
        for word in words:
            if word:
                bit = bit_of(word, len(word))
                self.bits[bit // 8] |= 1 << bit % 8

    def scan(self, bytes text not None, check):
        """Each token's start and end in one array, and the numbers of the hits. O(length)"""
        cdef array bounds = split(text, len(text), check)
        cdef const uint32_t *offsets = bounds.data.as_uints
        cdef bint all_plain = text.isascii() and b"\\" not in text
        cdef const uint8_t *word
        cdef size_t number, size
        cdef uint32_t bit
        cdef list hits = []
        for number in range(<size_t>len(bounds) // 2):
            if number and number % TOKENS_PER_CHECK == 0:
                check()
            word = <const uint8_t *>text + offsets[2 * number]
            size = offsets[2 * number + 1] - offsets[2 * number]
            bit = bit_of(word, size)
            if self.bits[bit // 8] >> bit % 8 & 1 or not (all_plain or is_plain(word, size)):
                if fold(unescape(word[:size])) in self.words:
                    hits.append(number)
        return bounds, hits
