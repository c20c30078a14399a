"""Parses the FT.SEARCH query language by recursive descent.

Operator precedence depends on the query's DIALECT. From tightest to loosest, it is:

- Dialect 2: the prefixes `-`, `~` and `@field:`, then intersection, then `|`.
- Dialect 1: consecutive plain words, then `|`, then any other intersection.

In dialect 1, `-` and `~` also cover several operands, so `-a b` means `-(a b)`.
"""

from __future__ import annotations

import re

from shards.modules.search.fields.words import WORD, unescape
from shards.modules.search.query import limits, nodes, predicates
from shards.modules.search.query.limits import exceeded
from shards.modules.search.query.scanner import (
    QUOTED,
    WORD_SOURCE,
    Scanner,
    affixed,
    shown,
)

Fields = tuple[bytes, ...] | None

AFFIXED = re.compile(rb"(\*?)(\$?)(%b)(\*?)" % WORD_SOURCE, re.DOTALL)
QUOTED_AFFIX = re.compile(rb"(\*)?(%b)((?(1)\*?|\*))" % QUOTED.pattern, re.DOTALL)
STRAY_ASTERISK = "a '*' must stand alone, or at one end of a word"
PLAIN_WORD = re.compile(rb"%b(?![*(])" % WORD_SOURCE, re.DOTALL)
NEGATIVE_NUMBER = re.compile(rb"-\d++(?:\.\d++)?(?![\w\x80-\xff\\*])")
WILDCARD = re.compile(rb"""(")?w'((?:[^'\\]++|\\.)*+)'(?(1)")""", re.DOTALL)
FUZZY = re.compile(rb"(%%{1,3})(\$?)(%b)\1" % WORD_SOURCE, re.DOTALL)
IS_MISSING = re.compile(rb"ismissing\s*+\(", re.IGNORECASE)
COMPARISON = re.compile(rb"[=!<>]=|[<>]")
ATTRIBUTES = re.compile(rb"=>\s*+\{")
TEXT_ALTERNATIVE = re.compile(rb"\|(?![\s(~-]*+@)")
ENDS_OF_TERMS = (b"*", b"'", b'"')
OPERAND_ENDS = (b"", b")", b"|", b"=")
SCOPE_ENDS = {b"-": (*OPERAND_ENDS, b"-", b"~", b'"'), b"~": (*OPERAND_ENDS, b"~")}


def parse(text: bytes, params: dict[bytes, bytes], dialect: int) -> nodes.Node:
    """Parse a query and return its syntax tree. Raises CommandError. O(length)"""
    return Parser(text, params, dialect).query()


def intersection(children: list[nodes.Node]) -> nodes.Node:
    """Return the intersection of the children, or the child itself if there is only one."""
    return children[0] if len(children) == 1 else nodes.Intersection(children)


def union(children: list[nodes.Node]) -> nodes.Node:
    """Return the union of the children, or the child itself if there is only one."""
    return children[0] if len(children) == 1 else nodes.Union(children)


