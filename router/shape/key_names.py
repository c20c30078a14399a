"""Tells the fixed part of a key name from the IDs in it, such as numbers, UUIDs and tokens.

A rule made from an ID applies to one user or session only, and can reveal a secret.
"""

from __future__ import annotations

import re
from typing import Final

WORD_LETTERS_MAX: Final = 16
PIECE: Final = re.compile(rb"[^:/|#]*@|[A-Za-z0-9]+|[^\x20-\x7e]")
"""Matches the start of an email address, a word, or a byte that is not printable."""
NAME: Final = re.compile(rb"([A-Z]+|[A-Za-z][a-z]*(?:[A-Z][a-z]{2,})*)([0-9]*)")
"""Matches a word that a programmer may have chosen, followed by any number."""
HEXADECIMAL: Final = re.compile(rb"[A-Fa-f]{2,}[0-9]{2,}|[A-Fa-f]{4,}[0-9]|[A-Fa-f]{8,}")
UUID: Final = re.compile(rb"[0-9A-Fa-f]{8}-[0-9A-Fa-f]{4}-")


def fixed_part(name: bytes) -> bytes:
    """Return `name` up to the first thing that looks like an ID: `job` for `job17:lock`. O(name)"""
    for piece in PIECE.finditer(name):
        word = NAME.fullmatch(piece[0])
        is_random = HEXADECIMAL.fullmatch(piece[0]) or UUID.match(name, piece.start())
        if word is None or is_random or len(word[1]) > WORD_LETTERS_MAX:
            return name[: piece.start()]
        if len(word[2]) > 1:  # a single digit is usually a version, as in `v2`
            return name[: piece.start() + len(word[1])]
    return name
