"""Where the files of a server are, and which of them count.

    one shard   dir/dump.rdb            as redis-server has it: either can be started on it
    more        dir/shard-N/dump.rdb    a directory for each shard, valid by itself
                dir/shards.manifest     which slots they have, and which snapshot counts

A snapshot of several shards counts completely or not at all. Each shard writes a file beside the
one that counts, with the snapshot's number in its name. When all are on disk, the manifest gets
that number, and then the files get their final names. After a crash in between, the next start
finishes this (`settle`).

Without a manifest there is a plain dump.rdb, maybe from a redis-server: each shard loads the keys
of its slots from it. It does the same with other shards' files if their number or their slots have
changed. Two files have keys of a slot that was open when they were made
(router/control/topology/open_slots): its owner loads all of them.

The manifest is text, a fact in each line; lines that are not known here are kept:

    saving 12
    shard 0 0-5460
    shard 1 5461-10921

dir/shards.slots, in the same form, says which shard owns which slots once one has changed its shard
(router/control/topology/moves). A slot is where this file says, whatever the shards' logs have.
When the number of shards has changed while the server ran, there is a line `began 2`: the logs are
still named as those of so many shards, until the next start (persistence/aof/log_layout).

dir/shards.moved is for who goes back to an earlier moment of the logs: a line for each change of
the map, with its second (Unix time) and whose the slots were until then:

    1798052300 0 0-511

dir/shards.logged is the map as it was when the logs were switched off, while they are older than
the map: who loads them needs it (`keep_logged_map`).
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import BinaryIO, Final

from protocol.slots import SLOTS

MANIFEST: Final = "shards.manifest"
SLOT_MAP: Final = "shards.slots"
MOVED_SLOTS: Final = "shards.moved"
LOGGED_MAP: Final = "shards.logged"
FOR_SUCCESSOR: Final = "temp-successor.rdb"
"""What a shard that restarts leaves to its successor, which deletes it."""
BEGAN: Final = "began"
NO_SLOTS: Final = "-"
DIGITS_MAX: Final = 18

Ranges = tuple[tuple[int, int], ...]
"""Of slots, both ends included."""


class LayoutError(Exception):
    """The manifest is broken, or names files that are not there."""


@dataclass(frozen=True, slots=True)
class Manifest:
    """What dir/shards.manifest says."""

    shards: tuple[Ranges, ...]
    saving: int = 0  # the number of the last one; 0: there was none
    others: tuple[str, ...] = field(default=())  # lines of somebody else

    def text(self) -> str:
        lines = [f"saving {self.saving}"]
        for index, ranges in enumerate(self.shards):
            lines.append(f"shard {index} {','.join(f'{a}-{b}' for a, b in ranges) or NO_SLOTS}")
        return "\n".join([*lines, *self.others, ""])

    @classmethod
    def parse(cls, text: str, name: str = MANIFEST) -> Manifest:
        """Raises LayoutError."""
        saving = 0
        shards: list[Ranges] = []
        others: list[str] = []
        for line in text.splitlines():
            match line.split():
                case ["saving", number] if _is_number(number):
                    saving = int(number)
                case ["shard", index, ranges] if index == str(len(shards)):
                    shards.append(_parse_ranges(ranges, line, name))
                case ["saving" | "shard", *_]:
                    raise LayoutError(f"{name} is broken: {line!r}")
                case []:
                    pass
                case _:
                    others.append(line)
        if not shards:
            raise LayoutError(f"{name} names no shard")
        return cls(tuple(shards), saving, tuple(others))


def _is_number(word: str) -> bool:
    return word.isdecimal() and len(word) <= DIGITS_MAX


def _parse_ranges(text: str, line: str, name: str) -> Ranges:
    found: list[tuple[int, int]] = []
    if text == NO_SLOTS:
        return ()
    for part in text.split(","):
        first, _, last = part.partition("-")
        if not (_is_number(first) and _is_number(last) and int(first) <= int(last) < SLOTS):
            raise LayoutError(f"{name} is broken: {line!r}")
        found.append((int(first), int(last)))
    return tuple(found)


def read_manifest(directory: Path) -> Manifest | None:
    """What counts there; None: no files of several shards. Raises LayoutError, OSError."""
    try:
        return Manifest.parse((directory / MANIFEST).read_text("utf-8", "replace"))
    except FileNotFoundError:
        return None


def read_slot_map(directory: Path) -> tuple[Ranges, ...] | None:
    """The slots of each shard; None: as at the first start. Raises LayoutError, OSError."""
    try:
        return Manifest.parse((directory / SLOT_MAP).read_text("utf-8", "replace"), SLOT_MAP).shards
    except FileNotFoundError:
        return None


def slot_map(slots: Sequence[Ranges], began: int = 0) -> str:
    """The text of the file that says so. `began`: with so many shards, if not with these."""
    return Manifest(tuple(slots), others=(f"{BEGAN} {began}",) if began else ()).text()


def read_began(directory: Path) -> int:
    """How many shards the logs are named after; 0: as many as there are in the map of the slots.

    Raises LayoutError, OSError.
    """
    try:
        lines = (directory / SLOT_MAP).read_text("utf-8", "replace").splitlines()
    except FileNotFoundError:
        return 0
    for line in lines:
        word, _, number = line.partition(" ")
        if word == BEGAN:
            if not _is_number(number) or not int(number):
                raise LayoutError(f"{SLOT_MAP} is broken: {line!r}")
            return int(number)
    return 0


def note_moved(directory: Path, second: int, slots: Iterable[Sequence[int]]) -> None:
    """Slots are about to leave their shards: (first, last, shard). Raises OSError."""
    lines = [b"%d %d %d-%d\n" % (second, shard, first, last) for first, last, shard in slots]
    with (directory / MOVED_SLOTS).open("a+b") as file:
        end = file.seek(0, os.SEEK_END)
        file.seek(max(end - 1, 0))
        if file.read() not in (b"", b"\n"):
            file.seek(0)
            file.truncate(len(_whole_lines(file.read())))
        file.write(b"".join(lines))


def sync_moved(directory: Path) -> None:
    """Make what `note_moved` has written last. Raises OSError."""
    sync_file(directory / MOVED_SLOTS)
    sync_directory(directory)


def _whole_lines(data: bytes) -> bytes:
    """Without the beginning of a line that a full disk, or the end of the server, has cut off."""
    return data[: data.rfind(b"\n") + 1]


def _read_moved(path: Path) -> list[tuple[int, int, Ranges, str]]:
    """(second, shard, its slots, the line) of each change. Raises LayoutError, OSError."""
    found = []
    text = _whole_lines(path.read_bytes()).decode("ascii", "replace")
    for line in text.splitlines(keepends=True):
        match line.split():
            case [second, shard, ranges] if _is_number(second) and _is_number(shard):
                slots = _parse_ranges(ranges, line, MOVED_SLOTS)
                found.append((int(second), int(shard), slots, line))
            case _:
                raise LayoutError(f"{MOVED_SLOTS} is broken: {line!r}")
    return found


def forget_moved(directory: Path, second: int) -> None:
    """Nobody goes back to before that second any more: the logs begin later.

    Raises LayoutError, OSError.
    """
    path = directory / MOVED_SLOTS
    if path.exists():
        kept = [line for moved, _, _, line in _read_moved(path) if moved >= second]
        if kept:
            replace_file(path, "".join(kept))
        else:
            path.unlink()


def go_back(directory: Path, second: int) -> None:
    """Have the map as it was at the end of that second. Raises LayoutError, OSError."""
    path = directory / MOVED_SLOTS
    slots = read_slot_map(directory)
    if slots is None or not path.exists():
        return
    owners = [0] * SLOTS
    for shard, ranges in enumerate(slots):
        for first, last in ranges:
            owners[first : last + 1] = [shard] * (last + 1 - first)
    moved = _read_moved(path)
    while moved and moved[-1][0] > second:
        _, shard, ranges, line = moved.pop()
        if shard >= len(slots):
            raise LayoutError(f"slots {line.split()[2]} were in shard {shard}, which has gone")
        for first, last in ranges:
            owners[first : last + 1] = [shard] * (last + 1 - first)
    masks = [bytes(owner == shard for owner in owners) for shard in range(len(slots))]
    replace_file(directory / SLOT_MAP, slot_map([ranges_in(mask) for mask in masks]))
    path.write_text("".join(line for _, _, _, line in moved), "ascii")


def keep_logged_map(directory: Path) -> None:
    """From now on slots may move without the logs. Raises OSError."""
    path = directory / SLOT_MAP
    replace_file(directory / LOGGED_MAP, path.read_text("utf-8") if path.exists() else "")


def restore_logged_map(directory: Path) -> None:
    """The logs are loaded: slots are where they were then. Raises OSError."""
    kept = directory / LOGGED_MAP
    if not kept.exists():
        return
    if not kept.stat().st_size:  # none had moved
        (directory / SLOT_MAP).unlink(missing_ok=True)
        kept.unlink()
        sync_directory(directory)
    else:
        put_in_place(kept, directory / SLOT_MAP)


def copy_slot_map(source: Path, target: Path) -> None:
    """Have the same map in another directory, and where slots were before. Raises OSError."""
    for name in (SLOT_MAP, MOVED_SLOTS):
        try:
            text = (source / name).read_text("utf-8", "replace")
        except FileNotFoundError:
            (target / name).unlink(missing_ok=True)
        else:
            replace_file(target / name, text)


def shard_directory(directory: Path, index: int, shards: int) -> Path:
    """Where a shard keeps its files."""
    return directory if shards == 1 and index == 0 else directory / f"shard-{index}"


def unfinished(saving: int) -> str:
    """The name of a shard's file until its saving counts."""
    return f"temp-{saving}.rdb"


