"""See dictionary.pxd."""

cimport cython
from cpython.array cimport array
from libc.stdint cimport SIZE_MAX, uint8_t, uint16_t, uint32_t, uint64_t
from libc.string cimport memchr, memcmp, memcpy, memmove, memset

from protocol.buffer cimport buffer_append, buffer_free, buffer_reserve
from protocol.native cimport compare_bytes, prefetch
from shards.memory.allocation cimport pool_alloc, pool_free, pool_zeroed
from shards.modules.search.fields.patterns cimport (
    ANY_BYTES, ANY_CHARACTER, Text, character_bit, count_work, matches_pattern, may_become,
    pair_bit, signature_of, within_distance,
)

cdef enum:
    PAGE_TERMS_MAX = 124
    PREFETCH_DISTANCE = 8
    SORT_COST = 16              # of one match, relative to visiting one term in order
    SIGNATURES_PER_STEP = 1024
    WARMED_TERMS_MAX = 512

cdef struct Page:               # never empty; sorted by (text, variant)
    uint32_t count
    uint32_t numbers[PAGE_TERMS_MAX]

cdef struct Place:
    size_t page
    uint32_t at


cdef inline Text text_of(const Entry *entry) noexcept:
    return Text(bytes_of(entry), bytes_of(entry) + entry.length)


cdef inline Text as_text(bytes text) noexcept:
    return Text(<const uint8_t *>text, <const uint8_t *>text + len(text))


cdef inline void free_text(Dictionary self, Entry *entry) noexcept:
    if entry.length > INLINE_TEXT_BYTES:
        pool_free(&self.pool, <void *>bytes_of(entry))
    entry.length = 0


# The hash table

cdef inline uint32_t *bucket_of(Dictionary self, uint32_t code) noexcept:
    cdef uint32_t at = code & self.mask
    if at >= self.buckets.used // sizeof(uint32_t):
        at &= self.mask >> 1
    return <uint32_t *>self.buckets.data + at


cdef inline void link(Dictionary self, uint32_t number) noexcept:
    """Append it, so that the older and probably more frequent terms stay first."""
    cdef uint32_t *reference = bucket_of(self, entry_of(self, number).hash)
    while reference[0]:
        reference = &entry_of(self, reference[0]).next
    entry_of(self, number).next = 0
    reference[0] = number


cdef void add_bucket(Dictionary self) noexcept:
    cdef uint32_t following, empty = 0, added = self.buckets.used // sizeof(uint32_t)
    buffer_append(&self.buckets, &empty, sizeof(empty))
    self.mask |= added
    cdef uint32_t *split = bucket_of(self, added & self.mask >> 1)
    cdef uint32_t number = split[0]
    split[0] = 0
    while number:
        following = entry_of(self, number).next
        link(self, number)
        number = following


cdef inline bint has_text(const Entry *entry, uint32_t code, bytes text) noexcept:
    return (entry.hash == code and entry.length == len(text)
            and memcmp(bytes_of(entry), <const char *>text, entry.length) == 0)


# The order

cdef inline Page **pages_of(Dictionary self) noexcept:
    return <Page **>self.pages.data


cdef inline size_t page_count(Dictionary self) noexcept:
    return self.pages.used // sizeof(Page *)


cdef inline int compare(Dictionary self, uint32_t number, Text text, int variant) noexcept:
    cdef const Entry *entry = entry_of(self, number)
    return (compare_bytes(bytes_of(entry), entry.length, text.start, text.end - text.start)
            or entry.variant - variant)


cdef Place locate(Dictionary self, Text text, uint8_t variant) noexcept:
    """Where a term is or belongs, which may be the end of a page. There must be a page."""
    cdef size_t middle, low = 1, high = page_count(self)
    while low < high:
        middle = (low + high) // 2
        if compare(self, pages_of(self)[middle].numbers[0], text, variant) <= 0:
            low = middle + 1
        else:
            high = middle
    cdef Place place = Place(low - 1, 0)
    cdef const Page *page = pages_of(self)[place.page]
    high = page.count
    while place.at < high:
        middle = (place.at + high) // 2
        if compare(self, page.numbers[middle], text, variant) < 0:
            place.at = middle + 1
        else:
            high = middle
    return place


