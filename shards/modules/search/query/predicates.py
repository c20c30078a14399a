"""Parses a query's single-field clauses (tag, range, geo, vector) and `=>{...}` attributes."""

from __future__ import annotations

import math
import re
from collections.abc import Iterator

from protocol.errors import CommandError
from shards.modules.search.fields.words import unescape
from shards.modules.search.index.settings import SEARCH
from shards.modules.search.query import nodes
from shards.modules.search.query.limits import RESULTS_MAX, exceeded
from shards.modules.search.query.scanner import (
    QUOTED,
    WORD_SOURCE,
    Scanner,
    affixed,
    inclusive,
    pattern,
    shown,
    to_number,
)
from shards.modules.search.schema.parser import WEIGHT_MAX

TAG_END = rb"(?=\s*+[|}])"
ONE_WORD_TAG = re.compile(rb"[\w-]++%b" % TAG_END)
QUOTED_TAG = re.compile(rb"(w|\*?)(%b)(\*?)%b" % (QUOTED.pattern, TAG_END), re.DOTALL)
PARAMETER_TAG = re.compile(rb"(\*?)\$(%b)(\*?)%b" % (WORD_SOURCE, TAG_END), re.DOTALL)
PARAMETER = re.compile(rb"\$[A-Za-z_]\w*")
TAG_WORD = re.compile(rb"(?:[^\s|{}*\\]++|\\.)++", re.DOTALL)
PLAIN_TAG = re.compile(rb"(\*?)(%b(?>(?:\s++%b)*))(\*?)" % ((TAG_WORD.pattern,) * 2), re.DOTALL)
STRAY_ASTERISK = "a '*' must be at one end of a tag, or escaped"
VECTOR_RANGE = re.compile(rb"VECTOR_RANGE\b", re.IGNORECASE)
SHAPE_QUERY = re.compile(rb"(WITHIN|CONTAINS|INTERSECTS|DISJOINT)\b", re.IGNORECASE)
METRES = {b"m": 1.0, b"km": 1000.0, b"mi": 1609.34, b"ft": 0.3048}
LATITUDE_MAX = 85.05112878
BOOLEANS = {b"true": True, b"1": True, b"false": False, b"0": False}
COUNT = re.compile(rb"\d{1,18}")
ATTRIBUTES_MAX = 16


def wildcard(scanner: Scanner, quoted: bytes) -> bytes | nodes.Pattern:
    """Parse the text between the quotes of `w'...'` as a wildcard pattern.

    Return plain bytes instead of a Pattern if the text has no wildcards.
    """
    scanner.needs_dialect_2("a wildcard pattern")
    return pattern(scanner.lookup(quoted[1:]) if quoted.startswith(b"$") else quoted)


def tag(scanner: Scanner) -> bytes | nodes.Pattern:
    """Parse one tag of `{a | b}`. Return its text, or a Pattern if it has wildcards.

    A misplaced `*`, as in `{a*b}`, is an error, so that a filter cannot match more than intended.
    """
    if found := scanner.match(ONE_WORD_TAG):
        return found[0]
    if found := scanner.match(QUOTED_TAG, b"w*'\""):
        before, text, after = found[1], found[2][1:-1], found[3]
        if before == b"w" and not after:
            return wildcard(scanner, text)
        if before == b"w" or (not text and (before or after)):
            raise scanner.error(STRAY_ASTERISK)
    elif found := scanner.match(PARAMETER_TAG, b"*$"):
        before, text, after = found[1], scanner.lookup(found[2]), found[3]
    elif found := scanner.match(PLAIN_TAG):
        words = TAG_WORD.findall(found[2])
        if scanner.dialect > 1 and b"$" in found[2]:
            words = [scanner.lookup(one[1:]) if PARAMETER.fullmatch(one) else one for one in words]
        before, text, after = found[1], b" ".join(words), found[3]
        if scanner.skip() not in (b"|", b"}", b"{", b""):
            raise scanner.error(STRAY_ASTERISK)
    else:
        raise scanner.error(STRAY_ASTERISK if scanner.skip() == b"*" else "expected a tag")
    return affixed(before, unescape(text), after)


def comparison(scanner: Scanner, field: bytes, operator: bytes) -> nodes.Node:
    """Parse the number after the operator of a comparison such as `@field>=number`."""
    scanner.needs_dialect_2("a comparison")
    number = scanner.number()
    low, high = {
        b">": (inclusive(number, math.inf), math.inf),
        b">=": (number, math.inf),
        b"<": (-math.inf, inclusive(number, -math.inf)),
        b"<=": (-math.inf, number),
    }.get(operator, (number, number))
    node = nodes.Range(field, low, high)
    return nodes.Negation(node) if operator == b"!=" else node


