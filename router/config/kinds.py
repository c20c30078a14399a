"""Value types of directives: how each is parsed, displayed and written to a config file.

Each directive has a value type, such as `Bool` or `Integer`, that implements the `Kind` protocol.
Parsing has no side effects. It returns a bool, number, str or list, so that values can be sent to
other processes unchanged.

Numbers are parsed as Redis's C code parses them, wherever a client could notice. For example, sizes
wrap at 64 bits. tests/differential/test_config.py compares the results with redis-server's.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import batched
from typing import Any, Final, Protocol

from actors.system.scheduling import parse_cpulist
from protocol.numbers import parse_double
from protocol.settings.timeseries import default_rules
from protocol.settings.words import bytes_of, quote_word
from protocol.version import version_number

INT_MIN: Final = -(2**31)
INT_MAX: Final = 2**31 - 1
UINT_MAX: Final = 2**32 - 1
LONG_MAX: Final = 2**63 - 1
ULONG_MAX: Final = 2**64 - 1
BIND_ADDRESSES_MAX: Final = 16
HOST_NAME_CHARACTERS_MAX: Final = 255

NUMBER: Final = re.compile(r"-?[1-9][0-9]*|0", re.ASCII)
C_NUMBER: Final = re.compile(r"[ \t\n\v\f\r]*([+-]?[0-9]+)", re.ASCII)
C_OCTAL: Final = re.compile(r"[ \t\n\v\f\r]*([+-]?[0-7]+)", re.ASCII)
C_DOUBLE: Final = re.compile(
    r"[+-]?(?:(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:e[+-]?[0-9]+)?|inf(?:inity)?)",
    re.ASCII | re.IGNORECASE,
)
C_HEX_DOUBLE: Final = re.compile(
    r"[+-]?0x(?:[0-9a-f]+\.?[0-9a-f]*|\.[0-9a-f]+)(?:p[+-]?[0-9]{1,4})?",
    re.ASCII | re.IGNORECASE,
)
SIZE: Final = re.compile(r"([0-9]{0,127})(|b|k|kb|m|mb|g|gb)", re.ASCII | re.IGNORECASE)
UNITS: Final = {
    "": 1,
    "b": 1,
    "k": 1000,
    "kb": 1 << 10,
    "m": 1000**2,
    "mb": 1 << 20,
    "g": 1000**3,
    "gb": 1 << 30,
}


class ValueRefused(Exception):
    """A value is invalid for its directive. The message matches Redis's."""


@dataclass(frozen=True, slots=True)
class Rewritten:
    """The lines that CONFIG REWRITE produces for a directive.

    They replace the directive's old lines in the file. If there is no old line for `lines[i]` to
    replace, it is written only if `forced[i]` is true. That keeps default values out of the file.
    """

    lines: tuple[str, ...] = ()
    forced: tuple[bool, ...] = ()

    @staticmethod
    def one(line: str, forced: bool) -> Rewritten:
        return Rewritten((line,), (forced,))


class Kind(Protocol):
    """Parses and formats the values of a directive."""

    @property
    def several(self) -> bool:
        """Whether this kind takes any number of arguments, and validates their count itself."""

    @property
    def accumulates(self) -> bool:
        """Whether repeated lines in a file add to the value instead of replacing it."""

    def parse(self, arguments: Sequence[str], current: Any) -> Any:
        """Parse the arguments into a value. Raises ValueRefused.

        `current` is the directive's value so far, for kinds that add to it or change part of it.
        """

    def show(self, value: Any) -> str:
        """Format the value for CONFIG GET."""

    def rewrite(self, name: str, value: Any, default: Any) -> Rewritten:
        """Return the config file lines that set the directive `name` to `value`.

        Most kinds do not add a directive to the file if `value` equals `default`. They still update
        it if it is already there.
        """


