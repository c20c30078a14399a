"""The JSON commands that change numbers, strings, booleans and arrays in place."""

from __future__ import annotations

import math
import operator
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from protocol.commands import command
from protocol.errors import CommandError
from protocol.numbers import parse_int64
from protocol.reply import Reply
from shards.arguments.options import INT64_MAX, INT64_MIN, int64
from shards.modules.json import errors, replies
from shards.modules.json.document import admit_document
from shards.modules.json.operands import (
    GROWS,
    SHRINKS,
    Update,
    optional_path,
    outlines_if_large,
    parse_scalar,
    without_surplus,
)
from shards.modules.json.path import compile_path
from shards.modules.json.selection import Match
from shards.modules.json.text import format_numbers
from shards.modules.json.values import parse
from shards.modules.json.writes import deepest_first

if TYPE_CHECKING:
    from shards.lane.context import Context

Operation = Callable[[Any, Any], float]
ARRAYS: Final = (b"array",)
length_of: Final[Callable[[Match], int]] = operator.attrgetter("length")


def power(base: float, exponent: float) -> float:
    if isinstance(base, float):
        return math.pow(base, exponent)
    if not 0 <= exponent < (1 << 32 if abs(base) <= 1 else 64):
        raise CommandError(errors.OVERFLOW)
    return int(base**exponent)


def calculate(operation: Operation, left: float, right: float) -> float:
    """Apply an operation in 64-bit integers if both operands fit, otherwise in doubles."""
    if type(left) is int and type(right) is int and max(left, right) <= INT64_MAX:
        result = operation(left, right)
        if not INT64_MIN <= result <= INT64_MAX:
            raise CommandError(errors.OVERFLOW)
        return result
    try:
        result = operation(float(left), float(right))
    except OverflowError, ValueError:
        result = math.nan
    if not math.isfinite(result):
        raise CommandError(errors.NOT_FINITE)
    return result


def arithmetic(
    ctx: Context, args: list[bytes], reply: Reply, operation: Operation, event: bytes
) -> None:
    path = compile_path(args[2])
    error = errors.NO_NUMBER if reply.resp == 2 else b""
    update = Update(ctx, args[1], path, (b"integer", b"number"), error)
    operand = parse_scalar(ctx, args[3]) if update.matches else 0
    if type(operand) not in (int, float):
        raise CommandError(errors.BAD_NUMBER)
    values, results = update.fold(Match.value, lambda value: calculate(operation, value, operand))
    for address, value in values.items():
        update.document.put(address, value)
    update.changed(event)
    if reply.resp == 3:
        replies.write(reply, update.per_match(results))
    elif path.is_legacy:
        reply.bulk(format_numbers([results[-1]]))
    else:
        reply.bulk(b"[%b]" % format_numbers(update.per_match(results)))


