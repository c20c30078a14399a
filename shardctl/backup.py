"""shardctl backup and restore: the append-only files of a server as they were at one moment."""

from __future__ import annotations

import os
import shutil
from datetime import datetime
from pathlib import Path

import click

from shardctl.admin import call_admin
from shardctl.client import Client, Target
from shardctl.options import print_json, refuse, server_command
from shardctl.running import require_stopped


@click.command()
@click.argument("directory", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
@server_command
def backup(directory: Path, target: Target, as_json: bool) -> None:
    """Copy the append-only files of a running server to a new directory DIR.

    All shards are copied as of one moment. Clients are served meanwhile. On the same file system
    nothing is copied but names: the files do not change any more. The server has to be on this
    machine, with `appendonly yes`.
    """
    from persistence.aof.backup import BackupError, check
    from persistence.files.durable import link_or_copy, sync_below, sync_directory

    if directory.exists() and any(directory.iterdir()):
        refuse(f"{directory} is not empty.")
    with Client(target) as client:
        made = Path(str(call_admin(client, "BACKUP", patiently=True)))  # waits for a save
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
        click.echo(f"{directory}: {size} bytes, checked")


@click.command()
@click.argument(
    "source", metavar="BACKUP", type=click.Path(exists=True, file_okay=False, path_type=Path)
)
@click.argument("directory", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
@click.option(
    "--at",
    "moment",
    metavar="TIME",
    help="Leave out what was changed later: Unix time, or as 2026-01-31T12:00:00 (local time). "
    "Needs aof-timestamp-enabled when the changes were made.",
)
@click.option("--force", is_flag=True, help="Replace append-only files that are there.")
def restore(source: Path, directory: Path, moment: str | None, force: bool) -> None:
    """Make a backup the data of a server that is not running: DIR is its `dir`.

    The server may have another number of shards. It has to be started with `appendonly yes`.
    """
    from persistence.aof.backup import BackupError, check, cut_at, logs_in
    from persistence.aof.log_layout import forget_beginning, forget_place
    from persistence.files.durable import sync_below, sync_directory
    from persistence.files.slot_files import LOGGED_MAP, MOVED_SLOTS, SLOT_MAP

    second = _second(moment) if moment else None
    require_stopped(directory)
    made = directory / f"temp-restore-{os.getpid()}"
    try:
        check(source)
        there = [*directory.glob("*/*.manifest"), *directory.glob("shard-*/*/*.manifest")]
        if there and not force:
            refuse(f"There are append-only files in {directory}; --force replaces them.")
        shutil.copytree(source, made)
        if second is not None:
            cut_at(made, second)
        sync_below(made)
        for manifest in there:
            shutil.rmtree(manifest.parent)
        for log, _ in logs_in(made):
            place = directory / log.relative_to(made)
            place.parent.mkdir(exist_ok=True)
            log.rename(place)
            sync_directory(place.parent)
        # Of the slots as they were then, or none: that of other logs would be wrong.
        for name in (SLOT_MAP, MOVED_SLOTS, LOGGED_MAP):
            (directory / name).unlink(missing_ok=True)
            if (made / name).exists():
                (made / name).rename(directory / name)
        sync_directory(directory)
        forget_beginning(directory)
        forget_place(directory)
    except BackupError as error:
        refuse(str(error))
    finally:
        shutil.rmtree(made, ignore_errors=True)
    click.echo(f"{directory}: to be loaded when the server starts with `appendonly yes`")


def _second(text: str) -> int:
    """Unix time of what --at says."""
    if text.isdecimal():
        return int(text)
    try:
        return int(datetime.fromisoformat(text).timestamp())
    except ValueError:
        raise click.BadParameter(f"{text!r} is no time", param_hint="--at") from None
