"""The commands that create, describe and drop search indexes."""

from __future__ import annotations

import logging
from functools import wraps
from inspect import unwrap
from itertools import batched
from typing import TYPE_CHECKING, Any, Final

from persistence.rdb.definitions import RESTORE, SKIPPED
from protocol.commands import F, Place, Request, Response, command
from protocol.errors import CommandError
from protocol.modules import BUILT, PENDING
from protocol.reply import Reply
from protocol.strategies import FanOut, Rounds
from shards.commands.propagation import UNLINK_KEYS_MAX
from shards.modules.search.authorization import authorize, change_rounds, deletes_documents
from shards.modules.search.index import info
from shards.modules.search.index.access import find_index, refuse_at_shard_port
from shards.modules.search.index.acl import NO_ACCESS, READ, permitted_keys, require_some_keys
from shards.modules.search.schema.parser import (
    Words,
    add_fields,
    log_skipped,
    parse_create,
    quoted,
)
from shards.modules.search.schema.synonyms import parse_update

if TYPE_CHECKING:
    from collections.abc import Callable

    from shards.lane.context import Context
    from shards.modules.search.index.index import Index

    Change = Callable[[Context, list[bytes]], list[bytes] | None]
    Handler = Callable[[Context, list[bytes], Reply], None]

UNKNOWN_INDEX: Final = b"Unknown Index name"
ALL_SHARDS: Final = FanOut(
    Response.ALL_SUCCEEDED, Request.DEFAULT, rounds=Rounds(lambda args: True, change_rounds)
)
ADDS: Final[dict[str, Any]] = {"flags": F.WRITE | F.DENYOOM, "cross": ALL_SHARDS}
REMOVES: Final[dict[str, Any]] = {"flags": F.WRITE, "cross": ALL_SHARDS}
DROPS: Final[dict[str, Any]] = {**REMOVES, "acl": ("dangerous",)}


def definition_change(change: Change) -> Handler:
    """Turn `change`, a function that changes an index definition, into a command handler.

    The handler checks permissions first. `change` returns the command to propagate, or None.
    """

    @wraps(change)
    def handler(ctx: Context, args: list[bytes], reply: Reply) -> None:
        refuse_at_shard_port(ctx)
        authorize(ctx, args)
        apply_change(ctx, args)
        reply.ok()

    return handler


def apply_change(ctx: Context, args: list[bytes]) -> None:
    """Run a command that changes an index definition, such as FT.CREATE, and propagate it.

    The caller must have checked the user's permissions. For a command from the AOF or a primary, an
    error is logged instead of raised.
    """
    handler = ctx.table[args[0].upper().decode()].handler
    assert handler is not None
    change: Change = unwrap(handler)
    try:
        effect = change(ctx, args)
    except CommandError as error:
        if not ctx.replaying:
            raise
        # A bad index must not stop the keys from loading.
        log_skipped(args, error)
        effect = note_failure(ctx, args, error)
    if effect is not None:
        ctx.keyspace.changes += 1
        ctx.propagate(effect)


def note_failure(ctx: Context, args: list[bytes], error: CommandError) -> list[bytes] | None:
    """Record for INFO that an index is missing or incomplete, because replaying `args` failed.

    Return a command that records the same on replicas and in the AOF. Return None if the failure
    left no index missing or incomplete.
    """
    command, name, reason = args[0].upper(), args[1], error.message
    if command == RESTORE:
        return note(ctx, b"", reason)  # the index's name is unknown
    if b"CREATE" in command and not exists(ctx, name):
        return note(ctx, name, reason)
    if b"ALTER" in command and exists(ctx, name) and not reason.startswith(b"Duplicate"):
        name = ctx.search.find(name).definition.name
        return note(ctx, name, b"FT.ALTER failed: " + reason.removeprefix(b"ERR "))
    return None


def note(ctx: Context, name: bytes, reason: bytes) -> list[bytes]:
    from shards.modules.search.index.catalog import catalog_of

    catalog_of(ctx).note_skipped(name, reason)
    return [RESTORE, SKIPPED, name, reason]


@command("SHARDIS.FT.AUTHORIZE", arity=-3, flags=F.READONLY | F.INTERNAL, place=Place.FANOUT)
def authorize_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Check that the user may run `args[1:]`, a command such as FT.CREATE. O(command size)

    Reply OK if so, and otherwise raise CommandError. The command itself is not run.
    """
    authorize(ctx, args[1:])
    reply.ok()


@command("SHARDIS.FT.CHANGE", arity=-3, flags=F.WRITE | F.INTERNAL, place=Place.FANOUT)
def change_part(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Run the command in `args[1:]`, such as FT.CREATE, on this shard's search indexes.

    SHARDIS.FT.AUTHORIZE has already checked the user's permissions, on the first shard.
    """
    apply_change(ctx, args[1:])
    reply.ok()


def is_conditional(args: list[bytes]) -> bool:
    """Whether a command is an idempotent variant, such as FT._CREATEIFNX or FT._DROPIFX.

    Redis sends these variants to its replicas and AOF.
    """
    return args[0].upper().endswith((b"IFNX", b"IFX"))


