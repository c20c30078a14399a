"""Object stores for backups: a directory, or a prefix in an S3 bucket."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import batched
from pathlib import Path
from typing import Any, Final, Protocol

from protocol.client.redaction import REDACTED, without_user_info

S3: Final = "s3://"
CHUNK_BYTES: Final = 256 * 1024
PARTIAL: Final = ".partial-"
BACKUP_STEM: Final = "backup.tar"
ABANDONED_SECONDS: Final = 3600
RETRY_PAUSES_SECONDS: Final = (0.0, 0.25, 1.0, 2.0, 4.0)
ALTERED: Final = "the store returned other bytes than were uploaded"
QUOTE: Final = '"'
REQUESTS_MAX: Final = 8


class ArchiveError(Exception):
    """A backup operation has failed. The message gives the reason."""


class StoreError(ArchiveError):
    """A request to the store failed. A retry may succeed."""


class CorruptError(ArchiveError):
    """A stored object has the wrong checksum or length."""


class MissingError(StoreError):
    """The object does not exist."""


class Store(Protocol):
    """The interface to the storage that holds a backup's objects: a directory or an S3 bucket.

    An object's name may include one folder, as in `packs/NAME`. Every method raises StoreError on
    failure.
    """

    def names(self, prefix: str = "") -> Iterator[str]: ...
    def stamps(self, prefix: str = "") -> Iterator[tuple[str, str]]: ...  # (name, stamp); see `put`
    def read(self, name: str) -> Generator[bytes]: ...
    def put(self, name: str, file: Path) -> str:
        """Store `file` as the object `name`, atomically and durably, and read it back to verify it.

        Return the object's stamp, a string that changes when the object is modified.
        """

    def delete(self, name: str) -> None: ...


def in_parallel[Item, Result](
    request: Callable[[Item], Result], items: Sequence[Item]
) -> Iterator[Result]:
    """Call `request` on the items in threads, REQUESTS_MAX at a time. Yield results in order."""
    with ThreadPoolExecutor(REQUESTS_MAX) as pool:
        for some in batched(items, REQUESTS_MAX, strict=False):
            yield from pool.map(request, some)


def open_store(location: Path | str) -> Store:
    """Open a directory store for a Path, or an S3 store for an s3:// URL string."""
    return S3Store(location) if isinstance(location, str) else DirectoryStore(location)


@contextlib.contextmanager
def _request(store: Store, name: str, *errors: type[Exception]) -> Iterator[None]:
    caught: tuple[type[Exception], ...] = (OSError, *errors)
    try:
        yield
    except caught as error:
        code = (getattr(error, "response", None) or {}).get("Error", {}).get("Code")
        is_missing = isinstance(error, FileNotFoundError) or code == "NoSuchKey"
        text = f"{store}/{name}: {getattr(error, 'strerror', '') or _without_credentials(error)}"
        raise (MissingError if is_missing else StoreError)(text) from None


def _without_credentials(error: Exception) -> str:
    """Format an error of boto3, which may quote the endpoint's URL, a header or a credential."""
    text = re.sub(r"(?s)(?<=header value).*", f" {REDACTED}", without_user_info(str(error)))
    for name in ("AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN"):
        if secret := os.environ.get(name, "").strip():
            text = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", REDACTED, text)
    return text


def _resuming(read_from: Callable[[int], Iterator[bytes]]) -> Generator[bytes]:
    """Yield the chunks of a download, calling `read_from(offset)` again after a StoreError.

    Retries are limited, but any progress resets their count.
    """
    offset = failures = 0
    while True:
        try:
            for chunk in read_from(offset):
                offset, failures = offset + len(chunk), 0
                yield chunk
            return
        except StoreError as error:
            if isinstance(error, MissingError) or failures == len(RETRY_PAUSES_SECONDS):
                raise
            time.sleep(RETRY_PAUSES_SECONDS[failures])
            failures += 1


@contextlib.contextmanager
def scratch_file(directory: Path) -> Iterator[Path]:
    """Yield an unused path in `directory`, and delete the file there afterwards.

    tempfile is not used, because the stored object would inherit its file mode of 0600.
    """
    path = directory / f"{PARTIAL}{os.urandom(8).hex()}"
    try:
        yield path
    finally:
        path.unlink(missing_ok=True)


def sweep(directory: Path) -> None:
    """Delete the scratch files that killed processes have left in `directory`."""
    for path in directory.glob(f"{PARTIAL}*"):
        with contextlib.suppress(OSError):
            if time.time() - path.stat().st_mtime > ABANDONED_SECONDS:
                path.unlink()


def _equals(chunks: Iterable[bytes], path: Path) -> bool:
    with path.open("rb") as file:
        return all(chunk == file.read(len(chunk)) for chunk in chunks) and not file.read(1)


