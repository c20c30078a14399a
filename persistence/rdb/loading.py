"""Loads RDB files into a shard in short steps, so that it can do other work in between.

    loading = Loading(keyspace, sources)
    while not loading.step(budget_us=10_000):
        ...  # other work

The log messages match redis-server's. Each file is memory-mapped and released as it is read, so
reading takes little memory. As with any mapped file, truncating it meanwhile kills the process.
"""

from __future__ import annotations

import logging
import mmap
import os
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

from actors.system.redaction import redacted
from persistence.files.snapshot_set import Source
from persistence.rdb import blessed
from persistence.rdb.definitions import definitions_in
from persistence.rdb.loader import RdbError, RdbLoader
from protocol.errors import CommandError
from protocol.knobs import knob
from shards.keyspace.keyspace import Keyspace

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

logger = logging.getLogger("shardis")

GIVEN_BACK_BYTES: Final = knob("rdb-unmap-bytes", 16 << 20, lowest=4096)
"""Mapped pages are released each time this many bytes have been read."""
EMPTY_KEYS_LOGGED: Final = 10
DIGITS_MAX: Final = 18
"""The most digits accepted in a numeric aux field."""


class LoadError(Exception):
    """The data on disk cannot be loaded. The details have been logged."""


def restore_libraries(
    restore: Callable[[list[bytes], bytes], object], policy: bytes, codes: list[bytes]
) -> None:
    """Call `restore(codes, policy)` to load an RDB file's function libraries and search indexes.

    `codes` holds their definitions, and `policy` is a FUNCTION RESTORE policy, such as REPLACE. A
    CommandError is logged and raised as LoadError.
    """
    try:
        restore(codes, policy)
    except CommandError as error:
        text = error.message.decode(errors="replace")
        logger.warning("Failed loading library, %s", text)
        raise LoadError(text) from None


def check_blessed(loader: RdbLoader, values: ConfigValues) -> None:
    """Raise LoadError if the policy in `values` could evict a loaded key that BLESS protected."""
    if blessed.must_refuse(loader.blessed, values):
        logger.warning("%s", blessed.REFUSAL)
        raise LoadError(blessed.REFUSAL)


