"""See measures.pxd."""

from pyroaring import BitMap

cimport cython
from cpython.array cimport array
from libc.math cimport floor
from libc.stdint cimport uint32_t
from libc.string cimport memset

from protocol.buffer cimport buffer_append, buffer_free, buffer_reserve
from shards.modules.search.fields.postings cimport (
    FREQUENCY_MAX, Cursor, Posting, cursor_seek, postings_cursor,
)
from shards.modules.search.fields.vocabulary cimport Document, Vocabulary, document_of, term_of
from shards.modules.search.query.evaluate cimport Match
from shards.modules.search.query.positions cimport Positions
from shards.modules.search.query.scoring cimport Features, Hit
from shards.modules.search.query.terms cimport Clause, ScoredTerm, ScoredTerms

CHUNK_HITS_MAX = 1 << 20        # documents times terms

cdef enum:
    CHUNK_DOCUMENTS = 512       # or one for each term, since every chunk visits them all
    INFLECTION_DIVISOR = 5      # Redis divides a field's weight by this for inflections, down to 1

cdef tuple PROXIMITY_SCORERS = ("BM25", "TFIDF", "TFIDF.DOCNORM")

cdef struct Source:             # the postings of one word or tag of a scored term
    Cursor cursor
    void *vocabulary
    uint32_t number
    double weight
    bint is_searched            # if not, it only adds to the frequency where another one occurs
    bint ends_field
    bint ends_term

cdef struct Tally:              # of the current term in one document
    double frequency
    uint32_t in_field           # not yet weighted, so that the order of the words is irrelevant
    uint32_t pattern            # the last one that had an expansion here
    unsigned char is_touched
    unsigned char is_found      # in a searched field
    unsigned char is_excluded   # by the gate


cdef int add_sources(Measures self, ScoredTerm term) except -1:
    cdef dict searched = term.clause.match.words
    cdef Vocabulary field
    cdef Source source
    cdef double weight
    cdef list numbers
    cdef Py_ssize_t at
    for field, numbers in term.words.items():
        weight = field.weight
        if term.is_inflection:
            weight = max(min(weight, 1), floor(weight / <int>INFLECTION_DIVISOR))
        for at, number in enumerate(numbers, 1):
            source = Source(postings_cursor(&term_of(field, number).postings), <void *>field,
                            number, weight, searched is None or field in searched,
                            at == len(numbers), False)
            buffer_append(&self.sources, &source, sizeof(source))
    (<Source *>(self.sources.data + self.sources.used) - 1).ends_term = True
    return 0


cdef inline size_t seek_row(Measures self, size_t row, uint32_t id) noexcept:
    """The first row from `row` on with at least this id, or the count. O(log distance)"""
    cdef size_t step = 1
    while row + step <= self.count and self.ids[row + step - 1] < id:
        row += step
        step *= 2
    while step > 1:
        step //= 2
        if row + step <= self.count:
            row += step if self.ids[row + step - 1] < id else 0
    return row


cdef int set_gate(Measures self, gate) except -1:
    cdef Tally *tallies = <Tally *>self.tallies
    cdef size_t row
    cdef uint32_t id
    self.gate = gate
    for row in range(self.count):
        tallies[row].is_excluded = gate is not None
    if gate is None:
        return 0
    if self.chunk is None:
        self.chunk = BitMap(self.all_ids[self.start:self.start + self.count], optimize=False)
    cdef array passing = (gate & self.chunk).to_array()
    row = 0
    if len(passing):
        for id in passing.data.as_uints[:len(passing)]:
            row = seek_row(self, row, id)
            tallies[row].is_excluded = False
    return 0


cdef inline const Posting *next_posting(Measures self, Cursor *cursor, size_t *row) noexcept:
    """The next one that is in the chunk, and its row. Each side skips to the other's next id."""
    cdef const Posting *posting
    while row[0] < self.count:
        posting = cursor_seek(cursor, self.ids[row[0]])
        if posting == NULL or posting.id == self.ids[row[0]]:
            return posting
        row[0] = seek_row(self, row[0] + 1, posting.id)
    return NULL


