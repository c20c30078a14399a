"""Keeps the state of a migration into this server, for SHARDIS MIGRATE-FROM."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from actors.ipc.messages import AdmitPrimary
from actors.system.disk_queue import CONFIG_DISK
from persistence.files import durable
from persistence.files.layout import MIGRATION_FILE
from router.common.log import logger
from router.config import Config, names_in
from router.config.values import LINK_DIRECTIVES

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

RECORD_BYTES_MAX: Final = 1 << 20
MODE: Final = 0o600
OTHER_HISTORY: Final = (
    "the migration's source has restarted or been replaced, and a full sync would replace the "
    "copy. Run shardctl migrate again, or SHARDIS MIGRATE-FROM RESET to keep the copy"
)


class MovingIn:
    """Stores the record of `shardctl migrate`, and ties the copy to one history of its source."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._path = Path(config["dir"]).absolute() / MIGRATION_FILE
        self.record = ""  # only shardctl interprets it
        with contextlib.suppress(OSError, ValueError), self._path.open() as file:
            self.record = file.read(RECORD_BYTES_MAX)
        # Not in the record, since they hold a password, and a restart resets them anyway.
        self._own_link: ConfigValues = {}
        self._source_link: ConfigValues = {}  # REPLICAOF NO ONE leaves these behind
        self._history: str | None = ""  # the source's replication ID; None accepts the next one

    @property
    def _link(self) -> ConfigValues:
        return self._config.subset(LINK_DIRECTIVES - {"replicaof"})

    async def store(self, record: str) -> None:
        """Replace the record, or with "" end the migration."""
        if not record:
            self._own_link, self._source_link = {}, {}
        elif not self._config.has_temporary_link and self._link != self._source_link:
            self._own_link = self._link
        self.record = record
        await CONFIG_DISK.run(_write, self._path, record)

    def flushed(self) -> None:
        """After FLUSHALL on a primary, forget the copy, so that no run takes new data for it."""
        if self.record and not self._config["replicaof"]:
            self.record = ""
            CONFIG_DISK.post(_write, self._path, "")

    def own_link(self) -> dict[str, Any]:
        """Return the link settings that a migration has changed, with their original values."""
        config, values = self._config, self._own_link or self._config.loaded
        names = () if config["sentinel-group"] else names_in(self._link)
        return {name: values[name] for name in names if values[name] != config[name]}

    def begin_link(self) -> None:
        """Accept whichever history the source has at the next sync."""
        self._history, self._source_link = None, self._link

    def refusal(self, request: AdmitPrimary) -> str:
        """Return why this replica must not go on after its primary's reply to PSYNC, or ""."""
        is_full, history, _ = request["resync"]
        is_known = self._history in (None, history) or history == request["at"][0]
        if self._config.has_temporary_link and is_full and not is_known:
            return OTHER_HISTORY
        self._history = history
        return ""


def _write(path: Path, record: str) -> None:
    try:
        if record:
            durable.put_in_place(durable.write_beside(path, record, MODE), path)
        else:
            path.unlink(missing_ok=True)
    except OSError as error:  # a server without persistence needs no writable directory
        logger.warning("The migration's record will not survive a restart: %s", error)
