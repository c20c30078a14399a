"""The functions of APPLY and FILTER expressions."""

from __future__ import annotations

import calendar
import math
import re
import time
from collections.abc import Callable
from typing import NamedTuple

from protocol.errors import CommandError
from shards.kernels import geohash
from shards.modules.search.expressions.literals import exceeded
from shards.modules.search.expressions.values import Value, number, operand, text

FORMATTED_BYTES_MAX = 1 << 20
OVERLAPPING_BYTES_MAX = 1 << 20
"""`contains` counts overlapping matches until their total length exceeds this. After that, it
counts only non-overlapping ones."""
SPLIT_PARTS_MAX = 1024
TIME_TEXT_BYTES_MAX = 256
ARGUMENTS_MAX = 64
ISO_TIME = b"%FT%TZ"
TIME_SHORTHANDS = {"%F": "%Y-%m-%d", "%T": "%H:%M:%S", "%D": "%m/%d/%y", "%R": "%H:%M"}
TIME_SHORTHANDS |= {"%r": "%I:%M:%S %p", "%e": "%d", "%k": "%H", "%l": "%I", "%h": "%b"}


class Function(NamedTuple):
    """An expression function, with its minimum and maximum number of arguments."""

    call: Callable[..., Value]
    least: int = 1
    most: int = 1


def _mathematical(function: Callable[[float], float], at_zero: float | None = None) -> Function:
    """Wrap a math function to return NaN or an infinity where C would, instead of raising.

    `at_zero`, if given, is the result for an argument of 0.
    """

    def call(value: Value) -> float:
        x = number(value)
        if x is None:
            return math.nan
        if x == 0 and at_zero is not None:
            return at_zero
        try:
            return float(function(x))
        except ValueError:
            return math.nan
        except OverflowError:
            return math.copysign(math.inf, x)

    return Function(call)


def _string(value: Value) -> bytes:
    if not isinstance(value, bytes):
        raise CommandError(b"ERR Invalid type for a function's argument: expected a string")
    return value


def _recased(change: Callable[[str], str]) -> Function:
    def call(value: Value) -> Value:
        if not isinstance(value, bytes):
            return None
        return change(value.decode(errors="surrogateescape")).encode(errors="surrogateescape")

    return Function(call)


def _substr(value: Value, offset: Value, count: Value) -> bytes:
    whole = _string(value)
    start, length = (int(max(-(2**40), min(2**40, operand(x)))) for x in (offset, count))
    start = max(0, start + len(whole)) if start < 0 else start
    if length == -1:  # the rest of the string, as Redis's documentation says
        return whole[start:]
    return whole[start : start + length if length >= 0 else length]


def _contains(value: Value, wanted: Value) -> float:
    whole, part = _string(value), _string(wanted)
    count = at = 0
    if part[:1] in part[1:]:  # matches may overlap
        while part and count * len(part) <= OVERLAPPING_BYTES_MAX:
            if not (at := whole.find(part, at) + 1):
                return float(count)
            count += 1
    return float(count + whole.count(part, at))


def _format(template: Value, *values: Value) -> bytes:
    remaining = [text(value) for value in reversed(values)]
    if len(_string(template)) + sum(map(len, remaining)) > FORMATTED_BYTES_MAX:
        raise exceeded("bytes in a formatted string", FORMATTED_BYTES_MAX)

    def replace(match: re.Match[bytes]) -> bytes:
        if match[0] == b"%%":
            return b"%"
        if match[0] != b"%s":
            raise CommandError(b"ERR Unknown format specifier passed: only %s is supported")
        if not remaining:
            raise CommandError(b"ERR Not enough arguments for format")
        return remaining.pop()

    return re.sub(rb"(?s)%.?", replace, _string(template))


def _split(value: Value, separators: Value = b",", strip: Value = b" ") -> Value:
    whole, marks = _string(value), _string(separators)
    parts = [whole]
    if marks:
        unified = whole.translate(bytes.maketrans(marks, marks[:1] * len(marks)))
        parts = unified.split(marks[:1], SPLIT_PARTS_MAX)
    if len(parts) > SPLIT_PARTS_MAX:
        raise exceeded("parts of a split string", SPLIT_PARTS_MAX)
    return tuple(filter(None, (part.strip(_string(strip)) for part in parts)))