def replace_file(path: Path, text: str) -> None:
    """Write a small file so that it is there as a whole or not at all. Raises OSError."""
    put_in_place(write_beside(path, text), path)


def write_beside(path: Path, text: str) -> Path:
    """Have what is to take the place of a file on the disk. Raises OSError."""
    temporary = path.with_name(f"temp-{path.name}")
    with temporary.open("wb") as file:
        file.write(text.encode())
        file.flush()
        os.fsync(file.fileno())
    return temporary


def put_in_place(temporary: Path, path: Path) -> None:
    """Let what `write_beside` has written be the file. Raises OSError."""
    os.rename(temporary, path)
    sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Make names that have changed there last. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def sync_file(path: Path) -> None:
    """Make what somebody has written there last. Raises OSError."""
    with path.open("rb") as file:
        os.fsync(file.fileno())


def sync_below(directory: Path) -> None:
    """Make all files of a directory last, and of those in it. O(bytes). Raises OSError."""
    for folder, _, names in os.walk(directory):
        for name in names:
            sync_file(Path(folder, name))
        sync_directory(Path(folder))


def link_or_copy(source: Path | str, target: Path | str) -> None:
    """Have a file that changes no more there, too: itself, not a link that leads to it.

    It is copied if it can't have two names, as on two file systems. Raises OSError.
    """
    path = os.path.realpath(source)
    try:
        os.link(path, target)
    except OSError:
        shutil.copy2(path, target)


