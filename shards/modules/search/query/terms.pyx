"""See terms.pxd."""

from shards.modules.search.query.limits import exceeded
from shards.modules.search.query.nodes import Intersection, Optional, Pattern, Tags, Union
from shards.modules.search.schema.parser import WEIGHT_MAX

cimport cython

from shards.modules.search.fields.vocabulary cimport Vocabulary
from shards.modules.search.query.evaluate cimport Evaluator, Match
from shards.modules.search.query.expansions cimport occurring


@cython.final
cdef class Clause:
    """A clause that adds to the score."""


@cython.final
@cython.no_gc
cdef class ScoredTerm:
    """One addend of a score."""


@cython.final
cdef class ScoredTerms:
    """The terms of an evaluated query."""

    def __cinit__(self, Evaluator evaluator, Match root):
        self.evaluator, self.matches = evaluator, root.ids
        self.terms, self.filters, self.clauses, self.patterns = [], [], [], []
        if evaluator.options.scorer != "DOCSCORE":
            visit(self, root, None, 1, True)
        self.terms += self.filters


cdef int visit(ScoredTerms self, Match match, Clause parent, double outer_weight,
               bint is_required) except -1:
    """A required clause matches all results of the query."""
    cdef double weight = outer_weight * <double>match.node.weight
    if weight > WEIGHT_MAX:
        raise exceeded("for the weight of a term", WEIGHT_MAX)
    if weight == 0 or not match.is_scored:
        return 0
    kind = type(match.node)
    cdef Clause clause = Clause.__new__(Clause)
    clause.parent, clause.match, clause.is_union = parent, match, kind is Union
    clause.gate = None if parent is None else parent.gate
    if not is_required and needs_gate(match):
        clause.gate = match.ids if clause.gate is None else clause.gate & match.ids
    for child in match.children:
        self.evaluator.check()
        visit(self, child, clause, weight, is_required and kind not in (Union, Optional))
    self.clauses.append(clause)
    if match.children:
        return 0
    clause.key = b"%d:" % self.leaves
    self.leaves += 1
    if match.text is not None:
        add_forms(self, clause, weight, outer_weight)
    elif match.words is not None:
        add_expansions(self, clause, weight)
    elif kind is Tags:
        add_tags(self, clause, weight)
    else:
        add(self.filters, clause, b"", weight, None)
        self.width += 1
    return 0


cdef bint needs_gate(Match match) except -1:
    """Whether a document can have one of its terms without matching it."""
    if match.children:
        return type(match.node) is Intersection
    if match.words is None:
        return type(match.node) is not Tags
    return match.root is not None and not all([(<Vocabulary>one).is_stemmed for one in match.words])


cdef ScoredTerm add(list terms, Clause clause, bytes name, double weight, dict words):
    cdef ScoredTerm term = ScoredTerm.__new__(ScoredTerm)
    term.clause, term.key, term.weight, term.words = clause, clause.key + name, weight, words
    if words is None or any(words.values()):
        terms.append(term)
    return term


cdef int add_forms(ScoredTerms self, Clause clause, double weight, double outer_weight) except -1:
    """As in Redis, a word's own weight applies only to its exact form."""
    cdef Match match = clause.match
    cdef list terms = self.terms, fields = self.evaluator.text_fields
    cdef size_t before = len(terms)
    cdef Vocabulary one
    add(terms, clause, b"=", weight, {one: one.exact(match.text) for one in fields})
    for group in match.groups:
        words = {one: self.evaluator.synonyms(one, group) for one in fields}
        add(terms, clause, b"~" + group, outer_weight, words)
    if match.root is not None:
        if match.root != match.text:
            add(terms, clause, b"-", outer_weight, {one: one.exact(match.root) for one in fields})
        words = {one: one.inflections(match.root) for one in fields}
        add(terms, clause, b"+", outer_weight, words).is_inflection = True
    self.width += len(terms) - before
    return 0


cdef int add_pattern(ScoredTerms self, list terms, Clause clause, double weight,
                     dict words) except -1:
    """An expansion's key is that of its pattern, which ends with its only star, and its text."""
    cdef dict by_text = {}
    cdef bytes name = b"%d*" % len(self.patterns)
    cdef Vocabulary field
    self.patterns.append((clause.key + name, weight, words))
    self.width += 1
    for field, numbers in words.items():
        self.evaluator.check()
        for number in occurring(field, numbers, self.matches):
            by_text.setdefault(field.text(number), {}).setdefault(field, []).append(number)
    for text in sorted(by_text):
        add(terms, clause, name + text, weight, by_text[text]).pattern = len(self.patterns)
    return 0


cdef int add_expansions(ScoredTerms self, Clause clause, double weight) except -1:
    cdef dict words = {}
    for field in self.evaluator.text_fields:
        words[field] = clause.match.words.get(field)
        if words[field] is None:
            words[field] = self.evaluator.expansions(field, clause.match.node.text)
    return add_pattern(self, self.terms, clause, weight, words)


cdef int add_tags(ScoredTerms self, Clause clause, double weight) except -1:
    node = clause.match.node
    cdef Vocabulary tags = self.evaluator.index.fields[node.field].vocabulary
    cdef list literals = self.evaluator.literal_tags(node)
    for number in literals:
        add(self.filters, clause, b":" + tags.text(number), weight, {tags: [number]})
    self.width += min(<size_t>len(literals), tags.longest)
    for tag in node.tags:
        if type(tag) is Pattern:
            words = {tags: self.evaluator.expansions(tags, tag)}
            add_pattern(self, self.filters, clause, weight, words)
    return 0
