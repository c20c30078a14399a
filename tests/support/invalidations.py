"""Decodes the invalidation entries of protocol/envelope.pxd."""

import struct

HEADER = struct.Struct("=QQIIB7x")


def entries(data):
    """Return (kind, changing client's ID, transaction, key, client IDs) for each entry."""
    found, at = [], 0
    while at < len(data):
        changed_by, transaction, length, clients, kind = HEADER.unpack_from(data, at)
        at += HEADER.size + length
        ids = list(struct.unpack_from(f"={clients}Q", data, at))
        found.append((kind, changed_by, transaction, data[at - length : at], ids))
        at += 8 * clients
    return found
