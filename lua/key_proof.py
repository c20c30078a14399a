"""Checks from a script's source that it uses only its KEYS, and no server-wide state.

The check is conservative, so it rejects some harmless scripts. A script passes only if:

- Every command call has the form `redis.call("NAME", ...)` or `redis.pcall("NAME", ...)`.
- Every key argument is `KEYS[i]`, or a local variable that is set to `KEYS[i]` and never changed.

The check looks only at tokens, and assumes valid Lua. That is safe, because a script that does not
compile uses no keys.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

KeyRange = tuple[int, int, int]
"""A command's first key, last key (negative: from the end) and step, as in COMMAND INFO."""

TOKEN: Final = re.compile(
    rb"""\s+ | --\[(=*)\[.*?(?:\]\1\]|\Z) | --[^\r\n]*
    | (?P<token> \[(=*)\[.*?(?:\]\3\]|\Z) | "(?:[^"\\]|\\.)*"? | '(?:[^'\\]|\\.)*'?
        | \.?\d[\d.]*(?:[eE][+-]?)?\w* | \w+ | \.{1,3} | [=~<>]= | . )""",
    re.VERBOSE | re.DOTALL,
)
HARMLESS_GLOBALS: Final = frozenset(
    b"ARGV _VERSION assert bit cmsgpack collectgarbage coroutine error gcinfo ipairs math next "
    b"pairs pcall rawequal rawget select string struct table tonumber tostring type unpack "
    b"xpcall".split()
)
UNSAFE_NAMES: Final = frozenset(
    # These can reach `redis` or KEYS under another name.
    b"_G __redis__err__handler debug getfenv getmetatable load loadstring newproxy rawset server "
    b"setfenv setmetatable "
    # These have state that all shards share.
    b"cjson os random randomseed".split()
)
NEVER_ALIASES: Final = HARMLESS_GLOBALS | {b"KEYS", b"arg", b"redis", b"self"}
"""Names that can have a value without a declaration: globals, and implicit parameters."""
HARMLESS_FUNCTIONS: Final = frozenset(
    b"error_reply replicate_commands sha1hex status_reply".split()
)
BRACKETS: Final = frozenset(b"( [ {".split())
BLOCKS: Final = frozenset(b"do function if repeat".split())
CLOSERS: Final = frozenset(b") ] } end until".split())
OPERATORS: Final = frozenset(b"+ - * / % ^ .. < <= > >= == ~= and or".split())
BEFORE_OPERAND: Final = OPERATORS | frozenset(b"= # not return if elseif while until".split())
SUFFIXES: Final = frozenset(b". : ( [ {".split())
PADDING: Final = 4  # empty tokens at both ends, so that lookaround needs no bounds checks


def uses_only_keys(text: bytes, key_range: Callable[[bytes], KeyRange | None]) -> bool:
    """Return whether the script `text` provably uses only the keys in KEYS. O(text)

    `key_range` returns the key positions of a command, given its name. If it returns None for a
    command that the script calls, the result is False.
    """
    if text.startswith(b"#!"):
        text = text.partition(b"\n")[2]
    source = Source(text)
    return source.is_balanced and all(
        source.is_safe(at, key_range) for at in range(PADDING, len(source.tokens) - PADDING)
    )


