"""shardctl export and import: the data of a server as one file of redis-server's, and back.

Only here something compiled is needed, and only when it is: for checksums.
"""

from __future__ import annotations

import shutil
import time
from pathlib import Path
from typing import Final

import click

from shardctl.client import Client, ServerError, Target
from shardctl.options import print_json, refuse, server_command
from shardctl.running import require_stopped

FILE: Final = "dump.rdb"
POLL_SECONDS: Final = 0.05
FAILED: Final = "ERR"
"""All that SAVE says of it, as in redis-server."""


def _saved_by(client: Client) -> tuple[Path, str]:
    """Let the server save all data; its directory and the name of its files."""
    words = client.call("CONFIG", "GET", "dir", "dbfilename")
    settings = dict(zip(words[::2], words[1::2], strict=True))
    while not _has_saved(client):
        time.sleep(POLL_SECONDS)
    return Path(str(settings["dir"])), str(settings["dbfilename"])


def _has_saved(client: Client) -> bool:
    """Whether all data of now are saved; False: a save is under way that began before."""
    try:
        client.call_patiently("SAVE")  # others are served meanwhile
    except ServerError as error:
        if str(error) == FAILED:
            raise ServerError("the server could not save its data; its log says why") from None
        if "in progress" not in str(error):
            raise
        return False
    return True


def _is_outdated(data: Path, dbfilename: str) -> bool:
    """Whether a server that has ended has logged more than it has saved."""
    from persistence.aof import log_layout
    from router.config.directives import BY_NAME

    folder, file = (str(BY_NAME[one].default) for one in ("appenddirname", "appendfilename"))
    return log_layout.is_younger(log_layout.place_of(data), folder, file, data, dbfilename)


@click.command("export")
@click.argument("target_path", metavar="DIR|FILE", type=click.Path(path_type=Path))
@click.option(
    "--data",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Take the files of a server that has ended, from its `dir`.",
)
@click.option("--dbfilename", default=FILE, show_default=True, help="With --data: their name.")
@server_command
def export(
    target_path: Path, data: Path | None, dbfilename: str, target: Target, as_json: bool
) -> None:
    """Write all data to one dump.rdb, which redis-server 7.2 or later loads.

    A running server saves them first; it has to be on this machine.
    """
    from persistence.files.layout import LayoutError
    from persistence.files.snapshot_set import open_snapshot
    from persistence.rdb.merging import MergeError, merge

    path = target_path / FILE if target_path.is_dir() else target_path
    try:
        if data is None:
            with Client(target) as client:
                data, dbfilename = _saved_by(client)
        elif _is_outdated(data, dbfilename):
            refuse(
                f"The append-only files in {data} are newer than its snapshot, and can't be "
                "exported. Start a server there with `appendonly yes`, and export its data."
            )
        with open_snapshot(data, dbfilename) as files:
            size = merge(files, path)
    except (MergeError, LayoutError) as error:
        refuse(str(error))
    if as_json:
        print_json({"file": str(path), "bytes": size})
    else:
        click.echo(f"{path}: {size} bytes")


@click.command("import")
@click.argument("file", type=click.Path(exists=True, dir_okay=False, path_type=Path))
@click.argument("directory", metavar="DIR", type=click.Path(file_okay=False, path_type=Path))
@click.option("--dbfilename", default=FILE, show_default=True, help="As the server is told.")
@click.option("--force", is_flag=True, help="Replace data that are there.")
def import_(file: Path, directory: Path, dbfilename: str, force: bool) -> None:
    """Make an RDB file the data of a server that is not running: DIR is its `dir`.

    When it starts, each shard loads the keys of its slots. It has to be started with
    `appendonly no`; CONFIG SET appendonly yes begins a log then.
    """
    from persistence.files import durable, layout, snapshot_set

    require_stopped(directory)
    plain = directory / dbfilename
    if not force and (plain.exists() or (directory / layout.MANIFEST).exists()):
        refuse(f"There are data in {directory}; --force replaces them.")
    directory.mkdir(exist_ok=True)
    temporary = plain.with_name(f"temp-import-{plain.name}")
    shutil.copyfile(file, temporary)
    durable.sync_file(temporary)
    durable.put_in_place(temporary, plain)
    snapshot_set.commit_plain(directory)
    click.echo(f"{plain}: to be loaded when the server starts with `appendonly no`")
