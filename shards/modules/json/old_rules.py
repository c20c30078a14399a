"""Replays JSON writes with the path semantics of the server version that first ran them.

This applies to writes from a primary or an AOF. Versions of Redis and shardis interpret some paths
differently; protocol/json_rules lists how.

Our own AOFs do not say which version logged a command, so they are always loaded with the semantics
of shardis 0.2.0. Some writes would then have a different effect on replay. For those, we log the
result instead of the command, as a JSON.SET or JSON.DEL that every version interprets alike.
"""

from __future__ import annotations

import json
import logging
from functools import cache
from itertools import takewhile
from typing import TYPE_CHECKING, Final

from protocol.errors import CommandError
from protocol.json_rules import (
    CLAMPS_INDEXES,
    KEEPS_EMPTY_ROOT,
    OLD_FILTERS,
    REDIS_RULES,
    SHARDIS_0_2,
    UNCERTAIN_SHIFT,
    UNKNOWN_RESULT,
)
from shards.modules.json import limits
from shards.modules.json.document import find_document
from shards.modules.json.path import Path, compile_path, steps_under

if TYPE_CHECKING:
    from shards.lane.context import Context
    from shards.modules.json.path import Step
    from shards.modules.json.selection import Address

ADVICE: Final = b"Copy a newer snapshot, or run BGREWRITEAOF on Redis and copy its AOF again"
AS_IN_SHARDIS: Final = (
    "Replaying JSON writes with the path rules of shardis 0.2.0. If they are from an AOF of "
    "Redis, documents may differ: run BGREWRITEAOF there and copy it again, or use "
    "'shardctl import'"
)
AS_IN_REDIS: Final = (
    "Replaying JSON writes with the path rules of Redis. If shardis 0.3.0 or earlier has appended "
    "to this AOF, documents may differ: start a server on it, run SAVE and import that snapshot"
)


def path_for_write(ctx: Context, key: bytes, path: Path, *, may_miss: bool = False) -> Path:
    """Return a write's JSON `path`, as interpreted by the server that first ran the write.

    Versions of Redis and shardis interpret some paths differently, which matters for writes
    replayed from a primary or an AOF. The result has `old_steps` set if it is such a path.
    `log_write` then propagates the write's result instead of its command.

    If the Redis version is unknown, interpretations that match nothing are ruled out, because Redis
    normally propagates only writes that matched. Pass `may_miss` to keep them. JSON.MSET needs
    this, because Redis propagates it even if one of its paths matches nothing.
    """
    if not path.source:
        return path
    rules = ctx.settings.old_json_rules
    uncertain = rules >> UNCERTAIN_SHIFT
    if rules & REDIS_RULES:
        if uncertain:
            rules = _deduced(ctx, key, path, rules, may_miss)
        followed = _as_in_redis(ctx, key, path, rules) or _as_in_shardis(ctx, key, path)
        if uncertain and _matches_otherwise(ctx, key, followed, path.old_steps or path.steps):
            warn_once(AS_IN_REDIS)
        return followed
    followed = _as_in_shardis(ctx, key, path)
    if uncertain and _matches_otherwise(ctx, key, followed, steps_under(path, uncertain)):
        warn_once(AS_IN_SHARDIS)
    # Only writes that matched something are logged. A replayed write that matches nothing must
    # therefore come from a Redis of unknown version, so try that server's rules.
    if ctx.replaying and not _places(ctx, key, followed):
        return _as_in_redis(ctx, key, path, CLAMPS_INDEXES | OLD_FILTERS) or followed
    return followed


def _matches_otherwise(ctx: Context, key: bytes, path: Path, steps: tuple[Step, ...]) -> bool:
    """Whether `path` would select different values in `key` if it were parsed as `steps`.

    `steps` is how another server version parses the same path. Return False if `steps` matches
    nothing, and True if the comparison is too expensive.
    """
    if steps == path.steps:
        return False
    try:
        return _places(ctx, key, path._replace(steps=steps)) not in ([], _places(ctx, key, path))
    except CommandError:  # too expensive to compare
        return True


def keeps_empty_root(ctx: Context) -> bool:
    """Whether a JSON.DEL that leaves the document empty keeps the key, instead of deleting it.

    Older Redis versions keep it. So when writes from a primary or an AOF are replayed, the answer
    depends on the server version that first ran them.
    """
    rules = ctx.settings.old_json_rules
    keeps, uncertain = bool(rules & KEEPS_EMPTY_ROOT), rules >> UNCERTAIN_SHIFT
    if uncertain & (SHARDIS_0_2 if keeps else KEEPS_EMPTY_ROOT):
        warn_once(AS_IN_REDIS if keeps else AS_IN_SHARDIS)
    return keeps


