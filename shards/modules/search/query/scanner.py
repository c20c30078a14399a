"""The lexical level of the query language: a cursor over the text, with parameters and errors."""

from __future__ import annotations

import math
import re

from protocol.errors import CommandError
from shards.modules.search.fields.words import WORD, unescape
from shards.modules.search.query.limits import PATTERN_BYTES_MAX, SUBSTITUTED_BYTES_MAX, exceeded
from shards.modules.search.query.nodes import Pattern

WORD_SOURCE = WORD.pattern
SPACE = re.compile(rb"\s*+")
QUOTED = re.compile(rb""""(?:[^"\\]++|\\.)*+"|'(?:[^'\\]++|\\.)*+'""", re.DOTALL)
PARAMETER = re.compile(rb"\$(%b)" % WORD_SOURCE, re.DOTALL)
NUMBER_SOURCE = rb"[+-]?(?:(?:\d++\.?\d*+|\.\d++)(?:e[+-]?\d++)?|inf(?:inity)?)"
NUMBER = re.compile(NUMBER_SOURCE + rb"(?![\w.])", re.IGNORECASE)
SIGNED_PARAMETER = re.compile(rb"[+-](?=\$)")
PATTERN_PIECE = re.compile(rb"\\.|[*?]|[^\\*?]+|\\", re.DOTALL)
SHOWN_BYTES = 32


def shown(text: bytes) -> bytes:
    """The start of a client's text, made safe for an error message."""
    return re.sub(rb"[^ -~]", b"?", text[:SHOWN_BYTES])


def to_number(text: bytes) -> float | None:
    """A decimal number or an infinity; None for anything else."""
    return float(text) if NUMBER.fullmatch(text) else None


def inclusive(bound: float, towards: float) -> float:
    """The inclusive form of an exclusive bound; NaN if no number lies beyond it."""
    return math.nan if bound == towards else math.nextafter(bound, towards)


def pattern(text: bytes, wildcards: bytes) -> bytes | Pattern:
    """Escaped text as a pattern, or as a literal if it has none of the `wildcards`."""
    if b"*" not in text and b"?" not in text:
        return unescape(text)
    segments: list[list[list[bytes]]] = [[[]]]
    for piece in PATTERN_PIECE.findall(text):
        if piece not in wildcards:
            segments[-1][-1].append(unescape(piece))
        elif piece == b"*":
            segments.append([[]])
        else:
            segments[-1].append([])
    if len(segments) == len(segments[0]) == 1:
        return b"".join(segments[0][0])
    if len(text) > PATTERN_BYTES_MAX:
        raise exceeded("bytes in a pattern", PATTERN_BYTES_MAX)
    return Pattern([[b"".join(pieces) for pieces in segment] for segment in segments])


def escaped(literal: bytes) -> bytes:
    """A parameter's value or a quoted tag as text for `pattern`, in which nothing is a wildcard."""
    return re.sub(rb"[\\*?]", rb"\\\g<0>", unescape(literal))


class Scanner:
    """Every method that reads skips whitespace first."""

    def __init__(self, text: bytes, params: dict[bytes, bytes], dialect: int) -> None:
        self.text = text
        self.params = params
        self.dialect = dialect
        self.at = 0
        self.substituted = 0

    def error(self, reason: str) -> CommandError:
        """A syntax error at the cursor."""
        near = shown(self.text[self.at : self.at + SHOWN_BYTES]) or b"the end"
        return CommandError(
            b"Syntax error at offset %d near %b: %b" % (self.at, near, reason.encode())
        )

    def needs_dialect_2(self, feature: str) -> None:
        """Refuse a feature in dialect 1."""
        if self.dialect == 1:
            raise self.error(f"{feature} requires DIALECT 2")

    def skip(self, ignored: re.Pattern[bytes] = SPACE) -> bytes:
        """Move past what is `ignored`. Returns the next byte, which is empty at the end."""
        if found := ignored.match(self.text, self.at):
            self.at = found.end()
        return self.text[self.at : self.at + 1]

    def match(self, token: re.Pattern[bytes]) -> re.Match[bytes] | None:
        """Consume a token if it comes next."""
        self.skip()
        if found := token.match(self.text, self.at):
            self.at = found.end()
        return found

    def take(self, literal: bytes) -> bool:
        """Consume a literal if it comes next."""
        self.skip()
        if found := self.text.startswith(literal, self.at):
            self.at += len(literal)
        return found

    def expect(self, literal: bytes) -> None:
        """Consume a literal that must come next."""
        if not self.take(literal):
            raise self.error(f"expected '{literal.decode()}'")

    def word(self, what: str) -> bytes:
        """Consume a word that must come next."""
        if found := self.match(WORD):
            return unescape(found[0])
        raise self.error(f"expected {what}")

    def lookup(self, name: bytes) -> bytes:
        """The value of a parameter."""
        self.needs_dialect_2("a parameter")
        if (value := self.params.get(unescape(name))) is None:
            raise CommandError(b"No such parameter `%b`" % shown(name))
        self.substituted += len(value)
        if self.substituted > SUBSTITUTED_BYTES_MAX:
            raise exceeded("bytes of substituted parameters", SUBSTITUTED_BYTES_MAX)
        return value

    def parameter(self) -> bytes | None:
        """Consume `$name` if it comes next, and return its value."""
        found = self.match(PARAMETER)
        return self.lookup(found[1]) if found else None

    def value(self, what: str) -> bytes:
        """Consume a parameter, a number or a word."""
        if (value := self.parameter()) is not None:
            return value
        found = self.match(NUMBER)
        return found[0] if found else self.word(what)

    def number(self) -> float:
        """Consume a number, or a parameter that holds one."""
        if found := self.match(NUMBER):
            return float(found[0])
        sign = self.match(SIGNED_PARAMETER)
        if (value := self.parameter()) is None:
            raise self.error("expected a number")
        if (number := to_number(value)) is None:
            raise CommandError(b"Invalid numeric value (%b) for a parameter" % shown(value))
        return -number if sign and sign[0] == b"-" else number