def exists(ctx: Context, name: bytes) -> bool:
    return ctx.search is not None and ctx.search.find(name) is not None


@command("FT.CREATE", arity=-2, **ADDS)
@command("FT._CREATEIFNX", arity=-2, **ADDS)
@definition_change
def create(ctx: Context, args: list[bytes]) -> list[bytes] | None:
    """Create an index, which is then built in the background. O(fields)

    Return the command to propagate, or None if FT._CREATEIFNX finds that the index exists.
    """
    if ctx.database != 0:
        raise CommandError(b"Cannot create index on db != 0")
    if is_conditional(args) and exists(ctx, args[1]):
        return None
    definition = parse_create(args)
    from shards.modules.search.index.catalog import catalog_of

    catalog_of(ctx).create(definition)
    if b"SVS-VAMANA" in map(bytes.upper, args) and ctx.runner.memory_limit.is_first:
        logging.getLogger("shardis").warning(
            "The search index %a uses HNSW without compression in place of SVS-VAMANA",
            quoted(definition.name).decode(errors="replace"),
        )
    return [b"FT.CREATE", *args[1:]]


@command("FT._RESTOREIFNX", arity=4, **ADDS)
@definition_change
def restore(ctx: Context, args: list[bytes]) -> list[bytes] | None:
    """Create an index from Redis's binary definition, unless it exists. O(definition size)

    This propagates the equivalent commands, such as FT.CREATE, in place of FT._RESTOREIFNX.
    """
    from shards.modules.search.schema.serialized import restore_commands

    # The internal form `SKIPPED name reason` only records that an index could not be loaded.
    if ctx.replaying and args[1] == SKIPPED:
        return note(ctx, args[2], args[3])
    if ctx.replaying and args[1] in (PENDING, BUILT):
        if ctx.search is not None:
            apply = ctx.search.note_built if args[1] == BUILT else ctx.search.note_pending
            apply(args[2], args[3])
        return None
    creation, *additions = restore_commands(args)
    if exists(ctx, creation[1]):
        return None
    apply_change(ctx, creation)
    for words in additions:
        try:
            apply_change(ctx, words)
        except CommandError as error:
            log_skipped(words, error)
    return None


@command("FT.ALTER", arity=-5, **ADDS)
@command("FT._ALTERIFNX", arity=-5, **ADDS)
@definition_change
def alter(ctx: Context, args: list[bytes]) -> list[bytes] | None:
    """Add fields to an index. They are indexed in the background. O(fields)

    Return the command to propagate, or None if FT._ALTERIFNX finds that the field already exists.
    """
    index = find_index(ctx, args[1], info.UNKNOWN_INDEX)
    words = Words(args, 2)
    scans = not words.accept(b"SKIPINITIALSCAN")
    if not (words.accept(b"SCHEMA") and words.accept(b"ADD")):
        raise CommandError(b"ALTER must be followed by SCHEMA ADD")
    first = args[words.at : words.at + 3] or [b""]
    name = first[2] if len(first) == 3 and first[1].upper() == b"AS" else first[0]
    if is_conditional(args) and index.definition.field(name) is not None:
        return None
    ctx.search.alter(index, add_fields(index.definition, args, words.at), scans=scans)
    return [b"FT.ALTER", index.definition.name, *args[2:]]


@command("FT.DROPINDEX", arity=-2, **DROPS)
@command("FT._DROPINDEXIFX", arity=-2, **DROPS)
@definition_change
def drop_index(ctx: Context, args: list[bytes]) -> list[bytes] | None:
    """Drop an index. With the DD option, also delete its documents. O(documents)

    Return the command to propagate, or None if there was nothing to drop.
    """
    return drop(ctx, args, b"DD")


@command("FT.DROP", arity=-2, **DROPS)
@command("FT._DROPIFX", arity=-2, **DROPS)
@definition_change
def drop_with_documents(ctx: Context, args: list[bytes]) -> list[bytes] | None:
    """Drop an index, and delete its documents unless KEEPDOCS is given. O(documents)

    Return the command to propagate, or None if FT._DROPIFX finds no such index.
    """
    return drop(ctx, args, b"KEEPDOCS")


def drop(ctx: Context, args: list[bytes], option: bytes) -> list[bytes] | None:
    for word in map(bytes.upper, args[2:]):
        if word not in (option, b"", b"_FORCEKEEPDOCS"):  # clients send "" in place of the option
            raise CommandError(b"Unknown argument `%b`" % quoted(word))
    if not exists(ctx, args[1]) and ctx.search is not None and args[1] in ctx.search.skipped:
        ctx.search.drop_note(args[1])
        return [b"FT._DROPINDEXIFX", args[1]]
    if is_conditional(args) and not exists(ctx, args[1]):
        return None
    index = find_index(ctx, args[1], UNKNOWN_INDEX)
    if deletes_documents(args):
        delete_documents(ctx, index)
    ctx.search.drop(index)
    return [b"FT.DROPINDEX", index.definition.name]