cdef uint32_t high_frequency(const Source *source, uint32_t id) except 0:
    return (<Vocabulary>source.vocabulary).high_frequencies[source.number, id]


cdef inline uint32_t frequency_of(const Source *source, const Posting *posting) except 0:
    if posting.frequency < FREQUENCY_MAX:
        return posting.frequency
    return high_frequency(source, posting.id)


cdef int count_postings(Measures self, Source *source) except -1:
    cdef Cursor cursor = source.cursor
    cdef Tally *tally
    cdef size_t row = 0
    cdef const Posting *posting = next_posting(self, &cursor, &row)
    while posting != NULL:
        tally = <Tally *>self.tallies + row
        tally.in_field += frequency_of(source, posting)
        tally.is_found |= source.is_searched
        if not tally.is_touched:
            tally.is_touched = True
            self.touched[self.touched_count] = row
            self.touched_count += 1
        row += 1
        posting = next_posting(self, &cursor, &row)
    source.cursor = cursor
    return 0


cdef inline void add_hit(Features *features, size_t term, double frequency) noexcept:
    features.hits[features.hit_count] = Hit(term, frequency)
    features.hit_count += frequency > 0


cdef int measure_word(Measures self, size_t term, Source *source) except -1:
    """A term that has one source, and counts wherever it occurs, needs no tallies."""
    cdef Cursor cursor = source.cursor
    cdef Features *features = self.features
    cdef size_t row = 0
    cdef const Posting *posting = next_posting(self, &cursor, &row)
    while posting != NULL:
        add_hit(features + row, term, source.weight * frequency_of(source, posting))
        row += 1
        posting = next_posting(self, &cursor, &row)
    source.cursor = cursor
    return 0


cdef Source *measure_term(Measures self, size_t term, uint32_t pattern, Source *source) except NULL:
    """Returns the first source of the next term."""
    cdef Tally *tally
    cdef uint32_t row
    if source.ends_term and source.is_searched and pattern == 0 and self.gate is None:
        measure_word(self, term, source)
        return source + 1
    self.touched_count = 0
    count_postings(self, source)
    while not source.ends_term:
        if source.ends_field:
            for row in self.touched[:self.touched_count]:
                weigh(<Tally *>self.tallies + row, source.weight)
        source += 1
        count_postings(self, source)
    for row in self.touched[:self.touched_count]:
        tally = <Tally *>self.tallies + row
        weigh(tally, source.weight)
        if tally.is_found and not tally.is_excluded and (pattern == 0 or pattern != tally.pattern):
            tally.pattern = pattern
            add_hit(self.features + row, term, tally.frequency)
        tally.frequency = 0
        tally.is_touched = tally.is_found = False
    return source + 1


cdef inline void weigh(Tally *tally, double weight) noexcept:
    tally.frequency += weight * tally.in_field
    tally.in_field = 0


cdef int measure_terms(Measures self) except -1:
    cdef Source *source = <Source *>self.sources.data
    cdef ScoredTerm term
    cdef size_t number, row
    for number, term in enumerate(self.terms.terms):
        if term.clause.gate is not self.gate:
            set_gate(self, term.clause.gate)
        if term.words is not None:
            source = measure_term(self, number, term.pattern, source)
            continue
        for row in range(self.count):
            if not (<Tally *>self.tallies)[row].is_excluded:
                add_hit(self.features + row, number, 1)
    return 0


cdef int measure_boosts(Measures self) except -1:
    cdef dict scores = self.terms.evaluator.index.scores
    cdef Features *features
    cdef size_t row
    if not scores and self.positions is None:
        return 0
    for row in range(self.count):
        features = self.features + row
        if scores:
            features.boost = max(<double>scores.get(self.ids[row], features.boost), 0)
        if self.positions is not None:
            features.boost /= self.positions.spread(self.ids[row])
    return 0