def _deduced(ctx: Context, key: bytes, path: Path, rules: int, may_miss: bool) -> int:
    """Return the flags that describe how Redis interpreted `path` in a replayed JSON write.

    Each flag (protocol/json_rules) stands for one difference between RedisJSON versions. `rules`
    holds the flags that are known to apply. Flags that may or may not apply are in its higher bits,
    shifted left by UNCERTAIN_SHIFT.

    Every combination of the uncertain flags is tried on the document at `key`. A combination is
    ruled out if the path then matches nothing, unless `may_miss` is set. Raises CommandError if the
    remaining combinations disagree on what the path matches.
    """
    certain, uncertain = rules & REDIS_RULES, rules >> UNCERTAIN_SHIFT & REDIS_RULES
    possible = (certain | some for some in range(uncertain + 1) if not some & ~uncertain)
    variants = [(one, steps_under(path, one)) for one in possible]
    if all(steps == variants[0][1] for _, steps in variants):
        return certain
    results = {tuple(_places(ctx, key, path._replace(steps=steps))): one for one, steps in variants}
    if not may_miss:
        results.pop((), None)
    if len(results) > 1:
        raise _unknown("its path depends on the version of RedisJSON")
    return next(iter(results.values()), certain)


def _unknown(reason: str) -> CommandError:
    return CommandError(b"%b: %b. %b" % (UNKNOWN_RESULT, reason.encode(), ADVICE))


def _as_in_redis(ctx: Context, key: bytes, path: Path, rules: int) -> Path | None:
    """Return `path` adjusted to match the same values as in Redis, or None if it already does.

    The matches are compared in the document at `key`. `rules` has the compatibility flags
    (protocol/json_rules) of the Redis version to imitate.
    """
    steps = steps_under(path, rules)
    theirs = path._replace(steps=steps, old_steps=steps)
    if steps == path.steps or (places := _places(ctx, key, theirs)) == _places(ctx, key, path):
        return None
    return theirs._replace(scope=_holder(places))


def _holder(places: list[Address]) -> bytes:
    """Return the JSONPath of an array or object that contains all the values at `places`.

    Each place is the tuple of member names and array indexes that leads to a value.
    """
    levels = zip(*(place[:-1] for place in places), strict=False)
    shared = takewhile(lambda parts: len(set(parts)) == 1, levels)
    text = "$" + "".join(json.dumps([parts[0]]) for parts in shared)
    return text.encode() if len(text) <= limits.PATH_BYTES_MAX else b"$"


def _as_in_shardis(ctx: Context, key: bytes, path: Path) -> Path:
    if not path.old_steps:
        return path
    follows_old = ctx.settings.old_json_rules & SHARDIS_0_2
    old = path._replace(steps=path.old_steps, old_steps=())
    try:
        differs = (follows_old or ctx.logs) and _places(ctx, key, path) != _places(ctx, key, old)
    except CommandError:  # too expensive to compare
        differs = True
    if differs and follows_old:
        warn_once(AS_IN_SHARDIS)
        return old
    return path if differs else path._replace(old_steps=())


def _places(ctx: Context, key: bytes, path: Path) -> list[Address]:
    """Return the locations that a path matches in a key's document.

    Each is a tuple of member names and array indexes. If the path matches nothing, return the
    location of the member that JSON.SET would add, if any.
    """
    if (document := find_document(ctx.keyspace, ctx.database, key)) is None:
        return []
    places = [match.address for match in document.select_for_write(path)]
    if places or not (path.is_definite and isinstance(name := path.steps[-1], str)):
        return places
    return [(*one.address, name) for one in document.select(path._replace(steps=path.steps[:-1]))]


def refuse_repeats(ctx: Context, addresses: list[Address]) -> None:
    """Raise CommandError if a JSON.DEL replayed from Redis matches an array element twice.

    `addresses` are the path's matches. Given such a path, Redis may also delete elements that were
    not matched, so we cannot reproduce its result. Commands that did not come from a Redis primary
    or AOF are never refused.
    """
    if not ctx.settings.old_json_rules & REDIS_RULES:
        return
    elements = [address for address in addresses if address and isinstance(address[-1], int)]
    if len(set(elements)) < len(elements):
        raise _unknown("its path matches a value twice")


@cache
def warn_once(message: str) -> None:
    logging.getLogger("shardis").warning(message)


def result_of(ctx: Context, key: bytes, path: Path) -> list[bytes]:
    """Build a JSON.SET or JSON.DEL that reproduces the result of a write to `path` in `key`.

    Call this after the write. The JSON.SET stores the current value at `path.scope`, the prefix of
    the path that contains all its matches. O(size of that value)
    """
    document = find_document(ctx.keyspace, ctx.database, key)
    if document is None:
        return [b"JSON.DEL", key]
    return [b"JSON.SET", key, path.scope, *document.texts(compile_path(path.scope))]


def log_write(ctx: Context, key: bytes, path: Path, has_repeats: bool = False) -> None:
    """Propagate a JSON write as a plain JSON.SET or JSON.DEL, if its command is unsafe to replay.

    It is unsafe if another Redis or shardis version would interpret the path differently
    (`path.old_steps` is set), or if the path matched a value twice (`has_repeats`). Call this after
    the write. `path` must come from `path_for_write`.
    """
    if (path.old_steps or has_repeats) and ctx.logs:
        ctx.propagate(result_of(ctx, key, path))
