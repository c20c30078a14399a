"""Tracks which directory holds the AOF, and decides whether startup loads it.

The AOF is normally in `dir`, but CONFIG SET dir separates the two for a while:

1. As in Redis, the AOF stays in the old directory. The new `dir` gets a pointer file that names the
   old one, and the server keeps both locked.
2. The next rewrite creates the AOF in the new `dir`. Now the old directory gets the pointer file.

So, unlike Redis, the server finds its AOF whether it restarts with the old `dir` or the new one.
"""

from __future__ import annotations

import asyncio
import contextlib
import glob
import shlex
import time
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from actors.system.disk_queue import DATA_DISK
from persistence.aof import log_layout, nesting
from persistence.aof.manifest import ManifestError
from persistence.aof.recency import (
    Newer,
    is_outdated,
    outrank_snapshot,
    record_end,
    which_is_newer,
)
from persistence.aof.signpost import is_signpost
from persistence.aof.skipped import drop_copy, keep_copy
from persistence.aof.stored import AofName, stored_names, unfinished_change
from persistence.directory import Names
from persistence.files import layout, replacement, slot_files, snapshot_set, superseded
from persistence.files.durable import sync_directory
from persistence.files.mode_file import has_mode
from persistence.files.ownership import POLL_SECONDS, DirectoryInUse, DirectoryLocks, Patterns
from persistence.files.renaming import Rename
from persistence.files.unloaded import AOF, MARKER, RDB, DataFiles, is_restored
from router.common.log import logger
from router.config import Config
from router.control.durability.aof import precedence
from router.control.durability.snapshots.restoring import (
    require_copy,
    set_aside_snapshot,
    settle_copy,
)
from router.control.durability.startup import release_space

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

RDB_NOT_LOADED: Final = (
    "The snapshot in %s was not loaded because appendonly is yes. A copy is kept in %s. To load it "
    "instead of the current data, stop the server, run `%s`, and start again"
)
AOF_NOT_LOADED: Final = (
    "The AOF in %s is restored or may be newer than the snapshot, but was not loaded because "
    "appendonly is no. To load it, restart with --appendonly yes. CONFIG SET appendonly yes "
    "overwrites it"
)
AOF_KEPT: Final = (
    "A copy of that AOF is kept in %s. To load it once the original is overwritten, stop the "
    "server, run `%s`, and start again"
)
SHARED: Final = "Another server is using %s too. Give each its own directory"
TAKE_BACK_SECONDS_MAX: Final = 3.0
"""How long to wait for the new server of a failed upgrade to exit and release its locks."""


