"""See evaluate.pxd."""

from pyroaring import BitMap

from protocol.errors import CommandError
from shards.modules.search.index.settings import SEARCH
from shards.modules.search.fields.words import fold, stem
from shards.modules.search.query.limits import EXPANSIONS_CUT, SCORED_FILTERS_MAX
from shards.modules.search.query.nodes import (
    Everything, Fuzzy, Intersection, Missing, Negation, Optional, Pattern, Radius, Range, Tags,
    Term, Union, VectorRange,
)
from shards.modules.search.query.scanner import shown

cimport cython
from libc.stdint cimport UINT32_MAX, int64_t

from shards.modules.search.fields.vocabulary cimport Vocabulary, term_of
from shards.modules.search.query.positions cimport close_together

cdef enum:
    ESTIMATE_DEPTH_MAX = 4  # every level estimates those below, which would take quadratic time
    EXPANDED_MAX = 64
    TERM_ESTIMATE = 64      # after a filter with fewer matches, a common word copies no bitmap

cdef bytes NEEDS_INDEX_EMPTY = (
    b"Use `INDEXEMPTY` in field creation in order to index and query for empty strings")


@cython.final
cdef class Match:
    """An evaluated clause."""

    cpdef list terms(self):
        """The full-text terms that are not negated, in query order."""
        cdef list found = [] if self.words is None else [self]
        for child in self.children:
            found += (<Match>child).terms()
        return found

    cpdef dict all_words(self):
        """What any of the terms matches."""
        cdef dict merged = {}
        for term in self.terms():
            for field, words in (<Match>term).words.items():
                merged.setdefault(field, []).extend(words)
        return merged


cdef Match new_match(node, ids, list children):
    cdef Match match = Match.__new__(Match)
    match.node, match.ids, match.children = node, ids, children
    for child in children:
        match.is_scored |= (<Match>child).is_scored
    return match


cdef bint has_positions(Match match) except -1:
    """Whether every matching document contains one of the terms."""
    if not match.children:
        return match.words is not None
    cdef list answers = [has_positions(child) for child in match.children]
    if type(match.node) is Union:
        return all(answers)
    return type(match.node) is Intersection and any(answers)


cdef inline take_ids(Match match):
    """An unscored clause gives them up, so that a query does not pile up bitmaps."""
    ids = match.ids
    if not match.is_scored:
        match.ids = None
    return ids


