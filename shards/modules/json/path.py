"""Compiles JSONPath (`$.a[0]`) and legacy paths (`.a[0]`, `a`) into steps.

The dialect is Redis's, which predates RFC 9535. selection.pyx evaluates the steps.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Any, Final, NamedTuple, NoReturn

from protocol.errors import CommandError
from protocol.settings.json_rules import (
    CLAMPS_INDEXES,
    OLD_FILTERS,
    SHARDIS_0_2,
    SKIPS_FILTERED_MEMBERS,
)
from shards.modules.json import errors, limits

CACHED_PATHS: Final = 1024
CACHED_PATH_BYTES_MAX: Final = 256
INDEX_MAX: Final = 1 << 62  # larger numbers are clamped, which selects the same elements


class Slice(NamedTuple):
    start: int | None
    stop: int | None
    step: int


class Wildcard(NamedTuple):
    """Selects all children."""


class Descent(NamedTuple):
    """The recursive descent step (`..`) of a JSON path.

    It selects the current value, and all arrays and objects nested in it at any depth.
    """

    has_scalars: bool = False


class Clamped(NamedTuple):
    """A negative array index that stops at the first element if it reaches too far back.

    For example, `[-5]` selects the first element of an array of three.
    """

    offset: int


class Union(NamedTuple):
    selectors: tuple[Step, ...]


class Filter(NamedTuple):
    """Selects the children that meet a condition."""

    condition: Condition
    tests_scalars: bool = False
    skips_members: bool = False


class Query(NamedTuple):
    """A path inside a JSONPath filter, such as `@.price` in `$[?(@.price > 5)]`.

    Used alone as a condition, it is true if it matches at least one value.
    """

    is_absolute: bool
    steps: tuple[Step, ...]
    needs_one_match: bool = False


class Comparison(NamedTuple):
    operator: str
    left: Any  # a Query or a literal
    right: Any


class Not(NamedTuple):
    condition: Condition


class AllOf(NamedTuple):
    conditions: tuple[Condition, ...]


class AnyOf(NamedTuple):
    conditions: tuple[Condition, ...]


Step = str | int | Clamped | Slice | Wildcard | Descent | Union | Filter
Condition = Query | Comparison | Not | AllOf | AnyOf


class Path(NamedTuple):
    steps: tuple[Step, ...]
    is_legacy: bool
    is_definite: bool
    """Whether all steps are names or indexes, so that the path has at most one match."""
    scope: bytes = b""
    """For an indefinite path, its definite prefix as a JSONPath. All matches are in that value."""
    old_steps: tuple[Step, ...] = ()
    """The steps under another version's rules, if they may differ (see old_rules.py).

    `compile_path` sets them for a path with `!=`, using the rules of shardis 0.2.0.
    """
    source: str = ""
    """The path's text, for `steps_under`. Set only if it may have a filter or a negative index."""


SPACE: Final = re.compile(r"[ \t\r\n]*")
NAME: Final = re.compile(r"""[^.\[\]()*,'" \t\r\n]+""")
NAME_IN_FILTER: Final = re.compile(r"""[^.\[\]()*,'" \t\r\n=!<>&|]+""")
STRING: Final = re.compile(r""""(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+'""", re.DOTALL)
ESCAPE: Final = re.compile(r"\\(?:u([0-9a-fA-F]{4})|(.))", re.DOTALL)
ESCAPED: Final = dict(zip("bfnrt/\\\"'", "\b\f\n\r\t/\\\"'", strict=True))
INTEGER: Final = re.compile(r"-?[0-9]{1,20}")
NUMBER: Final = re.compile(r"-?[0-9]+(?:\.[0-9]+)?(?:[eE][-+]?[0-9]+)?")
OPERATOR: Final = re.compile(r"==|!=|<=|>=|=~|<|>")
VARIES: Final = re.compile(r"\?|[\[,]\s*-")
WORDS: Final = {"true": True, "false": False, "null": None}


