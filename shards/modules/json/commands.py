"""The JSON commands that set, get and delete whole values."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from protocol.commands import F, Keys, command
from protocol.errors import CommandError, wrong_count
from protocol.reply import Reply
from protocol.strategies import PerKey, Validated
from shards.arguments.options import Option, Options, word
from shards.lane.native_only import native_only
from shards.modules.json import precision, replies, writes
from shards.modules.json.document import admit_document, open_document, store_document
from shards.modules.json.old_rules import (
    keeps_empty_root,
    log_write,
    path_for_write,
    refuse_repeats,
    result_of,
)
from shards.modules.json.operands import (
    GROWS,
    READS,
    SHRINKS,
    Update,
    optional_path,
    outlines_if_large,
    without_surplus,
)
from shards.modules.json.path import Path, compile_path
from shards.modules.json.text import Layout
from shards.modules.json.values import parse

if TYPE_CHECKING:
    from shards.lane.context import Context


def float_type(argument: bytes) -> bytes:
    if argument.upper() not in precision.TYPES:
        raise CommandError(b"ERR invalid FPHA type")
    return argument.upper()


def input_format(argument: bytes) -> bytes:
    """Return the argument of a FORMAT option. Raises CommandError unless it is JSON or STRING.

    Both formats mean that the value is JSON text.
    """
    if argument not in (b"JSON", b"STRING"):
        raise CommandError(b"ERR wrong format")
    return argument


MERGE_OPTIONS = Options(Option(b"FORMAT", input_format))
SET_OPTIONS = Options(
    Option(b"NX", excludes=(b"NX", b"XX")),
    Option(b"XX", excludes=(b"NX", b"XX")),
    Option(b"FPHA", float_type),
    Option(b"FORMAT", input_format),
)


@command("JSON.SET", arity=-4, **GROWS)
@native_only
def set_() -> None:
    """Replace the values at a path, or add a member to an object. O(path + values)"""


def validate_triplets(
    ctx: Context, args: list[bytes], write: bool
) -> list[tuple[bytes, Path, Any]]:
    """Parse and validate JSON.MSET's arguments, and return its (key, path, value) triplets.

    Each is checked against the keys as they are now. `write` opens the keys for writing.
    """
    if len(args) % 3 != 1:
        raise wrong_count(args[0])
    for number, outline in enumerate(outlines_if_large(ctx, args[3::3])):
        document = open_document(ctx, args[3 * number + 1], write)
        path = compile_path(args[3 * number + 2])
        path = path_for_write(ctx, args[3 * number + 1], path, may_miss=True)
        writes.plan_set(ctx, document, path, outline)
    triplets = []
    for at in range(1, len(args), 3):
        document = open_document(ctx, args[at], write)
        path, value = compile_path(args[at + 1]), parse(args[at + 2])
        writes.plan_set(ctx, document, path_for_write(ctx, args[at], path, may_miss=True), value)
        triplets.append((args[at], path, value))
    return triplets


@command(
    "SHARDIS.JSONCHECK",
    arity=-4,
    flags=F.READONLY | F.INTERNAL,
    keys=Keys(1, -1, 3, flags="RO"),
    group="internal",
)
def check_triplets(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Check JSON.MSET's arguments without writing. Reply with the error it would give, or OK."""
    validate_triplets(ctx, args, write=False)
    reply.ok()


