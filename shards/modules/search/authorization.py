"""Checks ACL permissions for the commands that create, change or drop a search index.

Only the first shard runs the check, and its decision applies to all shards. An ACL change reaches
the shards at different times, so separate checks could leave them with different indexes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from protocol.errors import CommandError
from shards.modules.search.index.acl import ALL_KEYS, NO_ACCESS, READ, WRITE, permitted_keys
from shards.modules.search.schema.parser import parse_create

if TYPE_CHECKING:
    from collections.abc import Collection

    from protocol.strategies import Exchange
    from shards.lane.context import Context
    from shards.modules.search.schema.definition import Definition

CREATE_COMMANDS: Final = ("FT.CREATE", "FT._CREATEIFNX", "FT._RESTOREIFNX")
DROP_COMMANDS: Final = ("FT.DROPINDEX", "FT._DROPINDEXIFX", "FT.DROP", "FT._DROPIFX")
NO_DELETION: Final = b"NOPERM No permissions to delete all keys that the index covers"


def change_rounds(args: list[bytes], resp: int) -> Exchange:
    """Authorize an index-changing command on the first shard, then run it on all shards.

    This generator yields (command, first_shard_only) pairs for the caller to send. Its return value
    is the reply for the client.
    """
    yield [b"SHARDIS.FT.AUTHORIZE", *args], True
    yield [b"SHARDIS.FT.CHANGE", *args], False
    return b"+OK\r\n"


def deletes_documents(args: list[bytes]) -> bool:
    """Whether a command that drops an index also deletes its keys."""
    options = {word.upper() for word in args[2:]}
    if args[-1].upper() == b"_FORCEKEEPDOCS":
        return False
    return b"DD" in options if b"INDEX" in args[0].upper() else b"KEEPDOCS" not in options


def authorize(ctx: Context, args: list[bytes]) -> None:
    """Raise CommandError unless the user may run the index-changing command in `args`.

    Changing or dropping an index requires access to all the keys that it covers. For new indexes,
    see `_authorize_creation`.
    """
    command = args[0].upper().decode()
    if ctx.replaying or permitted_keys(ctx, WRITE, (command,), args[1]) is ALL_KEYS:
        return
    if command in CREATE_COMMANDS:
        _authorize_creation(ctx, args)
        return
    if ctx.search is None:
        return
    names = args[2:3] if "ALIASADD" in command else args[1:2]
    if command == "FT.ALIASUPDATE":  # the alias's current index, and its new one
        names = args[1:3]
    for index in filter(None, map(ctx.search.find, names)):
        if command in DROP_COMMANDS and deletes_documents(args):
            _require_deletion(ctx, DROP_COMMANDS, args[1], index.definition)
        else:
            _require_access(ctx, index.definition)


def _authorize_creation(ctx: Context, args: list[bytes]) -> None:
    """Raise CommandError unless the user may create the index that `args` defines.

    Most indexes need no key permissions, because a query returns only the documents that its own
    user may read.
    """
    from shards.modules.search.schema.serialized import restore_commands

    command = args[0].upper()
    creation, *additions = restore_commands(args) if command == b"FT._RESTOREIFNX" else [args]
    if command != b"FT.CREATE" and ctx.search is not None and ctx.search.find(creation[1]):
        return
    definition = parse_create(creation)
    if definition.idle_seconds_max is not None:  # a TEMPORARY index deletes its keys on expiry
        _require_deletion(ctx, CREATE_COMMANDS, creation[1], definition)
    elif additions:  # FT._RESTOREIFNX would also add aliases or synonyms
        _require_access(ctx, definition)


def _require_access(ctx: Context, definition: Definition) -> None:
    if not permitted_keys(ctx, READ | WRITE).covers(definition.prefixes):
        raise CommandError(NO_ACCESS)


def _require_deletion(
    ctx: Context, commands: Collection[str], name: bytes, definition: Definition
) -> None:
    if not permitted_keys(ctx, WRITE, commands, name).covers(definition.prefixes):
        raise CommandError(NO_DELETION)
