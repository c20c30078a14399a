"""Loads an AOF into a shard: the base file, then the incr files.

    loading = LogLoading(runner, values, directory, manifest, on_libraries)
    await loading.load()        runs in steps, between which the process handles requests

Problems are logged with redis-server's messages, with the most important line last.
"""

from __future__ import annotations

import asyncio
import logging
import mmap
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from actors.system.redaction import redacted
from persistence.aof import manifest as manifests
from persistence.aof.manifest import Manifest, ManifestError, Part
from persistence.aof.scanned import BAD_FORMAT, NOT_LAST, UNEXPECTED_END
from persistence.aof.zero_tail import written_size, written_sizes
from persistence.files.disk import make_directory, rename_file, truncate_to
from persistence.files.rdb_header import COMPRESSED, has_signature
from persistence.rdb.definitions import definitions_in
from persistence.rdb.loader import RdbError, RdbLoader
from persistence.rdb.loading import LoadError, check_blessed
from protocol.knobs import knob
from protocol.settings.json_rules import SHARDIS_0_2
from shards.durability.aof_origin import json_rules_after, with_advice
from shards.execution.batch.replay import Replay, ReplayError, UnsupportedData
from shards.execution.call.runner import Runner

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

LOAD_STEP_US: Final = 4_000
"""How long a loading shard works between checks of its memory and of the router's messages."""
GIVEN_BACK_BYTES: Final = knob("aof-unmap-bytes", 16 << 20, lowest=4096)
"""Mapped pages are released each time this many bytes have been read."""

logger = logging.getLogger("shardis")


def read_manifest(directory: Path, name: str) -> Manifest:
    """Read an AOF's manifest, or return an empty one if it is missing. Raises LoadError."""
    try:
        return manifests.read(directory, name)
    except ManifestError as error:
        logger.warning("*** FATAL AOF MANIFEST FILE ERROR ***")
        logger.warning(
            "%s. Repair %s manually, or restore a backup", error, manifests.path_of(directory, name)
        )
        raise LoadError(str(error)) from None
    except OSError as error:
        path = manifests.path_of(directory, name)
        logger.warning(
            "Fatal error: can't open the AOF manifest file %s for reading: %s", path, error.strerror
        )
        raise LoadError(str(error)) from None


def take_over_old_file(place: Path, directory: Path, manifest: Manifest) -> Manifest:
    """Convert a single-file AOF (Redis before 7.0) to a multi-part AOF. Raises LoadError.

    Move the file from the directory `place` into `directory` as the base file, and return the new
    manifest. If there is nothing to convert, return `manifest` unchanged.
    """
    name = manifest.name
    old = place / name
    begun = (  # an earlier attempt wrote the manifest, but did not move the file
        manifest.base is not None
        and not manifest.increments
        and manifest.base.name == name
        and not (directory / name).exists()
    )
    if not old.is_file() or (manifest.parts and not begun):
        return manifest
    try:
        make_directory(directory)
        manifest = Manifest(name, base=Part(name, 1, manifests.BASE), base_sequence=1)
        manifests.write(directory, manifest)
        rename_file(old, directory / name)
    except OSError as error:
        logger.warning(
            "Error trying to move the old AOF file %s into dir %s: %s",
            name,
            directory.name,
            error.strerror,
        )
        raise LoadError(str(error)) from None
    logger.info(
        "Successfully migrated an old-style AOF file (%s) into the AOF directory (%s).",
        name,
        directory.name,
    )
    return manifest


def replayable_sizes(paths: Sequence[Path]) -> list[int]:
    """Return the size of each AOF file, not counting zeros left at its end by a power failure.

    Raises OSError.
    """
    bases = [path for path in paths[:1] if _is_complete(path)]
    return [*(path.stat().st_size for path in bases), *written_sizes(paths[len(bases) :])]


def _is_complete(first: Path) -> bool:
    """Return whether an AOF's first file is known to have reached the disk in full.

    The loader normally ignores trailing zeros, which a power failure can leave. In a complete file,
    they count as data.
    """
    if first.name.endswith(".incr.aof"):
        return False
    # A base file is fsynced before it is used. So are the first bytes of a single-file AOF, so a
    # power failure cannot explain one that holds only zeros.
    return first.name.endswith((".base.rdb", ".base.aof")) or not written_size(first)


