"""Sets, merges and deletes the values that a path matches in a JSON document.

Each write is validated before it changes anything. The deepest matches are changed first, so that
the addresses of the remaining matches stay valid.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from protocol.errors import CommandError
from shards.modules.json import errors
from shards.modules.json.document import admit_document, store_document

if TYPE_CHECKING:
    from shards.lane.context import Context
    from shards.modules.json.document import Document
    from shards.modules.json.path import Path
    from shards.modules.json.selection import Address, Match


def deepest_first(addresses: Iterable[Address]) -> list[Address]:
    return sorted(addresses, key=len, reverse=True)


def outermost(addresses: Iterable[Address]) -> list[Address]:
    """Return `addresses` without duplicates, and without those nested inside another.

    An address is a tuple of the keys and indexes that lead to a JSON value. For example, ("a", 0)
    is dropped if ("a",) is present.
    """
    distinct = dict.fromkeys(addresses)
    depths = {len(address) for address in distinct}
    if len(depths) == 1:
        return list(distinct)
    return [
        address
        for address in distinct
        if not any(address[:depth] in distinct for depth in depths if depth < len(address))
    ]


def targets(document: Document | None, path: Path, condition: bytes = b"") -> list[Address]:
    """Return the distinct addresses that JSON.SET would write to, such as ("a", 0) for `$.a[0]`.

    These are the path's matches or, if it has none, the object member to create. Return [] if
    `condition` (NX, XX or empty) is not met.
    """
    if document is None:
        if path.steps:
            raise CommandError(errors.NOT_AT_ROOT)
        return [] if condition == b"XX" else [()]
    if matches := document.select_for_write(path):
        return [] if condition == b"NX" else list({match.address: None for match in matches})
    if condition == b"XX":
        return []
    if not path.is_definite:
        raise CommandError(errors.NOT_STATIC)
    name = path.steps[-1]
    if not isinstance(name, str):
        raise CommandError(errors.INDEX_OUT_OF_RANGE)
    parents = document.select(path._replace(steps=path.steps[:-1]))
    return [(*parent.address, name) for parent in parents if parent.type == b"object"]


def plan_set(
    ctx: Context, document: Document | None, path: Path, value: Any, condition: bytes = b""
) -> list[Address]:
    """Validate a JSON.SET, and return the addresses to write `value` to. Raises CommandError.

    `document` is None if the key does not exist. Return [] if `condition` (NX, XX or empty) is not
    met.
    """
    addresses = outermost(targets(document, path, condition))
    if document is None or addresses == [()]:
        admit_document(ctx, value)
    else:
        document.admit((address, value) for address in addresses)
    return addresses


def apply_set(
    ctx: Context, key: bytes, document: Document | None, addresses: list[Address], value: Any
) -> None:
    for address in addresses:
        if document is None or not address:
            store_document(ctx, key, value)
        else:
            document.put(address, value)


def merge(document: Document, addresses: list[Address], patch: Any) -> None:
    """Apply a JSON merge patch (RFC 7386) to the value at each address in the document.

    If there is no value at an address, the patch itself is stored there, nulls included, as in
    Redis.
    """
    document.admit((address, patch) for address in addresses)
    for address in deepest_first(addresses):
        target = document.at(address)
        if target is None:
            document.put(address, patch)
        else:
            _merge_into(document, address, target, patch)


def _merge_into(document: Document, address: Address, target: Match | None, patch: Any) -> None:
    if not isinstance(patch, dict) or target is None or target.type != b"object":
        document.put(address, _without_nulls(patch))
        return
    for name, value in patch.items():
        member = (*address, name)
        current = document.at(member)
        if value is not None:
            _merge_into(document, member, current, value)
        elif current is not None:
            document.remove_member(member)


def _without_nulls(patch: Any) -> Any:
    if not isinstance(patch, dict):
        return patch
    return {name: _without_nulls(value) for name, value in patch.items() if value is not None}


def delete(document: Document, addresses: Iterable[Address]) -> int:
    """Remove the values at `addresses`, which exclude the root, and return how many were removed.

    A value inside another removed value is not counted.
    """
    doomed = outermost(addresses)
    indexes: dict[Address, list[int]] = {}
    for address in doomed:
        if isinstance(address[-1], str):
            document.remove_member(address)
        else:
            indexes.setdefault(address[:-1], []).append(address[-1])
    for array in deepest_first(indexes):
        document.remove_elements(array, sorted(indexes[array]))
    return len(doomed)
