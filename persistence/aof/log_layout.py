"""Locates the shards' AOFs, and replaces them all at once, atomically.

Each shard has a complete AOF of its own:

    one shard   dir/appendonlydir/              the same files and paths as redis-server
    more        dir/shard-N/appendonlydir/      each manifest names its shard

These paths normally start at `dir`; see `place_of` for the exceptions.

A crash must not leave some shards with new AOFs and others with old ones. So new AOFs are first
written in full, and then committed by a single rename. There are two such procedures.

To convert the AOFs to another shard count or to other key hashing rules, new ones are built beside
the old ones (shards/durability/resharding). After a crash at any step, `settle` cleans up or
resumes:

    dir/resharding/new      1. The new AOFs are built and fsynced here.
    dir/resharded/new       2. This rename commits them. The old AOFs then move to resharded/old.
    dir/resharded/moving    3. `new` is renamed to this, and each AOF in it moves into place.
    dir/before-resharding   4. The old AOFs are kept here until the shard count changes again.

To turn the AOF on, every shard does a "first rewrite":

1. The marker file dir/log-begins is created. While it exists, the AOFs may be stale, so startup
   loads them or the snapshot, whichever is newer (recency.py).
2. Every shard writes its base file.
3. The marker is renamed to dir/log-begun, which commits all the new AOFs.
4. The new manifests are installed. AOFs from another shard count move to dir/before-resharding.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final
from urllib.parse import quote, unquote_to_bytes

from persistence.aof.manifest import Manifest, write
from persistence.aof.signpost import has_only_signposts, is_signpost, leave_signpost
from persistence.files.disk import make_directory, rename_file
from persistence.files.disk import replace_file as replace_bytes
from persistence.files.durable import count_step, replace_file, sync_directory
from persistence.files.layout import LayoutError, parse_groups, shard_directory, shard_folders
from persistence.files.slot_files import (
    LOGGED_MAP,
    SLOT_MAP,
    read_began,
    read_resized_groups,
    read_slot_map,
    slot_map,
)
from protocol.settings.key_groups import NO_GROUPS, KeyGroups

BEING_MADE: Final = "resharding"
COUNTS: Final = "resharded"
BEFORE: Final = "before-resharding"
BEGINS: Final = "log-begins"
BEGUN: Final = "log-begun"
ELSEWHERE: Final = "log-elsewhere"
NESTED: Final = "shards"
OWN_NOTE: Final = "."
"""Starts the pointer to appendonlydir/shards that releases up to 0.10.0 wrote. It is ignored."""
OWNER: Final = re.compile(r"shard \d+ of (\d+)(?: key-groups (\S+))?")


def log_directory(directory: Path, folder: str, index: int, shards: int) -> Path:
    """Return the AOF directory of shard `index` out of `shards`. `folder` is appenddirname."""
    return shard_directory(directory, index, shards) / folder


def owner_of(index: int, shards: int, groups: KeyGroups = NO_GROUPS) -> str:
    """Return the text by which an AOF manifest identifies its shard, such as "shard 1 of 3".

    Any key group rules in `groups` are appended. Return "" for a single shard, so that the manifest
    matches redis-server's.
    """
    if shards <= 1 and not index:
        return ""
    # For example, "shard 1 of 2 key-groups bull:=2". Versions without key groups reject this text,
    # which stops them from deleting keys that seem to be on the wrong shard.
    return f"shard {index} of {shards}" + (f" key-groups {groups.encode()}" if groups else "")


def groups_of(manifest: Manifest) -> KeyGroups:
    """Return the key groups that an AOF manifest records, or NO_GROUPS. Raises LayoutError.

    Key groups are rules that give keys an implied hash tag by prefix.
    """
    owner = OWNER.fullmatch(manifest.owner)
    return parse_groups(owner[2], "An AOF manifest") if owner and owner[2] else NO_GROUPS


def groups_of_logs(
    directory: Path, folder: str, shards: int, read: Callable[[Path], Manifest]
) -> KeyGroups:
    """Return the key groups (implied hash tag rules) with which the shards' AOFs were written.

    `folder` is appenddirname, and `read` returns the manifest of an AOF directory. Raises
    LayoutError if the AOFs disagree, and whatever `read` raises.
    """
    manifests = (read(log_directory(directory, folder, index, shards)) for index in range(shards))
    found = {groups_of(manifest) for manifest in manifests if manifest.parts}
    if len(found) > 1:
        raise LayoutError(
            f"The AOF files in {directory}/shard-* were written with different key groups: "
            f"{'; '.join(sorted(map(str, found)))}"
        )
    return found.pop() if found else NO_GROUPS


def nested_root(directory: Path, folder: str) -> Path:
    return directory / folder / NESTED


def has_shard_logs(directory: Path, folder: str) -> bool:
    return any(any((one / folder).glob("*.manifest")) for one in shard_folders(directory))


def root_in(directory: Path, folder: str = "") -> Path:
    """Return `directory`/`folder`/shards if the AOFs have moved there, or else `directory`.

    They move when a server grows from one shard to several (see nesting.py). `folder` is
    appenddirname, or "" to try every subdirectory.
    """
    for root in [nested_root(directory, folder)] if folder else directory.glob(f"*/{NESTED}"):
        manifests = list(root.parent.glob("*.manifest")) if root.is_dir() else []
        # A real manifest in `folder` or in shard-N takes precedence over the moved AOFs.
        is_sealed = all(map(is_signpost, manifests)) if manifests else (root / SLOT_MAP).exists()
        if is_sealed and not has_shard_logs(directory, root.parent.name):
            return root
    return directory


def place_of(directory: Path) -> Path:
    """Return the directory that holds the AOFs of a server whose `dir` is `directory`.

    That is usually `directory` itself. But CONFIG SET dir leaves the AOFs in the old directory
    until the next rewrite, and `shards auto` can move them to appendonlydir/shards. Raises
    LayoutError, OSError.
    """
    return root_in(base_of(directory))


def base_of(directory: Path) -> Path:
    """Follow the "log-elsewhere" files from `directory` to the data directory with the AOFs.

    CONFIG SET dir writes such a file to point to the AOFs that it leaves behind. If there is none,
    return `directory`. Raises LayoutError, OSError.
    """
    note = directory / ELSEWHERE
    try:
        origin, _, name = os.fsdecode(note.read_bytes()).removesuffix("\n").partition(" ")
    except FileNotFoundError:
        return directory
    if origin == OWN_NOTE:
        return directory
    if _is_copy(directory, origin):  # two servers would write to the same AOFs
        problem = f"This directory is a copy and needs its own AOF files. Copy them from {name}"
    elif not Path(name).is_dir():
        problem = "That directory does not exist. Restore it"
    else:
        return base_of(Path(name))
    raise LayoutError(
        f"{note} points to AOF files in {name}. {problem}, or delete {note} to start with the "
        "data in this directory"
    )


def _is_copy(directory: Path, origin: str) -> bool:
    """Return whether `directory` is a copy of the directory `origin`, a URL-quoted path.

    It is if `origin` still exists and is a different directory. A rename or symlink is not a copy.
    """
    if origin.isdecimal():  # earlier releases recorded nothing but the inode
        return origin != str(directory.stat().st_ino)
    original = Path(os.fsdecode(unquote_to_bytes(os.fsencode(origin))))
    return original.exists() and original.resolve() != directory.resolve()


def write_pointer(directory: Path, place: Path) -> None:
    """Make a server that starts in `directory` load the AOFs in `place`. Raises OSError.

    This stores the path `place` in a file named "log-elsewhere" in `directory`.
    """
    note = b"%b %b\n" % (quote(os.fsencode(directory.resolve())).encode(), os.fsencode(place))
    replace_bytes(directory / ELSEWHERE, note)


def remove_pointer(directory: Path) -> None:
    """Delete the file `log-elsewhere`, which points to AOFs in another directory, if it exists.

    Startup then uses the AOFs in `directory`. Raises OSError.
    """
    if (directory / ELSEWHERE).exists():
        (directory / ELSEWHERE).unlink()
        with contextlib.suppress(OSError):  # the file is removed either way
            sync_directory(directory)


def shards_of_logs(
    directory: Path, folder: str, shards: int, read: Callable[[Path], Manifest]
) -> int:
    """Return the shard count that the stored AOFs were written with, or 0 if there are none.

    `folder` is appenddirname, and `shards` is the server's own shard count. `read` returns the
    manifest of an AOF directory. Raises LayoutError, and whatever `read` raises.
    """
    # A single-shard server prefers an unsharded AOF to any that are left in shard-N.
    if shards == 1 and read(directory / folder).parts:
        return 1
    counts = set()
    for log in sorted(directory.glob(f"shard-*/{folder}")):
        manifest = read(log)
        if manifest.parts:
            owner = OWNER.fullmatch(manifest.owner)
            if owner is None:
                raise LayoutError(f"The AOF manifest in {log} does not name its shard")
            counts.add(int(owner[1]))
    if len(counts) > 1:
        raise LayoutError(
            f"The AOF files in {directory}/shard-* were written with different shard counts: "
            f"{', '.join(map(str, sorted(counts)))}"
        )
    if counts:
        return counts.pop()
    plain = read(directory / folder)
    return int(bool(plain.parts) or (directory / plain.name).is_file())


def active_aofs(
    directory: Path, folder: str, shards: int, read: Callable[[Path], Manifest]
) -> tuple[list[Path], int]:
    """Return each shard's AOF directory, and the shard count that these paths are based on.

    For example, a server that grew from 2 shards to 3 while running has three directories, but the
    count is 2 until it restarts. The arguments and exceptions are those of `shards_of_logs`;
    `shards` may be 0 if unknown.
    """
    slots = LOGGED_MAP if (directory / LOGGED_MAP).exists() else SLOT_MAP
    if began := read_began(directory, slots):  # resized online, and not restarted since
        count = len(read_slot_map(directory, slots) or ())
    else:
        count = began = shards_of_logs(directory, folder, shards, read)
    return [log_directory(directory, folder, index, began) for index in range(count)], began


def mark_first_rewrite(directory: Path, manifests: Iterable[Path]) -> None:
    """Create the marker file `log-begins` in `directory`, to flag new AOFs as incomplete.

    The file lists the `manifests` of those AOFs. It stays until every shard has written its first
    base file. Raises OSError.
    """
    next_of(directory / LOGGED_MAP).unlink(missing_ok=True)
    replace_file(directory / BEGINS, _listing(directory, manifests))
    (directory / BEGUN).unlink(missing_ok=True)


def commit_detached(directory: Path, manifests: Iterable[Path], slots: str) -> None:
    """Commit a BGREWRITEAOF that ran under `appendonly no`, together with its slot map.

    `manifests` has the path of each shard's manifest, and `slots` is the text of the slot map. Call
    `install_first_rewrite` afterwards to move the files into place. Raises OSError.
    """
    # The old AOF may have a different map, and loading a base file with the wrong map deletes keys.
    # So the map is only staged here, and writing log-begun commits it with the manifests.
    replace_file(next_of(directory / LOGGED_MAP), slots)
    replace_file(directory / BEGUN, _listing(directory, manifests))


def _listing(directory: Path, manifests: Iterable[Path]) -> str:
    """Return the text of the marker file log-begins or log-begun, which lists `manifests`."""
    return "".join(f"0 0 {path.relative_to(directory)}\n" for path in manifests)


def unmark_first_rewrite(directory: Path) -> None:
    """Delete the marker files log-begins and log-begun. Raises OSError.

    They track a rewrite that creates the AOFs from scratch, as when the AOF is enabled. Call this
    once the new AOFs are installed or abandoned.
    """
    notes = [path for path in (directory / BEGINS, directory / BEGUN) if path.exists()]
    for path in notes:
        path.unlink()
    if notes:
        sync_directory(directory)


def has_all_bases(directory: Path) -> bool:
    """Return False if the initial AOF rewrite has begun but has not been committed, else True.

    That rewrite creates the first base file of every shard's AOF. Raises OSError.
    """
    return not (directory / BEGINS).exists()


def commit_first_rewrite(directory: Path) -> None:
    """Commit the rewrite that creates new AOFs in `directory`, for all shards at once.

    Every shard must already have written its base file and its ".next" manifest. Raises OSError.
    """
    rename_file(directory / BEGINS, directory / BEGUN)


def install_first_rewrite(directory: Path) -> None:
    """Install the manifests of newly created AOFs, and move obsolete AOFs aside.

    This completes `commit_first_rewrite` or `commit_detached`. It does nothing if no such commit is
    waiting in `directory`. Raises OSError.
    """
    try:
        lines = (directory / BEGUN).read_text().splitlines()
    except FileNotFoundError:
        return
    manifests = [directory / line.split(" ", 2)[2] for line in lines]
    for path in manifests:
        if next_of(path).exists():
            rename_file(next_of(path), path)
            count_step()
    logs = {path.parent for path in manifests}
    for folder in {log.name for log in logs}:
        for log in (directory / folder, *directory.glob(f"shard-*/{folder}")):
            if log.is_dir() and log not in logs:  # from another shard count
                retire(directory, log)
        leave_signpost(directory / folder, directory / BEFORE / folder)
    slots = next_of(directory / LOGGED_MAP)
    if slots.exists():  # copied, because this step may be repeated after a crash
        replace_file(directory / LOGGED_MAP, slots.read_text("utf-8"))
    else:
        (directory / LOGGED_MAP).unlink(missing_ok=True)
    (directory / BEGUN).unlink()
    sync_directory(directory)
    slots.unlink(missing_ok=True)


def next_of(manifest: Path) -> Path:
    """Return the path of the ".next" file that replaces `manifest` when a rewrite commits."""
    return manifest.with_name(f"{manifest.name}.next")


def strays(log: Path, manifest: Manifest) -> list[Path]:
    """Return the targets of any symlinks among the AOF files that `manifest` lists.

    `log` is the AOF directory. Such symlinks remain after a rewrite fails to move the AOF to
    another directory.
    """
    paths = [log / part.name for part in manifest.parts]
    return [path.readlink() for path in paths if path.is_symlink()]


def retire(directory: Path, log: Path) -> None:
    """Move the obsolete AOF directory `log` into `directory`/before-resharding.

    The AOF is not deleted, because a wrong slot map could make it only seem obsolete.
    """
    kept = directory / BEFORE / log.relative_to(directory)
    if has_only_signposts(log):  # it has no data, and would overwrite the real AOF in `kept`
        shutil.rmtree(log)
    elif log.is_dir():
        shutil.rmtree(kept, ignore_errors=True)
        kept.parent.mkdir(parents=True, exist_ok=True)
        shutil.move(log, kept)  # shard-N may be another mount
        sync_directory(kept.parent)
        sync_directory(log.parent)


def rename_to_shard_count(directory: Path, folder: str, read: Callable[[Path], Manifest]) -> None:
    """Update the AOFs' paths and manifests to the shard count in the slot map. Idempotent.

    Adding or removing shards at run time renames no AOFs, so the next start calls this before it
    reads them. `folder` is appenddirname, and `read` returns the manifest of an AOF directory.
    Raises LayoutError, OSError, and whatever `read` raises.
    """
    slots, began = read_slot_map(directory), read_began(directory)
    if slots is None or not began:
        return
    shards = len(slots)
    source, target = (log_directory(directory, folder, 0, count) for count in (began, shards))
    # An earlier start may have moved `source` already, as a disabled AOF's map keeps its `began`.
    if source != target and source.is_dir() and not has_only_signposts(source):
        retire(directory, target)  # left over from an earlier server
        _move(source, target)
    for log in (place / folder for place in shard_folders(directory)):
        index = int(log.parent.name.removeprefix("shard-"))
        if index < shards:
            continue
        manifest = read(log)
        if manifest.owner == owner_of(index, began, groups_of(manifest)):
            retire(directory, log)  # all its keys are in other shards
    for index in range(shards):
        log = log_directory(directory, folder, index, shards)
        manifest = read(log)
        groups = groups_of(manifest) if manifest.owner else read_resized_groups(directory)
        if manifest.parts and manifest.owner != owner_of(index, shards, groups):
            manifest.owner = owner_of(index, shards, groups)
            write(log, manifest)
    replace_file(directory / SLOT_MAP, slot_map(slots))
    if began == 1:
        leave_signpost(source, target)


def settle(directory: Path) -> None:
    """Finish a committed resharding, or discard an uncommitted one. Raises OSError."""
    shutil.rmtree(directory / BEING_MADE, ignore_errors=True)
    counts = directory / COUNTS
    if not counts.is_dir():
        return
    new, moving = counts / "new", counts / "moving"
    if new.is_dir():
        folders = {log.name for log in _logs(new)}
        for log in _logs(directory):
            if log.name in folders:
                _move(log, counts / "old" / log.relative_to(directory))
        rename_file(new, moving)
    if moving.is_dir():
        for log in _logs(moving):
            _move(log, directory / log.relative_to(moving))
        for shard in moving.iterdir():
            shard.rmdir()
        moving.rmdir()
    for old in (counts / "old").glob("*"):
        leave_signpost(directory / old.name, old)
    shutil.rmtree(directory / BEFORE, ignore_errors=True)
    rename_file(counts, directory / BEFORE)


def commit(directory: Path) -> None:
    """Commit a resharding: replace the old AOFs with the newly built ones. Raises OSError.

    The new AOFs are in the subdirectory "resharding" of `directory`.
    """
    made = directory / BEING_MADE
    for folder in (made / "new", *(made / "new").glob("shard-*"), made):
        sync_directory(folder)
    rename_file(made, directory / COUNTS)
    settle(directory)


def _logs(directory: Path) -> Iterator[Path]:
    """Yield the subdirectories of the data directory, any of which may hold an AOF.

    For a shard-N directory, yield its own subdirectories instead.
    """
    for path in sorted(directory.iterdir()):
        if path.is_dir() and re.fullmatch(r"shard-\d+", path.name):
            yield from sorted(log for log in path.iterdir() if log.is_dir())
        elif path.is_dir():
            yield path


def _move(source: Path, target: Path) -> None:
    """Move a directory durably, creating the parents of `target` if necessary."""
    for parent in reversed(target.parents):
        make_directory(parent)
    rename_file(source, target)
    sync_directory(source.parent)