@command(
    "JSON.MSET",
    arity=-4,
    cross=Validated(check=b"SHARDIS.JSONCHECK"),
    **{**GROWS, "keys": Keys(1, -1, 3, flags="RW access update")},
)
def mset(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Set several JSON values. If the command fails, none of them is set. O(values)

    A value may be skipped, for example if its parent object does not exist. The reply is then null.
    """
    applied: list[bytes] = []
    for number, (key, path, value) in enumerate(validate_triplets(ctx, args, write=True)):
        document = open_document(ctx, key, write=True)
        followed = path_for_write(ctx, key, path, may_miss=True)
        try:
            addresses = writes.plan_set(ctx, document, followed, value)
        except CommandError:  # an earlier triplet has changed the same key
            addresses = []
        if addresses:
            writes.apply_set(ctx, key, document, addresses, value)
            ctx.changed(key, b"json.mset")
            # Log the result if the path's meaning depends on the version. Test `path` too, because
            # a replay also validates it against the state before the first triplet.
            if (path.old_steps or followed.old_steps) and ctx.logs:
                applied += result_of(ctx, key, followed)[1:]
            else:
                applied += args[3 * number + 1 : 3 * number + 4]
    # Propagate only the applied triplets. A replica may run each triplet by itself, and the skipped
    # ones could then fail.
    if applied and applied != args[1:]:
        ctx.propagate([b"JSON.MSET", *applied])
    if len(applied) == len(args) - 1:
        reply.ok()
    else:
        reply.null()


@command("JSON.MERGE", arity=-4, **GROWS)
def merge(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Apply a merge patch to the values at a path. O(path + patch)"""
    MERGE_OPTIONS.parse(args, 4)
    path = path_for_write(ctx, args[1], compile_path(args[2]))
    for outline in outlines_if_large(ctx, args[3:]):
        if (document := open_document(ctx, args[1], write=True)) is not None:
            document.admit((address, outline) for address in writes.targets(document, path))
    patch = parse(args[3])
    document = open_document(ctx, args[1], write=True)
    addresses = writes.targets(document, path)
    if not addresses:
        reply.null()
        return
    if document is None:
        admit_document(ctx, patch)
        store_document(ctx, args[1], patch)
    else:
        writes.merge(document, addresses, patch)
    ctx.changed(args[1], b"json.merge")
    log_write(ctx, args[1], path)
    reply.ok()


def parse_get(args: list[bytes]) -> tuple[dict[bytes, Path], Layout | None]:
    """Parse JSON.GET's arguments into its paths, keyed by their text, and its whitespace layout.

    The layout is None for compact output.
    """
    whitespace = {b"INDENT": b"", b"NEWLINE": b"", b"SPACE": b""}
    paths: dict[bytes, Path] = {}
    rest = iter(args[2:])
    for argument in rest:
        keyword = word(argument)
        if keyword in whitespace:
            if (text := next(rest, None)) is None:
                raise wrong_count(args[0])
            whitespace[keyword] = text
        elif keyword == b"FORMAT":
            raise CommandError(b"ERR the FORMAT option of JSON.GET is not supported")
        elif keyword != b"NOESCAPE":
            paths[argument] = compile_path(argument)
    layout = Layout(*whitespace.values()) if any(whitespace.values()) else None
    return paths or {b".": compile_path(b".")}, layout


@command("JSON.GET", arity=-2, **READS)
@native_only
def get() -> None:
    """Return the values at some paths as JSON text. O(paths + reply)"""


@command(
    "JSON.MGET",
    arity=-3,
    cross=PerKey(),
    **{**READS, "keys": Keys(1, -2, flags="RO access")},
)
def mget(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the values at one path in several keys. O(keys * path + reply)"""
    paths = {args[-1]: compile_path(args[-1])}
    texts: list[bytes | None] = []

    def fetch(key: bytes) -> int:
        try:
            document = open_document(ctx, key)
        except CommandError:  # as in MGET, a key of another type yields null
            document = None
        texts.append(None if document is None else document.format(paths, None))
        return len(texts[-1] or b"")

    replies.check_size(map(fetch, args[1:-1]))
    replies.write(reply, texts)


@command("JSON.DEL", arity=-2, **SHRINKS)
@command("JSON.FORGET", arity=-2, **SHRINKS)
def delete(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Delete the values at a path. Delete the key too if its document becomes empty.

    O(path + values)
    """
    path = path_for_write(ctx, args[1], optional_path(without_surplus(ctx, args, 3)))
    document = open_document(ctx, args[1], write=True)
    count = 0
    if document is not None and not path.steps:
        count = ctx.delete(args[1])
    elif document is not None:
        matches = document.select_for_write(path)
        addresses = [match.address for match in matches]
        refuse_repeats(ctx, addresses)
        count = writes.delete(document, addresses)
        if count and (root := document.at(())) is not None and root.length == 0:
            if keeps_empty_root(ctx):
                path = path._replace(scope=b"$", old_steps=path.steps)  # to log the result
            else:
                ctx.delete(args[1])
    if count:
        ctx.changed(args[1], b"json.del")
        log_write(ctx, args[1], path)
    reply.integer(count)


@command("JSON.CLEAR", arity=-2, **SHRINKS)
def clear(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Empty the arrays and objects at a path, and zero the numbers. O(path + values)"""
    blanks = {b"array": [], b"object": {}, b"integer": 0, b"number": 0}
    update = Update(ctx, args[1], optional_path(without_surplus(ctx, args, 3)), blanks, b"")
    changes = {
        address: blanks[match.type]
        for address, match in update.matches.items()
        if match.length or match.value()
    }
    addresses = writes.outermost(changes)
    for address in addresses:
        update.document.put(address, changes[address])
    update.changed(b"json.clear", bool(addresses))
    reply.integer(len(addresses))
