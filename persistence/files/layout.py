"""Defines where a server's snapshot files are, and the format of shards.manifest.

    one shard       dir/dump.rdb          as with redis-server, so either server can load it
    several shards  dir/shard-N/dump.rdb  a valid RDB file for each shard
                    dir/shards.manifest   describes the snapshot that those files make up

The manifest is a text file, for example:

    saving 12                   the number of the last committed snapshot
    shard 0 0-8191              the slots in shard 0's file
    shard 1 8192-16383
    shard key-groups bull:=2    optional: the rules that assigned keys to slots by prefix

Unknown lines are preserved when the manifest is rewritten.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from protocol.settings.key_groups import NO_GROUPS, KeyGroups, RuleError
from protocol.slots import SLOTS

MANIFEST: Final = "shards.manifest"
MEMBER_FILE: Final = "shardis-member.json"
"""The file in which a server with `sentinel-group` records its membership of that group."""
DAMAGE_FILE: Final = "shardis-damaged"
OUTDATED_BY_NEW_DATA: Final = (MEMBER_FILE, DAMAGE_FILE)
"""The files that describe the data which an import or restore replaces."""
MIGRATION_FILE: Final = "shardis-migration.json"
SHARED_FILE: Final = "shardis-shared.json"
"""The file with the ACL users, settings and scripts that are shared within a `sentinel-group`."""
FOR_SUCCESSOR: Final = "temp-successor.rdb"
"""The snapshot that a restarting shard writes. The new shard process loads and deletes it."""
NO_SLOTS: Final = "-"
DIGITS_MAX: Final = 18

Ranges = tuple[tuple[int, int], ...]
"""Slot ranges, inclusive at both ends."""


class LayoutError(Exception):
    """The data directory cannot be used, e.g. because files are invalid, missing or mismatched."""


@dataclass(frozen=True, slots=True)
class Manifest:
    """The content of dir/shards.manifest: each shard's slots, and the last snapshot's number.

    This class also represents a slot map file, which records the shard that owns each slot in the
    same format.
    """

    shards: tuple[Ranges, ...]
    saving: int = 0  # the last snapshot's number, or 0
    others: tuple[str, ...] = field(default=())  # unrecognized lines
    groups: KeyGroups = NO_GROUPS

    def text(self) -> str:
        lines = [f"saving {self.saving}"]
        for index, ranges in enumerate(self.shards):
            lines.append(f"shard {index} {','.join(f'{a}-{b}' for a, b in ranges) or NO_SLOTS}")
        if self.groups:
            # The prefix "shard" makes releases without key groups reject the manifest. They would
            # look for some keys on the wrong shard, and skip them when loading.
            lines.append(f"shard key-groups {self.groups.encode()}")
        return "\n".join([*lines, *self.others, ""])

    @classmethod
    def parse(cls, text: str, name: str = MANIFEST) -> Manifest:
        """Parse the text of a manifest. Raises LayoutError, which mentions the file `name`."""
        saving = 0
        shards: list[Ranges] = []
        others: list[str] = []
        groups = NO_GROUPS
        for line in text.splitlines():
            match line.split():
                case ["saving", number] if is_number(number):
                    saving = int(number)
                case ["shard", index, ranges] if index == str(len(shards)):
                    shards.append(parse_ranges(ranges, line, name))
                case ["shard", "key-groups", rules]:
                    groups = parse_groups(rules, name)
                case ["saving" | "shard", *_]:
                    raise LayoutError(f"{name} has an invalid line: {line!r}")
                case []:
                    pass
                case _:
                    others.append(line)
        if not shards:
            raise LayoutError(f"{name} lists no shards")
        return cls(tuple(shards), saving, tuple(others), groups)


def parse_groups(word: str, name: str) -> KeyGroups:
    """Decode key groups (rules that give keys an implied hash tag) from their stored form.

    `word` is the output of `KeyGroups.encode`. Raises LayoutError, which cites the file `name`.
    """
    try:
        return KeyGroups.decode(word)
    except RuleError as error:
        raise LayoutError(f"{name} has invalid key groups {word[:100]!r}: {error}") from None


def is_number(word: str) -> bool:
    return word.isdecimal() and len(word) <= DIGITS_MAX


def parse_ranges(text: str, line: str, name: str) -> Ranges:
    found: list[tuple[int, int]] = []
    if text == NO_SLOTS:
        return ()
    for part in text.split(","):
        first, _, last = part.partition("-")
        if not (is_number(first) and is_number(last) and int(first) <= int(last) < SLOTS):
            raise LayoutError(f"{name} has an invalid line: {line!r}")
        found.append((int(first), int(last)))
    return tuple(found)


def read_manifest(directory: Path, name: str = MANIFEST) -> Manifest | None:
    """Parse the file `name` in `directory`, or return None if it is missing.

    The default is shards.manifest. Slot map files, such as shards.slots, have the same format.
    Raises LayoutError, OSError.
    """
    try:
        return Manifest.parse((directory / name).read_text("utf-8", "replace"), name)
    except FileNotFoundError:
        return None


def shard_directory(directory: Path, index: int, shards: int) -> Path:
    """Return the directory in which shard `index` out of `shards` keeps its files."""
    return directory if shards == 1 and index == 0 else directory / f"shard-{index}"


def shard_folders(directory: Path) -> list[Path]:
    """Return the existing shard-N directories, without lookalikes such as shard-0.bak."""
    found = directory.glob("shard-*")
    return sorted(path for path in found if is_number(path.name.removeprefix("shard-")))


def unfinished(saving: int) -> str:
    """Return a shard's temporary file name for a snapshot that is not committed yet.

    `saving` is the snapshot's number.
    """
    return f"temp-{saving}.rdb"


def ranges_in(mask: bytes | None) -> Ranges:
    """Convert a mask with one byte per slot to ranges. None means all slots. O(slots)"""
    if mask is None:
        return ((0, SLOTS - 1),)
    return tuple((run.start(), run.end() - 1) for run in re.finditer(rb"[^\0]+", mask))


def slots_mask(ranges: Iterable[tuple[int, int]]) -> bytes:
    """Convert ranges to a mask with one byte per slot."""
    mask = bytearray(SLOTS)
    for first, last in ranges:
        mask[first : last + 1] = b"\1" * (last + 1 - first)
    return bytes(mask)


def ranges_of(slots: Sequence[Sequence[int]], shards: int) -> tuple[Ranges, ...]:
    """Return each shard's (first, last) slot ranges, from (first, last, shard) triples."""

    def own(index: int) -> Iterator[tuple[int, int]]:
        return ((first, last) for first, last, owner in sorted(map(tuple, slots)) if owner == index)

    return tuple(tuple(own(index)) for index in range(shards))