class DirectoryStore:
    """Stores a backup's objects as files in an existing directory.

    A missing directory is not created, because its volume may be unmounted.
    """

    def __init__(self, path: Path) -> None:
        self.path = path.absolute()

    def __str__(self) -> str:
        return str(self.path)

    def names(self, prefix: str = "") -> Iterator[str]:
        folder, slash, start = prefix.rpartition("/")
        with _request(self, prefix):
            if folder and self.path.is_dir() and not (self.path / folder).exists():
                return
            with os.scandir(self.path / folder) as entries:
                yield from (folder + slash + x.name for x in entries if x.name.startswith(start))

    def stamps(self, prefix: str = "") -> Iterator[tuple[str, str]]:
        for name in self.names(prefix):
            with _request(self, name), contextlib.suppress(FileNotFoundError):
                yield name, self._stamp(name)

    def _stamp(self, name: str) -> str:
        status = os.stat(os.path.join(self.path, name))
        return f"{status.st_size} {status.st_mtime_ns}"

    def read(self, name: str) -> Generator[bytes]:
        def read_from(offset: int) -> Iterator[bytes]:
            with _request(self, name), (self.path / name).open("rb") as file:
                file.seek(offset)
                while chunk := file.read(CHUNK_BYTES):
                    yield chunk

        return _resuming(read_from)

    def put(self, name: str, file: Path) -> str:
        from persistence.files.durable import put_in_place, sync_directory, sync_file

        with _request(self, name):
            if "/" in name and not (folder := (self.path / name).parent).exists():
                folder.mkdir(exist_ok=True)
                sync_directory(self.path)
            with scratch_file(self.path) as partial:
                partial.touch(file.stat().st_mode & 0o666)  # many network shares refuse chmod
                shutil.copyfile(file, partial)
                sync_file(partial)
                if not _equals(self.read(partial.name), file):
                    raise StoreError(f"{self}/{name}: {ALTERED}")
                put_in_place(partial, self.path / name)
            return self._stamp(name)

    def delete(self, name: str) -> None:
        with _request(self, name):
            (self.path / name).unlink(missing_ok=True)


class S3Store:
    """A store in an S3 bucket.

    Credentials, region and endpoint come from the usual AWS variables and files.
    """

    def __init__(self, url: str) -> None:
        try:
            from boto3.exceptions import Boto3Error
            from boto3.s3.transfer import TransferConfig
            from botocore.exceptions import BotoCoreError, ClientError
            from urllib3.exceptions import HTTPError
        except ImportError:
            raise ArchiveError("s3:// needs boto3: pip install 'shardis[s3]'") from None
        self._url = url.rstrip("/")
        self._bucket, _, self._prefix = f"{self._url}/".removeprefix(S3).partition("/")
        self._errors = Boto3Error, BotoCoreError, ClientError, HTTPError
        self._transfer = TransferConfig(max_concurrency=4)
        self._client = self._connect()
        self._other_client: Any = None  # differs in whether it sends checksums

    def _connect(self, **options: str) -> Any:
        import boto3
        from botocore.config import Config

        options["response_checksum_validation"] = "when_required"
        known = {name: value for name, value in options.items() if name in Config.OPTION_DEFAULTS}
        config = Config(connect_timeout=5, read_timeout=30, retries={"mode": "standard"}, **known)
        with _request(self, "", ValueError, *self._errors):
            region = os.environ.get("AWS_REGION") or None  # boto3 reads only AWS_DEFAULT_REGION
            return boto3.Session(region_name=region).client("s3", config=config)

    def __str__(self) -> str:
        return self._url

    def names(self, prefix: str = "") -> Iterator[str]:
        return (name for name, _ in self.stamps(prefix))

    def stamps(self, prefix: str = "") -> Iterator[tuple[str, str]]:
        with _request(self, prefix, *self._errors):
            for page in self._client.get_paginator("list_objects_v2").paginate(
                Bucket=self._bucket, Prefix=self._prefix + prefix, Delimiter="/"
            ):
                for entry in page.get("Contents", ()):
                    stamp = f"{entry.get('Size')} {entry.get('ETag', '').strip(QUOTE)}"
                    yield entry["Key"].removeprefix(self._prefix), stamp

    def read(self, name: str) -> Generator[bytes]:
        return self._read(name, {})

    def _read(self, name: str, first_reply: dict[str, Any]) -> Generator[bytes]:
        def read_from(offset: int) -> Iterator[bytes]:
            if offset and offset == first_reply.get("ContentLength"):
                return
            options = {"Range": f"bytes={offset}-"} if offset else {}
            with _request(self, name, *self._errors):
                key = self._prefix + name
                reply = self._client.get_object(Bucket=self._bucket, Key=key, **options)
                with contextlib.closing(reply["Body"]) as body:
                    if not offset:
                        first_reply.update(reply)
                    elif reply.get("ETag") != first_reply.get("ETag"):
                        raise MissingError(f"{self}/{name} was replaced during the download")
                    skip = 0 if "ContentRange" in reply else offset  # some stores ignore Range
                    for chunk in body.iter_chunks(CHUNK_BYTES):
                        if skip < len(chunk):
                            yield chunk[skip:]
                        skip = max(skip - len(chunk), 0)

        return _resuming(read_from)

    def put(self, name: str, file: Path) -> str:
        """Upload `file` as the object `name`, and read it back to verify it.

        Return the object's size and ETag as one string.
        """
        client, other = self._client, self._other_client
        try:
            return self._upload(client, name, file)
        except StoreError as error:
            # By default boto3 sends a checksum, which S3 Object Lock requires. Other S3 services
            # reject it, each with its own error, or store its aws-chunked framing with the data.
            other = other or self._connect(request_checksum_calculation="when_required")
            self._client, self._other_client = client, other
            try:
                stamp = self._upload(other, name, file)
            except StoreError as second:
                if str(second) == str(error):
                    raise
                raise StoreError(f"{error}; on retry: {second}") from None
        self._client, self._other_client = other, client
        return stamp

    def _upload(self, client: Any, name: str, file: Path) -> str:
        reply: dict[str, Any] = {}
        with _request(self, name, *self._errors):
            client.upload_file(str(file), self._bucket, self._prefix + name, Config=self._transfer)
            if _equals(self._read(name, reply), file):
                return f"{file.stat().st_size} {reply.get('ETag', '').strip(QUOTE)}"
        with contextlib.suppress(StoreError):
            self.delete(name)
        raise StoreError(f"{self}/{name}: {ALTERED}")

    def delete(self, name: str) -> None:
        with _request(self, name, *self._errors):
            self._client.delete_object(Bucket=self._bucket, Key=self._prefix + name)
