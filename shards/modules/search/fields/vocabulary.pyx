"""See vocabulary.pxd."""

from collections import Counter

from pyroaring import BitMap

from shards.modules.search.fields.trigrams import Trigrams
from shards.modules.search.fields.words import stem

cimport cython
from cpython.array cimport array, clone, resize_smart
from libc.stdint cimport SIZE_MAX, uint8_t, uint32_t
from libc.string cimport memset

from protocol.buffer cimport Buffer, buffer_free, buffer_reserve
from protocol.native cimport prefetch
from protocol.native_knobs cimport Knob, at_least, knob
from shards.memory.allocation cimport pool_alloc, pool_free
from shards.modules.search.fields.dictionary cimport Dictionary
from shards.modules.search.fields.postings cimport (
    FREQUENCY_MAX, Block, Cursor, Posting, blocks_of, cursor_seek, postings_add, postings_check,
    postings_clear, postings_copy_ids, postings_cursor, postings_remove, touched_postings,
)

# A term gets a bitmap at this many documents, and loses it below half as many.
cdef Knob BITMAP_DOCUMENTS_MIN = knob("search-bitmap-documents", 1024, lowest=2)

cdef enum:
    BITMAP_BYTES = 300
    HIGH_FREQUENCY_BYTES = 200
    GATHERED_IDS_MAX = 1 << 16
    LISTED_IDS_MAX = 32
    LINE_POSTINGS = 12          # in one cache line
    DISPOSAL_STEPS = 1000

cdef array NO_IDS = array("I")


cdef inline void *reach(Buffer *buffer, size_t at, size_t item_bytes) noexcept:
    """An element of an array, which is extended with zeros if necessary."""
    cdef size_t end = (at + 1) * item_bytes
    if end > buffer.used:
        memset(buffer_reserve(buffer, end - buffer.used), 0, end - buffer.used)
        buffer.used = end
    return buffer.data + at * item_bytes


cdef inline uint32_t *first_inflection(Vocabulary self, uint32_t root) noexcept:
    return <uint32_t *>reach(&self.first_inflections, root, sizeof(uint32_t))


cdef uint32_t add_term(Vocabulary self, bytes text, uint8_t variant) except 0:
    cdef bytes root = stem(text, self.languages[variant]) if self.is_stemmed else text
    cdef uint32_t number = self.dictionary.add(text, variant)
    cdef Term *term = <Term *>reach(&self.terms, number, sizeof(Term))
    if root != text:
        term.stem = self.stems.find(root, 0) or self.stems.add(root, 0)
        term.next_inflection = first_inflection(self, term.stem)[0]
        first_inflection(self, term.stem)[0] = number
    if self.trigrams is not None:
        self.trigrams.add(number, text)
    return number


cdef int remove_term(Vocabulary self, uint32_t number) except -1:
    cdef Term *term = term_of(self, number)
    cdef uint32_t *reference
    if term.stem:
        reference = first_inflection(self, term.stem)
        while reference[0] != number:
            reference = &term_of(self, reference[0]).next_inflection
        reference[0] = term.next_inflection
        if first_inflection(self, term.stem)[0] == 0:
            self.stems.remove(term.stem)
    if self.trigrams is not None:
        self.trigrams.remove(number, self.text(number))
    memset(term, 0, sizeof(Term))
    self.dictionary.remove(number)
    return 0


cdef int link(Vocabulary self, uint32_t number, uint32_t id) except -1:
    cdef Term *term = term_of(self, number)
    cdef uint32_t frequency = term.occurrences if self.counts_repeats else 1
    term.occurrences = 0
    if frequency >= FREQUENCY_MAX:
        self.high_frequencies[number, id] = frequency
        frequency = FREQUENCY_MAX
    postings_add(&self.pool, &term.postings, id, frequency)
    if term.has_bitmap:
        self.bitmaps[number].add(id)
        self.bitmap_postings += 1
    elif at_least(term.postings.count, BITMAP_DOCUMENTS_MIN):
        self.bitmaps[number] = self.documents([number])
        self.bitmap_postings += term.postings.count
        term.has_bitmap = True
    return 0


