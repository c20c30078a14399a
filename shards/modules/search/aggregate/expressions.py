"""Compiles the expressions of APPLY and FILTER into functions of a row."""

from __future__ import annotations

import math
import operator
import re
from collections.abc import Callable, Mapping
from typing import Any, TypeAlias

from protocol.errors import CommandError
from shards.modules.search.aggregate.functions import FUNCTIONS
from shards.modules.search.aggregate.values import Row, Value, number, operand, order
from shards.modules.search.query import limits
from shards.modules.search.query.scanner import shown

TOKENS_MAX = 16_384
DEPTH_MAX = 64

Evaluate: TypeAlias = Callable[[Row], Value]
Operator: TypeAlias = Callable[[Value, Value], float]

TOKEN = re.compile(
    rb"""\s*+(
        (?:\d++\.?\d*+|\.\d++)(?:[eE][-+]?\d++)?
      | [@$](?:[\w\x80-\xff]|\\.)++
      | [A-Za-z_]\w*+
      | "(?:[^"\\]|\\.)*+" | '(?:[^'\\]|\\.)*+'
      | && | \|\| | [=!<>]= | [-+*/%^<>!(),]
      | \Z
    )""",
    re.VERBOSE | re.DOTALL,
)
ESCAPE = re.compile(rb"\\([^0-9A-Za-z])")


def is_true(value: Value) -> bool:
    """Zero, null and what is empty are false."""
    return bool(value)


def _divide(a: float, b: float) -> float:
    return a / b if b else a * math.copysign(math.inf, b)


def _modulo(a: float, b: float) -> float:
    return math.fmod(a, b) if b and math.isfinite(a) else math.nan


def _power(a: float, b: float) -> float:
    try:
        return math.pow(a, b)
    except OverflowError:
        return -math.inf if a < 0 and b % 2 else math.inf
    except ValueError:
        return math.nan if a else math.inf


def _arithmetic(function: Callable[[float, float], float]) -> Operator:
    return lambda a, b: function(operand(a), operand(b))


def _comparison(holds: Callable[[Any, Any], bool]) -> Operator:
    """A string is compared with a number as a number. Null is less than any other value."""
    convert = number if holds in (operator.eq, operator.ne) else operand

    def compare(a: Value, b: Value) -> float:
        if a is None or b is None:
            return float(holds(a is not None, b is not None))
        if isinstance(a, float) or isinstance(b, float):
            return float(holds(convert(a), convert(b)))
        return float(holds(order(a), order(b)))

    return compare


# By rising precedence. || and && are evaluated lazily.
LEVELS: tuple[Mapping[bytes, Operator | None], ...] = (
    {b"||": None},
    {b"&&": None},
    {
        b"==": _comparison(operator.eq),
        b"!=": _comparison(operator.ne),
        b"<": _comparison(operator.lt),
        b"<=": _comparison(operator.le),
        b">": _comparison(operator.gt),
        b">=": _comparison(operator.ge),
    },
    {b"+": _arithmetic(operator.add), b"-": _arithmetic(operator.sub)},
    {b"*": _arithmetic(operator.mul), b"/": _arithmetic(_divide), b"%": _arithmetic(_modulo)},
)
LEVEL_OF = {token: level for level, operators in enumerate(LEVELS) for token in operators}


