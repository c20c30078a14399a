"""What the JSON commands have in common: their declarations, and finding what they work on."""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import TYPE_CHECKING, Any, Final, TypeVar

from protocol.commands import F, Keys
from protocol.errors import CommandError, wrong_count
from shards.modules.json import errors, limits
from shards.modules.json.document import admit_document, open_document
from shards.modules.json.outline import Outline
from shards.modules.json.path import compile_path
from shards.modules.json.replies import write
from shards.modules.json.values import parse
from shards.modules.json.writes import deepest_first

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context
    from shards.modules.json.path import Path
    from shards.modules.json.replies import Answer
    from shards.modules.json.selection import Address, Match

Result = TypeVar("Result")

READS: Final[dict[str, Any]] = {
    "flags": F.READONLY,
    "keys": Keys(1, flags="RO access"),
    "group": "json",
}
SHRINKS: Final[dict[str, Any]] = {
    "flags": F.WRITE,
    "keys": Keys(1, flags="RW access update"),
    "group": "json",
    "verbatim": True,
}
GROWS: Final[dict[str, Any]] = {**SHRINKS, "flags": F.WRITE | F.DENYOOM}


def optional_path(args: list[bytes], at: int = 2, extra: int = 0) -> Path:
    """The path argument, which up to `extra` more may follow. The default is the legacy root."""
    if len(args) > at + 1 + extra:
        raise wrong_count(args[0])
    return compile_path(args[at] if len(args) > at else b".")


def without_surplus(ctx: Context, args: list[bytes], count: int) -> list[bytes]:
    """Redis ignores surplus arguments and propagates them. Only a client's are an error here."""
    return args[:count] if ctx.replaying else args


def outlines_if_large(ctx: Context, texts: list[bytes]) -> list[Outline]:
    """Stand-ins with which a command checks its limits before it parses these; none if small.

    Raises CommandError if one of them would fit no document.
    """
    if sum(map(len, texts)) <= limits.UNMEASURED_BYTES_MAX:
        return []
    outlines = [Outline(text) for text in texts]
    for outline in outlines:
        admit_document(ctx, outline)
    return outlines


def parse_scalar(ctx: Context, text: bytes) -> Any:
    """An argument that must be a number or a string. A large array or object gives None."""
    if any(outline.depth for outline in outlines_if_large(ctx, [text])):
        return None
    return parse(text, b"ERR ")


class Update:
    """A write to every match of certain types. A place that matches twice is changed once."""

    def __init__(
        self, ctx: Context, key: bytes, path: Path, types: Container[bytes], error: bytes
    ) -> None:
        """`error` is raised if a legacy path has no such match, unless it is empty."""
        document = open_document(ctx, key, write=True)
        if document is None:
            raise CommandError(errors.NO_KEY)
        self.document = document
        self.path = path
        self.matches: dict[Address, Match] = {}
        """Valid until the first change."""
        self._order: list[Address | None] = []
        for match in document.select_for_write(path):
            address = match.address if match.type in types else None
            self._order.append(address)
            if address is not None:
                self.matches[address] = match
        if error and path.is_legacy and not self.matches:
            raise CommandError(error)

    def addresses(self) -> list[Address]:
        """In an order in which a change does not move the remaining ones."""
        return deepest_first(self.matches)

    def per_match(self, results: Mapping[Address, Result]) -> list[Result | None]:
        return [None if address is None else results[address] for address in self._order]

    def last(self, results: Mapping[Address, Result]) -> Result:
        return results[next(address for address in reversed(self._order) if address is not None)]

    def answer(self, reply: Reply, results: Mapping[Address, Answer]) -> None:
        """A legacy path gets the result of its last match."""
        write(reply, self.last(results) if self.path.is_legacy else self.per_match(results))