def bracketed(scanner: Scanner, field: bytes) -> nodes.Node:
    """Parse the predicate after `@field:[`, up to the closing bracket."""
    if scanner.match(VECTOR_RANGE, b"vV"):
        scanner.needs_dialect_2("VECTOR_RANGE")
        distance = scanner.number()
        if distance < 0:
            raise scanner.error("the radius must not be negative")
        return nodes.VectorRange(field, scanner.vector(), {}, radius=distance)
    if found := scanner.match(SHAPE_QUERY):
        raise CommandError(b"ERR the GEOSHAPE query %b is not supported" % found[0].upper())
    low_is_open, low = scanner.take(b"("), scanner.number()
    if scanner.skip() == b"]" and not low_is_open:
        return nodes.Range(field, low, low)
    scanner.take(b",")
    high_is_open, high = scanner.take(b"("), scanner.number()
    if scanner.skip() in (b"]", b"") or low_is_open or high_is_open:
        return nodes.Range(
            field,
            inclusive(low, math.inf) if low_is_open else low,
            inclusive(high, -math.inf) if high_is_open else high,
        )
    return radius(field, low, high, scanner.number(), scanner.value("a unit"))


def radius(field: bytes, longitude: float, latitude: float, size: float, unit: bytes) -> nodes.Node:
    """Validate a geo filter, and return its node. Raises CommandError."""
    if unit.lower() not in METRES:
        raise CommandError(b"Invalid GeoFilter unit '%b': use m, km, mi or ft" % shown(unit))
    if abs(longitude) > 180 or abs(latitude) > LATITUDE_MAX:
        raise CommandError(b"Invalid GeoFilter lat/lon")
    if not 0 < size < math.inf:
        raise CommandError(b"Invalid GeoFilter radius")
    return nodes.Radius(field, longitude, latitude, size * METRES[unit.lower()])


def nearest(scanner: Scanner, condition: nodes.Node) -> nodes.Nearest:
    """Parse the KNN clause after `=>[`. `condition` is the filter that precedes it."""
    scanner.needs_dialect_2("KNN")
    if scanner.word("KNN").upper() != b"KNN":
        raise scanner.error("expected KNN")
    count = scanner.value("the number of neighbours")
    if not COUNT.fullmatch(count):
        raise scanner.error("the number of neighbours must be a non-negative integer")
    if int(count) > (maximum := max(RESULTS_MAX, SEARCH.max_search_results)):
        raise exceeded("neighbours", maximum)
    scanner.expect(b"@")
    field = scanner.word("a field name")
    node = nodes.Nearest(field, scanner.vector(), {}, count=int(count), filter=condition)
    while not scanner.take(b"]"):
        name = scanner.word("an attribute or ']'").upper()
        name = b"YIELD_DISTANCE_AS" if name == b"AS" else name
        set_attribute(node, name, scanner.value("the attribute's value"))
    return node


def attributes(scanner: Scanner) -> Iterator[tuple[bytes, bytes]]:
    """Parse the attributes after `=>{`, and yield each upper-case name with its value."""
    for _ in range(ATTRIBUTES_MAX + 1):
        if scanner.take(b"}"):
            return
        scanner.expect(b"$")
        name = scanner.word("an attribute").upper()
        scanner.expect(b":")
        yield name, scanner.value("the attribute's value")
        if scanner.skip() != b"}":
            scanner.expect(b";")
    raise exceeded("attributes in a clause", ATTRIBUTES_MAX)


def set_attribute(node: nodes.Node, name: bytes, value: bytes) -> None:
    """Apply a query attribute, such as $weight, to a clause. Raises CommandError.

    Attributes that tune a vector search are validated later, by the vector field.
    """
    invalid = CommandError(b"Invalid value (%b) for `%b`" % (shown(value), shown(name).lower()))
    if name == b"WEIGHT":
        weight = to_number(value)
        if weight is None or not 0 <= weight <= WEIGHT_MAX:
            raise invalid
        node.weight = weight
    elif isinstance(node, nodes.Similarity):
        set_vector_attribute(node, name, value)
    elif name == b"SLOP":
        if value != b"-1" and not COUNT.fullmatch(value):
            raise invalid
        if isinstance(node, nodes.Intersection):  # slop has no meaning for other clauses
            node.slop = int(value)
    elif name in (b"INORDER", b"PHONETIC"):
        if (flag := BOOLEANS.get(value.lower())) is None:
            raise invalid
        if name == b"PHONETIC" and flag:
            raise CommandError(b"ERR the query attribute $phonetic is not supported")
        if name == b"INORDER" and isinstance(node, nodes.Intersection):
            node.in_order = flag
    else:
        raise CommandError(b"Invalid attribute %b" % shown(name).lower())


def set_vector_attribute(node: nodes.Similarity, name: bytes, value: bytes) -> None:
    """Set a query attribute, such as YIELD_DISTANCE_AS, on a KNN or VECTOR_RANGE clause.

    Raises CommandError if it is already set, or if the clause has too many attributes.
    """
    key = shown(name).decode()
    if name == b"YIELD_DISTANCE_AS" and node.distance_name is None:
        node.distance_name = value
    elif name == b"YIELD_DISTANCE_AS" or key in node.attributes:
        raise CommandError(b"ERR the attribute %b was specified twice" % shown(name))
    elif len(node.attributes) == ATTRIBUTES_MAX:
        raise exceeded("attributes in a clause", ATTRIBUTES_MAX)
    else:
        node.attributes[key] = value