class Expression:
    """A compiled expression. Parsing and evaluation raise CommandError."""

    def __init__(self, source: bytes, params: Mapping[bytes, bytes]) -> None:
        self.properties: dict[bytes, None] = {}
        """Those that it reads, in order."""
        self.deadline = limits.Deadline(0)
        """Checked before each function call, whose cost grows with its strings."""
        self._params = params
        self._tokens = _tokenize(source)[::-1]
        self._depth = 0
        self.evaluate = self._binary(0)
        self._expect(b"")

    def _take(self, token: bytes) -> bool:
        found = self._tokens[-1] == token
        if found:
            self._tokens.pop()
        return found

    def _expect(self, token: bytes) -> None:
        if not self._take(token):
            raise _syntax_error(self._tokens[-1])

    def _descend(self) -> None:
        self._depth += 1
        if self._depth > DEPTH_MAX:
            raise limits.exceeded("levels of nesting in an expression", DEPTH_MAX)

    def _binary(self, lowest: int) -> Evaluate:
        """Operators of one level form a flat chain, so a long sum needs no deep recursion."""
        self._descend()
        left = self._unary()
        while (level := LEVEL_OF.get(self._tokens[-1], -1)) >= lowest:
            operators, operands = [], [left]
            while self._tokens[-1] in LEVELS[level]:
                operators.append(self._tokens.pop())
                operands.append(self._binary(level + 1))
            left = _chain(operators, operands)
        self._depth -= 1
        return left

    def _unary(self) -> Evaluate:
        if self._take(b"!"):
            negated = self._binary(LEVEL_OF[b"=="])
            return lambda row: float(not is_true(negated(row)))
        if self._tokens[-1] in (b"-", b"+"):
            sign = self._tokens.pop()
            if not self._tokens[-1].lstrip(b".")[:1].isdigit():
                inner, factor = self._binary(len(LEVELS)), float(sign + b"1")
                return lambda row: factor * operand(inner(row))
            self._tokens[-1] = sign + self._tokens[-1]  # part of the literal, so -2^2 is 4
        base = self._primary()
        if not self._take(b"^"):
            return base
        exponent = self._binary(len(LEVELS))
        return lambda row: _power(operand(base(row)), operand(exponent(row)))

    def _primary(self) -> Evaluate:
        token = self._tokens[-1]
        first = token[:1]
        if first == b"@":
            return _property(self._name())
        if not token or token in LEVEL_OF or first in b"^),":
            raise _syntax_error(token)
        self._tokens.pop()
        constant: Value
        if token == b"(":
            inner = self._binary(0)
            self._expect(b")")
            return inner
        if first in b"'\"":
            constant = ESCAPE.sub(rb"\1", token[1:-1])
        elif first == b"$":
            if (constant := self._params.get(token[1:])) is None:
                raise CommandError(b"ERR No such parameter `%b`" % shown(token[1:]))
        elif first in b"+-.0123456789" or token.lower() == b"inf":
            constant = float(token)
        elif token.upper() == b"NULL":
            constant = None
        elif self._take(b"("):
            return self._call(token.lower())
        else:
            raise CommandError(b"ERR Unknown symbol '%b' in an expression" % shown(token))
        return lambda row: constant

    def _name(self) -> bytes:
        if not self._tokens[-1].startswith(b"@"):
            raise _syntax_error(self._tokens[-1])
        name = ESCAPE.sub(rb"\1", self._tokens.pop()[1:])
        self.properties[name] = None
        return name

    def _call(self, name: bytes) -> Evaluate:
        if name == b"exists":
            tested = self._name()
            self._expect(b")")
            return lambda row: float(tested in row)
        if name != b"case" and name not in FUNCTIONS:
            raise CommandError(b"ERR the function '%b' is not supported" % shown(name))
        arguments = [self._binary(0)]
        while self._take(b","):
            arguments.append(self._binary(0))
        self._expect(b")")
        least, most = (3, 3) if name == b"case" else FUNCTIONS[name][1:]
        if not least <= len(arguments) <= most:
            raise CommandError(b"ERR wrong number of arguments for the function '%b'" % name)
        if name == b"case":
            condition, then, otherwise = arguments
            return lambda row: (then if is_true(condition(row)) else otherwise)(row)
        call = FUNCTIONS[name].call

        def evaluate(row: Row) -> Value:
            values = [argument(row) for argument in arguments]
            self.deadline.check()
            return call(*values)

        return evaluate


def _tokenize(source: bytes) -> list[bytes]:
    """The tokens, followed by an empty one."""
    tokens: list[bytes] = []
    at = 0
    while not tokens or tokens[-1]:
        match = TOKEN.match(source, at)
        if match is None:
            raise _syntax_error(source[at:].lstrip())
        if len(tokens) > TOKENS_MAX:
            raise limits.exceeded("tokens in an expression", TOKENS_MAX)
        tokens.append(match[1])
        at = match.end()
    return tokens


def _syntax_error(near: bytes) -> CommandError:
    where = b"near '%b'" % shown(near) if near else b"at its end"
    return CommandError(b"ERR Syntax error in an expression " + where)


def _property(name: bytes) -> Evaluate:
    def read(row: Row) -> Value:
        try:
            value: Value = row[name]
        except KeyError:
            raise CommandError(
                b"ERR Could not find the value for a parameter name, "
                b"consider using EXISTS if applicable for %b" % shown(name)
            ) from None
        return value

    return read


def _chain(tokens: list[bytes], operands: list[Evaluate]) -> Evaluate:
    if tokens[0] in (b"||", b"&&"):
        combine = any if tokens[0] == b"||" else all
        return lambda row: float(combine(is_true(each(row)) for each in operands))
    first, level = operands[0], LEVELS[LEVEL_OF[tokens[0]]]
    rest: list[tuple[Any, Evaluate]] = [
        (level[token], each) for token, each in zip(tokens, operands[1:], strict=True)
    ]

    def evaluate(row: Row) -> Value:
        value = first(row)
        for apply, each in rest:
            value = apply(value, each(row))
        return value

    return evaluate