@command("JSON.NUMINCRBY", arity=4, **SHRINKS)
def numincrby(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Add to the numbers at a path. O(path)"""
    arithmetic(ctx, args, reply, operator.add, b"json.numincrby")


@command("JSON.NUMMULTBY", arity=4, **SHRINKS)
def nummultby(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Multiply the numbers at a path. O(path)"""
    arithmetic(ctx, args, reply, operator.mul, b"json.nummultby")


@command("JSON.NUMPOWBY", arity=4, **SHRINKS)
def numpowby(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Raise the numbers at a path to a power. O(path)"""
    arithmetic(ctx, args, reply, power, b"json.numpowby")


@command("JSON.TOGGLE", arity=3, **SHRINKS)
def toggle(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Negate the booleans at a path. O(path)"""
    update = Update(ctx, args[1], compile_path(args[2]), (b"boolean",), errors.NO_BOOLEAN)
    values, results = update.fold(Match.value, operator.not_)
    for address, value in values.items():
        update.document.put(address, value)
    update.changed(b"json.toggle")
    if update.path.is_legacy:
        reply.bulk(b"true" if results[-1] else b"false")
    else:
        update.answer(reply, results)


@command("JSON.STRAPPEND", arity=-3, **GROWS)
def strappend(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Append to the strings at a path. O(path + strings)"""
    args = without_surplus(ctx, args, 4)
    update = Update(ctx, args[1], optional_path(args[:-1]), (b"string",), errors.NO_STRING)
    suffix = parse_scalar(ctx, args[-1]) if update.matches else ""
    if not isinstance(suffix, str):
        raise CommandError(errors.EXPECTED % b"string")
    update.document.admit((address, suffix) for address in update.targets)
    added = len(suffix.encode())
    _, lengths = update.fold(length_of, lambda length: length + added)
    repeats, _ = update.fold(lambda _: 0, lambda count: count + 1)
    values = {at: match.value() + suffix * repeats[at] for at, match in update.matches.items()}
    for address, value in values.items():
        update.document.put(address, value)
    update.changed(b"json.strappend")
    update.answer(reply, lengths)


def insert(
    ctx: Context, args: list[bytes], reply: Reply, index: int | None, texts: list[bytes]
) -> None:
    path = compile_path(args[2])
    if outlines := outlines_if_large(ctx, texts):
        update = Update(ctx, args[1], path, ARRAYS, errors.NO_ARRAY)
        admit_document(ctx, outlines)
        update.document.admit((address, outlines) for address in update.targets)
    values = [parse(text) for text in texts]
    update = Update(ctx, args[1], path, ARRAYS, errors.NO_ARRAY)
    lengths = {address: match.length for address, match in update.matches.items()}
    if index is not None and any(abs(index) > length for length in lengths.values()):
        raise CommandError(errors.INDEX_OUT_OF_BOUNDS)
    update.document.admit((address, values) for address in update.targets)
    grown, results = update.fold(length_of, lambda length: length + len(values))
    for address in deepest_first(lengths):
        at = lengths[address] if index is None else index + lengths[address] * (index < 0)
        repeats = (grown[address] - lengths[address]) // len(values)
        update.document.insert_elements(address, at, values * repeats)
    update.changed(b"json.arrappend" if index is None else b"json.arrinsert")
    update.answer(reply, results)


@command("JSON.ARRAPPEND", arity=-4, **GROWS)
def arrappend(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Append to the arrays at a path. O(path + values)"""
    insert(ctx, args, reply, None, args[3:])


@command("JSON.ARRINSERT", arity=-5, **GROWS)
def arrinsert(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Insert into the arrays at a path. O(path + values + elements after the index)"""
    insert(ctx, args, reply, int64(args[3], errors.BAD_INTEGER), args[4:])


def replicated_pop(args: list[bytes]) -> list[bytes]:
    """Return a replayed JSON.ARRPOP's arguments, without any FORMAT option or invalid index.

    Redis ignores both when it pops, but still sends them to its replicas and its AOF.
    """
    if len(args) > 3 and args[2].upper() == b"FORMAT" and parse_int64(args[3]) is None:
        args = args[:2] + args[4:]
    return args[: 4 if len(args) > 3 and parse_int64(args[3]) is not None else 3]


@command("JSON.ARRPOP", arity=-2, **SHRINKS)
def arrpop(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Remove an element from the arrays at a path. O(path + value + elements after it)"""
    if ctx.replaying:
        args = replicated_pop(args)
    path = optional_path(args, extra=1)
    index = int64(args[3], errors.BAD_INTEGER) if len(args) > 3 else -1
    update = Update(ctx, args[1], path, ARRAYS, errors.NO_ARRAY)
    # The indexes to remove from each array. Repeated pops from one array take adjacent elements.
    gaps = dict.fromkeys(update.matches, range(0))
    popped = []
    for address in update.targets:
        array, gap = update.matches[address], gaps[address]
        element = None
        if left := array.length - len(gap):
            at = max(0, min(index + left * (index < 0), left - 1))
            element = array.child(at if at < gap.start else at + len(gap))
            gaps[address] = range(at, at + len(gap) + 1)
        popped.append(element)
    replies.check_size(element.size() for element in popped if element)
    texts = [element and element.text() for element in popped]
    for address in deepest_first(gaps):
        if gaps[address]:
            update.document.remove_elements(address, list(gaps[address]))
    update.changed(b"json.arrpop", any(texts))
    update.answer(reply, texts)


@command("JSON.ARRTRIM", arity=5, **SHRINKS)
def arrtrim(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Trim each array at a path to a range of its elements.

    O(path + removed values + elements that shift)
    """
    path = compile_path(args[2])
    start, stop = (int64(argument, errors.BAD_INTEGER) for argument in args[3:])
    update = Update(ctx, args[1], path, ARRAYS, errors.NO_ARRAY)
    lengths = {address: match.length for address, match in update.matches.items()}

    def trim(kept: range) -> range:
        first, last = (max(0, index + len(kept)) if index < 0 else index for index in (start, stop))
        return kept[first : last + 1] or range(0)

    ranges, results = update.fold(lambda match: range(match.length), trim)
    for address in deepest_first(ranges):
        kept, length = ranges[address], lengths[address]
        update.document.remove_elements(address, [*range(kept.start), *range(kept.stop, length)])
    update.changed(b"json.arrtrim")
    update.answer(reply, [len(kept) for kept in results])