def commit(directory: Path, name: str, manifest: Manifest) -> None:
    """Let the saving that the manifest names count: all its files are on disk.

    Raises OSError, also if somebody has deleted one of them: then the one before still counts.
    """
    for index in range(len(manifest.shards)):
        (directory / f"shard-{index}" / unfinished(manifest.saving)).stat()
    replace_file(directory / MANIFEST, manifest.text())
    settle(directory, name)


def commit_plain(directory: Path) -> None:
    """The plain file of one shard counts, and no file of several does. Raises OSError."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(directory / MANIFEST)
        sync_directory(directory)


def settle(directory: Path, name: str) -> Manifest | None:
    """Finish the saving that counts, and forget those that never will. Raises LayoutError, OSError.

    `name` is that of the shards' files (dbfilename).
    """
    manifest = read_manifest(directory)
    if manifest is None:
        return None
    for index in range(len(manifest.shards)):
        folder = directory / f"shard-{index}"
        finished = folder / unfinished(manifest.saving)
        if finished.exists():
            os.rename(finished, folder / name)
            sync_directory(folder)
        for left in folder.glob("temp-*.rdb"):
            left.unlink()
    return manifest


@dataclass(frozen=True, slots=True)
class Source:
    """A file that a shard loads keys from; `whole`: none of them is another's."""

    path: Path
    whole: bool


