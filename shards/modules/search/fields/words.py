"""Text analysis: case folding, tokenization and stemming."""

from __future__ import annotations

import re
from functools import cache
from typing import Any

from shards.modules.search.expressions.escapes import unescape as unescape

WORD = re.compile(rb"(?:[0-9A-Za-z_\x80-\xff]++|\\.)++", re.DOTALL)
BLANKS = bytes(byte if WORD.match(bytes([byte])) else ord(" ") for byte in range(256))
BACKSLASH = ord("\\")  # `x in text` is several times faster for an int than for bytes
STEMMED_LENGTHS = range(4, 128)
"""The lengths in bytes of the words that are stemmed. RediSearch has the same minimum."""
INDEXED_BYTES_MAX = 16 << 20
"""The size limit of a TEXT or TAG field. Indexing a field cannot be interrupted, and needs many
times the field's size in memory."""


def within_limit(texts: list[bytes]) -> list[bytes]:
    """Return one field's values unchanged, or raise ValueError if they are too large to index."""
    if sum(map(len, texts)) > INDEXED_BYTES_MAX:
        raise ValueError(f"A TEXT or TAG field is limited to {INDEXED_BYTES_MAX} bytes")
    return texts


def fold(text: bytes) -> bytes:
    """Convert UTF-8 text to lower case. Invalid bytes stay as they are."""
    if text.isascii():
        return text.lower()
    return text.decode(errors="surrogateescape").lower().encode(errors="surrogateescape")


def tokenize(text: bytes) -> list[bytes]:
    """Split text into lower-case words.

    Any ASCII character other than a letter, a digit or `_` is a separator, unless it is escaped.
    """
    if BACKSLASH in text:
        return [unescape(word) for word in WORD.findall(fold(text))]
    return fold(text).translate(BLANKS).split()


@cache
def stemmer(language: str) -> Any:
    """Return the Snowball stemmer for a language."""
    import Stemmer  # only TEXT fields need it

    return Stemmer.Stemmer(language, 0)


def stem(word: bytes, language: str) -> bytes:
    """Return the stem of a lower-case word, or the word itself if it cannot be stemmed."""
    if len(word) not in STEMMED_LENGTHS:
        return word
    try:
        stemmed: str = stemmer(language).stemWord(word.decode())
    except UnicodeError:
        return word
    return stemmed.encode() or word
