"""Helpers shared by the JSON commands: command flags and key specs, and key and path lookup."""

from __future__ import annotations

from collections.abc import Callable, Container, Sequence
from typing import TYPE_CHECKING, Any, Final

from protocol.commands import F, Keys
from protocol.errors import CommandError, wrong_count
from protocol.settings.json_rules import SHARDIS_0_2
from shards.modules.json import errors, limits
from shards.modules.json.document import admit_document, open_document
from shards.modules.json.old_rules import AS_IN_SHARDIS, log_write, path_for_write, warn_once
from shards.modules.json.outline import Outline
from shards.modules.json.path import compile_path
from shards.modules.json.replies import write
from shards.modules.json.values import parse

if TYPE_CHECKING:
    from protocol.reply import Reply
    from shards.lane.context import Context
    from shards.modules.json.path import Path
    from shards.modules.json.replies import Answer
    from shards.modules.json.selection import Address, Match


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
    """Compile the path at `args[at]`, or "." (the root in legacy path syntax) if it is omitted.

    Raises CommandError if more than `extra` arguments follow the path.
    """
    if len(args) > at + 1 + extra:
        raise wrong_count(args[0])
    return compile_path(args[at] if len(args) > at else b".")


def without_surplus(ctx: Context, args: list[bytes], count: int) -> list[bytes]:
    """Return `args`, cut to `count` items if the command is replayed from an AOF or a primary.

    We reject extra arguments from clients. Redis ignores them but still propagates them, so a
    replay must accept them.
    """
    return args[:count] if ctx.replaying else args


def outlines_if_large(ctx: Context, texts: list[bytes]) -> list[Outline]:
    """Measure the size and nesting depth of large JSON texts, before they are parsed.

    Return one Outline per text, or [] if the texts are small in total. Raises CommandError if a
    text is too large to store.
    """
    if sum(map(len, texts)) <= limits.UNMEASURED_BYTES_MAX:
        return []
    outlines = [Outline(text) for text in texts]
    for outline in outlines:
        admit_document(ctx, outline)
    return outlines


def parse_scalar(ctx: Context, text: bytes) -> Any:
    """Parse a JSON argument that should be a number or a string. The caller checks the type.

    A large array or object would be rejected anyway, so return None for it without parsing it.
    """
    if any(outline.depth for outline in outlines_if_large(ctx, [text])):
        return None
    return parse(text, b"ERR ")


class Update:
    """A write to the values at a JSON path. Values whose type is not in `types` are skipped.

    A value that the path matches twice is changed twice.
    """

    def __init__(
        self, ctx: Context, key: bytes, path: Path, types: Container[bytes], error: bytes
    ) -> None:
        """Open a key's document, and find the path's matches that have one of the JSON `types`.

        If there are none and the path has the legacy syntax (no leading `$`), raise
        CommandError(error), unless `error` is empty.
        """
        document = open_document(ctx, key, write=True)
        if document is None:
            raise CommandError(errors.NO_KEY)
        self.document = document
        self.path = path_for_write(ctx, key, path)
        self._ctx, self._key = ctx, key
        self.matches: dict[Address, Match] = {}
        """The matches to update, by address. They are valid until the document first changes."""
        self.targets: list[Address] = []
        """The addresses to update, in match order. An address that matched twice appears twice."""
        self._is_target: list[bool] = []
        skips_repeats = ctx.settings.old_json_rules & SHARDIS_0_2
        for match in document.select_for_write(self.path):
            is_target = match.type in types
            if is_target and skips_repeats and match.address in self.matches:
                warn_once(AS_IN_SHARDIS)
                continue
            self._is_target.append(is_target)
            if is_target:
                self.targets.append(match.address)
                self.matches[match.address] = match
        if error and path.is_legacy and not self.matches:
            raise CommandError(error)

    def fold[Result](
        self, read: Callable[[Match], Result], step: Callable[[Result], Result]
    ) -> tuple[dict[Address, Result], list[Result]]:
        """Compute `step(read(match))` for each value to update, without changing the document.

        Return ({address: final result}, [every result, in match order]). If the path matches a
        value twice, `step` is applied to it twice. For example, adding 1 at `$[0,0]` in `[5]`
        returns ({(0,): 7}, [6, 7]).
        """
        states = {address: read(match) for address, match in self.matches.items()}
        history = []
        for address in self.targets:
            states[address] = state = step(states[address])
            history.append(state)
        return states, history

    def changed(self, event: bytes, has_changes: bool = True) -> None:
        if has_changes and self.targets:
            self._ctx.changed(self._key, event)
            log_write(self._ctx, self._key, self.path, len(self.targets) > len(self.matches))

    def per_match[Result](self, results: Sequence[Result]) -> list[Result | None]:
        """Expand `results`, which has one item per updated value, to one item per path match.

        A match that was skipped because of its JSON type gets None.
        """
        rest = iter(results)
        return [next(rest) if is_target else None for is_target in self._is_target]

    def answer(self, reply: Reply, results: Sequence[Answer]) -> None:
        """Write the command's reply, given one result for each updated value.

        The reply is an array of the results, with a null for each match that had the wrong type.
        For a legacy path (one without `$`), it is just the last result.
        """
        write(reply, results[-1] if self.path.is_legacy else self.per_match(results))