def sources(directory: Path, name: str, slots: Sequence[Ranges], index: int) -> list[Source]:
    """Where a shard finds its keys; `slots`: those of each shard. Raises LayoutError, OSError.

    A shard may want the keys of an open slot besides, which is in two files then.
    """
    manifest = read_manifest(directory)
    if manifest is None:
        plain = directory / name
        return [Source(plain, len(slots) == 1)] if plain.exists() else []
    if manifest.saving == 0:
        return []
    found = []
    for number, ranges in enumerate(manifest.shards):
        if _overlap(ranges, slots[index]):
            path = directory / f"shard-{number}" / name
            if not path.exists():
                raise LayoutError(f"{MANIFEST} names {path}, which is not there")
            found.append(Source(path, ranges == slots[index]))
    return found


@contextlib.contextmanager
def open_snapshot(directory: Path, name: str) -> Iterator[Sequence[BinaryIO]]:
    """The files of the snapshot that counts: all of one, though the next one replaces them.

    `name` is dbfilename. Raises LayoutError, OSError.
    """
    with contextlib.ExitStack() as files:
        manifest = read_manifest(directory)
        while True:
            found = [
                files.enter_context(file) for file in _open_counting(directory, name, manifest)
            ]
            before, manifest = manifest, read_manifest(directory)
            if manifest == before:
                break
            files.close()
        yield found


def _open_counting(directory: Path, name: str, manifest: Manifest | None) -> Iterator[BinaryIO]:
    """Open the files that this manifest names. Raises OSError."""
    if manifest is None:
        yield (directory / name).open("rb")
        return
    for index in range(len(manifest.shards)):
        folder = directory / f"shard-{index}"
        try:
            yield (folder / unfinished(manifest.saving)).open("rb")
        except FileNotFoundError:  # it has its final name
            yield (folder / name).open("rb")


def _overlap(some: Ranges, others: Ranges) -> bool:
    return any(a <= d and c <= b for a, b in some for c, d in others)


def ranges_in(mask: bytes | None) -> Ranges:
    """The slots whose byte there is not 0; None: all. O(slots)"""
    if mask is None:
        return ((0, SLOTS - 1),)
    found: list[tuple[int, int]] = []
    for slot in range(SLOTS):
        if mask[slot]:
            first = found.pop()[0] if found and found[-1][1] == slot - 1 else slot
            found.append((first, slot))
    return tuple(found)


def slots_mask(ranges: Iterable[tuple[int, int]]) -> bytes:
    """A byte for each slot, 1: it is one of these."""
    mask = bytearray(SLOTS)
    for first, last in ranges:
        mask[first : last + 1] = b"\1" * (last + 1 - first)
    return bytes(mask)


def ranges_of(slots: Sequence[Sequence[int]], shards: int) -> tuple[Ranges, ...]:
    """The slots of each shard, out of (first, last, shard)."""

    def own(index: int) -> Iterator[tuple[int, int]]:
        return ((first, last) for first, last, owner in sorted(map(tuple, slots)) if owner == index)

    return tuple(tuple(own(index)) for index in range(shards))
