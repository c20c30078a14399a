"""What one shard knows about the relevance of a query's matches.

Scores need the statistics of all shards, which a shard usually lacks. It then returns its own
statistics, and the features of the matches that could rank highest.
"""

from pyroaring import BitMap

cimport cython
from cpython.array cimport array, clone
from libc.stdint cimport uint64_t

from shards.modules.search.fields.vocabulary cimport Document, Vocabulary, document_of, term_of
from shards.modules.search.query.contenders cimport Contenders
from shards.modules.search.query.evaluate cimport Evaluator, Match
from shards.modules.search.query.expansions cimport frequency_table
from shards.modules.search.query.measures cimport Measures
from shards.modules.search.query.scoring cimport Features, Hit, Scorer
from shards.modules.search.query.terms cimport ScoredTerm, ScoredTerms

cdef array NO_DOUBLES = array("d")


cdef document_frequency(ScoredTerm term, among, check):
    cdef Vocabulary field
    if term.words is None:
        return None
    if len(term.words) == 1:
        for field, numbers in term.words.items():
            if among is None and len(<list>numbers) == 1:
                return term_of(field, (<list>numbers)[0]).postings.count
    cdef list fields = [field for field, numbers in term.words.items() if numbers]
    if among is None and len(fields) == 1 and len(term.words[fields[0]]) == 1:
        return term_of(fields[0], term.words[fields[0]][0]).postings.count
    check()
    found = BitMap()
    for field in fields:
        found |= field.documents(term.words[field], among)
    return len(found)


cdef uint64_t summed_length(Vocabulary field, array ids) noexcept:
    cdef const Document *document
    cdef uint64_t total = 0
    cdef Py_ssize_t at
    for at in range(len(ids)):
        document = document_of(field, ids.data.as_uints[at])
        total += 0 if document == NULL else document.length
    return total


cdef list field_lengths(list fields, among, live):
    """O(the fewer of the visible and the hidden documents)"""
    cdef Vocabulary field
    if among is None or not fields:
        return [(field.weight, field.total_length) for field in fields]
    if 2 * len(among) < len(live):
        ids = among.to_array()
        return [(field.weight, summed_length(field, ids)) for field in fields]
    ids = (live - among).to_array()
    return [(field.weight, field.total_length - summed_length(field, ids)) for field in fields]


@cython.final
cdef class Relevance:
    """The scoring inputs of one evaluated query. `among` is always a subset of its matches."""

    cdef Evaluator evaluator
    cdef Match root
    cdef object visible
    cdef ScoredTerms terms
    cdef bint needs_statistics
    cdef object uniform_score   # None unless all documents have the same

    def __cinit__(self, Evaluator evaluator not None, Match root not None, visible):
        self.evaluator, self.root, self.visible = evaluator, root, visible
        self.terms = ScoredTerms(evaluator, root)
        scorer = evaluator.options.scorer
        self.needs_statistics = self.terms.leaves > 0 and scorer != "DISMAX"
        if scorer == "DOCSCORE":
            self.uniform_score = None if evaluator.index.scores else evaluator.definition.score
        elif self.terms.leaves == 0:
            self.uniform_score = 0.0

    def statistics(self, list leaders):
        """This shard's share. Only visible documents count, or scores would reveal the others."""
        cdef ScoredTerm term
        if not self.needs_statistics:
            return 0, [], [], leaders
        live = self.evaluator.index.live
        among = self.visible if len(self.visible) < len(live) else None
        terms = [(term.key, term.weight, document_frequency(term, among, self.evaluator.check))
                 for term in self.terms.terms if not term.pattern]
        terms += [(key, weight, frequency_table(words, among, live, self.evaluator.check))
                  for key, weight, words in self.terms.patterns]
        lengths = field_lengths(self.evaluator.text_fields, among, live)
        return len(self.visible), lengths, terms, leaders

    def features(self, among):
        """The features of each document, by id. O(documents * terms)"""
        cdef dict found = {}
        cdef const Features *features
        cdef Hit hit
        cdef size_t row
        if self.uniform_score is not None or not among:
            return dict.fromkeys(among, (self.uniform_score, 0.0, None))
        cdef Measures measures = Measures(self.terms, self.root, among)
        while measures.next_chunk():
            for row in range(measures.count):
                features, frequencies = measures.features + row, None
                if self.needs_statistics:
                    frequencies = [((<ScoredTerm>self.terms.terms[hit.term]).key, hit.frequency)
                                   for hit in features.hits[:features.hit_count]]
                found[measures.ids[row]] = features.boost, features.norm, frequencies
        return found

    def ranks(self, among, Scorer scorer not None):
        """Like `features`, but each document's rank is final. O(documents * terms)"""
        cdef dict found = {}
        cdef size_t row
        if self.uniform_score is not None or not among:
            return self.features(among)
        cdef array weights = self.weights(scorer)
        cdef Measures measures = Measures(self.terms, self.root, among)
        while measures.next_chunk():
            for row in range(measures.count):
                rank = self.rank(measures.features + row, scorer, weights)
                found[measures.ids[row]] = rank, 0.0, None
        return found

    def scores(self, among, Scorer scorer not None):
        """The scores that the client sees, in the order of the ids. O(documents * terms)"""
        cdef array found = clone(NO_DOUBLES, len(among), False), weights = self.weights(scorer)
        cdef Measures measures = Measures(self.terms, self.root, among)
        cdef size_t row
        while measures.next_chunk():
            for row in range(measures.count):
                found.data.as_doubles[measures.start + row] = scorer.normalized(
                    self.rank(measures.features + row, scorer, weights))
        return found

    def contenders(self, among, Py_ssize_t count, Scorer scorer=None):
        """The `count` best documents by (score, key).

        Without the merge's scorer, they are all that could be among those under any statistics.
        """
        cdef Contenders best
        if count <= 0:
            return BitMap()
        if self.uniform_score is not None and len(among) > count:
            return BitMap(self.evaluator.index.key_order.first(among, count))
        while len(among) > count:
            best = self.compare(among, count, scorer)
            before, among = len(among), BitMap(best.finish(), False, False)
            if best.batches == 1 or len(among) > before // 2:
                break
        return among

    cdef Contenders compare(self, among, size_t count, Scorer scorer):
        """Documents whose ranks are known form one group, with the negated rank as the norm."""
        cdef bint has_ranks = scorer is not None or not self.needs_statistics
        cdef array weights = None if scorer is None else self.weights(scorer)
        cdef Contenders best = Contenders(count, 1 if has_ranks else len(among),
                                          self.evaluator.index.keys, self.evaluator.check)
        cdef Measures measures = Measures(self.terms, self.root, among)
        cdef Features ranked = Features(0, 0, NULL, 0)
        cdef size_t row
        while measures.next_chunk():
            for row in range(measures.count):
                if has_ranks:
                    ranked.norm = -self.rank(measures.features + row, scorer, weights)
                best.offer(measures.ids[row], &ranked if has_ranks else measures.features + row)
        return best

    cdef array weights(self, Scorer scorer):
        return array("d", [scorer.weight((<ScoredTerm>term).key) for term in self.terms.terms])

    cdef inline double rank(self, const Features *features, Scorer scorer, array weights) noexcept:
        if not self.needs_statistics:
            return features.boost
        return scorer.rank_of(features, weights.data.as_doubles)
