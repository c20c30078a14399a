"""Checks at import time that each command fits its cross-shard strategy (strategies.py).

For example, a command that runs on copies of its keys may write at most one key. A command that
broke such a rule would work on one shard, but fail or lose writes on several.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import replace
from typing import Final

from protocol import strategies as cross
from protocol.declaration import Command, DeclarationError, F, Keys, Place, has_several

Rules = Iterator[tuple[object, str]]
"""Yields (condition, error message if it is false). Later conditions may assume earlier ones."""

CHANGES: Final = frozenset({"OW", "RM", "UPDATE", "INSERT", "DELETE"})
COLLECTIONS: Final = (b"list", b"set", b"zset", b"hash", b"stream")


def check_strategy(command: Command) -> None:
    """Raise DeclarationError if a command breaks an assumption of its cross-shard strategy.

    The strategy says how the command runs when its keys are on different shards.
    """
    _enforce(command, _rules(command))


def check_references(command: Command, table: Mapping[str, Command]) -> None:
    """Check the helper commands that `command` relies on to run across shards.

    Its cross-shard strategy names them. Raise DeclarationError if one is missing from `table`, or
    has unsuitable flags.
    """
    _enforce(command, _references(command, table))


def _enforce(command: Command, rules: Rules) -> None:
    for holds, requirement in rules:
        if not holds:
            is_known = isinstance(command.cross, cross.Strategy)
            subject = f"{type(command.cross).__name__} " if is_known else ""
            raise DeclarationError(f"{command.name}: {subject}{requirement}")


def _rules(command: Command) -> Rules:
    strategy, flags = command.cross, command.flags
    yield isinstance(strategy, cross.Strategy | None), "cross must be an instance of a strategy"
    if F.BLOCKING in flags and command.place in (Place.SHARD, Place.FANOUT):
        moves = isinstance(strategy, cross.Move | cross.MoveMany)
        can_block = moves or isinstance(strategy, cross.FirstNonEmpty | cross.PerStream)
        yield can_block, "cannot block: use FirstNonEmpty, Move or PerStream"
        yield not command.verbatim, "cannot log a blocking command verbatim"
    match strategy:
        case None:
            fans_out = command.place is Place.FANOUT and not flags & (F.INTERNAL | F.PROTECTED)
            yield not fans_out, "Place.FANOUT needs cross=FanOut(...)"
        case cross.Local():
            yield command.place is Place.SESSION, "needs Place.SESSION"
            yield not command.keys and F.WRITE not in flags, "cannot have keys or write"
        case cross.FanOut(slot_at=slot, cursor_at=cursor):
            yield not command.keys, "cannot have keys"
            yield strategy.merge is not cross.Response.SPECIAL, "needs a merge function"
            yield not (slot and cursor), "takes slot_at or cursor_at, not both"
            yield 0 <= slot + cursor < abs(command.arity), "needs a mandatory slot or cursor"
            yield not (cursor and F.WRITE in flags), "may repeat a page, so it cannot write"
        case _:
            yield command.place is Place.SHARD and command.keys, "needs keys and Place.SHARD"
            for key in map(_flags, command.keys):
                yield not ("RO" in key and key & CHANGES), "cannot change an RO key"
                # PFCOUNT's keys are RW only because it caches the count, and it does that only
                # when given a single key.
                changes = key & CHANGES or ("RW" in key and F.MAY_REPLICATE not in flags)
                yield F.WRITE in flags or not changes, "needs F.WRITE to change a key"
            yield from _keyed_rules(command)


def _keyed_rules(command: Command) -> Rules:
    strategy, arity = command.cross, command.arity
    writes, blocks = F.WRITE in command.flags, F.BLOCKING in command.flags
    keys = [replace(spec, flags="", notes="") for spec in command.keys]
    first, last, step = keys[0].first, keys[0].last_index, keys[0].step
    is_range = last < 0 < first and keys == [Keys(first, last, step)]
    is_counted = first > 1 and keys == [Keys(first, step=step, count_at=first - 1)]
    is_pair = keys in ([Keys(1), Keys(2)], [Keys(1, 2)])
    match strategy:
        case cross.Compute():
            yield from _compute_rules(command, strategy)
        case cross.PerKey() | cross.Validated():
            yield is_range and first == 1, "needs one range of keys, such as Keys(1, -1)"
            yield last == -1 or not writes, "writes must end with their keys and values"
            yield last - step <= arity < 0, "needs an arity that allows one key or more"
            if isinstance(strategy, cross.PerKey):
                yield strategy.merge is not cross.Response.SPECIAL, "cannot merge by SPECIAL"
            else:
                yield writes, "needs F.WRITE"
        case cross.PerStream():
            streams = Keys(first, -1, keyword="STREAMS", limit=2)
            yield keys == [streams], "needs its keys and IDs after STREAMS"
        case cross.InPlace() | cross.Stepwise():  # the worker has its own code for MIGRATE
            yield not has_several(keys) or command.name == "MIGRATE", "takes only one key"
        case _ if not writes:
            yield False, "needs F.WRITE"
        case cross.AllOrNone():
            yield is_range or is_counted, "needs one range or counted list of keys"
        case cross.FirstNonEmpty():
            yield (is_range or is_counted) and step == 1, "needs one list of adjacent keys"
            yield strategy.type in COLLECTIONS, "needs the name of a collection type"
            yield (
                arity < 0 and (is_counted or -arity <= first - last),
                "must accept one key or more",
            )
            if blocks:
                yield strategy.type in (b"list", b"zset"), "can block only on a list or zset"
                has_timeout = first > 2 if is_counted else last < -1
                yield has_timeout, "needs its timeout last, or first if the keys are counted"
        case cross.Move(element_at=at):
            yield is_pair and abs(arity) >= 3 + blocks, "needs a source, a target, then any timeout"
            yield strategy.type in COLLECTIONS, "needs the name of a collection type"
            yield not at or 2 < at < abs(arity), "needs element_at to be a mandatory argument"
            yield (
                not blocks or (strategy.type == b"list" and not at),
                "can block only to pop a list",
            )
        case cross.MoveMany():
            yield is_pair and abs(arity) >= 3 + blocks, "needs a source, a target, then any timeout"
            yield strategy.type in (b"list", b"zset"), "moves elements of a list or zset"
            yield not command.verbatim, "must be logged as writes to single keys"
        case cross.Rename():
            yield is_pair and arity == 3, "takes a source, a target and nothing else"
        case cross.Nondeterministic():
            yield not has_several(keys), "takes only one key"
            yield not command.verbatim, "cannot be logged verbatim"


def _compute_rules(command: Command, strategy: cross.Compute) -> Rules:
    writes = F.WRITE in command.flags
    targets = [spec for spec in command.keys if writes and "RO" not in _flags(spec)]
    sources = [spec for spec in command.keys if spec not in targets and spec.first]
    yield targets or not writes, "needs a destination, but all keys are RO"
    # Of GEORADIUS's two options, only the last one given takes effect.
    alternatives = [spec.keyword for spec in targets] == ["STORE", "STOREDIST"]
    for group in [[spec] for spec in targets] if alternatives else [targets]:
        yield not has_several(group), "writes at most one key: the others must be flagged RO"
    yield writes or not (strategy.event or strategy.keeps_target), "has no destination to describe"
    yield strategy.selective or not strategy.only_if, "needs selective for only_if"
    yield sources or not (strategy.selective or strategy.keeps_target), "needs a source"
    if strategy.selective:
        reads_target = any("ACCESS" in _flags(spec) for spec in targets)
        yield not reads_target, "cannot read its destination if it is selective"
        if strategy.selective is cross.Selection.RANGE:
            yield not has_several(sources), "selects a range from only one source"
        else:
            yield strategy.type in (b"set", b"zset"), "needs the result's type, set or zset"


def _references(command: Command, table: Mapping[str, Command]) -> Rules:
    names: list[str] = []
    forbidden = F.BLOCKING
    match command.cross:
        case cross.Validated(check=check):
            names, forbidden = [check.decode()], F.WRITE
        case cross.Move(replicated_as=replicated) if replicated:
            names = [replicated.decode()]
        case cross.FanOut(partial=partial, survey=survey):
            names = [partial] if partial else []
            names += [survey.command, survey.partial] if survey else []
    for name in names:
        yield name in table, f"refers to the undeclared command {name!r}"
        yield forbidden not in table[name].flags, f"cannot use {name}, which has F.{forbidden.name}"


def _flags(spec: Keys) -> set[str]:
    return set(spec.flags.upper().split())