class TextValue:
    """Base class for kinds whose value is displayed unchanged."""

    __slots__ = ()

    def show(self, value: Any) -> str:
        return str(value)

    def rewrite(self, name: str, value: Any, default: Any) -> Rewritten:
        return Rewritten.one(f"{name} {value}", value != default)


@dataclass(frozen=True, slots=True)
class Bool:
    several: bool = False
    accumulates: bool = False

    def parse(self, arguments: Sequence[str], current: Any) -> bool:
        word = arguments[0].lower()
        if word not in ("yes", "no"):
            raise ValueRefused("argument must be 'yes' or 'no'")
        return word == "yes"

    def show(self, value: Any) -> str:
        return "yes" if value else "no"

    def rewrite(self, name: str, value: Any, default: Any) -> Rewritten:
        return Rewritten.one(f"{name} {self.show(value)}", value != default)


@dataclass(frozen=True, slots=True)
class Integer:
    """A bounded integer, optionally with memory units, as a percentage, or in octal."""

    low: int = 0
    high: int = INT_MAX
    memory: bool = False
    percent: bool = False  # accepts N%, which is stored as -N
    octal: bool = False
    unsigned: bool = False
    multiple: int = 1
    served: int = ULONG_MAX  # our own upper limit, if it is below Redis's limit `high`
    several: bool = False
    accumulates: bool = False

    def parse(self, arguments: Sequence[str], current: Any) -> int:
        value = self._number(arguments[0])
        if self.unsigned:
            value &= ULONG_MAX
        elif value > LONG_MAX:
            value -= ULONG_MAX + 1
        if self.percent and value < 0:
            if value < self.low:
                raise ValueRefused(f"percentage argument must be less or equal to {-self.low}")
        elif not self.low <= value <= self.high:
            low, high = (f"{self.low:o}", f"{self.high:o}") if self.octal else (self.low, self.high)
            raise ValueRefused(f"argument must be between {low} and {high} inclusive")
        if value % self.multiple:
            raise ValueRefused(f"argument must be a multiple of {self.multiple}")
        if value > self.served:
            raise ValueRefused(f"argument must be at most {self.served}")
        return value

    def _number(self, text: str) -> int:
        if self.memory:
            value = memory_bytes(text)
            if value is not None:
                return value
            if self.percent and text.endswith("%"):
                share = decimal(text[:-1])
                if share is not None and share >= 0:
                    return -share
            kinds = "memory or percent" if self.percent else "memory"
            raise ValueRefused(f"argument must be a {kinds} value")
        if self.octal:
            value = c_number(text, C_OCTAL, 8)
            if value is None or not -LONG_MAX - 1 <= value <= LONG_MAX:
                raise ValueRefused("argument couldn't be parsed as an octal number")
            return value
        number = decimal(text)
        if number is None:
            raise ValueRefused("argument couldn't be parsed into an integer")
        return number

    def show(self, value: Any) -> str:
        if self.percent and value < 0:
            return f"{-value}%"
        return f"{value:o}" if self.octal else str(value)

    def rewrite(self, name: str, value: Any, default: Any) -> Rewritten:
        in_units = self.memory and value >= 0
        shown = memory_text(value) if in_units else self.show(value)
        return Rewritten.one(f"{name} {shown}", value != default)


@dataclass(frozen=True, slots=True)
class CountOrAuto(TextValue):
    """A non-negative integer, or the word "auto".

    `high` is the largest integer allowed.
    """

    high: int
    several: bool = False
    accumulates: bool = False

    def parse(self, arguments: Sequence[str], current: Any) -> int | str:
        if arguments[0].lower() == "auto":
            return "auto"
        return Integer(0, self.high).parse(arguments, current)


@dataclass(frozen=True, slots=True)
class Probability(TextValue):
    """A number strictly between 0 and 1.

    Values above `cap` are clamped to it.
    """

    cap: float
    several: bool = False
    accumulates: bool = False

    def parse(self, arguments: Sequence[str], current: Any) -> float:
        value = parse_double(bytes_of(arguments[0]))
        if value is None or not 0 < value < 1:
            raise ValueRefused("argument must be a number between 0 and 1, exclusive")
        return min(value, self.cap)


