"""Decodes the CLIENT TRACKING invalidations that shards send to workers (protocol/envelope.pxd)."""

import struct

HEADER = struct.Struct("=QQIIB7x")


def entries(data):
    """Decode a shard's CLIENT TRACKING invalidations into a list of tuples.

    Each is (kind, ID of the client that made the change, transaction ID, key, IDs of the clients to
    notify).
    """
    found, at = [], 0
    while at < len(data):
        changed_by, transaction, length, clients, kind = HEADER.unpack_from(data, at)
        at += HEADER.size + length
        ids = list(struct.unpack_from(f"={clients}Q", data, at))
        found.append((kind, changed_by, transaction, data[at - length : at], ids))
        at += 8 * clients
    return found
