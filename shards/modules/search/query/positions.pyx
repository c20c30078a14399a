"""See positions.pxd."""

from pyroaring import BitMap

cimport cython
from cpython.array cimport array, resize
from libc.math cimport floor, sqrt
from libc.stdint cimport INT64_MAX, int64_t, uint8_t, uint32_t, uint64_t
from libc.string cimport memchr, memset

from protocol.buffer cimport buffer_append, buffer_free, buffer_reserve
from protocol.native cimport load64, prefetch
from shards.modules.search.fields.vocabulary cimport (
    GAP, Document, Vocabulary, document_of, number_at, planes_of,
)

cdef enum:
    VALUE_DISTANCE = 100        # between the values of a JSON array, as in RediSearch
    WORDS_PER_CHECK = 1 << 18
    PREFETCH_DISTANCE = 12

cdef struct FieldText:
    const Document *document    # may be NULL
    int64_t start               # the position of its first word

cdef struct Target:             # the words of one part in one field
    size_t field
    size_t first                # in `numbers`, where they are sorted
    size_t count
    uint64_t low_bytes[4]       # a bit for the lowest byte of each number, and of GAP

cdef struct Part:               # iterates over the positions of some words in the current document
    size_t first_target
    size_t end_target
    size_t target
    uint32_t at                 # the next word to read
    int64_t gaps                # before it
    int64_t position


cdef inline bint contains(const uint32_t *numbers, size_t count, uint32_t number) noexcept:
    cdef size_t half
    while count > 1:
        half = count // 2
        numbers += half if numbers[half] <= number else 0
        count -= half
    return numbers[0] == number


cdef inline bint find_word(Part *part, const Target *target, const uint32_t *numbers,
                           const Document *document) noexcept:
    """Move just past the next of the target's words, if there is one."""
    cdef const uint8_t *low = planes_of(document)
    cdef const uint8_t *found
    cdef uint32_t number, at = part.at
    cdef bint can_skip = target.count == 1 and document.size == document.length
    while at < document.size:
        if can_skip:
            found = <uint8_t *>memchr(low + at, numbers[0] & 0xff, document.size - at)
            if found == NULL:
                break
            at = found - low
        if target.low_bytes[low[at] >> 6] >> (low[at] & 63) & 1:
            number = number_at(document, at)
            part.gaps += number == GAP
            if contains(numbers, target.count, number):
                part.at = at + 1
                return True
        at += 1
    return False


cdef inline int check_if_due(Positions self) except -1:
    if self.work > WORDS_PER_CHECK:
        self.work = 0
        self.check()
    return 0


cdef int advance(Positions self, Part *part) except -1:
    """Move to the part's next position. Returns whether there is one."""
    cdef const Target *target
    cdef const FieldText *text
    check_if_due(self)
    self.work += self.parts.used // sizeof(Part)    # a caller may visit each between two calls
    while part.target < part.end_target:
        target = <Target *>self.targets.data + part.target
        text = <FieldText *>self.texts.data + target.field
        if text.document != NULL:
            self.work += 0 if part.at else text.document.size
            if find_word(part, target, <uint32_t *>self.numbers.data + target.first, text.document):
                part.position = text.start + part.at - 1 + part.gaps * (VALUE_DISTANCE - 1)
                return True
        part.target += 1
        part.at = part.gaps = 0
    return False


cdef inline int rewind(Positions self, Part *part) except -1:
    part.target = part.first_target
    part.at = part.gaps = 0
    return advance(self, part)


cdef void open_document(Positions self, uint32_t id) noexcept:
    cdef const Document *document
    cdef int64_t start = 0
    cdef Py_ssize_t at
    for at in range(len(self.fields)):
        document = document_of(<Vocabulary>self.fields[at], id)
        (<FieldText *>self.texts.data)[at] = FieldText(document, start)
        start += self.field_distance
        if document != NULL:
            start += document.length + <int64_t>(document.size - document.length) * VALUE_DISTANCE