@dataclass(frozen=True, slots=True)
class Choice(TextValue):
    """A case-insensitive enum. `same` maps synonyms to their canonical word.

    The words in `own` are accepted too, but left out of the error, which matches Redis's.
    """

    words: tuple[str, ...]
    same: tuple[tuple[str, str], ...] = ()
    own: tuple[str, ...] = ()
    several: bool = False
    accumulates: bool = False

    def parse(self, arguments: Sequence[str], current: Any) -> str:
        if arguments[0].lower() in self.own:
            return arguments[0].lower()
        return dict(self.same).get(word := _word(self.words, arguments[0]), word)


@dataclass(frozen=True, slots=True)
class ShutdownOptions(TextValue):
    """A combination of shutdown flags. "default" means no flags."""

    words: tuple[str, ...] = ("default", "save", "nosave", "now", "force")
    several: bool = True
    accumulates: bool = False

    def parse(self, arguments: Sequence[str], current: Any) -> str:
        if not arguments:
            raise _no_such_word(self.words)
        chosen = {_word(self.words, argument) for argument in arguments}
        if {"save", "nosave"} <= chosen:
            raise ValueRefused("shutdown options SAVE and NOSAVE can't be used simultaneously")
        return " ".join(word for word in self.words[1:] if word in chosen) or self.words[0]


def _word(words: tuple[str, ...], argument: str) -> str:
    for word in words:
        if word.lower() == argument.lower():
            return word
    raise _no_such_word(words)


def _no_such_word(words: tuple[str, ...]) -> ValueRefused:
    return ValueRefused(f"argument(s) must be one of the following: {', '.join(words)}")


@dataclass(frozen=True, slots=True)
class Text(TextValue):
    """A string.

    `check`, if given, validates the string and raises ValueRefused. With `unset`, an empty string
    means not set, and CONFIG REWRITE writes no line for it.
    """

    unset: bool = False
    binary: bool = False  # may contain NUL; otherwise the value ends at the first one
    check: Callable[[str], None] | None = None
    several: bool = False
    accumulates: bool = False

    def parse(self, arguments: Sequence[str], current: Any) -> str:
        text = arguments[0] if self.binary else arguments[0].partition("\0")[0]
        if self.check is not None:
            self.check(text)
        return text

    def rewrite(self, name: str, value: Any, default: Any) -> Rewritten:
        if self.unset and not value:
            return Rewritten()
        return Rewritten.one(f"{name} {quote_word(value)}", value != default)


def file_name(what: str, noun: str = "filename", empty: bool = False) -> Callable[[str], None]:
    """Return a validator that accepts a file name but not a path.

    `what` is the directive's name and `noun` describes its value, both for error messages. `empty`
    allows an empty name.
    """

    def check(text: str) -> None:
        if not text and not empty:
            raise ValueRefused(f"{what} can't be empty")
        if "/" in text or "\\" in text:
            raise ValueRefused(f"{what} can't be a path, just a {noun}")

    return check


def processor_list(text: str) -> None:
    """Validate a CPU list. At least one of its CPUs must be available to this process."""
    try:
        processors = parse_cpulist(text)
    except ValueError:
        raise ValueRefused("argument must be a CPU list, such as 0,2,4-8") from None
    if text and not processors & os.sched_getaffinity(0):
        raise ValueRefused("none of these CPUs is available to this process")


def compaction_policy(text: str) -> None:
    try:
        default_rules(text)
    except ValueError as error:
        raise ValueRefused(str(error)) from None


def difference(text: str) -> None:
    if not re.fullmatch(r"[0-9]+(\.[0-9]*)?([eE][-+]?[0-9]{1,2})?", text):
        raise ValueRefused("argument must be a number that is not negative")


