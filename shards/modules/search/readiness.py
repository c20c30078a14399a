"""Finds the fields that a search query reads, so that it can wait until they are indexed.

A field added by FT.ALTER is indexed in the background. Only queries that read it have to wait.

Any process may import this module, not only shards.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from protocol.errors import CommandError
from protocol.modules import ANY_FIELD, ANY_TEXT_FIELD
from shards.modules.search.expressions.escapes import unescape
from shards.modules.search.index.access import View, open_index
from shards.modules.search.timeouts import query_options, timeout_seconds

if TYPE_CHECKING:
    from collections.abc import Iterator

    from shards.lane.context import Context
    from shards.modules.search.query.nodes import Node

PROPERTY: Final = re.compile(rb"@((?:[\w\x80-\xff]++|\\.)++)", re.DOTALL)
NAMES_MAX: Final = 1024
READ_ALL_TEXT: Final = frozenset({b"WITHSCORES", b"ADDSCORES", b"HIGHLIGHT", b"SUMMARIZE"})


def open_query(ctx: Context, args: list[bytes]) -> View:
    """Open the index for the query in `args`, and return a view of it. Raises CommandError.

    If a field that the query reads is still being indexed, this first finishes that work, within
    the query's timeout.
    """
    return open_index(ctx, args[1], lambda: timeout_seconds(args), lambda: fields_read(args))


def as_query(args: list[bytes]) -> list[bytes]:
    """Convert a search command to an FT.SEARCH or FT.AGGREGATE that reads the same fields.

        FT.PROFILE index SEARCH QUERY text  ->  FT.SEARCH index text
        FT.TAGVALS index field              ->  FT.SEARCH index * SORTBY field
        FT.CURSOR READ index ...            ->  FT.AGGREGATE index *

    Other commands are returned unchanged. Raises CommandError for a malformed FT.PROFILE.
    """
    if args[0] == b"FT.TAGVALS":
        return [b"FT.SEARCH", args[1], b"*", b"SORTBY", args[2]]
    if args[0] == b"FT.CURSOR" and args[1].upper() == b"READ":
        return [b"FT.AGGREGATE", args[2], b"*"]
    if args[0] != b"FT.PROFILE":
        return args
    kind, at = args[2].upper(), 4 if args[3].upper() == b"LIMITED" else 3
    if kind == b"HYBRID":
        raise CommandError(b"ERR FT.PROFILE HYBRID is not supported")
    if kind not in (b"SEARCH", b"AGGREGATE"):
        raise CommandError(b"No `SEARCH` or `AGGREGATE` provided")
    if args[at].upper() != b"QUERY" or at + 1 == len(args):
        raise CommandError(b"The QUERY keyword is expected")
    return [b"FT." + kind, args[1], *args[at + 1 :]]


def fields_read(args: list[bytes]) -> set[bytes]:
    """Return a superset of the attributes that a query reads. Raises CommandError.

    The set may contain the wildcards ANY_FIELD and ANY_TEXT_FIELD.
    """
    from shards.modules.search.query.parser import parse

    if args[0].upper().endswith(b"HYBRID"):
        return {ANY_FIELD}
    options = query_options(args)
    names = set(_in_clause(parse(args[2], options.params, options.dialect)))
    for word in args[3:]:
        names.update((word, word.removeprefix(b"@")))
        names.update(unescape(name, any_character=True) for name in PROPERTY.findall(word))
        if word.upper() in READ_ALL_TEXT:
            names.add(ANY_TEXT_FIELD)
    return names if len(names) <= NAMES_MAX else {ANY_FIELD}


def _in_clause(node: Node) -> Iterator[bytes]:
    from shards.modules.search.query import nodes

    match node:
        case nodes.Term():
            yield from node.fields or (ANY_TEXT_FIELD,)
        case nodes.Everything():
            yield from node.fields or ()
        case nodes.Intersection() | nodes.Union():
            for child in node.children:
                yield from _in_clause(child)
        case nodes.Negation() | nodes.Optional():
            yield from _in_clause(node.child)
        case nodes.Nearest():
            yield node.field
            yield from _in_clause(node.filter)
        case _:
            yield getattr(node, "field", ANY_FIELD)
