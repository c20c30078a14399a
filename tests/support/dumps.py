"""Parse DUMP payloads, with just enough of the RDB format to extract listpacks and intsets."""

from __future__ import annotations

from dataclasses import dataclass

from tests.probes.packed import decompress
from tests.support.resp_client import RespClient

LIST_QUICKLIST_2 = 18
SET_INTSET = 11
HASH_LISTPACK = 16
ZSET_LISTPACK = 17
PLAIN, PACKED = 1, 2  # container types of quicklist nodes
LZF = 3  # the special string encoding for compressed data; the others are integers


def dump(client: RespClient, key: bytes) -> bytes:
    """Return the DUMP payload of an existing key."""
    return bulk(client.call(b"DUMP", key))


def bulk(reply: bytes) -> bytes:
    """The string in a bulk reply."""
    assert reply[:1] == b"$"
    return reply[reply.index(b"\n") + 1 : -2]


@dataclass
class Payload:
    """Reads a DUMP payload sequentially. It ignores the trailing version and checksum."""

    data: bytes
    at: int = 0

    def byte(self) -> int:
        self.at += 1
        return self.data[self.at - 1]

    def take(self, n: int) -> bytes:
        self.at += n
        assert self.at <= len(self.data)
        return self.data[self.at - n : self.at]

    def length(self) -> int:
        """Read an RDB length.

        If it marks a specially encoded string instead, return `-1 - encoding`, which is negative.
        """
        first = self.byte()
        if first >> 6 == 0:
            return first
        if first >> 6 == 1:
            return (first & 63) << 8 | self.byte()
        if first >> 6 == 3:
            return -1 - (first & 63)
        return int.from_bytes(self.take(4 if first == 0x80 else 8), "big")

    def string(self) -> bytes:
        length = self.length()
        if length >= 0:
            return self.take(length)
        special = -1 - length
        if special == LZF:
            compressed, full = self.length(), self.length()
            data = decompress(self.take(compressed), full)
            assert data is not None, "redis-server's LZF is not understood"
            return data
        return b"%d" % int.from_bytes(self.take(1 << special), "little", signed=True)


def single(payload: bytes) -> tuple[int, bytes]:
    """Return (RDB type, raw bytes) for the DUMP payload of an intset or a listpack.

    RDB stores such a value as a single string.
    """
    reader = Payload(payload)
    return reader.byte(), reader.string()


def nodes(payload: bytes) -> list[tuple[int, bytes]]:
    """Return (container type, raw bytes) for each node of a dumped quicklist."""
    reader = Payload(payload)
    assert reader.byte() == LIST_QUICKLIST_2
    return [(reader.length(), reader.string()) for _ in range(reader.length())]
