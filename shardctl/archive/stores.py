"""Object stores for backups: a directory, or a prefix in an S3 bucket."""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Final, Protocol

S3: Final = "s3://"
CHUNK_BYTES: Final = 256 * 1024
PARTIAL: Final = ".partial-"


class ArchiveError(Exception):
    """The operation cannot succeed; the text says why."""


class StoreError(ArchiveError):
    """A request to the store failed. A retry may succeed."""


class Store(Protocol):
    """Every method raises StoreError. An object appears atomically and durably."""

    def names(self, prefix: str = "") -> Iterator[str]: ...
    def read(self, name: str) -> Generator[bytes, None, None]: ...
    def put(self, name: str, file: Path) -> None: ...
    def delete(self, name: str) -> None: ...


def open_store(location: Path | str) -> Store:
    """A string is an s3:// URL."""
    return S3Store(location) if isinstance(location, str) else DirectoryStore(location)


@contextlib.contextmanager
def _request(store: Store, name: str, *errors: type[Exception]) -> Iterator[None]:
    caught: tuple[type[Exception], ...] = (OSError, *errors)
    try:
        yield
    except caught as error:
        raise StoreError(f"{store}/{name}: {getattr(error, 'strerror', '') or error}") from None


class DirectoryStore:
    """It never creates the directory: a missing one may be an unmounted volume."""

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()

    def __str__(self) -> str:
        return str(self.path)

    def names(self, prefix: str = "") -> Iterator[str]:
        with _request(self, prefix), os.scandir(self.path) as entries:
            yield from (entry.name for entry in entries if entry.name.startswith(prefix))

    def read(self, name: str) -> Generator[bytes, None, None]:
        with _request(self, name), (self.path / name).open("rb") as file:
            while chunk := file.read(CHUNK_BYTES):
                yield chunk

    def put(self, name: str, file: Path) -> None:
        from persistence.files.durable import put_in_place, sync_file

        with _request(self, name):
            descriptor, partial = tempfile.mkstemp(prefix=PARTIAL, dir=self.path)
            os.close(descriptor)
            try:
                shutil.copy(file, partial)
                sync_file(Path(partial))
                put_in_place(Path(partial), self.path / name)
            finally:
                Path(partial).unlink(missing_ok=True)

    def delete(self, name: str) -> None:
        with _request(self, name):
            (self.path / name).unlink(missing_ok=True)


class S3Store:
    """Credentials, region and endpoint come from the usual AWS variables and files."""

    def __init__(self, url: str) -> None:
        try:
            import boto3
            from boto3.exceptions import Boto3Error
            from boto3.s3.transfer import TransferConfig
            from botocore.config import Config
            from botocore.exceptions import BotoCoreError, ClientError
        except ImportError:
            raise ArchiveError("s3:// needs boto3: pip install 'shardis[s3]'") from None
        self._url = url.rstrip("/")
        self._bucket, _, self._prefix = f"{self._url}/".removeprefix(S3).partition("/")
        self._errors = Boto3Error, BotoCoreError, ClientError
        self._transfer = TransferConfig(max_concurrency=4)
        config = Config(connect_timeout=5, read_timeout=30, retries={"mode": "standard"})
        with _request(self, "", ValueError, *self._errors):
            self._client = boto3.Session().client("s3", config=config)

    def __str__(self) -> str:
        return self._url

    def names(self, prefix: str = "") -> Iterator[str]:
        with _request(self, prefix, *self._errors):
            for page in self._client.get_paginator("list_objects_v2").paginate(
                Bucket=self._bucket, Prefix=self._prefix + prefix, Delimiter="/"
            ):
                for entry in page.get("Contents", ()):
                    yield entry["Key"].removeprefix(self._prefix)

    def read(self, name: str) -> Generator[bytes, None, None]:
        with _request(self, name, *self._errors):
            reply = self._client.get_object(Bucket=self._bucket, Key=self._prefix + name)
            with contextlib.closing(reply["Body"]) as body:
                yield from body.iter_chunks(CHUNK_BYTES)

    def put(self, name: str, file: Path) -> None:
        key = self._prefix + name
        with _request(self, name, *self._errors):
            self._client.upload_file(str(file), self._bucket, key, Config=self._transfer)

    def delete(self, name: str) -> None:
        with _request(self, name, *self._errors):
            self._client.delete_object(Bucket=self._bucket, Key=self._prefix + name)