cdef int prefetch_document(Positions self, uint32_t id) except -1:
    cdef const Document *document
    for field in self.fields:
        document = document_of(<Vocabulary>field, id)
        if document != NULL:
            prefetch(planes_of(document))
            prefetch(planes_of(document) + document.size // 2)
            prefetch(planes_of(document) + document.size)
    return 0


cdef inline bint may_have_pair(const Document *document, uint8_t first, uint8_t second) noexcept:
    """False only if no two adjacent numbers end in these bytes. It tests eight at a time."""
    cdef const uint8_t *low = planes_of(document)
    cdef uint64_t differences, zeros = 0, ones = 0x0101010101010101ULL
    cdef size_t step, at
    if document.size <= 8:
        return True
    for step in range((document.size + 6) // 8):
        at = min(8 * step, document.size - 9U)
        differences = (load64(low + at) ^ ones * first) | (load64(low + at + 1) ^ ones * second)
        zeros |= (differences - ones) & ~differences
    return zeros & ones << 7 != 0


cdef bint may_start_phrase(Positions self) noexcept:
    """Rules out most documents in which the second part never directly follows the first."""
    cdef const Part *parts = <Part *>self.parts.data
    cdef const Target *targets = <Target *>self.targets.data
    cdef const uint32_t *numbers = <uint32_t *>self.numbers.data
    cdef const Document *document
    cdef size_t one = 0, other = parts[1].first_target
    while one < parts[0].end_target and other < parts[1].end_target:
        if targets[other].field < targets[one].field:
            other += 1
            continue
        document = (<FieldText *>self.texts.data)[targets[one].field].document
        if targets[other].field == targets[one].field and document != NULL:
            self.work += document.size
            if targets[one].count > 1 or targets[other].count > 1 or may_have_pair(
                    document, numbers[targets[one].first], numbers[targets[other].first]):
                return True
        one += 1
    return False


cdef int has_window(Positions self, int64_t span, bint in_order) except -1:
    """Whether the current document has all parts within `span` positions."""
    cdef Part *parts = <Part *>self.parts.data
    cdef Part *first
    cdef size_t at, count = self.parts.used // sizeof(Part)
    cdef int64_t last
    for at in range(count):
        if not rewind(self, parts + at):
            return False
    while True:
        first, last = parts, parts.position
        for at in range(1, count):
            while in_order and parts[at].position <= last:
                if not advance(self, parts + at):
                    return False
            last = max(last, parts[at].position)
            if parts[at].position < first.position:
                first = parts + at
        if last - first.position <= span:
            return True
        if not advance(self, first):
            return False


cdef int64_t distance(Positions self, Part *one, Part *other) except -1:
    """Between the nearest occurrences of two parts; 0 if either is missing."""
    cdef int64_t nearest = INT64_MAX
    if not (rewind(self, one) and rewind(self, other)):
        return 0
    while True:
        if one.position > other.position:
            one, other = other, one
        nearest = min(nearest, other.position - one.position)
        if not advance(self, one):
            return nearest


cdef int add_target(Positions self, size_t field, list numbers) except -1:
    cdef Target target
    cdef uint32_t number
    memset(&target, 0, sizeof(target))
    target.field, target.count = field, len(numbers)
    target.first = self.numbers.used // sizeof(uint32_t)
    target.low_bytes[0] = 1 << GAP
    for number in sorted(numbers):
        buffer_append(&self.numbers, &number, sizeof(number))
        target.low_bytes[number >> 6 & 3] |= 1ULL << (number & 63)
    buffer_append(&self.targets, &target, sizeof(target))
    return 0


@cython.final
cdef class Positions:
    """Each of the `parts` maps a Vocabulary to the words that one part of a query matches."""

    def __cinit__(self, list fields, list parts, check, int64_t field_distance=0):
        cdef Part part
        cdef dict words
        self.fields, self.check, self.field_distance = fields, check, field_distance
        buffer_reserve(&self.texts, len(fields) * sizeof(FieldText))
        memset(&part, 0, sizeof(part))
        for words in parts:
            check()
            for at, field in enumerate(fields):
                if words.get(field):
                    add_target(self, at, words[field])
            part.first_target = part.end_target
            part.end_target = self.targets.used // sizeof(Target)
            buffer_append(&self.parts, &part, sizeof(part))

    def __dealloc__(self):
        buffer_free(&self.texts)
        buffer_free(&self.numbers)
        buffer_free(&self.targets)
        buffer_free(&self.parts)

    cdef double spread(self, uint32_t id) except -1:
        cdef Part *parts = <Part *>self.parts.data
        cdef double nearest, squares = 0
        cdef size_t at
        open_document(self, id)
        for at in range(1, self.parts.used // sizeof(Part)):
            nearest = distance(self, parts + at - 1, parts + at)
            squares += nearest * nearest
        return max(floor(sqrt(squares)), 1)


cdef close_together(list fields, list parts, among, int64_t slop, bint in_order, bint phrase,
                    check):
    cdef Positions positions = Positions(
        fields, parts, check, slop + 1 if phrase and slop < VALUE_DISTANCE else 0)
    cdef int64_t span = slop + len(parts) - 1 if slop >= 0 else INT64_MAX
    cdef bint is_exact = phrase and in_order and slop == 0
    cdef array found = among.to_array()
    cdef uint32_t *ids = found.data.as_uints
    cdef size_t at, kept = 0, count = len(found)
    for at in range(count):
        if at + PREFETCH_DISTANCE < count:
            prefetch_document(positions, ids[at + PREFETCH_DISTANCE])
        open_document(positions, ids[at])
        ids[kept] = ids[at]
        check_if_due(positions)
        if not is_exact or may_start_phrase(positions):
            kept += has_window(positions, span, in_order)
    resize(found, kept)
    return BitMap(found, optimize=False)