@cython.final
cdef class Evaluator:
    """Evaluates one query."""

    def __cinit__(self, index, options, deadline):
        self.index, self.definition, self.options = index, index.definition, options
        self.deadline, self.check = deadline, deadline.check
        self.distances, self.expanded = {}, {}
        self.scored_filters = set()
        self.text_fields = [<Vocabulary?>index.fields[field.name].vocabulary
                            for field in self.definition.fields if field.type == "TEXT"]
        for name in options.in_fields or ():
            self.declared(name, "TEXT")

    cpdef declared(self, bytes name, str kind=None):
        """A field of the schema, which must have the given type."""
        field = self.definition.field(name)
        if field is None:
            raise CommandError(b"Unknown field '%b'" % shown(name))
        if kind is not None and field.type != kind:
            raise CommandError(b"Syntax error: expected a %b field, but '%b' is %b"
                               % (kind.encode(), shown(name), field.type.encode()))
        return field

    cdef field_index(self, bytes name, str kind):
        return self.index.fields[self.declared(name, kind).name]

    cdef int yield_distances(self, bytes name, dict distances) except -1:
        """Make distances available to RETURN and SORTBY."""
        if self.definition.field(name) is not None:
            raise CommandError(b"Property `%b` already exists in schema" % shown(name))
        if name in self.distances:
            raise CommandError(b"Property `%b` specified more than once" % shown(name))
        self.distances[name] = distances
        return 0

    cdef int score_filters(self, node) except -1:
        """Choose the filters to score, before evaluating them. BM25STD ignores ranges."""
        kind = type(node)
        if kind is Intersection or kind is Union:
            for child in node.children:
                self.score_filters(child)
        elif kind is Optional:
            self.score_filters(node.child)
        elif (kind is Tags and self.options.scores_tags) or kind is Everything or (
                (kind is Range or kind is Radius)
                and not self.options.scorer.startswith("BM25STD")):
            if len(self.scored_filters) < SCORED_FILTERS_MAX:
                self.scored_filters.add(<size_t><void *>node)
        return 0

    def count(self, node, among):
        """How many documents of `among` match a clause."""
        cdef Match found = self.evaluate(node, among)
        return 0 if found is None else len(found.ids)

    cdef Match evaluate(self, node, among):
        """The documents of `among` that match; None for a clause of bare stop words."""
        cdef Match found
        self.check()
        kind = type(node)
        if kind is Term:
            return match_term(self, node, among)
        if kind is Intersection:
            return match_all(self, node, among)
        if kind is Union:
            return match_any(self, node, among)
        if kind is Negation or kind is Optional:
            found = self.evaluate(node.child, among)
            if found is None:
                return None
            ids = take_ids(found)
            if kind is Negation:
                return new_match(node, among - ids, [])
            return new_match(node, among, [found])
        found = new_match(node, filtered(self, node, among), [])
        found.is_scored = <size_t><void *>node in self.scored_filters
        return found

    cdef dict nearest(self, node, among):
        """The distances of the k nearest documents, in the order of (distance, key)."""
        keys = self.index.keys
        found = self.field_index(node.field, "VECTOR").knn(
            self.options.params[node.parameter], node.count, allowed(self, among), self.deadline,
            node.attributes, keys)
        cdef list rows = sorted([(distance, keys[doc_id], doc_id) for doc_id, distance in found])
        return {row[2]: row[0] for row in rows[:node.count]}

    cdef list literal_tags(self, node):
        """The existing tags that a clause spells out, in order."""
        tags = self.field_index(node.field, "TAG")
        cdef Vocabulary vocabulary = tags.vocabulary
        cdef list found = []
        for text in sorted({tags.normalize(tag) for tag in node.tags if type(tag) is bytes}):
            found += vocabulary.exact(text)
        return found

    cdef list expansions(self, Vocabulary field, pattern):
        """The words or tags that match a Pattern, in order, or a Fuzzy."""
        key = field, <size_t><void *>pattern
        cdef list segments, found = self.expanded.get(key)
        if found is not None:
            return found
        cdef Py_ssize_t limit = min(SEARCH.max_prefix_expansions, UINT32_MAX)
        self.check()
        if type(pattern) is Fuzzy:
            found = field.similar(fold(pattern.word), pattern.distance, limit + 1, self.check)
        else:
            segments = pattern.segments
            if (pattern.is_affix
                    and sum([len(one[0]) for one in segments]) < max(SEARCH.min_prefix, 1)):
                return []
            if not field.field.case_sensitive:
                segments = [[fold(literal) for literal in segment] for segment in segments]
            found = field.matching(segments, limit + 1, self.check)
        if len(found) > limit:
            del found[limit:]
            self.deadline.warning = EXPANSIONS_CUT
        if len(self.expanded) < EXPANDED_MAX:
            self.expanded[key] = found
        return found

    cdef list synonyms(self, Vocabulary field, bytes group):
        """The words of a synonym group that a field has."""
        self.check()
        return [word for text in self.index.synonyms.terms_of(group) for word in field.exact(text)]


cdef allowed(Evaluator self, among):
    """A subset of the documents as a vector index takes it: None if it has them all."""
    return None if len(among) == len(self.index.live) else among


cdef filtered(Evaluator self, node, among):
    kind = type(node)
    if kind is Tags:
        return tagged(self, node, among)
    if kind is Range:
        found = self.field_index(node.field, "NUMERIC").between(node.low, node.high, among)
    elif kind is Radius:
        found = self.field_index(node.field, "GEO").near(
            (node.longitude, node.latitude), node.metres, among, self.check)
    elif kind is VectorRange:
        distances = self.field_index(node.field, "VECTOR").within(
            self.options.params[node.parameter], node.radius, allowed(self, among), self.deadline,
            node.attributes)
        if node.distance_name is not None:
            self.yield_distances(node.distance_name, distances)
        found = BitMap(distances)
    elif kind is Missing:
        if not self.declared(node.field).index_missing:
            raise CommandError(b"'ismissing' requires field '%b' to be defined with 'INDEXMISSING'"
                               % shown(node.field))
        return among - self.index.present[node.field]
    elif node.fields is None:
        return among
    else:
        found = BitMap()
        for name in node.fields:
            found |= self.index.present[self.declared(name).name] & among
        return found
    return BitMap() if self.declared(node.field).no_index else found


cdef tagged(Evaluator self, node, among):
    cdef list literals = self.literal_tags(node)
    cdef Vocabulary tags = self.index.fields[node.field].vocabulary
    found = tags.documents(literals, among)
    for tag in node.tags:
        if type(tag) is Pattern:
            found |= tags.documents(self.expansions(tags, tag), among)
        elif not tag and not tags.field.index_empty:
            raise CommandError(NEEDS_INDEX_EMPTY)
    return found


