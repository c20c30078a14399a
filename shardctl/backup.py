"""shardctl backup and restore: the append-only files of a server as they were at one moment."""

from __future__ import annotations

import shutil
from datetime import datetime
from pathlib import Path

import click

from shardctl.admin import call_admin
from shardctl.client import Client, ServerError, Target
from shardctl.options import print_json, refuse, server_command
from shardctl.running import require_stopped


@click.command()
@click.argument("directory", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
@server_command
def backup(directory: Path, target: Target, as_json: bool) -> None:
    """Back up the AOF of a running server to a new directory DIR.

    The backup is consistent across shards, and clients are served while it runs. On the same file
    system it uses hard links. The server must be on this machine, with `appendonly yes`.
    """
    from persistence.aof.backup import BackupError, check
    from persistence.files.durable import link_or_copy, sync_below, sync_directory

    if directory.exists() and any(directory.iterdir()):
        refuse(f"{directory} is not empty.")
    with Client(target) as client:
        try:
            made = Path(str(call_admin(client, "BACKUP", patiently=True)))  # waits for a save
        except ServerError as error:
            if "AOF is disabled" not in str(error):
                raise
            raise ServerError(f"{error}. Without an AOF, use `shardctl export FILE`.") from None
    try:
        size = check(made)
        directory.parent.mkdir(parents=True, exist_ok=True)
        shutil.copytree(made, directory, copy_function=link_or_copy, dirs_exist_ok=True)
        sync_below(directory)
        sync_directory(directory.absolute().parent)
    except BackupError as error:
        refuse(str(error))
    finally:
        shutil.rmtree(made, ignore_errors=True)
    if as_json:
        print_json({"directory": str(directory), "bytes": size})
    else:
        click.echo(f"{directory}: {size} bytes, verified")


@click.command()
@click.argument(
    "source", metavar="BACKUP", type=click.Path(exists=True, file_okay=False, path_type=Path)
)
@click.argument("directory", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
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
        files_of_logs,
        logs_in,
    )
    from persistence.files import layout, replacement, unloaded
    from shardctl.validation import check_backup

    second = _second(moment) if moment else None
    require_stopped(directory)
    try:
        check_backup(source)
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
    click.echo(f"Restored to {directory}. Start the server with `appendonly yes` to load it.")


def _second(text: str) -> int:
    """Unix time of what --at says."""
    if text.isdecimal():
        return int(text)
    try:
        return int(datetime.fromisoformat(text).timestamp())
    except ValueError:
        raise click.BadParameter(
            f"{text!r} is not a Unix timestamp or an ISO 8601 time", param_hint="--at"
        ) from None
