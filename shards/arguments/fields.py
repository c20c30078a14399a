"""Arguments of the hash commands that take `FIELDS numfields field ...`. All raise CommandError."""

from __future__ import annotations

from dataclasses import dataclass

from protocol.errors import CommandError, quoted, wrong_count
from shards.arguments.options import INT32_MAX, int64, word

EXPIRIES = (b"EX", b"PX", b"EXAT", b"PXAT")
CONDITIONS = (b"NX", b"XX", b"GT", b"LT")

FIELDS_TWICE = b"ERR FIELDS keyword specified multiple times"
FIELDS_MISSING = b"ERR missing FIELDS argument"
ONE_EXPIRY = b"ERR Only one of EX, PX, EXAT, PXAT or %s arguments can be specified"


@dataclass(slots=True)
class FieldOptions:
    """The arguments of HGETEX or HSETEX."""

    words: list[bytes]  # fields, or fields and values
    expiry: bytes = b""  # one of EXPIRIES, PERSIST or KEEPTTL
    deadline: int | None = None
    field_condition: bytes = b""  # FNX or FXX
    key_condition: bytes = b""  # Valkey's NX or XX


def positive(argument: bytes, error: bytes, maximum: int | None = None) -> int:
    count = int64(argument, error)
    if count < 1 or (maximum is not None and count > maximum):
        raise CommandError(error)
    return count


def unknown_argument(argument: bytes) -> CommandError:
    return CommandError(b"ERR unknown argument: %s" % quoted(argument))


def parse_deadline(name: bytes, kind: bytes, argument: bytes, now_ms: int, latest: int) -> int:
    """The Unix time in ms that the argument of EX, PX, EXAT or PXAT means."""
    value = int64(argument)
    if value < 0:
        raise CommandError(b"ERR invalid expire time, must be >= 0")
    if kind in (b"EX", b"EXAT"):
        value *= 1000
    if kind in (b"EX", b"PX"):
        value += now_ms
    if value > latest:
        raise CommandError(b"ERR invalid expire time in '%s' command" % name)
    return value


def parse_fields(args: list[bytes]) -> list[bytes]:
    """The fields of a command without options."""
    if word(args[2]) != b"FIELDS":
        raise CommandError(b"ERR Mandatory argument FIELDS is missing or not at the right position")
    if positive(args[3], b"ERR Number of fields must be a positive integer") != len(args) - 4:
        raise CommandError(b"ERR The `numfields` parameter must match the number of arguments")
    return args[4:]


def counted_words(args: list[bytes], at: int, step: int, error: bytes) -> list[bytes]:
    """What follows FIELDS, which is at `at`, and its count."""
    end = at + 2 + step * positive(args[at + 1], error, INT32_MAX)
    if end > len(args):
        raise CommandError(b"ERR wrong number of arguments")
    return args[at + 2 : end]


def parse_conditional_fields(args: list[bytes]) -> tuple[bytes, list[bytes]]:
    """HEXPIRE's condition, which may be empty, and fields. They come in either order."""
    conditions: set[bytes] = set()
    fields: list[bytes] = []
    at = 3
    while at < len(args):
        option = word(args[at])
        if option == b"FIELDS":
            if fields:
                raise CommandError(FIELDS_TWICE)
            if at + 2 >= len(args):
                raise CommandError(b"ERR FIELDS requires at least numfields and one field argument")
            error = b"ERR Parameter `numFields` should be greater than 0"
            fields = counted_words(args, at, 1, error)
            at += 1 + len(fields)
        elif option in CONDITIONS:
            conditions.add(option)
        else:
            raise unknown_argument(args[at])
        at += 1
    if not fields:
        raise CommandError(FIELDS_MISSING)
    if len(conditions) > 1:
        raise CommandError(b"ERR Multiple condition flags specified")
    return b"".join(conditions), fields


def parse_field_options(name: bytes, args: list[bytes], now_ms: int, latest: int) -> FieldOptions:
    """The arguments of hgetex or hsetex, in any order."""
    sets = name == b"hsetex"
    timeless = b"KEEPTTL" if sets else b"PERSIST"
    found = FieldOptions([])
    at = 2
    while at < len(args):
        option, is_last = word(args[at]), at + 1 == len(args)
        if option == b"FIELDS":
            if found.words:
                raise CommandError(FIELDS_TWICE)
            if is_last:
                raise wrong_count(name)
            found.words = counted_words(args, at, 1 + sets, b"ERR invalid number of fields")
            at += 1 + len(found.words)
        elif option in EXPIRIES or option == timeless:
            if found.expiry:
                raise CommandError(ONE_EXPIRY % timeless)
            found.expiry = option
            if option != timeless:
                if is_last:
                    raise CommandError(b"ERR missing expire time")
                at += 1
                found.deadline = parse_deadline(name, option, args[at], now_ms, latest)
        elif sets and option in (b"FNX", b"FXX"):
            if found.field_condition:
                raise CommandError(b"ERR Only one of FXX or FNX arguments can be specified")
            found.field_condition = option
        elif sets and option in (b"NX", b"XX") and not found.key_condition:
            found.key_condition = option
        else:
            raise unknown_argument(args[at])
        at += 1
    if not found.words:
        raise CommandError(FIELDS_MISSING)
    return found
