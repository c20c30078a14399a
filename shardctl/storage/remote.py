"""Adds s3:// support to commands that work on local files, through a temporary directory."""

from __future__ import annotations

import contextlib
import shutil
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path

from shardctl.backup.archive.stores import (
    BACKUP_STEM,
    CHUNK_BYTES,
    S3,
    ArchiveError,
    S3Store,
    Store,
)
from shardctl.common.options import refuse


@contextlib.contextmanager
def scratch_directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="shardctl-") as name:
        yield Path(name)


@contextlib.contextmanager
def failing_as(operation: str) -> Iterator[None]:
    """Exit with an error message about `operation` if the block hits a file or store error."""
    from persistence.aof.backup import BackupError
    from persistence.files.layout import LayoutError

    try:
        yield
    except (ArchiveError, BackupError, LayoutError, OSError) as error:
        refuse(f"{operation} failed: {error}")


def locate(url: str, default_name: str) -> tuple[Store, str]:
    """Split an s3:// URL into a store and an object name.

    If the URL names only a bucket, or ends with /, the object is `default_name`.
    """
    folder, _, name = (url if "/" in url.removeprefix(S3) else f"{url}/").rpartition("/")
    return S3Store(folder), name or default_name


def download(url: str, default_name: str, scratch: Path) -> Path:
    store, name = locate(url, default_name)
    path = scratch / name
    with path.open("wb") as file:
        file.writelines(store.read(name))
    return path


def upload_backup(directory: Path, store: Store) -> None:
    """Upload a backup as one object, so that an interrupted upload leaves no partial backup."""
    from shardctl.backup.archive.objects import compress_object

    with scratch_directory() as scratch, (scratch / BACKUP_STEM).open("w+b") as file:
        with tarfile.open(fileobj=file, mode="w") as tar:
            tar.add(directory, ".")
        file.seek(0)
        packed = scratch / "packed"
        store.put(
            compress_object(BACKUP_STEM, iter(lambda: file.read(CHUNK_BYTES), b""), packed), packed
        )


@contextlib.contextmanager
def local_backup(source: Path | str) -> Iterator[Path]:
    """Yield the local directory of a one-off (not continuous) backup, downloading it if needed."""
    from shardctl.backup.archive.objects import unpack

    if isinstance(source, Path):
        yield source
        return
    store = S3Store(source)
    if len(names := list(store.names(BACKUP_STEM))) != 1:
        raise ArchiveError(f"{source} holds {len(names)} backups instead of one")
    with scratch_directory() as scratch:
        with tempfile.TemporaryFile() as file:
            file.writelines(unpack(store, names[0]))
            file.seek(0)
            with tarfile.open(fileobj=file) as tar:
                _extract(tar, scratch.resolve())
        yield scratch


def _extract(tar: tarfile.TarFile, directory: Path) -> None:
    """Extract a tar's regular files, refusing paths outside `directory`."""
    for member in tar:
        path = (directory / member.name).resolve()
        if not path.is_relative_to(directory):
            raise ArchiveError(f"the backup contains the invalid path {member.name}")
        if member.isfile() and (contents := tar.extractfile(member)):
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("wb") as file:
                shutil.copyfileobj(contents, file)
