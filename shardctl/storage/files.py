"""shardctl export and import: convert between a server's data and a single Redis RDB file.

The compiled extensions are needed for checksums, and are imported only when they are used.
"""

from __future__ import annotations

import contextlib
import shutil
from dataclasses import replace
from pathlib import Path
from typing import Final

import click

from shardctl.backup.archive.stores import Store
from shardctl.common.client import Client, Target, config_of
from shardctl.common.escaping import printable
from shardctl.common.left_out import LeftOut
from shardctl.common.local_path import LocalPath, Location
from shardctl.common.options import (
    DBFILENAME,
    parsed_by,
    print_result,
    refuse,
    server_command,
)
from shardctl.common.saving import save_snapshot
from shardctl.storage.export_formats import MODULES, Format, parse_format
from shardctl.storage.remote import download, failing_as, locate, scratch_directory
from shardctl.storage.replay_option import SETTING
from shardctl.storage.running import require_stopped, warn_if_member

FILE: Final = "dump.rdb"
BLESSED: Final = (
    "BLESS protects some of these keys from eviction, but shardis has no such flag. Use "
    "--drop-bless-flags to import them as ordinary keys, which the server's policy may evict."
)


def _saved_by(client: Client) -> tuple[Path, str]:
    """Make the server save a snapshot, and return its directory and dbfilename."""
    settings = config_of(client, "dir", "dbfilename")
    data, dbfilename = Path(str(settings["dir"])), str(settings["dbfilename"])
    before = _snapshot_versions(data, dbfilename)
    save_snapshot(client)
    if _snapshot_versions(data, dbfilename) == before:  # the server uses another file system
        refuse(
            f"The server's new snapshot did not appear in {data}. Run the export on the server's "
            "machine or in its container, or use redis-cli --rdb."
        )
    return data, dbfilename


def _snapshot_versions(data: Path, dbfilename: str) -> list[tuple[int, int]]:
    """Return the inode and mtime of the RDB file and of the snapshot manifest in `data`.

    Every save replaces at least one of these files, so a changed result means that a save happened.
    """
    from persistence.files.layout import MANIFEST

    stats = (path.stat() for path in (data / dbfilename, data / MANIFEST) if path.exists())
    return [(stat.st_ino, stat.st_mtime_ns) for stat in stats]


def _is_outdated(data: Path, dbfilename: str) -> bool:
    """Return whether a stopped server's AOF is newer than its snapshot."""
    from persistence.aof import log_layout
    from persistence.aof.recency import Newer, which_is_newer
    from persistence.aof.stored import stored_names

    place = log_layout.place_of(data)
    newer = {which_is_newer(place, *name, data, dbfilename) for name in stored_names(place)}
    if Newer.UNKNOWN in newer:
        _warn(
            f"Warning: the AOF in {data} may be newer than the snapshot, which comes from another "
            "server or an earlier release. To include it, export from a running server."
        )
    return Newer.AOF in newer


def _check_target(path: Path, force: bool) -> None:
    """Exit if `path` exists and is neither an RDB file nor empty.

    With `force`, any regular file may be overwritten.
    """
    from persistence.rdb.merging import is_rdb

    if not path.exists():
        return
    if not path.is_file():
        refuse(f"{path} is not a regular file.")
    if not force and path.stat().st_size and not is_rdb(path):
        refuse(f"{path} exists and is not an RDB file. Use --force to overwrite it.")


def _check_object(store: Store, name: str) -> None:
    """Refuse to overwrite an S3 object, unless it is an RDB file or empty."""
    from persistence.files.rdb_header import has_signature

    if name in store.names(name):
        with contextlib.closing(store.read(name)) as chunks:
            head = next(chunks, b"")
        if head and not has_signature(head):
            refuse(f"{store}/{name} exists and is not an RDB file. Use --force to overwrite it.")


def _is_current(data: Path, dbfilename: str) -> bool:
    """Return whether the file `dbfilename` in `data` holds the last snapshot of all shards."""
    from persistence.files.layout import read_manifest
    from persistence.files.merged_copy import Standing, standing

    manifest = read_manifest(data)
    return manifest is None or standing(data, dbfilename, manifest) is Standing.CURRENT


