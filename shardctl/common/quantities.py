"""Option types for durations, points in time and sizes. Ambiguous input is refused."""

from __future__ import annotations

import contextlib
import math
import re
import time
from datetime import UTC, date, datetime, timedelta, timezone, tzinfo
from decimal import Decimal
from typing import Final
from zoneinfo import ZoneInfo

import click
from click.core import ParameterSource

UNITS: Final = (
    (604_800_000, "week", "w", "wk", "wks"),
    (86_400_000, "day", "d"),
    (3_600_000, "hour", "h", "hr", "hrs"),
    (60_000, "minute", "m", "min", "mins"),
    (1000, "second", "s", "sec", "secs"),
    (1, "millisecond", "ms"),
)
UNIT_MS: Final = {word: ms for ms, name, *short in UNITS for word in (name, f"{name}s", *short)}
SIZE_UNITS: Final = {"": 1, "kb": 1 << 10, "mb": 1 << 20, "gb": 1 << 30}
MONTHS: Final = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
TIMESTAMP_DIGITS_MAX: Final = 11
TERM: Final = re.compile(r"([0-9]{1,15}(?:\.[0-9]{1,9})?) *([A-Za-z]+) *")
DATE_TIME: Final = re.compile(
    r"""(?: (?P<iso> \d{4}-\d\d-\d\d | \d{8} | \d{4}-W\d\d-\d | \d{4}W\d{3} )
          | (?:\d+:[A-Z]\ )? (?P<day>\d\d?) \ (?P<month>[A-Za-z]{3}) \ (?P<year>\d{4}) )
        (?: [^\d+-]
            (?P<clock> \d\d?:\d\d (?::\d\d(?:[.,]\d+)?)? | \d{6}(?:[.,]\d+)? | \d{4} | \d\d )
            (?: \ ? (?P<offset> [+-]\d\d (?::\d\d|\d\d)? ) (?::00)? )? )?
        (?: \ ? (?P<zone> [A-Za-z][\w/+:-]* ) )?""",
    re.ASCII | re.VERBOSE,
)
TIME_EXAMPLES: Final = "'2026-01-31 17:30', '2026-01-31 17:30:00 UTC' or '10 minutes ago'"


def parse_duration(text: str) -> float:
    """Convert a duration such as `7d`, `1h30m` or `2 weeks` to seconds. Raises ValueError."""
    total, previous, position = Decimal(0), math.inf, 0
    while found := TERM.match(text, position):
        count, unit = found.groups()
        if unit == "M":
            raise ValueError(
                f"{text!r} is ambiguous: write {count}m for minutes, or give months in days, as 30d"
            )
        if re.fullmatch(r"mo|mons?|months?|y|yrs?|years?", unit.lower()):
            raise ValueError(f"{text!r} is ambiguous: give months and years in days, such as 30d")
        if (unit_ms := UNIT_MS.get(unit.lower(), 0)) == 0 or unit_ms >= previous:
            break
        total, previous, position = total + Decimal(count) * unit_ms, unit_ms, found.end()
    if not text or position < len(text):
        raise ValueError(f"{text!r} is not a duration such as 90s, 1h30m, 7d or 2w")
    return float(total / 1000)


def format_duration(seconds: float) -> str:
    """Format a duration in words that `parse_duration` accepts."""
    rest, parts = round(seconds * 1000), []
    for unit_ms, name, *_ in UNITS[1:]:
        count, rest = divmod(rest, unit_ms)
        if count:
            parts.append(f"{count} {name}{'s' * (count > 1)}")
    return " ".join(parts) or "0 seconds"


def parse_time(text: str, now: float) -> int:
    """Convert a timestamp, a date and time, or `DURATION ago` to Unix time. Raises ValueError."""
    text = " ".join(text.split())
    if re.fullmatch(r"(19|20)[0-9]{2}(0[1-9]|1[0-2])[0-3][0-9]", text):
        raise ValueError(
            f"{text!r} is ambiguous: write the date as {text[:4]}-{text[4:6]}-{text[6:]}"
        )
    if text.isascii() and text.isdecimal():
        if len(text) > TIMESTAMP_DIGITS_MAX:
            raise ValueError(f"{text!r} is not a Unix timestamp in seconds")
        return int(text)
    if text.lower().endswith(" ago"):
        if (second := now - parse_duration(text[:-4])) < 0:
            raise ValueError(f"{text!r} is before 1970")
        return int(second)
    found = DATE_TIME.fullmatch(text)
    if found is None or (found["offset"] and found["zone"]):
        raise ValueError(f"{text!r} is not a Unix timestamp or a time such as {TIME_EXAMPLES}")
    try:
        return _resolve(_wall_time(found), _zone(found["offset"], found["zone"]))
    except (ValueError, OverflowError) as error:
        raise ValueError(f"{text!r}: {error}") from None


