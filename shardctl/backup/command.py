"""shardctl backup and restore: make and restore one-off AOF copies and continuous backups."""

from __future__ import annotations

import contextlib
import shutil
import time
from datetime import datetime
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from shardctl.backup.archive.stores import open_store
from shardctl.common.client import Client, ServerError, Target
from shardctl.common.local_path import LocalPath, Location
from shardctl.common.options import print_result, refuse, server_command
from shardctl.common.quantities import BYTES, SECONDS, TIME
from shardctl.storage.remote import failing_as, local_backup, scratch_directory, upload_backup
from shardctl.storage.replay_option import SETTING
from shardctl.storage.running import require_stopped, warn_if_member

SIZE_FILE = "backup-size"
"""The file that records the total size of a backup's AOF files when the backup was taken."""


@click.command()
@click.argument("destination", metavar="DEST", type=Location(file_okay=False))
@click.option("--follow", is_flag=True, help="Back up continuously, until stopped.")
@click.option("--list", "list_", is_flag=True, help="List the times that DEST covers.")
@click.option(
    "--verify", "check", is_flag=True, help="Check all of DEST, and load its latest state."
)
@click.option("--at", "second", type=TIME, help="With --verify: load only this time.")
@click.option(
    "--forget-before",
    type=TIME,
    help="Let the histories in DEST that ended before this time expire.",
)
@click.option(
    "--retention",
    type=SECONDS,
    metavar="DURATION",
    help="How far back a continuous backup reaches (default: as last given for DEST, or 7d).",
)
@click.option(
    "--snapshot-every",
    default="6h",
    show_default=True,
    type=SECONDS,
    metavar="DURATION",
    help="Interval between its snapshots.",
)
@click.option(
    "--spool",
    type=LocalPath(file_okay=False),
    help="Where its data awaits upload (default: TMPDIR).",
)
@click.option(
    "--spool-size",
    default="8gb",
    show_default=True,
    type=BYTES,
    metavar="SIZE",
    help="Limit of the spool. A compressed snapshot must fit.",
)
@click.option(
    "--group", default="", help="Name of the dataset (default: its Sentinel group or address)."
)
@SETTING
@server_command
def backup(
    *,
    destination: Path | str,
    follow: bool,
    list_: bool,
    check: bool,
    second: int | None,
    forget_before: int | None,
    target: Target,
    as_json: bool,
    **options: Any,
) -> None:
    """Back up a running server to DEST, a directory or s3://BUCKET/PATH.

    By default this copies the AOF once, consistently across shards, while clients are served. The
    server must be on this machine, with `appendonly yes`. --follow runs on any machine, needs no
    AOF, and can restore to any second that it recorded; --list shows the gaps.
    """
    from shardctl.backup import continuous
    from shardctl.backup.archive.follower import Options

    if follow + list_ + check + (forget_before is not None) > 1:
        raise click.UsageError("--follow, --list, --verify and --forget-before exclude each other")
    if second is not None and not check:
        raise click.UsageError("--at requires --verify")
    for name in () if follow else options:
        if click.get_current_context().get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"--{name.replace('_', '-')} requires --follow")
    if follow:
        with failing_as("Backup"):
            continuous.follow(destination, target, Options(**options))
    elif list_:
        with failing_as("Listing"):
            continuous.list_times(destination, as_json)
    elif forget_before is not None:
        with failing_as("Forgetting"):
            continuous.forget(destination, forget_before, as_json)
    elif check:
        with failing_as("Verification"):
            continuous.verify_backup(destination, second, as_json)
    else:
        if isinstance(destination, Path):
            size = _back_up(destination, target)
        else:
            size = _back_up_to_s3(destination, target)
        text = f"{destination}: {size} bytes, verified"
        print_result(as_json, {"directory": str(destination), "bytes": size}, text)