def host_name(text: str) -> None:
    """Validate the hostname that a cluster node announces."""
    if len(text) > HOST_NAME_CHARACTERS_MAX:
        raise ValueRefused(f"Hostnames must be less than {HOST_NAME_CHARACTERS_MAX + 1} characters")
    if re.fullmatch(r"[A-Za-z0-9.-]*", text) is None:
        raise ValueRefused("Hostnames may only contain alphanumeric characters, hyphens or dots")


def redis_version(text: str) -> None:
    try:
        version_number(text)
    except ValueError:
        raise ValueRefused("must be major.minor.patch, each from 0 to 255") from None


def node_name(text: str) -> None:
    """Validate a cluster node's human-readable name."""
    if any(sign in "!#$%&()*+:;<>?@[]^{|}~" for sign in text):
        raise ValueRefused("Announced human node name contained invalid character")


TITLE_VARIABLES: Final = {
    "title": "",
    "server-mode": "",
    **dict.fromkeys(("listen-addr", "port", "tls-port", "config-file"), "x"),
    "unixsocket": "",
}
"""The variables of proc-title-template, each with its shortest possible expansion."""


def title_template(text: str) -> None:
    """Check the template of a process title: text with {variables}, and "{{" for a brace."""
    variables = "|".join(map(re.escape, TITLE_VARIABLES))
    part = re.compile(rf"\{{(?:(\{{)|({variables})\}})|[^{{]+")
    shown, at = "", 0
    while match := part.match(text, at):
        shown += match[1] or (TITLE_VARIABLES[match[2]] if match[2] else match[0])
        at = match.end()
    if at < len(text) or not shown.strip(" "):
        raise ValueRefused("template format is invalid or contains unknown variables")


@dataclass(frozen=True, slots=True)
class Directory(TextValue):
    """An existing directory, used as the working directory. The value is its absolute path."""

    several: bool = False
    accumulates: bool = False

    def parse(self, arguments: Sequence[str], current: Any) -> str:
        path = arguments[0].partition("\0")[0]
        try:
            os.close(os.open(path, os.O_PATH | os.O_DIRECTORY))
            if not os.access(path, os.X_OK):
                raise PermissionError(13, os.strerror(13))
        except OSError as error:
            raise ValueRefused(error.strerror or str(error)) from None
        return os.path.realpath(path)

    def rewrite(self, name: str, value: Any, default: Any) -> Rewritten:
        return Rewritten.one(f"{name} {quote_word(value)}", True)


@dataclass(frozen=True, slots=True)
class Addresses(TextValue):
    """Addresses to listen on, joined by spaces; a leading dash makes one optional."""

    several: bool = True
    accumulates: bool = False

    def parse(self, arguments: Sequence[str], current: Any) -> str:
        if len(arguments) > BIND_ADDRESSES_MAX:
            raise ValueRefused("Too many bind addresses specified.")
        return " ".join(arguments)

    def rewrite(self, name: str, value: Any, default: Any) -> Rewritten:
        return Rewritten.one(f"{name} {value or quote_word('')}", value != default)


@dataclass(frozen=True, slots=True)
class SavePoints(TextValue):
    """Pairs of seconds and changes; an empty string means never.

    This is the value of the `save` directive. "60 1000" saves a snapshot once 60 seconds have
    passed and there have been 1000 changes.
    """

    several: bool = True
    accumulates: bool = True

    def parse(self, arguments: Sequence[str], current: Any) -> str:
        if len(arguments) == 1 and not arguments[0]:
            return ""
        numbers = [c_number(argument) for argument in arguments]
        if len(numbers) % 2:
            raise ValueRefused("Invalid save parameters")
        for index, number in enumerate(numbers):
            if number is None or number < 1 - index % 2:
                raise ValueRefused("Invalid save parameters")
        return " ".join(filter(None, (current, " ".join(map(str, numbers)))))

    def rewrite(self, name: str, value: Any, default: Any) -> Rewritten:
        if not value:
            return Rewritten.one(f'{name} ""', value != default)
        points = batched(value.split(), 2, strict=True)
        lines = tuple(f"{name} {seconds} {changes}" for seconds, changes in points)
        return Rewritten(lines, (True,) * len(lines))


