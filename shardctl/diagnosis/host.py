"""Reads what only the server's own host can tell: its kernel settings and data files."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

from shardctl.diagnosis.checks.model import Finding, risk, wrong
from shardctl.diagnosis.checks.reading import Reading, Source


def read_host(reading: Reading) -> None:
    """Complete a reading that has the server's settings, if the server runs on this machine."""
    process, is_here = Path("/proc", str(reading.status.process_id)), False
    with contextlib.suppress(OSError):
        is_here = (process / "comm").read_text().startswith("shardis")
    if is_here:
        reading.kernel_warnings = _kernel_warnings(reading)
    else:
        reading.unread[Source.HOST] = "run 'shardctl doctor' there"
    reading.unread[Source.FILES] = "run 'shardctl doctor' on the server's host, as its user"
    with contextlib.suppress(OSError):
        if (process / "cwd").readlink() == Path(reading.directory):
            _read_files(reading)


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
    machine = Machine(process=str(reading.status.process_id))
    return [text for _, text in warnings(settings, machine)]


def _read_files(reading: Reading) -> None:
    from persistence.directory import Names
    from shardctl.storage.data_check import problems

    reading.unread[Source.FILES] = "they are being loaded or replaced"
    if any(map(reading.count, ("loading", "aof_rewrite_in_progress", "aof_rewrite_scheduled"))):
        return
    names, aof = Names.of(reading.settings), reading.settings.get("appendonly") == "yes"
    # A save may be replacing the files, so report problems only if two checks agree.
    first, second = (problems(Path(reading.directory), names, aof=aof) for _ in range(2))
    if first == second:
        reading.file_problems = list(first)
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
