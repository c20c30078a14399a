"""Compiles VSIM's FILTER expressions to the postfix programs that matching.pyx runs."""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import IntEnum
from functools import lru_cache
from struct import Struct
from typing import Final

from protocol.errors import CommandError

FILTER_BYTES_MAX: Final = 64 << 10
CACHED_FILTERS: Final = 32
INSTRUCTION: Final = Struct("=BId")
"""An instruction's header: its opcode, the length of the text after it, and a numeric operand."""


class Op(IntEnum):
    """The opcodes of a filter program, numbered as in matching.pyx.

    POWER and all later opcodes take two operands.
    """

    NULL = 0
    NUMBER = 1
    STRING = 2  # its text may contain escapes
    LIST = 3  # its text is the instructions of its members
    FIELD = 4
    NOT = 5
    POWER = 6
    MULTIPLY = 7
    DIVIDE = 8
    REMAINDER = 9
    ADD = 10
    SUBTRACT = 11
    GREATER = 12
    AT_LEAST = 13
    LESS = 14
    AT_MOST = 15
    EQUAL = 16
    UNEQUAL = 17
    IN = 18
    AND = 19
    OR = 20


def _instruction(op: Op, text: bytes = b"", number: float = 0) -> bytes:
    return INSTRUCTION.pack(op, len(text), number) + text


PRECEDENCE: Final[tuple[dict[bytes, Op], ...]] = (
    {b"or": Op.OR, b"||": Op.OR},
    {b"and": Op.AND, b"&&": Op.AND},
    {b">": Op.GREATER, b">=": Op.AT_LEAST, b"<": Op.LESS, b"<=": Op.AT_MOST}
    | {b"==": Op.EQUAL, b"!=": Op.UNEQUAL, b"in": Op.IN},
    {b"+": Op.ADD, b"-": Op.SUBTRACT},
    {b"*": Op.MULTIPLY, b"/": Op.DIVIDE, b"%": Op.REMAINDER},
    {b"**": Op.POWER},
    {b"!": Op.NOT, b"not": Op.NOT},
)
OPERATORS: Final = {
    word: (rank, op) for rank, level in enumerate(PRECEDENCE) for word, op in level.items()
}
LITERALS: Final = {
    b"null": _instruction(Op.NULL),
    b"true": _instruction(Op.NUMBER, number=1),
    b"false": _instruction(Op.NUMBER, number=0),
}
WORDS: Final = sorted([*OPERATORS, *LITERALS, b"(", b")"], key=len, reverse=True)

SPACE: Final = re.compile(rb"\s*")
WORD: Final = re.compile(b"|".join(map(re.escape, WORDS)))
UNKNOWN_WORD: Final = re.compile(rb"[a-zA-Z+\-*%/!()<>=|&]*")
NUMBER: Final = re.compile(rb"-?(?:[eE][-+]\d|[\d.eE])*")
NEGATIVE: Final = re.compile(rb"-\d")
STRING: Final = re.compile(rb""""(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+'""", re.DOTALL)
FIELD: Final = re.compile(rb"\.([\w-]+)")


class Scanner:
    def __init__(self, text: bytes) -> None:
        self.text = text
        self.at = 0

    def error(self, at: int = 0) -> CommandError:
        near = self.text[at:] or self.text
        return CommandError(b"ERR syntax error in FILTER expression near: " + near)

    def take(self, pattern: re.Pattern[bytes]) -> bytes:
        found = pattern.match(self.text, self.at)
        if found is None:
            return b""
        self.at = found.end()
        return found[0]

    def peek(self) -> bytes:
        """Skip whitespace, and return the next character without consuming it, or b"" if none."""
        self.take(SPACE)
        return self.text[self.at : self.at + 1]

    def tokens(self) -> Iterator[tuple[bool, bytes]]:
        """Yield (is_operand, data) for each token of the filter expression.

        For an operand, `data` is its compiled instruction. For an operator or a parenthesis, it is
        the token's text.
        """
        follows_operand = False
        while first := self.peek():
            is_negative = not follows_operand and NEGATIVE.match(self.text, self.at)
            if is_negative or first.isdigit() or first in b"'\"":
                token = True, self._scalar(first)
            elif first == b"[":
                token = True, self._list()
            elif field := self.take(FIELD):
                token = True, _instruction(Op.FIELD, field[1:])
            elif word := self.take(WORD):
                token = word in LITERALS, LITERALS.get(word, word)
            else:
                self.take(UNKNOWN_WORD)
                raise self.error(self.at)
            follows_operand = token[0] or token[1] == b")"
            yield token

    def _scalar(self, first: bytes) -> bytes:
        if first.isdigit() or first == b"-":
            try:
                return _instruction(Op.NUMBER, number=float(self.take(NUMBER)))
            except ValueError:
                raise self.error(self.at) from None
        if text := self.take(STRING):
            return _instruction(Op.STRING, text[1:-1])
        raise self.error(0 if first in b"'\"" else self.at)

    def _list(self) -> bytes:
        members = []
        self.at += 1
        while (first := self.peek()) != b"]":
            members.append(self._scalar(first))
            if self.peek() == b",":
                self.at += 1
            elif self.peek() != b"]":
                raise self.error(self.at)
        self.at += 1
        return _instruction(Op.LIST, b"".join(members))


def _postfix(scanner: Scanner) -> Iterator[tuple[int, bytes]]:
    """Compile a filter expression to postfix order, with the shunting-yard algorithm.

    Yield (number of operands, encoded instruction) for each value and operator. A value has 0
    operands.
    """
    waiting: list[tuple[int, Op] | None] = []  # None is an opening parenthesis

    def flush(rank: int) -> Iterator[tuple[int, bytes]]:
        while waiting and (top := waiting[-1]) is not None and top[0] >= rank:
            waiting.pop()
            yield 1 if top[1] is Op.NOT else 2, _instruction(top[1])

    # Scan all tokens first, so that an invalid token is reported before any other error.
    for is_operand, token in list(scanner.tokens()):
        if is_operand:
            yield 0, token
        elif token == b"(":
            waiting.append(None)
        elif token == b")":
            yield from flush(0)
            if not waiting:
                raise scanner.error()
            waiting.pop()
        else:
            rank, op = OPERATORS[token]
            yield from flush(rank + (op in (Op.POWER, Op.NOT)))  # right-associative
            waiting.append((rank, op))
    yield from flush(0)
    if waiting:
        raise scanner.error()


@lru_cache(maxsize=CACHED_FILTERS)
def compile_filter(text: bytes) -> tuple[bytes, int]:
    """Compile a FILTER expression, and return the program and the stack depth that it needs.

    Raises CommandError. O(length)
    """
    if len(text) > FILTER_BYTES_MAX:
        raise CommandError(b"ERR FILTER expression is longer than %d bytes" % FILTER_BYTES_MAX)
    scanner = Scanner(text.partition(b"\0")[0])
    program = []
    depth = deepest = 0
    for operands, instruction in _postfix(scanner):
        if depth < operands:
            raise scanner.error()
        depth += 1 - operands
        deepest = max(deepest, depth)
        program.append(instruction)
    if depth != 1:
        raise scanner.error()
    return b"".join(program), deepest
