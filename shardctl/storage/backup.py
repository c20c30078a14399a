"""shardctl backup and restore: the append-only files of a server as they were at one moment."""

from __future__ import annotations

import shutil
import time
from datetime import datetime
from pathlib import Path

import click

from shardctl.common.admin import call_admin
from shardctl.common.client import Client, ServerError, Target
from shardctl.common.local_path import LocalPath
from shardctl.common.options import print_json, refuse, server_command
from shardctl.storage.running import require_stopped

TIMESTAMP_DIGITS_MAX = 11
SIZE_FILE = "backup-size"
"""The total size of a backup's AOF files when it was taken."""


@click.command()
@click.argument("directory", metavar="DIR", type=LocalPath(file_okay=False))
@server_command
def backup(directory: Path, target: Target, as_json: bool) -> None:
    """Back up the AOF of a running server to a new directory DIR.

    The backup is consistent across shards, and clients are served while it runs. It is an
    independent copy. The server must be on this machine, with `appendonly yes`.
    """
    from persistence.aof.backup import BackupError

    if directory.exists() and any(directory.iterdir()):
        refuse(f"{directory} is not empty.")
    with Client(target) as client:
        second = int(time.time())
        try:
            made = Path(str(call_admin(client, "BACKUP", patiently=True)))  # waits for a save
        except ServerError as error:
            if "AOF is disabled" not in str(error):
                raise
            raise ServerError(f"{error}. Without an AOF, use `shardctl export FILE`.") from None
    try:
        size = _copy_out(made, directory, second)
    except (BackupError, OSError) as error:
        refuse(f"Backup failed: {error}")
    finally:
        shutil.rmtree(made, ignore_errors=True)
    if as_json:
        print_json({"directory": str(directory), "bytes": size})
    else:
        click.echo(f"{directory}: {size} bytes, verified")


def _copy_out(links: Path, directory: Path, second: int) -> int:
    """Copy the server's temporary links, and return the size. Raises BackupError, OSError."""
    from persistence.aof.backup import TIME_FILE, check, copy
    from persistence.files.durable import sync_below, sync_directory

    directory.mkdir(parents=True, exist_ok=True)
    with (directory / TIME_FILE).open("x") as file:  # fails if another backup got here first
        file.write(f"{second}\n")
    try:
        copy(links, directory)
        (directory / SIZE_FILE).write_text(f"{_aof_size(directory)}\n")
        sync_below(directory)
        sync_directory(directory.absolute().parent)
        return check(directory)
    except BaseException:  # a partial copy may have filled the server's disk
        (directory / TIME_FILE).unlink()
        (directory / SIZE_FILE).unlink(missing_ok=True)
        for path in (directory / one.name for one in links.glob("*")):
            shutil.rmtree(path, ignore_errors=True)
            path.unlink(missing_ok=True)
        raise


@click.command()
@click.argument("source", metavar="BACKUP", type=LocalPath(exists=True, file_okay=False))
@click.argument("directory", metavar="DIR", type=LocalPath(file_okay=False))
@click.option(
    "--at",
    "moment",
    metavar="TIME",
    help="Restore to this point in time: a Unix timestamp, or a local time such as "
    "2026-01-31T12:00:00. The AOF must have been written with aof-timestamp-enabled.",
)
@click.option("--force", is_flag=True, help="Replace existing AOF files.")
def restore(source: Path, directory: Path, moment: str | None, force: bool) -> None:
    """Restore a backup into DIR, the data directory of a stopped server.

    The whole backup is validated first. Start the server with `appendonly yes` to load it; the
    shard count may differ from the backup's.
    """
    from persistence.aof.backup import (
        STATE_FILES,
        BackupError,
        copy,
        cut_at,
        end_of,
        files_of_logs,
        logs_in,
    )
    from persistence.files import layout, replacement, unloaded
    from shardctl.storage.validation import check_backup

    second = _second(moment) if moment is not None else None
    require_stopped(directory)
    try:
        check_backup(source)
        _warn_if_modified(source)
        end, is_exact = end_of(source) if second is not None else (0, False)
        with replacement.staging(directory) as staged:
            log, manifest = logs_in(source)[0]
            old = files_of_logs(directory, log.name, manifest.name)
            if old and not force:
                refuse(f"{directory} already contains AOF files. Use --force to replace them.")
            copy(source, staged)
            if second is not None:
                cut_at(staged, second)
            unloaded.DataFiles(staged, unloaded.AOF, log.name).mark()
            replacement.commit(directory, [*old, *(directory / name for name in STATE_FILES)])
    except (BackupError, layout.LayoutError, OSError) as error:
        refuse(f"Restore failed: {error}")
    if second is not None and second > end:
        what = "ends" if is_exact else "has its last write"
        click.echo(
            f"Warning: --at {moment} is past the end of the backup, which {what} at "
            f"{datetime.fromtimestamp(end).isoformat()}. Any later writes are not restored.",
            err=True,
        )
    click.echo(f"Restored to {directory}. Start the server with `appendonly yes` to load it.")


def _aof_size(directory: Path) -> int:
    """Total size of the files that the manifests list. Raises BackupError, OSError."""
    from persistence.aof.backup import logs_in

    paths = (log / part.name for log, manifest in logs_in(directory) for part in manifest.parts)
    return sum(path.stat().st_size for path in paths)


def _warn_if_modified(source: Path) -> None:
    """A server started on a backup writes to it, and the result still passes validation."""
    recorded = source / SIZE_FILE
    if recorded.exists() and recorded.read_bytes().strip() != b"%d" % _aof_size(source):
        click.echo(
            f"Warning: {source} has changed since the backup was taken. If a server was started "
            "on it, that server's writes are restored too, including any FLUSHALL.",
            err=True,
        )


def _second(text: str) -> int:
    """Unix time of what --at says."""
    if text.isdecimal() and len(text) <= TIMESTAMP_DIGITS_MAX:
        return int(text)
    try:
        return int(datetime.fromisoformat(text).timestamp())
    except ValueError:
        raise click.BadParameter(
            f"{text!r} is not a Unix timestamp in seconds or an ISO 8601 time", param_hint="--at"
        ) from None