def delete_documents(ctx: Context, index: Index) -> None:
    keys = ctx.search.follower.documents(index)
    for key in keys:
        ctx.delete(key, 0)
        ctx.changed(key, b"del", database=0)
    for some in batched(keys, UNLINK_KEYS_MAX, strict=False):
        ctx.propagate([b"UNLINK", *some], 0)


@command("SHARDIS.FT.IDLE", arity=1, flags=F.READONLY | F.INTERNAL, place=Place.FANOUT)
def list_idle_indexes(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the names of the TEMPORARY indexes that have timed out on this shard. O(indexes)"""
    if ctx.search is not None:
        ctx.search.follower.apply_writes()
    info.write(reply, [] if ctx.search is None else ctx.search.idle_indexes())


@command("FT.ALIASADD", arity=3, **ADDS)
@command("FT._ALIASADDIFNX", arity=3, **ADDS)
@definition_change
def add_alias(ctx: Context, args: list[bytes]) -> list[bytes] | None:
    """Add an alias for an index. O(1)

    Return the command to propagate, or None if there is nothing to do.
    """
    if is_conditional(args) and exists(ctx, args[1]):
        return None
    index = alias_target(ctx, args[2])
    ctx.search.set_alias(args[1], index, may_replace=False)
    return [b"FT.ALIASADD", *args[1:]]


@command("FT.ALIASUPDATE", arity=3, **ADDS)
@definition_change
def update_alias(ctx: Context, args: list[bytes]) -> list[bytes] | None:
    """Add an alias, or point it at another index. Return the command to propagate. O(1)"""
    index = alias_target(ctx, args[2])
    ctx.search.set_alias(args[1], index, may_replace=True)
    return [b"FT.ALIASUPDATE", *args[1:]]


def alias_target(ctx: Context, name: bytes) -> Index:
    error = b"Unknown index name (or name is an alias itself)"
    index = find_index(ctx, name, error)
    if index.definition.name != name:
        raise CommandError(error)
    return index


@command("FT.ALIASDEL", arity=2, **REMOVES)
@command("FT._ALIASDELIFX", arity=2, **REMOVES)
@definition_change
def delete_alias(ctx: Context, args: list[bytes]) -> list[bytes] | None:
    """Remove an index alias. O(1)

    Return the command to propagate, or None if FT._ALIASDELIFX finds no such alias. That
    command also carries the notes of index/notes.py.
    """
    if ctx.search is None or args[1] not in ctx.search.aliases:
        if is_conditional(args):
            is_note = ctx.replaying and ctx.search is not None and ctx.search.apply_note(args[1])
            return args if is_note else None
        raise CommandError(b"Alias does not exist")
    ctx.search.delete_alias(args[1])
    return [b"FT.ALIASDEL", args[1]]


@command("FT.ALIASLIST", arity=2, flags=F.READONLY)
def list_aliases(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the aliases of an index. O(aliases)"""
    name = args[1]
    require_some_keys(ctx, alias_target(ctx, name).definition)
    aliases = sorted(alias for alias, index in ctx.search.aliases.items() if index == name)
    reply.set(len(aliases))
    for alias in aliases:
        reply.bulk(alias)


@command("FT.SYNUPDATE", arity=-4, **ADDS)
@definition_change
def update_synonyms(ctx: Context, args: list[bytes]) -> list[bytes] | None:
    """Add terms to a synonym group. O(terms)

    Return the command to propagate.
    """
    index = find_index(ctx, args[1], info.UNKNOWN_INDEX)
    ctx.search.update_synonyms(index, *parse_update(args))
    return [b"FT.SYNUPDATE", index.definition.name, *args[2:]]


@command("FT.SYNDUMP", arity=2, flags=F.READONLY)
def dump_synonyms(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return each synonym with its groups. O(N log N) for N synonyms"""
    index = find_index(ctx, args[1], info.UNKNOWN_INDEX)
    if not permitted_keys(ctx, READ).covers(index.definition.prefixes):
        raise CommandError(NO_ACCESS)
    by_term = index.synonyms.by_term()
    info.write(reply, {term: sorted(by_term[term]) for term in sorted(by_term)})


@command("FT._LIST", arity=1, flags=F.READONLY, acl=("admin",))
def list_indexes(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the names of all indexes. O(indexes)"""
    names = [] if ctx.search is None else sorted(ctx.search.indexes)
    reply.set(len(names))
    for name in names:
        reply.bulk(name)


def merge_info(args: list[bytes], replies: list[bytes]) -> bytes:
    return info.merge([reply.partition(b"\r\n")[2][:-2] for reply in replies])


@command(
    "FT.INFO",
    arity=2,
    flags=F.READONLY,
    cross=FanOut(merge_info, Request.DEFAULT, partial="SHARDIS.INDEXINFO"),
)
def index_info(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Describe an index and the progress of its build. O(fields)"""
    reply.raw(info.merge([info.describe(ctx, args[1], reply.resp)]))


@command("SHARDIS.INDEXINFO", arity=2, flags=F.READONLY | F.INTERNAL, place=Place.FANOUT)
def partial_index_info(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return this shard's part of FT.INFO. O(fields)"""
    reply.bulk(info.describe(ctx, args[1], reply.resp))