cdef int64_t estimate(Evaluator self, node, int depth) except -1:
    """Orders an intersection's children: by size if that is cheap to know, else by cost."""
    cdef int64_t count = 0
    kind = type(node)
    if kind is Term:
        return TERM_ESTIMATE
    if kind is Tags:
        for number in self.literal_tags(node):
            count += term_of(self.index.fields[node.field].vocabulary, number).postings.count
        return count
    if kind is Range:
        return self.field_index(node.field, "NUMERIC").pairs.estimate(node.low, node.high)
    if kind is Union and depth < ESTIMATE_DEPTH_MAX:
        return sum([estimate(self, child, depth + 1) for child in node.children])
    if kind is Intersection and depth < ESTIMATE_DEPTH_MAX:
        count = min([estimate(self, child, depth + 1) for child in node.children])
        # Positions are read document by document, so a phrase follows the filters.
        return len(self.index.live) if node.phrase else count
    return len(self.index.live) * (2 if kind is VectorRange else 1)


cdef Match match_any(Evaluator self, node, among):
    cdef list children = []
    cdef Match found
    ids = BitMap()
    for child in node.children:
        found = self.evaluate(child, among)
        if found is not None:
            ids |= take_ids(found)
            children.append(found)
    return new_match(node, ids, children) if children else None


cdef Match match_all(Evaluator self, node, among):
    cdef list parts, clauses = node.children, children = [None] * len(clauses)
    cdef Match found
    for _, at in sorted([(estimate(self, one, 0), at) for at, one in enumerate(clauses)]):
        children[at] = found = self.evaluate(clauses[at], among)
        if found is not None:
            among = take_ids(found)
    children = [child for child in children if child is not None]
    if node.phrase and not children:
        return new_match(node, BitMap(), [])
    cdef int64_t slop = self.options.slop if node.slop is None else node.slop
    cdef bint in_order = self.options.in_order if node.in_order is None else node.in_order
    if (slop >= 0 or in_order) and len(children) > 1:
        if self.definition.no_offsets:
            raise CommandError(b"ERR Phrases, SLOP and INORDER need an index without NOOFFSETS")
        parts = [child.all_words() for child in children if has_positions(child)]
        if among and len(parts) > 1:
            among = close_together(
                self.text_fields, parts, among, slop, in_order, node.phrase, self.check)
    return new_match(node, among, children) if children else None


cdef list searched_fields(Evaluator self, node):
    cdef list fields = self.text_fields
    names, in_fields = node.fields, self.options.in_fields
    if (names or in_fields) and self.definition.no_fields:
        raise CommandError(b"ERR Searching some TEXT fields needs an index without NOFIELDS")
    if names is not None:
        fields = [self.field_index(name, "TEXT").vocabulary for name in names]
    if in_fields is not None:
        fields = [one for one in fields if one.field.name in in_fields]
    return fields


cdef Match match_term(Evaluator self, node, among):
    cdef list words, fields = searched_fields(self, node)
    cdef Match match = new_match(node, None, [])
    cdef Vocabulary field
    cdef bint expands = not (node.verbatim or self.options.verbatim)
    cdef bint stems = expands and self.options.with_stems
    match.words, match.is_scored = {}, True
    if type(node.text) is bytes:
        match.text = fold(node.text)
        if not match.text and node.fields and not any([one.field.index_empty for one in fields]):
            raise CommandError(NEEDS_INDEX_EMPTY)
        if (match.text.decode("utf-8", "surrogateescape") in self.definition.stop_words
                and not (node.is_kept or self.options.no_stop_words)):
            return None
        match.groups = ()
        if expands and self.options.with_synonyms:
            match.groups = self.index.synonyms.groups_of(match.text)
    for field in fields:
        if match.text is None:
            words = self.expansions(field, node.text)
        else:
            words = word_forms(self, match, field, stems and field.is_stemmed)
        match.words[field] = words
        if match.ids is None:
            match.ids = field.documents(words, among)
        elif words:
            match.ids |= field.documents(words, among)
    if match.ids is None:
        match.ids = BitMap()
    return match


cdef list word_forms(Evaluator self, Match match, Vocabulary field, bint stems):
    """A word, its synonyms, its stem and the stem's inflections."""
    cdef set words = set(field.exact(match.text))
    for group in match.groups:
        words.update(self.synonyms(field, group))
    if stems:
        if match.root is None:
            match.root = stem(match.text, self.options.language or self.definition.language)
        words.update(field.exact(match.root), field.inflections(match.root))
    return list(words)