class AofLocation:
    """Finds, locks and tracks the directory that holds all shards' AOFs and their slot map."""

    def __init__(self, config: Config, *, is_successor: bool = False) -> None:
        self._config = config
        self._is_inherited = is_successor  # in an upgrade, a locked directory is not an error
        self._elsewhere: Path | None = None
        self._nested: set[Path] = set()  # directories whose AOF is nested (persistence/aof/nesting)
        self._starts: set[Path] = set()  # directories in which the server may restart
        self.is_on_at_start = False  # whether the next start would have the AOF on
        self._locks = DirectoryLocks()
        self.is_loaded = False  # startup loads the AOF
        self.is_restored = False  # that AOF is from `shardctl restore`, and has yet to be served
        # The data files that startup skipped, and their fingerprint at that time.
        self._unloaded: tuple[DataFiles, str] | None = None

    @property
    def base(self) -> Path:
        """The data directory that holds the AOF, or will hold it once it is created.

        This is `dir`, unless CONFIG SET dir has left the AOF in another directory.
        """
        return self._elsewhere or Path(self._config["dir"])

    @property
    def path(self) -> Path:
        """The directory under which the AOF files are stored.

        This is normally the data directory, `self.base`. In the nested layout, which keeps all
        shards' files inside appenddirname (see `nest`), it is a subdirectory of appenddirname.
        """
        base = self.base
        return log_layout.nested_root(base, self._name.folder) if base in self._nested else base

    @property
    def home(self) -> Path:
        """The directory under which the next rewrite will store the AOF files.

        Unlike `path`, it reflects CONFIG SET dir at once.
        """
        directory = Path(self._config["dir"])
        if self._nested.isdisjoint((self.base, directory)):
            return directory
        return log_layout.nested_root(directory, self._name.folder)

    @property
    def _name(self) -> AofName:
        return AofName(self._config["appenddirname"], self._config["appendfilename"])

    @property
    def _names(self) -> Names:
        return Names(self._config["dbfilename"], *self._name)

    @property
    def awaits_nesting(self) -> bool:
        """Whether the AOF has yet to move to the layout that keeps all its files in appenddirname.

        `nest` makes that move, which must happen before several shards write an AOF.
        """
        return has_mode() and self.base not in self._nested

    def nest(self) -> None:
        """Move the AOF to appenddirname/shards if needed, before the server gets more shards.

        This blocks on disk I/O, so call it through `DATA_DISK.run`. Afterwards, send the new
        `self.path` to the shards. Raises OSError.
        """
        base = self.base
        if self.awaits_nesting and nesting.can_nest(base, self._name):
            try:
                nesting.nest(base, self._name)
            finally:  # `nesting.nest` may have failed after its commit
                self._find_nested(base)
            logger.info("The AOF files of all shards are now in %s", self.path)

    def unnest(self) -> None:
        """Move the AOF from appenddirname/shards back to appenddirname, where Redis keeps it.

        Call this when a single-shard server starts, before the shard loads its data. If the move
        fails, the files stay where they are.
        """
        if self.is_loaded and (base := self.base) in self._nested:
            with contextlib.suppress(OSError):
                nesting.unnest(base, self._name)
            self._find_nested(base)

    def _find_nested(self, base: Path) -> None:
        if log_layout.root_in(base, self._name.folder) == base:
            self._nested.discard(base)
        else:
            self._nested.add(base)
            nesting.tidy(base, self._name)

    def follow_rename(self, rename: Rename) -> None:
        self._elsewhere = self._elsewhere and rename(self._elsewhere)
        self._starts = set(map(rename, self._starts))
        self._nested = set(map(rename, self._nested))
        if self._unloaded is not None:
            files, fingerprint = self._unloaded
            self._unloaded = replace(files, directory=rename(files.directory)), fingerprint

    def claim(self) -> None:
        """Lock `dir` at startup, before anything in it changes. Raises DirectoryInUse."""
        self._claim(Path(self._config["dir"]), exclusive=self._persists({}))

    def _claim(self, directory: Path, *, exclusive: bool) -> None:
        if not self._is_inherited:
            self._locks.claim(directory, self._patterns({}), exclusive=exclusive)
        elif not self._locks.lock(directory, exclusive=exclusive):
            logger.warning(SHARED, directory)

    def claim_for(self, changes: ConfigValues) -> None:
        """Lock the data directory that will be used once the CONFIG SET `changes` take effect.

        Afterwards, the caller must call `hold` to unlock the directories that are not in use.
        Raises DirectoryInUse.
        """
        directory = Path(changes.get("dir", self._config["dir"]))
        if "dir" in changes or changes.get("appendonly") or changes.get("save"):
            names, exclusive = self._patterns(changes), self._persists(changes)
            self._locks.claim(directory, names, exclusive=exclusive, may_wait=False)
        if "dir" in changes and log_layout.root_in(directory, self._name.folder) != directory:
            self._nested.add(directory)

    def _persists(self, changes: ConfigValues) -> bool:
        has_aof = changes.get("appendonly", self._config["appendonly"])
        return bool(has_aof or changes.get("save", self._config["save"]))

    def _patterns(self, changes: ConfigValues) -> Patterns:
        config = self._config
        snapshot = changes.get("dbfilename", config["dbfilename"])
        return Patterns.exactly(snapshot, config["appenddirname"], config["appendfilename"])

    def hold(self) -> bool:
        """Lock `dir` and the AOF's directory, and release our locks on any previous ones.

        Return False if another process has locked either of the two.
        """
        directories = {Path(self._config["dir"]), self.base}
        locked = [self._locks.lock(one, exclusive=self._persists({})) for one in directories]
        self._locks.keep_only(directories)
        return all(locked)

    def let_go(self) -> None:
        """Release the directory locks, so that the new server of an upgrade can take over."""
        self._locks.keep_only()

    async def take_back(self) -> None:
        """Lock `dir` and the AOF's directory again after a failed upgrade.

        The new server may still hold the locks, so retry for up to TAKE_BACK_SECONDS_MAX. After
        that, log a warning and continue without them.
        """
        deadline = time.monotonic() + TAKE_BACK_SECONDS_MAX
        while not self.hold():
            if time.monotonic() > deadline:
                logger.warning(SHARED, self.base)
                return
            await asyncio.sleep(POLL_SECONDS)

    def keep_start(self) -> None:
        """Remember the current `dir` as one that a restarted server may use.

        Call this at startup and after CONFIG REWRITE. If the AOF moves later, each remembered
        directory gets a file that points to the new location.
        """
        self._starts.add(Path(self._config["dir"]))
        self.is_on_at_start = bool(self._config["appendonly"])

    def find(self) -> None:
        """Locate the AOF at startup, and decide whether to load it. Raises LayoutError, OSError."""
        self.is_loaded = bool(self._config["appendonly"])
        self.keep_start()
        self.claim()
        directory, name = Path(self._config["dir"]), self._names.dbfilename
        replacement.finish(directory)
        self.is_restored = self._has_restored_aof(directory)
        self.is_loaded |= self.is_restored
        if self.awaits_snapshot:
            logger.info("Loading the restored AOF, and saving a snapshot because appendonly is no")
            set_aside_snapshot(directory, name)
        if self.is_loaded:
            self._find_elsewhere()
            nesting.require_root(self.base, self._name)
        self._find_nested(self.base)
        log_layout.install_first_rewrite(self.path)
        if self.is_loaded and not self.is_restored:
            self.is_loaded = self._counts() and not self._prefers_snapshot()
        # In an upgrade, the previous server has just served and saved the shards' files.
        if not (self.is_loaded or self._is_inherited) and self._config["rdb-merged-copy"]:
            require_copy(directory, name)
        settle_copy(directory, name)
        if not self.is_loaded:
            release_space(self.path, self._config)  # a crash leaves it reserved
            self.keep_logged_map(self.path)
        if self._config["appendonly"]:
            self._require_restored_name()
        if not self.awaits_snapshot:
            self._find_unloaded()
        if self.is_loaded:
            with contextlib.suppress(OSError, layout.LayoutError):
                self.outrank_snapshot()  # before the copy goes, which has the same effect
                drop_copy(Path(self._config["dir"]), self.path, self._name.folder)
            # An unfinished rewrite's marker would not match the AOF after new writes.
            log_layout.unmark_first_rewrite(self.path)
            slot_files.restore_logged_map(self.path)  # the map that the AOF was written with

    @property
    def awaits_snapshot(self) -> bool:
        """Whether startup loads the AOF only to save the restored data as a snapshot."""
        return self.is_restored and not self._config["appendonly"]

    def _has_restored_aof(self, directory: Path) -> bool:
        """Whether `shardctl restore` has left an AOF that is still unused. Raises LayoutError."""
        if not is_restored(directory):
            return False
        names = stored_names(root := log_layout.root_in(directory))
        if names and self._name not in names:
            raise self._other_names(names[0])
        return bool(names or unfinished_change(root))  # a conversion may have moved the files

    def _other_names(self, name: AofName) -> layout.LayoutError:
        return layout.LayoutError(
            f"The AOF restored to {self.path} has other names than this server's. "
            f"Start with {name}, or repeat shardctl restore with --force {self._name}"
        )

    def unmark_restored(self) -> None:
        """Make later starts choose their files by `appendonly` again. Raises OSError."""
        directory = Path(self._config["dir"])
        if self.awaits_snapshot:
            slot_files.keep_logged_map(self.path)
        (directory / MARKER).unlink()
        sync_directory(directory)
        self.is_restored = False

    def _prefers_snapshot(self) -> bool:
        """Return whether to load the snapshot and write a new AOF from it, and prepare for that."""
        directory, names = Path(self._config["dir"]), self._names
        if self._is_inherited:  # the AOF has what the previous server was serving
            return False
        try:
            is_only = self.path == directory and precedence.is_only_data(directory, names)
            if not is_only and not precedence.succeeds_aof(self.path, directory, names):
                return False
        except layout.LayoutError:  # a damaged snapshot must not keep an AOF from loading
            return False
        self._require_restored_name()
        if is_only:
            # The files that this start creates must not look like the traces of a lost AOF.
            DataFiles(directory, RDB, names.dbfilename).mark()
            logger.info("There is no AOF yet. Loading the snapshot, and creating the AOF from it")
        else:
            logger.warning(
                "The AOF was turned off before the snapshot was taken. Loading the snapshot, and "
                "creating a new AOF from it. The old AOF is kept in %s",
                keep_copy(directory, self.path, names.appenddirname, superseded.PREFIX),
            )
        return True

    def outrank_snapshot(self) -> None:
        """Make later starts prefer the AOF to the present snapshot. Raises LayoutError, OSError."""
        if is_outdated(*self._files()):
            outrank_snapshot(self.path, Path(self._config["dir"]), self._names.dbfilename)

    def unmark_snapshot(self) -> None:
        """Forget that the snapshot awaits loading, once a new AOF is being written from it."""
        directory = Path(self._config["dir"])
        if DataFiles(directory, RDB, str(self._config["dbfilename"])).is_marked():
            (directory / MARKER).unlink()

    @property
    def unloaded(self) -> str:
        """The kind of file, "rdb" or "aof", that startup skipped but the operator may want loaded.

        For example, startup skips a newer AOF if `appendonly` is no. The value is "" if there is
        no such file, or if it has changed since startup.
        """
        if self._unloaded is None:
            return ""
        files, fingerprint = self._unloaded
        return files.kind if files.fingerprint() == fingerprint else ""

    def _require_restored_name(self) -> None:
        """Raise LayoutError if a restored AOF does not match appenddirname and appendfilename.

        This can happen after `shardctl restore` into an empty directory, where it has to guess
        those names.
        """
        own = self._name
        if (self.path / MARKER).exists() and own not in (names := stored_names(self.path)):
            for name in names:
                if DataFiles(self.path, AOF, name.folder).is_marked():
                    raise self._other_names(name)

    def _find_unloaded(self) -> None:
        """Log a warning if startup is about to skip data that the operator probably wants.

        An example is a restored snapshot beside an AOF, which is ignored if `appendonly` is yes.
        """
        directory = Path(self._config["dir"])
        if self.is_loaded:
            skipped = DataFiles(directory, RDB, str(self._config["dbfilename"]))
            is_wanted = self._has_only_snapshot(directory)
            # The AOF loads regardless, or reports its own damage.
            with contextlib.suppress(OSError, layout.LayoutError, ManifestError):
                is_wanted |= snapshot_set.is_restored(directory, skipped.name)
                is_wanted |= is_outdated(*self._files())
                is_wanted |= precedence.is_behind_empty_aof(self.path, directory, self._names)
        else:
            skipped = DataFiles(self.path, AOF, str(self._config["appenddirname"]))
            newer = which_is_newer(*self._files()) if self._has_logs(self.path) else Newer.SNAPSHOT
            is_wanted = newer is not Newer.SNAPSHOT
        if skipped.is_marked():
            is_wanted = True
        # Otherwise see `unmark_restored` and `unmark_snapshot`.
        elif not self.is_restored and (self.is_loaded or not self._config["appendonly"]):
            for place in {directory, self.home}:
                with contextlib.suppress(OSError):
                    (place / MARKER).unlink()
        self._unloaded = (skipped, skipped.fingerprint()) if is_wanted else None
        if is_wanted and self.is_loaded:
            kept = superseded.keep_copy(directory, skipped.name)  # the next save replaces it
            logger.warning(
                RDB_NOT_LOADED, directory, kept, superseded.restoring(kept, skipped.name)
            )
        elif is_wanted:
            logger.warning(AOF_NOT_LOADED, directory)
            self._keep_skipped_aof(directory)

    def _keep_skipped_aof(self, directory: Path) -> None:
        try:
            kept = keep_copy(directory, self.path, self._name.folder)
        except OSError as error:  # the directory may be read-only on purpose
            logger.warning("Cannot keep a copy of that AOF: %s", error)
            return
        words = ["shardctl", "restore", str(kept), str(directory), "--force"]
        logger.warning(AOF_KEPT, kept, f"{shlex.join(words)} {self._name}")

    def _has_only_snapshot(self, directory: Path) -> bool:
        if self._has_logs(self.path) or (directory / self._config["appendfilename"]).exists():
            return False
        name = str(self._config["dbfilename"])
        return (directory / name).exists() or bool(snapshot_set.shard_files(directory, name))

    def _find_elsewhere(self) -> None:
        directory = Path(self._config["dir"])
        place = log_layout.base_of(directory)
        self._elsewhere = place if place != directory else None
        if place != directory:
            try:
                self._claim(place, exclusive=True)
            except DirectoryInUse:
                raise layout.LayoutError(
                    f"{directory / log_layout.ELSEWHERE} points to AOF files in {place}, which "
                    "another server is using. Start this server in its own directory, or delete "
                    "that file"
                ) from None
            logger.warning(
                "Using the AOF files in %s because dir was changed at run time. The next rewrite "
                "will move them to %s",
                place,
                directory,
            )

    @property
    def has_aof(self) -> bool:
        """Whether any AOF exists on disk here, even one that the server has not loaded.

        This includes AOFs written with another shard count, and the old single-file format.
        """
        return self._has_logs(self.path) or (self.path / self._config["appendfilename"]).exists()

    def _has_logs(self, directory: Path) -> bool:
        logs = f"{glob.escape(self._config['appenddirname'])}/*.manifest"
        paths = (path for where in (logs, f"shard-*/{logs}") for path in directory.glob(where))
        return not all(map(is_signpost, paths))

    def _counts(self) -> bool:
        """Return whether startup should load the AOF rather than the snapshot.

        If the server stopped during the first rewrite after `appendonly` was turned on, the new AOF
        is unusable. Startup then loads the previous AOF or the last snapshot, whichever is newer.
        """
        if log_layout.has_all_bases(self.path):
            return True
        if which_is_newer(*self._files()) is Newer.AOF:
            logger.warning(
                "The initial AOF rewrite did not finish. Loading the previous AOF, which is "
                "newer than the last snapshot"
            )
            return True
        logger.warning("The initial AOF rewrite did not finish. Loading the last snapshot instead")
        return False

    def _files(self) -> tuple[Path, str, str, Path, str]:
        """Return (AOF path, appenddirname, appendfilename, dir, dbfilename)."""
        folder, file, name = (
            str(self._config[one]) for one in ("appenddirname", "appendfilename", "dbfilename")
        )
        return self.path, folder, file, Path(self._config["dir"]), name

    def stay(self, directory: Path) -> None:
        """Keep the AOF in its current directory when CONFIG SET changes `dir` to `directory`.

        Call this just before the change. If the AOF is not in `directory`, a file written there
        points to it, so that a restart finds it.
        """
        place = self.base
        if Path(self._config["dir"]) != directory:
            self._forget_note()
        self._elsewhere = place if place != directory else None
        if self._elsewhere is not None:
            DATA_DISK.post(_note_place, directory, place)

    def _forget_note(self) -> None:
        """Delete the file in `dir` that points to the AOF's directory, if no longer needed."""

        def forget() -> None:
            # If `dir` has old AOF files, the pointer must stay, or a restart would load them.
            if not self._has_logs(directory):
                # Another server started there would follow the pointer, and use our AOF.
                with contextlib.suppress(OSError):
                    log_layout.remove_pointer(directory)

        directory = Path(self._config["dir"])
        # A directory in which this server may restart needs its pointer to find the AOF.
        if directory not in (self.base, *self._starts):
            DATA_DISK.post(forget)

    def leave(self, *, is_whole: bool) -> None:
        """Handle `appendonly` being turned off, so that the AOF can still be loaded later.

        `is_whole` means that the AOF has every write so far, so it is marked as newer than the
        snapshot. The disk I/O runs in the background.
        """
        self._forget_note()
        DATA_DISK.post(self._close_logs, self.path, is_whole=is_whole)
        if is_whole:
            DATA_DISK.post(record_end, *self._files())
        self._elsewhere = None

    def _close_logs(self, place: Path, *, is_whole: bool) -> None:
        """Finalize the AOF in the directory `place` after `appendonly` is turned off.

        `is_whole` means that the AOF has every write so far. This blocks on disk I/O.
        """
        with contextlib.suppress(OSError):  # the next start then creates a new AOF
            log_layout.install_first_rewrite(place)
            log_layout.unmark_first_rewrite(place)
            # Store the slot map with the AOF, so that it can be loaded after slots move. An
            # incomplete AOF keeps the map that it already has.
            if is_whole:
                slot_files.keep_logged_map(place)
            else:
                self.keep_logged_map(place)

    def keep_logged_map(self, place: Path) -> None:
        """Store the slot-to-shard map with the inactive AOF in `place`, unless it already has one.

        The AOF can then be loaded even after slots have moved to other shards. Raises OSError.
        """
        if self._has_logs(place) and not (place / slot_files.LOGGED_MAP).exists():
            slot_files.keep_logged_map(place)

    def move(self, root: Path) -> None:
        """Switch to the AOF that a finished rewrite has written to `root`. Raises OSError.

        `root` is the destination directory that was chosen when the rewrite began (see `home`).
        """
        before, directory = self.base, root
        if root.parts[-2:] == (self._name.folder, log_layout.NESTED):
            nesting.seal(directory := root.parent.parent, self._name)
        log_layout.remove_pointer(directory)
        self._find_nested(directory)
        self._elsewhere = directory if directory != Path(self._config["dir"]) else None
        self.hold()
        logger.info("Moved the AOF to %s. The AOF files in %s are obsolete", directory, before)
        for start in {before, *self._starts} - {directory}:
            # Without a pointer, a server started there would load the obsolete AOF.
            with contextlib.suppress(OSError):
                log_layout.write_pointer(start, directory)


def _note_place(directory: Path, place: Path) -> None:
    try:
        log_layout.write_pointer(directory, place)
    except OSError as error:
        logger.warning(
            "The AOF files stay in %s until the next rewrite. Until then, a restart with dir "
            "%s will not find them, because that directory is not writable: %s",
            *(place, directory, error.strerror),
        )