cdef int measure_norms(Measures self) except -1:
    cdef bint by_frequency = self.scorer == "TFIDF", is_divisor = self.scorer.startswith("TFIDF")
    cdef const Document *document
    cdef Features *features
    cdef Vocabulary field
    cdef size_t row
    for field in [] if self.scorer == "BM25" else self.terms.evaluator.text_fields:
        for row in range(self.count):
            features, document = self.features + row, document_of(field, self.ids[row])
            if document == NULL:
                break
            if by_frequency:
                features.norm = max(features.norm, field.weight * document.top_frequency)
            else:
                features.norm += field.weight * document.length
    # All documents that score 0 must look alike, so that only their keys order them.
    for row in range(self.count):
        features = self.features + row
        if features.boost == 0 or features.hit_count == 0:
            features[0] = Features(0, 0, features.hits, 0)
        elif features.norm == 0 and is_divisor:
            features.norm = 1   # as the scorer takes it, so that such documents tie
    return 0


cdef double dismax(ScoredTerms terms, const Features *features) noexcept:
    """A clause scores its best term, a union its best child, and anything else their sum."""
    cdef ScoredTerm term
    cdef Clause clause
    cdef Hit hit
    cdef double score = 0
    for hit in features.hits[:features.hit_count]:
        term = <ScoredTerm>terms.terms[hit.term]
        term.clause.score = max(term.clause.score, term.weight * hit.frequency)
    for clause in terms.clauses:
        score, clause.score = clause.score, 0
        if clause.parent is None:
            break
        if clause.parent.is_union:
            clause.parent.score = max(clause.parent.score, score)
        else:
            clause.parent.score += score
    return score


@cython.final
cdef class Measures:
    """One pass over some of the matches, in ascending order."""

    def __cinit__(self, ScoredTerms terms, Match root, among):
        cdef ScoredTerm term
        cdef size_t row
        self.terms, self.scorer = terms, terms.evaluator.options.scorer
        self.all_ids = among.to_array()
        for term in terms.terms:
            if term.words is not None:
                add_sources(self, term)
        if self.scorer in PROXIMITY_SCORERS:
            parts = [(<Match>match).words for match in root.terms()]
            if len(parts) > 1:
                self.positions = Positions(
                    terms.evaluator.text_fields, parts, terms.evaluator.check)
        self.capacity = min(len(self.all_ids), max(<int>CHUNK_DOCUMENTS, len(terms.terms)))
        self.capacity = min(self.capacity, <size_t>CHUNK_HITS_MAX // (terms.width + 1)) or 1
        self.features = <Features *>buffer_reserve(&self.arrays, self.capacity * (
            sizeof(Features) + terms.width * sizeof(Hit) + sizeof(Tally) + sizeof(uint32_t)))
        cdef Hit *hits = <Hit *>(self.features + self.capacity)
        for row in range(self.capacity):
            self.features[row].hits = hits + row * terms.width
        self.tallies = hits + self.capacity * terms.width
        self.touched = <uint32_t *>(<Tally *>self.tallies + self.capacity)

    def __dealloc__(self):
        buffer_free(&self.sources)
        buffer_free(&self.arrays)

    cdef bint next_chunk(self) except -1:
        cdef size_t row
        cdef Features *features = self.features
        cdef double default = self.terms.evaluator.definition.score
        self.start += self.count
        self.count = min(self.capacity, len(self.all_ids) - self.start)
        if self.count == 0:
            return False
        self.terms.evaluator.check()
        self.ids = self.all_ids.data.as_uints + self.start
        self.gate = self.chunk = None
        memset(self.tallies, 0, self.count * sizeof(Tally))
        for row in range(self.count):
            features[row].boost, features[row].norm, features[row].hit_count = default, 0, 0
        measure_terms(self)
        if self.scorer == "DISMAX":
            for row in range(self.count):
                self.features[row].boost = dismax(self.terms, self.features + row)
        elif self.scorer == "DOCSCORE":
            measure_boosts(self)
        else:
            measure_boosts(self)
            measure_norms(self)
        return True