def compile_path(text: bytes) -> Path:
    """Parse a path, using a cache for short ones. Raises CommandError."""
    return (_compile_cached if len(text) <= CACHED_PATH_BYTES_MAX else _compile)(text)


def compile_identifier(text: bytes) -> Path:
    """Parse a path in a search command, where `$city` means `$.city`. Raises CommandError.

    In JSON commands, it is a legacy path to the member `$city`.
    """
    if text[:1] == b"$" and (rest := text[1:].lstrip()) and rest[:1] not in b".[":
        text = b"$." + rest
    return compile_path(text)


def _compile(raw: bytes) -> Path:
    if len(raw) > limits.PATH_BYTES_MAX:
        raise CommandError(errors.PATH_TOO_LONG)
    try:
        text = raw.decode()
    except UnicodeDecodeError as error:
        raise _syntax_error(error.start, "UTF-8") from None
    is_legacy = text[:2] not in ("$", "$.", "$[")
    if text == ".":
        return Path((), True, True)
    if is_legacy:
        text = ("$" if text.startswith(".") else "$.") + text
    parser = _Parser(text)
    steps = parser.steps(NAME)
    parser.skip_space()
    if parser.at < len(text):
        parser.fail("'.', '[' or the end of the path")
    source = text if VARIES.search(text) else ""
    if all(isinstance(step, str | int) for step in steps):
        return Path(steps, is_legacy, True, source=source)
    old_steps = _steps_under(text, SHARDIS_0_2) if "!=" in text else ()
    scope = text[: parser.scope_end].replace("$.[", "$[", text.startswith("$.["))
    return Path(steps, is_legacy, False, scope.encode(), old_steps, source)


def steps_under(path: Path, rules: int) -> tuple[Step, ...]:
    """Parse `path` again as another Redis or shardis version would, and return its `steps`.

    `rules` holds that version's compatibility flags, from protocol/settings/json_rules.
    """
    is_short = len(path.source) <= CACHED_PATH_BYTES_MAX
    return (_steps_cached if is_short else _steps_under)(path.source, rules)


def _steps_under(text: str, rules: int) -> tuple[Step, ...]:
    return _Parser(text, rules).steps(NAME)


_compile_cached: Final = lru_cache(CACHED_PATHS)(_compile)
_steps_cached: Final = lru_cache(CACHED_PATHS)(_steps_under)


def _syntax_error(position: int, expected: str) -> CommandError:
    return CommandError(f"Error occurred at position {position}, expected {expected}".encode())


def _unescape(found: re.Match[str]) -> str:
    # An unknown escape is kept, so that a regular expression can have a plain \d.
    return chr(int(found[1], 16)) if found[1] else ESCAPED.get(found[2], found[0])


