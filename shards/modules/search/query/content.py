"""Loads the document fields that a search query returns."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from shards.modules.search.query.scanner import to_number

if TYPE_CHECKING:
    from shards.modules.search.index.access import View

ARRAY_DIALECT = 3
"""From this dialect on, a JSON path yields an array of all its matches instead of the first."""
KEY = b"__key"
JSON_WORDS = {b"true": b"1", b"false": b"0", b"null": None}
EXACT_INTEGER_MAX = 2**53


def field_value(view: View, doc_id: int, name: bytes) -> list[bytes | float | None]:
    """Return a document's value for `name` as [value], or [] if it has none.

    `name` is an attribute, a hash field or a JSON path, whose first match is used. NUMERIC
    attributes, JSON numbers and JSON booleans become floats. A JSON null becomes None.
    """
    loaded = _load(view, doc_id, name, as_array=False)
    return [text if number is None else number for text, number in loaded]


def field_text(view: View, doc_id: int, name: bytes, dialect: int) -> list[bytes | None]:
    """Return a document's value for `name` as FT.SEARCH shows it: [text], or [] if it has none.

    `name` is an attribute, a hash field or a JSON path. A JSON null becomes None.
    """
    # Unlike in Redis, a number loses no digits.
    return [
        text
        if number is None or abs(number) >= EXACT_INTEGER_MAX
        else repr(number).removesuffix(".0").encode()
        for text, number in _load(view, doc_id, name, as_array=dialect >= ARRAY_DIALECT)
    ]


def _load(
    view: View, doc_id: int, name: bytes, *, as_array: bool
) -> list[tuple[bytes | None, float | None]]:
    """Return a document's value for `name` as [(text, number)], or [] if it has none.

    `number` is None if the value is not numeric. With `as_array`, a JSON path gives a JSON array of
    all its matches, instead of the first match.
    """
    definition = view.index.definition
    declared = definition.field(name)
    if name == KEY and not declared:
        return [(view.index.keys[doc_id], None)]
    identifier = declared.identifier if declared else name
    if not definition.on_json:
        is_numeric = declared and declared.type == "NUMERIC"
        values = view.values(doc_id, identifier)
        return [(value, to_number(value) if is_numeric else None) for value in values]
    if not (declared or name.startswith(b"$")):
        return []
    if (text := view.text(doc_id, identifier, as_array)) is None:
        return []
    return [(text, None) if as_array else decode_json(text)]


def decode_json(encoded: bytes) -> tuple[bytes | None, float | None]:
    """Convert an encoded JSON value to (text for a reply, numeric value).

    Booleans become 1 or 0. The numeric value is None for other non-numbers, and both are None for
    null.
    """
    if (text := JSON_WORDS.get(encoded, encoded)) is None:
        return None, None
    if text.startswith(b'"'):
        return json.loads(text).encode(errors="replace") if b"\\" in text else text[1:-1], None
    return text, to_number(text)


def all_fields(view: View, doc_id: int, dialect: int) -> dict[bytes, bytes]:
    """Return a document's hash fields, or {b"$": its JSON text} if it is a JSON document.

    With DIALECT 3 or higher, the JSON text is wrapped in an array.
    """
    fields = view.load(doc_id)
    if view.index.definition.on_json and dialect >= ARRAY_DIALECT:
        return {name: b"[%b]" % text for name, text in fields.items()}
    return fields


def distance_text(distance: float) -> bytes:
    """Format a vector distance for a reply."""
    return b"%.12g" % distance
