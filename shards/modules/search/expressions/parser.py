"""Compiles the expressions of APPLY and FILTER."""

from __future__ import annotations

import math
import operator
import re
from collections.abc import Callable, Mapping
from typing import Any

from protocol.errors import CommandError
from shards.modules.search.arrays.columns import MISSING
from shards.modules.search.expressions import nodes
from shards.modules.search.expressions.budget import Budget
from shards.modules.search.expressions.escapes import unescape
from shards.modules.search.expressions.functions import FUNCTIONS
from shards.modules.search.expressions.literals import exceeded, shown
from shards.modules.search.expressions.nodes import Frame, Node
from shards.modules.search.expressions.values import Value, number, operand, order

TOKENS_MAX = 16_384
DEPTH_MAX = 64
DOCUMENT_BYTES_MAX = 256 << 20
"""The size limit for the intermediate values of a single document."""

type Operator = Callable[[Value, Value], float]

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
    """Return the operator that compares two values with `holds`, such as `operator.lt`.

    A string is converted to a number when compared with one. Null is less than any other value.
    """
    convert = number if holds in (operator.eq, operator.ne) else operand

    def compare(a: Value, b: Value) -> float:
        if a is None or b is None:
            return float(holds(a is not None, b is not None))
        if isinstance(a, float) or isinstance(b, float):
            return float(holds(convert(a), convert(b)))
        return float(holds(order(a), order(b)))

    return compare


# Operators in increasing precedence. || and && short-circuit.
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
    """A compiled APPLY or FILTER expression. Parsing and evaluation raise CommandError.

    Reading a missing property is normally an error. With `lenient`, as in FT.CREATE's FILTER, `@a >
    1` is just false if `@a` is missing. So is `@a` itself, as an operand of `&&` or `||`.
    """

    def __init__(
        self, source: bytes, params: Mapping[bytes, bytes], *, lenient: bool = False
    ) -> None:
        self.properties: dict[bytes, None] = {}
        """The properties that the expression reads, in order."""
        self._params = params
        self._lenient = lenient
        self._guards: dict[Node, Node] = {}
        """If lenient, maps each node that reads a property to its `exists` check."""
        self._tokens = _tokenize(source)[::-1]
        self._depth = 0
        self.root = self._binary(0)
        self._expect(b"")

    def evaluate(self, document: Mapping[bytes, Value]) -> Value:
        """Return the expression's value for one document, given as {field name: value}.

        If the result is used as a filter condition, zero, null and empty values mean false.
        """
        budget = Budget(DOCUMENT_BYTES_MAX, lambda: None)
        value: Value = self.root(Frame(1, lambda name: document.get(name, MISSING), budget))
        return value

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
            raise exceeded("levels of nesting in an expression", DEPTH_MAX)

    def _binary(self, lowest: int) -> Node:
        """Parse binary operators of precedence level `lowest` or higher.

        Operators of one level form a flat chain, so a long sum needs no deep recursion.
        """
        self._descend()
        left = self._unary()
        while (level := LEVEL_OF.get(self._tokens[-1], -1)) >= lowest:
            operators, operands = [], [left]
            while self._tokens[-1] in LEVELS[level]:
                operators.append(self._tokens.pop())
                operands.append(self._binary(level + 1))
            left = self._chain(operators, operands)
        self._depth -= 1
        return left

    def _chain(self, tokens: list[bytes], operands: list[Node]) -> Node:
        if tokens[0] in (b"||", b"&&"):
            guarded = [self._guarded(node, [node]) for node in operands]
            return nodes.logical(guarded, is_and=tokens[0] == b"&&")
        level = LEVELS[LEVEL_OF[tokens[0]]]
        functions: list[Any] = [level[token] for token in tokens]
        node = nodes.chain(operands[0], list(zip(tokens, functions, operands[1:], strict=True)))
        return self._guarded(node, operands) if b"==" in level else node

    def _guarded(self, node: Node, operands: list[Node]) -> Node:
        guards = [self._guards[one] for one in operands if one in self._guards]
        return nodes.logical([*guards, node], is_and=True) if guards else node

    def _unary(self) -> Node:
        if self._take(b"!"):
            negated = self._binary(LEVEL_OF[b"=="])
            return nodes.call(b"!", lambda value: float(not value), [negated])
        if self._tokens[-1] in (b"-", b"+"):
            sign = self._tokens.pop()
            if not self._tokens[-1].lstrip(b".")[:1].isdigit():
                inner, factor = self._binary(len(LEVELS)), float(sign + b"1")
                return self._chain([b"*"], [lambda frame: factor, inner])
            self._tokens[-1] = sign + self._tokens[-1]  # part of the literal, so -2^2 is 4
        base = self._primary()
        if not self._take(b"^"):
            return base
        exponent = self._binary(len(LEVELS))
        return nodes.call(b"^", _arithmetic(_power), [base, exponent])

    def _primary(self) -> Node:
        token = self._tokens[-1]
        first = token[:1]
        if first == b"@":
            node = nodes.read(name := self._name())
            if self._lenient:
                self._guards[node] = nodes.exists(name)
            return node
        if not token or token in LEVEL_OF or first in b"^),":
            raise _syntax_error(token)
        self._tokens.pop()
        constant: Value
        if token == b"(":
            inner = self._binary(0)
            self._expect(b")")
            return inner
        if first in b"'\"":
            constant = unescape(token[1:-1], any_character=True)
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
        return lambda frame: constant

    def _name(self) -> bytes:
        name = unescape(self._tokens.pop()[1:], any_character=True)
        self.properties[name] = None
        return name

    def _call(self, name: bytes) -> Node:
        if name == b"exists" and self._tokens[-1].startswith(b"@") and self._tokens[-2] == b")":
            tested = self._name()
            self._expect(b")")
            return nodes.exists(tested)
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
            return nodes.case(*arguments)
        return nodes.call(name, FUNCTIONS[name].call, arguments)


def _tokenize(source: bytes) -> list[bytes]:
    """Split an expression into tokens, followed by an empty token that marks the end."""
    tokens: list[bytes] = []
    at = 0
    while not tokens or tokens[-1]:
        match = TOKEN.match(source, at)
        if match is None:
            raise _syntax_error(source[at:].lstrip())
        if len(tokens) > TOKENS_MAX:
            raise exceeded("tokens in an expression", TOKENS_MAX)
        tokens.append(match[1])
        at = match.end()
    return tokens


def _syntax_error(near: bytes) -> CommandError:
    where = b"near '%b'" % shown(near) if near else b"at its end"
    return CommandError(b"ERR Syntax error in an expression " + where)