class _Parser:
    """A recursive descent parser for JSONPath. It starts after the leading `$`."""

    def __init__(self, text: str, rules: int = 0) -> None:
        self.text = text
        self.rules = rules
        self.has_old_filters = bool(rules & OLD_FILTERS)
        self.at = self.scope_end = 1
        self.depth = 0

    def fail(self, expected: str) -> NoReturn:
        raise _syntax_error(self.at + 1, expected)

    def scan(self, pattern: re.Pattern[str]) -> str | None:
        found = pattern.match(self.text, self.at)
        if found is None:
            return None
        self.at = found.end()
        return found[0]

    def skip_space(self) -> None:
        self.scan(SPACE)

    def take(self, token: str) -> bool:
        """Consume `token` and the whitespace before it, if it comes next. Return whether it did."""
        self.skip_space()
        if not self.text.startswith(token, self.at):
            return False
        self.at += len(token)
        return True

    def expect(self, token: str) -> None:
        if not self.take(token):
            self.fail(f"'{token}'")

    def steps(self, names: re.Pattern[str]) -> tuple[Step, ...]:
        steps: list[Step] = []
        while True:
            start, count = self.at, len(steps)
            if self.take(".."):
                steps += [Descent(self.has_old_filters), self.after_dot(names)]
            elif self.take("."):
                steps.append(self.after_dot(names))
            elif self.take("["):
                steps.append(self.brackets())
            else:
                return tuple(steps)
            if start == self.scope_end and isinstance(steps[count], str | int):
                self.scope_end = self.at

    def after_dot(self, names: re.Pattern[str]) -> Step:
        if (name := self.scan(names)) is not None:
            return name
        if self.take("["):
            return self.brackets()
        if not self.take("*"):
            self.fail("a name, '*' or '['")
        return Wildcard()

    def brackets(self) -> Step:
        selectors = [self.selector()]
        while self.take(","):
            selectors.append(self.selector())
        self.expect("]")
        return selectors[0] if len(selectors) == 1 else Union(tuple(selectors))

    def selector(self) -> Step:
        if self.take("*"):
            return Wildcard()
        if self.take("?"):
            skips_members = bool(self.rules & SKIPS_FILTERED_MEMBERS) and not self.depth
            return Filter(self.nested(self.any_of), self.has_old_filters, skips_members)
        if (name := self.string()) is not None:
            return name
        start = self.integer()
        if not self.take(":"):
            if start is None:
                self.fail("a string, an index, a slice, '*' or a filter")
            return Clamped(start) if start < 0 and self.rules & CLAMPS_INDEXES else start
        stop = self.integer()
        step = self.integer() if self.take(":") else None
        if step is not None and step < 1:
            self.fail("a positive step")
        return Slice(start, stop, step or 1)

    def integer(self) -> int | None:
        self.skip_space()
        digits = self.scan(INTEGER)
        return None if digits is None else max(-INDEX_MAX, min(int(digits), INDEX_MAX))

    def string(self) -> str | None:
        quoted = self.scan(STRING)
        if quoted is None:
            return None
        try:
            text = ESCAPE.sub(_unescape, quoted[1:-1])
            return text.encode("utf-16", "surrogatepass").decode("utf-16")
        except UnicodeDecodeError:
            self.fail("a complete surrogate pair")

    def nested(self, rule: Callable[[], Condition]) -> Condition:
        self.depth += 1
        if self.depth > limits.FILTER_DEPTH_MAX:
            raise CommandError(errors.FILTER_TOO_DEEP)
        condition = rule()
        self.depth -= 1
        return condition

    def any_of(self) -> Condition:
        conditions = [self.all_of()]
        while self.take("||"):
            conditions.append(self.all_of())
        return conditions[0] if len(conditions) == 1 else AnyOf(tuple(conditions))

    def all_of(self) -> Condition:
        conditions = [self.condition()]
        while self.take("&&"):
            conditions.append(self.condition())
        return conditions[0] if len(conditions) == 1 else AllOf(tuple(conditions))

    def condition(self) -> Condition:
        if self.take("!"):
            return Not(self.nested(self.condition))
        if self.take("("):
            condition = self.nested(self.any_of)
            self.expect(")")
            return condition
        left = self.operand()
        self.skip_space()
        if (operator := self.scan(OPERATOR)) is not None:
            if operator == "!=" and not self.rules & SHARDIS_0_2:
                return Not(Comparison("==", left, self.operand()))
            return Comparison(operator, left, self.operand())
        if not isinstance(left, Query):
            self.fail("a comparison operator")
        return left

    def operand(self) -> Any:
        if self.take("@"):
            return Query(False, self.steps(NAME_IN_FILTER), self.has_old_filters)
        if self.take("$"):
            return Query(True, self.steps(NAME_IN_FILTER), self.has_old_filters)
        if (text := self.string()) is not None:
            return text
        if (digits := self.scan(NUMBER)) is not None:
            if INTEGER.fullmatch(digits) and -(1 << 63) <= int(digits) < 1 << 64:
                return int(digits)
            if abs(float(digits)) == float("inf"):
                self.fail("a finite number")
            return float(digits)
        for word, value in WORDS.items():
            if self.take(word):
                return value
        self.fail("'@', '$' or a literal")