cdef int unlink(Vocabulary self, uint32_t number, uint32_t id) except -1:
    cdef Term *term = term_of(self, number)
    if term.occurrences >= FREQUENCY_MAX and self.counts_repeats:
        del self.high_frequencies[number, id]
    term.occurrences = 0
    if term.has_bitmap and term.postings.count > BITMAP_DOCUMENTS_MIN.value // 2:
        self.bitmaps[number].remove(id)
        self.bitmap_postings -= 1
    elif term.has_bitmap:
        del self.bitmaps[number]
        self.bitmap_postings -= term.postings.count
        term.has_bitmap = False
    postings_remove(&self.pool, &term.postings, id)
    if term.postings.count == 0:
        remove_term(self, number)
    return 0


cdef uint32_t tally(Vocabulary self, uint32_t id, uint32_t *numbers, uint32_t size) noexcept:
    """Set the terms' `occurrences`, and keep only the distinct numbers. Returns how many."""
    cdef uint32_t at, distinct = 0
    cdef Term *term
    cdef Block block
    cdef size_t line
    for at in range(size):
        if numbers[at] != GAP:
            term = term_of(self, numbers[at])
            term.occurrences += 1
            if term.occurrences == 1:
                numbers[distinct] = numbers[at]
                distinct += 1
                prefetch(blocks_of(&term.postings))
    for at in range(distinct):
        term = term_of(self, numbers[at])
        if term.postings.count:
            block = touched_postings(&term.postings, id)
            for line in range(1 + block.count // LINE_POSTINGS):
                prefetch(block.items + line * LINE_POSTINGS)
    return distinct


cdef void store_numbers(Vocabulary self, Document *document, const uint32_t *numbers,
                        uint32_t size) noexcept:
    cdef uint32_t at, bits = 0
    cdef size_t plane
    for at in range(size):
        bits |= numbers[at]
        document.length += numbers[at] != GAP
    document.size = size
    document.plane_count = 1 + (bits > 0xff) + (bits > 0xffff) + (bits > 0xffffff)
    if not is_embedded(document):
        document.planes.allocated = <uint8_t *>pool_alloc(
            &self.pool, <size_t>size * document.plane_count)
    cdef uint8_t *planes = planes_of(document)
    for plane in range(document.plane_count):
        for at in range(size):
            planes[plane * size + at] = <uint8_t>(numbers[at] >> 8 * plane)
    self.total_length += document.length
    self.longest = max(self.longest, document.length)


cdef array load_numbers(const Document *document):
    cdef array numbers = clone(NO_IDS, document.size, False)
    cdef uint32_t at
    for at in range(document.size):
        numbers.data.as_uints[at] = number_at(document, at)
    return numbers


cdef void clear_document(Vocabulary self, Document *document) noexcept:
    if not is_embedded(document):
        pool_free(&self.pool, document.planes.allocated)
    self.total_length -= document.length
    memset(document, 0, sizeof(Document))


cdef int reset_tables(Vocabulary self) except -1:
    """There must be no terms. Otherwise the tables keep their free slots for reuse."""
    self.dictionary = Dictionary(has_patterns=True)
    self.stems = Dictionary(has_patterns=False)
    self.trigrams = Trigrams() if self.field.suffix_trie else None
    buffer_free(&self.terms)
    buffer_free(&self.first_inflections)
    return 0


cdef bint dispose(Vocabulary self, size_t steps) noexcept:
    """Free about so many allocations, and return whether more remain."""
    cdef size_t done = 0
    cdef Term *term
    while self.forward.used and done < steps:
        self.forward.used -= sizeof(Document)
        clear_document(self, <Document *>(self.forward.data + self.forward.used))
        done += 1
    while self.terms.used and done < steps:
        self.terms.used -= sizeof(Term)
        term = <Term *>(self.terms.data + self.terms.used)
        done += 1 + term.postings.block_count
        postings_clear(&self.pool, &term.postings)
    return done >= steps


cdef inline united(found, ids):
    """The union of two bitmaps that may be changed. The first may be None."""
    if found is None:
        return ids
    found |= ids
    return found


cdef inline as_bitmap(array ids, among):
    # A short list is read faster than a buffer. Use neither copy-on-write nor run-length encoding.
    found = BitMap(ids.tolist() if len(ids) <= LISTED_IDS_MAX else ids, False, False)
    if among is not None:
        found &= among
    return found


@cython.final
cdef class Vocabulary:
    """A term exists only while some document contains it. Its number is valid until then."""

    def __cinit__(self, field, frozenset stop_words not None=frozenset(), bint counts_repeats=True):
        self.pool.total = &self.pool_total
        self.field = field
        self.weight = field.weight
        self.is_stemmed = field.type == "TEXT" and not field.no_stem
        self.counts_repeats = counts_repeats
        self.stop_words = stop_words
        self.languages = []
        reset_tables(self)
        self.bitmaps = {}
        self.high_frequencies = {}

    def __dealloc__(self):
        dispose(self, SIZE_MAX)
        buffer_free(&self.terms)
        buffer_free(&self.first_inflections)
        buffer_free(&self.forward)

    def __len__(self):
        return self.dictionary.count

    def add(self, uint32_t doc_id, list values not None, language=None):
        """Index the terms of each value of a new document. O(log N) per term"""
        cdef uint32_t at, number, size = 0
        cdef size_t room = 0
        cdef uint8_t variant = 0
        cdef list texts
        cdef bytes text
        if self.is_stemmed:
            if language not in self.languages:
                self.languages.append(language)
            variant = self.languages.index(language)
        for texts in values:
            room += len(texts) + 1
        cdef array held = clone(NO_IDS, room, False)
        cdef uint32_t *numbers = held.data.as_uints
        for texts in values:
            self.dictionary.warm(texts)
            for text in texts:
                number = self.dictionary.find(text, variant)
                if number == 0:
                    if text and text in self.stop_words:
                        continue
                    number = add_term(self, text, variant)
                prefetch(term_of(self, number))
                numbers[size] = number
                size += 1
            numbers[size] = GAP
            size += 1
        cdef Document *document = <Document *>reach(&self.forward, doc_id, sizeof(Document))
        store_numbers(self, document, numbers, size - 1 if size else 0)
        for at in range(tally(self, doc_id, numbers, size)):
            number = numbers[at]
            document.top_frequency = max(document.top_frequency, term_of(self, number).occurrences)
            link(self, number, doc_id)

    def remove(self, uint32_t doc_id):
        """Forget a document. O(log N) per term"""
        cdef Document *document = document_of(self, doc_id)
        cdef uint32_t at
        if document == NULL:
            return
        cdef array numbers = load_numbers(document)
        for at in range(document.size if document.length else 0):
            prefetch(term_of(self, numbers.data.as_uints[at]))
        for at in range(tally(self, doc_id, numbers.data.as_uints, document.size)):
            unlink(self, numbers.data.as_uints[at], doc_id)
        clear_document(self, document)
        if self.dictionary.count == 0 and self.terms.used:
            reset_tables(self)

    cpdef list exact(self, bytes text):
        """The terms with this text: at most one for each language. O(1)"""
        return self.dictionary.variants(text)

    cpdef list inflections(self, bytes root):
        """The words that have this stem and differ from it. O(their number)"""
        cdef uint32_t number = first_inflection(self, self.stems.find(root, 0))[0]
        cdef list found = []
        while number:
            found.append(number)
            number = term_of(self, number).next_inflection
        return found

    def matching(self, list segments not None, Py_ssize_t limit, check):
        """The first terms that match a pattern. O(log N + M) for M that start as it does"""
        candidates = None
        if self.trigrams is not None and not segments[0][0]:
            candidates = self.trigrams.candidates(segments, self.dictionary.count // 2, check)
        return self.dictionary.matching(segments, limit, check, candidates)

    def similar(self, bytes word not None, int distance, Py_ssize_t limit, check):
        """Up to `limit` terms within a Levenshtein distance. O(N)"""
        return self.dictionary.similar(word, distance, limit, check)

    cpdef bytes text(self, uint32_t number):
        """O(1)"""
        return self.dictionary.text(number)

    def texts(self, among=None):
        """The texts of the terms that occur in some documents, or in any, in order. O(N)"""
        return [self.text(number) for number in self.dictionary.ordered()
                if among is None or self.documents([number], among)]

    cpdef documents(self, list numbers, among=None):
        """The documents that contain any of the terms, as a new bitmap. O(rare terms' postings)"""
        cdef array ids = clone(NO_IDS, 0, False)
        cdef size_t count = 0
        cdef const Term *term
        found = None
        if among is not None and not among:
            return BitMap()
        for number in numbers:
            term = term_of(self, number)
            if term.has_bitmap:
                bitmap = self.bitmaps[number]
                found = united(found, bitmap & (bitmap if among is None else among))
                continue
            resize_smart(ids, count + term.postings.count)
            postings_copy_ids(&term.postings, ids.data.as_uints + count)
            count += term.postings.count
            if count > GATHERED_IDS_MAX:
                found, count = united(found, as_bitmap(ids, among)), 0
        if count:
            return united(found, as_bitmap(ids, among))
        return BitMap() if found is None else found

    def memory(self):
        """Bytes in use, which excludes free term slots. Bitmaps are estimated. O(1)"""
        cdef size_t bitmaps = len(self.bitmaps), ids = self.forward.used // sizeof(Document)
        return (self.pool.bytes + self.dictionary.memory() + self.stems.memory()
                + min(self.terms.used, self.dictionary.count * sizeof(Term))
                + self.stems.count * sizeof(uint32_t) + self.forward.used
                + bitmaps * BITMAP_BYTES + min(2 * self.bitmap_postings, bitmaps * ids // 8)
                + len(self.high_frequencies) * HIGH_FREQUENCY_BYTES
                + (0 if self.trigrams is None else self.trigrams.memory()))

    def dispose_step(self):
        """Free a part, and return whether more remains. No other method may follow. O(1)"""
        cdef dict objects = self.bitmaps or self.high_frequencies
        if objects:
            for _ in range(min(len(objects), DISPOSAL_STEPS // 10)):
                objects.popitem()
            return True
        return (dispose(self, DISPOSAL_STEPS) or self.dictionary.dispose(DISPOSAL_STEPS)
                or self.stems.dispose(DISPOSAL_STEPS)
                or (self.trigrams is not None and self.trigrams.dispose(DISPOSAL_STEPS)))

    def check(self):
        """Assert the invariants. O(N log N)"""
        self.dictionary.check()
        self.stems.check()
        check_terms(self, check_documents(self))
        if self.trigrams is not None:
            self.trigrams.check({one: self.text(one) for one in self.dictionary.ordered()})


cdef dict check_documents(Vocabulary self):
    """Returns the ids of each term, according to the documents."""
    cdef dict expected = {}, high_frequencies = {}
    cdef const Document *document
    cdef const Posting *posting
    cdef Cursor cursor
    cdef size_t id, frequency, total = 0
    for id in range(self.forward.used // sizeof(Document)):
        document = document_of(self, id)
        counts = Counter(filter(None, load_numbers(document)))
        assert counts.total() == document.length <= self.longest
        assert document.top_frequency == max(counts.values(), default=0)
        total += document.length
        for number in counts:
            expected.setdefault(number, []).append(id)
            frequency = counts[number] if self.counts_repeats else 1
            if frequency >= FREQUENCY_MAX:
                high_frequencies[number, id] = frequency
                frequency = FREQUENCY_MAX
            cursor = postings_cursor(&term_of(self, number).postings)
            posting = cursor_seek(&cursor, id)
            assert posting != NULL and posting.id == id and posting.frequency == frequency
    assert total == self.total_length
    assert high_frequencies == self.high_frequencies
    return expected


cdef int check_terms(Vocabulary self, dict expected) except -1:
    cdef dict bitmaps = {}, by_stem = {}
    cdef const Term *term
    assert sorted(expected) == sorted(self.dictionary.ordered())
    for number, ids in expected.items():
        term, text = term_of(self, number), self.text(number)
        postings_check(&term.postings)
        assert term.postings.count == len(ids) and term.occurrences == 0
        if term.has_bitmap:
            bitmaps[number] = BitMap(ids)
        root = text
        for variant, language in enumerate(self.languages):
            if self.dictionary.find(text, variant) == number:
                root = stem(text, language)
        assert root == (self.stems.text(term.stem) if term.stem else text)
        if term.stem:
            by_stem.setdefault(root, []).append(number)
    assert bitmaps == self.bitmaps
    assert self.bitmap_postings == sum(map(len, bitmaps.values()))
    assert self.stems.count == len(by_stem)
    for root, numbers in by_stem.items():
        assert sorted(self.inflections(root)) == sorted(numbers)
    return 0
