"""Reads hashes and JSON values as documents. No read touches a key or counts in the stats."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from protocol.errors import CommandError
from shards.modules.json.document import Document, find_document
from shards.modules.json.path import compile_path
from shards.modules.search.index.keys import hash_items, hash_values, next_expiry

if TYPE_CHECKING:
    from collections.abc import Iterable

    from shards.keyspace.keyspace import Keyspace
    from shards.modules.search.schema.definition import Definition


def find_json(keyspace: Keyspace, key: bytes) -> Document | None:
    return None if next_expiry(keyspace, key) is None else find_document(keyspace, 0, key)


def read_values(
    keyspace: Keyspace, definition: Definition, key: bytes, identifiers: Iterable[bytes]
) -> dict[bytes, list[Any]] | None:
    """Read the values of hash fields or JSON paths; None if the key holds no such document.

    Raises CommandError for a path that is invalid, or too costly for this document.
    """
    if not definition.on_json:
        return hash_values(keyspace, key, identifiers)
    if (document := find_json(keyspace, key)) is None:
        return None
    return {path: document.values(compile_path(path)) for path in identifiers}


def read_text(keyspace: Keyspace, key: bytes, path: bytes, as_array: bool = False) -> bytes | None:
    """Return a JSON path's first match, or an array of all its matches, as JSON text.

    Raises CommandError.
    """
    document = find_json(keyspace, key)
    return None if document is None else document.text(compile_path(path), as_array)


def read_whole(keyspace: Keyspace, definition: Definition, key: bytes) -> dict[bytes, bytes]:
    """All fields of a hash, or the text of a JSON value under `$`."""
    if not definition.on_json:
        return hash_items(keyspace, key)
    text = read_text(keyspace, key, b"$")
    return {} if text is None else {b"$": text}


def passes_filter(keyspace: Keyspace, definition: Definition, key: bytes) -> bool:
    """Evaluate the FILTER. As in Redis, an error excludes the key but is no indexing failure."""
    if definition.condition is None:
        return True
    inputs = definition.filter_inputs
    try:
        found = read_values(keyspace, definition, key, inputs.values()) or {}
        row = {name: _operand(found[at][0]) for name, at in inputs.items() if found.get(at)}
        return bool(definition.condition.evaluate(row | {b"__key": key}))
    except CommandError:
        return False


def _operand(value: Any) -> bytes | float | None:
    if value is None or isinstance(value, bytes):
        return value
    if isinstance(value, int | float):
        return float(value)
    if not isinstance(value, str):
        value = json.dumps(value, ensure_ascii=False, separators=(",", ":"))
    return str(value).encode(errors="replace")


def read_indexed(
    keyspace: Keyspace, definition: Definition, key: bytes
) -> dict[bytes, list[Any]] | None:
    """Read a key's indexed fields in the form that `Index.put` takes. Raises CommandError."""
    document = read_values(keyspace, definition, key, definition.identifiers)
    if document and definition.on_json:
        for identifier, values in document.items():
            document[identifier] = [value for value in values if value is not None]
            if values and not document[identifier] and identifier in definition.nullable:
                document[identifier] = [[]]  # like an empty array: present, with nothing to index
    return document
