"""Formats a query's syntax tree in the notation of FT.EXPLAIN."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from shards.modules.search.fields.words import fold, stem
from shards.modules.search.query import nodes
from shards.modules.search.query.limits import exceeded

if TYPE_CHECKING:
    from shards.modules.search.index.index import Index
    from shards.modules.search.query.options import QueryOptions

Lines = list[bytes]
EXPLANATION_BYTES_MAX = 16 << 20


def block(opening: bytes, lines: Lines, closing: bytes = b"}") -> Lines:
    return [opening, *(b"  " + line for line in lines), closing]


def term_text(text: bytes | nodes.Pattern | nodes.Fuzzy) -> bytes:
    """Format a word, a tag or a pattern for FT.EXPLAIN."""
    if isinstance(text, bytes):
        return text or b'""'
    if isinstance(text, nodes.Fuzzy):
        return b"FUZZY{%b}" % text.word
    parts = [b"?".join(segment) for segment in text.segments]
    shape = b"*".join(b"?" if b"?" in part else part and b"x" for part in parts)
    kind = {b"x*": b"PREFIX", b"*x": b"SUFFIX", b"*x*": b"INFIX"}.get(shape, b"WILDCARD")
    return b"%b{%b}" % (kind, b"*".join(parts))


def range_text(node: nodes.Range) -> bytes:
    """Format a numeric range for FT.EXPLAIN, such as `1.000000 <= @price < 5.000000`."""

    def shorter(bound: float, outwards: float) -> tuple[float, bytes]:
        # The parser stores `< 5` as `<= 4.999999999999999`. To undo that, pick the form of the
        # bound that has fewer digits.
        excluded = math.nextafter(bound, outwards)
        return (excluded, b"<") if len(repr(excluded)) < len(repr(bound)) else (bound, b"<=")

    (low, above), (high, below) = shorter(node.low, -math.inf), shorter(node.high, math.inf)
    return b"%f %b @%b %b %f" % (low + 0.0, above, node.field, below, high + 0.0)


def vector_text(node: nodes.Similarity, distance_name: bytes | None) -> bytes:
    text = b"`$%b` in vector index associated with field @%b" % (node.parameter, node.field)
    for name, value in node.attributes.items():
        text += b", %b = %b" % (name.encode(), value)
    return text + (b", yields distance as `%b`" % distance_name if distance_name else b"")


def scope(node: nodes.Node) -> bytes:
    """Return the `@field:` prefix that all terms of a clause share, or b"" if there is none."""
    if isinstance(node, nodes.Term | nodes.Everything):
        return b"" if node.fields is None else b"@%b:" % (b"|".join(node.fields) or b"NULL")
    if isinstance(node, nodes.Negation | nodes.Optional):
        return scope(node.child)
    if isinstance(node, nodes.Intersection | nodes.Union):
        first = scope(node.children[0])
        for child in node.children[1:]:
            if not first or scope(child) != first:
                return b""
        return first
    return b""


def attributes(node: nodes.Node) -> bytes:
    text = b"" if node.weight == 1 else b" $weight: %g;" % node.weight
    if isinstance(node, nodes.Intersection) and not node.phrase:
        if node.slop is not None:
            text += b" $slop: %d;" % node.slop
        if node.slop is not None or node.in_order:
            text += b" $inorder: %b;" % (b"true" if node.in_order else b"false")
    return text and b" => {%b }" % text


class Explanation:
    """Formats a query's clauses for FT.EXPLAIN.

    It shows stems and, with `shows_synonyms`, synonym groups. It shows nothing that depends on the
    documents.
    """

    def __init__(self, index: Index, options: QueryOptions, shows_synonyms: bool) -> None:
        self._shows_synonyms = shows_synonyms and options.with_synonyms
        self._index = index
        self._options = options
        self._size = 0

    def lines(self, node: nodes.Node) -> Lines:
        """Return the FT.EXPLAIN lines of a clause. Raises CommandError.

        A clause with only stop words has no lines, except that a phrase still gets an empty EXACT
        block.
        """
        if isinstance(node, nodes.Term) and isinstance(node.text, bytes):
            return self._word(node, fold(node.text))
        if isinstance(node, nodes.Intersection | nodes.Union):
            children = [lines for child in node.children if (lines := self.lines(child))]
            lines = [line for child in children for line in child]
            is_phrase = isinstance(node, nodes.Intersection) and node.phrase
            if len(children) > 1 or (is_phrase and not children):
                kind = b"UNION"
                if isinstance(node, nodes.Intersection):
                    kind = b"EXACT" if is_phrase else b"INTERSECT"
                lines = block(b"%b%b {" % (scope(node), kind), lines)
        elif isinstance(node, nodes.Negation | nodes.Optional):
            kind = b"NOT{" if isinstance(node, nodes.Negation) else b"OPTIONAL{"
            lines = self.lines(node.child)
            lines = lines and block(scope(node) + kind, lines)
        elif isinstance(node, nodes.Nearest):
            lines = self._nearest(node)
        elif isinstance(node, nodes.Tags):
            lines = block(b"TAG:@%b {" % node.field, [*map(term_text, node.tags)])
        else:
            lines = [self._counted(scope(node) + self._leaf(node))]
        if lines:
            lines[-1] += attributes(node)
        return lines

    def _counted(self, line: bytes) -> bytes:
        self._size += len(line)
        if self._size > EXPLANATION_BYTES_MAX:
            raise exceeded("bytes in an explanation", EXPLANATION_BYTES_MAX)
        return line

    def _leaf(self, node: nodes.Node) -> bytes:
        match node:
            case nodes.Term():
                return term_text(node.text)
            case nodes.Range():
                return b"NUMERIC {%b}" % range_text(node)
            case nodes.Radius():
                circle = node.longitude, node.latitude, node.metres / 1000
                return b"GEO %b:{%f,%f --> %f km}" % (node.field, *circle)
            case nodes.Missing():
                return b"ISMISSING{%b}" % node.field
            case nodes.VectorRange():
                within = b"Vectors that are within %g distance radius from" % node.radius
                return b"VECTOR {%b %b}" % (within, vector_text(node, node.distance_name))
        return b"<WILDCARD>"

    def _nearest(self, node: nodes.Nearest) -> Lines:
        name = node.distance_name or b"__%b_score" % node.field
        text = b"{K=%d nearest vectors to %b}" % (node.count, vector_text(node, name))
        inner = self.lines(node.filter)
        if inner in ([], [b"<WILDCARD>"]):
            return [b"VECTOR " + text]
        return block(b"VECTOR {", inner, b"} => " + text)

    def _word(self, node: nodes.Term, word: bytes) -> Lines:
        options, definition, prefix = self._options, self._index.definition, scope(node)
        is_stop_word = word.decode(errors="surrogateescape") in definition.stop_words
        if is_stop_word and not (node.is_kept or options.no_stop_words):
            return []
        weight = b"" if node.weight == 1 else b" => {$weight: %g;}" % node.weight
        forms = [term_text(word) + weight]
        if word and not (node.verbatim or options.verbatim):
            groups = self._index.synonyms.groups_of(word) if self._shows_synonyms else []
            forms += [b"~%b(expanded)" % group for group in groups]
            searched = map(definition.field, node.fields) if node.fields else definition.fields
            is_stemmed = any(one and one.type == "TEXT" and not one.no_stem for one in searched)
            if is_stemmed and options.with_stems:
                root = stem(word, options.language or definition.language)
                forms.append(b"+%b(expanded)" % root)
                if root != word:
                    forms.append(b"%b(expanded)" % root)
        lines = [self._counted(prefix + form) for form in forms]
        return block(prefix + b"UNION {", lines) if len(lines) > 1 else lines
