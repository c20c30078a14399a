"""Parses the output of MONITOR in bounded memory. Arguments stay escaped until they are needed."""

from __future__ import annotations

import codecs
import gzip
import io
import re
import zlib
from collections.abc import Iterator
from typing import Any, BinaryIO, Final, NamedTuple

LINE_CHARACTERS_MAX: Final = 1 << 18
"""Only the start of a longer line is parsed."""
TEXT: Final = r'(?:[^"\\]++|\\x[0-9a-fA-F]{2}|\\[\\"nrtab])*+'
ARGUMENT: Final = re.compile(f'"({TEXT})"')
LINE: Final = re.compile(
    r'[\s+\ufeff]*+(?P<time>\d{1,12}\.\d{1,9})\s++\[\S++\s++(?P<client>[^"]{1,300}?)\]\s++'
    rf'(?P<arguments>"(?P<name>[!#-\[\]-~]{{1,128}})"(?>(?:\s++"{TEXT}")*))\s*+',
    re.ASCII,
)
"""Matches a MONITOR line. The client may be "lua", a socket path, or a bracketed IPv6 address."""
FILLER: Final = re.compile(r"[\s\ufeff]*+(\+?OK\s*+)?")
GZIP: Final = b"\x1f\x8b"


class Line(NamedTuple):
    """One parsed line of MONITOR output: a command that the server ran."""

    time: float
    client: str
    name: str  # upper case
    escaped: str  # the command name and arguments, as MONITOR quotes them
    size: int  # roughly the bytes of the request

    def arguments(self) -> list[bytes]:
        return [_unescaped(word) for word in ARGUMENT.findall(self.escaped)]


class Capture:
    """Iterates over the commands in a stream of MONITOR output, and counts the malformed lines.

    The stream may be gzipped, or in UTF-16 as written by PowerShell. Lines may start with "+", as
    they do in raw RESP. Iterating may raise OSError.
    """

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream
        self.malformed = 0

    def __iter__(self) -> Iterator[Line]:
        try:
            text = _decoded(self._stream)
            while start := text.readline(LINE_CHARACTERS_MAX):
                rest = _skip_rest(text) if _is_cut(start) else None
                found = LINE.fullmatch(start) if rest is None else LINE.match(start)
                if found is None:
                    self.malformed += not FILLER.fullmatch(start)
                    continue
                time, client, escaped, name = found.groups()
                size = len(start) + (rest or 0) - 3 * escaped.count("\\x") - found.start(3)
                yield Line(float(time), client, name.upper(), escaped, size)
        except EOFError, zlib.error, gzip.BadGzipFile:
            self.malformed += 1  # the compressed file is truncated or damaged


def _decoded(stream: BinaryIO) -> io.TextIOWrapper:
    buffered: io.BufferedReader[Any] | gzip.GzipFile = io.BufferedReader(stream)
    if buffered.peek(2).startswith(GZIP):
        # Another buffer on top would lose what it had read of a truncated file.
        buffered = gzip.GzipFile(fileobj=buffered)
    is_wide = buffered.peek(2).startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return io.TextIOWrapper(buffered, "utf-16" if is_wide else "utf-8", errors="replace")


def _is_cut(part: str) -> bool:
    return len(part) == LINE_CHARACTERS_MAX and not part.endswith("\n")


def _skip_rest(text: io.TextIOWrapper) -> int:
    """Discard the rest of the current line, and return the number of characters discarded."""
    total = 0
    while True:
        part = text.readline(LINE_CHARACTERS_MAX)
        total += len(part)
        if not _is_cut(part):
            return total


def _unescaped(word: str) -> bytes:
    data = word.encode()
    return data.decode("unicode_escape").encode("latin-1") if "\\" in word else data
