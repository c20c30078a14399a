"""A reference model of JSON documents, made of plain Python values.

Paths are given as sequences of steps rather than as text, so the model needs no JSONPath parser.
"""

from __future__ import annotations

import copy
import json
import operator
from dataclasses import dataclass

ORDERS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
INT64 = range(-(1 << 63), 1 << 63)
TYPES = {type(None): "null", bool: "boolean", int: "integer", float: "number", str: "string"}
TYPES |= {list: "array", dict: "object"}


class RefusedError(Exception):
    """Raised by the model for a command that the server must reject without any change."""


@dataclass(frozen=True)
class Below:
    """JSONPath's recursive descent, which applies `step` at every depth: `Below("a")` is `..a`.

    Other path steps are names, indexes, slices, tuples (unions), `...` (for `*`) and `Where`
    filters.
    """

    step: object


@dataclass(frozen=True)
class Where:
    """A JSONPath filter, such as `[?(@.age > 3)]` for `Where("age", ">", 3)`.

    If `name` is None, the filter compares the element itself, as in `[?(@ > 3)]`.
    """

    name: str | None
    symbol: str
    literal: object

    def holds(self, child):
        if self.name is not None and not (isinstance(child, dict) and self.name in child):
            return self.symbol == "!="
        value = child if self.name is None else child[self.name]
        kinds = {type(value), type(self.literal)}
        is_comparable = len(kinds) == 1 or kinds == {int, float}
        if self.symbol in ORDERS:
            return is_comparable and ORDERS[self.symbol](value, self.literal)
        return (is_comparable and value == self.literal) == (self.symbol == "==")


def dumps(value):
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False)


def step_text(step):
    match step:
        case str() if step.isascii() and step.isalnum():
            return f".{step}"
        case str() | int():
            return f"[{dumps(step)}]"
        case tuple():
            return dumps(step)
        case slice():
            bounds = ["" if n is None else str(n) for n in (step.start, step.stop, step.step)]
            return f"[{':'.join(bounds).removesuffix(':')}]"
        case Below():
            return ".." + step_text(step.step).removeprefix(".")
        case Where():
            subject = "" if step.name is None else step_text(step.name)
            return f"[?(@{subject}{step.symbol}{dumps(step.literal)})]"
    return ".*"


def path_text(steps, *, is_legacy=False):
    text = "".join(map(step_text, steps))
    return (text or ".") if is_legacy else "$" + text


def children(value):
    if isinstance(value, dict):
        return list(value)
    return list(range(len(value))) if isinstance(value, list) else []


def places(value, step):
    """Return the (container, name or index) pairs that one JSON path step selects in `value`."""
    parts = children(value)
    match step:
        case Below():
            deeper = [place for part in parts for place in places(value[part], step)]
            return places(value, step.step) + deeper
        case tuple():
            return [place for one in step for place in places(value, one)]
        case str():
            parts = [step] if isinstance(value, dict) and step in value else []
        case int():
            parts = parts[step : step + 1 or None] if isinstance(value, list) else []
        case slice():
            parts = parts[step] if isinstance(value, list) else []
        case Where():
            parts = [part for part in parts if step.holds(value[part])]
    return [(value, part) for part in parts]


def merged(target, patch):
    if not isinstance(patch, dict):
        return copy.deepcopy(patch)
    target = target if isinstance(target, dict) else {}
    for name, value in patch.items():
        if value is None:
            target.pop(name, None)
        else:
            target[name] = merged(target.get(name), value)
    return target


class Model:
    """The model of one JSON key. `self.top` is [document], or [] if the key does not exist."""

    def __init__(self):
        self.top = []

    def select(self, steps):
        found = places(self.top, 0)
        for step in steps:
            found = [place for holder, part in found for place in places(holder[part], step)]
        return found

    def values(self, steps):
        return [holder[part] for holder, part in self.select(steps)]

    def apply(self, name, steps, operands):
        """Apply the write JSON.`name` to the values that the parsed path `steps` selects.

        `operands` are the command's parsed arguments. Raises RefusedError if the command must fail.
        """
        matches = self.select(steps)
        found = list({(id(at[0]), at[1]): at for at in matches}.values())
        if name in ("SET", "MERGE") and not found:
            self.create(steps, operands[0])
        elif name == "DEL":
            for holder, part in sorted(found, key=lambda at: -at[1] if type(at[1]) is int else 0):
                del holder[part]
            if found and self.top in ([[]], [{}]):
                self.top.clear()
        elif not self.top:
            raise RefusedError
        else:
            self.check(name, [holder[part] for holder, part in found], operands)
            depths = dict(self.depths(self.top, 0))
            for holder, part in sorted(matches, key=lambda at: -depths[id(at[0])]):
                holder[part] = changed(name, holder[part], copy.deepcopy(operands))

    def depths(self, value, depth):
        yield id(value), depth
        for part in children(value):
            if isinstance(value[part], list | dict):
                yield from self.depths(value[part], depth + 1)

    def create(self, steps, value):
        if not steps:
            self.top.append(copy.deepcopy(value))
            return
        is_definite = all(isinstance(step, str | int) for step in steps)
        if not self.top or not is_definite or isinstance(steps[-1], int):
            raise RefusedError
        for parent in self.values(steps[:-1]):
            if isinstance(parent, dict):
                parent[steps[-1]] = copy.deepcopy(value)

    @staticmethod
    def check(name, values, operands):
        for value in values:
            if name == "ARRINSERT" and type(value) is list and abs(operands[0]) > len(value):
                raise RefusedError
            is_integer_sum = name == "NUMINCRBY" and type(value) is type(operands[0]) is int
            if is_integer_sum and value in INT64 and value + operands[0] not in INT64:
                raise RefusedError


def changed(name, value, operands):
    """Return `value` after the command JSON.`name`, which may modify it in place.

    `operands` are the command's arguments after the path, as Python values.
    """
    match name, TYPES[type(value)]:
        case "SET", _:
            value = operands[0]
        case "MERGE", _:
            value = merged(value, operands[0])
        case "CLEAR", "array" | "object":
            value = type(value)()
        case "CLEAR", "integer" | "number" if value:
            value = 0
        case "NUMINCRBY", "integer" | "number":
            value = (float(value) if value >= 1 << 63 else value) + operands[0]
        case "TOGGLE", "boolean":
            value = not value
        case "STRAPPEND", "string":
            value += operands[0]
        case "ARRAPPEND", "array":
            value += operands
        case "ARRINSERT", "array":
            value[operands[0] : operands[0]] = operands[1:]
        case "ARRPOP", "array" if value:
            del value[max(-len(value), min(operands[0], len(value) - 1))]
        case "ARRTRIM", "array":
            first, last = (max(0, n + len(value)) if n < 0 else n for n in operands)
            value = value[first : last + 1]
    return value
