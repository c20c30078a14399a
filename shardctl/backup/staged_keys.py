"""Recognizes the temporary keys of `shardctl undo`, which a restore must leave out."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import Final

from shardctl.backup.values import Values

MARKER: Final = "shardctl:undo:staging"
FINGERPRINT_BYTES: Final = 8


def fingerprint(name: bytes) -> bytes:
    return hashlib.blake2b(name, digest_size=FINGERPRINT_BYTES).digest()


def split_fingerprints(chunk: bytes) -> Iterator[bytes]:
    return (chunk[at : at + FINGERPRINT_BYTES] for at in range(0, len(chunk), FINGERPRINT_BYTES))


def staged_keys(values: Values) -> list[bytes]:
    """Return the temporary keys of `shardctl undo` in `values`, one database of a backup.

    A backup has such keys if it was taken during an undo. The result includes the key MARKER, in
    which the undo lists the others.
    """
    marker, staged = MARKER.encode(), set[bytes]()
    if values.type(marker) != b"hash":
        return []
    for verb, _, *items in values.pieces(marker, marker):
        for field, chunk in zip(items[::2], items[1::2], strict=False):
            if verb == b"HMSET" and field.startswith(b"keys:"):
                staged.update(split_fingerprints(chunk))
    keys = values.keyspace.keys(values.database)
    return [key for key in keys if key == marker or fingerprint(key) in staged]
