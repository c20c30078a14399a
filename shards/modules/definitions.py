"""Saves and restores a shard's *definitions*: its function libraries and search indexes.

Only the commands that create an index are saved, not its contents.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from persistence.rdb.definitions import RESTORE, libraries_in, pack_search, search_commands
from protocol.errors import CommandError
from protocol.modules import BUILT, PENDING

if TYPE_CHECKING:
    from shards.lane.context import Context


def current_definitions(ctx: Context, *, with_hints: bool = False) -> list[bytes]:
    """Return the shard's function libraries and search index definitions, serialized.

    The format is described in persistence/rdb/definitions. Without `Catalog.hints`, the result is
    the same on all shards.
    """
    commands = []
    if ctx.search is not None:
        commands = ctx.search.commands() + (ctx.search.hints() if with_hints else [])
    return [*ctx.scripts.functions.codes, *pack_search(commands)]


def without_hints(definitions: list[bytes]) -> list[bytes]:
    hints = [RESTORE, BUILT], [RESTORE, PENDING]
    commands = [one for one in search_commands(definitions) if one[:2] not in hints]
    return [*libraries_in(definitions), *pack_search(commands)]


def restore_definitions(ctx: Context, definitions: list[bytes], policy: bytes) -> None:
    """Restore function libraries and search indexes under a FUNCTION RESTORE policy.

    Under every policy, a restored index replaces an index of the same name. Raises CommandError.
    """
    try:
        commands = search_commands(definitions)
    except ValueError:
        raise CommandError(b"ERR The search index definitions are corrupt") from None
    ctx.scripts.functions.restore(libraries_in(definitions), policy)
    if commands or ctx.search is not None:
        from shards.modules.search.index.catalog import catalog_of

        catalog = catalog_of(ctx)
        kept = [] if policy == b"FLUSH" else catalog.commands() + catalog.hints()
        catalog.restore(kept + commands)