@click.command("export")
@click.argument("target_path", metavar="DIR|FILE", type=Location())
@click.option(
    "--data",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Export from this data directory of a stopped server.",
)
@DBFILENAME
@click.option("--force", is_flag=True, help="Overwrite FILE even if it is not an RDB file.")
@click.option(
    "--for",
    "wanted",
    metavar="SERVER",
    default="",
    callback=parsed_by(lambda text: parse_format(text) if text else None),
    help="Write the format of this server, such as redis-7.0, redis-7.2, valkey-8 or valkey-9.",
)
@click.option(
    "--drop-field-ttls",
    is_flag=True,
    help="If the --for server has no hash field TTLs, export such fields without them.",
)
@click.option(
    "--with-module",
    "modules",
    multiple=True,
    type=click.Choice(MODULES),
    help="The --for server has a module that loads these values. Can be repeated.",
)
@server_command
def export(
    *,
    target_path: Path | str,
    data: Path | None,
    dbfilename: str,
    force: bool,
    wanted: Format | None,
    drop_field_ttls: bool,
    modules: tuple[str, ...],
    target: Target,
    as_json: bool,
) -> None:
    """Export the dataset as a single RDB file for Redis or Valkey.

    A running server must be on this machine; it saves a fresh snapshot first. Without --for, the
    file needs Redis 7.2 or Valkey, or Redis 7.4 if any hash field has a TTL. FILE may be
    s3://BUCKET/KEY.
    """
    from persistence.files import replacement
    from persistence.files.layout import LayoutError
    from persistence.files.snapshot_set import open_snapshot
    from persistence.rdb.merging import MergeError
    from shardctl.storage.export_writer import describe_file, write_export

    if drop_field_ttls and wanted is None:
        raise click.UsageError("--drop-field-ttls requires --for")
    if wanted is not None:
        wanted = replace(wanted, modules=wanted.modules + modules)
    elif modules:
        raise click.UsageError("--with-module requires --for")
    store, name = None, FILE
    if isinstance(target_path, str):
        with failing_as("Export"):
            store, name = locate(target_path, FILE)
            if not force:
                _check_object(store, name)
        target_path = _scratch()
    path = target_path / FILE if target_path.is_dir() else target_path
    _check_target(path, force)
    try:
        if data is not None and (data / replacement.COMMITTED).exists():
            refuse(f"An import or restore into {data} was interrupted. Start the server first.")
        is_servers_file = False
        if data is None:
            with Client(target) as client:
                data, dbfilename = _saved_by(client)
            is_servers_file = path.resolve() == (data / dbfilename).resolve()
        elif _is_outdated(data, dbfilename):
            refuse(
                f"The AOF in {data} is newer than the snapshot and cannot be exported offline. "
                "Start a server there with `appendonly yes` and export from it."
            )
        if path.name == FILE and path.exists() and not (force or is_servers_file):
            require_stopped(path.parent)
        # Never rewrite the server's own RDB file: a restart would mistake it for a restored backup.
        if is_servers_file:
            if wanted is not None or not _is_current(data, dbfilename):
                refuse(f"{path} belongs to the running server. Choose another file.")
            written = describe_file(path)
        else:
            with open_snapshot(data, dbfilename) as files:
                if len(files) > 1 and path.resolve() in {Path(one.name).resolve() for one in files}:
                    refuse(f"{path} is part of the snapshot being exported. Choose another file.")
                written = write_export(files, path, wanted, drop_field_ttls=drop_field_ttls)
    except (MergeError, LayoutError) as error:
        refuse(str(error))
    shown = str(path) if store is None else f"{store}/{name}"
    if store is not None:
        with failing_as("Export"):
            store.put(name, path)
    if written.warning:
        click.echo(f"Warning: {written.warning}", err=True)
    details = {"rdb_version": written.version, "dropped_field_ttls": written.dropped_ttls}
    result = {"file": shown, "bytes": written.size, **details}
    print_result(as_json, result, f"{shown}: {written.size} bytes")


