"""Implements the read-only JSON commands that describe a value, such as its type or length.

With a legacy path (one without `$`), a command replies for the first match only.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from protocol.commands import F, Keys, command
from protocol.errors import CommandError
from protocol.reply import Reply
from protocol.strategies import InPlace
from shards.arguments.options import int64
from shards.modules.json import errors, limits, replies
from shards.modules.json.document import open_document
from shards.modules.json.operands import READS, optional_path, outlines_if_large
from shards.modules.json.values import parse

if TYPE_CHECKING:
    from shards.lane.context import Context
    from shards.modules.json.document import Document
    from shards.modules.json.path import Path
    from shards.modules.json.selection import Match

DEBUG_HELP: Final = [
    b"MEMORY <key> [path] - reports memory usage",
    b"HELP                - this message",
]


def select(document: Document, path: Path, no_match: bytes = errors.NO_PATH) -> list[Match]:
    """Return a path's matches, or only the first for a legacy path.

    A legacy path without a match raises the error `no_match`, unless that is empty.
    """
    matches = document.select(path)
    if path.is_legacy and no_match and not matches:
        raise CommandError(no_match)
    return matches[:1] if path.is_legacy else matches


def select_typed(
    document: Document, path: Path, wanted: bytes, no_match: bytes, wrong_type: bytes
) -> list[Match | None]:
    """Return a JSON path's matches, with None in place of those not of the `wanted` type.

    A legacy path (one without `$`) gives only its first match, and can fail. `wrong_type` is the
    error message if that match has another type. `no_match` is the error message if there is no
    match; pass b"" to get [] instead.
    """
    found = [match if match.type == wanted else None for match in select(document, path, no_match)]
    if path.is_legacy and found == [None]:
        raise CommandError(wrong_type)
    return found


def lengths(ctx: Context, args: list[bytes], reply: Reply, wanted: bytes) -> None:
    is_object = wanted == b"object"  # Redis words the errors of the three commands differently
    path, document = optional_path(args), open_document(ctx, args[1])
    if document is None and not path.is_legacy:
        raise CommandError(errors.NO_OBJECT if is_object else errors.NO_KEY)
    no_match = b"" if is_object else errors.NO_PATH
    wrong_type = errors.NO_ARRAY if wanted == b"array" else errors.EXPECTED % wanted
    found = select_typed(document, path, wanted, no_match, wrong_type) if document else []
    replies.write_answers(reply, path, [match.length if match else None for match in found])


@command("JSON.ARRLEN", arity=-2, **READS)
def arrlen(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the lengths of the arrays at a path. O(path)"""
    lengths(ctx, args, reply, b"array")


@command("JSON.OBJLEN", arity=-2, **READS)
def objlen(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the number of keys in each object that a path matches. O(path)"""
    lengths(ctx, args, reply, b"object")


@command("JSON.STRLEN", arity=-2, **READS)
def strlen(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the lengths in bytes of the strings at a path. O(path)"""
    lengths(ctx, args, reply, b"string")


@command("JSON.OBJKEYS", arity=-2, **READS)
def objkeys(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the member names of each JSON object that a path matches. O(path + reply)"""
    path, document = optional_path(args), open_document(ctx, args[1])
    if document is None and not path.is_legacy:
        raise CommandError(errors.NO_KEY)
    names: list[list[bytes] | None] = []

    def fetch(match: Match | None) -> int:
        names.append(match.names() if match else None)
        return sum(len(name) + limits.VALUE_BYTES for name in names[-1] or ())

    if document is not None:
        replies.check_size(
            map(fetch, select_typed(document, path, b"object", b"", errors.NO_OBJECT))
        )
    replies.write_answers(reply, path, names)


@command("JSON.ARRINDEX", arity=-4, **READS)
def arrindex(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Find a value in the arrays at a path. O(path + elements)"""
    outlines_if_large(ctx, args[3:4])
    path, value = optional_path(args, extra=3), parse(args[3], b"ERR ")
    start, stop, *_ = (*(int64(argument, errors.BAD_INTEGER) for argument in args[4:]), 0, 0)
    document = open_document(ctx, args[1])
    if document is None:
        raise CommandError(errors.NO_PATH)
    found = select_typed(document, path, b"array", errors.NO_PATH, errors.EXPECTED % b"array")
    if len(found) > 1:  # matches may repeat or overlap
        for match in filter(None, found):
            document.spend(match.size() // limits.VALUE_BYTES)

    def search(array: Match) -> int:
        first, end, _ = slice(start, stop or None).indices(array.length)
        return array.index(value, max(0, min(first, array.length - 1)), end)

    replies.write_answers(reply, path, [search(match) if match else None for match in found])


@command("JSON.TYPE", arity=-2, **READS)
def type_(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the types of the values at a path. O(path)"""
    path, document = optional_path(args), open_document(ctx, args[1])
    types = [match.type for match in select(document, path, b"")] if document else None
    if reply.resp == 3:
        reply.array(1)
    if types is None:
        reply.null()
    else:
        replies.write_answers(reply, path, types)


@command("JSON.RESP", arity=-2, **READS)
def resp(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the values at a path as nested RESP arrays. O(path + reply)"""
    path, document = optional_path(args), open_document(ctx, args[1])
    if document is None:
        reply.null()
        return
    matches = select(document, path)
    replies.check_size(match.size() for match in matches)
    if not path.is_legacy:
        reply.array(len(matches))
    for match in matches:
        replies.write_structure(reply, match.value())


@command("JSON.DEBUG", arity=-2, group="json")
def debug(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Inspect how documents are stored."""
    raise CommandError(b"ERR unknown subcommand - try `JSON.DEBUG HELP`")


@command("JSON.DEBUG|HELP", arity=2, flags=F.READONLY, group="json")
def debug_help(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Describe the subcommands of JSON.DEBUG. O(1)"""
    reply.bulks(DEBUG_HELP)


@command(
    "JSON.DEBUG|MEMORY", arity=-3, cross=InPlace(), **{**READS, "keys": Keys(2, flags="RO access")}
)
def debug_memory(ctx: Context, args: list[bytes], reply: Reply) -> None:
    """Return the bytes that the values at a path occupy. O(path + values)"""
    path, document = optional_path(args, 3), open_document(ctx, args[2])
    if document is None:
        replies.write(reply, 0 if path.is_legacy else [])
        return
    sizes = []
    for match in select(document, path):
        sizes.append(match.memory())
        document.spend(match.size() // limits.VALUE_BYTES)
    replies.write_answers(reply, path, sizes)
