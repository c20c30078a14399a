"""See expansions.pxd."""

from pyroaring import BitMap

cimport cython
from cpython.array cimport array
from cpython.bytes cimport PyBytes_FromStringAndSize
from libc.stdint cimport UINT32_MAX, uint8_t, uint32_t
from libc.stdlib cimport qsort
from libc.string cimport memcpy

from protocol.buffer cimport Buffer, buffer_free, buffer_reserve
from protocol.native cimport compare_bytes
from shards.modules.search.fields.dictionary cimport Entry, bytes_of, entry_of
from shards.modules.search.fields.postings cimport postings_copy_ids
from shards.modules.search.fields.vocabulary cimport (
    Document, Term, Vocabulary, document_of, number_at, term_of,
)
from shards.modules.search.query.frequency_table cimport Row

cdef enum:
    WORDS_PER_EXPANSION = 32    # reading so many words of the matches costs less than a scored term
    ROWS_PER_CHECK = 4096

cdef struct Word:
    const uint8_t *text
    void *field                 # Vocabulary
    uint32_t length
    uint32_t number
    uint32_t documents


cdef list occurring(Vocabulary field, list numbers, documents):
    cdef size_t budget = len(numbers) * <size_t>WORDS_PER_EXPANSION
    cdef size_t flag_bytes = field.terms.used // sizeof(Term) // 8 + 1
    if not documents:
        return []
    if len(documents) > len(numbers) or flag_bytes > 64 * budget:
        return numbers
    cdef bytearray storage = bytearray(flag_bytes)
    cdef uint8_t *flags = storage
    cdef const Document *document
    cdef uint32_t at, number
    for id in documents:
        document = document_of(field, id)
        if document == NULL:
            break
        if document.size > budget:
            return numbers
        budget -= document.size
        for at in range(document.size):
            number = number_at(document, at)
            flags[number >> 3] |= 1 << (number & 7)
    cdef list found = []
    for number in numbers:
        if flags[number >> 3] >> (number & 7) & 1:
            found.append(number)
    return found


cdef int by_text(const void *one, const void *other) noexcept nogil:
    cdef const Word *first = <const Word *>one
    cdef const Word *second = <const Word *>other
    return compare_bytes(first.text, first.length, second.text, second.length)


cdef int by_id(const void *one, const void *other) noexcept nogil:
    cdef uint32_t first = (<const uint32_t *>one)[0], second = (<const uint32_t *>other)[0]
    return (first > second) - (first < second)


cdef inline bint contains(array ids, uint32_t id) noexcept:
    cdef size_t middle, low = 0, high = len(ids)
    while low < high:
        middle = (low + high) // 2
        if ids.data.as_uints[middle] < id:
            low = middle + 1
        else:
            high = middle
    return low < <size_t>len(ids) and ids.data.as_uints[low] == id


@cython.final
@cython.internal
cdef class TableBuilder:
    cdef Buffer words           # Word, sorted by text
    cdef Buffer scratch
    cdef size_t text_bytes
    cdef object among
    cdef array listed           # the fewer of the documents that count and those that do not
    cdef bint lists_counted

    def __dealloc__(self):
        buffer_free(&self.words)
        buffer_free(&self.scratch)

    cdef int add(self, Vocabulary field, list numbers) except -1:
        cdef size_t at, count = len(numbers), before = self.words.used // sizeof(Word)
        cdef Word *merged = <Word *>buffer_reserve(&self.words, count * sizeof(Word)) - before
        cdef Word *added = merged
        cdef const Entry *entry
        cdef uint32_t number
        if before:
            added = <Word *>buffer_reserve(&self.scratch, count * sizeof(Word))
        for at in range(count):
            number = numbers[at]
            entry = entry_of(field.dictionary, number)
            added[at] = Word(bytes_of(entry), <void *>field, entry.length, number,
                             term_of(field, number).postings.count)
            self.text_bytes += entry.length
        for at in range(1, count):
            if by_text(&added[at - 1], &added[at]) > 0:
                qsort(added, count, sizeof(Word), by_text)
                break
        self.words.used += count * sizeof(Word)
        while count and added != merged:
            if before and by_text(&merged[before - 1], &added[count - 1]) > 0:
                before -= 1
                merged[before + count] = merged[before]
            else:
                count -= 1
                merged[before + count] = added[count]
        return 0

    cdef Py_ssize_t count_documents(self, const Word *words, size_t count) except -1:
        """Of one text, which can be in several fields and languages."""
        cdef size_t at, total = 0, found = 0
        cdef Word word
        if count == 1 and self.among is None:
            return words.documents
        for word in words[:count]:
            if term_of(<Vocabulary>word.field, word.number).has_bitmap:
                return self.count_frequent(words, count)
            total += word.documents
        cdef uint32_t *ids = <uint32_t *>buffer_reserve(&self.scratch, total * sizeof(uint32_t))
        at = 0
        for word in words[:count]:
            postings_copy_ids(&term_of(<Vocabulary>word.field, word.number).postings, ids + at)
            at += word.documents
        if count > 1:
            qsort(ids, total, sizeof(uint32_t), by_id)
        for at in range(total):
            if at == 0 or ids[at] != ids[at - 1]:
                found += self.among is None or contains(self.listed, ids[at]) == self.lists_counted
        return found

    cdef Py_ssize_t count_frequent(self, const Word *words, size_t count) except -1:
        cdef Word word
        found = BitMap()
        for word in words[:count]:
            found |= (<Vocabulary>word.field).documents([word.number], self.among)
        return len(found)

    cdef bytes finish(self, check):
        cdef Word *words = <Word *>self.words.data
        cdef size_t first = 0, last, total = self.words.used // sizeof(Word)
        cdef uint32_t at, count = 0, end = 0
        if self.text_bytes > UINT32_MAX:
            raise MemoryError
        while first < total:
            last = first + 1
            while last < total and by_text(&words[first], &words[last]) == 0:
                last += 1
            words[first].documents = self.count_documents(&words[first], last - first)
            words[count] = words[first]
            end += words[count].length
            first, count = last, count + 1
            if count % <uint32_t>ROWS_PER_CHECK == 0:
                check()
        cdef bytes table = PyBytes_FromStringAndSize(
            NULL, sizeof(count) + count * sizeof(Row) + end)
        cdef Row *rows = <Row *>(<char *>table + sizeof(count))
        memcpy(<char *>table, &count, sizeof(count))
        end = 0
        for at in range(count):
            memcpy(<char *>(rows + count) + end, words[at].text, words[at].length)
            end += words[at].length
            rows[at] = Row(end, words[at].documents)
        return table


cdef bytes frequency_table(dict words, among, live, check):
    cdef TableBuilder builder = TableBuilder.__new__(TableBuilder)
    if among is not None:
        builder.among, builder.lists_counted = among, 2 * len(among) < len(live)
        builder.listed = (among if builder.lists_counted else live - among).to_array()
    for field, numbers in words.items():
        check()
        if numbers:
            builder.add(field, numbers)
    return builder.finish(check)
