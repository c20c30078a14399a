"""Makes a replayed JSON write have the same effect as when it first ran.

Versions of Redis and shardis interpret some JSON paths differently (see
protocol/settings/json_rules). So a write that comes from a primary or an AOF is run with the rules
of the version that wrote it.

Our own AOFs do not name that version, and are always loaded with the rules of shardis 0.2.0. If a
write would have a different effect under those rules, we log its result instead of its command.
The result is a plain JSON.SET or JSON.DEL, which means the same in every version.
"""

from __future__ import annotations

import json
import logging
from functools import cache
from itertools import takewhile
from typing import TYPE_CHECKING, Final

from protocol.errors import CommandError
from protocol.settings.json_rules import (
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
    "Redis, documents may differ: run BGREWRITEAOF there and copy it again"
)
AS_IN_REDIS: Final = (
    "Replaying JSON writes with the path rules of Redis. If shardis 0.3.0 or earlier has appended "
    "to this AOF, documents may differ: add the line #SHARDIS to the end of a copy, and load that"
)


def path_for_write(ctx: Context, key: bytes, path: Path, *, may_miss: bool = False) -> Path:
    """Return the path that a JSON write to `key` should use in place of `path`.

    A client's write uses the current path rules. A write replayed from a primary or an AOF uses the
    rules of the server version that first ran it.

    Pass `may_miss` if Redis propagates the command even when this path matches nothing, as it does
    for JSON.MSET.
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
    """Whether another server version would match different values for `path` in `key`.

    `steps` is the path as that version parses it. If it would match nothing, return False.
    """
    if steps == path.steps:
        return False
    try:
        return _places(ctx, key, path._replace(steps=steps)) not in ([], _places(ctx, key, path))
    except CommandError:  # too expensive to compare
        return True


def keeps_empty_root(ctx: Context) -> bool:
    """Whether a JSON.DEL that leaves the document empty should keep the key.

    This is True only when replaying the writes of an older Redis version, which kept such keys.
    """
    rules = ctx.settings.old_json_rules
    keeps, uncertain = bool(rules & KEEPS_EMPTY_ROOT), rules >> UNCERTAIN_SHIFT
    if uncertain & (SHARDIS_0_2 if keeps else KEEPS_EMPTY_ROOT):
        warn_once(AS_IN_REDIS if keeps else AS_IN_SHARDIS)
    return keeps


def _deduced(ctx: Context, key: bytes, path: Path, rules: int, may_miss: bool) -> int:
    """Work out which path rules an unknown Redis version applied to a replayed JSON write.

    `rules` and the result are bit masks of the flags in protocol/settings/json_rules. Each
    combination of the flags that `rules` marks as uncertain is tried on the document at `key`.
    Raises CommandError if the plausible combinations match different values.
    """
    # The low bits are the flags known to apply. The high bits are those that may apply.
    certain, uncertain = rules & REDIS_RULES, rules >> UNCERTAIN_SHIFT & REDIS_RULES
    possible = (certain | some for some in range(uncertain + 1) if not some & ~uncertain)
    variants = [(one, steps_under(path, one)) for one in possible]
    if all(steps == variants[0][1] for _, steps in variants):
        return certain
    results = {tuple(_places(ctx, key, path._replace(steps=steps))): one for one, steps in variants}
    if not may_miss:  # Redis normally propagates a write only if its path matched
        results.pop((), None)
    if len(results) > 1:
        raise _unknown("its path depends on the version of RedisJSON")
    return next(iter(results.values()), certain)


def _unknown(reason: str) -> CommandError:
    return CommandError(b"%b: %b. %b" % (UNKNOWN_RESULT, reason.encode(), ADVICE))


def _as_in_redis(ctx: Context, key: bytes, path: Path, rules: int) -> Path | None:
    """Return `path` as the Redis version with the compatibility flags `rules` would parse it.

    Return None if that makes no difference to what the path matches in the document at `key`.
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
    """Return the addresses that a write to `path` would change in the JSON document at `key`.

    For example, `$.a[0]` gives [("a", 0)]. This includes a member that JSON.SET would create.
    """
    if (document := find_document(ctx.keyspace, ctx.database, key)) is None:
        return []
    places = [match.address for match in document.select_for_write(path)]
    if places or not (path.is_definite and isinstance(name := path.steps[-1], str)):
        return places
    return [(*one.address, name) for one in document.select(path._replace(steps=path.steps[:-1]))]


def refuse_repeats(ctx: Context, addresses: list[Address]) -> None:
    """Raise CommandError if a JSON.DEL replayed from Redis matches an array element twice.

    `addresses` are the path's matches. Redis may have deleted other elements too in that case, so
    we cannot reproduce its result.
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
    """Return a JSON.SET or JSON.DEL that reproduces the write just made to `path` in `key`.

    The JSON.SET replaces one value that contains all the path's matches. For example, after a write
    to `$.a[*].b`, it sets `$.a`. O(size of that value)
    """
    document = find_document(ctx.keyspace, ctx.database, key)
    if document is None:
        return [b"JSON.DEL", key]
    return [b"JSON.SET", key, path.scope, *document.texts(compile_path(path.scope))]


def log_write(ctx: Context, key: bytes, path: Path, has_repeats: bool = False) -> None:
    """After a JSON write, propagate its result if other versions would replay it differently.

    Otherwise do nothing, so that the command itself is propagated. `path` must come from
    `path_for_write`. `has_repeats` means that it matched the same value twice.
    """
    # `path_for_write` leaves `old_steps` set only if another version may match other values.
    if (path.old_steps or has_repeats) and ctx.logs:
        ctx.propagate(result_of(ctx, key, path))
