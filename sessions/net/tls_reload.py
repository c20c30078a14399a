"""Reloads the TLS certificate, key and CA files when they change, for tls-auto-reload-interval.

It polls the files by path, because that follows swapped symlinks and works on network file systems.

After a change, it waits until the files have stayed the same for TICK_SECONDS. Otherwise it might
load a partly written certificate chain or CA bundle, which can look valid.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

from actors.system.disk_queue import DiskQueue
from sessions.net.tls_context import TlsError
from sessions.net.tls_expiry import expiry_times

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

TICK_SECONDS: Final = 1.0
RETRY_TICKS: Final = 60
"""Files that failed to load are retried after this many ticks, even if they have not changed."""
FILES: Final = (
    *("tls-cert-file", "tls-key-file", "tls-client-cert-file", "tls-client-key-file"),
    *("tls-ca-cert-file", "tls-dh-params-file"),
)
SWITCHES: Final = ("tls-port", "tls-replication", "tls-cluster")
TLS_DISK: Final = DiskQueue()
"""A separate I/O queue, so that a hung volume of TLS files cannot delay other file operations."""

FileVersions = dict[str, tuple[int, ...]]
logger = logging.getLogger("shardis")


def file_versions(settings: ConfigValues) -> FileVersions:
    """Return {path: (inode, size, ctime)} for the TLS files that exist, to detect changes.

    Call this before loading the files, so that a change during the load is not missed.
    """
    paths = [settings[name] for name in FILES if settings[name]]
    if directory := settings["tls-ca-cert-dir"]:
        with contextlib.suppress(OSError, ValueError):
            paths += [os.path.join(directory, name) for name in os.listdir(directory)]
    versions: FileVersions = {}
    for path in paths:
        with contextlib.suppress(OSError, ValueError):
            if os.path.isfile(path):  # a pipe cannot be read again
                status = os.stat(path)
                versions[path] = status.st_ino, status.st_size, status.st_ctime_ns
    return versions


class CertificateWatcher:
    """Watches the TLS files for changes.

    Create it before the files are first loaded. `settings` is the live configuration.
    """

    def __init__(self, settings: ConfigValues) -> None:
        self.loaded = file_versions(settings)
        self.expiry_times = expiry_times(settings)  # of the loaded files, not those on disk now
        self._settings = settings
        self._seen = self.loaded
        self._ticks = 0
        self._polled_at = 0
        self._reload_at = 0

    async def run(self, reload: Callable[[], Awaitable[None]]) -> None:
        """Watch the certificate files, and reload them when they change.

        `reload` loads the files again, or raises TlsError and changes nothing.
        """
        while True:
            await asyncio.sleep(TICK_SECONDS)
            await self.tick(reload)

    async def tick(self, reload: Callable[[], Awaitable[None]]) -> None:
        self._ticks += 1
        if not self._is_due():
            return
        self._polled_at = self._ticks
        loaded = self.loaded
        previous, self._seen = self._seen, await TLS_DISK.run(file_versions, self._settings.copy())
        if self._seen != previous or self.loaded is not loaded:  # CONFIG SET may have intervened
            self._reload_at = self._ticks + 1
        if self._seen == self.loaded or self._ticks < self._reload_at:
            return
        try:
            await reload()
        except TlsError:
            self._reload_at = self._ticks + RETRY_TICKS
            logger.warning("The changed TLS files cannot be loaded. Keeping the previous ones.")
        else:
            self.loaded = self._seen
            logger.info("Reloaded the TLS certificates")

    def _is_due(self) -> bool:
        interval: int = self._settings["tls-auto-reload-interval"]
        if not interval or not any(self._settings[name] for name in SWITCHES):
            return False
        return self._seen != self.loaded or self._ticks - self._polled_at >= interval