def _back_up_to_s3(url: str, target: Target) -> int:
    with failing_as("Backup"):
        if any((store := open_store(url)).names()):
            refuse(f"{url} is not empty.")
    with scratch_directory() as scratch:
        size = _back_up(scratch, target)
        with failing_as("Backup"):
            upload_backup(scratch, store)
    return size


def _back_up(directory: Path, target: Target) -> int:

    if directory.exists() and any(directory.iterdir()):
        refuse(f"{directory} is not empty.")
    with Client(target) as client:
        second = int(time.time())
        try:
            made = Path(str(client.call_patiently("SHARDIS", "BACKUP")))  # may wait for a save
        except ServerError as error:
            if "AOF is disabled" not in str(error):
                raise
            raise ServerError(f"{error}. Without an AOF, use `shardctl export FILE`.") from None
    try:
        with failing_as("Backup"):
            return _copy_out(made, directory, second)
    finally:
        shutil.rmtree(made, ignore_errors=True)


def _copy_out(links: Path, directory: Path, second: int) -> int:
    """Copy the AOF files that the server has hard-linked into `links` to the backup `directory`.

    Record the Unix time `second` as the backup's time, and return the backup's size in bytes.
    Raises BackupError, OSError.
    """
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
@click.argument("source", metavar="BACKUP", type=Location(exists=True, file_okay=False))
@click.argument("directory", metavar="DIR", type=LocalPath(file_okay=False))
@click.option(
    "--at",
    "second",
    type=TIME,
    help="Restore to this point in time: a Unix timestamp, '2026-01-31 12:00' (local), "
    "'2026-01-31 12:00 UTC' or '10 minutes ago'. A plain backup needs aof-timestamp-enabled.",
)
@click.option(
    "--before-flush",
    is_flag=True,
    help="Stop just before the last FLUSHALL or FLUSHDB. BACKUP may be a server's directory.",
)
@click.option("--force", is_flag=True, help="Replace existing AOF files.")
@click.option(
    "--appenddirname", metavar="NAME", help="The server's (default: as in DIR, or else BACKUP)."
)
@click.option("--appendfilename", metavar="NAME", help="The server's (same default).")
@SETTING
def restore(
    source: Path | str,
    directory: Path,
    second: int | None,
    force: bool,
    *,
    before_flush: bool = False,
    appenddirname: str | None = None,
    appendfilename: str | None = None,
) -> None:
    """Restore a backup into DIR, the data directory of a stopped server.

    The whole backup is validated first. The next start loads it, with the AOF on or off, and with
    any shard count. To repair a running server or group, use `undo`.
    """
    from persistence.aof.backup import STATE_FILES, files_of_logs, rename_aof
    from persistence.aof.log_layout import ELSEWHERE, has_shard_logs, nested_root
    from persistence.aof.nesting import can_nest, nest_copy
    from persistence.aof.stored import AofName, choose_name, stored_names
    from persistence.files import layout, replacement, unloaded
    from persistence.files.mode_file import read_mode
    from shardctl.backup.archive.objects import GROUP
    from shardctl.backup.point_in_time import is_archive

    for given in (appenddirname, appendfilename):
        if given is not None and (given in ("", ".", "..") or "/" in given):
            raise click.UsageError("--appenddirname and --appendfilename take a name, not a path")
    if any(directory.glob(GROUP + "[0-9a-f]" * 16)):
        refuse(f"{directory} holds a continuous backup. Restore into another directory.")
    require_stopped(directory)
    warn_if_member(directory)
    with failing_as("Restore"), replacement.staging(directory) as staged:
        name = choose_name(directory, AofName(), appenddirname, appendfilename)
        has_aof = stored_names(directory) or files_of_logs(directory, *name)
        if not force and (has_aof or (directory / ELSEWHERE).exists()):
            refuse(f"{directory} already contains AOF files. Use --force to replace them.")
        summary = ""
        if before_flush or is_archive(source):
            summary = _stage_point(source, directory, staged, second, before_flush)
            original = choose_name(source, AofName()) if isinstance(source, Path) else AofName()
        else:
            with local_backup(source) as local:
                _stage_copy(local, staged, second)
            original = choose_name(staged, AofName())
        name = choose_name(directory, original, appenddirname, appendfilename)
        rename_aof(staged, name)
        if read_mode(staged) and has_shard_logs(staged, name.folder) and can_nest(directory, name):
            nest_copy(staged, name)
        unloaded.mark_restored(staged)
        old = [*files_of_logs(directory, *name), nested_root(directory, name.folder)]
        states = *STATE_FILES, *layout.OUTDATED_BY_NEW_DATA, unloaded.MARKER
        replacement.commit(directory, [*old, *(directory / one for one in states)])
    if summary:
        click.echo(summary)
    names = "" if name == AofName() else f" with {name}"
    click.echo(f"Restored to {directory}. Start the server{names} to load it.")