class Parser(Scanner):
    """Parses a query string into a syntax tree.

    In its methods, `fields` holds the fields that all enclosing `@field:` modifiers allow, or None
    if there is no modifier.
    """

    depth = 0
    terms = 0
    text_terms = 0

    def query(self) -> nodes.Node:
        """Parse the whole query text into a syntax tree."""
        if len(self.text) > limits.QUERY_BYTES_MAX:
            raise exceeded("bytes", limits.QUERY_BYTES_MAX)
        if not self.skip_separators():
            return nodes.Union([])
        node = self.expression(None)
        if self.take(b"=>"):
            self.expect(b"[")
            node = self.with_attributes(predicates.nearest(self, node))
        if self.skip_separators():
            raise self.error("expected the end of the query")
        return node

    def count_term(self) -> None:
        """Count one more clause or tag, and raise CommandError if the query has too many."""
        self.terms += 1
        if self.terms > limits.QUERY_TERMS_MAX:
            raise exceeded("terms", limits.QUERY_TERMS_MAX)

    def expression(self, fields: Fields) -> nodes.Node:
        """Parse unions and intersections of operands, up to a closing parenthesis or the end.

        `fields` holds the fields that enclosing `@field:` modifiers allow, or None for any field.
        """
        alternatives = [[self.operand(fields)]]
        while True:
            if self.skip_separators() not in OPERAND_ENDS:
                alternatives[-1].append(self.operand(fields))
            elif self.take(b"|"):
                alternatives.append([self.operand(fields)])
            else:
                return union([intersection(operands) for operands in alternatives])

    def operand(self, fields: Fields) -> nodes.Node:
        """Parse one operand of an intersection: a clause or, in dialect 1, a union such as `a|b`.

        `fields` holds the fields that enclosing `@field:` modifiers allow, or None for any field.
        """
        choices = [self.with_attributes(self.clause(fields))]
        while self.dialect == 1 and self.skip_separators() == b"|":
            self.at += 1
            choices.append(self.with_attributes(self.clause(fields)))
        return union(choices)

    def scope(self, operator: bytes, fields: Fields) -> nodes.Node:
        """Parse the operands that a `-` or `~` covers in dialect 1, and return their intersection.

        For example, `-a b` means `-(a b)`. A `-` reaches up to the next `-`, `~` or double quote. A
        `~` reaches up to the next `~`.
        """
        operands = [self.operand(fields)]
        while self.skip_separators() not in SCOPE_ENDS[operator] or NEGATIVE_NUMBER.match(
            self.text, self.at
        ):
            operands.append(self.operand(fields))
        return intersection(operands)

    def with_attributes(self, node: nodes.Node) -> nodes.Node:
        """Apply the query attributes (`=>{...}`) to `node`, if they come next. Return the node."""
        if not self.match(ATTRIBUTES, b"="):
            return node
        for name, value in predicates.attributes(self):
            predicates.set_attribute(node, name, value)
        return node

    def clause(self, fields: Fields) -> nodes.Node:
        """Parse one clause: anything that binds tighter than intersection and union."""
        self.count_term()
        self.depth += 1
        if self.depth > limits.QUERY_DEPTH_MAX:
            raise exceeded("levels of nesting", limits.QUERY_DEPTH_MAX)
        first = self.skip_separators()
        node: nodes.Node
        if first == b"@":
            node = self.field_clause(fields)
        elif first == b"(":
            self.at += 1
            node = self.expression(fields)
            if self.skip() == b"=":
                raise self.error("KNN must come last, outside any parentheses")
            self.expect(b")")
        elif found := self.match(NEGATIVE_NUMBER, b"-"):
            node = self.term(found[0], fields)
        elif first in (b"-", b"~"):
            self.at += 1
            child = (
                self.scope(first, fields)
                if self.dialect == 1
                else self.with_attributes(self.clause(fields))
            )
            node = nodes.Negation(child) if first == b"-" else nodes.Optional(child)
        elif self.match(IS_MISSING, b"iI"):
            self.needs_dialect_2("ismissing")
            self.expect(b"@")
            node = nodes.Missing(self.word("a field name"))
            self.expect(b")")
        else:
            node = self.text_clause(fields)
        self.depth -= 1
        return node

    def field_clause(self, outer: Fields) -> nodes.Node:
        """Parse a clause that starts with `@`, such as `@title:hello` or `@price:[1 5]`.

        `outer` holds the fields of an enclosing `@field:` clause, or is None if there is none.
        """
        if outer is not None and self.dialect > 1:
            raise self.error("field modifiers cannot be nested")
        self.at += 1
        names = [self.word("a field name (give a JSON path a name with AS)")]
        if found := self.match(COMPARISON, b"=!<>"):
            return predicates.comparison(self, names[0], found[0])
        while self.take(b"|"):
            self.count_term()
            self.take(b"@")
            names.append(self.word("a field name"))
        self.expect(b":")
        opening = self.skip()
        if opening not in (b"{", b"["):
            fields = tuple(name for name in names if outer is None or name in outer)
            choices = [self.clause(fields)]
            while self.dialect == 1 and self.match(TEXT_ALTERNATIVE):
                choices.append(self.clause(fields))
            return union(choices)
        if len(names) > 1:
            raise self.error("only TEXT fields can be listed together")
        self.at += 1
        if opening == b"[":
            node = predicates.bracketed(self, names[0])
            self.expect(b"]")
            return node
        tags = [predicates.tag(self)]
        while self.take(b"|"):
            self.count_term()
            tags.append(predicates.tag(self))
        self.expect(b"}")
        return nodes.Tags(names[0], tags)

    def text_clause(self, fields: Fields) -> nodes.Node:
        """Parse a word, a pattern, a phrase or `*`."""
        if found := self.match(WILDCARD, b'w"' if fields is None else b"w"):
            text = predicates.wildcard(self, found[2])
            return self.term(text, fields, verbatim=True, is_kept=True)
        if self.dialect > 1 and (found := self.match(QUOTED_AFFIX, b"*'\"")):
            before, quoted, after = found[1] or b"", found[2][1:-1], found[3]
            if not quoted:
                raise self.error(STRAY_ASTERISK)
            return self.term(affixed(before, unescape(quoted), after), fields)
        if found := self.match(QUOTED, b"'\""):
            return self.phrase(found[0][1:-1], fields)
        if found := self.match(FUZZY, b"%"):
            word = unescape(self.lookup(found[3]) if found[2] else found[3])
            if len(word) > limits.PATTERN_BYTES_MAX:
                raise exceeded("bytes in a pattern", limits.PATTERN_BYTES_MAX)
            return self.term(nodes.Fuzzy(word, len(found[1])), fields)
        if found := self.match(AFFIXED):
            word = unescape(self.lookup(found[3]) if found[2] else found[3])
            words = [self.term(affixed(found[1], word, found[4]), fields, is_kept=bool(found[2]))]
            if self.dialect == 1 and not (found[1] or found[4]):
                while self.skip_separators() and (found := self.match(PLAIN_WORD)):
                    words.append(self.term(unescape(found[0]), fields))
            return intersection(words)
        if self.skip() == b"*":
            previous = self.text[self.at - 1 : self.at]
            if previous in ENDS_OF_TERMS or self.text.startswith(b"**", self.at):
                raise self.error(STRAY_ASTERISK)
            if fields is not None and previous != b":":
                raise self.error("a field's lone '*' must directly follow the colon")
            if self.depth > 1 and fields is None:
                self.needs_dialect_2("a nested '*'")
            self.at += 1
            return nodes.Everything(fields)
        if self.skip() == b'"':
            raise self.error("the quote is not closed")
        raise self.error(
            f"unexpected '{shown(self.skip()).decode()}'" if self.skip() else "expected a term"
        )

    def phrase(self, text: bytes, fields: Fields) -> nodes.Node:
        """Parse the text between quotes as an exact phrase."""
        self.has_values |= text.startswith(b"$")
        if self.dialect > 1 and text.startswith(b"$") and text[1:] in self.params:
            return self.term(unescape(self.lookup(text[1:])), fields, verbatim=True, is_kept=True)
        if not text:
            self.needs_dialect_2("an empty value")
            return self.term(b"", fields, verbatim=True)
        words = [
            self.term(unescape(found[0]), fields, verbatim=True) for found in WORD.finditer(text)
        ]
        if not words:
            return self.term(nodes.NO_WORD, fields)
        return nodes.Intersection(words, slop=0, in_order=True, phrase=True)

    def term(
        self,
        text: bytes | nodes.Pattern | nodes.Fuzzy,
        fields: Fields,
        verbatim: bool = False,
        is_kept: bool = False,
    ) -> nodes.Node:
        """Return the node for a full-text term. Raises CommandError if there are too many.

        `verbatim` turns off stemming and synonyms. `is_kept` keeps the term even if it is a stop
        word.
        """
        self.text_terms += 1
        if self.text_terms > limits.TEXT_TERMS_MAX:
            raise exceeded("full-text terms", limits.TEXT_TERMS_MAX)
        return nodes.Term(text, fields, verbatim, is_kept)
