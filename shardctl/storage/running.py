"""Keeps tools out of a data directory that a server is using."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click

from shardctl.common.options import refuse

IN_GROUP: Final = """\
Warning: {directory} belongs to a server in a group. If another server still has the group's data, \
that data wins.
To start the group from this data, stop all its servers, and repeat this command on each of the \
others.
To write to a running group, use 'shardctl undo' or 'shardctl migrate --mode scan' instead."""


@contextlib.contextmanager
def stopped(directory: Path) -> Iterator[None]:
    """Lock a data directory for the block, so that no server can start there.

    Exit if a server is already using it.
    """
    from persistence.files.ownership import DirectoryInUse, owning

    with contextlib.ExitStack() as stack:
        try:
            stack.enter_context(owning(directory))
        except DirectoryInUse as error:
            refuse(f"{error}. Stop it first.")
        yield


def require_stopped(directory: Path) -> None:
    """Exit if a server is using the directory, as a check before any lengthy work.

    Whatever modifies the directory must still lock it.
    """
    with stopped(directory):
        pass


def warn_if_member(directory: Path) -> None:
    """Print a warning if the data directory belongs to a member of a Sentinel group.

    Call this before replacing the data. The caller must then delete MEMBER_FILE, the file that
    records the membership.
    """
    from persistence.files.layout import MEMBER_FILE

    if (directory / MEMBER_FILE).exists():
        click.echo(IN_GROUP.format(directory=directory), err=True)