def _wall_time(found: re.Match[str]) -> datetime:
    if found["iso"]:
        day = date.fromisoformat(found["iso"])
    elif (month := found["month"].lower()) in MONTHS:
        day = date(int(found["year"]), MONTHS.index(month) + 1, int(found["day"]))
    else:
        raise ValueError(f"{found['month']} is not a month")
    clock = re.split("[.,]", found["clock"] or "")[0]
    fields = clock.split(":") if ":" in clock else re.findall("..", clock)
    hour, minute, second = map(int, [*fields, 0, 0, 0][:3])
    return datetime(day.year, day.month, day.day, hour, minute, second)


def _zone(offset: str | None, name: str | None) -> tzinfo | None:
    """Return the time zone for an offset or a name, or None for the local zone."""
    if offset:
        hours, minutes = int(offset[1:3]), int(offset[3:].lstrip(":") or 0)
        if hours >= 24 or minutes >= 60:
            raise ValueError(f"{offset} is not a UTC offset")
        return timezone(timedelta(hours=hours, minutes=minutes) * (-1 if offset[0] == "-" else 1))
    if name is None:
        return None
    if name.upper() in ("Z", "UTC", "GMT"):
        return UTC
    if "/" in name:  # refuse ambiguous names: IST is not unique, and POSIX inverts UTC+2
        with contextlib.suppress(KeyError, ValueError, OSError):
            return ZoneInfo(name)
    raise ValueError("give the zone as UTC, an offset such as +01:00, or a name such as Asia/Tokyo")


def _resolve(wall: datetime, zone: tzinfo | None) -> int:
    first, second = (int(wall.replace(tzinfo=zone, fold=fold).timestamp()) for fold in (0, 1))
    if first > second:
        raise ValueError("this time does not exist, because the clocks went forward")
    if first < second:
        both = (datetime.fromtimestamp(one, UTC).astimezone(zone) for one in (first, second))
        raise ValueError(
            f"this time occurs twice. Pass {' or '.join(map(datetime.isoformat, both))}"
        )
    if first < 0:
        raise ValueError("this time is before 1970")
    return first


class Duration(click.ParamType[float]):
    """A click option type that converts a duration such as `1h30m` to a number of `unit`s.

    For example, with `unit="ms"`, both `2s` and `2000` give 2000. `minimum` and `maximum` are in
    the same unit.
    """

    name = "duration"

    def __init__(
        self,
        minimum: float = 0,
        maximum: float = math.inf,
        *,
        unit: str = "s",
        bare: bool = True,  # accept a number without a unit
        whole: bool = False,  # reject fractions, and return an int
        echo: bool = False,  # print to stderr how the user's value was understood
    ) -> None:
        self._minimum, self._maximum, self._unit_ms = minimum, maximum, UNIT_MS[unit]
        self._bare, self._whole, self._echo = bare, whole, echo

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> float:
        text = str(value).strip()
        try:
            number = self._number(text)
        except ValueError as error:
            self.fail(str(error), param, ctx)
        if self._echo:
            _say(param, ctx, text, self._format(number))
        return int(number) if self._whole else number

    def _number(self, text: str) -> float:
        number = math.nan
        with contextlib.suppress(ValueError):
            number = float(text) if self._bare else math.nan
        if math.isnan(number):
            number = round(parse_duration(text) * 1000 / self._unit_ms, 9)
        if number < self._minimum:
            raise ValueError(f"{text!r} is less than {self._format(self._minimum)}")
        if number > self._maximum:
            raise ValueError(f"{text!r} is more than {self._format(self._maximum)}")
        if self._whole and not number.is_integer():
            raise ValueError(f"{text!r} is not a multiple of {self._format(1)}")
        return number

    def _format(self, number: float) -> str:
        return format_duration(number * self._unit_ms / 1000)


class Time(click.ParamType[int]):
    """An option type that converts a point in time to Unix seconds.

    To show how the value was understood, it prints the resulting local time to stderr. It prints
    nothing for a Unix timestamp in the past.
    """

    name = "time"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> int:
        now = time.time()
        try:
            second = parse_time(str(value), now)
            local = datetime.fromtimestamp(second, UTC).astimezone().isoformat()
        except (ValueError, OverflowError) as error:
            self.fail(str(error), param, ctx)
        distance = format_duration(abs(int(now) - second))
        if second > now:
            _say(param, ctx, str(value), f"{local}, {distance} from now")
        elif not str(value).isdecimal():
            _say(param, ctx, str(value), f"{local}, {distance} ago")
        return second


def _say(param: click.Parameter | None, ctx: click.Context | None, text: str, meaning: str) -> None:
    if param is None or ctx is None or ctx.resilient_parsing:  # shell completion
        return
    if ctx.get_parameter_source(param.name or "") is not ParameterSource.DEFAULT:
        click.echo(f"{param.opts[-1]} {text!r} means {meaning}.", err=True)


def _parse_size(value: object) -> int:
    found = re.fullmatch(r"([1-9]\d{0,14})([a-z]*)", str(value).lower())
    if found is None or found[2] not in SIZE_UNITS:
        raise ValueError(f"{value!r} is not a size such as 8gb")
    return int(found[1]) * SIZE_UNITS[found[2]]


SECONDS: Final = Duration(1, bare=False, whole=True, echo=True)
TIME: Final = Time()
BYTES: Final = _parse_size
