"""Loads the values that a query returns."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from shards.modules.search.index.access import View

ARRAY_DIALECT = 3
"""From this dialect on, a JSON path yields an array of all its matches instead of the first."""


def field_value(view: View, doc_id: int, name: bytes, dialect: int) -> bytes | None:
    """An attribute, a hash field or a JSON path as text. None if it is missing or a JSON null."""
    definition = view.index.definition
    declared = definition.field(name)
    identifier = declared.identifier if declared else name
    if not definition.on_json:
        return next(iter(view.values(doc_id, identifier)), None)
    if not (declared or name.startswith(b"$")) or not (texts := view.texts(doc_id, identifier)):
        return None
    if dialect >= ARRAY_DIALECT:
        return b"[%b]" % b",".join(texts)
    text = texts[0]
    if text.startswith(b'"'):
        return json.loads(text).encode(errors="replace") if b"\\" in text else text[1:-1]
    return None if text == b"null" else text


def all_fields(view: View, doc_id: int, dialect: int) -> dict[bytes, bytes]:
    """A hash's fields, or a JSON document under the name `$`."""
    fields = view.load(doc_id)
    if view.index.definition.on_json and dialect >= ARRAY_DIALECT:
        return {name: b"[%b]" % text for name, text in fields.items()}
    return fields


def distance_text(distance: float) -> bytes:
    """A yielded distance as replies show it."""
    return b"%.12g" % distance