@click.command("import")
@click.argument(
    "sources",
    metavar="FILE...",
    nargs=-1,
    required=True,
    type=Location(exists=True),
)
@click.argument("directory", metavar="DIR", type=LocalPath(file_okay=False))
@click.option("--dbfilename", help=f"The server's dbfilename.  [default: {FILE}]")
@click.option("--force", is_flag=True, help="Replace an existing snapshot, and set any AOF aside.")
@click.option(
    "--duplicates",
    default="refuse",
    show_default=True,
    type=click.Choice(["refuse", "first", "last"]),
    help="What to do if several files have the same key: fail, or keep the first or the last.",
)
@click.option(
    "--skip-unsupported",
    is_flag=True,
    help="Leave out keys of types that shardis does not support, and list them.",
)
@click.option(
    "--drop-bless-flags",
    is_flag=True,
    help="Import keys that BLESS protects from eviction as ordinary keys.",
)
@click.option(
    "--rdb-version-check",
    default="strict",
    show_default=True,
    type=click.Choice(["strict", "relaxed"]),
    help="With relaxed, accept a newer RDB version that has only known data types. Start the "
    "server with the same option.",
)
@SETTING
def import_(
    sources: tuple[Path | str, ...],
    directory: Path,
    dbfilename: str | None,
    force: bool,
    duplicates: str,
    skip_unsupported: bool,
    rdb_version_check: str,
    *,
    drop_bless_flags: bool = False,
) -> None:
    """Import RDB files or AOFs into DIR, the data directory of a stopped server.

    Several files, such as one from each primary of a cluster, are merged. s3:// URLs work too.
    FILE may come from Redis or Valkey; for a multi-part AOF, pass its directory. All of it is
    validated first. The next start loads it, with the AOF on or off.
    """
    from persistence.aof.backup import BackupError
    from persistence.directory import Names, validate
    from persistence.files import layout, replacement, snapshot_set, unloaded
    from shardctl.storage import old_aof
    from shardctl.storage.aof_import import aof_files, convert, zero_tail_warnings
    from shardctl.storage.import_filter import without_unsupported
    from shardctl.storage.import_merge import merge_files
    from shardctl.storage.validation import (
        check_rdb,
        check_signature,
        has_blessed_keys,
        import_warnings,
        index_warnings,
    )

    if dbfilename is None:
        dbfilename = _default_name(directory, sources)
    if Path(dbfilename).name != dbfilename:
        raise click.BadParameter("must be a file name, not a path", param_hint="--dbfilename")
    require_stopped(directory)
    warn_if_member(directory)
    plain, left_out = directory / dbfilename, LeftOut()
    with failing_as("Import"):
        files = [
            download(one, FILE, _scratch()) if isinstance(one, str) else one for one in sources
        ]
    try:
        with replacement.staging(directory) as staged:
            if plain.is_dir():
                refuse(f"{plain} is a directory.")
            old = [plain, directory / layout.MANIFEST]
            old += snapshot_set.shard_files(directory, dbfilename)
            if not force and any(path.exists() for path in old):
                refuse(f"{directory} already contains a snapshot. Use --force to replace it.")
            if not force and old_aof.has_aof(directory):
                refuse(
                    f"{directory} has an AOF, which a server with `appendonly yes` would load "
                    "instead. Use --force to set it aside."
                )
            for one in files:
                check_signature((aof_files(one) or [one])[0], relaxed=rdb_version_check != "strict")
            for warning in (*import_warnings(files), *zero_tail_warnings(files)):
                _warn(f"Warning: {warning}")
            if skip_unsupported:
                copies = _scratch()
                files = [
                    without_unsupported(one, copies / str(number), left_out)
                    for number, one in enumerate(files, 1)
                ]
            file = files[0]
            is_blessed = any(has_blessed_keys((aof_files(one) or [one])[0]) for one in files)
            drops_flags = is_blessed and drop_bless_flags
            if is_blessed and not drops_flags and (len(files) > 1 or aof_files(file)):
                refuse(BLESSED)  # a single RDB file keeps its flags, and the server decides
            if len(files) > 1:
                merge_files(files, staged / dbfilename, duplicates, _warn)
            elif (parts := aof_files(file)) or drops_flags:
                convert(parts or [file], staged / dbfilename)
            else:
                shutil.copyfile(file, staged / dbfilename)
                check_rdb(staged / dbfilename, shown=file)
            for warning in index_warnings(staged / dbfilename):
                _warn(f"Warning: {warning}")
            validate(staged, Names(dbfilename), aof=False)
            unloaded.DataFiles(staged, unloaded.RDB, dbfilename).mark()
            kept, aof = old_aof.stage_removal(directory, staged) if force else (None, [])
            states = (directory / one for one in layout.OUTDATED_BY_NEW_DATA)
            replacement.commit(directory, [*old, *aof, *states])
    except (BackupError, layout.LayoutError, OSError) as error:
        is_type = str(error).endswith("which shardis does not support") and not skip_unsupported
        refuse(f"Import failed: {error}" + ". Use --skip-unsupported to leave it out." * is_type)
    for line in left_out.lines():
        _warn(line)
    if kept:
        click.echo(f"Moved the old AOF to {kept}. Delete it if you do not need it.")
    click.echo(f"Imported to {plain}. Start the server to load it.")


def _default_name(directory: Path, sources: tuple[Path | str, ...]) -> str:
    """Return the default dbfilename for `shardctl import`; refuse if `directory` uses another.

    A server with another dbfilename would ignore the imported file, and load its old snapshot. The
    files being imported (`sources`) do not count.
    """
    given = {one.resolve() for one in sources if isinstance(one, Path)}
    paths = (*directory.glob("*.rdb"), *directory.glob("shard-*/*.rdb"))
    names = {one.name for one in paths if one.resolve() not in given}
    if FILE not in names and (found := sorted(one for one in names if not one.startswith("temp-"))):
        refuse(
            f"{directory} contains {', '.join(found)} and no {FILE}. Pass the server's dbfilename "
            "as --dbfilename, because it ignores other files."
        )
    return FILE


def _scratch() -> Path:
    """Create and return a temporary directory, which is deleted when the command ends."""
    return click.get_current_context().with_resource(scratch_directory())


def _warn(text: str) -> None:
    click.echo(printable(text), err=True)
