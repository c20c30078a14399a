"""Applies the current user's ACL key patterns to the documents of a search index."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from protocol.errors import CommandError
from protocol.glob import match
from protocol.modules import QUERIES

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from shards.lane.context import Context
    from shards.modules.search.schema.definition import Definition

READ: Final = 1  # ACCESS_READ and ACCESS_WRITE in protocol/table.pxd
WRITE: Final = 2
WILDCARD: Final = re.compile(rb"[*?\[\\]")
NO_ACCESS: Final = b"NOPERM User does not have the required permissions to query the index"
OPEN_ENDED: Final = re.compile(rb"(?:[^\[\\]|\\.|\[[^\]\\]*[^\]\\-]\])*\*", re.DOTALL)
"""A glob whose final `*` is neither escaped nor inside brackets."""


@dataclass(frozen=True, slots=True)
class KeyPatterns:
    """A user's ACL key patterns. Call it with a key name to test whether they permit that key.

    Instances with the same patterns are equal, so they can serve as cache keys.
    """

    patterns: tuple[bytes, ...] | None
    """The glob patterns of the permitted keys, or None if all keys are permitted."""

    def __call__(self, key: bytes) -> bool:
        return self.patterns is None or any(match(pattern, key) for pattern in self.patterns)

    def covers(self, prefixes: Iterable[bytes]) -> bool:
        """Whether the patterns surely permit every key that starts with one of `prefixes`."""
        if self.patterns is None:
            return True
        patterns = list(filter(OPEN_ENDED.fullmatch, self.patterns))
        return b"*" in patterns or all(
            any(match(pattern, prefix) for pattern in patterns) for prefix in prefixes
        )

    def overlaps(self, prefixes: Iterable[bytes]) -> bool:
        """Whether the user might be allowed to access a key that starts with one of `prefixes`.

        Only the text before each pattern's first wildcard is compared, so True may be a false
        positive.
        """
        if self.patterns is None:
            return True
        starts = [WILDCARD.split(pattern, maxsplit=1) for pattern in self.patterns]
        return any(
            start.startswith(prefix) or (rest and prefix.startswith(start))
            for prefix in prefixes
            for start, *rest in starts
        )


ALL_KEYS: Final = KeyPatterns(None)


def permitted_keys(
    ctx: Context, access: int, commands: Collection[str] = (), index: bytes = b""
) -> KeyPatterns:
    """Return the current user's ACL key patterns that grant `access`.

    `access` is READ, WRITE, or `READ | WRITE` for either. As in Redis, all of the user's ACL
    selectors count by default. With `commands`, a selector counts only if it permits one of those
    commands on `index`. Pass `commands` when reading or deleting documents.
    """
    user = ctx.runner.user
    accounts = ctx.scripts.accounts if user and ctx.scripts is not None else None
    if accounts is None or not accounts.limits(user):
        return ALL_KEYS
    ids = [ctx.table[name].id for name in commands if name in ctx.table]
    account = accounts.by_number.get(user)
    patterns = []
    for bits, keys, _, first_arguments in account.selectors if account else ():
        if (
            not commands
            or bits is None
            or any(bits[id // 8] >> id % 8 & 1 for id in ids)
            or any(id in ids and word.lower() == index.lower() for id, word in first_arguments)
        ):
            if keys is None:
                return ALL_KEYS
            patterns += [pattern for pattern, granted in keys if granted & access]
    return KeyPatterns(tuple(patterns))


def readable_keys(ctx: Context, index: bytes) -> KeyPatterns:
    """Return the ACL key patterns that limit which documents the user sees in `index`."""
    return permitted_keys(ctx, READ, QUERIES, index)


def require_some_keys(ctx: Context, definition: Definition) -> bool:
    """Raise a NOPERM error if the user may read none of the keys that the index could cover.

    Otherwise return whether the user may read all of them, judging by the index's key prefixes.
    """
    readable = permitted_keys(ctx, READ)
    if not readable.overlaps(definition.prefixes):
        raise CommandError(NO_ACCESS)
    return readable.covers(definition.prefixes)