def _utc(value: Value) -> time.struct_time | None:
    seconds = number(value)
    try:
        return None if seconds is None else time.gmtime(seconds)
    except ValueError, OverflowError, OSError:
        return None


def _calendar(part: Callable[[time.struct_time], float]) -> Function:
    def call(value: Value) -> Value:
        moment = _utc(value)
        try:
            return None if moment is None else float(part(moment))
        except ValueError:  # a year after 9999
            return None

    return Function(call)


def _time_text(value: Value) -> str:
    if len(_string(value)) > TIME_TEXT_BYTES_MAX:
        raise exceeded("bytes in a time or its format", TIME_TEXT_BYTES_MAX)
    return _string(value).decode(errors="replace")


def _timefmt(value: Value, template: Value = ISO_TIME) -> Value:
    spelled, seconds = _time_text(template), number(value)
    if seconds is None:
        return None
    try:
        return time.strftime(spelled, time.gmtime(int(seconds))).encode() or None
    except ValueError, OverflowError, OSError:
        return None


def _strptime(source: str, template: str) -> time.struct_time:
    """Parse a time like C's strptime, which ignores text after the match."""
    if template == "%s":
        return time.gmtime(int(source))
    try:
        return time.strptime(source, template)
    except ValueError as error:
        rest = str(error).partition("unconverted data remains: ")[2]
        return time.strptime(source.removesuffix(rest), template)


def _parsetime(value: Value, template: Value) -> Value:
    spelled = re.sub("%.", lambda m: TIME_SHORTHANDS.get(m[0], m[0]), _time_text(template))
    try:
        return float(calendar.timegm(_strptime(_time_text(value), spelled)))
    except ValueError, OverflowError, OSError, re.error:
        return None


def _geodistance(*values: Value) -> float:
    """Return the distance in metres between two points, or NaN if either is invalid.

    Each point is a string "longitude,latitude" or a pair of numbers.
    """
    parts: list[Value] = []
    for value in values:
        parts += re.split(b"[, ]+", value.strip(), maxsplit=2) if type(value) is bytes else [value]
    coordinates = [x for x in map(number, parts) if x is not None and abs(x) <= 180]
    if not len(coordinates) == len(parts) == 4:
        return math.nan
    return round(geohash.distance(*coordinates), 2)


FUNCTIONS: dict[bytes, Function] = {
    b"abs": _mathematical(abs),
    b"ceil": _mathematical(math.ceil),
    b"floor": _mathematical(math.floor),
    b"exp": _mathematical(math.exp),
    b"sqrt": _mathematical(math.sqrt),
    b"log": _mathematical(math.log, -math.inf),
    b"log2": _mathematical(math.log2, -math.inf),
    b"exists": Function(lambda _: 1.0),  # only a property can be missing; see nodes.exists
    b"to_number": Function(operand),
    b"to_str": Function(lambda value: b"" if value is None else text(value)),
    b"upper": _recased(str.upper),
    b"lower": _recased(str.lower),
    b"strlen": Function(lambda value: float(len(_string(value)))),
    b"startswith": Function(lambda a, b: float(_string(a).startswith(_string(b))), 2, 2),
    b"contains": Function(_contains, 2, 2),
    b"substr": Function(_substr, 3, 3),
    b"format": Function(_format, 1, ARGUMENTS_MAX),
    b"split": Function(_split, 1, 3),
    b"timefmt": Function(_timefmt, 1, 2),
    b"parsetime": Function(_parsetime, 2, 2),
    b"minute": _calendar(lambda t: calendar.timegm((*t[:5], 0))),
    b"hour": _calendar(lambda t: calendar.timegm((*t[:4], 0, 0))),
    b"day": _calendar(lambda t: calendar.timegm((*t[:3], 0, 0, 0))),
    b"month": _calendar(lambda t: calendar.timegm((*t[:2], 1, 0, 0, 0))),
    b"year": _calendar(lambda t: t.tm_year),
    b"monthofyear": _calendar(lambda t: t.tm_mon - 1),
    b"dayofyear": _calendar(lambda t: t.tm_yday - 1),
    b"dayofmonth": _calendar(lambda t: t.tm_mday),
    b"dayofweek": _calendar(lambda t: (t.tm_wday + 1) % 7),
    b"geodistance": Function(_geodistance, 2, 4),
}
