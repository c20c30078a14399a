"""Reads hashes and JSON values as documents, without updating access times or statistics."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

from protocol.errors import CommandError
from shards.modules.json.document import Document, find_document
from shards.modules.json.path import compile_identifier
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
    """Read the hash fields or JSON paths `identifiers` of a key, as {identifier: values}.

    Return None if the key is missing, or has the wrong type for the index. Raises CommandError if a
    JSON path is invalid or too expensive.
    """
    if not definition.on_json:
        return hash_values(keyspace, key, identifiers)
    if (document := find_json(keyspace, key)) is None:
        return None
    return {path: document.values(compile_identifier(path)) for path in identifiers}


def read_text(keyspace: Keyspace, key: bytes, path: bytes, as_array: bool = False) -> bytes | None:
    """Return the JSON text of a path's first match or, with `as_array`, an array of all matches.

    Return None if the key holds no JSON, or the path matches nothing. Raises CommandError.
    """
    document = find_json(keyspace, key)
    return None if document is None else document.text(compile_identifier(path), as_array)


def read_whole(keyspace: Keyspace, definition: Definition, key: bytes) -> dict[bytes, bytes]:
    """Return all fields of a key's hash, or {b"$": its JSON text} if the index is ON JSON."""
    if not definition.on_json:
        return hash_items(keyspace, key)
    text = read_text(keyspace, key, b"$")
    return {} if text is None else {b"$": text}


def passes_filter(keyspace: Keyspace, definition: Definition, key: bytes) -> bool:
    """Whether a key passes the index's FILTER expression. True if the index has no filter.

    As in Redis, an evaluation error excludes the key, but does not count as an indexing failure.
    """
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
    """Return {hash field or JSON path: values} for a key's indexed fields, as `Index.put` takes it.

    Return None if the key is missing, or is not of the type that the index covers. Raises
    CommandError.
    """
    document = read_values(keyspace, definition, key, definition.identifiers)
    if document and definition.on_json:
        for identifier, values in document.items():
            document[identifier] = [value for value in values if value is not None]
            if values and not document[identifier] and identifier in definition.nullable:
                document[identifier] = [[]]  # like an empty array: present, with nothing to index
    return document