OUTPUT_CLASSES: Final = ("normal", "slave", "pubsub")


@dataclass(frozen=True, slots=True)
class OutputLimits:
    """A client class, hard limit, soft limit and seconds. Classes not named keep their limits.

    The value is a list of [hard bytes, soft bytes, soft seconds] in the order of OUTPUT_CLASSES.
    """

    several: bool = True
    accumulates: bool = False

    def parse(self, arguments: Sequence[str], current: Any) -> list[list[int]]:
        if len(arguments) % 4:
            raise ValueRefused("Wrong number of arguments in buffer limit configuration.")
        limits = [list(limit) for limit in current or [[0, 0, 0]] * len(OUTPUT_CLASSES)]
        for name, hard, soft, seconds in batched(arguments, 4, strict=True):
            name = "slave" if name.lower() == "replica" else name.lower()
            if name not in OUTPUT_CLASSES:
                raise ValueRefused("Invalid client class specified in buffer limit configuration.")
            figures = (memory_bytes(hard), memory_bytes(soft), c_number(seconds))
            hard_bytes, soft_bytes, soft_seconds = figures
            if soft_seconds is not None:
                soft_seconds = _as_int(soft_seconds)
            if hard_bytes is None or soft_bytes is None or soft_seconds is None or soft_seconds < 0:
                raise ValueRefused(
                    "Error in hard, soft or soft_seconds setting in buffer limit configuration."
                )
            limits[OUTPUT_CLASSES.index(name)] = [hard_bytes, soft_bytes, soft_seconds]
        return limits

    def show(self, value: Any) -> str:
        return " ".join(
            f"{name} {hard} {soft} {seconds}"
            for name, (hard, soft, seconds) in zip(OUTPUT_CLASSES, value, strict=True)
        )

    def rewrite(self, name: str, value: Any, default: Any) -> Rewritten:
        classes = ("normal", "replica", "pubsub")
        lines = tuple(
            f"{name} {group} {memory_text(hard)} {memory_text(soft)} {seconds}"
            for group, (hard, soft, seconds) in zip(classes, value, strict=True)
        )
        return Rewritten(lines, tuple(a != b for a, b in zip(value, default, strict=True)))


OOM_SCORES: Final = 3
OOM_SCORE_MAX: Final = 2000


@dataclass(frozen=True, slots=True)
class OomScores(TextValue):
    """Three OOM score adjustments: for a primary, a replica and background children."""

    several: bool = True
    accumulates: bool = False

    def parse(self, arguments: Sequence[str], current: Any) -> str:
        if len(arguments) != OOM_SCORES:
            raise ValueRefused("wrong number of arguments")
        scores = [c_number(argument) for argument in arguments]
        if any(score is None or abs(score) > OOM_SCORE_MAX for score in scores):
            raise ValueRefused(
                "Invalid oom-score-adj-values, elements must be between -2000 and 2000."
            )
        return " ".join(map(str, scores))


@dataclass(frozen=True, slots=True)
class Percentiles(TextValue):
    """Numbers from 0 to 100, shown with at most six decimals. An empty string means none."""

    several: bool = True
    accumulates: bool = False

    def parse(self, arguments: Sequence[str], current: Any) -> str:
        if len(arguments) == 1 and not arguments[0]:
            return ""
        shown: list[str] = []
        for argument in arguments:
            number = c_double(argument)
            if number is None:
                raise ValueRefused("Invalid latency-tracking-info-percentiles parameters")
            if not 0.0 <= number <= 100.0:
                raise ValueRefused(
                    "latency-tracking-info-percentiles parameters should sit between [0.0,100.0]"
                )
            shown.append(f"{number:f}".rstrip("0").rstrip("."))
        return " ".join(shown)

    def rewrite(self, name: str, value: Any, default: Any) -> Rewritten:
        return Rewritten.one(f"{name} {value or quote_word('')}", True)