class Loading:
    """Loads RDB files into a keyspace. Call `step` until it returns True.

    On failure, `step` logs the reason and raises LoadError. If a file has function libraries or
    search indexes, they are passed to `on_libraries` after its keys have been loaded.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        sources: Sequence[Source],
        slots: bytes | None = None,  # one byte per slot, nonzero to load it; None loads all
        *,
        checked: bool = True,  # verify checksums
        relaxed: bool = False,  # accept RDB versions newer than any known one
        replace: bool = False,  # allow existing keys to be overwritten
        preamble: bool = False,  # for an AOF base file: load expired keys too
        on_libraries: Callable[[list[bytes]], object] = lambda texts: None,
        check: Callable[[RdbLoader], object] = lambda loader: None,  # called after each step
    ) -> None:
        self._keyspace = keyspace
        self._sources = list(sources)
        self._slots = slots
        self._options = {
            "checked": checked,
            "relaxed": relaxed,
            "replace": replace,
            "preamble": preamble,
            "chunked": True,
        }
        self._on_libraries, self._check = on_libraries, check
        self._file: tuple[RdbLoader, mmap.mmap | bytes] | None = None
        self._given_back = 0
        self._read_before = 0  # bytes in the previous files
        self._told = 0  # aux fields already logged
        self.started = time.time()
        self.expired = 0  # keys skipped because they had expired
        self._loaded = 0  # keys from the previous files
        self.used_memory = 0  # the memory usage recorded in the file
        self.total_bytes = sum(self._size(source) for source in self._sources)

    @property
    def loaded(self) -> int:
        """The number of keys loaded so far."""
        return self._loaded + (self._file[0].loaded if self._file else 0)

    @property
    def loaded_bytes(self) -> int:
        """The number of bytes read so far."""
        return self._read_before + (self._file[0].position if self._file else 0)

    def progress(self) -> dict[str, Any]:
        """Return the loading progress for INFO."""
        return {
            "started": self.started,
            "total_bytes": self.total_bytes,
            "loaded_bytes": self.loaded_bytes,
            "used_memory": self.used_memory,
        }

    def step(self, budget_us: int) -> bool:
        """Load for about `budget_us`, and return True when all files are loaded."""
        if self._file is None:
            if not self._sources:
                return True
            self._open(self._sources[0])
        assert self._file is not None
        loader, data = self._file
        try:
            done = loader.step(budget_us)
        except RdbError as error:
            for line in str(error).splitlines():
                logger.warning("%s", line)
            logger.warning("Terminating server after rdb file reading failure.")
            raise LoadError(str(error)) from None
        finally:
            self._tell(loader)
        self._check(loader)
        if isinstance(data, mmap.mmap) and loader.position - self._given_back > GIVEN_BACK_BYTES:
            end = loader.position // mmap.PAGESIZE * mmap.PAGESIZE
            data.madvise(mmap.MADV_DONTNEED, self._given_back, end - self._given_back)
            self._given_back = end
        if done:
            self._close(loader)
        return done and not self._sources

    def _size(self, source: Source) -> int:
        try:
            return source.path.stat().st_size
        except OSError:
            return 0

    def _open(self, source: Source) -> None:
        data: mmap.mmap | bytes = b""
        try:
            descriptor = os.open(source.path, os.O_RDONLY)
            try:
                if os.fstat(descriptor).st_size:
                    data = mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ)
                    data.madvise(mmap.MADV_SEQUENTIAL)
            finally:
                os.close(descriptor)
        except OSError as error:
            logger.warning(
                "Fatal error: can't open the RDB file %s for reading: %s",
                source.path.name,
                error.strerror,
            )
            raise LoadError(str(error)) from None
        slots = None if source.whole else self._slots
        self._file = RdbLoader(self._keyspace, data, slots=slots, **self._options), data
        self._given_back = self._told = 0

    def _tell(self, loader: RdbLoader) -> None:
        """Log the RDB aux fields read since the last call, and add up their `used-mem`."""
        for name, value in loader.aux[self._told :]:
            text = value.decode("utf-8", "backslashreplace")
            number = int(value) if value.isdigit() and len(value) <= DIGITS_MAX else 0
            if name.startswith(b"%"):
                logger.info("RDB '%s': %s", name.decode("utf-8", "backslashreplace"), text)
            elif name.lower() == b"redis-ver":
                logger.info("Loading RDB produced by version %s", text)
            elif name.lower() == b"valkey-ver":
                logger.info("Loading RDB produced by Valkey version %s", text)
            elif name.lower() == b"ctime":
                logger.info("RDB age %d seconds", max(0, int(time.time()) - number))
            elif name.lower() == b"used-mem":
                logger.info("RDB memory usage when created %.2f Mb", number / (1 << 20))
                self.used_memory += number
            elif name.lower() == b"aof-base" and number:
                logger.info("RDB is base AOF")
            elif name.lower() == b"aof-preamble" and number:
                logger.info("RDB has an AOF tail")
        self._told = len(loader.aux)

    def _close(self, loader: RdbLoader) -> None:
        for remark in loader.remarks:
            logger.info("%s", remark)
        for key in loader.empty[:EMPTY_KEYS_LOGGED]:
            shown = key.decode("utf-8", "backslashreplace")
            logger.info("rdbLoadObject skipping empty key: %s", redacted(shown))
        skipped = f", empty keys skipped: {len(loader.empty)}" if loader.empty else ""
        logger.info(
            "Done loading RDB, keys loaded: %d, keys expired: %d%s.",
            loader.loaded,
            loader.expired,
            skipped,
        )
        if definitions := definitions_in(loader):
            self._on_libraries(definitions)
        self._loaded += loader.loaded
        self.expired += loader.expired
        self._read_before += loader.position
        self._file = None
        del self._sources[0]
