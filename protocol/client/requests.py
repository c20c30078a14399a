"""Encodes commands as RESP, the format of client requests, the AOF and internal requests."""

from __future__ import annotations

from collections.abc import Sequence


def encode(words: Sequence[bytes]) -> bytes:
    """Encode a command as an array of bulk strings. O(bytes)"""
    return b"*%d\r\n%b" % (
        len(words),
        b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words),
    )


def decode(request: bytes) -> list[bytes]:
    """Decode one RESP request, which must be valid, into its arguments."""
    words, at = [], request.index(b"\n") + 1
    while at < len(request):
        start = request.index(b"\n", at) + 1
        end = start + int(request[at + 1 : start])
        words.append(request[start:end])
        at = end + 2
    return words