@dataclass(frozen=True, slots=True)
class Master(TextValue):
    """The host and port of the server to replicate, or "" for none."""

    several: bool = True
    accumulates: bool = False

    def parse(self, arguments: Sequence[str], current: Any) -> str:
        if len(arguments) != 2:
            raise ValueRefused("wrong number of arguments")
        host, text = arguments
        if (host.lower(), text.lower()) == ("no", "one"):
            return ""
        port = c_number(text)
        if port is None or not 0 <= _as_int(port) <= 65535:
            raise ValueRefused("Invalid master port")
        return f"{host} {_as_int(port)}"

    def rewrite(self, name: str, value: Any, default: Any) -> Rewritten:
        return Rewritten.one(f"{name} {value}", True) if value else Rewritten()


EVENT_CLASSES: Final = "g$lshzxetd"  # the event classes that the letter "A" stands for
EVENT_LETTERS: Final = "g$lshzxetdKEmnoc"


@dataclass(frozen=True, slots=True)
class Events(TextValue):
    """Letters of keyspace event classes, printed in Redis's order."""

    several: bool = False
    accumulates: bool = False

    def parse(self, arguments: Sequence[str], current: Any) -> str:
        letters = set(arguments[0].partition("\0")[0])
        if not letters <= {*EVENT_LETTERS, "A"}:
            raise ValueRefused("Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
        if letters.issuperset(EVENT_CLASSES):
            letters.add("A")
        classes = "A" if "A" in letters else EVENT_CLASSES
        return "".join(letter for letter in classes + "nocKEm" if letter in letters)

    def rewrite(self, name: str, value: Any, default: Any) -> Rewritten:
        return Rewritten.one(f"{name} {quote_word(self.show(value))}", value != default)


def memory_bytes(text: str) -> int | None:
    """Parse a size such as "64mb", modulo 2^64 as in C. Return None if it is invalid."""
    match = SIZE.fullmatch(text)
    if match is None:
        return None
    number = min(int(match[1] or "0"), ULONG_MAX)
    return (number * UNITS[match[2].lower()]) & ULONG_MAX


def memory_text(size: int) -> str:
    """Format a byte count in the largest unit that divides it exactly, as CONFIG REWRITE does."""
    for unit in ("gb", "mb", "kb"):
        if size and size % UNITS[unit] == 0:
            return f"{size // UNITS[unit]}{unit}"
    return str(size)


def decimal(text: str) -> int | None:
    """Parse a canonical 64-bit integer, like Redis's string2ll. Return None if it is invalid."""
    if len(text) > 20 or NUMBER.fullmatch(text) is None:
        return None
    number = int(text)
    return number if -LONG_MAX - 1 <= number <= LONG_MAX else None


def c_number(text: str, pattern: re.Pattern[str] = C_NUMBER, base: int = 10) -> int | None:
    """Parse all of `text` as an integer, like C's strtoll. Return None if it is invalid.

    An empty string is 0, and decimal numbers are clamped to the signed 64-bit range. For another
    `base`, pass a `pattern` that matches its digits.
    """
    text = text.partition("\0")[0]
    if not text:
        return 0
    match = pattern.fullmatch(text)
    if match is None or len(text) > 256:
        return None
    number = int(match[1], base)
    return max(-LONG_MAX - 1, min(number, LONG_MAX)) if base == 10 else number


def c_double(text: str) -> float | None:
    """Parse the whole string like C's strtod. Return None if it is invalid or NaN."""
    if C_DOUBLE.fullmatch(text):
        return float(text)
    if not C_HEX_DOUBLE.fullmatch(text):
        return None
    try:
        return float.fromhex(text)
    except OverflowError:
        return None


def _as_int(number: int) -> int:
    """Truncate to a signed 32-bit int, as C does."""
    return (number + 2**31) % 2**32 - 2**31