cdef Page *insert_page(Dictionary self, size_t at) noexcept:
    buffer_reserve(&self.pages, sizeof(Page *))
    cdef Page **pages = pages_of(self)
    memmove(pages + at + 1, pages + at, (page_count(self) - at) * sizeof(Page *))
    self.pages.used += sizeof(Page *)
    pages[at] = <Page *>pool_zeroed(&self.pool, sizeof(Page))
    return pages[at]


cdef void delete_page(Dictionary self, size_t at) noexcept:
    cdef Page **pages = pages_of(self)
    pool_free(&self.pool, pages[at])
    self.pages.used -= sizeof(Page *)
    memmove(pages + at, pages + at + 1, (page_count(self) - at) * sizeof(Page *))


cdef void move_tail(Page *source, uint32_t count, Page *target) noexcept:
    source.count -= count
    memcpy(&target.numbers[target.count], &source.numbers[source.count], count * sizeof(uint32_t))
    target.count += count


cdef void add_to_order(Dictionary self, uint32_t number) noexcept:
    if page_count(self) == 0:
        insert_page(self, 0)
    cdef const Entry *entry = entry_of(self, number)
    cdef Place place = locate(self, text_of(entry), entry.variant)
    cdef Page *page = pages_of(self)[place.page]
    cdef uint32_t *slot = &page.numbers[place.at]
    memmove(slot + 1, slot, (page.count - place.at) * sizeof(uint32_t))
    slot[0] = number
    page.count += 1
    if page.count == PAGE_TERMS_MAX:
        move_tail(page, PAGE_TERMS_MAX // 2, insert_page(self, place.page + 1))


cdef void remove_from_order(Dictionary self, const Entry *entry) noexcept:
    cdef Place place = locate(self, text_of(entry), entry.variant)
    cdef Page *page = pages_of(self)[place.page]
    cdef uint32_t *slot = &page.numbers[place.at]
    page.count -= 1
    memmove(slot, slot + 1, (page.count - place.at) * sizeof(uint32_t))
    if place.page and pages_of(self)[place.page - 1].count + page.count <= PAGE_TERMS_MAX // 2:
        move_tail(page, page.count, pages_of(self)[place.page - 1])
    if page.count == 0:
        delete_page(self, place.page)


cdef array compiled(list segments):
    """The elements of a pattern: see query/nodes."""
    cdef list elements = []
    for segment in segments:
        for literal in segment:
            elements.extend(literal)
            elements.append(<int>ANY_CHARACTER)
        elements[len(elements) - 1] = <int>ANY_BYTES
    elements.pop()
    return array("H", elements)


cdef void screen(const uint64_t *signatures, size_t count, uint64_t wanted, int distance,
                 uint8_t *passes) noexcept:
    cdef size_t at
    if distance == 1:           # the constant saves two thirds of the work
        for at in range(count):
            passes[at] = may_become(wanted, signatures[at], 1)
    else:
        for at in range(count):
            passes[at] = may_become(wanted, signatures[at], distance)


cdef uint64_t required_bits(list segments) except? 0:
    """The bits that the signature of every match has. Only ASCII is sure to be whole characters."""
    cdef uint64_t bits = 0
    cdef bytes literal
    cdef Py_ssize_t at
    cdef const uint8_t *text
    for segment in segments:
        for literal in segment:
            text = literal
            for at in range(len(literal)):
                if text[at] < 0x80:
                    bits |= character_bit(text[at])
                    if at and text[at - 1] < 0x80:
                        bits |= pair_bit(text[at - 1], text[at])
    return bits


cdef list screened(Dictionary self, array pattern, uint64_t bits, array candidates, check):
    """All matches in order, or None if they are many. It reads mainly the signatures."""
    cdef const uint64_t *signatures = <uint64_t *>self.signatures.data
    cdef size_t at, number, work = 0, size = len(pattern)
    cdef bint tests_all = candidates is None
    cdef const uint32_t *numbers = NULL if tests_all else candidates.data.as_uints
    cdef const Entry *entry
    cdef list found = []
    for at in range(self.signatures.used // sizeof(uint64_t) if tests_all else len(candidates)):
        number = at if tests_all else numbers[at]
        if signatures[number] & bits == bits:
            entry = entry_of(self, number)
            count_work(&work, entry.length, check)
            if entry.length and matches_pattern(
                    pattern.data.as_ushorts, size, text_of(entry), &work, check):
                found.append((self.text(number), entry.variant, number))
                if len(found) > 1 + self.count // SORT_COST:
                    return None
    found.sort()
    return [term[2] for term in found]


cdef uint32_t append_entry(Dictionary self) noexcept:
    cdef uint64_t signature = 0
    memset(buffer_reserve(&self.entries, sizeof(Entry)), 0, sizeof(Entry))
    self.entries.used += sizeof(Entry)
    if self.has_patterns:
        buffer_append(&self.signatures, &signature, sizeof(signature))
    add_bucket(self)
    return self.entries.used // sizeof(Entry) - 1


@cython.final
cdef class Dictionary:
    """It uses Python's keyed hash, which a bytes object caches."""

    def __cinit__(self, bint has_patterns):
        self.pool.total = &self.pool_total
        self.has_patterns = has_patterns
        append_entry(self)      # number 0

    def __dealloc__(self):
        self.dispose(SIZE_MAX)
        buffer_free(&self.entries)
        buffer_free(&self.buckets)
        buffer_free(&self.pages)
        buffer_free(&self.signatures)

    cdef uint32_t find(self, bytes text, uint8_t variant) except? 0:
        cdef uint32_t code = <uint32_t>hash(text), number = bucket_of(self, code)[0]
        cdef const Entry *entry
        while number:
            entry = entry_of(self, number)
            if has_text(entry, code, text) and entry.variant == variant:
                break
            number = entry.next
        return number

    cdef int warm(self, list texts) except -1:
        cdef Py_ssize_t at, count = min(len(texts), <Py_ssize_t>WARMED_TERMS_MAX)
        for at in range(count):
            prefetch(bucket_of(self, <uint32_t>hash(texts[at])))
        for at in range(count):
            prefetch(entry_of(self, bucket_of(self, <uint32_t>hash(texts[at]))[0]))
        return 0

    cdef list variants(self, bytes text):
        cdef uint32_t code = <uint32_t>hash(text), number = bucket_of(self, code)[0]
        cdef list found = []
        while number:
            if has_text(entry_of(self, number), code, text):
                found.append(number)
            number = entry_of(self, number).next
        return found

    cdef uint32_t add(self, bytes text, uint8_t variant) except 0:
        cdef uint32_t number = self.first_free or append_entry(self)
        cdef Entry *entry = entry_of(self, number)
        cdef void *data = entry.text
        self.first_free = entry.next
        entry.hash, entry.length, entry.variant = <uint32_t>hash(text), len(text), variant
        if entry.length > INLINE_TEXT_BYTES:
            data = pool_alloc(&self.pool, entry.length)
            memcpy(entry.text, &data, sizeof(data))
        memcpy(data, <const char *>text, entry.length)
        link(self, number)
        self.count += 1
        if self.has_patterns:
            (<uint64_t *>self.signatures.data)[number] = signature_of(text_of(entry))
            add_to_order(self, number)
        return number

    cdef void remove(self, uint32_t number) noexcept:
        cdef Entry *entry = entry_of(self, number)
        cdef uint32_t *reference = bucket_of(self, entry.hash)
        while reference[0] != number:
            reference = &entry_of(self, reference[0]).next
        reference[0] = entry.next
        if self.has_patterns:
            remove_from_order(self, entry)
        free_text(self, entry)
        entry.next = self.first_free
        self.first_free = number
        self.count -= 1

    cdef bytes text(self, uint32_t number):
        cdef const Entry *entry = entry_of(self, number)
        return bytes_of(entry)[:entry.length]

    cdef list ordered(self):
        cdef Page **pages = pages_of(self)
        cdef size_t page, at
        return [pages[page].numbers[at]
                for page in range(page_count(self)) for at in range(pages[page].count)]

    cdef list matching(self, list segments, Py_ssize_t limit, check, array candidates):
        cdef list few, found = []
        if self.count == 0:
            return found
        cdef array pattern = compiled(segments)
        cdef const uint16_t *elements = pattern.data.as_ushorts
        cdef bytes prefix = segments[0][0]
        cdef uint64_t bits = 0 if prefix else required_bits(segments)
        if bits or candidates is not None:
            few = screened(self, pattern, bits, candidates, check)
            if few is not None:
                return few[:limit]
        cdef Place place = locate(self, as_text(prefix), 0)
        cdef size_t at, work = 0, size = len(pattern), known = len(prefix)
        cdef const Page *page
        cdef const Entry *entry
        while place.page < page_count(self):
            page = pages_of(self)[place.page]
            for at in range(place.at, page.count):
                if at + PREFETCH_DISTANCE < page.count:
                    prefetch(entry_of(self, page.numbers[at + PREFETCH_DISTANCE]))
                entry = entry_of(self, page.numbers[at])
                if (len(found) == limit or entry.length < known
                        or memcmp(bytes_of(entry), <const char *>prefix, known)):
                    return found
                count_work(&work, entry.length, check)
                if entry.length and matches_pattern(elements, size, text_of(entry), &work, check):
                    found.append(page.numbers[at])
            place = Place(place.page + 1, 0)
        return found

    cdef list similar(self, bytes word, int distance, Py_ssize_t limit, check):
        cdef const uint64_t *signatures = <uint64_t *>self.signatures.data
        cdef uint64_t wanted = signature_of(as_text(word))
        cdef size_t number, count, start = 0, work = 0
        cdef size_t end = self.signatures.used // sizeof(uint64_t)
        cdef uint8_t passes[SIGNATURES_PER_STEP]
        cdef uint8_t *passed
        cdef const Entry *entry
        cdef list found = []
        assert 1 <= distance <= 3
        while start < end and len(found) < limit:
            count = min(end - start, sizeof(passes))
            screen(signatures + start, count, wanted, distance, passes)
            passed = <uint8_t *>memchr(passes, True, count)
            while passed != NULL:
                number = start + (passed - passes)
                if may_become(signatures[number], wanted, distance):
                    entry = entry_of(self, number)
                    count_work(&work, entry.length, check)
                    if entry.length and within_distance(as_text(word), text_of(entry), distance):
                        found.append(number)
                passed = <uint8_t *>memchr(passed + 1, True, start + count - number - 1)
            start += count
        return found[:limit]

    cdef size_t memory(self) noexcept:
        cdef size_t slot = sizeof(Entry) + sizeof(uint32_t) + self.has_patterns * sizeof(uint64_t)
        return self.pool.bytes + self.pages.used + self.count * slot

    cdef bint dispose(self, size_t steps) noexcept:
        for _ in range(steps):
            if self.pool.bytes == 0:
                return False
            if page_count(self):
                delete_page(self, page_count(self) - 1)
            else:
                self.entries.used -= sizeof(Entry)
                free_text(self, <Entry *>(self.entries.data + self.entries.used))
        return True

    cdef int check(self) except -1:
        cdef size_t at
        cdef uint32_t number = self.first_free
        cdef set used = set(range(1, self.entries.used // sizeof(Entry)))
        while number:
            assert entry_of(self, number).length == 0
            used.remove(number)
            number = entry_of(self, number).next
        assert len(used) == self.count
        for number in used:
            assert self.find(self.text(number), entry_of(self, number).variant) == number
        if not self.has_patterns:
            return 0
        for at in range(page_count(self)):
            assert 0 < pages_of(self)[at].count < PAGE_TERMS_MAX
        cdef list terms = []
        for number in used:
            terms.append((self.text(number), entry_of(self, number).variant, number))
            assert ((<uint64_t *>self.signatures.data)[number]
                    == signature_of(text_of(entry_of(self, number))))
        assert self.ordered() == [term[2] for term in sorted(terms)]
        return 0