class Source:
    """A Lua script split into tokens, with its brackets and blocks matched up."""

    def __init__(self, text: bytes) -> None:
        tokens = [found["token"] for found in TOKEN.finditer(text) if found["token"]]
        self.tokens = [b""] * PADDING + tokens + [b""] * PADDING
        self.closer: dict[int, int] = {}  # index of an opening token -> index of its closing token
        self.in_brackets: set[int] = set()  # indexes of tokens that must be part of an expression
        self.is_balanced = self._nest()
        self.declared: set[int] = set()  # indexes of `name` and `KEYS` in `local name = KEYS[i]`
        self.aliases = self._find_aliases() if self.is_balanced else set()

    def _nest(self) -> bool:
        stack: list[tuple[int, bool]] = []
        expects_parameters = False
        for at, token in enumerate(self.tokens):
            if stack and stack[-1][1]:
                self.in_brackets.add(at)
            if token in CLOSERS:
                if not stack:
                    return False
                self.closer[stack.pop()[0]] = at
            elif token in BRACKETS or token in BLOCKS:
                stack.append((at, token in BRACKETS and not expects_parameters))
                expects_parameters = token == b"function"
        return not stack

    def _is_read(self, first: int, last: int) -> bool:
        """Whether tokens `first` to `last` are certainly only read, not assigned to or declared."""
        return (
            first in self.in_brackets
            or self.tokens[first - 1] in BEFORE_OPERAND
            or self.tokens[last + 1] in OPERATORS
        )

    def _element_end(self, at: int) -> int | None:
        """If `KEYS[` starts at token `at`, return the index of the matching `]`, otherwise None."""
        return self.closer[at + 1] if self.tokens[at : at + 2] == [b"KEYS", b"["] else None

    def _find_aliases(self) -> set[bytes]:
        """Return the variables that always hold a key: `local x = KEYS[i]`, never reassigned."""
        tokens = self.tokens
        for at, token in enumerate(tokens):
            if token == b"local":
                self._note_declaration(at + 1)
        names = {tokens[at] for at in self.declared} - NEVER_ALIASES
        return names - {
            token
            for at, token in enumerate(tokens)
            if token in names and at not in self.declared and not self._is_read(at, at)
        }

    def _note_declaration(self, at: int) -> None:
        tokens, names = self.tokens, [at]
        while tokens[at + 1] == b",":
            at += 2
            names.append(at)
        separator = b"="
        for name in names:
            last = self._element_end(at + 2) if tokens[at + 1] == separator else None
            if last is None or tokens[name] == b"KEYS" or continues_expression(tokens[last + 1]):
                return
            self.declared.update((name, at + 2))
            at, separator = last, b","

    def is_safe(self, at: int, key_range: Callable[[bytes], KeyRange | None]) -> bool:
        tokens = self.tokens
        match tokens[at]:
            case b"KEYS":
                return self._keeps_keys(at)
            case b"math":  # allow only math.name, since math["random"] would go unnoticed
                return tokens[at + 1] == b"."
            case b"redis" if tokens[at + 1] == b"." and tokens[at + 3] == b"(":
                if tokens[at + 2] in (b"call", b"pcall"):
                    return self._is_safe_call(at + 3, key_range)
                return tokens[at + 2] in HARMLESS_FUNCTIONS
            case token:
                return token != b"redis" and token not in UNSAFE_NAMES

    def _keeps_keys(self, at: int) -> bool:
        """Whether the `KEYS` at token index `at` is used in a way that cannot modify the table.

        Reading `KEYS[i]` or `#KEYS` is safe. Assigning to an element, or passing on the table
        itself, is not.
        """
        last = self._element_end(at)
        if last is None:
            return self.tokens[at - 1] == b"#"
        return at in self.declared or self._is_read(at, last)

    def _arguments(self, opening: int) -> list[tuple[int, int]]:
        """Return the first and last token index of each argument of a call.

        `opening` is the index of the call's opening parenthesis.
        """
        arguments = []
        first = at = opening + 1
        while at <= self.closer[opening]:
            if self.tokens[at] == b"," or at == self.closer[opening]:
                arguments.append((first, at - 1))
                first = at + 1
            at = self.closer.get(at, at) + 1
        return arguments

    def _is_key(self, first: int, last: int) -> bool:
        if first == last:
            return self.tokens[first] in self.aliases
        return self._element_end(first) == last

    def _is_safe_call(self, opening: int, key_range: Callable[[bytes], KeyRange | None]) -> bool:
        arguments = self._arguments(opening)
        name = self.tokens[opening + 1]
        is_literal = arguments[0][0] == arguments[0][1] and name.startswith((b"'", b'"'))
        keys = key_range(name[1:-1]) if is_literal else None
        if keys is None:
            return False
        first, last, step = keys
        if last < 0:
            start, end = arguments[-1]
            if self.tokens[end] == b"..." or (start != end and self.tokens[end] != b"]"):
                return False  # the last argument may expand to any number of values
            last += len(arguments)
        return first <= last < len(arguments) and all(
            self._is_key(*argument) for argument in arguments[first : last + 1 : step]
        )


def continues_expression(token: bytes) -> bool:
    return token in OPERATORS or token in SUFFIXES or token.startswith((b"'", b'"', b"["))