class LogLoading:
    """Loads the files of one AOF. `values` is the live configuration.

    `on_libraries` receives the function libraries and search index definitions of an RDB base file.
    With `is_strict`, a command that fails makes the load fail.
    """

    def __init__(
        self,
        runner: Runner,
        values: ConfigValues,
        directory: Path,
        manifest: Manifest,
        on_libraries: Callable[[list[bytes]], object],
        *,
        is_strict: bool = False,
    ) -> None:
        self._runner = runner
        self._is_strict = is_strict
        self._own_slots: bytes | None = None
        self._values = values
        self._directory = directory
        self._parts = manifest.parts
        self._on_libraries = on_libraries
        self._started = time.time()
        self._loaded_bytes = self._position = self._given_back = 0
        self._json_rules = SHARDIS_0_2
        self.sizes = [self._size_of(part) for part in self._parts]

    @property
    def is_from_redis(self) -> bool:
        """Whether Redis, rather than shardis, may have been the last to write the loaded AOF."""
        return self._json_rules != SHARDIS_0_2

    async def load(self) -> None:
        """Load the AOF's base file, then replay its incr files. Raises LoadError, OSError."""
        self._serve_all_slots()
        try:
            await self._load_files()
        finally:
            if self._own_slots is not None and self._runner.context.own_slots is None:
                self._runner.set_slots(self._own_slots)

    def _serve_all_slots(self) -> None:
        """Make the shard accept keys of any slot, until `load` restores its real slots.

        The AOF may have commands for slots that have since moved to other shards.
        """
        if (slots := self._runner.context.own_slots) is not None:
            self._own_slots = slots
            self._runner.set_slots(None)

    async def _load_files(self) -> None:
        written = replayable_sizes([self._directory / part.name for part in self._parts])
        for at, (part, size) in enumerate(zip(self._parts, self.sizes, strict=True)):
            started = time.monotonic()
            if size:
                await self._load_file(part, written[at], is_last=not any(written[at + 1 :]))
                self.sizes[at] = self._size_of(part)  # it may have been truncated
            self._loaded_bytes += self.sizes[at]
            self._position = self._given_back = 0
            kind = "base" if part.kind == manifests.BASE else "incr"
            logger.info(
                "DB loaded from %s file %s: %.3f seconds",
                kind,
                part.name,
                time.monotonic() - started,
            )

    def progress(self) -> dict[str, Any]:
        """Return the loading progress for INFO."""
        return {
            "started": self._started,
            "total_bytes": sum(self.sizes),
            "loaded_bytes": self._loaded_bytes + self._position,
            "used_memory": 0,
        }

    def _size_of(self, part: Part) -> int:
        try:
            return (self._directory / part.name).stat().st_size
        except OSError as error:
            logger.warning(
                "Fatal error: the append log file %s can't be read: %s", part.name, error.strerror
            )
            raise LoadError(str(error)) from None

    async def _load_file(self, part: Part, written: int, is_last: bool) -> None:
        path = self._directory / part.name
        try:
            with path.open("rb") as file:
                data = mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ)
        except OSError as error:
            logger.warning(
                "Fatal error: can't open the append log file %s for reading: %s",
                part.name,
                error.strerror,
            )
            raise LoadError(str(error)) from None
        data.madvise(mmap.MADV_SEQUENTIAL)
        start = 0
        if has_signature(data) or data[: len(COMPRESSED)] == COMPRESSED:  # refused by name
            start = await self._load_preamble(part, data)
        commands = memoryview(data)[: max(start, written)]  # a preamble may end with zeros
        replay = Replay(self._runner, commands, start)
        replay.json_rules = self._json_rules
        await self._replay(part, replay, data)
        self._json_rules = replay.json_rules
        truncated, valid, in_multi = replay.truncated, replay.valid, replay.in_multi
        zeros = len(data) - len(commands)
        replay.close()
        commands.release()
        data.close()
        if zeros:
            logger.warning("%s ends with %d zero bytes, as after a power failure", part.name, zeros)
        if truncated or zeros:
            self._truncate(part, valid, in_multi, is_last)

    def _step(self, replay: Replay) -> bool:
        """Replay the AOF for one time slice, and return True once the file is finished.

        An old AOF can contain scripts. These are allowed to write even when clients are not, for
        example on a read-only replica.
        """
        self._serve_all_slots()  # again, because the slot map may have changed since the last step
        scripts = self._runner.context.scripts
        refusals = scripts.refused_writes, scripts.refused_data
        scripts.refused_writes = scripts.refused_data = None
        try:
            return replay.step(LOAD_STEP_US)
        finally:
            scripts.refused_writes, scripts.refused_data = refusals

    async def _load_preamble(self, part: Part, data: mmap.mmap) -> int:
        """Load a file's RDB preamble, and return the offset at which it ends."""
        logger.info("Reading RDB base file on AOF loading...")
        loader = RdbLoader(
            self._runner.keyspace,
            data,
            preamble=True,
            chunked=True,
            checked=bool(self._values["rdbchecksum"]),
            relaxed=self._values["rdb-version-check"] == "relaxed",
        )
        try:
            while not loader.step(LOAD_STEP_US):
                await self._pause(data, loader.position)
        except RdbError as error:
            for line in str(error).splitlines():
                logger.warning("%s", line)
            logger.warning(
                "Error reading the RDB base file %s, AOF loading aborted. Replace it with an "
                "intact copy, or restore a backup",
                part.name,
            )
            raise LoadError(str(error)) from None
        check_blessed(loader, self._values)
        if definitions := definitions_in(loader):
            self._on_libraries(definitions)
        files = [self._directory / one.name for one in self._parts[self._parts.index(part) :]]
        self._json_rules = json_rules_after(loader, self._runner.keyspace, files)
        return loader.position

    async def _replay(self, part: Part, replay: Replay, data: mmap.mmap) -> None:
        try:
            while not self._step(replay):
                await self._pause(data, replay.offset)
        except ReplayError as error:
            if isinstance(error, UnsupportedData):
                reason = with_advice(str(error))
                logger.warning("Cannot load the append only file %s: %s", part.name, reason)
            elif str(error).startswith("Unknown command"):
                logger.warning("%s reading the append only file %s", error, part.name)
            else:
                logger.warning("At offset %d: %s", error.offset, error)
                logger.warning("%s", BAD_FORMAT.format(part.name))
            raise LoadError(str(error)) from None
        if replay.errors:
            logger.warning(
                "%d commands in %s failed during replay. First error: %s",
                replay.errors,
                part.name,
                redacted((replay.first_error or b"").decode(errors="replace")),
            )
            if self._is_strict:
                raise LoadError(f"commands in {part.name} cannot be replayed")

    async def _pause(self, data: mmap.mmap, position: int) -> None:
        """Release the mapped pages that have been read, and yield to the event loop."""
        self._position = position
        if position - self._given_back > GIVEN_BACK_BYTES:
            end = position // mmap.PAGESIZE * mmap.PAGESIZE
            data.madvise(mmap.MADV_DONTNEED, self._given_back, end - self._given_back)
            self._given_back = end
        await asyncio.sleep(0)

    def _truncate(self, part: Part, valid: int, in_multi: bool, is_last: bool) -> None:
        """Truncate a file to `valid` bytes, to remove an incomplete command or trailing zeros.

        Raise LoadError instead if `aof-load-truncated` is off, or if a later file has data
        (`is_last` is false). `in_multi` says that the file ends inside a MULTI, for the log
        message.
        """
        if in_multi:
            logger.warning("Revert incomplete MULTI/EXEC transaction in AOF file %s", part.name)
        if not is_last:
            # Do not truncate it, or the next start would silently skip the missing data.
            logger.warning("%s", NOT_LAST.format(part.name))
            raise LoadError("an AOF file other than the last is truncated")
        if self._values["aof-load-truncated"]:
            logger.warning("!!! Warning: short read while loading the AOF file %s!!!", part.name)
            logger.warning("!!! Truncating the AOF %s at offset %d !!!", part.name, valid)
            try:
                truncate_to(self._directory / part.name, valid)
            except OSError as error:
                logger.warning("Error truncating the AOF file %s: %s", part.name, error.strerror)
                raise LoadError(str(error)) from None
            logger.warning("AOF %s loaded anyway because aof-load-truncated is enabled", part.name)
            return
        logger.warning("%s", UNEXPECTED_END.format(part.name))
        raise LoadError("the AOF is truncated")