def _stage_point(
    source: Path | str, directory: Path, staged: Path, second: int | None, before_flush: bool
) -> str:
    from persistence.files.group_file import read_groups, write_groups
    from persistence.files.layout import LayoutError
    from protocol.settings.key_groups import BUILT_IN
    from shardctl.backup.point_in_time import (
        Dataset,
        is_archive,
        mention_earlier_history,
        recent_archive,
    )

    archive = recent_archive(source, second) if is_archive(source) else None
    summary = Dataset(archive or source, staged, second, before_flush).summary()
    if archive and second is None and not before_flush:
        mention_earlier_history(archive)
    groups = BUILT_IN if archive else None  # a rebuilt AOF records no key groups
    for place in (directory, source) if isinstance(source, Path) else (directory,):
        with contextlib.suppress(LayoutError, OSError):  # the rules are optional, so ignore errors
            groups = groups if (stored := read_groups(place)) is None else stored
    if groups is not None:
        write_groups(staged, groups)
    return summary


def _stage_copy(source: Path, staged: Path, second: int | None) -> None:
    """Validate the one-off backup `source`, and copy it to the directory `staged`.

    If `second` is given, drop the writes after that Unix time from the copy. Raises BackupError,
    LayoutError, OSError.
    """
    from persistence.aof.backup import (
        copy,
        cut_at,
        drop_zero_tails,
        end_of,
        prepare_for_start,
        zero_tails,
    )
    from persistence.aof.log_layout import place_of
    from shardctl.storage.validation import check_backup

    source = place_of(source)
    check_backup(source, tails := zero_tails(source))
    _warn_if_modified(source)
    for path, size in tails.items():
        click.echo(
            f"Warning: {path} ends with {path.stat().st_size - size:,} zero bytes, as after a "
            "power failure or an interrupted copy. Any writes that they replace are not restored.",
            err=True,
        )
    copy(source, staged)
    drop_zero_tails(staged)
    end, is_exact = end_of(staged if tails else source) if second is not None else (0, False)
    prepare_for_start(staged)
    if second is not None:
        cut_at(staged, second)
    if second is not None and second > end:
        what = "ends" if is_exact else "has its last write"
        click.echo(
            f"Warning: --at is past the end of the backup, which {what} at "
            f"{datetime.fromtimestamp(end).isoformat()}. Any later writes are not restored.",
            err=True,
        )


def _aof_size(directory: Path) -> int:
    """Return the total size of the AOF files in `directory`. Raises BackupError, OSError."""
    from persistence.aof.backup import logs_in

    paths = (log / part.name for log, manifest in logs_in(directory) for part in manifest.parts)
    return sum(path.stat().st_size for path in paths)


def _warn_if_modified(source: Path) -> None:
    """Warn if the backup's AOF has changed size since the backup was taken.

    A server started on a backup writes to it, and the result still passes validation.
    """
    recorded = source / SIZE_FILE
    if recorded.exists() and recorded.read_bytes().strip() != b"%d" % _aof_size(source):
        click.echo(
            f"Warning: {source} has changed since the backup was taken. If a server was started "
            "on it, that server's writes are restored too, including any FLUSHALL.",
            err=True,
        )
