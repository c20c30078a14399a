"""Reads what only the server's own host can tell: its kernel settings and data files."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, cast

from shardctl.diagnosis.checks.model import Finding, risk, wrong
from shardctl.diagnosis.checks.reading import Reading, Source
from shardctl.diagnosis.checks.storage import DIRECTORY_DELETED

if TYPE_CHECKING:
    from protocol.settings.typed import ConfigValues

REPLACING: Final = (
    *("loading", "aof_rewrite_in_progress", "aof_rewrite_scheduled", "rdb_bgsave_in_progress"),
    "shape_resizing",
)
VERSIONS: Final = ("run_id", "aof_enabled", "aof_rewrites", "aof_base_size", "rdb_saves", "shards")
"""INFO fields that are set while the files change, and ones that differ afterwards."""


def read_host(reading: Reading, read_again: Callable[[], Reading]) -> None:
    """Complete a reading, if it has the server's settings and the server runs on this machine."""
    if not reading.has(Source.CONFIG):
        reading.unread |= dict.fromkeys((Source.HOST, Source.FILES), "the settings are unknown")
        return
    process, is_here = Path("/proc", str(reading.status.process_id)), False
    with contextlib.suppress(OSError):
        is_here = (process / "comm").read_text().startswith("shardis")
    if is_here:
        reading.kernel_warnings = _kernel_warnings(reading)
    else:
        reading.unread[Source.HOST] = "run 'shardctl doctor' there"
    reading.unread[Source.FILES] = "run 'shardctl doctor' on the server's host, as its user"
    with contextlib.suppress(OSError):
        own = (process / "cwd").readlink()
        if own == Path(reading.directory):
            _read_files(reading, read_again)
        elif is_here and str(own) == f"{reading.directory} (deleted)":
            del reading.unread[Source.FILES]
            if not reading.is_volatile:
                reading.file_problems = [(True, f"{reading.directory} {DIRECTORY_DELETED}")]


def _kernel_warnings(reading: Reading) -> list[str]:
    from router.common.system import Machine, warnings
    from router.config import BY_NAME

    settings: dict[str, Any] = {
        **reading.settings,
        "memory-limit": reading.count("total_system_memory"),
        "primary-port": int(reading.settings.get("primary-port", 0)),
    }
    for name in ("maxclients", "maxmemory", "tcp-backlog", "shards", "io-workers", "port"):
        settings[name] = int(reading.settings[name])
    for name in ("tls-port", "bind", "cluster-enabled", "ignore-warnings"):
        directive = BY_NAME[name]
        words = (
            reading.settings[name].split() if directive.kind.several else [reading.settings[name]]
        )
        settings[name] = directive.kind.parse(words, None)
    # The checks take the requested maxmemory, but CONFIG GET shows the one that the server chose.
    settings["maxmemory-auto"] = bool(reading.count("maxmemory_auto"))
    if settings["maxmemory-auto"]:
        settings["maxmemory"] = 0
    machine = Machine(process=str(reading.status.process_id))
    return [text for _, text in warnings(cast("ConfigValues", settings), machine)]


def _read_files(reading: Reading, read_again: Callable[[], Reading]) -> None:
    from persistence.directory import Names
    from shardctl.diagnosis.live_files import losses
    from shardctl.storage.data_check import problems

    def find() -> list[tuple[bool, str]]:
        found = problems(Path(reading.directory), names, aof=aof)
        if any(is_fatal or "unfinished change" in text for is_fatal, text in found):
            return found
        return [*((True, text) for text in losses(reading, names)), *found]

    names = Names.of(cast("ConfigValues", reading.settings))  # these values are text anyway
    aof = reading.settings.get("appendonly") == "yes"
    found = find()
    # A save may be replacing the files, so problems count only if two checks agree.
    later = read_again() if found else reading
    is_replacing = any(one.count(name) for one in (reading, later) for name in REPLACING)
    has_changed = any(reading.info.get(name) != later.info.get(name) for name in VERSIONS)
    if found and (is_replacing or has_changed or found != find()):
        reading.unread[Source.FILES] = "they are being loaded or replaced"
    else:
        reading.file_problems = found
        del reading.unread[Source.FILES]


def examine_directory(directory: Path, dbfilename: str) -> list[Finding]:
    """Check the snapshot and the AOF of a stopped server or a backup. Raises OSError."""
    from persistence.aof.log_layout import place_of
    from persistence.aof.stored import AofName, stored_names
    from persistence.directory import Names
    from persistence.files.layout import LayoutError
    from shardctl.storage.data_check import problems

    aofs = stored_names(directory)
    with contextlib.suppress(LayoutError):  # `problems` reports it
        aofs = stored_names(place_of(directory))
    checks = [("no", Names(dbfilename))]
    checks += [("yes", Names(dbfilename, *name)) for name in aofs or [AofName()]]
    return [
        (wrong if is_fatal else risk)(
            f"{text}.", f"This affects a start with 'appendonly {setting}'."
        )
        for setting, names in checks
        for is_fatal, text in problems(directory, names, aof=setting == "yes", is_stopped=True)
    ]
